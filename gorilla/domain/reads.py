"""The reads of the lock table, between two entries."""

from collections.abc import Iterable, Sequence
from itertools import islice

from gorilla.domain import held_locks
from gorilla.domain.commands import Policy
from gorilla.domain.deadlocks import WaitGraph
from gorilla.domain.events import Event
from gorilla.domain.outcomes import Lease, Session
from gorilla.domain.waiters import Waiter, Waiters
from gorilla.domain.working_state import WorkingState


class TableReader:
    """The reading half of :class:`~gorilla.domain.table.LockTable`."""

    wall_offset_ms: int
    """Wall time minus cluster time, as last stamped; for display only."""

    def __init__(self, book: WorkingState) -> None:
        """Read from ``book``."""
        self._book = book
        self.access = book.access
        """The access tokens; for reading only."""
        self.usage = book.usage
        """What each identity has; for reading only."""
        self.policy_index = book.policies
        """The policies by prefix; for reading only."""

    @property
    def term(self) -> int:
        """The largest term that stamped an entry."""
        return self._book.term

    @property
    def now_ms(self) -> int:
        """Cluster time of the last entry."""
        return self._book.now_ms

    @property
    def is_new(self) -> bool:
        """Whether no leader has stamped an entry yet, and the state was not restored."""
        return not (self._book.term or self._book.now_ms)

    @property
    def cluster_version(self) -> int:
        """The feature level in use (see ``versions``); it only grows."""
        return self._book.cluster_version

    @property
    def fencing_counter(self) -> int:
        """The largest fencing token ever given."""
        return self._book.fencing_counter

    @property
    def event_counter(self) -> int:
        """The number of the last event."""
        return self._book.event_counter

    @property
    def hold_until_ms(self) -> int:
        """Cluster time before which no new grant is made after a restore."""
        return self._book.hold_until_ms

    @property
    def held(self) -> int:
        """Number of leases."""
        return self._book.records.held

    @property
    def waiters(self) -> Waiters:
        """All waiters; for reading only."""
        return self._book.waiters

    @property
    def graph(self) -> WaitGraph:
        """The graph of holders and waiters, for searches."""
        return self._book.graph

    @property
    def session_count(self) -> int:
        """Number of open sessions."""
        return len(self._book.sessions)

    @property
    def key_count(self) -> int:
        """Number of idempotency keys that are remembered."""
        return len(self._book.keys)

    @property
    def gap_count(self) -> int:
        """Number of gaps that run."""
        return len(self._book.gaps)

    @property
    def members(self) -> tuple[str, ...]:
        """Names of the members as they were recorded last, in order."""
        return self._book.members

    @property
    def recent_events(self) -> Sequence[Event]:
        """The latest events, the oldest first; at most ``Bounds.events``."""
        return self._book.recent_events

    @property
    def policies(self) -> list[Policy]:
        """The policies in order of their prefixes."""
        return list(self._book.policies)

    def policy_of(self, lock: str) -> Policy:
        """Return the policy that applies to ``lock``; if none does, an empty one without prefix."""
        return self._book.policies.of(lock)

    def lease(self, lock: str) -> Lease | None:
        """Return the lease of ``lock`` that was granted first, or None when it is free."""
        holders = self._book.records.holders(lock)
        return holders[0] if holders else None

    def holders(self, lock: str) -> tuple[Lease, ...]:
        """Return the leases of ``lock`` in order of their grants."""
        return self._book.records.holders(lock)

    def most_holders(self, lock: str) -> int:
        """Return the most holders that ``lock`` may have, whatever they ask for."""
        return self._book.holders_max(lock)

    def ends_ms(self, lease: Lease) -> int:
        """Return the cluster time at which a lease ends, by itself or with its session."""
        return self._book.ends_ms(lease)

    def cooling_until_ms(self, lock: str) -> int:
        """Return the cluster time before which ``lock`` is not granted again; 0: none."""
        return self._book.gaps.until_ms(lock)

    def find(self, lock: str, secret: str) -> Lease | None:
        """Return the lease of ``lock`` that ``secret`` proves, or None."""
        return held_locks.find(self._book, lock, secret)

    def group(self, secret: str) -> list[Lease]:
        """Return the leases of the group with this secret, in order of their tokens."""
        return self._book.grouped(secret)

    def session(self, session_id: str) -> Session | None:
        """Return the session that ``session_id`` proves, or None."""
        return self._book.sessions.get(session_id)

    def first_sessions(self, count: int) -> list[tuple[Session, int]]:
        """Return the first ``count`` sessions, each with the number of its leases."""
        sessions = self._book.sessions
        return [(one, sessions.lease_count(one.number)) for one in sessions.first(count)]

    def session_locks(self, session: Session) -> list[str]:
        """Return the names of the locks that a session holds."""
        return [lock for _, lock in self._book.sessions.leases(session.number)]

    def session_leases(self, session: Session) -> list[Lease]:
        """Return the leases of a session, in order of their grants."""
        found = []
        for token, lock in self._book.sessions.leases(session.number):
            found += [lease for lease in self.holders(lock) if lease.fencing_token == token]
        return found

    def wait(self, ticket: int, secret: str) -> Waiter | None:
        """Return the waiter with this ticket and secret, or None."""
        waiter = self._book.waiters.get(ticket)
        return None if waiter is None or waiter.secret != secret else waiter

    def has_turn(self, waiter: Waiter) -> bool:
        """Return whether a claim of ``waiter`` would be granted: no new policy prevents it."""
        return bool(waiter.claim_by_ms) and self._book.is_next(waiter)

    def leases(self, prefix: str = "", after: str = "", limit: int = 100) -> list[Lease]:
        """Return up to ``limit`` leases in order of lock names.

        Args:
            prefix: The beginning of the lock's name.
            after: Only locks whose name comes after this one (the last of the page before).
            limit: The most leases, except that the last lock's leases are always complete.

        """
        return _whole_locks(self._book.records.leases(prefix, after), max(0, limit))

    def names(self, prefix: str = "", after: str = "", limit: int = 100) -> list[str]:
        """Return the names of up to ``limit`` held locks in order; arguments as in :meth:`leases`.

        This is many times faster than :meth:`leases`, which has to find each record.
        """
        return list(islice(self._book.records.names(prefix, after), limit))

    def part(self, number: int) -> list[Lease]:
        """Return the leases of a part of the table, 0 to ``lock_records.PARTS`` - 1.

        Part by part, in no particular order, is the fastest way through all leases. A lock is in
        the same part for as long as the process lives, also of a state that replaces this one.
        """
        return self._book.records.part(number)

    def count(self, prefix: str = "") -> int:
        """Return how many held locks start with ``prefix``, without going through them."""
        return self._book.records.count(prefix)

    def largest_fencing_token(self, lock: str) -> int | None:
        """Return the largest number ever granted for ``lock``; None when it isn't remembered."""
        return self._book.records.largest_fencing_token(lock)


def _whole_locks(leases: Iterable[Lease], limit: int) -> list[Lease]:
    """Return ``limit`` leases, and the rest of those of the last lock."""
    remaining = iter(leases)
    page = list(islice(remaining, limit))
    for lease in remaining:
        if not page or lease.lock != page[-1].lock:
            break
        page.append(lease)
    return page
