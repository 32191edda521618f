"""The figures of an overview: made from the lock table once, and then kept up to date by events.

Nothing is done for them while nobody asks. An event only says which lock to look at again, so the
figures follow from the table alone, and looking too often does no harm.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, TypeGuard

from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    Forced,
    LeftEvent,
    LockEvent,
    MembersChanged,
    QueuedEvent,
    ReleasedEvent,
)
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.leases import PARTS
from gorilla.domain.state.waiters import EXCLUSIVE
from gorilla.domain.table import TableReader
from gorilla.service.locks.rankings import Ranking
from gorilla.service.long_reads import STEP_LEASES
from gorilla.service.ports import EventSource
from gorilla.service.replication.replica import LockReplica

LISTED_MAX: Final = 100
"""Most places of a ranking that anybody gets."""

PLACES_KEPT: Final = 4_000
"""Places of each ranking that are known at least: enough for many changes."""

_BEGINNING: Final = re.compile(r"[^/:]*[/:]")


def beginning_of(lock: str) -> str:
    """Return the name up to its first ``/`` or ``:``; empty if it has none."""
    found = _BEGINNING.match(lock)
    return "" if found is None else found[0]


class OverviewFigures:
    """The figures of all locks that begin with one of some prefixes.

    Attributes:
        locks_waited_for: Held locks by the number of their waiters, as ``(-waiters, lock)``.
        holds: Holds by their age, as ``(fencing token, lock)``.
        prefixes: Beginnings of names by the number of held locks, as ``(-locks, prefix)``.

    """

    def __init__(self, replica: LockReplica, events: EventSource, scope: tuple[str, ...]) -> None:
        """Prepare; :meth:`step` makes the figures.

        Args:
            replica: The state.
            events: What happens to it, in step with it.
            scope: The prefixes, in order; none contains another.

        """
        self._replica = replica
        self._events = events
        self._scope = scope
        self._begin()

    def _begin(self) -> None:
        self.locks_waited_for = Ranking[str](PLACES_KEPT)
        self.holds = Ranking[int](PLACES_KEPT)
        self.prefixes = Ranking[str](PLACES_KEPT)
        self._more_holders: dict[str, int] = {}
        """For each lock with several holders: their number beyond the first."""
        self._waits: set[int] = set()
        self._number = self._events.last_number
        self._scopes = list(self._scope)
        """Those of the scope whose names have not all been looked at."""
        self._after = ""
        self._part = 0
        self._waiters = self._table.waiters.copy_waiters()
        self._left = [self._look_at_waiters, self._look_at_names]
        """What is left to do at first, the last of it first; each says whether it is done."""
        if self._is_everything:
            self._left.append(self._look_at_parts)

    @property
    def locks(self) -> int:
        """Number of held locks."""
        return sum(map(self._table.count, self._scope))

    @property
    def hold_count(self) -> int:
        """Number of holds."""
        return self.locks + sum(self._more_holders.values())

    @property
    def waiting(self) -> int:
        """Number of requests that wait."""
        return len(self._waits)

    @property
    def _table(self) -> TableReader:
        return self._replica.table

    def step(self) -> bool:
        """Do a little of what is left; return whether the figures are those of this moment."""
        if self._is_lost():
            self._begin()
        events = self._events.after(self._number, STEP_LEASES)
        if events:
            self._follow(events)
            return len(events) < STEP_LEASES and self.is_made and not self._is_lost()
        if self._left and self._left[-1]():
            self._left.pop()
        return self.is_made and not self._is_lost()

    @property
    def is_made(self) -> bool:
        """Whether every lock and every wait has been looked at."""
        return not self._left

    @property
    def _is_everything(self) -> bool:
        return self._scope == ("",)

    def _is_lost(self) -> bool:
        """Return whether events are missing, or too few of the first places are left."""
        if self._events.first_number > self._number + 1:
            return True
        rankings = (self.locks_waited_for, self.holds, self.prefixes)
        return self.is_made and any(
            len(ranking) < LISTED_MAX and not ranking.is_complete for ranking in rankings
        )

    # All at first

    def _look_at_parts(self) -> bool:
        leases: list[Lease] = []
        while self._part < PARTS and len(leases) < 2 * STEP_LEASES:
            leases += self._table.part(self._part)
            self._part += 1
        self._look_at_leases(leases)
        return self._part == PARTS

    def _look_at_names(self) -> bool:
        if not self._scopes:
            return True
        # Names alone take less time.
        most = 4 * STEP_LEASES if self._is_everything else STEP_LEASES
        names = self._table.names(self._scopes[0], self._after, most)
        self._look_at_beginnings(names)
        if not self._is_everything:
            self._look_at_leases(lease for name in names for lease in self._table.holders(name))
        if len(names) < most:
            del self._scopes[0]
            self._after = ""
        else:
            self._after = names[-1]
        return not self._scopes

    def _look_at_beginnings(self, names: Sequence[str]) -> None:
        """Count locks by the beginnings of ``names``, which follow each other in the table."""
        prefix, starts = "", []
        for place, name in enumerate(names):
            if not prefix or not name.startswith(prefix):
                prefix = beginning_of(name)
                starts.append((place, prefix))
        for (start, prefix), (end, _) in pairwise([*starts, (len(names), "")]):
            if start:
                self._rank_beginning(prefix, end - start)
            else:
                # There may be more of them before these names, or outside this part of the scope.
                self._count_locks(prefix)

    def _look_at_leases(self, leases: Iterable[Lease]) -> None:
        last = self.holds.last
        for lease in leases:
            token = lease.fencing_token
            if token <= last:
                self.holds.put(token, (token, lease.lock))
            if lease.slots != EXCLUSIVE:
                self._count_holders(lease.lock)

    def _look_at_waiters(self) -> bool:
        for waiter in self._waiters[-STEP_LEASES:]:
            for lock in filter(self._is_seen, waiter.locks):
                self._find_wait(waiter.ticket)
                self._count_waiters(lock)
        del self._waiters[-STEP_LEASES:]
        return not self._waiters

    # What changes

    def _follow(self, events: Sequence[Event]) -> None:
        changed = dict.fromkeys(event.lock for event in events if self._note(event))
        for lock in changed:
            self._count_holders(lock)
            self._count_waiters(lock)
        for prefix in dict.fromkeys(map(beginning_of, changed)):
            self._count_locks(prefix)
        self._number = events[-1].number

    def _note(self, event: Event) -> TypeGuard[LockEvent]:
        """Note a hold or a wait that began or ended; return whether its lock counts here."""
        if isinstance(event, MembersChanged) or not self._is_seen(event.lock):
            return False
        match event:
            case Acquired():
                self.holds.put(event.fencing_token, (event.fencing_token, event.lock))
                self._find_wait(event.ticket)
            case ReleasedEvent() | Expired() | Forced():
                self.holds.drop(event.fencing_token)
            case QueuedEvent() | LeftEvent():
                self._find_wait(event.ticket)
            case _:
                return False
        return True

    def _is_seen(self, lock: str) -> bool:
        return lock.startswith(self._scope)

    def _find_wait(self, ticket: int) -> None:
        if self._table.waiters.get(ticket) is None:
            self._waits.discard(ticket)
        else:
            self._waits.add(ticket)

    def _count_holders(self, lock: str) -> None:
        holders = len(self._table.holders(lock))
        if holders > 1:
            self._more_holders[lock] = holders - 1
        else:
            self._more_holders.pop(lock, None)

    def _count_waiters(self, lock: str) -> None:
        waiting = len(self._table.waiters.queue(lock))
        if waiting and self._table.holders(lock):
            self.locks_waited_for.put(lock, (-waiting, lock))
        else:
            self.locks_waited_for.drop(lock)

    def _count_locks(self, prefix: str) -> None:
        if not prefix:
            return
        # The scope may be narrower than the beginning of a name.
        is_whole = prefix.startswith(self._scope)
        parts = [prefix] if is_whole else [one for one in self._scope if one.startswith(prefix)]
        self._rank_beginning(prefix, sum(map(self._table.count, parts)))

    def _rank_beginning(self, prefix: str, locks: int) -> None:
        if prefix and locks:
            self.prefixes.put(prefix, (-locks, prefix))
        else:
            self.prefixes.drop(prefix)
