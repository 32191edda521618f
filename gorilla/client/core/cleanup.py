"""Releases what interrupted calls leave behind in the cluster.

A cancelled request may take effect all the same, and its answer, which nobody reads, may say that a
lock was granted. So an interrupted call leaves an errand: find out whether it was, and release it.
"""

import _thread
import asyncio
import contextlib
import logging
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from typing import Any, Final, TypeVar

from typing_extensions import override

from gorilla.client.calls import Call
from gorilla.client.core.ports import OtherLoop
from gorilla.client.core.retry import Requester
from gorilla.client.core.runner import run_now
from gorilla.client.errors import (
    ClosedError,
    GorillaError,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from gorilla.wire.names import composed

T = TypeVar("T")

log: Final = logging.getLogger("gorilla.client")

ERRAND_S: Final = 1.5
"""Longest time of an errand, and again of its release (seconds): after Ctrl-C, a user waits."""

DOUBTS_MAX: Final = 1024
NUMBERS_MAX: Final = 4096

Errand = Coroutine[Any, Any, None]
About = frozenset[tuple[str, str]]
"""Names of locks, each with its owner."""


def about(resources: Iterable[str], owner: str) -> About:
    """Return the locks of a request, each with its owner."""
    return frozenset((composed(resource), owner) for resource in resources)


class UncertainReleases:
    """Secrets of locks whose release has an unknown outcome: it may still take effect.

    The cluster gives the same owner the same lock again, with the same secret. A release that is
    still under way would end it under its new holder.
    """

    def __init__(self) -> None:
        """Begin with none."""
        self._guard = threading.Lock()
        self._secrets: dict[str, None] = {}

    def __contains__(self, secret: str) -> bool:
        """Whether an earlier request may still release it."""
        return secret in self._secrets

    @contextlib.contextmanager
    def unless_definite(self, secrets: Callable[[], Sequence[str]]) -> Iterator[None]:
        """Add them if a release in the block has no definite outcome."""
        try:
            yield
        except (RequestRefused, Unavailable):
            raise
        except BaseException:
            self._note(secrets())
            raise

    def discard(self, secrets: Sequence[str]) -> None:
        """Remove them: they were released, so nothing can end them again."""
        with self._guard:
            for secret in secrets:
                self._secrets.pop(secret, None)

    def _note(self, secrets: Sequence[str]) -> None:
        """Add them; beyond :data:`DOUBTS_MAX` the oldest are forgotten."""
        with self._guard:
            self._secrets.update(dict.fromkeys(secrets))
            while len(self._secrets) > DOUBTS_MAX:
                del self._secrets[next(iter(self._secrets))]


class SeenFencingTokens:
    """The last fencing token that each owner held of each lock.

    The cluster gives what is left of an old hold to the same owner again. Writes of the old hold
    may still be under way, so a new hold needs a new number.
    """

    def __init__(self) -> None:
        """Begin with none."""
        self._guard = threading.Lock()
        self._last: dict[tuple[str, str], int] = {}

    def is_old(self, resource: str, owner: str, number: int) -> bool:
        """Whether it is the number of an earlier hold."""
        return number <= self._last.get((resource, owner), 0)

    def note(self, resource: str, owner: str, number: int) -> None:
        """Remember a new one; beyond :data:`NUMBERS_MAX` the oldest is forgotten."""
        with self._guard:
            self._last.pop((resource, owner), None)
            self._last[resource, owner] = number
            while len(self._last) > NUMBERS_MAX:
                del self._last[next(iter(self._last))]


class Cleanup:
    """Runs errands in the caller's thread: an interrupted call waits for its errand.

    Attributes:
        doubts: Secrets whose release may still be under way.
        numbers: Fencing tokens of earlier holds.

    """

    def __init__(self) -> None:
        """Begin with none."""
        self.doubts = UncertainReleases()
        self.numbers = SeenFencingTokens()

    def begin(self, errand: Errand, locks: About) -> None:  # noqa: ARG002 - it is done at once
        """Run an errand about ``locks``; if it fails, what it would have released expires."""
        run_now(_quiet(errand))

    def begin_elsewhere(self, make: Callable[[], Errand], locks: About) -> None:  # noqa: ARG002
        """Run an errand in a thread of its own.

        The garbage collector may call this at any moment, so it takes no lock, not even one of
        ``threading``.
        """
        with contextlib.suppress(RuntimeError):  # the program is ending, and its locks expire
            _thread.start_new_thread(lambda: run_now(_quiet(make())), ())

    async def over(self, locks: About) -> None:
        """Wait until no errand about ``locks`` is left: it could undo what is asked for next."""

    async def wait(self) -> None:
        """Wait until all errands are done, within a bound."""


class BackgroundCleanup(Cleanup):
    """Runs errands in tasks of the client's own, so that a cancelled task ends at once."""

    def __init__(self) -> None:
        """Begin with none."""
        super().__init__()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: dict[asyncio.Task[None], About] = {}

    @override
    def begin(self, errand: Errand, locks: About) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            # The collector ends a coroutine outside its loop, so no request can be sent.
            errand.close()
            return
        task = loop.create_task(_quiet(errand), name="gorilla-clears-up")
        self._tasks[task] = locks
        task.add_done_callback(self._tasks.pop)

    @override
    def begin_elsewhere(self, make: Callable[[], Errand], locks: About) -> None:
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(lambda: self.begin(make(), locks))

    @override
    async def over(self, locks: About) -> None:
        self._loop = self._loop or asyncio.get_running_loop()
        await _ended([task for task, own in self._tasks.items() if not own.isdisjoint(locks)])

    @override
    async def wait(self) -> None:
        await _ended(list(self._tasks))


def is_interruption(error: BaseException) -> bool:
    """Whether the caller's side ended a call, so that nobody reads its answer."""
    return not isinstance(error, GorillaError | OtherLoop) or isinstance(error, ClosedError)


async def undo(
    requester: Requester,
    calls: Sequence[Call[T]],
    release: Callable[[T], Coroutine[Any, Any, None]],
    pause_s: float = 0.0,
) -> None:
    """Find out with ``calls`` what was granted, and release it.

    Args:
        requester: Sends the requests.
        calls: Requests that return it. The next one is sent if one gets no answer; with a pause,
            all are sent.
        release: Releases what a call returns.
        pause_s: Pause between them (seconds), in which a request under way may take effect.

    """
    share_s = ERRAND_S / len(calls)
    for number, call in enumerate(calls):
        if number and pause_s:
            await requester.pause(pause_s)
        try:
            answered = await requester.ask(call, deadline_s=share_s, attempt_s=ERRAND_S / 2)
        except (Unavailable, OutcomeUnknown) as error:
            log.debug("an interrupted request got no answer, and is checked again: %s", error)
        except RequestRefused:
            if not pause_s:
                raise
        else:
            await release(answered.value)
            if not pause_s:
                return


async def _ended(tasks: Sequence[asyncio.Task[None]]) -> None:
    if tasks:
        await asyncio.wait(tasks, timeout=2 * ERRAND_S)


async def _quiet(errand: Errand) -> None:
    try:
        await errand
    except GorillaError as error:
        log.debug("cleanup failed, and what it should have released expires: %s", error)
    except Exception:
        log.exception("cleanup failed, and what it should have released expires")
