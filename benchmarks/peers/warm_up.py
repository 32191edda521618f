"""One rule for every service: load it until its rate is steady."""

import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass

COMPARED = 3
"""Windows on each side of the comparison: a JIT compiler stays on a plateau for one or two."""

RISE_MAX = 0.05
FALL_MAX = 0.10
"""Wider than the rise: more load would not make a service faster whose rate falls."""


@dataclass(frozen=True)
class WarmUp:
    """For each kind of load, its rate in each window; and whether all became steady."""

    rates: list[tuple[float, ...]]
    is_steady: bool

    @property
    def windows(self) -> int:
        return len(self.rates[0])


def is_steady(rates: Sequence[float]) -> bool:
    """Whether the last windows were, on average, about as fast as those before them."""
    if len(rates) < 2 * COMPARED:
        return False
    before = statistics.fmean(rates[-2 * COMPARED : -COMPARED])
    last = statistics.fmean(rates[-COMPARED:])
    return before > 0 and 1 - FALL_MAX <= last / before <= 1 + RISE_MAX


def warm_up(window: Callable[[], Sequence[float]], windows_max: int) -> WarmUp:
    """Repeat ``window``, which returns a rate for each kind of load, until all are steady."""
    windows: list[Sequence[float]] = []
    while True:
        windows.append(window())
        rates = list(zip(*windows, strict=True))
        are_steady = all(map(is_steady, rates))
        if are_steady or len(windows) >= windows_max:
            return WarmUp(rates, are_steady)
