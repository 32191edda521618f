"""The client's reference pages agree with the code."""

import inspect
import re

import pytest

from gorilla.client import Client, LossReason
from gorilla.client._sync.calls import Events
from gorilla.client._sync.factory import HeldSession, Session
from gorilla.client._sync.locks import HeldGroup, HeldLock, Lock
from gorilla.client.core.refusals import ERROR_CLASSES
from tests.support.deploy.installing import transitive_dependencies
from tests.support.tree import ROOT
from tools.docs.client import exported_errors, page
from tools.docs.docstrings import render_docstring, rst_to_markdown

DOCS = ROOT / "docs"
GUIDE = (DOCS / "reference" / "python.md").read_text()
INSTALL = (DOCS / "install.md").read_text()


def rows(text: str, head: str) -> list[list[str]]:
    """Return the rows of the table whose first header cell is ``head``."""
    table = text[text.index(f"\n| {head} |") :].split("\n\n", 1)[0]
    return [
        [cell.strip().strip("`") for cell in line[2:-2].split(" | ")]
        for line in table.strip().splitlines()[2:]
    ]


@pytest.mark.parametrize("kind", [Client, Lock, Events, HeldLock, HeldGroup, Session, HeldSession])
def test_every_public_member_is_in_the_reference(kind: type):
    written = page()

    for name, member in inspect.getmembers(kind):
        if not name.startswith("_") and not inspect.isclass(member):
            assert re.search(rf"\w\.{name}\b", written), name


def test_every_problem_code_is_in_the_reference():
    written = page()

    assert [code.value for code in ERROR_CLASSES if f"`{code.value}`" not in written] == []


def test_every_error_is_in_the_reference_and_has_advice_in_the_guide():
    known = {kind.__name__ for kind in exported_errors()}
    advised = [name for row in rows(GUIDE, "error") for name in re.findall(r"\b[A-Z]\w+", row[0])]

    assert {row[0] for row in rows(page(), "error")} == known
    assert sorted(advised) == sorted(known - {"GorillaError"})


def test_reference_lists_every_reason_for_a_lost_lock():
    assert [row[0] for row in rows(page(), "reason")] == [reason.value for reason in LossReason]


def test_the_install_page_states_the_correct_package_count_for_each_extra():
    counted = {
        tuple(re.findall(r"\[(\w+)\]", line[0])): int(line[2].split()[0])
        for line in rows(INSTALL, "command")
    }

    assert counted == {
        extras: len(transitive_dependencies(*extras)) for extras in [(), ("async",), ("cli",)]
    }


def test_docstring_is_rendered_as_markdown_text_and_a_list():
    written = render_docstring(
        "Do :meth:`~a.b.this`.\n\nArgs:\n    one: First,\n        and ``more``.\n\n"
        "Raises:\n    LockLost: It is."
    )

    assert written == "Do `this`.\n\n- `one`: First, and `more`.\n- raises `LockLost`: It is."
    assert rst_to_markdown("a :class:`LockLost`") == "a `LockLost`"
