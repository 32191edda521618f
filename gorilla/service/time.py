"""Time for the use cases: the machine's clocks, cluster time, and one timer for many due times."""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from heapq import heapify, heappop, heappush
from typing import Final, Protocol

from gorilla.service.ports import Clock

STEADY: Final = getattr(time, "CLOCK_MONOTONIC_RAW", time.CLOCK_MONOTONIC)
"""The clock for the end of leases. Other clocks follow NTP: after a correction of the time of day
they run up to a tenth too fast for minutes, and a lease would end while its holder relies on it."""

SLEWED_MAX: Final = 1 / 8
"""Share by which the event loop's own clock may run slower; Linux slews by 10 %."""


class SystemClock:
    """The machine's own clocks (a :class:`~gorilla.service.ports.Clock`)."""

    def monotonic(self) -> float:
        return time.clock_gettime(STEADY)

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


def wall_time(clock: Clock) -> datetime:
    """Return the time of day (UTC), for display only."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=clock.wall_ms())


class ClusterClock:
    """Cluster time on the leader: a base, and the time on its monotonic clock since then.

    It never goes back, whatever the machine's clock does, and it stands still while stopped.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._base_ms = 0
        self._started_s = 0.0
        self._shown_ms = 0
        self.is_running = False

    def start(self, base_ms: int) -> None:
        """Count on from ``base_ms`` (cluster time, milliseconds)."""
        self._base_ms = base_ms
        self._shown_ms = base_ms
        self._started_s = self._clock.monotonic()
        self.is_running = True

    def stop(self) -> None:
        self.is_running = False

    def now_ms(self) -> int:
        """Return cluster time in milliseconds. The clock must be running."""
        assert self.is_running
        elapsed_s = self._clock.monotonic() - self._started_s
        self._shown_ms = max(self._shown_ms, self._base_ms + int(elapsed_s * 1_000))
        return self._shown_ms


class TimerHandle(Protocol):
    def cancel(self) -> None: ...


class EventLoop(Protocol):
    """The part of asyncio's event loop that the use cases schedule themselves with."""

    def time(self) -> float:
        """Return loop time in seconds."""
        ...

    def call_soon(self, callback: Callable[[], object], /) -> TimerHandle: ...

    def call_at(self, when: float, callback: Callable[[], object], /) -> TimerHandle:
        """Call when loop time has reached ``when`` (seconds)."""
        ...


class TimerQueue:
    """The due times of many numbers, with a single timer for all of them.

    A number has one due time; setting it again replaces the old one. Replaced times stay in the
    heap until they come up or outnumber the valid ones, so its size is bounded by theirs.
    """

    _STALE_MIN: Final = 1_024

    def __init__(self, loop: EventLoop, on_due: Callable[[], None]) -> None:
        """Call ``on_due`` whenever a number is due; ``on_due`` then calls :meth:`take_due`."""
        self._loop = loop
        self._on_due = on_due
        self._due_s: dict[int, float] = {}
        self._heap: list[tuple[float, int]] = []
        self._timer: TimerHandle | None = None
        self._timer_s = 0.0

    def __len__(self) -> int:
        return len(self._due_s)

    def set(self, number: int, due_s: float) -> None:
        """Set the due time of ``number`` to ``due_s`` (loop time, seconds)."""
        if self._due_s.get(number) == due_s:
            return
        self._due_s[number] = due_s
        heappush(self._heap, (due_s, number))
        if len(self._heap) > 2 * len(self._due_s) + self._STALE_MIN:
            self._heap = [(due, key) for key, due in self._due_s.items()]
            heapify(self._heap)
        self._arm(due_s)

    def discard(self, number: int) -> None:
        self._due_s.pop(number, None)

    def take_due(self, now_s: float) -> list[int]:
        """Remove and return the numbers that are due, the earliest first."""
        taken: list[int] = []
        while self._heap and self._heap[0][0] <= now_s:
            due_s, number = heappop(self._heap)
            if self._due_s.get(number) == due_s:
                del self._due_s[number]
                taken.append(number)
        return taken

    def close(self) -> None:
        """Remove all due times and cancel the timer."""
        self._due_s.clear()
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self, due_s: float) -> None:
        """Set the timer to ``due_s``, unless it is set for an earlier time."""
        if self._timer is not None:
            if self._timer_s <= due_s:
                return
            self._timer.cancel()
        self._timer_s = due_s
        self._timer = self._loop.call_at(due_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._on_due()
        while self._heap and self._due_s.get(self._heap[0][1]) != self._heap[0][0]:
            heappop(self._heap)
        if self._heap:
            self._arm(self._heap[0][0])
