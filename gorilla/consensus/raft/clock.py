"""A clock that skips pauses of this process, so that peers are not wrongly considered silent.

A process may pause because its machine is overloaded, migrated, or waiting for a disk. Peers'
messages queue in its sockets meanwhile, and a timer that kept running would report silence. A node
reads its clock at least every :data:`ITERATION_INTERVAL_S_MAX`; if two readings are further
apart than :data:`PAUSE_THRESHOLD_S`, the node itself was paused.

Elections and the leader's quorum check use this clock. Responses to clients depend on the real
clock: see ``Election.has_quorum``.
"""

from collections.abc import Callable
from typing import Final

ITERATION_INTERVAL_S_MAX: Final = 0.1
"""Maximum time between two readings of the clock (seconds)."""

PAUSE_THRESHOLD_S: Final = 0.3
"""The clock advances by at most this much between two readings; the rest is a pause (seconds)."""


class PauseExcludingClock:
    """A monotonic clock that excludes long pauses of the process; it never outruns real time."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._seen = clock()
        self.missed = 0.0
        """Total pause time excluded so far (seconds). Adding it to a reading gives the real
        clock."""

    def __call__(self) -> float:
        real = self._clock()
        if real - self._seen > PAUSE_THRESHOLD_S:
            self.missed += real - self._seen - PAUSE_THRESHOLD_S
        self._seen = real
        return real - self.missed
