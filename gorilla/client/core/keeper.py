"""The keeper: extends a client's holds in the background, and reports lost holds.

The keeper is one timer over a heap. At each tick it reviews the holds that are due, and starts
jobs: requests, with up to a batch of extensions each, and the program's callbacks. It never waits
for a job, so neither a hanging request nor a blocking callback delays another hold. Subclasses
provide the timer and run the jobs: with threads, or with the event loop and its tasks. The same
timer starts the attempts on leftovers (``cleanup.py``).

Only the tick touches the heap and the queues. All other code appends to an inbox and takes no
mutex, so signal handlers and the garbage collector may run at any moment.
"""

import contextlib
import heapq
import importlib
import itertools
import os
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from contextvars import Context
from functools import partial
from math import floor, frexp, inf
from typing import TYPE_CHECKING, Any, Final, Protocol
from weakref import ref

from msgspec import Struct, field

from gorilla.client.calls import Call
from gorilla.client.core.cleanup import (
    JobCoroutine,
    Leftovers,
    RemoveLeftover,
    Urgency,
    run_and_log_errors,
)
from gorilla.client.core.clock import compensate_sleep_s
from gorilla.client.core.extension import HoldExtender
from gorilla.client.core.retry import INTERNAL_ERRORS_MAX, Requester
from gorilla.client.errors import GorillaError, LockLost
from gorilla.client.log import log

if TYPE_CHECKING:
    from gorilla.client.core.batch import BatchSender

TICK_INTERVAL_S_MIN: Final = 0.001
TICK_INTERVAL_S_MAX: Final = 2.0
"""Maximum seconds that the keeper's timer sleeps before it reads the clock again, because a sleep
does not count the time that the machine is suspended."""

EXTENSION_RETRY_DELAY_S_MIN: Final = 0.05
EXTENSION_RETRY_DELAY_S_MAX: Final = 1.0
"""Maximum delay in seconds before a failed extension is retried."""

EXTENSION_DEADLINE_LEASE_FRACTION: Final = 0.95
"""Fraction of the remaining lease after which an unbatched extension gives up, so that its error is
known before the hold is lost."""

BATCH_INTERVAL_LEASE_FRACTION: Final = 1 / 12
"""Fraction of its timeout by which a hold may be extended early, to share a batch with others."""

BATCH_LATENESS_FRACTION_MAX: Final = 1 / 8
"""How much later than due a hold may be extended in order to share a batch, as a fraction of the
batching interval (``BATCH_INTERVAL_LEASE_FRACTION``)."""

BATCH_JITTER_STEPS: Final = 1_000

BATCHES_IN_FLIGHT_MAX: Final = 8
UNBATCHED_CALLS_IN_FLIGHT_MAX: Final = 32
"""Maximum number of unbatched extensions in flight for holds of similar urgency;
``BATCHES_IN_FLIGHT_MAX`` limits the batches likewise."""

_LAZY_MODULES: Final = (
    "logging",
    "signal",
    "gorilla.client.calls.cluster",
    "gorilla.client.calls.results",
    "gorilla.client.core.batch",
    "gorilla.values.files",
    "gorilla.values.secrets",
    "gorilla.wire.failure_text",
    "gorilla.wire.lock_views",
    "gorilla.wire.outer_holds",
    "gorilla.wire.results",
    "gorilla.wire.sessions",
    "gorilla.wire.problem_body",
)


_import_lock: Final = threading.RLock()  # a signal handler or a fork hook may create a client
# A forked child would wait for ever for a module that another thread was importing.
os.register_at_fork(
    before=_import_lock.acquire,
    after_in_parent=_import_lock.release,
    after_in_child=_import_lock.release,
)


def preload_lazy_modules(
    more: Sequence[str] = (), is_cancelled: Callable[[], bool] = lambda: False
) -> None:
    """Import the modules that a holder needs later, while importing is still possible.

    Later, the program may have run out of file descriptors, or a deployment may have replaced its
    packages. And beside busy work, an import waits for the interpreter after each system call,
    which can take longer than a lease.
    """
    for name in (*_LAZY_MODULES, *more):
        if is_cancelled():
            return
        with _import_lock, contextlib.suppress(Exception):  # the import is retried on first use
            importlib.import_module(name)


class HoldListener(Protocol):
    """Receives the keeper's notifications; implemented by the program's hold object."""

    async def _after_extension(self) -> None: ...

    async def _notify_lost(self, error: LockLost) -> None: ...


class KeeperJob(Protocol):
    """A request or callback that the keeper runs in a thread or task."""

    def cancel(self) -> None:
        """Cancel the job if that is possible, unless the caller is the job itself."""

    async def join(self) -> None:
        """Wait a bounded time for the job to finish, unless the caller is the job itself."""


class ScheduledHold(Struct, eq=False):
    """The keeper's scheduling state for one hold.

    Attributes:
        listener: A weak reference, so that the keeper does not keep a forgotten hold alive.
        extends: Whether to extend the hold.
        is_timed: Whether the keeper watches the lease. If not, other code may still report a loss.
        reports_extensions: Whether to call the listener after an extension.
        is_handed_over: Whether the program has the hold; it is extended only during that time.
        is_removed: Whether the hold was removed from the keeper.
        is_queued: Whether an extension is queued or in flight.
        is_single: Whether the next extension must be sent outside of a batch.
        is_extended: Whether an extension has yet to be reported to the listener.
        is_reporting: Whether such a report is running.
        failures: Number of consecutive failed extensions.
        context: The context variables of the task that acquired the hold.

    """

    extension: HoldExtender
    listener: ref[HoldListener]
    extends: bool
    is_timed: bool
    reports_extensions: bool
    is_handed_over: bool = False
    is_removed: bool = False
    is_queued: bool = False
    is_single: bool = False
    is_extended: bool = False
    is_reporting: bool = False
    failures: int = 0
    retry_at_s: float = 0.0
    context: Context | None = None
    request: "tuple[KeeperJob, Sequence[ScheduledHold]] | None" = None
    on_extended: KeeperJob | None = None
    on_lost: KeeperJob | None = None


class _ExtensionQueue(Struct):
    """A queue of due holds with similar remaining time, and their requests in flight.

    Holds are grouped by urgency because a request's timeout is that of its most urgent hold. A
    request waits only for other requests of the same lane.
    """

    waiting: deque[ScheduledHold] = field(default_factory=deque)
    requests: set[object] = field(default_factory=set)


_Timer = tuple[float, int, ScheduledHold]


class LeaseKeeper(ABC):
    """Schedules the background extensions and callbacks of all holds of one client."""

    def __init__(self, requester: Requester) -> None:
        self._requester = requester
        self._batches: BatchSender | None = None
        self._inbox: deque[ScheduledHold] = deque()
        self._heap: list[_Timer] = []
        self._timers: dict[ScheduledHold, _Timer] = {}
        """The current heap entry of each hold; the heap may also contain outdated entries."""
        self._numbers = itertools.count()
        self._lanes: dict[tuple[int, bool], _ExtensionQueue] = {}
        self._next_tick_s = inf
        self.leftovers = Leftovers(requester.now_s)
        self._leftover_job: KeeperJob | None = None
        # Random, so that programs that were started together don't all send at the same time.
        self._phase = int.from_bytes(os.urandom(4)) % BATCH_JITTER_STEPS / BATCH_JITTER_STEPS

    @property
    def batches(self) -> "BatchSender":
        if self._batches is None:
            from gorilla.client.core.batch import BatchSender  # noqa: PLC0415  not for short holds

            self._batches = BatchSender(self._requester)
        return self._batches

    @property
    def can_batch(self) -> bool:
        try:
            return self.batches.is_supported
        except (ImportError, OSError):  # import failed; single calls need no import
            return False

    # Provided by subclasses

    @abstractmethod
    def _wake_timer(self) -> None:
        """Schedule :meth:`_tick` to run soon, and again after the delay that it returns."""

    @abstractmethod
    def _start_job(
        self,
        work: Callable[[], JobCoroutine],
        done: Callable[[], None],
        context: Context | None,
        *,
        is_callback: bool,
    ) -> KeeperJob:
        """Start a job, and call ``done`` when it finishes, whatever its result."""

    @abstractmethod
    async def gather(self, jobs: Sequence[Callable[[], JobCoroutine]]) -> None:
        """Run ``jobs`` to completion, concurrently where that is possible."""

    @abstractmethod
    async def close(self) -> None:
        """Wait a bounded time for the keeper's threads or tasks, after all holds have ended."""

    # Called by holds

    def add(self, scheduled_hold: ScheduledHold) -> None:
        """Start watching and extending a hold.

        Raises:
            RuntimeError: No thread can be started.

        """
        if scheduled_hold.is_timed:
            self._inbox.append(scheduled_hold)
            if (
                min(self._extension_due_s(scheduled_hold), scheduled_hold.extension.hold.until_s)
                <= self._next_tick_s
            ):
                self._wake_timer()

    def update(self, scheduled_hold: ScheduledHold) -> None:
        """Make the keeper re-check a hold at once."""
        self._inbox.append(scheduled_hold)
        self._wake_timer()

    def remove(self, scheduled_hold: ScheduledHold) -> None:
        """Start no more jobs for a hold; any thread may call it, at any moment."""
        was_removed, scheduled_hold.is_removed = scheduled_hold.is_removed, True
        if scheduled_hold.is_timed and not was_removed:
            self._inbox.append(scheduled_hold)

    def cancel_jobs(self, scheduled_hold: ScheduledHold) -> None:
        """Cancel the jobs that a removed hold no longer needs; ``on_lost`` keeps running."""
        if (request := scheduled_hold.request) is not None:
            job, holds = request
            # Without an idempotency key, only this response has the new secret that the release
            # needs.
            has_key = not self._requester.endpoints.omits_keys(self._requester.now_s())
            if has_key and all(one.is_removed for one in holds):
                job.cancel()
        if scheduled_hold.on_extended is not None:
            scheduled_hold.on_extended.cancel()

    async def join_callbacks(self, scheduled_hold: ScheduledHold) -> None:
        for job in (scheduled_hold.on_extended, scheduled_hold.on_lost):
            if job is not None:
                await job.join()

    def report_loss(self, scheduled_hold: ScheduledHold, error: LockLost) -> None:
        """Notify the listener of a loss in a separate job, unless the hold was removed."""
        if scheduled_hold.on_lost is None and not scheduled_hold.is_removed:
            work = partial(_notify_lost, scheduled_hold, error)
            done = partial(self.remove, scheduled_hold)
            scheduled_hold.on_lost = self._start_job(
                work, done, scheduled_hold.context, is_callback=True
            )

    # Leftovers

    def add_leftover(self, key: Hashable, remove: RemoveLeftover, urgency: Urgency) -> None:
        """Remove a grant that nobody uses in the background."""
        self.leftovers.add(key, remove, urgency)
        if self.leftovers.by_key:
            with contextlib.suppress(RuntimeError):  # no thread can be started at exit
                self._wake_timer()

    def repeat_release(self, is_private: Callable[[], bool], extension: HoldExtender) -> None:
        """Repeat a failed release in the background, while no other program can share the hold."""

        async def release_again() -> None:
            if is_private():
                await extension.repeat_release()

        if is_private():
            self.add_leftover(extension, release_again, Urgency.URGENT)

    def abandon_leftovers(self) -> None:
        self.leftovers.close()
        if (job := self._leftover_job) is not None:
            job.cancel()

    def _start_leftover_attempt(self, now_s: float) -> None:
        def done() -> None:
            self._leftover_job = None
            self.leftovers.end_attempt()
            self._wake_timer()

        if (leftover := self.leftovers.take_due(now_s)) is not None:

            async def attempt() -> None:
                # Created inside the job, which may be cancelled before it starts.
                await run_and_log_errors(self.leftovers.attempt(leftover))

            self._leftover_job = self._start_job(attempt, done, None, is_callback=False)

    # The timer tick

    def _tick(self) -> float | None:
        """Start all due work; return the seconds until the next tick, or None if none is needed."""
        self._next_tick_s = inf  # so that adding a hold during the tick wakes the timer
        now_s, heap = self._requester.now_s(), self._heap
        had_news = bool(self._inbox)
        for _ in range(len(self._inbox)):
            self._start_due_jobs(self._inbox.popleft(), now_s)
        while heap and heap[0][0] <= now_s:
            timer = heapq.heappop(heap)
            if self._timers.get(timer[2]) is timer:
                self._start_due_jobs(timer[2], now_s)
        self._start_requests()
        if len(heap) > 2 * len(self._timers):
            heap[:] = sorted(self._timers.values())
        due_s = heap[0][0] if heap else inf
        if self.leftovers.by_key:
            self._start_leftover_attempt(now_s)
            due_s = min(due_s, self.leftovers.next_look_s)
        # Run one more tick, so that a series of short holds does not restart the timer each time.
        elif not heap and not had_news:
            return None
        self._next_tick_s = min(due_s, now_s + TICK_INTERVAL_S_MAX)
        return max(
            TICK_INTERVAL_S_MIN, compensate_sleep_s(self._next_tick_s - self._requester.now_s())
        )

    def _start_due_jobs(self, scheduled_hold: ScheduledHold, now_s: float) -> None:
        """Start the extension or callback that a hold needs now, and set its next timer."""
        hold = scheduled_hold.extension.hold
        self._timers.pop(scheduled_hold, None)
        if scheduled_hold.is_removed:
            return
        if (error := hold.look(now_s)) is not None:
            self.report_loss(scheduled_hold, error)
        if not (hold.is_held and scheduled_hold.is_timed):
            return
        if scheduled_hold.is_extended and not scheduled_hold.is_reporting:
            self._report_extension(scheduled_hold)
        try:
            due_s = (
                inf
                if scheduled_hold.is_queued
                else max(self._extension_due_s(scheduled_hold), scheduled_hold.retry_at_s)
            )
        except Exception:
            # The timeout comes unchecked from the program, and an error here must not stop the
            # extensions of all other holds.
            log.exception("%r can't be extended any more", hold.resource)
            scheduled_hold.extends, due_s = False, inf
        if due_s <= now_s and scheduled_hold.is_handed_over:
            self._enqueue(scheduled_hold, now_s)
            due_s = inf
        elif due_s <= now_s:
            # The program has not received the hold yet, and never will if the acquire was
            # interrupted. Check again later.
            due_s = now_s + _retry_delay_s(scheduled_hold, now_s)
        timer = self._timers[scheduled_hold] = (
            min(due_s, hold.until_s),
            next(self._numbers),
            scheduled_hold,
        )
        heapq.heappush(self._heap, timer)

    def _extension_due_s(self, scheduled_hold: ScheduledHold) -> float:
        """Return when to extend a hold; holds with the same timeout are due together."""
        hold = scheduled_hold.extension.hold
        due_s = hold.next_extension_s() if scheduled_hold.extends else inf
        if due_s == inf or hold.expires_s - hold.sent_s < hold.timeout_s / 2:
            # If the granted lease is much shorter than requested, extend it on time instead of
            # aligning it with a batch.
            return due_s
        step_s = hold.timeout_s * BATCH_INTERVAL_LEASE_FRACTION
        return (
            floor(due_s / step_s - self._phase + BATCH_LATENESS_FRACTION_MAX) + self._phase
        ) * step_s

    def _report_extension(self, scheduled_hold: ScheduledHold) -> None:
        """Notify the listener of an extension; extensions during the callback are coalesced."""

        def done() -> None:
            scheduled_hold.is_reporting = False
            if scheduled_hold.is_extended:
                self.update(scheduled_hold)

        scheduled_hold.is_extended, scheduled_hold.is_reporting = False, True
        work = partial(_notify_extended, scheduled_hold)
        scheduled_hold.on_extended = self._start_job(
            work, done, scheduled_hold.context, is_callback=True
        )

    def _enqueue(self, scheduled_hold: ScheduledHold, now_s: float) -> None:
        extension = scheduled_hold.extension
        urgency = frexp(extension.hold.until_s - now_s)[1]
        is_batched = extension.kind.fits_batch and not scheduled_hold.is_single and self.can_batch
        scheduled_hold.is_queued, scheduled_hold.is_single = True, False
        if (urgency, is_batched) not in self._lanes:
            self._lanes[urgency, is_batched] = _ExtensionQueue()
        self._lanes[urgency, is_batched].waiting.append(scheduled_hold)

    def _start_requests(self) -> None:
        for (_, is_batched), extension_queue in self._lanes.items():
            size, most = (
                (self.batches.SIZE, BATCHES_IN_FLIGHT_MAX)
                if is_batched
                else (1, UNBATCHED_CALLS_IN_FLIGHT_MAX)
            )
            while extension_queue.waiting and len(extension_queue.requests) < most:
                holds = [
                    extension_queue.waiting.popleft()
                    for _ in range(min(size, len(extension_queue.waiting)))
                ]
                request = object()
                extension_queue.requests.add(request)
                work = partial(self._extend, holds, request)
                done = partial(self._finish_extension_request, holds, request, extension_queue)
                job = self._start_job(work, done, holds[0].context, is_callback=False)
                for scheduled_hold in holds:
                    scheduled_hold.request = (job, holds)

    # Extension jobs

    async def _extend(self, holds: Sequence[ScheduledHold], request: object) -> None:
        now_s = self._requester.now_s()
        calls = {}
        for scheduled_hold in holds:
            extension = scheduled_hold.extension
            # Set the retry time in advance. It applies if no response arrives, if the job is
            # cancelled, or if one of the program's own calls holds the mutex.
            scheduled_hold.retry_at_s = now_s + _retry_delay_s(scheduled_hold, now_s)
            if (
                scheduled_hold.is_removed
                or not extension.try_acquire_mutex(request)
                or self._extension_due_s(scheduled_hold) > now_s
            ):
                continue
            try:
                calls[scheduled_hold] = extension.next_call(
                    extension.hold.extension_timeout_s(now_s)
                )
            except LockLost:
                continue
        try:
            if len(calls) > 1:
                await self._send_batch(calls)
            elif calls:
                [(scheduled_hold, call)] = calls.items()
                deadline_s = (
                    EXTENSION_DEADLINE_LEASE_FRACTION
                    * scheduled_hold.extension.hold.remaining_s(now_s)
                )
                is_extended = await scheduled_hold.extension.send(
                    call, deadline_s, is_background=True
                )
                _record_extension_success(scheduled_hold, is_extended=is_extended)
        except GorillaError as error:
            now_s = self._requester.now_s()
            for scheduled_hold in calls:
                _record_extension_failure(
                    scheduled_hold, error, now_s + _retry_delay_s(scheduled_hold, now_s)
                )
        calls.clear()  # one hold's error has this frame, and would keep all the slots in use

    async def _send_batch(self, calls: dict[ScheduledHold, Call[Any]]) -> None:
        urgent = min(calls, key=lambda scheduled_hold: scheduled_hold.extension.hold.until_s)
        left_s = urgent.extension.hold.until_s - self._requester.now_s()
        outcomes = await self.batches.send(list(calls.values()), urgent.extension.attempt_s(left_s))
        now_s, retry_at_s = self._requester.now_s(), None
        for scheduled_hold in calls:
            scheduled_hold.retry_at_s = 0.0  # calls that did not fit go into the next batch
        for scheduled_hold, outcome in zip(calls, outcomes, strict=False):
            if outcome is None:
                scheduled_hold.is_single = True
                continue
            try:
                _record_extension_success(
                    scheduled_hold, is_extended=scheduled_hold.extension.apply_outcome(outcome)
                )
            except GorillaError as error:
                if retry_at_s is None:  # one retry time, so that the holds stay in one batch
                    backoff_s = self.batches.pause_s(scheduled_hold.failures, error)
                    retry_at_s = now_s + min(backoff_s, _retry_delay_s(urgent, now_s))
                _record_extension_failure(scheduled_hold, error, retry_at_s)
                # The batch itself may be causing the internal error.
                scheduled_hold.is_single = (
                    scheduled_hold.failures >= INTERNAL_ERRORS_MAX
                    and self.batches.is_internal_error(error)
                )

    def _finish_extension_request(
        self, holds: Sequence[ScheduledHold], request: object, extension_queue: _ExtensionQueue
    ) -> None:
        for scheduled_hold in holds:
            scheduled_hold.extension.release_mutex(request)
            scheduled_hold.request, scheduled_hold.is_queued = None, False
        extension_queue.requests.discard(request)
        self._inbox.extend(holds)
        self._wake_timer()


def _retry_delay_s(scheduled_hold: ScheduledHold, now_s: float) -> float:
    return min(
        EXTENSION_RETRY_DELAY_S_MAX,
        max(EXTENSION_RETRY_DELAY_S_MIN, scheduled_hold.extension.hold.remaining_s(now_s) / 4),
    )


def _record_extension_success(scheduled_hold: ScheduledHold, *, is_extended: bool) -> None:
    scheduled_hold.failures, scheduled_hold.retry_at_s = 0, 0.0
    if is_extended and scheduled_hold.reports_extensions:
        scheduled_hold.is_extended = True


def _record_extension_failure(
    scheduled_hold: ScheduledHold, error: GorillaError, retry_at_s: float
) -> None:
    scheduled_hold.failures, scheduled_hold.retry_at_s = scheduled_hold.failures + 1, retry_at_s
    if not isinstance(error, LockLost):
        scheduled_hold.extension.record_error(error)


async def _notify_extended(scheduled_hold: ScheduledHold) -> None:
    listener = scheduled_hold.listener()
    if listener is not None and scheduled_hold.extension.hold.is_held:
        await listener._after_extension()


async def _notify_lost(scheduled_hold: ScheduledHold, error: LockLost) -> None:
    listener = scheduled_hold.listener()
    if listener is not None:
        await listener._notify_lost(error)
