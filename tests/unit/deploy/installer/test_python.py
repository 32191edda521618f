"""An installation outlasts a new ``python3``, and names its repair once its own Python is gone."""

import json
import shutil
import subprocess
import sys

import pytest

from installer.console import Console, InstallError
from installer.launchers import write_launchers
from installer.options import parse_options
from installer.releases import Releases
from tests.support import needs

REPORTING_PROGRAM = """\
import json, os, sys
name = open("/proc/self/comm").read().strip()
print(json.dumps([name, sys.argv, dict(os.environ), sys.stdin.read()]))
sys.exit(3)
"""


@pytest.fixture
def switch(here):
    def run(*arguments: str):
        releases = Releases(here.folder, here.root / "all", here.root / "link", Console("n1"))
        releases.switch(releases.prepare(parse_options(arguments, is_client=False)))
        releases.remove_unused(None)
        return releases.current

    return run


def start(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


def copy_python(here, name: str):
    return shutil.copy(here.root / "bin/python", here.root / "bin" / name)


def test_environment_keeps_its_interpreter_when_python3_changes(here, switch, monkeypatch):
    python3 = here.root / "bin/python3"
    python3.symlink_to(copy_python(here, "python3.11"))
    monkeypatch.setenv("PYTHON", "python3")

    release = switch()

    assert (release / "pyvenv.cfg").read_text() == f"{here.root}/bin/python3.11\n"


def test_version_managers_shim_leads_to_its_interpreter(here, switch, monkeypatch):
    interpreter, manager = copy_python(here, "python3.11"), here.root / "bin/manager"
    manager.write_text(f'#!/bin/sh\n[ "${{0##*/}}" = python3 ] && exec {interpreter} "$@"\n')
    manager.chmod(0o755)
    (here.root / "bin/python3").symlink_to(manager)
    monkeypatch.setenv("PYTHON", "python3")

    assert (switch() / "pyvenv.cfg").read_text() == f"{interpreter}\n"


def test_removed_python_is_explained_and_repaired_even_with_the_same_version(switch):
    broken = switch()
    (broken / "bin/python").unlink()

    ran = start(broken / "bin/gorilla", "--version")

    assert (ran.returncode, ran.stdout) == (70, "")
    assert "run this machine's install command" in ran.stderr
    repaired = switch()
    assert repaired != broken  # so that a running node is restarted
    assert start(repaired / "bin/gorilla", "--version").returncode == 0
    assert switch() == repaired


def test_rollback_to_a_release_without_its_python_is_refused_with_the_way_back(here, switch):
    previous = switch()
    here.offer("0.5.0")
    current = switch()
    (previous / "bin/python").unlink()

    with pytest.raises(InstallError, match="--refresh --wheel"):
        switch("--rollback")

    assert (here.root / "link").resolve() == current


@pytest.fixture
def command(tmp_path):
    if sys.platform != "linux":
        needs.lacks("/proc", "run on Linux")
    programs = tmp_path / "Anna's release/bin"
    programs.mkdir(parents=True)
    (programs / "python").symlink_to(sys.executable)
    (programs / "gorillad").write_text(REPORTING_PROGRAM)
    write_launchers(programs.parent)
    (tmp_path / "link").symlink_to(programs / "gorillad")
    return str(tmp_path / "link")


def test_launcher_changes_no_name_argument_variable_or_input(command):
    variables = {"a.b": "1=\n2", "BASH_FUNC_f%%": "() { :; }", "IFS": "x", "PATH": "/nowhere"}

    ran = start(command, "", "$a *", env=variables, input="text")

    assert (ran.returncode, ran.stderr) == (3, "")
    assert json.loads(ran.stdout) == ["gorillad", [command, "", "$a *"], variables, "text"]


def test_launcher_starts_with_an_environment_too_large_for_one_variable(command):
    variables = dict.fromkeys("AB", "x" * 100_000)

    ran = start(command, env=variables, input="")

    assert variables.items() <= json.loads(ran.stdout)[2].items()
