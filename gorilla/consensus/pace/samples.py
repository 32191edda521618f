"""The recent samples of one measurement, and the factor by which nodes are compared."""

from collections import deque
from typing import Final

SAMPLE_INTERVAL_S: Final = 0.25
"""Minimum time between two samples (seconds)."""

SAMPLE_AGE_S_MAX: Final = 30.0
"""Age at which a sample says nothing about the present (seconds). An idle node has no new syncs."""

SLOWER_FACTOR: Final = 4
"""How many times slower than the majority a node must be to count as far slower."""


class RecentSamples:
    """The fewest recent samples that number at least ``count`` and span at least ``span_s``.

    A node judges itself by its best sample and is compared with the worst samples of the others.
    So neither a single pause nor the start of a general slowdown singles it out.
    """

    def __init__(self, *, count: int, span_s: float) -> None:
        self._count, self._span_s = count, span_s
        self._times: deque[float] = deque()
        self._values: deque[float] = deque()

    def add(self, now_s: float, value: float) -> None:
        self._times.append(now_s)
        self._values.append(value)
        while self._is_complete(skipped=1):
            self._drop_oldest()

    def drop_outdated(self, now_s: float) -> None:
        while self._times and now_s - self._times[0] > SAMPLE_AGE_S_MAX:
            self._drop_oldest()

    @property
    def lasting(self) -> float:
        """The value that every sample has reached; 0 while there are too few samples."""
        return min(self._values) if self._is_complete() else 0.0

    @property
    def highest(self) -> float | None:
        return max(self._values, default=None)

    @property
    def mean(self) -> float | None:
        return sum(self._values) / len(self._values) if self._values else None

    def _is_complete(self, skipped: int = 0) -> bool:
        """Return whether the samples suffice without the ``skipped`` oldest."""
        if len(self._times) - skipped < self._count:
            return False
        return self._times[-1] - self._times[skipped] >= self._span_s

    def _drop_oldest(self) -> None:
        self._times.popleft()
        self._values.popleft()
