"""The common part of ``gorilla run`` and ``gorilla elect``: a command, its guard and its lock."""

import atexit
import logging
import os
import shutil
import signal
from dataclasses import dataclass
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from gorilla.cli.failures import CommandError, Exit, explained
from gorilla.cli.invocation import PROGRAM, Cli
from gorilla.cli.run.guard import start_guard
from gorilla.cli.run.lock import AcquiredLock, Acquirer, LockRequest
from gorilla.cli.run.plan import Why, deadly_signal, signal_name
from gorilla.cli.run.processes import Command, named
from gorilla.cli.run.protocol import Ended, NotStarted
from gorilla.cli.run.watchers import FIRST_S, TIMEOUT_S_MIN, RevocationWatcher, TokenWatcher
from gorilla.cli.run.wrapper import Task, WaitAborted, Wrapper, belongs_to_terminal
from gorilla.client.core.clock import now_s
from gorilla.client.errors import GorillaError, LockLost, RequestRefused

if TYPE_CHECKING:
    from gorilla.client import Client

GIVE_UP_S: Final = 3.0
"""Time limit for releasing a lock that may have been granted to an abandoned wait (seconds)."""

_CODES: Final[dict[Why | None, Exit]] = {
    Why.OVERDUE: Exit.OVERDUE,
    Why.INTERRUPTED: Exit.INTERRUPTED,
}
"""Exit codes for commands that were ended for one of these reasons."""

_UNTOLD: Final = (signal.SIGINT, signal.SIGPIPE)
"""As in shells, these are not reported: they come from Ctrl-C, and from ``| head``."""

_NOT_FOUND: Final = frozenset({2, 20})  # ENOENT, ENOTDIR


@dataclass(frozen=True)
class Ran:
    """The end of a command that ran under the lock.

    Attributes:
        code: The exit code of this program.
        was_lost: Whether the lock was lost, or might have been.

    """

    code: int
    was_lost: bool = False


class Job:
    """A command under a guard, which can be run several times."""

    def __init__(self, cli: Cli, words: tuple[str, ...], wish: LockRequest) -> None:
        """Start the guard; this process must have no other threads yet.

        Args:
            cli: The command line.
            words: The command.
            wish: The requested lock.

        Raises:
            CommandError: The command does not exist, or the lease is too short.

        """
        wish.lease()
        _check_command(words)
        # Our own messages report what happened.
        logging.getLogger("gorilla.client").addHandler(logging.NullHandler())
        self._cli = cli
        self._words = words
        self._wish = wish
        self._client: Client | None = None
        self._watching: Client | None = None
        self._token: TokenWatcher | None = None
        self._was_granted = False
        os.environ.pop("GORILLA_LOCK_TOKEN", None)  # it may belong to another lock
        has_terminal = belongs_to_terminal()
        self._has_terminal = has_terminal
        guard = start_guard(Command(words, os.getpgrp() if has_terminal else 0))
        self.wrapper = Wrapper(guard, has_terminal=has_terminal, say=self.say)

    def __enter__(self) -> Self:
        """Return this job; its guard ends with the block."""
        return self

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """End the guard."""
        if self._token is not None:
            self._token.end(FIRST_S if self._was_granted else 0.0)
        self.wrapper.close()

    def say(self, sentence: str) -> None:
        """Show a message to people."""
        self._cli.out.say(f"{PROGRAM}: {sentence}.", "bad")

    def take(self) -> AcquiredLock:
        """Wait for the lock.

        Raises:
            WaitAborted: A signal came first.
            GorillaError: The lock can't be acquired.

        """
        client = self._cli.client() if self._client is None else self._client
        self._token = self._token or TokenWatcher(client.settings, self._cli.out.warn)
        taker = Acquirer(client, self._wish, self.wrapper.lost, self._cli.out)
        try:
            grip = self.wrapper.take(taker.take)
        except WaitAborted:
            if not taker.give_up(lambda: self._cli.client(deadline_s=GIVE_UP_S)):
                self.say(
                    f"{self._wish.resource} may have been granted just then; if so, it stays held "
                    f"for up to {self._wish.timeout_s:g} s"
                )
            raise
        assert isinstance(grip, AcquiredLock)
        self._was_granted = True
        return grip

    def run(
        self,
        grip: AcquiredLock,
        *,
        with_token: bool = False,
        waits_for_all: bool = False,
        max_runtime_s: float | None = None,
    ) -> Ran:
        """Run the command while the lock is held, then release the lock.

        Args:
            grip: The acquired lock.
            with_token: Whether the command gets the lock's secret.
            waits_for_all: Whether the lock is held until all that the command started has ended.
            max_runtime_s: The longest runtime of the command; None for no limit.

        Raises:
            CommandError: The command can't be executed.

        """
        news = self._news(grip)
        try:
            task = Task(grip.lease, grip.facts(with_token=with_token), waits_for_all, max_runtime_s)
            ended = self.wrapper.run(grip, task)
        except LockLost as lost:
            self.say(f"{lost}; the command was not started")
            return Ran(Exit.LOST, was_lost=True)
        finally:
            news.end()
        if news.told is not None:
            self.say(news.told)
        trouble = grip.trouble
        is_failed = isinstance(ended, NotStarted) or ended.code != 0
        lost_later = self._let_go(grip, is_failed=is_failed)
        if isinstance(ended, NotStarted):
            raise _not_executed(self._words[0], ended.number)
        return self._judged(ended, lost_later, trouble)

    def _news(self, grip: AcquiredLock) -> RevocationWatcher:
        """Watch for a revocation of the lock, if that is faster than the next extension."""
        if self._watching is None:
            # A separate client: what it learns about nodes must not influence extensions.
            self._watching = self._cli.client(deadline_s=self._cli.settings.deadline_s)
        news = RevocationWatcher(
            self._watching, self._wish.resource, self._wish.owner, grip.fencing_token
        )
        if grip.lease.timeout_s >= TIMEOUT_S_MIN:
            news.follow(self.wrapper.revoked)
        return news

    def _let_go(self, grip: AcquiredLock, *, is_failed: bool) -> LockLost | None:
        """Release the lock; return the error if it was lost before."""
        try:
            grip.release(failed=is_failed)
        except LockLost as lost:
            return lost
        except GorillaError as trouble:
            left_s = self.wrapper.deadline_s - now_s()
            if left_s > 0:
                self.say(
                    f"the release of {self._wish.resource} is not confirmed, so it may stay held "
                    f"for {left_s:.0f} s: {explained(trouble).sentence.rstrip('.')}"
                )
        return None

    def _judged(self, ended: Ended, lost: LockLost | None, trouble: Exception | None) -> Ran:
        if ended.rest:
            self.say(
                "the command has ended, but these processes still run without the lock: "
                f"{named(ended.rest)}"
            )
        if ended.why in {Why.DEADLINE, Why.LOST}:
            what = f"{lost}" if lost is not None else f"{self._wish.resource!r} was about to expire"
            before = "was not started" if ended.code is None else "was ended"
            why = ""
            if ended.why is Why.DEADLINE and isinstance(trouble, RequestRefused):
                why = f". {explained(trouble).sentence.rstrip('.')}"
            self.say(f"{what}; the command {before}{why}")
            return Ran(Exit.LOST, was_lost=True)
        code = _CODES.get(ended.why, Exit.LOST if ended.code is None else ended.code)
        if lost is not None and ended.why is None:
            self.say(
                f"{lost}; by then, or shortly after, the command had exited by itself with code "
                f"{code}"
            )
            return Ran(Exit.LOST, was_lost=True)
        if ended.why is None:
            self._say_signal(code)
        self._note_interrupt(code)
        return Ran(code)

    def _say_signal(self, code: int) -> None:
        """Say if a signal killed the command: the shell around sees only an exit code."""
        number = deadly_signal(code)
        if number is not None and number not in _UNTOLD:
            self.say(
                f"{signal_name(number)} killed the command, or a program that it ran "
                f"(exit code {code})"
            )

    def _note_interrupt(self, code: int) -> None:
        """After Ctrl-C, end by SIGINT like the command, so that a shell ends its script too."""
        asked = self.wrapper.asked_to_end
        by_key = asked is not None and asked.number == signal.SIGINT and asked.from_terminal
        if self._has_terminal and by_key and code == Exit.INTERRUPTED:
            atexit.register(_end_by_interrupt)


def _end_by_interrupt() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    os.kill(os.getpid(), signal.SIGINT)


def _check_command(words: tuple[str, ...]) -> None:
    """Refuse a command that does not exist before waiting for a lock."""
    program = words[0]
    if shutil.which(program) is not None:
        return
    if os.sep in program and os.path.exists(program):  # noqa: PTH110 - a name as it was typed
        raise _not_executed(program, 13)
    raise _not_executed(program, 2)


def _not_executed(program: str, number: int) -> CommandError:
    code = Exit.NOT_COMMAND if number in _NOT_FOUND else Exit.NOT_EXECUTABLE
    return CommandError(f"{program}: {os.strerror(number)}.", code)
