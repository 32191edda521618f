"""The wrapper: the process that holds the lock while a command runs.

Its main thread waits for signals, the guard and the lease at once. Other threads acquire and extend
the lock, so the network never delays the handling of a signal.
"""

import contextlib
import os
import signal
import threading
from collections.abc import Callable
from math import inf
from typing import Final, Generic, TypeVar

from typing_extensions import override

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.run.guard import GuardHandle
from gorilla.cli.run.kernel import IS_LINUX, DeadlineSelector, ReceivedSignal, SignalReader
from gorilla.cli.run.plan import (
    TERMINATION_SIGNALS,
    TerminationReason,
    TerminationTiming,
    signal_from_exit_code,
    signal_name,
)
from gorilla.cli.run.processes import (
    ProcessInfo,
    format_processes,
    kill_all_descendants,
    list_first_descendants,
    parent_pid,
)
from gorilla.cli.run.protocol import (
    End,
    Ended,
    EndingNotice,
    Extend,
    Forward,
    FromGuard,
    LeftoversNotice,
    NotStarted,
    Start,
    Started,
    Stuck,
)
from gorilla.client.core.clock import now_s, to_cross_process_time
from gorilla.client.errors import LockLost

_T = TypeVar("_T")

LEASE_CHECK_INTERVAL_S_MAX: Final = 0.5
"""Longest interval in seconds between two checks of the lease."""
KILL_RETRY_INTERVAL_S: Final = 0.02
"""Seconds between two attempts to kill the remaining processes."""
UNKILLABLE_REPORT_DELAY_S: Final = 1.0
"""Seconds after which a process that survives SIGKILL is reported."""

CTRL_C_PRESSES_TO_KILL: Final = 3
CTRL_C_PRESS_WINDOW_S: Final = 5.0
"""Time window in seconds: pressing Ctrl-C ``CTRL_C_PRESSES_TO_KILL`` times within it kills all the
command's processes at once."""
GUARD_GRACE_S: Final = 5.0
"""Seconds after the maximum runtime by which the guard process must have begun to terminate the
command; otherwise the wrapper kills the command itself."""
STOPPING_WAIT_S: Final = 5.0
"""Longest wait in seconds after the command, if a signal has already asked this process to stop."""

PROCESS_GROUP_SIGNALS: Final = TERMINATION_SIGNALS | {
    signal.SIGTSTP,
    signal.SIGCONT,
    signal.SIGWINCH,
}
"""Signals for the whole process group, as a terminal sends them. Others go only to the command."""
FORWARDED_SIGNALS: Final = PROCESS_GROUP_SIGNALS | {signal.SIGUSR1, signal.SIGUSR2}


class WaitAborted(Exception):  # noqa: N818 - a signal asked for it
    """A signal interrupted the wait for the lock."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number = number


class _BackgroundCall(threading.Thread, Generic[_T]):
    """A function call in its own thread; the pipe ``done`` becomes readable when it returns."""

    def __init__(self, function: Callable[[], _T]) -> None:
        super().__init__(name="gorilla-acquires", daemon=True)
        self._function = function
        self._results: list[_T] = []
        self._error: BaseException | None = None
        self.done, self._write_end = os.pipe()

    @override
    def run(self) -> None:
        try:
            self._results.append(self._function())
        except BaseException as error:  # raised again by result()
            self._error = error
        finally:
            os.close(self._write_end)

    def result(self) -> _T:
        """Return the result or raise the exception. Call this once, after the call has ended."""
        os.close(self.done)
        if self._error is not None:
            raise self._error
        return self._results[0]


class WrapperLoop:
    """The main loop of the lock-holding process: runs one command at a time through the guard.

    Attributes:
        deadline_s: The time until which the lock is certainly held, as of the last check.
        termination_signal: The last signal that asked this process and the command to terminate.

    """

    def __init__(
        self,
        guard: GuardHandle,
        *,
        has_terminal: bool,
        say: Callable[[str], None],
        is_election: bool = False,
    ) -> None:
        """Take over the signals of this process, which must have no other threads yet.

        Args:
            guard: The guard of the command.
            has_terminal: Whether there is a terminal, so that the command is in our process group.
            say: A function that shows a message to the user.
            is_election: Whether this process is a candidate, which outlives reloads and terms.

        """
        self._guard = guard
        self._timing = TerminationTiming(0, 0)
        self._has_terminal = has_terminal
        self._say = say
        self._is_election = is_election
        ignored = {n for n in FORWARDED_SIGNALS if signal.getsignal(n) is signal.SIG_IGN}
        self._signals = SignalReader(FORWARDED_SIGNALS - ignored)
        self._selector = DeadlineSelector()
        self._selector.add(self._signals.fileno())
        self._selector.add(guard.link.fileno())
        self.deadline_s = inf
        self.termination_signal: ReceivedSignal | None = None
        self._end: Ended | NotStarted | None = None
        self._is_loss_reported = False
        self._is_guarded = True
        self._command = 0
        self._overdue_s = inf
        self._presses_s: list[float] = []

    @property
    def has_lost_guard(self) -> bool:
        """Whether the guard is dead, so that no further command can run."""
        return not self._is_guarded

    # -- the lock

    def acquire(self, acquire: Callable[[], _T]) -> _T:
        """Call ``acquire`` in another thread, and return its result or raise its error.

        Raises:
            WaitAborted: A termination signal arrived before the lock was acquired.

        """
        call = _BackgroundCall(acquire)
        call.start()
        self._selector.add(call.done)
        try:
            self._wait_while_idle(inf, call.done)
        finally:
            self._selector.remove(call.done)
        return call.result()

    def pause(self, seconds: float) -> None:
        """Wait for ``seconds``.

        Raises:
            WaitAborted: A termination signal arrived.

        """
        self._wait_while_idle(now_s() + seconds, -1)

    def _wait_while_idle(self, until_s: float, file: int) -> None:
        """Wait for a file descriptor or a deadline while no command runs."""
        while now_s() < until_s:
            ready = self._selector.wait_until(until_s)
            for received in self._read_signals(ready):
                self._handle_signal_while_idle(received)
            if self._guard.link.fileno() in ready and self._guard.link.receive() is None:
                raise CommandError("The guard of the command was killed.", ExitCode.SOFTWARE)
            if file in ready:
                return

    def _handle_signal_while_idle(self, received: ReceivedSignal) -> None:
        is_reload = received.number == signal.SIGHUP and not self._has_terminal
        if is_reload and self._is_election:
            self._say("got SIGHUP, but a standby has no command to reload; still waiting")
        elif received.number in TERMINATION_SIGNALS:
            raise WaitAborted(received.number)
        self._suspend_on_ctrl_z(received)

    def handle_lock_lost(self, _error: LockLost | None = None) -> None:
        """Terminate the command because the lock is lost. May be called from any thread."""
        self._guard.link.send(End(TerminationReason.LOST))

    # -- the command

    def run(
        self,
        lease_remaining: Callable[[], float],
        timeout_s: float,
        timing: TerminationTiming,
        added: dict[str, str],
        *,
        waits_for_all: bool = False,
        max_runtime_s: float | None = None,
        signals_command_only: bool = False,
    ) -> Ended | NotStarted:
        """Run the command while the lock is held.

        Args:
            lease_remaining: Returns for how many more seconds the lock is certainly held, or
                raises LockLost.
            timeout_s: The length of the lease.
            timing: How long before the end of the lease the command gets SIGTERM and SIGKILL.
            added: Variables that are added to the command's environment.
            waits_for_all: Whether the run lasts until all the command's descendants have exited.
            max_runtime_s: The longest runtime of the command, or None for no limit.
            signals_command_only: Whether forwarded signals spare the command's descendants while
                the command runs.

        Raises:
            LockLost: The lock was lost before the command could be started.

        """
        self._timing = timing
        self._end, self._is_loss_reported, self._command = None, False, 0
        self.deadline_s = now_s() + lease_remaining()
        deadline = to_cross_process_time(self.deadline_s)
        start = Start(
            deadline,
            timing,
            added,
            waits_for_all,
            max_runtime_s,
            signals_command_only,
            self._is_election,
        )
        self._guard.link.send(start)
        self._overdue_s = inf if max_runtime_s is None else now_s() + max_runtime_s
        while (
            end := self._handle_next_event(
                lease_remaining, min(LEASE_CHECK_INTERVAL_S_MAX, timeout_s / 20)
            )
        ) is None:
            continue
        return end

    def _handle_next_event(
        self, lease_remaining: Callable[[], float], interval_s: float
    ) -> Ended | NotStarted | None:
        """Wait for the next event and handle it; return the final message if the run is over."""
        self._check_lease(lease_remaining)
        ready = self._selector.wait_until(min(now_s() + interval_s, self._guard_takeover_time_s()))
        for received in self._read_signals(ready):
            self._forward_signal(received)
        if self._guard.link.fileno() in ready:
            self._receive()
        if self._end is None and now_s() >= self._guard_takeover_time_s():
            is_late = now_s() >= self._overdue_s + GUARD_GRACE_S
            self._take_over_from_guard(
                TerminationReason.OVERDUE if is_late else TerminationReason.DEADLINE
            )
        return self._end

    def wait_after_command(self, file: int) -> bool:
        """Wait until ``file`` is readable; return False if a termination signal ends the wait."""
        until_s = inf if self.termination_signal is None else now_s() + STOPPING_WAIT_S
        with contextlib.closing(DeadlineSelector()) as selector:  # without the guard, which may die
            selector.add(self._signals.fileno())
            selector.add(file)
            while file not in (ready := selector.wait_until(until_s)):
                for received in self._read_signals(ready):
                    if received.number in TERMINATION_SIGNALS:
                        return False
                    self._suspend_on_ctrl_z(received)
                if now_s() >= until_s:
                    return False
        return True

    def close(self) -> None:
        """Stop the guard, and restore the signal handling."""
        self._guard.link.close()
        if self._is_guarded:
            self._is_guarded = False
            with contextlib.suppress(ChildProcessError):  # our caller may have ignored SIGCHLD
                os.waitpid(self._guard.pid, 0)
        self._signals.close()
        self._selector.close()

    # -- the lease

    def _check_lease(self, lease_remaining: Callable[[], float]) -> None:
        """Send the guard the current lease deadline, or report that the lock is lost."""
        try:
            deadline_s = now_s() + lease_remaining()
        except LockLost:
            if not self._is_loss_reported:
                self._is_loss_reported = True
                self.handle_lock_lost()
            return
        if deadline_s > self.deadline_s + 1e-3:
            self.deadline_s = deadline_s
            self._guard.link.send(Extend(to_cross_process_time(deadline_s)))

    def _guard_takeover_time_s(self) -> float:
        """Return when the wrapper must kill the command itself because the guard is late."""
        timing = self._timing
        killed_s = timing.sigkill_time_s(self.deadline_s) + timing.margin_s / 4
        return min(killed_s, self._overdue_s + GUARD_GRACE_S)

    def _take_over_from_guard(self, why: TerminationReason) -> None:
        """Kill the guard and the process tree, because the guard is dead or does not respond.

        The command dies with the guard, and this process becomes the parent of what is left.
        """
        self._is_guarded = False
        with contextlib.suppress(OSError):
            os.kill(self._guard.pid, signal.SIGKILL)
        if not IS_LINUX and self._command:
            # Outside Linux, the command survives its guard and its orphans can't be adopted.
            with contextlib.suppress(OSError):
                (os.kill if self._has_terminal else os.killpg)(self._command, signal.SIGKILL)
        self._selector.remove(self._guard.link.fileno())
        # Print nothing before the kill: a write to a full pipe could block while the command is
        # still running.
        waiting, began_s, is_reported = DeadlineSelector(), now_s(), False
        for pause_s in kill_all_descendants(KILL_RETRY_INTERVAL_S):
            waiting.wait_until(now_s() + pause_s)
            if not is_reported and now_s() > began_s + UNKILLABLE_REPORT_DELAY_S:
                is_reported = True
                self._say(_TAKEOVER_MESSAGES[why])
                self._report_unkillable_processes(list_first_descendants(os.getpid()))
        waiting.close()
        if not is_reported:
            self._say(_TAKEOVER_MESSAGES[why])
        self._end = Ended(128 + signal.SIGKILL, why)

    # -- the guard

    def _receive(self) -> None:
        messages = self._guard.link.receive()
        if messages is None:
            self._take_over_from_guard(TerminationReason.GUARD_GONE)
            return
        for message in messages:
            self._handle_guard_message(message)

    def _handle_guard_message(self, message: FromGuard) -> None:
        match message:
            case Ended() | NotStarted():
                self._end = message
            case EndingNotice(TerminationReason.INTERRUPTED):
                self._say(
                    f"Ctrl-C was pressed {CTRL_C_PRESSES_TO_KILL} times, so everything is killed"
                )
            case EndingNotice(why):
                self._overdue_s = inf  # the guard enforces the termination from here on
                self._report_termination(why)
            case Stuck(who):
                self._report_unkillable_processes(who)
            case LeftoversNotice(who, code):
                self._report_leftover_processes(who, code)
            case Started(pid):
                self._command = pid

    def _report_termination(self, why: TerminationReason) -> None:
        has_exited = why is TerminationReason.COMMAND_FAILED
        who = "each process that it has left" if has_exited else "the command"
        self._say(
            f"{TERMINATION_MESSAGES[why]}; {who} is asked to stop, "
            f"and is killed after {self._timing.kill_after_s:.3g} s at the latest"
        )

    def _report_unkillable_processes(self, processes: tuple[ProcessInfo, ...]) -> None:
        self._say(
            "still running after SIGKILL, and nothing more can be done: "
            f"{format_processes(processes)}"
        )

    def _report_leftover_processes(
        self, processes: tuple[ProcessInfo, ...], code: int | None
    ) -> None:
        number = None if code is None else signal_from_exit_code(code)
        if code is None:
            what = "the command was asked to stop"
        elif number is None:
            what = "the command has ended as requested"
        else:
            what = f"the command was ended by {signal_name(number)}"
        hint = (
            f"; press Ctrl-C {CTRL_C_PRESSES_TO_KILL} times "
            f"within {CTRL_C_PRESS_WINDOW_S:g} s to kill them"
            if self._has_terminal
            else ""
        )
        self._say(
            f"{what}, and the lock is held until these processes end: "
            f"{format_processes(processes)}{hint}"
        )

    # -- signals

    def _read_signals(self, ready: set[int]) -> list[ReceivedSignal]:
        return self._signals.read() if self._signals.fileno() in ready else []

    def _forward_signal(self, received: ReceivedSignal) -> None:
        """Forward a signal to the command, unless the terminal has sent it to the whole group."""
        is_stop_request = received.number in TERMINATION_SIGNALS and (
            received.number != signal.SIGHUP or self._is_terminal_gone()
        )
        if is_stop_request:
            self.termination_signal = received
        is_key = self._has_terminal and received.from_terminal
        has_group = is_key and self._command != 0
        if not has_group or received.number in TERMINATION_SIGNALS:
            to_group = received.number in PROCESS_GROUP_SIGNALS
            self._guard.link.send(Forward(received.number, to_group, has_group, is_stop_request))
        if is_key and received.number == signal.SIGINT:
            self._count_ctrl_c()
        self._suspend_on_ctrl_z(received)

    def _is_terminal_gone(self) -> bool:
        """Return whether SIGHUP means that the terminal is gone, and not a request to reload."""
        return self._has_terminal and not has_controlling_terminal()

    def _count_ctrl_c(self) -> None:
        """Count a press of Ctrl-C, and kill all processes after several quick presses."""
        self._presses_s = [*self._presses_s, now_s()][-CTRL_C_PRESSES_TO_KILL:]
        if (
            len(self._presses_s) == CTRL_C_PRESSES_TO_KILL
            and now_s() - self._presses_s[0] <= CTRL_C_PRESS_WINDOW_S
        ):
            self._guard.link.send(End(TerminationReason.INTERRUPTED, at_once=True))

    def _suspend_on_ctrl_z(self, received: ReceivedSignal) -> None:
        """On Ctrl-Z, stop this process like the command, so that the shell regains control.

        The lease is not extended while this process is stopped, so the guard terminates the command
        in time unless this process is continued first. If there is no shell that could continue the
        job, Ctrl-Z is undone.
        """
        if not self._has_terminal or received.number != signal.SIGTSTP:
            return
        if not has_job_control_shell():
            self._guard.link.send(Forward(signal.SIGCONT, to_group=True))
            return
        # On Linux the signal is blocked; elsewhere it has a handler.
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        blocked = signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTSTP})
        os.kill(os.getpid(), signal.SIGTSTP)
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        signal.signal(signal.SIGTSTP, handler)


def has_controlling_terminal() -> bool:
    """Return whether this process has a controlling terminal, even if its I/O is redirected."""
    with contextlib.suppress(OSError):
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
        return True
    return False


def has_job_control_shell() -> bool:
    """Return whether a shell in our session manages our process group as a job.

    The kernel makes the same check before it stops a process group, but it mistakes the guard
    process for such a shell.
    """
    group, session = os.getpgrp(), os.getsid(0)
    for parent in {os.getppid(), parent_pid(group)}:
        with contextlib.suppress(OSError):
            if parent > 0 and os.getsid(parent) == session and os.getpgid(parent) != group:
                return True
    return False


TERMINATION_MESSAGES: Final = {
    TerminationReason.DEADLINE: "the lock could not be extended in time",
    TerminationReason.LOST: "the lock is lost",
    TerminationReason.WRAPPER_GONE: "the lock is no longer held",
    TerminationReason.GUARD_GONE: "the guard of the command was killed",
    TerminationReason.OVERDUE: "the --max-runtime has passed",
    TerminationReason.COMMAND_FAILED: "the command has failed",
}
_GUARD_LATE_MESSAGE: Final = "the guard of the command did not act in time, so both were killed"
_TAKEOVER_MESSAGES: Final = {
    TerminationReason.DEADLINE: _GUARD_LATE_MESSAGE,
    TerminationReason.OVERDUE: _GUARD_LATE_MESSAGE,
    TerminationReason.GUARD_GONE: (
        "the guard of the command was killed, so the command was killed too"
    ),
}
