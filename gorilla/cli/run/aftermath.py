"""Decides whether a run ends with its command, or with the last process that the command started.

This is pure code, which is given the time and the events. If a command ends by itself, it may leave
a daemon, and nobody waits for that. If a command was ended, the processes that it started may still
work on what the lock protects, so the lock is held until they have ended too.
"""

import signal
from math import inf
from typing import Final

ENDS: Final = frozenset({signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM})
"""Signals that tell a command to end."""

SETTLE_S: Final = 0.5
"""Time to wait after the command's end before its other processes are ignored (seconds). A signal
to all processes (``systemctl stop``) may reach this one last."""

PATIENCE_S: Final = 2.0
"""Time for which the wait is not reported (seconds)."""

_HARMLESS: Final = frozenset(
    {
        signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH,
        signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU,
    }
)  # fmt: skip
_DEADLY: Final = frozenset(signal.valid_signals()) - _HARMLESS


def deadly_signal(code: int) -> int | None:
    """Return the signal that an exit code stands for, also if a shell reports it of its command."""
    return code - 128 if code - 128 in _DEADLY else None


def signal_name(number: int) -> str:
    """Return the name of a signal; most real-time signals have only a number."""
    return {one.value: one.name for one in signal.Signals}.get(number, f"signal {number}")


class Aftermath:
    """The processes that are left of one run, and what to do about them."""

    def __init__(self, *, waits_for_all: bool) -> None:
        """Begin.

        Args:
            waits_for_all: Whether to wait for all processes, however the command ends.

        """
        self._waits_for_all = waits_for_all
        self._is_told = False
        self._code: int | None = None
        self._ended_s = inf
        self._speaks_s = inf
        self._has_spoken = False

    @property
    def _waits(self) -> bool:
        """Whether to wait for the processes that the command leaves."""
        was_ended = self._code is not None and deadly_signal(self._code) is not None
        return self._waits_for_all or self._is_told or was_ended

    def tell(self, now_s: float, number: int) -> None:
        """Record that one of ``ENDS`` was sent to the command, or to what is left of it."""
        is_again, self._is_told = self._is_told, True
        if self._has_spoken or (number == signal.SIGHUP and self._code is None):
            return  # many programs read their files again at SIGHUP
        # A second signal comes from somebody who wants an answer now.
        self._speaks_s = min(self._speaks_s, now_s if is_again else now_s + PATIENCE_S)

    def end(self, now_s: float, code: int) -> None:
        """Record the exit code of the command; only the first call counts."""
        if self._code is not None:
            return
        self._code, self._ended_s = code, now_s
        self._has_spoken = False
        if self._is_told or deadly_signal(code) is not None:
            self._speaks_s = min(self._speaks_s, now_s + PATIENCE_S)

    def lets_go(self, now_s: float) -> bool:
        """Return whether to stop watching the processes that the command left."""
        return not self._waits and now_s >= self._ended_s + SETTLE_S

    def speaks(self, now_s: float) -> bool:
        """Return whether to report the wait now: once while the command runs, and once after it."""
        if now_s < self._speaks_s:
            return False
        self._speaks_s, self._has_spoken = inf, True
        return True

    def wake_s(self) -> float:
        """Return when to ask again if nothing happens before."""
        return min(self._speaks_s, inf if self._waits else self._ended_s + SETTLE_S)
