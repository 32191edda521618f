"""A search through all held locks and their queues, in steps."""

from gorilla.domain.holders import SEPARATOR, owner_of
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.waiters import Waiter
from gorilla.service.long_reads import STEP_LEASES
from gorilla.service.replication.replica import LockReplica
from gorilla.wire.names import composed


class LockSearch:
    """The holds whose lock, owner or reason contains a text, in order of lock names.

    A lock for which somebody waits whose owner or reason contains the text is found, too.

    Attributes:
        is_complete: Whether all of them were found.

    """

    def __init__(self, replica: LockReplica, text: str, limit: int, scope: tuple[str, ...]) -> None:
        """Prepare; :meth:`step` searches.

        Args:
            replica: The state.
            text: The text, without line breaks; case makes no difference.
            limit: The most holds to find.
            scope: The prefixes of the locks to search, in order; none contains another.

        """
        self._replica = replica
        self._text = _folded(text)
        self._limit = limit
        self._scope = scope
        self._parts = list(scope)
        self._after = ""
        self._waiters: list[Waiter] | None = None
        """Those that have not been looked at; None: the holds come first."""
        self._found: dict[int, Lease] = {}
        """By fencing token."""
        self.is_complete = False

    def step(self) -> bool:
        """Look at some more locks or waits; return whether the search is over."""
        if self._parts:
            self._look_at_holds()
        elif self._waiters is None:
            self._waiters = self._replica.table.waiters.copy_waiters()
        else:
            self._look_at_waiters(self._waiters)
        self.is_complete = self._waiters == [] and len(self._found) <= self._limit
        return self.is_complete or len(self._found) > self._limit

    @property
    def found(self) -> list[Lease]:
        """The holds that were found and have not ended since, as they are now."""
        table = self._replica.table
        tokens = dict.fromkeys([*self._found][: self._limit])
        locks = sorted({self._found[token].lock for token in tokens})
        holders = (lease for lock in locks for lease in table.holders(lock))
        return [lease for lease in holders if lease.fencing_token in tokens]

    def _look_at_holds(self) -> None:
        leases = self._replica.table.leases(self._parts[0], self._after, STEP_LEASES)
        sought = [lease for lease in leases if self._is_sought(lease, lease.lock)]
        self._found |= {lease.fencing_token: lease for lease in sought}
        if len(leases) < STEP_LEASES:
            del self._parts[0]
            self._after = ""
        else:
            self._after = leases[-1].lock

    def _look_at_waiters(self, waiters: list[Waiter]) -> None:
        for waiter in filter(self._is_sought, waiters[-STEP_LEASES:]):
            seen = [lock for lock in waiter.locks if lock.startswith(self._scope)]
            first = (self._replica.table.lease(lock) for lock in seen)
            self._found |= {lease.fencing_token: lease for lease in first if lease is not None}
        del waiters[-STEP_LEASES:]

    def _is_sought(self, one: Lease | Waiter, lock: str = "") -> bool:
        owner = owner_of(one.holder) if SEPARATOR in one.holder else one.holder
        return self._text in _folded(f"{lock}\n{owner}\n{one.reason}")


def _folded(text: str) -> str:
    return composed(text).casefold()
