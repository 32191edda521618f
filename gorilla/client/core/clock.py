"""The client's lease clock: a monotonic clock that may run fast, but never slow.

No single system clock can be trusted. Clocks that follow NTP are *slewed*: when the time of day is
corrected, typically after a virtual machine was paused or migrated, they run up to a tenth too slow
or too fast for minutes. The raw clock is not slewed, but does not count suspend time, and runs at
whatever rate the hardware has. So the lease clock advances by whichever clock shows more elapsed
time: a lease may seem to end early, but never late.
"""

import sys
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from gorilla import keep_old_names

CLOCK_COMPARISON_INTERVAL_S: Final = 0.001
"""Minimum interval between two comparisons of the system clocks (seconds)."""

CLOCK_SLEW_FRACTION_MAX: Final = 1 / 8
"""Maximum fraction by which a sleep may run long while NTP slews the clock; Linux slews by up to 10
%."""

UNCOMPENSATED_SLEEP_S_MAX: Final = 0.01
"""Sleeps of up to this many seconds are not shortened to compensate for clock slew."""


class CrossProcessTime(NamedTuple):
    """A lease clock time, in a form that other processes on the same machine can interpret."""

    shown_s: float
    """The time on the system clock, assuming that this clock runs correctly from now on."""
    ahead_s: float
    """How many seconds the raw clock was ahead of the NTP-adjusted clock when the moment was
    recorded."""


class SystemClockIds(NamedTuple):
    """The ids of the system clocks that the lease clock reads."""

    awake_and_asleep: int
    """The id of the slewed (NTP-adjusted) clock that includes time spent suspended."""
    slewed: int
    """The id of the slewed (NTP-adjusted) clock that excludes time spent suspended; the same as
    ``awake_and_asleep`` if the system has no such clock."""
    steady: int
    """The id of the raw clock, which is like ``slewed`` but not adjusted by NTP."""


def platform_clocks(platform: str) -> SystemClockIds:
    """Return the clock ids for a platform, named as in ``sys.platform``."""
    if platform == "linux":
        return SystemClockIds(time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC_RAW)  # type: ignore[attr-defined,unused-ignore]
    if platform == "darwin":
        # On macOS both clocks count suspend time, unlike the clock behind Python's monotonic().
        return SystemClockIds(time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC_RAW)
    return SystemClockIds(time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC)


class LeaseClock:
    """A clock that advances at the faster rate of a slewed clock and a steady (raw) clock.

    Threads and signal handlers may read it without a mutex: the states that two concurrent readers
    store differ by less than the time between the reads.
    """

    def __init__(
        self, clocks: SystemClockIds, read: Callable[[int], float] = time.clock_gettime
    ) -> None:
        """``read`` returns the time of the system clock with a given id (seconds)."""
        self._clocks = clocks
        self._read = read
        slewed_s, steady_s = read(clocks.slewed), read(clocks.steady)
        # Three values: when to compare the clocks next; how far the raw clock was ahead of the
        # slewed clock at the last comparison; and how much time the raw clock has gained in total.
        self._seen = (0.0, steady_s - slewed_s, 0.0)

    def now_s(self) -> float:
        """Return the current time (seconds); it never decreases."""
        shown_s = self._read(self._clocks.awake_and_asleep)
        again_s, _, gained_s = self._seen
        return shown_s + (gained_s if shown_s < again_s else self._compare_clocks(shown_s)[1])

    def _compare_clocks(self, shown_s: float) -> tuple[float, float]:
        """Return the raw clock's current lead over the slewed clock, and its total gain so far."""
        _, ahead_s, gained_s = self._seen
        before_s = self._read(self._clocks.slewed)
        steady_s = self._read(self._clocks.steady)
        after_s = self._read(self._clocks.slewed)
        # Another thread or process may run between two of these readings. Only a definite
        # difference counts, so that measurement errors never accumulate.
        if steady_s - after_s > ahead_s:
            gained_s += steady_s - after_s - ahead_s
            ahead_s = steady_s - after_s
        elif steady_s - before_s < ahead_s:
            ahead_s = steady_s - before_s
        self._seen = (shown_s + CLOCK_COMPARISON_INTERVAL_S, ahead_s, gained_s)
        return ahead_s, gained_s

    def shared(self, at_s: float) -> CrossProcessTime:
        """Convert a time of this clock to a form that other processes on this machine can use."""
        ahead_s, gained_s = self._compare_clocks(self._read(self._clocks.awake_and_asleep))
        return CrossProcessTime(at_s - gained_s, ahead_s)

    def own(self, moment: CrossProcessTime) -> float:
        """Convert a time from another process to this clock; the result is never late."""
        ahead_s, gained_s = self._compare_clocks(self._read(self._clocks.awake_and_asleep))
        return moment.shown_s + gained_s - max(0.0, ahead_s - moment.ahead_s)


_clock: Final = LeaseClock(platform_clocks(sys.platform))
to_cross_process_time: Final = _clock.shared
from_cross_process_time: Final = _clock.own
now_s: Final = _clock.now_s
"""Returns the current time of the lease clock (seconds); it never decreases.

On Linux and macOS, the time for which the machine is suspended counts. Elsewhere, a machine may
still rely on a lease that expired during a suspend.
"""


def raw_clock_s() -> float:
    """Return the time of the unslewed clock (seconds), which is the clock that nodes use."""
    return time.clock_gettime(platform_clocks(sys.platform).steady)


def compensate_sleep_s(left_s: float) -> float:
    """Return how long to sleep when ``left_s`` remain on the lease clock, before rechecking.

    A sleep is measured by a system clock, which may run slow.
    """
    return left_s if left_s <= UNCOMPENSATED_SLEEP_S_MAX else left_s * (1 - CLOCK_SLEW_FRACTION_MAX)


keep_old_names(__name__)
