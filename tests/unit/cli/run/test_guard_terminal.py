"""Real processes on a real terminal: Ctrl-C and Ctrl-Z behave as they do without a guard."""

import json
import os
import signal
import sys
import time
from pathlib import Path

import pytest

from gorilla.cli.run.wrapper import CTRL_C_PRESS_WINDOW_S
from tests.support.cli.guarded import LOST, beating, beats, is_alive
from tests.support.cli.terminals import CTRL_C, CTRL_Z, Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.needs("setsid", "bash")

INTERRUPTED = 130

COUNTS_INTERRUPTS = r"""
import os, pathlib, signal, sys, time
got = os.open("got", os.O_WRONLY | os.O_CREAT)
signal.signal(signal.SIGINT, lambda *_: os.write(got, b"interrupted\n"))
print("ready", flush=True)
while not pathlib.Path("go").exists():
    time.sleep(0.02)
sys.exit(9)
"""


def guarded_command(**orders):
    orders = {"shares_group": True, "facts": "facts", **orders}
    return [sys.executable, "-m", "tests.support.cli.guarded", json.dumps(orders)]


def test_ctrl_c_reaches_the_command_once_and_the_command_may_handle_it(tmp_path):
    # No shell: one that is interrupted while it forks may run its trap twice.
    terminal = Terminal(tmp_path, *guarded_command(), sys.executable, "-c", COUNTS_INTERRUPTS)
    terminal.wait_for(b"ready")

    terminal.type(CTRL_C)
    until(lambda: (tmp_path / "got").stat().st_size, "the command was interrupted")
    (tmp_path / "go").touch()

    assert terminal.ended() == 9
    assert (tmp_path / "got").read_text() == "interrupted\n"


def test_ctrl_c_ends_a_command_without_a_sigint_handler(tmp_path):
    terminal = Terminal(tmp_path, *guarded_command(), "sh", "-c", "echo ready; exec sleep 60")
    terminal.wait_for(b"ready")

    terminal.type(CTRL_C)

    assert terminal.ended() == INTERRUPTED


def test_ignored_ctrl_c_is_reported_and_the_third_press_kills(tmp_path):
    script = "trap '' INT; sleep 60 & echo $! > inner; echo ready; wait; wait"
    terminal = Terminal(tmp_path, *guarded_command(), "sh", "-c", script)
    terminal.wait_for(b"ready")

    terminal.type(CTRL_C)
    time.sleep(0.3)  # a signal that is pending already does not come again
    terminal.type(CTRL_C)  # a second signal is reported at once
    terminal.wait_for(
        b"the command was asked to stop, and the lock is held until these processes end"
    )
    terminal.wait_for(b"press Ctrl-C 3 times within 5 s to kill them")
    terminal.type(CTRL_C)

    terminal.wait_for(b"Ctrl-C was pressed 3 times, so everything is killed")
    assert terminal.ended() == LOST
    assert not is_alive(int((tmp_path / "inner").read_text()))


def test_widely_spaced_presses_of_ctrl_c_kill_nothing(tmp_path):
    script = "trap '' INT; echo ready; while ! [ -e go ]; do sleep 0.02; done; exit 9"
    terminal = Terminal(tmp_path, *guarded_command(), "sh", "-c", script)
    terminal.wait_for(b"ready")

    for pause_s in (0.3, CTRL_C_PRESS_WINDOW_S, 0.3, 0):
        terminal.type(CTRL_C)
        time.sleep(pause_s)
    (tmp_path / "go").touch()

    assert terminal.ended() == 9


def test_descendant_that_ignores_ctrl_c_is_waited_for(tmp_path):
    # A shell lets its jobs in the background ignore Ctrl-C.
    script = "sh -c 'echo ready; sleep 3; touch late' & exec sleep 60"
    terminal = Terminal(tmp_path, *guarded_command(), "sh", "-c", script)
    terminal.wait_for(b"ready")

    terminal.type(CTRL_C)
    terminal.wait_for(b"the command was ended by SIGINT, and the lock is held until these")

    assert terminal.ended() == INTERRUPTED
    assert (tmp_path / "late").exists()


@pytest.fixture
def shell(tmp_path):
    """An interactive shell in which to start a guarded heartbeat program."""
    terminal = Terminal(tmp_path, "bash", "--norc", "--noprofile", "-i")
    terminal.wait_for(b"prompt> ")
    yield terminal
    os.kill(terminal.pid, signal.SIGKILL)
    terminal.ended()


def start_in_shell(shell, directory, **orders):
    words = [*guarded_command(**orders), *beating(directory)]
    shell.type(" ".join(f"'{word}'" for word in words).encode() + b"; echo code $?\n")
    until(lambda: beats(directory), "the command beats")
    return next(iter(beats(directory)))


@pytest.mark.parametrize("without_signalfd", [False, True], ids=["Linux", "any POSIX"])
def test_ctrl_z_stops_the_command_and_fg_resumes_it(shell, tmp_path, without_signalfd):
    pid = start_in_shell(shell, tmp_path, without_signalfd=without_signalfd)

    shell.type(CTRL_Z)
    shell.wait_for(b"Stopped")
    until(lambda: process_state(pid) == "T", "the command stands still")
    shell.type(b"fg\n")
    until(lambda: process_state(pid) in "SR", "the command goes on")
    shell.type(CTRL_C)
    shell.wait_for(b"prompt> ")

    until(lambda: not is_alive(pid), "the command has ended")


def test_job_suspended_beyond_its_lease_is_killed_in_time(shell, tmp_path):
    pid = start_in_shell(shell, tmp_path, timeout_s=2.0, margin_s=0.4)

    shell.type(CTRL_Z)
    shell.wait_for(b"Stopped")
    until(lambda: not is_alive(pid), "the command was ended", within_s=2.0)
    shell.type(b"fg\n")

    shell.wait_for(b"could not be extended in time")


def test_ctrl_z_is_ignored_without_a_job_control_shell(tmp_path):
    script = "echo ready; while ! [ -e go ]; do sleep 0.02; done; exit 9"
    terminal = Terminal(tmp_path, *guarded_command(), "sh", "-c", script)
    terminal.wait_for(b"ready")

    terminal.type(CTRL_Z)
    terminal.wait_for(b"^Z")
    (tmp_path / "go").touch()

    assert terminal.ended() == 9


def process_state(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
