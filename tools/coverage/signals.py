"""A plugin of coverage.py that saves the data of a process before a signal kills it.

Tests end most nodes with SIGKILL, and commands pass a fatal signal on to themselves. The data of a
process is still lost if it is stopped when it is killed, or if its whole group is killed.
"""

import contextlib
import os
import re
import signal
import sys
import time
from pathlib import Path
from typing import Final

import coverage

_SAVE_S_MAX: Final = 2.0
_POLL_S: Final = 0.005
_kill: Final = os.kill


def coverage_init(_registry: object, _options: object) -> None:
    """Install the hooks; coverage.py calls this in every measured process."""
    os.register_at_fork(before=_save)  # or every child would save its parent's data again
    if sys.platform == "linux":
        save_and_die = signal.SIGRTMAX - 1

        def kill(pid: int, number: int, /) -> None:
            if pid == os.getpid() and number and signal.getsignal(number) in {signal.SIG_DFL, None}:
                _save()
            elif number == signal.SIGKILL and _is_running_with_handler(pid, save_and_die):
                _kill(pid, save_and_die)
                deadline_s = time.monotonic() + _SAVE_S_MAX
                while _is_running_with_handler(pid, save_and_die) and time.monotonic() < deadline_s:
                    time.sleep(_POLL_S)
                with contextlib.suppress(ProcessLookupError):
                    _kill(pid, number)
                return
            _kill(pid, number)

        signal.signal(save_and_die, lambda *_: kill(os.getpid(), signal.SIGKILL))
        os.kill = kill


def _save() -> None:
    """Write the data that this process has collected, if it is measured."""
    # The signal may have interrupted another save, and the process must die nevertheless.
    with contextlib.suppress(Exception):
        if measurement := coverage.Coverage.current():
            measurement.save()


def _is_running_with_handler(pid: int, number: int) -> bool:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    fields = dict(re.findall(r"(?m)^(State|SigCgt):\s*(\w+)", status))
    return fields["State"] in "RSD" and bool(int(fields["SigCgt"], 16) >> (number - 1) & 1)
