"""Exactly-once execution: stores the outcomes of each origin until the origin confirms them."""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgspec

from gorilla.domain.commands import Batch
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import OriginForgotten, Outcome

ORIGIN_FORGOTTEN: Final = OriginForgotten()


class Origin(msgspec.Struct):
    """The unconfirmed outcomes and last activity of an origin (a proposing node process)."""

    confirmed: int
    used_ms: int
    """Cluster time of the process's last batch."""
    outcomes: dict[int, Outcome]
    """Outcomes by command number, all above ``confirmed``, in the order in which they arose."""

    def confirm(self, command_number: int) -> None:
        """Forget the outcomes up to ``command_number``; a lower number than before is ignored."""
        before, outcomes = self.confirmed, self.outcomes
        if command_number <= before:
            return
        self.confirmed = command_number
        if command_number - before > len(outcomes):
            self.outcomes = {n: outcome for n, outcome in outcomes.items() if n > command_number}
            return
        for number in range(before + 1, command_number + 1):
            if number in outcomes:
                del outcomes[number]

    def copy(self) -> "Origin":
        return Origin(self.confirmed, self.used_ms, self.outcomes.copy())


class OriginStore:
    """The origins (proposing node processes) by name, least recently used first."""

    def __init__(self, bounds: Bounds, origins: Iterable[tuple[str, Origin]] = ()) -> None:
        """Index ``origins``, which must be ordered least recently used first."""
        self._bounds = bounds
        self._origins = OrderedDict(origins)
        self._idle_from_ms = 0
        """Cluster time before which no origin can exceed the idle limit, so the check can be
        skipped."""

    def forget_idle(self, now_ms: int) -> None:
        """Forget the origins that proposed nothing for longer than the bound."""
        if now_ms < self._idle_from_ms:
            return
        idle_max_ms = self._bounds.origin_idle_ms
        self._idle_from_ms = now_ms + idle_max_ms + 1
        for origin in list(self._origins):
            used_ms = self._origins[origin].used_ms
            if now_ms - used_ms <= idle_max_ms:
                self._idle_from_ms = used_ms + idle_max_ms + 1
                return
            del self._origins[origin]

    def register_batch(self, batch: Batch, now_ms: int) -> Origin | None:
        """Return the origin of ``batch`` after dropping its confirmed outcomes; None if unknown."""
        if batch.origin not in self._origins:
            if not batch.opens:
                return None
            origin = self._origins[batch.origin] = Origin(batch.confirmed, now_ms, {})
            if len(self._origins) > self._bounds.origins:
                self._origins.popitem(last=False)
            return origin
        self._origins.move_to_end(batch.origin)
        origin = self._origins[batch.origin]
        origin.used_ms = now_ms
        origin.confirm(batch.confirmed)
        return origin

    def last_batch_ms(self, origin: str) -> int | None:
        """Return the cluster time of the last batch of ``origin``; None when it is unknown."""
        known = self._origins.get(origin)
        return None if known is None else known.used_ms

    def count_stored_outcomes(self, origin: str) -> int:
        """Return the number of outcomes that are remembered for ``origin``."""
        known = self._origins.get(origin)
        return 0 if known is None else len(known.outcomes)

    def copy_origins(self) -> list[tuple[str, Origin]]:
        """Return a copy of the origins, least recently used first."""
        return [(name, origin.copy()) for name, origin in self._origins.items()]
