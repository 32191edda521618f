"""Without the features of Linux, the command's process group takes the place of its tree.

Linux stands in for macOS here, which has ``os.waitid`` only from Python 3.13 on.
"""

import os
import signal

import pytest

from gorilla.cli.run.processes import STATE_STOPPED, _read_proc_stat
from tests.support.cli.guarded import LOST, beating, beats, is_alive, running
from tests.support.waiting import until

LEASE = {"timeout_s": 2.0, "kill_after_s": 0.4, "margin_s": 0.4}


def shell_with_stubborn_child(directory):
    return ["sh", "-c", '"$@" & wait', "sh", *beating(directory, "stubborn", "for=30")]


def wait_for_child(run):
    until(lambda: beats(run.directory), "the child beats")
    (pid,) = beats(run.directory)
    return pid


@pytest.mark.parametrize(
    ("script", "code"), [("exit 3", 3), ("kill -USR1 $$", 128 + signal.SIGUSR1)]
)
def test_the_exit_code_is_that_of_the_command(script, code, tmp_path):
    with running(tmp_path, "sh", "-c", script, without_linux=True) as run:
        assert run.wait() == code

    assert f"is_killed={code > 128}" in run.read_stderr()


@pytest.mark.parametrize("has_waitid", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_child_that_survives_the_command_is_killed_before_the_lease_ends(has_waitid, tmp_path):
    orders = {"without_linux": True, "has_waitid": has_waitid, "extended_for_s": 1.0, **LEASE}
    with running(tmp_path, *shell_with_stubborn_child(tmp_path), **orders) as run:
        child = wait_for_child(run)

        assert run.wait(10) == LOST

    assert beats(tmp_path)[child] < run.facts()["deadline_s"] + 2 / 3  # extended once


@pytest.mark.parametrize("victim", ["wrapper", "guard"])
def test_the_process_group_is_killed_if_the_wrapper_or_the_guard_is_killed(victim, tmp_path):
    command = shell_with_stubborn_child(tmp_path)
    with running(tmp_path, *command, without_linux=True, kill_after_s=0.1) as run:
        child = wait_for_child(run)

        os.kill(run.facts()[victim], signal.SIGKILL)

        until(lambda: not is_alive(child), "the child has ended", 10)


def test_wait_all_waits_for_the_group(tmp_path):
    script = "(sleep 0.7; echo finished >&2) &"
    with running(tmp_path, "sh", "-c", script, without_linux=True, waits_for_all=True) as run:
        assert run.wait() == 0

    assert run.read_stderr().index("finished") < run.read_stderr().index("Ended(")


def test_a_stopped_command_is_continued_to_handle_sigterm(tmp_path):
    with running(tmp_path, *beating(tmp_path, "for=30"), without_linux=True) as run:
        pid = wait_for_child(run)
        os.kill(pid, signal.SIGSTOP)
        until(lambda: _read_proc_stat(pid).state == STATE_STOPPED, "the command has stopped")

        os.kill(run.facts()["wrapper"], signal.SIGTERM)

        assert run.wait(10) == 128 + signal.SIGTERM
