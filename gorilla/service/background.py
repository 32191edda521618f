"""Recurring background work that reports an exception and continues after it.

On a bare event loop an exception would stop such work permanently, and the node would keep running
without it. So every periodic callback is a :class:`RecurringTimer`, and every long-running task
runs in :func:`run_with_restarts`; ``tests/test_tidy.py`` checks that. Errors go to the loop's
exception handler, which on a node logs and counts them. The exceptions are consensus and proposals,
where an error stops the node.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeVar

from gorilla.service.errors import ArchiveError, SharedCauseError, StorageUnavailableError
from gorilla.service.ports import Clock
from gorilla.service.time import EventLoop, TimerHandle, wall_time

if TYPE_CHECKING:
    from datetime import datetime

T = TypeVar("T")

STEP_RETRY_DELAY_S: Final = 0.1
"""Minimum delay after a failed step, so that a persistent error can't keep the node busy."""

TASK_RESTART_DELAY_S: Final = 1.0
"""Pause before a failed task starts again."""

TASK_NAME_KEY: Final = "gorilla_work"
"""Key under which the exception handler's context holds the name of the failed task."""

BACKOFF_DOUBLINGS_MAX: Final = 16

_logged_shared_causes: Final[set[str]] = set()
"""Messages of the ``SharedCauseError`` instances that this process has already logged."""

random_jitter: Final = secrets.SystemRandom().random


class RecurringTimer:
    """A callback that runs at a fixed interval, from ``start`` until ``is_needed`` is false."""

    def __init__(
        self,
        loop: EventLoop,
        name: str,
        step: Callable[[], object],
        interval_s: float,
        is_needed: Callable[[], object] = lambda: True,
    ) -> None:
        """Configure the timer; nothing runs until :meth:`start` is called.

        Args:
            loop: The loop to run on.
            name: Identifies the task in the log and in a metric.
            step: The callback to repeat.
            interval_s: Delay between two steps; 0 means the next iteration of the loop.
            is_needed: Called after each step; if false, the timer stops until it is started again.

        """
        self._loop = loop
        self._name = name
        self._step = step
        self._interval_s = interval_s
        self._is_needed = is_needed
        self._next: TimerHandle | None = None

    def start(self, delay_s: float | None = None) -> None:
        """Schedule a step after ``delay_s`` (default: the interval), unless one is scheduled."""
        if self._next is None:
            delay_s = self._interval_s if delay_s is None else delay_s
            if delay_s > 0:
                self._next = self._loop.call_at(self._loop.time() + delay_s, self._run)
            else:
                self._next = self._loop.call_soon(self._run)

    def start_now(self) -> None:
        """Run a step immediately, unless one is already scheduled."""
        if self._next is None:
            self._run()

    def stop(self) -> None:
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
            self.start(max(self._interval_s, STEP_RETRY_DELAY_S))
            _report_task_error(self._name, error)


async def run_with_restarts(name: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work`` until it returns or is cancelled; after an error, run it again."""
    while True:
        try:
            return await work()
        except Exception as error:
            _report_task_error(name, error)
        await asyncio.sleep(TASK_RESTART_DELAY_S)  # noqa: TID251 - the time is the condition


async def run_with_stop_grace(
    name: str,
    work: Callable[[], Awaitable[None]],
    stop: asyncio.Event,
    grace_s: float,
    on_stop: Callable[[], None] = lambda: None,
) -> None:
    """Run ``work``, restarting it after errors; cancel it ``grace_s`` seconds after ``stop``."""
    working = asyncio.create_task(run_with_restarts(name, work))
    try:
        await stop.wait()
        on_stop()
        await asyncio.wait((working,), timeout=grace_s)
    finally:
        working.cancel()


async def wait_for_event(event: asyncio.Event, timeout_s: float) -> bool:
    """Wait up to ``timeout_s`` seconds for ``event``; return whether it is set."""
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(event.wait(), timeout_s)
    return event.is_set()


def _report_task_error(name: str, error: Exception) -> None:
    context = {"message": f"{name} failed", "exception": error, TASK_NAME_KEY: name}
    asyncio.get_running_loop().call_exception_handler(context)


class FailureAlarm:
    """Failure tracker for a database task: active from a failed attempt until the next success.

    Args:
        jitter: Returns a number from 0 to 1, so that nodes don't all retry at the same time.
        begins: Message logged when the alarm is raised, with the reason.
        ends: Message logged when the alarm is cleared, with the number of failures.
        retry_s: The minimum and maximum backoff after a failure.

    """

    def __init__(
        self,
        log: logging.Logger,
        clock: Clock,
        jitter: Callable[[], float],
        *,
        begins: str,
        ends: str,
        retry_s: tuple[float, float],
    ) -> None:
        self._log = log
        self._clock = clock
        self._jitter = jitter
        self._begins = begins
        self._ends = ends
        self._retry_s_min, self._retry_s_max = retry_s
        self.count = 0
        """Failed attempts since the alarm began."""
        self.total = 0
        """Failed attempts since the process started."""
        self.last_failed = False
        self.since: datetime | None = None
        self.last_error: str | None = None
        self._is_logged = False

    async def attempt(self, work: Awaitable[T], timeout_s: float, name: str) -> T | None:
        """Return the result of ``work``; if it fails in any way, record that and return None."""
        try:
            async with asyncio.timeout(timeout_s):
                return await work
        except TimeoutError:
            self.record_failure(StorageUnavailableError(f"no response within {timeout_s:.0f} s"))
        except ArchiveError as error:
            self.record_failure(error)
        except Exception as error:
            # A bug must not stop the loop: it raises the alarm and is retried like any failure.
            self._log.exception("%s failed", name)
            self.record_failure(error)
        return None

    def record_failure(self, error: BaseException) -> None:
        """Record a failed attempt.

        Only the first failure is logged. A cause that several alarms share is logged once.
        """
        self.count += 1
        self.total += 1
        self.last_failed = True
        lines = str(error).splitlines()
        self.last_error = lines[0] if lines else type(error).__name__
        if self.since is None:
            self.since = wall_time(self._clock)
        if isinstance(error, SharedCauseError):
            if self.last_error not in _logged_shared_causes:
                _logged_shared_causes.add(self.last_error)
                self._log.warning("%s. Locks work without them", self.last_error)
        elif not self._is_logged:
            self._is_logged = True
            self._log.warning("%s: %s", self._begins, self.last_error)

    def record_database_response(self) -> None:
        """Record that the database responded; the alarm stays active until it is cleared."""
        self.last_failed = False

    def clear(self) -> None:
        if self._is_logged:
            self._log.info("%s after %d failures", self._ends, self.count)
        self.reset()

    def reset(self) -> None:
        """Clear the alarm without logging, for when this node no longer runs the task."""
        self.count = 0
        self.last_failed = False
        self.since = None
        self.last_error = None
        self._is_logged = False

    def retry_s(self) -> float:
        """Return the delay before the next retry in seconds: exponential backoff with jitter."""
        doublings = min(max(0, self.count - 1), BACKOFF_DOUBLINGS_MAX)
        backoff_s = min(self._retry_s_max, self._retry_s_min * 2.0**doublings)
        return backoff_s * (0.5 + self._jitter() / 2)
