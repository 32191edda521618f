"""The client's own clock, by which leases are measured.

No clock of a system can be trusted alone. Those that follow NTP are *slewed*: when the time of day
is corrected, typically after a virtual machine stood still or was moved, they run up to a tenth too
slow or too fast for minutes. The one that is not slewed counts no sleep, and keeps whatever rate
the hardware has. So this clock advances by whichever of them shows that more time has passed: a
lease may seem to end early, but never late.
"""

import sys
import time
from collections.abc import Callable
from typing import Final, NamedTuple

LOOK_EVERY_S: Final = 0.001
"""How far this clock may go on before the others are compared again (seconds)."""

SLEWED_MAX: Final = 1 / 8
"""Largest share by which a wait of the system may last too long; Linux slews by 10 %."""

EXACT_S: Final = 0.01
"""A wait this short is not worth a second look (seconds)."""


class Moment(NamedTuple):
    """A point in time on this clock, in a form that other processes of the machine can read."""

    shown_s: float
    """On the system's own clock, as if that were right from now on."""
    ahead_s: float
    """How far the steady clock was ahead of the slewed one when this was written down."""


class Clocks(NamedTuple):
    """The numbers of the system clocks that are read."""

    awake_and_asleep: int
    """Counts the sleep of the machine; slewed."""
    slewed: int
    """The same without the sleep; on systems that have no such clock, the same clock."""
    steady: int
    """Like ``slewed``, but never slewed."""


def clocks_of(platform: str) -> Clocks:
    """Return the clocks of a system, as ``sys.platform`` calls it."""
    if platform == "linux":
        return Clocks(time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC_RAW)  # type: ignore[attr-defined,unused-ignore]
    if platform == "darwin":
        # Here both count the sleep, unlike the clock that Python's monotonic() reads.
        return Clocks(time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC_RAW)
    return Clocks(time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC)


class LeaseClock:
    """A clock that advances by the larger of what a slewed clock and a steady one show.

    Threads and signal handlers may read it without a lock: what two of them note at once differs by
    less than the time between them.
    """

    def __init__(self, clocks: Clocks, read: Callable[[int], float] = time.clock_gettime) -> None:
        """Begin; ``read`` returns what a clock shows (seconds)."""
        self._clocks = clocks
        self._read = read
        slewed_s, steady_s = read(clocks.slewed), read(clocks.steady)
        # When the clocks are to be compared again; how far the steady one was ahead; all that it
        # has ever gained on the other.
        self._seen = (0.0, steady_s - slewed_s, 0.0)

    def now_s(self) -> float:
        """Return seconds that never go back."""
        shown_s = self._read(self._clocks.awake_and_asleep)
        again_s, _, gained_s = self._seen
        return shown_s + (gained_s if shown_s < again_s else self._compare(shown_s)[1])

    def _compare(self, shown_s: float) -> tuple[float, float]:
        """Return how far the steady clock is ahead, and all that it has gained."""
        _, ahead_s, gained_s = self._seen
        before_s = self._read(self._clocks.slewed)
        steady_s = self._read(self._clocks.steady)
        after_s = self._read(self._clocks.slewed)
        # Another thread or process may run between two of these readings. Only a certain difference
        # counts, so that many readings never add up to one that is not there.
        if steady_s - after_s > ahead_s:
            gained_s += steady_s - after_s - ahead_s
            ahead_s = steady_s - after_s
        elif steady_s - before_s < ahead_s:
            ahead_s = steady_s - before_s
        self._seen = (shown_s + LOOK_EVERY_S, ahead_s, gained_s)
        return ahead_s, gained_s

    def shared(self, at_s: float) -> Moment:
        """Return a point of this clock for another process of this machine."""
        ahead_s, gained_s = self._compare(self._read(self._clocks.awake_and_asleep))
        return Moment(at_s - gained_s, ahead_s)

    def own(self, moment: Moment) -> float:
        """Return another process's moment on this clock: never later than it was."""
        ahead_s, gained_s = self._compare(self._read(self._clocks.awake_and_asleep))
        return moment.shown_s + gained_s - max(0.0, ahead_s - moment.ahead_s)


_clock: Final = LeaseClock(clocks_of(sys.platform))
shared: Final = _clock.shared
own: Final = _clock.own
now_s: Final = _clock.now_s
"""Returns seconds on a clock that never goes back.

Where the system has such a clock (Linux, macOS), the time that the machine sleeps counts. Elsewhere
a lease may be over while a machine that slept still counts on it.
"""


def steady_s() -> float:
    """Return seconds on the clock that is never slewed, as the nodes count them."""
    return time.clock_gettime(clocks_of(sys.platform).steady)


def pause_s(left_s: float) -> float:
    """Return how long to sleep before this clock is read again, with ``left_s`` to go on it.

    A sleep is measured by a clock of the system, which may be slow.
    """
    return left_s if left_s <= EXACT_S else left_s * (1 - SLEWED_MAX)
