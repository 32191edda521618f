"""The guard: a small supervisor process between ``gorilla run`` and the command that it runs.

The guard is the command's parent. The wrapper (the ``gorilla run`` process, which holds the lock)
sends it the time until which the lock is certainly held. Before that time, the guard terminates the
command and all its descendants, even if the wrapper has died or hangs. The guard makes no requests,
never blocks on another process, and uses a clock that keeps running while the machine is suspended.
If the guard itself is killed, the kernel kills the command, and the wrapper inherits the command's
descendants.
"""

import contextlib
import errno
import gc
import os
import signal
import socket
import sys
import threading
from math import inf
from typing import Final, NoReturn

import msgspec

from gorilla.cli.run.kernel import (
    POLL_INTERVAL_S,
    DeadlineSelector,
    adopt_orphans,
    raise_priority,
    set_process_name,
)
from gorilla.cli.run.plan import (
    TERMINATION_SIGNALS,
    DueSignal,
    LeftoverProcessTracker,
    TerminationPlan,
    TerminationReason,
)
from gorilla.cli.run.processes import (
    SIGNALS_IGNORED_BY_GUARD,
    CommandNotStarted,
    CommandSpec,
    ProcessInfo,
    ProcessTree,
    format_processes,
    list_first_descendants,
    start_command,
)
from gorilla.cli.run.protocol import (
    End,
    Ended,
    EndingNotice,
    Extend,
    Forward,
    FromGuard,
    GuardConnection,
    LeftoversNotice,
    NotStarted,
    Start,
    Started,
    Stuck,
    ToGuard,
)
from gorilla.client.core.clock import from_cross_process_time, now_s

PROCESS_NAME: Final = "gorilla-guard"
KILL_RETRY_INTERVAL_S: Final = 0.02
"""Seconds between two attempts to kill processes that are new, or slow to die."""
UNKILLABLE_REPORT_DELAY_S: Final = 0.5
"""Seconds after which a process that survives SIGKILL is reported."""
STDERR_TIMEOUT_S: Final = 0.1
"""Timeout in seconds of a write to stderr, which may be a full pipe or a terminal stopped by
Ctrl-S."""
JOB_CONTROL_SIGNALS: Final = frozenset({signal.SIGTSTP, signal.SIGCONT})
"""Signals that always go to the whole process group, since a stopped command can't pass them on."""


class GuardHandle(msgspec.Struct, frozen=True):
    """The wrapper's handle on the guard process: its process id and connection."""

    pid: int
    link: GuardConnection[FromGuard]


def start_guard(command: CommandSpec) -> GuardHandle:
    """Fork a guard, which starts ``command`` when it receives a ``Start`` message.

    This process must have only one thread. From now on, it adopts the orphans of the command.
    """
    adopt_orphans()
    wrapper_socket, guard_socket = socket.socketpair()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS_IGNORED_BY_GUARD)
    pid = os.fork()
    if pid == 0:
        _run_guard(command, wrapper_socket, guard_socket)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    guard_socket.close()
    return GuardHandle(pid, GuardConnection(wrapper_socket, FromGuard))


def _run_guard(
    command: CommandSpec, wrapper_socket: socket.socket, guard_socket: socket.socket
) -> NoReturn:
    code = 1
    try:
        wrapper_socket.close()
        os.setpgid(0, 0)  # the guard must not get the terminal's signals to the foreground group
        gc.disable()
        adopt_orphans()
        set_process_name(PROCESS_NAME)
        _GuardLoop(command, GuardConnection(guard_socket, ToGuard)).run()
        code = 0
    except BaseException:  # the kernel and the wrapper now kill the command
        import traceback  # noqa: PLC0415 - only after a bug

        _write_stderr(traceback.format_exc())
    finally:
        os._exit(code)


class _WakeupPipe:
    """A pipe that becomes readable when a child exits. The guard ignores all other signals."""

    def __init__(self) -> None:
        for number in SIGNALS_IGNORED_BY_GUARD:
            signal.signal(number, signal.SIG_IGN)
        self.file, write_end = os.pipe()
        for end in (self.file, write_end):
            os.set_blocking(end, False)
        signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())

    def drain(self) -> None:
        """Empty the pipe, so that it reports the next child's exit."""
        with contextlib.suppress(BlockingIOError):
            while os.read(self.file, 4096):
                continue


class _GuardLoop:
    """The guard's main loop: runs one command at a time until the wrapper disconnects."""

    def __init__(self, command: CommandSpec, link: GuardConnection[ToGuard]) -> None:
        self._command = command
        self._link = link
        self._selector = DeadlineSelector()
        self._selector.add(link.fileno())
        self._wakeup = _WakeupPipe()
        self._selector.add(self._wakeup.file)
        self._tree: ProcessTree | None = None
        self._plan: TerminationPlan | None = None
        self._leftovers = LeftoverProcessTracker(waits_for_all=False)
        self._signals_command_only = False
        self._withheld_signals: set[int] = set()
        """Termination signals that the command got, and the rest of its process group did not."""
        self._is_termination_reported = False
        self._killing_since_s: float | None = None
        self._is_stuck_reported = False
        self._is_wrapper_gone = False

    def run(self) -> None:
        """Run until the wrapper is gone and no command is left."""
        while not (self._is_wrapper_gone and self._tree is None):
            ready = self._selector.wait_until(self._next_wakeup_s())
            if not self._is_wrapper_gone and self._link.fileno() in ready:
                self._receive()
            self._wakeup.drain()
            if self._tree is not None:
                self._supervise_process_tree(self._tree)

    def _next_wakeup_s(self) -> float:
        if self._plan is None or self._tree is None:
            return inf
        if self._killing_since_s is not None:
            return now_s() + KILL_RETRY_INTERVAL_S
        next_wakeup_s = self._plan.next_wakeup_s()
        if self._tree.code is not None and not self._tree.is_listed:
            next_wakeup_s = min(
                next_wakeup_s, now_s() + POLL_INTERVAL_S
            )  # no signal announces an empty group
        return (
            next_wakeup_s
            if self._plan.why is not None
            else min(next_wakeup_s, self._leftovers.next_wakeup_s())
        )

    # -- messages

    def _receive(self) -> None:
        messages = self._link.receive()
        if messages is None:
            self._is_wrapper_gone = True
            self._selector.remove(self._link.fileno())
            if self._plan is not None:
                self._plan.terminate(now_s(), TerminationReason.WRAPPER_GONE)
            return
        for message in messages:
            self._handle_wrapper_message(message)

    def _handle_wrapper_message(self, message: ToGuard) -> None:
        match message:
            case Start():
                self._start_command(message)
            case Extend(deadline) if self._plan is not None:
                self._plan.extend(from_cross_process_time(deadline))
            case End(why, at_once) if self._plan is not None:
                (self._plan.kill if at_once else self._plan.terminate)(now_s(), why)
            case Forward() if self._tree is not None:
                self._forward_signal(message, self._tree)
            case _:
                return  # the message is about a command that has exited meanwhile

    def _forward_signal(self, message: Forward, tree: ProcessTree) -> None:
        """Forward a signal to the command or, after its exit, to its remaining descendants."""
        tree.poll_exits()
        if message.number in TERMINATION_SIGNALS:
            self._leftovers.record_signal(now_s(), message.number)
        if message.is_stop_request:
            self._leftovers.record_stop_request()
        if tree.code is not None and message.to_group:
            (tree.signal_outside_group if message.has_group else tree.signal_all)(message.number)
        elif not message.has_group:
            self._signal_running_command(message, tree)
        if message.number in TERMINATION_SIGNALS:
            tree.resume_stopped_processes()

    def _signal_running_command(self, message: Forward, tree: ProcessTree) -> None:
        spares_group = self._signals_command_only and message.number not in JOB_CONTROL_SIGNALS
        if message.to_group and not spares_group:
            tree.signal_group(message.number)
            return
        tree.signal_command(message.number)
        if message.number in TERMINATION_SIGNALS:
            self._withheld_signals.add(message.number)

    def _send_withheld_signals(self, tree: ProcessTree) -> None:
        """Signal the workers that an exited command has left; they would keep the lock for ever."""
        while tree.code is not None and self._withheld_signals:
            tree.signal_group(self._withheld_signals.pop())

    def _start_command(self, message: Start) -> None:
        overdue_s = inf if message.max_runtime_s is None else now_s() + message.max_runtime_s
        plan = TerminationPlan(message.timing, from_cross_process_time(message.deadline), overdue_s)
        if plan.due_signal(now_s()) is not None:
            self._link.send(Ended(code=None, why=plan.why))
            return
        try:
            environment = {**os.environ, **message.added}
            pid = start_command(self._command, environment, until_s=plan.next_wakeup_s())
        except CommandNotStarted as error:
            self._link.send(NotStarted(error.number, error.is_log))
            return
        except OSError as error:
            self._link.send(NotStarted(error.errno or errno.EAGAIN))
            return
        raise_priority(self._command.inherited.niceness)
        self._plan = plan
        self._tree = ProcessTree(pid, self._command.group)
        self._leftovers = LeftoverProcessTracker(
            waits_for_all=message.waits_for_all, is_election=message.is_election
        )
        self._signals_command_only, self._withheld_signals = message.signals_command_only, set()
        self._killing_since_s = None
        self._is_termination_reported = self._is_stuck_reported = False
        self._link.send(Started(pid))

    # -- actions

    def _supervise_process_tree(self, tree: ProcessTree) -> None:
        assert self._plan is not None
        tree.poll_exits()
        self._send_withheld_signals(tree)
        if self._finish_if_all_exited(tree):
            return
        if self._leftovers.should_terminate(now_s()):
            self._plan.terminate(now_s(), TerminationReason.COMMAND_FAILED)
        step = self._plan.due_signal(now_s())
        if step is DueSignal.TERM:
            self._report_termination(self._plan)
            tree.signal_all(signal.SIGTERM)
            tree.signal_all(signal.SIGCONT)
        elif step is DueSignal.KILL:
            self._kill(tree, self._plan)
        elif self._plan.why is None and self._leftovers.is_report_due(now_s()):
            self._link.send(LeftoversNotice(list_first_descendants(os.getpid()), tree.code))

    def _finish_if_all_exited(self, tree: ProcessTree) -> bool:
        """If the command and all awaited descendants have exited, report it and return True."""
        assert self._plan is not None
        if tree.code is None:
            return False
        self._leftovers.record_exit(now_s(), tree.code)
        # Only "no children left" is reliable, because process lists change while they are read.
        if tree.is_only_command_left() and tree.reap_command():
            rest: tuple[ProcessInfo, ...] = ()
        elif self._plan.why is None and self._leftovers.should_stop_waiting(now_s()):
            rest = tree.list_leftover_processes()
            tree.reap_command()
        else:
            return False
        # A failed command has exited by itself, so its own result counts.
        why = None if self._plan.why is TerminationReason.COMMAND_FAILED else self._plan.why
        self._link.send(Ended(tree.code, why, rest, tree.is_killed))
        self._tree, self._plan = None, None
        return True

    def _kill(self, tree: ProcessTree, plan: TerminationPlan) -> None:
        if self._killing_since_s is None:
            self._killing_since_s = now_s()
            if not self._is_termination_reported:
                self._report_termination(plan)
        tree.signal_all(signal.SIGKILL)
        tree.poll_exits()
        if (
            now_s() - self._killing_since_s > UNKILLABLE_REPORT_DELAY_S
            and not self._is_stuck_reported
        ):
            self._is_stuck_reported = True
            self._report_unkillable_processes(list_first_descendants(os.getpid()))

    def _report_termination(self, plan: TerminationPlan) -> None:
        assert plan.why is not None
        self._is_termination_reported = True
        if self._is_wrapper_gone:
            _print_message("the process that held the lock has ended, so the command is ended too")
        else:
            self._link.send(EndingNotice(plan.why))

    def _report_unkillable_processes(self, processes: tuple[ProcessInfo, ...]) -> None:
        if self._is_wrapper_gone:
            _print_message(
                "still running after SIGKILL, and nothing more can be done: "
                f"{format_processes(processes)}"
            )
        else:
            self._link.send(Stuck(processes))


def _print_message(sentence: str) -> None:
    """Write a message to stderr. The guard does this only after the wrapper process has died."""
    _write_stderr(f"gorilla: {sentence}.\n")


def _write_stderr(text: str) -> None:
    """Write to stderr with a timeout, using a thread because a write can't be interrupted."""

    def write() -> None:
        with contextlib.suppress(OSError):
            os.write(2, text.encode(errors="replace"))

    with contextlib.suppress(RuntimeError):  # the thread limit may be reached
        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        writer.join(STDERR_TIMEOUT_S)
