"""What a test needs of the machine. Without it, the test is skipped, and the last lines say why."""

import os
import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NoReturn

import pytest

from tools.programs import PROGRAMS, find

STRICT = "GORILLA_TEST_STRICT"
"""Set by ``.ci/run``, where everything is available: a test that lacks something then fails."""

is_basic_test_running = False
"""A test of ``make test`` gets no program, so that a machine that has it reveals the need too."""


def lacks(what: str, remedy: str) -> NoReturn:
    if os.environ.get(STRICT):
        pytest.fail(f"this machine lacks {what}: {remedy}", pytrace=False)
    pytest.skip(f"this machine lacks {what}: {remedy}")


def program(name: str) -> str:
    """Return the path of a program of ``tools/programs.py``."""
    if is_basic_test_running:
        pytest.fail(f'make test has no {name}: mark this test with needs("{name}")')
    wanted = PROGRAMS[name]
    how = f"Debian: apt-get install {wanted.debian}" if wanted.debian else "make programs"
    how = "make programs LONG=1" if wanted.is_long else how
    return find(name) or lacks(name, f"install it ({how})")


def case_for(name: str) -> object:
    """Return a program's name as a case for ``parametrize`` that needs the program."""
    return pytest.param(name, marks=pytest.mark.needs(name))


def summary(skipped: Iterable[pytest.TestReport]) -> Iterator[str]:
    """Yield, for each reason to skip, how many tests of which files it concerns."""
    files = defaultdict(Counter)
    for report in skipped:
        files[report.longrepr[2].removeprefix("Skipped: ")][report.nodeid.partition("::")[0]] += 1
    for reason, counts in sorted(files.items()):
        yield f"{counts.total()} skipped, because {reason}"
        names = ", ".join(f"{Path(name).name} ({count})" for name, count in sorted(counts.items()))
        yield textwrap.fill(names, 100, initial_indent="    ", subsequent_indent="    ")
