"""An unsupported system gets a clear message, and other people's test runs are left alone."""

import subprocess
import sys

import pytest

from gorilla import WINDOWS_UNSUPPORTED_MESSAGE

AS_ON_WINDOWS = """
import asyncio, os, subprocess, sys, tempfile, time  # before they could take it for real
sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "pwd", "resource", "termios"]))
del os.fork, os.uname, time.clock_gettime
"""


def python(program, directory=None):
    command = [sys.executable, "-c", program]
    return subprocess.run(
        command, cwd=directory, capture_output=True, text=True, timeout=120, check=False
    )


@pytest.mark.parametrize("module", ["gorilla.client", "gorilla.testing"])
def test_on_windows_an_import_fails_with_the_reason(module):
    program = f"try:\n import {module}\nexcept ImportError as error:\n print(error)"

    assert python(AS_ON_WINDOWS + program).stdout == f"{WINDOWS_UNSUPPORTED_MESSAGE}\n"


@pytest.mark.parametrize(("name", "package"), [("gorilla", "cli"), ("gorillad", "daemon")])
def test_on_windows_a_program_exits_with_the_reason(name, package):
    ran = python(f"{AS_ON_WINDOWS}from gorilla.{package}.__main__ import main; sys.exit(main())")

    assert (ran.returncode, ran.stderr) == (2, f"{name}: {WINDOWS_UNSUPPORTED_MESSAGE}\n")


def test_the_pytest_plugin_loads_without_error_on_windows_and_with_an_old_pytest(tmp_path):
    """``make test-lowest`` runs the real pytest 6, which lacks these types."""
    (tmp_path / "test_other.py").write_text("def test_other(): pass")
    program = f"""
import os, pytest
del pytest.Config, pytest.MonkeyPatch
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
{AS_ON_WINDOWS}
sys.exit(pytest.main(["-q", "-s", "-p", "no:cacheprovider", "-p", "gorilla.pytest_plugin"]))
"""

    ran = python(program, tmp_path)

    assert "1 passed" in ran.stdout, ran.stdout + ran.stderr
