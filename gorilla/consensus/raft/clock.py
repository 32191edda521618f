"""A clock that leaves out this node's pauses, which are not to be taken for others' silence.

A process may pause: its machine is overloaded, moved, or waits for a disk. Messages of the others
wait in its sockets meanwhile, and a timer that ran on would report silence. A node reads its clock
at least every :data:`TURN_S_MAX`; if two readings are further apart than :data:`STOOD_STILL_S`, the
node itself was paused.

Elections, and a leader's belief in its majority, go by this clock. Answers to clients go by the
real one: see ``Election.has_quorum``.
"""

from collections.abc import Callable
from typing import Final

TURN_S_MAX: Final = 0.1
"""Maximum time between two readings of the clock (seconds)."""

STOOD_STILL_S: Final = 0.3
"""Of the time between two readings, no more than this counts (seconds)."""


class RunningClock:
    """A clock that shows how long its process ran: it never goes back, nor outruns the real one."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._seen = clock()
        self.missed = 0.0
        """Total time left out so far (seconds): this and the reading add up to the real clock."""

    def __call__(self) -> float:
        real = self._clock()
        if real - self._seen > STOOD_STILL_S:
            self.missed += real - self._seen - STOOD_STILL_S
        self._seen = real
        return real - self.missed
