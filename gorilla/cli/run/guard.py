"""The guard: a small process between ``gorilla run`` and its command.

It is the parent of the command. The wrapper tells it until when the lock is certainly held. Before
that time is over, the guard ends the command and everything that the command started, whatever has
become of the wrapper. It makes no requests, waits for nobody, and uses a clock that includes the
time that the machine sleeps. If the guard itself is killed, the kernel kills the command, and the
wrapper inherits the processes that the command started.
"""

import contextlib
import errno
import gc
import os
import signal
import socket
import sys
import threading
import traceback
from dataclasses import dataclass
from math import inf
from typing import Final, NoReturn

from gorilla.cli.run.kernel import Watch, adopt_orphans, hurry, name_process
from gorilla.cli.run.plan import ENDS, Aftermath, Plan, Step, Timing, Why
from gorilla.cli.run.processes import (
    Command,
    CommandNotStarted,
    Process,
    ProcessTree,
    named,
    some_below,
    start,
)
from gorilla.cli.run.protocol import (
    End,
    Ended,
    EndingNotice,
    Extend,
    FromGuard,
    LeftoversNotice,
    Link,
    NotStarted,
    Pass,
    Start,
    Started,
    Stuck,
    ToGuard,
)
from gorilla.client.core.clock import now_s, own

NAME: Final = "gorilla-guard"
AGAIN_S: Final = 0.02
"""Pause between two attempts to kill processes that are new, or slow to die (seconds)."""
STUCK_AFTER_S: Final = 0.5
"""Time after which a process that survives SIGKILL is reported (seconds)."""
TELL_S: Final = 0.1
"""Time limit of a write to stderr, which may be a full pipe or a terminal stopped by Ctrl-S
(seconds)."""

_UNHEARD: Final = (
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2,
    signal.SIGALRM, signal.SIGPIPE, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU,
)  # fmt: skip


@dataclass(frozen=True)
class Guard:
    """The wrapper's view of the guard."""

    pid: int
    link: Link[FromGuard]


def start_guard(command: Command) -> Guard:
    """Start a guard for ``command``, which starts the command when it is told to.

    This process must have only one thread. From now on, it adopts the orphans of the command.
    """
    adopt_orphans()
    ours, theirs = socket.socketpair()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    pid = os.fork()
    if pid == 0:
        _be_guard(command, ours, theirs)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    theirs.close()
    return Guard(pid, Link(ours, FromGuard))


def _be_guard(command: Command, ours: socket.socket, theirs: socket.socket) -> NoReturn:
    code = 1
    try:
        ours.close()
        os.setpgid(0, 0)  # signals of the terminal to its process group are not for the guard
        gc.disable()
        adopt_orphans()
        name_process(NAME)
        _Watching(command, Link(theirs, ToGuard)).run()
        code = 0
    except BaseException:  # the kernel and the wrapper now end the command
        _tell(traceback.format_exc())
    finally:
        os._exit(code)


class _WakeupPipe:
    """A pipe that becomes readable when a child has ended. The guard ignores all other signals."""

    def __init__(self) -> None:
        for number in _UNHEARD:
            signal.signal(number, signal.SIG_IGN)
        self.file, rope = os.pipe()
        for end in (self.file, rope):
            os.set_blocking(end, False)
        signal.set_wakeup_fd(rope, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())

    def silence(self) -> None:
        """Empty the pipe, so that it reports the next end."""
        with contextlib.suppress(BlockingIOError):
            while os.read(self.file, 4096):
                continue


class _Watching:
    """The loop of the guard: runs one command after the other until the wrapper hangs up."""

    def __init__(self, command: Command, link: Link[ToGuard]) -> None:
        self._command = command
        self._link = link
        self._watch = Watch()
        self._watch.add(link.fileno())
        self._bell = _WakeupPipe()
        self._watch.add(self._bell.file)
        self._family: ProcessTree | None = None
        self._plan: Plan | None = None
        self._aftermath = Aftermath(waits_for_all=False)
        self._is_ending_told = False
        self._killing_since_s: float | None = None
        self._is_stuck_told = False
        self._is_alone = False

    def run(self) -> None:
        """Run until the wrapper is gone and no command is left."""
        while not (self._is_alone and self._family is None):
            ready = self._watch.until(self._wake_s())
            if not self._is_alone and self._link.fileno() in ready:
                self._hear()
            self._bell.silence()
            if self._family is not None:
                self._look_after(self._family)

    def _wake_s(self) -> float:
        if self._plan is None:
            return inf
        if self._killing_since_s is not None:
            return now_s() + AGAIN_S
        if self._plan.why is not None:
            return self._plan.wake_s()
        return min(self._plan.wake_s(), self._aftermath.wake_s())

    # -- messages

    def _hear(self) -> None:
        messages = self._link.hear()
        if messages is None:
            self._is_alone = True
            self._watch.remove(self._link.fileno())
            if self._plan is not None:
                self._plan.end(now_s(), Why.WRAPPER_GONE)
            return
        for message in messages:
            self._obey(message)

    def _obey(self, message: ToGuard) -> None:
        match message:
            case Start():
                self._start(message)
            case Extend(deadline) if self._plan is not None:
                self._plan.extend(own(deadline))
            case End(why, at_once) if self._plan is not None:
                (self._plan.kill if at_once else self._plan.end)(now_s(), why)
            case Pass() if self._family is not None:
                self._pass(message, self._family)
            case _:
                return  # about a command that has ended meanwhile

    def _pass(self, order: Pass, family: ProcessTree) -> None:
        """Forward a signal to the command, or to everything that it has left."""
        family.collect()
        if order.number in ENDS:
            self._aftermath.tell(now_s(), order.number)
        if family.code is not None and order.to_group:
            (family.signal_others if order.has_group else family.signal_all)(order.number)
        elif not order.has_group:
            (family.signal_group if order.to_group else family.signal_command)(order.number)
        if order.number in ENDS:
            family.wake()

    def _start(self, order: Start) -> None:
        overdue_s = inf if order.max_runtime_s is None else now_s() + order.max_runtime_s
        timing = Timing(order.kill_after_s, order.margin_s)
        plan = Plan(timing, own(order.deadline), overdue_s)
        if plan.due(now_s()) is not None:
            self._link.say(Ended(code=None, why=plan.why))
            return
        try:
            environment = {**os.environ, **order.added}
            pid = start(self._command, environment, until_s=plan.wake_s())
        except CommandNotStarted as error:
            self._link.say(NotStarted(error.number))
            return
        except OSError as error:
            self._link.say(NotStarted(error.errno or errno.EAGAIN))
            return
        hurry(self._command.inherited.niceness)
        self._plan = plan
        self._family = ProcessTree(pid, self._command.group)
        self._aftermath = Aftermath(waits_for_all=order.waits_for_all)
        self._killing_since_s = None
        self._is_ending_told = self._is_stuck_told = False
        self._link.say(Started(pid))

    # -- actions

    def _look_after(self, family: ProcessTree) -> None:
        assert self._plan is not None
        family.collect()
        if self._is_over(family):
            return
        step = self._plan.due(now_s())
        if step is Step.TERM:
            self._tell_ending(self._plan)
            family.signal_all(signal.SIGTERM)
            family.signal_all(signal.SIGCONT)
        elif step is Step.KILL:
            self._kill(family, self._plan)
        elif self._plan.why is None and self._aftermath.speaks(now_s()):
            self._link.say(LeftoversNotice(some_below(os.getpid()), family.code))

    def _is_over(self, family: ProcessTree) -> bool:
        """Return whether the command, and all else that must end, has ended; if so, report it."""
        assert self._plan is not None
        if family.code is None:
            return False
        self._aftermath.end(now_s(), family.code)
        # Only the absence of children is certain: lists of processes change while they are read.
        if family.is_alone() and family.forget():
            rest: tuple[Process, ...] = ()
        elif self._plan.why is None and self._aftermath.lets_go(now_s()):
            rest = family.rest()
            family.forget()
        else:
            return False
        self._link.say(Ended(family.code, self._plan.why, rest))
        self._family, self._plan = None, None
        return True

    def _kill(self, family: ProcessTree, plan: Plan) -> None:
        if self._killing_since_s is None:
            self._killing_since_s = now_s()
            if not self._is_ending_told:
                self._tell_ending(plan)
        family.signal_all(signal.SIGKILL)
        family.collect()
        if now_s() - self._killing_since_s > STUCK_AFTER_S and not self._is_stuck_told:
            self._is_stuck_told = True
            self._tell_stuck(some_below(os.getpid()))

    def _tell_ending(self, plan: Plan) -> None:
        assert plan.why is not None
        self._is_ending_told = True
        if self._is_alone:
            _say("the process that held the lock has ended, so the command is ended too")
        else:
            self._link.say(EndingNotice(plan.why))

    def _tell_stuck(self, who: tuple[Process, ...]) -> None:
        if self._is_alone:
            _say(f"still running after SIGKILL, and nothing more can be done: {named(who)}")
        else:
            self._link.say(Stuck(who))


def _say(sentence: str) -> None:
    """Write a sentence to stderr, because the wrapper is no longer there to do it."""
    _tell(f"gorilla: {sentence}.\n")


def _tell(text: str) -> None:
    """Write to stderr in a thread, and give up after ``TELL_S``: a write can't be interrupted."""

    def write() -> None:
        with contextlib.suppress(OSError):
            os.write(2, text.encode(errors="replace"))

    with contextlib.suppress(RuntimeError):  # no further thread may be allowed
        telling = threading.Thread(target=write, daemon=True)
        telling.start()
        telling.join(TELL_S)
