"""``make ci`` runs every part, prints failures as they happen, and says how to repeat them."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.tree import ROOT

pytestmark = pytest.mark.integration

PYTEST = ".venv/bin/pytest -q --progress -o console_output_style=classic"
FILES = {
    "Makefile": f"""
lint:
\t@echo lint >>ran; exit 1
mixed:
\t@{PYTEST} -n 1 test_mixed.py
good:
\t@{PYTEST} test_good.py
""",
    "conftest.py": """
from tests.support import progress

progress.INTERVAL_S = 0

def pytest_addoption(parser):
    parser.addoption("--progress", action="store_true")

def pytest_configure(config):
    if config.getoption("--progress"):
        progress.register(config)
""",
    "test_good.py": "def test_good(): pass",
    "test_mixed.py": """
import pathlib, pytest
from tests.support.waiting import until

@pytest.mark.parametrize("text", ["it's $HOME"])
def test_bad(text):
    print("the failing test's output")
    with open("ran", "a") as ran:
        ran.write("test_bad\\n")
    assert text == "something else"

def test_failure_is_printed_while_the_part_still_runs():
    until(lambda: "failing test's output" in pathlib.Path("output").read_text(), "it is printed")

def test_optional():
    getattr(pytest, "skip")("no browser")
""",
}


def test_parts_end_with_a_table_and_a_command_that_repeats_only_the_failures(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    (tmp_path / ".venv").mkdir()
    (tmp_path / ".venv" / "bin").symlink_to(Path(sys.executable).parent)
    place = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(ROOT)}}

    with (tmp_path / "output").open("w") as file:
        command = [sys.executable, "-m", "tools.parts", "lint", "mixed", "good"]
        code = subprocess.call(command, stdout=file, **place)
    output, _, repeat = (tmp_path / "output").read_text().partition("what has not passed:\n")
    (tmp_path / "ran").unlink()
    repeated = subprocess.check_output(["sh", "-c", f"{repeat}true"], text=True, **place)

    assert code == 1
    assert re.findall(r"(?m)^(\w+) +\d:\d\d:\d\d  (.*?)(?:  +(.*))?$", output) == [
        ("lint", "FAILED", ""),
        ("mixed", "FAILED", "1 passed, 1 failed, 1 skipped"),
        ("good", "passed", "1 passed"),
        ("all", "1 of 3 passed", "2 passed, 1 failed, 1 skipped"),
    ]
    assert "2 of 3 tests (1 passed, 1 failed), at test_mixed.py" in output
    assert output.count("- Captured stdout call -") == 1
    assert (tmp_path / "ran").read_text().split() == ["lint", "test_bad"]
    assert "= 1 failed in" in repeated
