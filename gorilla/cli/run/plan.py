"""Decides when the guard process terminates the command, and which of its descendants to wait for.

This module does no I/O: the caller passes in the time and the events. All times are on the client's
own clock. A lease ends at ``deadline_s`` at the earliest, counted from when the request was sent.
"""

import enum
import signal
from math import inf
from typing import Final

import msgspec

from gorilla.client.core.lease import EXTEND_AFTER_LEASE_FRACTION

# -- timing before the end of a lease

LEASE_S_DEFAULT: Final = 60.0
"""Default length of a lease, in seconds."""

LEASE_END_MARGIN_S_MIN: Final = 0.5
LEASE_END_MARGIN_FRACTION: Final = 0.02
"""The safety margin before the end of a lease, as a minimum and as a fraction of the lease. It
covers the different rates of two clocks, and the delay until a process wakes up."""

KILL_AFTER_S_MAX: Final = 10.0
KILL_AFTER_LEASE_FRACTION: Final = 1 / 4
"""The default time between SIGTERM and SIGKILL is ``KILL_AFTER_LEASE_FRACTION`` of the lease, but
at most ``KILL_AFTER_S_MAX`` seconds."""

LEASE_EXTENSION_WINDOW_S_MIN: Final = 0.5
"""Minimum time in seconds that must be left for a lease extension to complete before the command
would get SIGTERM."""


class TerminationTiming(msgspec.Struct, frozen=True):
    """How long before the end of a lease its command gets SIGTERM and SIGKILL.

    Attributes:
        kill_after_s: Time between SIGTERM and SIGKILL.
        margin_s: Time between the latest SIGKILL and the end of the lease.

    """

    kill_after_s: float
    margin_s: float

    def sigterm_time_s(self, deadline_s: float) -> float:
        """Return when the command gets SIGTERM, unless the lease is extended before."""
        return deadline_s - self.margin_s - self.kill_after_s

    def sigkill_time_s(self, deadline_s: float) -> float:
        """Return when the command is killed at the latest."""
        return deadline_s - self.margin_s


def compute_timing(timeout_s: float, kill_after_s: float | None = None) -> TerminationTiming:
    """Return the timing for leases of this length.

    Args:
        timeout_s: The length of the lease.
        kill_after_s: The requested time between SIGTERM and SIGKILL, or None for the default.

    Raises:
        ValueError: The lease is too short; the message says which length is sufficient.

    """
    margin_s = max(LEASE_END_MARGIN_S_MIN, LEASE_END_MARGIN_FRACTION * timeout_s)
    grace_s = (
        min(KILL_AFTER_S_MAX, KILL_AFTER_LEASE_FRACTION * timeout_s)
        if kill_after_s is None
        else kill_after_s
    )
    spare_s = timeout_s * (1 - EXTEND_AFTER_LEASE_FRACTION) - grace_s - margin_s
    if spare_s < LEASE_EXTENSION_WINDOW_S_MIN:
        share = 1 - EXTEND_AFTER_LEASE_FRACTION - LEASE_END_MARGIN_FRACTION
        fixed_s = LEASE_EXTENSION_WINDOW_S_MIN + (0.0 if kill_after_s is None else kill_after_s)
        if kill_after_s is None:
            share -= KILL_AFTER_LEASE_FRACTION
        least_s = max(
            fixed_s / share,
            (fixed_s + LEASE_END_MARGIN_S_MIN) / (share + LEASE_END_MARGIN_FRACTION),
        )
        raise ValueError(
            f"{timeout_s:g} s is too short to extend the lock before the command must be ended "
            f"({grace_s:g} s from SIGTERM to SIGKILL, {margin_s:g} s for differing clocks): "
            f"use {least_s + 0.05:.1f} s or more"
            + ("" if kill_after_s is None else ", or a shorter --kill-after")
        )
    return TerminationTiming(kill_after_s=grace_s, margin_s=margin_s)


# -- when to terminate the command


class TerminationReason(enum.StrEnum):
    DEADLINE = "deadline"
    """The lease was not extended in time, for whatever reason."""
    LOST = "lost"
    """The lock is known to be lost."""
    WRAPPER_GONE = "wrapper gone"
    """The wrapper, which extends the lease, has died."""
    GUARD_GONE = "guard gone"
    """The guard, which supervises the command, has died."""
    OVERDUE = "overdue"
    """The command has reached its maximum runtime."""
    INTERRUPTED = "interrupted"
    """Ctrl-C was pressed several times."""
    COMMAND_FAILED = "command failed"
    """A leader's command has failed by itself, and has left descendants."""


class DueSignal(enum.Enum):
    """A signal that is due for the command and all its descendants."""

    TERM = "SIGTERM"
    KILL = "SIGKILL"


class TerminationPlan:
    """Decides when one run of a command gets SIGTERM and SIGKILL.

    Attributes:
        deadline_s: The time until which the lock is certainly held.
        why: The reason for terminating the command, or None while the command may run.

    """

    def __init__(
        self, timing: TerminationTiming, deadline_s: float, overdue_s: float = inf
    ) -> None:
        """Begin with a lease until ``deadline_s``; the command may run until ``overdue_s``."""
        self._timing = timing
        self._overdue_s = overdue_s
        self._ending_since_s = inf
        self._is_signalled = False
        self.deadline_s = deadline_s
        self.why: TerminationReason | None = None

    def extend(self, deadline_s: float) -> None:
        """Extend the lease. This does not cancel a termination that has begun."""
        self.deadline_s = max(self.deadline_s, deadline_s)

    def terminate(self, now_s: float, why: TerminationReason) -> None:
        """Decide that the command must be terminated, with SIGTERM first."""
        if self.why is None:
            self.why = why
            self._ending_since_s = now_s

    def kill(self, now_s: float, why: TerminationReason) -> None:
        """Decide that the command must be killed at once."""
        self.terminate(now_s, why)
        self._is_signalled = True
        self._ending_since_s = now_s - self._timing.kill_after_s

    def next_wakeup_s(self) -> float:
        """Return when :meth:`due_signal` must be called next, unless an event comes first."""
        if self.why is None:
            return min(self._timing.sigterm_time_s(self.deadline_s), self._overdue_s)
        return self._sigkill_time_s() if self._is_signalled else self._ending_since_s

    def due_signal(self, now_s: float) -> DueSignal | None:
        """Return the signal to send now, if any: SIGTERM once, and later SIGKILL on every call."""
        if self.why is None and now_s >= self._timing.sigterm_time_s(self.deadline_s):
            self.terminate(now_s, TerminationReason.DEADLINE)
        if now_s >= self._overdue_s:
            self.terminate(now_s, TerminationReason.OVERDUE)
        if self.why is None:
            return None
        if now_s >= self._sigkill_time_s():
            self._is_signalled = True
            return DueSignal.KILL
        if not self._is_signalled:
            self._is_signalled = True
            return DueSignal.TERM
        return None

    def _sigkill_time_s(self) -> float:
        grace_ends_s = self._ending_since_s + self._timing.kill_after_s
        return min(grace_ends_s, self._timing.sigkill_time_s(self.deadline_s))


# -- which processes to wait for

TERMINATION_SIGNALS: Final = frozenset(
    {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM}
)
"""Signals that ask a command to terminate."""

LATE_SIGNAL_WAIT_S: Final = 0.5
"""Seconds to wait after the command's exit before its remaining descendants are ignored. A signal
sent to all processes (``systemctl stop``) may reach the wrapper last."""

LEFTOVER_REPORT_DELAY_S: Final = 2.0
"""Seconds after which the wait for the command's remaining descendants is reported."""

_NON_FATAL_SIGNALS: Final = frozenset(
    {
        signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH,
        signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU,
    }
)  # fmt: skip
_FATAL_SIGNALS: Final = frozenset(signal.valid_signals()) - _NON_FATAL_SIGNALS


def signal_from_exit_code(code: int) -> int | None:
    """Return the fatal signal that an exit code of 128 + n stands for, or None."""
    return code - 128 if code - 128 in _FATAL_SIGNALS else None


def signal_name(number: int) -> str:
    """Return the name of a signal; most real-time signals have only a number."""
    return {one.value: one.name for one in signal.Signals}.get(number, f"signal {number}")


class LeftoverProcessTracker:
    """Decides whether to keep the lock until the command's leftover processes have exited too.

    If a command exits by itself, it may leave a daemon, which is not waited for. If a command was
    terminated, its descendants may still work on the protected resource, so the lock is held until
    they have exited too.

    Neither suits an election whose command has failed: the descendants would work beside the next
    leader, or keep the lock for ever. So they are terminated, unless the run was asked to stop.
    """

    def __init__(self, *, waits_for_all: bool, is_election: bool = False) -> None:
        """With ``waits_for_all``, always wait for all descendants, however the command ends."""
        self._waits_for_all = waits_for_all
        self._terminates_after_failure = is_election and not waits_for_all
        self._is_signalled = False
        self._code: int | None = None
        self._ended_s = inf
        self._report_at_s = inf
        self._is_reported = False

    @property
    def _waits_for_leftovers(self) -> bool:
        """Whether to wait for the processes that the command leaves running."""
        was_ended = self._code is not None and signal_from_exit_code(self._code) is not None
        return self._waits_for_all or self._is_signalled or was_ended

    @property
    def _terminates_leftovers(self) -> bool:
        return self._terminates_after_failure and self._code not in {None, 0}

    def record_stop_request(self) -> None:
        """Record that the run was asked to stop, so that its processes may take their time."""
        self._terminates_after_failure = False

    def record_signal(self, now_s: float, signum: int) -> None:
        """Record that a termination signal was sent to the command or its descendants."""
        is_again, self._is_signalled = self._is_signalled, True
        if self._is_reported or (signum == signal.SIGHUP and self._code is None):
            return  # many programs reload their configuration on SIGHUP
        # A second signal shows that the sender is impatient, so report immediately.
        self._report_at_s = min(
            self._report_at_s, now_s if is_again else now_s + LEFTOVER_REPORT_DELAY_S
        )

    def record_exit(self, now_s: float, code: int) -> None:
        """Record the exit code of the command; only the first call counts."""
        if self._code is not None:
            return
        self._code, self._ended_s = code, now_s
        self._is_reported = False
        if self._is_signalled or signal_from_exit_code(code) is not None:
            self._report_at_s = min(self._report_at_s, now_s + LEFTOVER_REPORT_DELAY_S)

    def should_stop_waiting(self, now_s: float) -> bool:
        """Return whether to stop waiting for the processes that the command left running."""
        leaves_running = not (self._waits_for_leftovers or self._terminates_leftovers)
        return leaves_running and now_s >= self._ended_s + LATE_SIGNAL_WAIT_S

    def should_terminate(self, now_s: float) -> bool:
        """Return whether to terminate the processes that the command left running."""
        return self._terminates_leftovers and now_s >= self._ended_s + LATE_SIGNAL_WAIT_S

    def is_report_due(self, now_s: float) -> bool:
        """Return whether to list the remaining processes now; true at most twice per run."""
        if now_s < self._report_at_s:
            return False
        self._report_at_s, self._is_reported = inf, True
        return True

    def next_wakeup_s(self) -> float:
        """Return when the tracker must be checked next, unless an event comes first."""
        only_waits = self._waits_for_leftovers and not self._terminates_leftovers
        return min(self._report_at_s, inf if only_waits else self._ended_s + LATE_SIGNAL_WAIT_S)
