"""``make ci-long`` runs every part, and resumes only what has passed on the same files."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.tree import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.needs("git")]

PARTS = ["lint", "sized", "last"]
MAKEFILE = """
lint sized last:
\t@echo $@ >>ran; $(if $(filter sized,$@),: $(SIZE);) [ ! -e $@.edits ] || echo edit >>source
\t@echo '{"tests/test_$@.py::test_one": "passed"}' >>$$TEST_OUTCOMES_FILE
\t@[ ! -e $@.fails ]
"""


class Checkout:
    def __init__(self, path):
        self.path = path
        (path / "Makefile").write_text(MAKEFILE)
        (path / ".gitignore").write_text("ran\n*.fails\n*.edits\n.ci_long_cache\n")
        (path / "source").write_text("text")
        (path / "tests").mkdir()
        subprocess.run(["git", "init", "-q", path], check=True)

    def run(self, *arguments, **variables):
        """Return the exit code, the parts that ran, and the table's result for each part."""
        (self.path / "ran").write_text("")
        done = subprocess.run(
            [sys.executable, "-m", "tools.ci_long", *arguments, *PARTS],
            cwd=self.path,
            env=os.environ | {"PYTHONPATH": str(ROOT)} | variables,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        results = re.findall(r"(?m)^(?!all)\S+ +\d:\d\d:\d\d  (.*?) +1 passed$", done.stdout)
        return done.returncode, (self.path / "ran").read_text().split(), results


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def test_all_parts_run_despite_a_failure_and_resuming_repeats_only_the_failed_one(checkout):
    checkout.run()
    (checkout.path / "sized.fails").touch()
    assert checkout.run(MAKEFLAGS="i") == (1, PARTS, ["passed", "FAILED", "passed"])

    (checkout.path / "sized.fails").unlink()
    assert checkout.run("--resume") == (
        0,
        ["sized"],
        ["passed earlier", "passed", "passed earlier"],
    )


def test_resuming_repeats_the_parts_whose_size_files_or_test_options_have_changed(checkout):
    checkout.run("SIZE=1")
    assert checkout.run("--resume", "SIZE=2")[:2] == (0, ["sized"])

    (checkout.path / "source").write_text("edited")
    assert checkout.run("--resume", "SIZE=2")[:2] == (0, PARTS)
    assert checkout.run("--resume", "SIZE=2", PYTEST_ADDOPTS="-k few")[:2] == (0, PARTS)


@pytest.mark.parametrize(
    ("other_source", "repeated"),
    [
        ("from tests.test_sized import helper", ["lint", "last"]),
        ("from tests.test_last import helper", PARTS),
        ("from tests import (\n    other,\n    test_last,\n)", PARTS),
        ("def later():\n    import tests.test_last", PARTS),
    ],
)
def test_an_edited_test_file_repeats_only_lint_and_its_part_unless_it_is_imported(
    checkout, other_source, repeated
):
    (checkout.path / "other.py").write_text(other_source)
    (checkout.path / "tests/test_last.py").write_text("def test_one(): pass")
    checkout.run()

    (checkout.path / "tests/test_last.py").write_text("def test_one(): assert True")

    assert checkout.run("--resume")[:2] == (0, repeated)


def test_a_new_test_file_or_the_first_test_of_a_file_repeats_every_part(checkout):
    (checkout.path / "tests/test_empty.py").touch()
    checkout.run()

    for name in ("tests/test_new.py", "tests/test_empty.py"):
        (checkout.path / name).write_text("def test_one(): pass")
        assert checkout.run("--resume")[:2] == (0, PARTS)


def test_an_edit_during_the_run_outdates_the_parts_before_it(checkout):
    (checkout.path / "sized.edits").touch()

    code, _, results = checkout.run()

    assert (code, [one.split(":")[0] for one in results]) == (1, ["outdated", "outdated", "passed"])


def test_nothing_is_resumed_without_git(checkout):
    checkout.run(GIT_DIR="missing")

    assert checkout.run("--resume", GIT_DIR="missing") == (0, PARTS, ["passed"] * 3)
