"""Ctrl-C interrupts a command at any point, and a hanging clean-up can't prevent the exit."""

import signal
import subprocess
import sys

import pytest

from tests.support.tree import ROOT

PREAMBLE = """
import gc, os, signal, sys, threading, time
from gorilla.cli.terminal import signals
from gorilla.cli.terminal.signals import INTERRUPT_HANDLER
signals.CLEANUP_S_MAX = 0.3
def press(): os.kill(os.getpid(), signal.SIGINT)
INTERRUPT_HANDLER.install()
"""


def run_script(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", PREAMBLE + script],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )


def test_ctrl_c_raises_keyboard_interrupt_and_output_is_flushed_on_exit():
    done = run_script(
        """
try:
    sys.stdout.write("half a line")
    press()
except KeyboardInterrupt:
    INTERRUPT_HANDLER.exit(130)
"""
    )

    assert (done.returncode, done.stdout, done.stderr) == (130, "half a line", "")


def test_swallowed_keyboard_interrupt_is_silently_raised_again():
    done = run_script(
        """
class Swallows:
    def __del__(self):
        press()
Swallows()
try:
    threading.Event().wait(20)
except KeyboardInterrupt:
    print("raised again")
    INTERRUPT_HANDLER.exit(130)
"""
    )

    assert (done.returncode, done.stdout, done.stderr) == (130, "raised again\n", "")


def test_other_unraisable_exceptions_are_still_printed():
    done = run_script(
        """
class Fails:
    def __del__(self):
        raise ValueError("as ever")
Fails()
INTERRUPT_HANDLER.exit(0)
"""
    )

    assert done.returncode == 0
    assert "as ever" in done.stderr


@pytest.mark.parametrize(
    "hang",
    [
        pytest.param("lock = threading.Lock(); lock.acquire(); lock.acquire()", id="by itself"),
        pytest.param("press(); threading.Event().wait(20)", id="by a second press"),
    ],
)
def test_process_that_hangs_after_ctrl_c_dies_of_sigint(hang):
    done = run_script(
        f"""
try:
    press()
except KeyboardInterrupt:
    {hang}
"""
    )

    assert (done.returncode, done.stderr) == (-signal.SIGINT, "")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_after_the_command_has_finished_kills_the_process_silently(number):
    done = run_script(
        f"""
INTERRUPT_HANDLER.is_over = True
try:
    os.kill(os.getpid(), {int(number)})
finally:
    print("not here")
"""
    )

    assert (done.returncode, done.stdout, done.stderr) == (-number, "", "")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_that_was_ignored_at_startup_stays_ignored(number):
    done = run_script(
        f"""
signal.signal({int(number)}, signal.SIG_IGN)
INTERRUPT_HANDLER.install()
os.kill(os.getpid(), {int(number)})
print("goes on")
"""
    )

    assert (done.returncode, done.stdout) == (0, "goes on\n")
