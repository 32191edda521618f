"""The keeper of a client: extends all holds that are due, and reports those that are lost.

It is one timer over a heap. At each tick it looks at the holds whose time has come, and starts
jobs: requests, with up to a batch of extensions each, and callbacks of the program. It never waits
for a job, so neither a request that hangs nor a callback that blocks delays another hold. The faces
add the timer and the jobs: threads, or the event loop and its tasks.

Only the tick touches the heap and the queues. Everybody else appends to an inbox and takes no lock,
so signal handlers and the garbage collector may come at any moment.
"""

import contextlib
import heapq
import importlib
import itertools
import os
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial
from math import floor, frexp, inf
from typing import TYPE_CHECKING, Any, Final, Protocol
from weakref import ref

from msgspec import Struct, field

from gorilla.client.calls import Call
from gorilla.client.core.cleanup import Work
from gorilla.client.core.clock import pause_s
from gorilla.client.core.extension import Extension
from gorilla.client.core.retry import FAULTS_MAX, Requester
from gorilla.client.errors import GorillaError, LockLost
from gorilla.client.log import log

if TYPE_CHECKING:
    from gorilla.client.core.batch import BatchSender

TICK_S_MIN: Final = 0.001
TICK_S_MAX: Final = 2.0
"""Longest pause without a look at the clock: a pause does not count the sleep of a machine."""

RETRY_S_MIN: Final = 0.05
RETRY_S_MAX: Final = 1.0
"""Bounds of the pause before an extension that failed is tried again (seconds)."""

DEADLINE_SHARE: Final = 0.95
"""A single call gives up before its lease ends, so that the loss can name its cause."""

STEP: Final = 1 / 12
"""The share of its timeout by which a hold may be extended earlier, together with others."""

LATE_SHARE: Final = 1 / 8
"""The share of a step by which it may be extended later."""

PHASES: Final = 1_000

BATCHES_MAX: Final = 8
SINGLE_CALLS_MAX: Final = 32
"""Requests under way for holds that are about equally urgent."""

_LATE_MODULES: Final = (
    "logging",
    "signal",
    "gorilla.client.calls.cluster",
    "gorilla.client.calls.results",
    "gorilla.client.core.batch",
    "gorilla.wire.problem_body",
)


_loading: Final = threading.Lock()
# A child would wait for ever for a module that another thread was just loading.
os.register_at_fork(
    before=_loading.acquire, after_in_parent=_loading.release, after_in_child=_loading.release
)


def load_late_modules() -> None:
    """Load now what may be impossible to load when it is needed.

    By then the program may have no file descriptor left, or a deployment may have replaced its
    packages.
    """
    for name in _LATE_MODULES:
        with _loading, contextlib.suppress(Exception):  # whoever needs it tries again
            importlib.import_module(name)


class Listener(Protocol):
    """The hold that the program has."""

    async def _after_extension(self) -> None: ...

    async def _tell_lost(self, error: LockLost) -> None: ...


class Job(Protocol):
    """A request or a callback, in a thread or task."""

    def cancel(self) -> None:
        """End it early, if that is possible, and it is not the caller."""

    async def join(self) -> None:
        """Wait for its end, within a bound, unless it is the caller."""


class KeptHold(Struct, eq=False):
    """A hold, as the keeper sees it.

    Attributes:
        listener: Weak: what the program has forgotten to release is not kept alive by its keeper.
        extends: Whether to extend it.
        is_timed: Whether to watch its time at all. Others may still report its loss.
        reports_extensions: Whether to call the listener after an extension.
        is_handed_over: Whether the program has it; it is extended only meanwhile.
        is_removed: Whether it is no longer kept.
        is_queued: Whether its extension waits for a request, or is under way.
        is_single: Whether its next extension must be a single call.
        is_extended: Whether the listener has yet to learn of an extension.
        is_reporting: Whether the listener is being called for one.
        failures: Extensions that have failed in a row.
        context: The context variables of the task that acquired it.

    """

    extension: Extension
    listener: ref[Listener]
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
    request: "tuple[Job, Sequence[KeptHold]] | None" = None
    on_extended: Job | None = None
    on_lost: Job | None = None


class _Lane(Struct):
    """Holds that are due and about equally urgent, and the requests under way for such holds.

    A request has the time of its most urgent hold, and waits only for requests of its own lane.
    """

    waiting: deque[KeptHold] = field(default_factory=deque)
    requests: set[object] = field(default_factory=set)


_Timer = tuple[float, int, KeptHold]


class Keeper(ABC):
    """Keeps all holds of one client."""

    def __init__(self, requester: Requester) -> None:
        self._requester = requester
        self._batches: BatchSender | None = None
        self._inbox: deque[KeptHold] = deque()
        self._heap: list[_Timer] = []
        self._timers: dict[KeptHold, _Timer] = {}
        """The valid item of each hold; the heap may also have outdated ones."""
        self._numbers = itertools.count()
        self._lanes: dict[tuple[int, bool], _Lane] = {}
        self._next_tick_s = inf
        # Random, so that programs that were started together don't all ask at the same time.
        self._phase = int.from_bytes(os.urandom(4)) % PHASES / PHASES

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
        except (ImportError, OSError):  # see load_late_modules; single calls need no module
            return False

    # What the faces add

    @abstractmethod
    def _wake(self) -> None:
        """Call :meth:`_tick` soon, and again after the time that it returns."""

    @abstractmethod
    def _start(
        self,
        work: Callable[[], Work],
        done: Callable[[], None],
        context: Context | None,
        *,
        is_callback: bool,
    ) -> Job:
        """Start a job; call ``done`` when it has ended, in whatever way."""

    @abstractmethod
    async def gather(self, works: Sequence[Callable[[], Work]]) -> None:
        """Run these for the caller, at the same time where that is possible."""

    @abstractmethod
    async def close(self) -> None:
        """Wait for the end of its threads or tasks, within a bound, after all holds have ended."""

    # What holds call

    def add(self, kept: KeptHold) -> None:
        """Begin to keep a hold.

        Raises:
            RuntimeError: No thread can be started.

        """
        if kept.is_timed:
            self._inbox.append(kept)
            if min(self._due_s(kept), kept.extension.hold.until_s) <= self._next_tick_s:
                self._wake()

    def update(self, kept: KeptHold) -> None:
        """Look at a hold at once."""
        self._inbox.append(kept)
        self._wake()

    def remove(self, kept: KeptHold) -> None:
        """Start no more jobs for a hold; any thread may call it, at any moment."""
        was_removed, kept.is_removed = kept.is_removed, True
        if kept.is_timed and not was_removed:
            self._inbox.append(kept)

    def cancel_jobs(self, kept: KeptHold) -> None:
        """Cancel what nobody needs after the removal of a hold; ``on_lost`` goes on."""
        if (request := kept.request) is not None:
            job, holds = request
            # Without a key, only the response has the new secret that the release needs.
            has_key = not self._requester.endpoints.spares_keys(self._requester.now_s())
            if has_key and all(one.is_removed for one in holds):
                job.cancel()
        if kept.on_extended is not None:
            kept.on_extended.cancel()

    async def join_callbacks(self, kept: KeptHold) -> None:
        for job in (kept.on_extended, kept.on_lost):
            if job is not None:
                await job.join()

    def report_loss(self, kept: KeptHold, error: LockLost) -> None:
        """Tell the listener in a job of its own, unless the hold was removed."""
        if kept.on_lost is None and not kept.is_removed:
            work = partial(_tell_lost, kept, error)
            done = partial(self.remove, kept)
            kept.on_lost = self._start(work, done, kept.context, is_callback=True)

    # The tick

    def _tick(self) -> float | None:
        """Do what is due; return the seconds until the next tick, or None if none is needed."""
        self._next_tick_s = inf  # whoever adds a hold meanwhile wakes it again
        now_s, heap = self._requester.now_s(), self._heap
        had_news = bool(self._inbox)
        for _ in range(len(self._inbox)):
            self._review(self._inbox.popleft(), now_s)
        while heap and heap[0][0] <= now_s:
            timer = heapq.heappop(heap)
            if self._timers.get(timer[2]) is timer:
                self._review(timer[2], now_s)
        self._start_requests()
        if len(heap) > 2 * len(self._timers):
            heap[:] = sorted(self._timers.values())
        # It goes on for one more tick, so that a series of short holds does not start it anew.
        if not heap and not had_news:
            return None
        self._next_tick_s = min(heap[0][0] if heap else inf, now_s + TICK_S_MAX)
        return max(TICK_S_MIN, pause_s(self._next_tick_s - self._requester.now_s()))

    def _review(self, kept: KeptHold, now_s: float) -> None:
        """Start what a hold needs now, and set its timer."""
        hold = kept.extension.hold
        self._timers.pop(kept, None)
        if kept.is_removed:
            return
        if (error := hold.look(now_s)) is not None:
            self.report_loss(kept, error)
        if not (hold.is_held and kept.is_timed):
            return
        if kept.is_extended and not kept.is_reporting:
            self._report_extension(kept)
        try:
            due_s = inf if kept.is_queued else max(self._due_s(kept), kept.retry_at_s)
        except Exception:
            # Its timeout is whatever the program gave, and all other holds depend on this tick.
            log.exception("%r can't be extended any more", hold.resource)
            kept.extends, due_s = False, inf
        if due_s <= now_s and kept.is_handed_over:
            self._enqueue(kept, now_s)
            due_s = inf
        elif due_s <= now_s:
            # It is about to be handed over, or that was interrupted and never happens.
            due_s = now_s + _retry_s(kept, now_s)
        timer = self._timers[kept] = (min(due_s, hold.until_s), next(self._numbers), kept)
        heapq.heappush(self._heap, timer)

    def _due_s(self, kept: KeptHold) -> float:
        """Return when to extend a hold; holds with the same timeout are due together."""
        hold = kept.extension.hold
        due_s = hold.next_extension_s() if kept.extends else inf
        if due_s == inf or hold.expires_s - hold.sent_s < hold.timeout_s / 2:
            # A lease much shorter than was asked for has no time to wait for others.
            return due_s
        step_s = hold.timeout_s * STEP
        return (floor(due_s / step_s - self._phase + LATE_SHARE) + self._phase) * step_s

    def _report_extension(self, kept: KeptHold) -> None:
        """Call the listener; extensions during that call are reported by one more."""

        def done() -> None:
            kept.is_reporting = False
            if kept.is_extended:
                self.update(kept)

        kept.is_extended, kept.is_reporting = False, True
        work = partial(_tell_extended, kept)
        kept.on_extended = self._start(work, done, kept.context, is_callback=True)

    def _enqueue(self, kept: KeptHold, now_s: float) -> None:
        extension = kept.extension
        urgency = frexp(extension.hold.until_s - now_s)[1]
        is_batched = extension.kind.fits_batch and not kept.is_single and self.can_batch
        kept.is_queued, kept.is_single = True, False
        if (urgency, is_batched) not in self._lanes:
            self._lanes[urgency, is_batched] = _Lane()
        self._lanes[urgency, is_batched].waiting.append(kept)

    def _start_requests(self) -> None:
        for (_, is_batched), lane in self._lanes.items():
            size, most = (self.batches.SIZE, BATCHES_MAX) if is_batched else (1, SINGLE_CALLS_MAX)
            while lane.waiting and len(lane.requests) < most:
                holds = [lane.waiting.popleft() for _ in range(min(size, len(lane.waiting)))]
                request = object()
                lane.requests.add(request)
                work = partial(self._extend, holds, request)
                done = partial(self._after_request, holds, request, lane)
                job = self._start(work, done, holds[0].context, is_callback=False)
                for kept in holds:
                    kept.request = (job, holds)

    # The jobs that extend

    async def _extend(self, holds: Sequence[KeptHold], request: object) -> None:
        now_s = self._requester.now_s()
        calls = {}
        for kept in holds:
            extension = kept.extension
            # This stands unless an outcome comes: also after a cancellation, or if it is the turn
            # of the program's own call.
            kept.retry_at_s = now_s + _retry_s(kept, now_s)
            if kept.is_removed or not extension.try_turn(request) or self._due_s(kept) > now_s:
                continue
            try:
                calls[kept] = extension.next_call(extension.hold.extension_timeout_s(now_s))
            except LockLost:
                continue
        try:
            if len(calls) > 1:
                await self._send_batch(calls)
            elif calls:
                [(kept, call)] = calls.items()
                deadline_s = DEADLINE_SHARE * kept.extension.hold.remaining_s(now_s)
                is_extended = await kept.extension.send(call, deadline_s, is_background=True)
                _note_success(kept, is_extended=is_extended)
        except GorillaError as error:
            now_s = self._requester.now_s()
            for kept in calls:
                _note_failure(kept, error, now_s + _retry_s(kept, now_s))

    async def _send_batch(self, calls: dict[KeptHold, Call[Any]]) -> None:
        urgent = min(calls, key=lambda kept: kept.extension.hold.until_s)
        left_s = urgent.extension.hold.until_s - self._requester.now_s()
        outcomes = await self.batches.send(list(calls.values()), urgent.extension.attempt_s(left_s))
        now_s, retry_at_s = self._requester.now_s(), None
        for kept in calls:
            kept.retry_at_s = 0.0  # what did not fit goes into the next batch
        for kept, outcome in zip(calls, outcomes, strict=False):
            if outcome is None:
                kept.is_single = True
                continue
            try:
                _note_success(kept, is_extended=kept.extension.settle(outcome))
            except GorillaError as error:
                if retry_at_s is None:  # one time for all, so that they stay together
                    backoff_s = self.batches.pause_s(kept.failures, error)
                    retry_at_s = now_s + min(backoff_s, _retry_s(urgent, now_s))
                _note_failure(kept, error, retry_at_s)
                # The batch itself may be what the nodes fail at.
                kept.is_single = kept.failures >= FAULTS_MAX and self.batches.is_internal(error)

    def _after_request(self, holds: Sequence[KeptHold], request: object, lane: _Lane) -> None:
        for kept in holds:
            kept.extension.end_turn(request)
            kept.request, kept.is_queued = None, False
        lane.requests.discard(request)
        self._inbox.extend(holds)
        self._wake()


def _retry_s(kept: KeptHold, now_s: float) -> float:
    return min(RETRY_S_MAX, max(RETRY_S_MIN, kept.extension.hold.remaining_s(now_s) / 4))


def _note_success(kept: KeptHold, *, is_extended: bool) -> None:
    kept.failures, kept.retry_at_s = 0, 0.0
    if is_extended and kept.reports_extensions:
        kept.is_extended = True


def _note_failure(kept: KeptHold, error: GorillaError, retry_at_s: float) -> None:
    kept.failures, kept.retry_at_s = kept.failures + 1, retry_at_s
    if not isinstance(error, LockLost):
        kept.extension.note_trouble(error)


async def _tell_extended(kept: KeptHold) -> None:
    listener = kept.listener()
    if listener is not None and kept.extension.hold.is_held:
        await listener._after_extension()


async def _tell_lost(kept: KeptHold, error: LockLost) -> None:
    listener = kept.listener()
    if listener is not None:
        await listener._tell_lost(error)
