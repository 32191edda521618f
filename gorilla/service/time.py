"""Time sources for the services: the machine's clocks, cluster time, and event loop timers."""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final, Protocol

from gorilla.service.ports import Clock

LEASE_CLOCK_ID: Final = getattr(time, "CLOCK_MONOTONIC_RAW", time.CLOCK_MONOTONIC)
"""The clock that times lease expiry. Other clocks follow NTP: after a correction of the time of day
they run up to 10 % fast for minutes, and a lease would expire while its holder still relies on
it."""

CLOCK_SLEW_FRACTION_MAX: Final = 1 / 8
"""Maximum fraction by which the event loop's clock may run slow; Linux slews it by up to 10 %."""


class SystemClock:
    """The machine's own clocks (a :class:`~gorilla.service.ports.Clock`)."""

    def monotonic(self) -> float:
        return time.clock_gettime(LEASE_CLOCK_ID)

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


def wall_time(clock: Clock) -> datetime:
    """Return the time of day (UTC), for display only."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=clock.wall_ms())


class ClusterClock:
    """Cluster time on the leader: a base value plus the monotonic time elapsed since ``start``.

    Cluster time never decreases, whatever the machine's clock does, and pauses while stopped.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._base_ms = 0
        self._started_s = 0.0
        self._shown_ms = 0
        self.is_running = False

    def start(self, base_ms: int) -> None:
        """Start the clock at ``base_ms`` (cluster time, milliseconds)."""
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
    """The subset of asyncio's event loop that the use cases need for scheduling."""

    def time(self) -> float:
        """Return loop time in seconds."""
        ...

    def call_soon(self, callback: Callable[[], object], /) -> TimerHandle: ...

    def call_at(self, when: float, callback: Callable[[], object], /) -> TimerHandle:
        """Schedule ``callback`` for loop time ``when`` (seconds)."""
        ...
