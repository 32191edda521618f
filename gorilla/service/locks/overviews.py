"""The overview of the held locks, and the search for some of them.

Both answer from the node's own state, so they also work without a majority.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.domain.outcomes import Lease
from gorilla.service.access.permissions import within
from gorilla.service.errors import OverloadedError
from gorilla.service.locks.overview_figures import OverviewFigures
from gorilla.service.locks.rankings import Rank
from gorilla.service.locks.reads import LeaseView, LockReader
from gorilla.service.locks.search import LockSearch
from gorilla.service.long_reads import LongReads
from gorilla.service.ports import EventSource
from gorilla.service.replication.moments import ReadPoints
from gorilla.service.time import EventLoop
from gorilla.wire.names import spellings

SCOPES_KEPT: Final = 32
"""Most sets of prefixes whose figures are kept: each caller with other rights has its own."""

LISTED_DEFAULT: Final = 20

LOOK_S_MAX: Final = 5.0
"""Time limit for a look at all locks (seconds)."""


class Overview(msgspec.Struct, frozen=True, kw_only=True):
    """The held locks in figures, and the most remarkable of them."""

    locks: int
    holds: int
    """At least as many: a shared or counted lock has several."""
    waiting: int
    """Number of requests that wait; one for several locks counts once."""
    as_of_wall_ms: int
    most_waited: tuple[LeaseView, ...]
    """For each lock, the hold that was granted first."""
    held_longest: tuple[LeaseView, ...]
    prefixes: tuple[tuple[str, int], ...]
    """Beginnings of names, and how many held locks have each."""


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a search."""

    leases: tuple[LeaseView, ...]
    """In order of lock names."""
    is_complete: bool
    """Whether these are all."""


class OverviewService:
    """Overviews and searches of one node."""

    def __init__(
        self, locks: LockReader, moments: ReadPoints, events: EventSource, loop: EventLoop
    ) -> None:
        """Read from the state of ``locks``, to which ``events`` happen."""
        self._locks = locks
        self._moments = moments
        self._events = events
        self._loop = loop
        self._reads = LongReads(loop)
        self._figures: OrderedDict[tuple[str, ...], OverviewFigures] = OrderedDict()

    async def overview(
        self, *, prefix: str = "", limit: int = LISTED_DEFAULT, seen: tuple[str, ...] | None = None
    ) -> Overview:
        """Return the overview of the locks that start with ``prefix``.

        The first one after a long time goes through all of these locks.

        Args:
            prefix: Of the locks' names.
            limit: Largest length of each list.
            seen: As in :meth:`LockReader.list`.

        Raises:
            StartingError: This node has no state yet.
            OverloadedError: It did not get through all locks in time; it goes on from there with
                the next call.

        """
        figures = self._figures_of(_scope(prefix, seen))
        until_s = self._loop.time() + LOOK_S_MAX
        await self._reads.finish(lambda: figures.step() or self._loop.time() >= until_s)
        if not figures.is_made:
            raise OverloadedError("this node is still counting its locks for the overview")
        now_ms, age_ms = await self._moments.moment(stale=True)
        table = self._locks.replica.table
        waited_for = (table.holders(lock) for _, lock in figures.locks_waited_for.first(limit))
        oldest = (self._hold(rank) for rank in figures.holds.first(limit))
        return Overview(
            locks=figures.locks,
            holds=figures.hold_count,
            waiting=figures.waiting,
            as_of_wall_ms=now_ms + table.wall_offset_ms - (age_ms or 0),
            most_waited=tuple(self._locks.listed(held[0], now_ms) for held in waited_for if held),
            held_longest=tuple(self._locks.listed(lease, now_ms) for lease in oldest if lease),
            prefixes=tuple((name, -count) for count, name in figures.prefixes.first(limit)),
        )

    async def search(
        self,
        text: str,
        *,
        limit: int = 100,
        seen: tuple[str, ...] | None = None,
        is_gone: Callable[[], bool] = lambda: False,
    ) -> Found:
        """Return the holds whose lock, owner or reason contains ``text``, in whatever case.

        The same goes for the owners and reasons of those who wait for the lock.

        Args:
            text: The text.
            limit: The most holds to return.
            seen: As in :meth:`LockReader.list`.
            is_gone: Whether the caller has gone; the search then ends.

        Raises:
            StartingError: This node has no state yet.

        """
        search = LockSearch(self._locks.replica, text, limit, _scope("", seen))
        until_s = self._loop.time() + LOOK_S_MAX
        await self._reads.finish(lambda: search.step() or is_gone() or self._loop.time() >= until_s)
        now_ms, _ = await self._moments.moment(stale=True)
        return Found(
            leases=tuple(self._locks.listed(lease, now_ms) for lease in search.found),
            is_complete=search.is_complete,
        )

    def _figures_of(self, scope: tuple[str, ...]) -> OverviewFigures:
        figures = self._figures.pop(scope, None)
        if figures is None:
            figures = OverviewFigures(self._locks.replica, self._events, scope)
        self._figures[scope] = figures
        if len(self._figures) > SCOPES_KEPT:
            self._figures.popitem(last=False)
        return figures

    def _hold(self, rank: Rank) -> Lease | None:
        token, lock = rank
        holders = self._locks.replica.table.holders(lock)
        return next((lease for lease in holders if lease.fencing_token == token), None)


def _scope(prefix: str, seen: tuple[str, ...] | None) -> tuple[str, ...]:
    return tuple(within(sorted(spellings(prefix)), seen))
