"""Work that a node does by itself, again and again. It survives an error, and reports it.

The event loop alone would end such work for good, and the node would run on without it. So every
chain of timers is a :class:`Recurring`, and every lasting task runs in :func:`keep_running`;
``tests/test_tidy.py`` checks that. Errors go to the exception handler of the loop, which on a node
logs and counts them. Only consensus and the proposals differ: an error there stops the node.
"""

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import msgspec

from gorilla.service.errors import SharedCauseError
from gorilla.service.ports import Clock
from gorilla.service.time import EventLoop, TimerHandle, wall_time

if TYPE_CHECKING:
    from datetime import datetime

RETRY_S: Final = 0.1
"""Shortest pause after a failed step, so that a lasting error can't keep the node busy."""

RESTART_S: Final = 1.0
"""Pause before a failed task starts again."""

WORK: Final = "gorilla_work"
"""Key of the name of the failed work, in the context that the exception handler gets."""

DOUBLINGS_MAX: Final = 16

_shared: Final[set[str]] = set()
"""The shared causes that this process has logged."""

random_jitter: Final = secrets.SystemRandom().random


class Recurring:
    """A step that is repeated at an interval, from its start for as long as it is needed."""

    def __init__(
        self,
        loop: EventLoop,
        name: str,
        step: Callable[[], object],
        interval_s: float,
        is_needed: Callable[[], object] = lambda: True,
    ) -> None:
        """Prepare; nothing runs yet.

        Args:
            loop: The loop to run on.
            name: Names the work in the log and in a metric.
            step: The work.
            interval_s: Pause between two steps; 0: the next turn of the loop.
            is_needed: Asked after each step; if it is false, the next step needs a new start.

        """
        self._loop = loop
        self._name = name
        self._step = step
        self._interval_s = interval_s
        self._is_needed = is_needed
        self._next: TimerHandle | None = None

    def start(self, delay_s: float | None = None) -> None:
        """Have a step after ``delay_s``, by default the interval, unless one is scheduled."""
        if self._next is None:
            delay_s = self._interval_s if delay_s is None else delay_s
            if delay_s > 0:
                self._next = self._loop.call_at(self._loop.time() + delay_s, self._run)
            else:
                self._next = self._loop.call_soon(self._run)

    def start_now(self) -> None:
        """Do a step at once, unless one is scheduled."""
        if self._next is None:
            self._run()

    def stop(self) -> None:
        """Cancel the next step."""
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _run(self) -> None:
        self._next = None
        try:
            self._step()
            if self._is_needed():
                self.start()
        except Exception as error:
            self.start(max(self._interval_s, RETRY_S))
            _report(self._name, error)


async def keep_running(name: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work`` until it returns or is cancelled; after an error, run it again."""
    while True:
        try:
            return await work()
        except Exception as error:
            _report(name, error)
        await asyncio.sleep(RESTART_S)  # noqa: TID251 - the time is the condition


def _report(name: str, error: Exception) -> None:
    context = {"message": f"{name} failed", "exception": error, WORK: name}
    asyncio.get_running_loop().call_exception_handler(context)


class AlarmKind(msgspec.Struct, frozen=True, kw_only=True):
    """The kind of an alarm: its log messages and retry times."""

    log: logging.Logger
    begins: str
    """Logged when the alarm begins, with the reason."""
    ends: str
    """Logged when the alarm ends, with the number of failures."""
    retry_s_min: float
    retry_s_max: float


class Alarm:
    """An alarm that lasts from the first failed attempt until one succeeds."""

    def __init__(self, kind: AlarmKind, clock: Clock, jitter: Callable[[], float]) -> None:
        """Date it by ``clock``; ``jitter`` returns a number from 0 to 1."""
        self._kind = kind
        self._clock = clock
        self._jitter = jitter
        self.count = 0
        """Failed attempts since the alarm began."""
        self.is_last = False
        """Whether the latest attempt failed."""
        self.total = 0
        """Failed attempts since the process started."""
        self.since: datetime | None = None
        self.last_error: str | None = None
        self._is_told = False

    def add(self, error: BaseException) -> str:
        """Record a failed attempt, and return its reason in one line.

        Only the first is logged; a cause that several alarms share, only by one of them.
        """
        self.count += 1
        self.is_last = True
        self.total += 1
        said = str(error).splitlines()
        self.last_error = said[0] if said else type(error).__name__
        if self.since is None:
            self.since = wall_time(self._clock)
        if isinstance(error, SharedCauseError):
            if self.last_error not in _shared:
                _shared.add(self.last_error)
                self._kind.log.warning("%s. Locks work without them", self.last_error)
        elif not self._is_told:
            self._is_told = True
            self._kind.log.warning("%s: %s", self._kind.begins, self.last_error)
        return self.last_error

    def answered(self) -> None:
        """Record a successful attempt that proves nothing yet: the alarm stays up."""
        self.is_last = False

    def end(self) -> None:
        """End the alarm: the work succeeds again, or is not this node's task."""
        if self._is_told:
            self._kind.log.info("%s after %d failures", self._kind.ends, self.count)
        self.forget()

    def forget(self) -> None:
        """End the alarm without a log message: the work is no longer this node's task."""
        self.count = 0
        self.is_last = False
        self.since = None
        self.last_error = None
        self._is_told = False

    def retry_s(self) -> float:
        """Return the pause after a failure (seconds); it grows with the number of failures."""
        doublings = min(max(0, self.count - 1), DOUBLINGS_MAX)
        backoff_s = min(self._kind.retry_s_max, self._kind.retry_s_min * 2.0**doublings)
        return backoff_s * (0.5 + self._jitter() / 2)
