"""What a test needs of the machine. Without it, the test is skipped, and the last lines say why."""

import os
from typing import NoReturn

import pytest

from tools.programs import PROGRAMS, find

STRICT = "GORILLA_TEST_STRICT"
"""Set by ``.ci/run``, which installs everything: a test that lacks something then fails."""


def lacks(what: str, remedy: str) -> NoReturn:
    if os.environ.get(STRICT):
        pytest.fail(f"this machine lacks {what}: {remedy}", pytrace=False)
    pytest.skip(f"this machine lacks {what}: {remedy}")


def program(name: str) -> str:
    """Return the path of a program of ``tools/programs.py``."""
    return find(name) or lacks(name, f"install it (Debian: apt-get install {PROGRAMS[name].debian})")
