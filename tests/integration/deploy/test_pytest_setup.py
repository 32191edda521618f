"""Our pytest setup: the seed of the examples, the order of the files, and the parts of make ci."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.selection import BASIC_PATHS
from tests.support.tree import ROOT

pytestmark = pytest.mark.integration

PROPERTY_TEST = """
from hypothesis import given, settings, strategies

@settings(max_examples=200)
@given(strategies.text())
def test_property(text):
    print("example", ascii(text))
"""
UNRELATED_TEST = "def test_unrelated(): import gorilla.config.sections"


def run_pytest(directory: Path, *arguments: str, seed: str = "") -> list[str]:
    command = [sys.executable, "-m", "pytest", "-qs", "-c", ROOT / "pyproject.toml"]
    done = subprocess.run(
        [*command, "--rootdir", directory, "-p", "tests.conftest", "--long", *arguments],
        cwd=directory,
        env=os.environ | {"GORILLA_TEST_SEED": seed},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def test_the_examples_of_a_long_run_depend_only_on_the_seed(tmp_path):
    (tmp_path / "test_property.py").write_text(PROPERTY_TEST)
    (tmp_path / "test_unrelated.py").write_text(UNRELATED_TEST)

    def list_examples(*earlier_files: str, seed: str = "") -> list[str]:
        lines = run_pytest(tmp_path, *earlier_files, "test_property.py", seed=seed)
        return [line.lstrip(".") for line in lines if "example " in line]

    fixed, searched = list_examples(), list_examples(seed="7")

    assert list_examples("test_unrelated.py") == fixed
    assert list_examples(seed="7") == searched
    assert searched != fixed


def test_each_test_is_in_one_part_and_the_basic_part_needs_no_program():
    def collect(*options: str) -> list[str]:
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "tests/e2e/api"]
        printed = subprocess.check_output([*command, *options], cwd=ROOT, text=True)
        return [line for line in printed.splitlines() if "::" in line]

    basic, rest = collect("--part=basic"), collect("--part=rest")

    assert sorted(basic + rest) == sorted(collect())
    assert all("test_every_node.py" in test and "haproxy" not in test for test in basic)
    assert [path for path in BASIC_PATHS if not path.exists()] == []


def test_a_marked_file_starts_first_and_keeps_its_order(tmp_path):
    (tmp_path / "test_a.py").write_text("def test_short(): pass")
    (tmp_path / "test_b.py").write_text(
        "import pytest\ndef test_1(): pass\n@pytest.mark.starts_first\ndef test_2(): pass"
    )

    lines = run_pytest(tmp_path, "--collect-only", ".")

    assert lines[:3] == ["test_b.py::test_1", "test_b.py::test_2", "test_a.py::test_short"]
