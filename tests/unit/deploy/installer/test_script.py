"""The ``install.sh`` that ``gorillad init`` writes starts the installer, without root."""

import os
import subprocess
import sys

import pytest

from gorilla.daemon.commands.init.release import collect_release_files
from tests.support.deploy.installing import placeholder_wheel


@pytest.fixture
def install(tmp_path):
    folder = tmp_path / "a folder"
    folder.mkdir()
    for name, content in collect_release_files(placeholder_wheel(tmp_path)).node.items():
        (folder / name).write_bytes(content)

    def run(*arguments, python=sys.executable):
        return subprocess.run(
            ["sh", folder / "install.sh", *arguments],
            env={"PATH": os.defpath, "PYTHON": python},
            cwd="/",
            capture_output=True,
            text=True,
            check=False,
        )

    return run


def test_script_passes_its_arguments_and_the_exit_code(install):
    helped, mistyped = install("--help"), install("--roll back")

    assert (helped.returncode, helped.stderr) == (0, "")
    assert "--rollback" in helped.stdout
    assert mistyped.returncode == 1
    assert "unrecognized arguments: --roll back" in mistyped.stderr


def test_script_says_which_python_it_needs(install):
    ran = install("--help", python="false")

    assert ran.returncode == 1
    assert "needs Python 3.11 or later with venv" in ran.stderr
