"""``make ci`` runs every part, prints failures as they happen, and says how to repeat them."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.integration

RUN_PARTS = [sys.executable, "-m", "tools.parts"]
PYTEST = ".venv/bin/pytest -q --progress -o console_output_style=classic"
FILES = {
    "Makefile": f"""
lint:
\t@echo lint >>ran; exit 1
mixed:
\t@{PYTEST} -n 1 test_mixed.py
crashing:
\t@{PYTEST} -n 1 --max-worker-restart 0 test_crashing.py
slow:
\t@{PYTEST} test_slow.py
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
    "test_crashing.py": "import os\ndef test_crash(): os._exit(1)\ndef test_left(): pass",
    "test_slow.py": """
import pathlib, time

def test_slow(request):
    request.addfinalizer(lambda: (time.sleep(1), pathlib.Path("cleaned").touch()))
    pathlib.Path("began").touch()
    time.sleep(600)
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


@pytest.fixture
def place(tmp_path):
    """The arguments that run a program in a small project."""
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    (tmp_path / ".venv").mkdir()
    (tmp_path / ".venv" / "bin").symlink_to(Path(sys.executable).parent)
    variables = {"PYTHONPATH": str(ROOT), "GORILLA_TEST_STRICT": "1"}
    return {"cwd": tmp_path, "env": os.environ | variables}


def test_parts_end_with_a_table_and_a_command_that_repeats_only_the_failures(tmp_path, place):
    with (tmp_path / "output").open("w") as file:
        command = [*RUN_PARTS, "lint", "mixed", "good"]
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


def test_a_part_whose_tests_did_not_all_run_is_repeated_as_a_whole(place):
    ran = subprocess.run(
        [*RUN_PARTS, "crashing"], capture_output=True, text=True, check=False, **place
    )

    assert re.search(r"crashing .* FAILED +1 failed, 1 not run", ran.stdout)
    assert ran.stdout.endswith("  GORILLA_TEST_STRICT=1 make --keep-going crashing\n")


def test_ctrl_c_waits_until_the_tests_have_cleaned_up_and_runs_no_further_part(tmp_path, place):
    command = [*RUN_PARTS, "slow", "good"]
    with (tmp_path / "output").open("w") as file:
        running = subprocess.Popen(command, stdout=file, start_new_session=True, **place)
    try:
        until((tmp_path / "began").exists, "the test runs", 120)
    finally:
        os.killpg(running.pid, signal.SIGINT)

    assert (running.wait(), (tmp_path / "cleaned").exists()) == (130, True)
    assert re.search(r"slow .* interrupted .*\ngood +not run", (tmp_path / "output").read_text())
