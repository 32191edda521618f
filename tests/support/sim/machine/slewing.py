"""Clocks that NTP corrects: they run up to a tenth too fast or too slow, now this way and now that.

How they will go is settled before the run, so that it can be told when a lease will be over.
"""

import random
from bisect import bisect_right
from collections.abc import Callable

from gorilla.client.core.clock import LeaseClock, clocks_of

SLEWED_MAX = 0.1
"""As far as Linux goes."""

TURN_S = (0.5, 15.0)
"""How long a clock goes on at one rate, shortest and longest."""

LINUX = clocks_of("linux")


class Slewing:
    """How much the slewed clocks of one machine have gained on its steady one."""

    def __init__(self, seed: float) -> None:
        self._rng = random.Random(seed)
        self._since = [0.0]
        self._gained = [0.0]
        self._shares = [self._rng.uniform(-SLEWED_MAX, SLEWED_MAX)]

    def share(self, true_s: float) -> float:
        """Return by what share they run faster at a time."""
        return self._shares[self._turn(true_s)]

    def gained(self, true_s: float) -> float:
        """Return all that they have gained up to a time (seconds)."""
        turn = self._turn(true_s)
        return self._gained[turn] + (true_s - self._since[turn]) * self._shares[turn]

    def _turn(self, true_s: float) -> int:
        while self._since[-1] <= true_s:
            lasts_s = self._rng.uniform(*TURN_S)
            self._since.append(self._since[-1] + lasts_s)
            self._gained.append(self._gained[-1] + lasts_s * self._shares[-1])
            # Now and then they are right.
            share = self._rng.choice([-SLEWED_MAX, SLEWED_MAX, 0.0, self._rng.uniform(-0.1, 0.1)])
            self._shares.append(share)
        return bisect_right(self._since, true_s) - 1


def over_at(began_s: float, lasts_s: float, shows: Callable[[int, float], float]) -> float:
    """Return the true time at which a client takes a lease for over, by the clock that it has.

    Args:
        began_s: True time.
        lasts_s: By the client's own clock.
        shows: What a clock of its machine shows at a true time.

    """
    now_s = began_s
    leases = LeaseClock(LINUX, lambda number: shows(number, now_s))
    ends_s = leases.now_s() + lasts_s
    while (left_s := ends_s - leases.now_s()) > 1e-6:
        now_s += left_s / (1 + 2 * SLEWED_MAX)
    return now_s
