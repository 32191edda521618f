"""Splits long-running work into small steps, so that it does not delay requests."""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import accumulate, count
from typing import Final, Generic, TypeVar
from weakref import WeakValueDictionary

from gorilla.service.background import RecurringTimer
from gorilla.service.time import EventLoop

DEFAULT_WEIGHT_PER_CHUNK: Final = 50
CHUNK_PAUSE_S: Final = 0.02

T = TypeVar("T")

LEASES_PER_STEP: Final = 1_000
"""Number of leases, waits or events that one step examines: about a millisecond of work."""

STEP_PAUSE_S: Final = 0.001
"""Pause between two steps, during which requests are handled."""


class ThrottledQueue(Generic[T]):
    """A rate-limited work queue: the first chunk is processed at once, later ones after pauses."""

    def __init__(
        self,
        loop: EventLoop,
        name: str,
        do: Callable[[T], None],
        chunk_weight: Callable[[], int] = lambda: DEFAULT_WEIGHT_PER_CHUNK,
        pause_s: float = CHUNK_PAUSE_S,
    ) -> None:
        """Process each item with ``do``, which must not raise; ``name`` identifies the task.

        ``chunk_weight`` returns the total weight of the items to process between two pauses.
        """
        self._do, self._chunk_weight = do, chunk_weight
        self._queue: OrderedDict[int, tuple[T, int]] = OrderedDict()
        self._handles = count()
        self._remaining_weight = chunk_weight()
        self._is_flushed = False
        self._pause = RecurringTimer(loop, name, self._on_pause_over, pause_s, lambda: self._queue)

    def add(self, item: T, weight: int = 1) -> int:
        """Process an item now, or queue it; return its handle for :meth:`discard`."""
        handle = next(self._handles)
        self._queue[handle] = (item, weight)
        self._process_chunk()
        return handle

    def discard(self, handle: int) -> None:
        """Remove an item if it is still queued."""
        self._queue.pop(handle, None)

    def flush(self) -> None:
        """Process all pending items now, and stop throttling later ones."""
        self._is_flushed = True
        self._process_chunk()

    def _process_chunk(self) -> None:
        while self._queue and (self._remaining_weight > 0 or self._is_flushed):
            _, (item, weight) = self._queue.popitem(last=False)
            self._remaining_weight -= weight
            self._do(item)
        self._pause.start()

    def _on_pause_over(self) -> None:
        self._remaining_weight = self._chunk_weight()
        if self._queue:
            self._process_chunk()


class FairLock:
    """A lock that goes to the waiting identities in turn, however many requests each has."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._queues: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """Lets one request of each identity wait for the lock; an entry ends with its requests."""

    @asynccontextmanager
    async def hold(self, identity: str) -> AsyncIterator[None]:
        async with self._queues.setdefault(identity, asyncio.Lock()), self._lock:
            yield


class ScanScheduler:
    """Runs a node's long scans in short steps, one step at a time, to bound their total load."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._step_lock = FairLock()

    async def run_steps(self, step: Callable[[], bool], identity: str = "") -> None:
        """Call ``step`` until it returns that nothing is left to do; identities take turns.

        The caller resumes in the same event loop iteration as the last step.
        """
        while True:
            async with self._step_lock.hold(identity):
                if step():
                    return
                await self._pause()

    async def run_iterator(self, work: Iterator[int], identity: str = "") -> int:
        """Run the iterator ``work``, which yields its costs, in steps; return the step count."""
        steps = 0

        def step() -> bool:
            nonlocal steps
            steps += 1
            return all(done < LEASES_PER_STEP for done in accumulate(work))

        await self.run_steps(step, identity)
        return steps

    async def _pause(self) -> None:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._loop.call_at(self._loop.time() + STEP_PAUSE_S, partial(_resolve_future, future))
        await future


def _resolve_future(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
