"""The first places of a ranking of very many, without a record of all of them."""

from collections.abc import Hashable
from heapq import nsmallest
from math import inf
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)

Rank = tuple[int, str]
"""The smaller comes first. No two keys have the same one."""


class Ranking(Generic[K]):
    """The keys with the smallest ranks, as long as every change of a rank is told.

    It keeps some more places than anybody asks for, so most changes leave enough of them.
    """

    def __init__(self, places_kept: int) -> None:
        """Begin without keys; keep at least ``places_kept`` of them, if there are as many."""
        self._kept = places_kept
        self._ranks: dict[K, Rank] = {}
        self._end: Rank | None = None
        """All keys with smaller ranks are here; None: all keys are."""

    @property
    def is_complete(self) -> bool:
        """Whether no key was left out."""
        return self._end is None

    @property
    def last(self) -> float:
        """The largest number in a rank that still counts; a look at it spares many calls."""
        return inf if self._end is None else self._end[0]

    def __len__(self) -> int:
        """Return the number of places that are known."""
        return len(self._ranks)

    def put(self, key: K, rank: Rank) -> None:
        """Set the rank of a key."""
        if self._end is not None and rank >= self._end:
            self._ranks.pop(key, None)
            return
        self._ranks[key] = rank
        if len(self._ranks) >= 2 * self._kept:
            self._shorten()

    def drop(self, key: K) -> None:
        """Remove a key, if it is there."""
        self._ranks.pop(key, None)

    def first(self, count: int) -> list[Rank]:
        """Return the ranks of the first ``count`` places; fewer if no more are known."""
        return nsmallest(count, self._ranks.values())

    def _shorten(self) -> None:
        end = self._end = sorted(self._ranks.values())[self._kept]
        self._ranks = {key: rank for key, rank in self._ranks.items() if rank < end}
