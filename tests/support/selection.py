"""Which tests belong to ``make test``, to ``make ci``, and to ``make ci-long`` (``pytest --long``).

``make ci`` leaves repetitions and large sizes to ``make ci-long``.
``@pytest.mark.long`` leaves out a test. ``@pytest.mark.in_turn("shell")`` runs each case with one
value of that parameter, and the next case with the next value. :func:`sized` makes a test smaller.
"""

import functools
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TypeVar

import pytest

from tests.support.tree import ROOT

SHORT = "GORILLA_TEST_SHORT"
"""Set by pytest without ``--long``. Stress tests and benchmarks outside pytest run in full."""

BASIC_PATHS = [
    ROOT / "tests" / path
    for path in (
        "test_tidy.py",
        "unit",
        "simulation",
        "integration/api/test_documented.py",
        "integration/client/test_api.py",
        "integration/client/test_waiting.py",
        "integration/consensus/test_peer_network.py",
        "integration/storage/test_migrations.py",
        "integration/storage/test_snapshots.py",
        "e2e/api/test_every_node.py",  # the documented API on three nodes
        "e2e/cli/test_run.py",
        "e2e/cli/test_snapshot.py",  # in PostgreSQL
        "e2e/client/test_faults.py",  # the Python client, while nodes are killed
        "e2e/operations/test_membership.py",
    )
]
"""``make test`` runs the tests in these paths, except those that are marked ``needs``."""

T = TypeVar("T")


@functools.cache
def may_have_basic_tests(path: Path) -> bool:
    """Return whether ``make test`` has to collect a file or folder."""
    return any(path.is_relative_to(one) or one.is_relative_to(path) for one in BASIC_PATHS)


def is_basic(item: pytest.Item) -> bool:
    """Return whether a test belongs to ``make test``."""
    is_marked = any(mark.name in {"needs", "long"} for mark in item.iter_markers())
    return may_have_basic_tests(item.path) and not is_marked


def sized(short: T, long: T) -> T:
    """Return the first for ``make ci``, the second for ``make ci-long``."""
    return short if os.environ.get(SHORT) else long


def long(*values: object) -> object:
    """Return a case for ``parametrize`` that only ``make ci-long`` runs."""
    return pytest.param(*values, marks=pytest.mark.long)


def examples(count: int) -> int:
    """Return how many examples a property test tries that has ``count`` in ``make ci-long``."""
    return sized(max(count // 5, 10), count)


def pause_s() -> float:
    """Return how long a client under load rests, so that other tests get the processors too."""
    return sized(0.05, 0.0)


def left_out(items: Sequence[pytest.Item]) -> set[pytest.Item]:
    """Return the tests that ``make ci`` does not run."""
    marked = {item for item in items if item.get_closest_marker("long")}
    return marked | set(_skipped_variants([item for item in items if item not in marked]))


def move_longest_files_to_front(items: list[pytest.Item]) -> None:
    """Put the files marked ``starts_first`` first, so that they don't run alone at the end."""
    longest = {item.path for item in items if item.get_closest_marker("starts_first")}
    items.sort(key=lambda item: item.path not in longest)


def _skipped_variants(items: Sequence[pytest.Item]) -> Iterator[pytest.Item]:
    files = defaultdict(lambda: defaultdict(list))
    for item in items:
        mark = item.get_closest_marker("in_turn")
        values = item.callspec.params if hasattr(item, "callspec") else {}
        if mark and values.keys() & set(mark.args):
            case = tuple(id(value) for name, value in values.items() if name not in mark.args)
            files[item.path][item.originalname, case].append(item)
    for cases in files.values():
        for number, variants in enumerate(cases.values()):
            yield from (one for one in variants if one is not variants[number % len(variants)])
