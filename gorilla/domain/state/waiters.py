"""The queues of the locks: strictly first come, first served on every lock.

A wait for several locks is in each of their queues under one ticket, and all queues are ordered by
ticket. So the oldest wait is first in each of its queues, and waits for several locks never block
each other permanently. A scheduled job that lets an earlier due time go first queues again, under a
new ticket.

A wait for any one of several locks is queued in the same way. Its turn reserves only one of them:
in the other queues it then retains its place, but blocks nobody
(docs/adr/0029-any-free-lock-and-outer-holds.md).
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final, TypeVar

from gorilla.domain.outcomes import Lease
from gorilla.domain.state.capacity import Capacity
from gorilla.domain.structs import ReplicatedStruct


class QueuePositionIndex:
    """An index of one queue's tickets, overall and by owner, for finding positions quickly.

    It is built on the first query and maintained from then on. It is not part of the state.
    """

    __slots__ = ("_of_holder", "_tickets")

    def __init__(self, queue: Iterable[tuple[int, str]]) -> None:
        self._tickets: list[int] = []
        self._of_holder: dict[str, dict[int, None]] = {}
        for ticket, holder in queue:
            self.add(ticket, holder)

    def add(self, ticket: int, holder: str) -> None:
        """Add a ticket at the end."""
        self._tickets.append(ticket)
        self._of_holder.setdefault(holder, {})[ticket] = None

    def remove(self, ticket: int, holder: str) -> None:
        del self._tickets[bisect_left(self._tickets, ticket)]
        own = self._of_holder[holder]
        del own[ticket]
        if not own:
            del self._of_holder[holder]

    def count_ahead(self, ticket: int) -> int:
        """Return the number of tickets ahead of ``ticket``, which may itself have been removed."""
        return bisect_left(self._tickets, ticket)

    def first_for_holder(self, holder: str) -> int | None:
        """Return the first ticket of an owner, or None if the owner is not queued."""
        own = self._of_holder.get(holder)
        return None if own is None else next(iter(own))


K = TypeVar("K")
V = TypeVar("V")

UNINDEXED_QUEUE_LENGTH_MAX: Final = 64
"""Longest queue that is scanned to find a position; longer queues get an index."""

Party = tuple[str, int]
"""A holder or waiter, as its owner and session number (0 for no session). Two sessions of one owner
are two parties."""


class Waiter(ReplicatedStruct, frozen=True):
    """A queued acquire request. Immutable."""

    ticket: int
    """Number of the wait; smaller ones come first."""
    origin: str
    """The node process that serves the caller."""
    locks: tuple[str, ...]
    holder: str
    session: int
    """Number of the waiter's session, or 0 if it has no session."""
    secret: str
    slots: int
    ttl_ms: int
    metadata: bytes
    reason: str
    is_group: bool
    """Whether the request is for a group (possibly of one lock); otherwise it is for any one
    lock."""
    since_ms: int
    since_wall_ms: int
    until_ms: int
    """Cluster time at which the wait times out."""
    claim_by_ms: int = 0
    """Cluster time by which the waiter must claim its turn, or 0 if its turn has not come."""
    key: str = ""
    """The idempotency key of the request, or empty if it has none."""
    fingerprint: bytes = b""
    # The following fields were added in cluster version 3.
    turn_at: str = ""
    """In a wait for any one of several locks: the lock that is reserved for the waiter's turn."""
    outer: tuple[tuple[str, int], ...] = ()
    """Lock and fencing token of each enclosing hold; these can't be released before the wait
    ends."""
    once_for: str = ""
    """The label that identifies the request's work, or empty if it has none."""
    # The following fields were added in cluster version 4; see ``RunInProgress``.
    period_s: int = 0
    due_wall_ms: int = 0
    # The following fields were added in cluster version 5; see ``StartTerms``.
    attempts: int = 0
    overdue_wall_ms: int = 0
    overdue_ms: int = 0
    """The cluster time that corresponded to ``overdue_wall_ms`` when the request arrived."""
    machine: str = ""
    """The machine that a job's start named, from cluster version 6 on."""

    @property
    def is_any(self) -> bool:
        """Whether the request is for any one of several locks."""
        return not self.is_group and len(self.locks) > 1

    def competes_for(self, lock: str) -> bool:
        """Return whether the waiter competes for ``lock``, i.e. has no other lock reserved."""
        return not self.turn_at or self.turn_at == lock

    @property
    def party(self) -> Party:
        """The owner and session that wait."""
        return (self.holder, self.session)

    @property
    def due_ms(self) -> int:
        """Cluster time at which the wait, or its turn, expires."""
        return self.claim_by_ms or self.until_ms


_NO_QUEUE: Final[Mapping[int, Waiter]] = MappingProxyType({})


class WaitQueues:
    """All waiters by ticket, with indexes by lock, party, session, origin and outer hold."""

    def __init__(self, waiters: Iterable[Waiter] = ()) -> None:
        """Index ``waiters``, which must be sorted by ticket."""
        self._waiters: dict[int, Waiter] = {}
        self.queues: dict[str, dict[int, Waiter]] = {}
        """The locks that have waiters, each with its queue; for reading only."""
        self.multi_lock_count = 0
        """The number of waits for several locks; for reading only."""
        self._of_party: dict[Party, dict[int, None]] = {}
        self._of_session: dict[int, dict[int, None]] = {}
        self._of_origin: dict[str, dict[int, None]] = {}
        self._inside: dict[int, dict[int, None]] = {}
        self._places: dict[str, QueuePositionIndex] = {}
        """Position indexes of the long queues that have been queried."""
        self._ahead: dict[Party, int] = {}
        """For each party: the number of its queue positions that have another waiter behind
        them."""
        for waiter in waiters:
            self.add(waiter)

    def __len__(self) -> int:
        return len(self._waiters)

    def get(self, ticket: int) -> Waiter | None:
        return self._waiters.get(ticket)

    def requested_locks(self, ticket: int) -> tuple[str, ...]:
        return self._waiters[ticket].locks

    def queue(self, lock: str) -> Mapping[int, Waiter]:
        """Return the waiters of ``lock`` by ticket, in queue order."""
        return self.queues.get(lock, _NO_QUEUE)

    def queued_locks(self, prefix: str = "") -> list[str]:
        """Return the locks with waiters whose names start with ``prefix``, in order."""
        return sorted(lock for lock in self.queues if lock.startswith(prefix))

    def prefix_waits(self, prefix: str) -> list[Waiter]:
        """Return the waits for any lock whose name starts with ``prefix``, in ticket order."""
        tickets: set[int] = set()
        for lock in self.queued_locks(prefix):
            tickets.update(self.queues[lock])
        return [self._waiters[ticket] for ticket in sorted(tickets)]

    def party_waits(self, party: Party) -> list[Waiter]:
        """Return the waits of ``party``, in ticket order."""
        return list(self.iter_party_waits(party))

    def iter_party_waits(self, party: Party) -> Iterator[Waiter]:
        """Yield the waits of ``party``, the oldest first."""
        return (self._waiters[ticket] for ticket in self._of_party.get(party, ()))

    def iter_party_waits_reversed(self, party: Party) -> Iterator[Waiter]:
        """Yield the waits of ``party``, the latest first."""
        return (self._waiters[ticket] for ticket in reversed(self._of_party.get(party, {})))

    def party_waits_at(self, party: Party, locks: Iterable[str]) -> list[Waiter]:
        """Return the waits of ``party`` for any of ``locks``, in ticket order."""
        tickets, wanted = self._of_party.get(party), set(locks)
        if tickets is None:
            return []
        if len(tickets) <= sum(len(self.queue(lock)) for lock in wanted):
            waits = self.iter_party_waits(party)
            return [waiter for waiter in waits if not wanted.isdisjoint(waiter.locks)]
        found = {ticket for lock in wanted for ticket in self.queue(lock) if ticket in tickets}
        return [self._waiters[ticket] for ticket in sorted(found)]

    def session_waits(self, session_number: int) -> list[Waiter]:
        """Return the waits in a session, of all holder instances, in ticket order."""
        return [self._waiters[ticket] for ticket in self._of_session.get(session_number, ())]

    def origin_waits(self, origin: str, count_max: int | None = None) -> list[Waiter]:
        """Return the waiters of a node process in ticket order, or the first ``count_max``."""
        tickets = sorted(self._of_origin.get(origin, ()))[:count_max]
        return [self._waiters[ticket] for ticket in tickets]

    def waits_nested_in(self, lease: Lease) -> list[Waiter]:
        """Return the waits that declare ``lease`` as an outer hold, in ticket order."""
        return [self._waiters[ticket] for ticket in self._inside.get(lease.fencing_token, ())]

    def origins(self) -> list[str]:
        """Return the node processes with waiting callers, in order of their names.

        The index itself is in arrival order, which is lost when a snapshot is loaded.
        """
        return sorted(self._of_origin)

    def add(self, waiter: Waiter) -> None:
        """Add ``waiter`` at the end of its queues."""
        ticket = waiter.ticket
        self._waiters[ticket] = waiter
        self.multi_lock_count += waiter.locks[1:] != ()
        for lock in waiter.locks:
            queue = self.queues.setdefault(lock, {})
            if queue:
                self._adjust_count_with_waiters_behind(self.last_in_queue(lock), 1)
            queue[ticket] = waiter
            if lock in self._places:
                self._places[lock].add(ticket, waiter.holder)
        self._of_party.setdefault(waiter.party, {})[ticket] = None
        if waiter.session:
            self._of_session.setdefault(waiter.session, {})[ticket] = None
        self._of_origin.setdefault(waiter.origin, {})[ticket] = None
        for _, token in waiter.outer:
            self._inside.setdefault(token, {})[ticket] = None

    def replace(self, waiter: Waiter) -> None:
        """Replace the waiter with the same ticket, party and locks; no outer hold may be added."""
        ticket = waiter.ticket
        old = self._waiters[ticket]
        self._waiters[ticket] = waiter
        for lock in waiter.locks:
            self.queues[lock][ticket] = waiter
        for hold in old.outer:
            if hold not in waiter.outer:
                _remove_from_index(self._inside, hold[1], ticket)
        if waiter.origin != old.origin:
            _remove_from_index(self._of_origin, old.origin, ticket)
            self._of_origin.setdefault(waiter.origin, {})[ticket] = None

    def remove(self, waiter: Waiter) -> None:
        """Remove ``waiter`` from all of its queues."""
        ticket = waiter.ticket
        del self._waiters[ticket]
        self.multi_lock_count -= waiter.locks[1:] != ()
        for lock in waiter.locks:
            was_last = self.last_in_queue(lock).ticket == ticket
            _remove_from_index(self.queues, lock, ticket)
            if lock in self._places:
                self._places[lock].remove(ticket, waiter.holder)
                if lock not in self.queues:
                    del self._places[lock]
            if not was_last:
                self._adjust_count_with_waiters_behind(waiter, -1)
            elif lock in self.queues:
                self._adjust_count_with_waiters_behind(self.last_in_queue(lock), -1)
        _remove_from_index(self._of_party, waiter.party, ticket)
        if waiter.session:
            _remove_from_index(self._of_session, waiter.session, ticket)
        _remove_from_index(self._of_origin, waiter.origin, ticket)
        for _, token in waiter.outer:
            _remove_from_index(self._inside, token, ticket)

    def has_waiter_behind(self, party: Party) -> bool:
        """Return whether anybody is behind ``party`` in any queue."""
        return party in self._ahead

    def last_in_queue(self, lock: str) -> Waiter:
        """Return the last waiter of ``lock``, which must have one."""
        queue = self.queues[lock]
        return queue[next(reversed(queue))]

    def _adjust_count_with_waiters_behind(self, waiter: Waiter, delta: int) -> None:
        party = waiter.party
        count = self._ahead.get(party, 0) + delta
        if count:
            self._ahead[party] = count
        else:
            del self._ahead[party]

    def position(self, lock: str, ticket: int) -> int:
        """Return the position of ``ticket`` in the queue of ``lock``, starting at 1."""
        queue = self.queue(lock)
        if len(queue) > UNINDEXED_QUEUE_LENGTH_MAX:
            return 1 + self._get_position_index(lock).count_ahead(ticket)
        return 1 + sum(1 for each in queue if each < ticket)

    def overall_position(self, ticket: int, locks: Iterable[str], *, is_group: bool) -> int:
        """Return a wait's queue position: the worst for a group, the best for an any-of wait."""
        positions = [self.position(lock, ticket) for lock in locks]
        return max(positions) if is_group else min(positions)

    def first_for_holder(self, lock: str, holder: str) -> Waiter | None:
        """Return the first wait of an owner in the queue of ``lock``, in any session."""
        queue = self.queue(lock)
        if len(queue) > UNINDEXED_QUEUE_LENGTH_MAX:
            ticket = self._get_position_index(lock).first_for_holder(holder)
            return None if ticket is None else queue[ticket]
        return next((waiter for waiter in queue.values() if waiter.holder == holder), None)

    def _get_position_index(self, lock: str) -> QueuePositionIndex:
        places = self._places.get(lock)
        if places is None:
            queue = self.queues[lock].items()
            places = QueuePositionIndex((ticket, waiter.holder) for ticket, waiter in queue)
            self._places[lock] = places
        return places

    def copy_waiters(self) -> list[Waiter]:
        """Return a copy of the waiters, sorted by ticket."""
        return list(self._waiters.values())


def _remove_from_index(index: dict[K, dict[int, V]], key: K, ticket: int) -> None:
    """Remove ``ticket`` from an index, which keeps no empty entries."""
    entry = index[key]
    del entry[ticket]
    if not entry:
        del index[key]


def unblocked_waiters(
    lock: str, holders: tuple[Lease, ...], queue: Mapping[int, Waiter], capacity: Capacity
) -> Iterator[Waiter]:
    """Yield the waiters of a lock that no holder and no earlier waiter blocks."""
    before, most = len(holders), capacity.allowed_by_holders(holders)
    for waiter in queue.values():
        if before >= most:
            return
        if waiter.turn_at and not waiter.competes_for(lock):  # the first test saves a call
            continue
        allowed = capacity.allowed_by(waiter.slots)
        if allowed < most:  # noqa: PLR1730  min() would cost every handover a call
            most = allowed
        if before < most:
            yield waiter
        before += 1
