"""Virtual time: a heap of events, run one after the other."""

import hashlib
import heapq
import random
from collections import deque
from collections.abc import Callable
from typing import Any

from tests.support.sim.machine.slewing import LINUX, Slewing, over_at

LOOK_COST_S = 5e-6
"""Time that reading a clock takes, so that code that spins on a clock terminates."""

RATE_PPM_MAX = 500
"""How wrong a clock's rate may be; the lease arithmetic allows two clocks twice that."""

TRACE_LINES = 2_000
"""How many of the last lines of a trace are retained."""


class Event:
    """A scheduled callback that can be cancelled."""

    __slots__ = ("args", "call", "cancelled")

    def __init__(self, call: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.call = call
        self.args = args
        self.cancelled = False

    def cancel(self) -> None:
        """Cancel the callback; this has no effect if it has already run."""
        self.cancelled = True


class Scheduler:
    """The simulation's global ("true") time in seconds, and the callbacks scheduled in it."""

    def __init__(self, seed: int, *, is_tracing: bool = False) -> None:
        self.seed = seed
        self.now = 0.0
        self.is_tracing = is_tracing
        self.trace: deque[str] = deque(maxlen=TRACE_LINES)
        self._trace_hash = hashlib.blake2b(digest_size=8)
        self._heap: list[tuple[float, int, Event]] = []
        self._count = 0

    def random(self, purpose: str) -> random.Random:
        """Return a separate generator for ``purpose``, whose draws affect no other generator."""
        return random.Random(f"{self.seed}/{purpose}")

    def look(self) -> float:
        """Return the current time, after advancing it by the cost of reading a clock."""
        self.now += LOOK_COST_S
        return self.now

    def after(self, delay_s: float, call: Callable[..., object], *args: Any) -> Event:
        """Run ``call`` when ``delay_s`` seconds have passed."""
        return self.at(self.now + max(delay_s, 0.0), call, *args)

    def at(self, true_s: float, call: Callable[..., object], *args: Any) -> Event:
        """Run ``call`` at a true time, after the calls that were scheduled for that time before."""
        event = Event(call, args)
        self._count += 1
        heapq.heappush(self._heap, (true_s, self._count, event))
        return event

    def run(self, until: float, stop: Callable[[], bool] | None = None) -> None:
        """Run every event up to ``until``, or until ``stop`` says so after one of them."""
        while self._heap and self._heap[0][0] <= until:
            when, _, event = heapq.heappop(self._heap)
            self.now = max(self.now, when)
            if event.cancelled:
                continue
            event.call(*event.args)
            if stop is not None and stop():
                return
        self.now = max(self.now, until)

    def note(self, *words: object) -> None:
        """Add a line to the trace if tracing is on; a seed always gives the same trace."""
        if not self.is_tracing:
            return
        line = f"{self.now:10.5f} " + " ".join(map(str, words))
        self.trace.append(line)
        self._trace_hash.update(line.encode())

    def trace_digest(self) -> str:
        """Return a digest of every line noted so far, also of those no longer kept."""
        return self._trace_hash.hexdigest()


class NodeClock:
    """A machine's monotonic and wall clocks, with their own drift and offset.

    An event can't be suspended while its process waits for a slow disk. Instead, the machine runs
    ahead of the simulation: the rest of the event sees the time at which the stall ends, and
    whatever it sends leaves then.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        *,
        rate: float,
        offset_s: float,
        wall_ms: int,
        slewing: Slewing | None = None,
    ) -> None:
        self._scheduler = scheduler
        self._slewing = slewing
        self.rate = rate
        self.offset_s = offset_s
        self._wall_ms = wall_ms
        self.stalled_until = 0.0
        """The true time at which the last stall ends."""

    @property
    def true_s(self) -> float:
        """The true time that the machine's process has reached."""
        return max(self._scheduler.now, self.stalled_until)

    @property
    def ahead_s(self) -> float:
        """How far a stall has taken the machine's process ahead of the simulation."""
        return self.true_s - self._scheduler.now

    def stall(self, seconds: float) -> None:
        """Let time pass for this machine within the current event."""
        self.stalled_until = self.true_s + seconds

    def monotonic(self) -> float:
        """Return this machine's monotonic time in seconds, which NTP does not slew."""
        scheduler = self._scheduler
        scheduler.now += LOOK_COST_S
        return self.offset_s + max(scheduler.now, self.stalled_until) * self.rate

    def slewed(self) -> float:
        """Return the monotonic time that NTP slews, which is the one an event loop uses."""
        steady_s = self.monotonic()
        return steady_s + self._slewing.gained(self._scheduler.now) if self._slewing else steady_s

    def slewed_share(self) -> float:
        """Return the fraction by which the slewed clock currently runs fast."""
        return self._slewing.share(self._scheduler.now) if self._slewing else 0.0

    def wall_ms(self) -> int:
        """Return this machine's idea of the milliseconds since 1970."""
        true_s = max(self._scheduler.look(), self.stalled_until)
        return self._wall_ms + int(true_s * self.rate * 1_000)

    def step_wall(self, by_ms: int) -> None:
        """Set the wall clock forward or back, as an operator or NTP may."""
        self._wall_ms += by_ms

    def slew(self, rate: float) -> None:
        """Change the clock's rate without making it jump."""
        self.offset_s += self._scheduler.now * (self.rate - rate)
        self.rate = rate

    def at(self, true_s: float) -> float:
        """Return what this clock shows at the true time ``true_s``."""
        return self.offset_s + true_s * self.rate

    def true(self, shown_s: float) -> float:
        """Return the true time at which this clock shows ``shown_s``."""
        return (shown_s - self.offset_s) / self.rate

    def over_at(self, since_s: float, lasts_s: float) -> float:
        """Return the true time at which a client on this machine considers a lease expired.

        Args:
            since_s: The start of the lease, on this clock.
            lasts_s: The duration of the lease.

        """
        if self._slewing is None:
            return self.true(since_s + lasts_s)
        return over_at(self.true(since_s), lasts_s, self._shows)

    def _shows(self, number: int, true_s: float) -> float:
        assert self._slewing is not None
        gained_s = 0.0 if number == LINUX.steady else self._slewing.gained(true_s)
        return self.at(true_s) + gained_s
