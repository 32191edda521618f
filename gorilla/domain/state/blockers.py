"""Finds the blockers of a wait, and what they wait for in turn, for events and explanations."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from gorilla.domain.commands import EXCLUSIVE, SHARED
from gorilla.domain.events import WaitLink, make_link
from gorilla.domain.holders import HOLDER_PART_SEPARATOR, owner_of
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.deadlocks import WaitGraph
from gorilla.domain.state.waiters import Party, Waiter

CHAIN_LINKS_MAX: Final = 10
"""Maximum number of links in a chain of blockers."""

WAITERS_EXAMINED_MAX: Final = 256
"""Maximum number of waiters examined for one lock, and of locks examined for one link."""

WAITERS_PER_LINK_MAX: Final = 4 * WAITERS_EXAMINED_MAX
"""Maximum number of waiters examined for one link; the chain ends if none of them is a blocker."""

_GET_TICKET: Final = attrgetter("ticket")

Blocker = tuple[Party, bool]
"""A party (owner and session) that blocks a wait, and whether it holds the lock."""


def find_blocker_chain(graph: WaitGraph, party: Party, lock: str) -> tuple[WaitLink, ...]:
    """Return the chain of blockers that starts at the first blocked wait of ``party``.

    If the party holds ``lock``, the waits inside that hold count as its own. If the chain closes a
    cycle, it ends with the link that does.
    """
    links: list[WaitLink] = []
    seen = {party}
    while len(links) < CHAIN_LINKS_MAX:
        step = _first_blocker(graph, party, lock)
        if step is None:
            break
        party, link = step
        lock = link.lock
        links.append(link)
        if party in seen:
            break
        seen.add(party)
    return tuple(links)


class BlockerFinder:
    """Finds the blockers of one wait. Identical queues, as in a pool, are examined only once."""

    def __init__(self, graph: WaitGraph, waiter: Waiter, owners_max: int) -> None:
        self._graph, self._waiter, self._owners_max = graph, waiter, owners_max
        self._front: list[Waiter] | None = None
        """The front of the queue that was examined last."""
        self._turns: set[str] = set()
        """The locks that are reserved for waiters in the last examined queue whose turn has
        come."""
        self._ahead: list[Waiter] = []
        self._slots_in_line: set[int] = set()
        """The distinct slots of the wait and of the waiters ahead of it."""
        self._owners: dict[bool, dict[str, Blocker]] = {}
        """The first blocker of each owner in the last examined queue: among all waiters (key True),
        and among exclusive waiters (key False)."""
        self._chains: dict[tuple[Party, str], tuple[WaitLink, ...]] = {}

    def find_at_lock(self, lock: str) -> dict[str, Blocker]:
        """Return the first blockers at ``lock`` by owner, the holders first.

        There are no blockers if the lock has room: for a shared request among shared holders, or
        for a counted lock below its limit. So a holder or earlier waiter does not always block
        later waiters.
        """
        self._cache_waiters_ahead(lock)
        holders, capacity = self._graph.holders(lock), self._graph.capacity(lock)
        before = len(holders) + len(self._ahead)
        holders_leave_room = before < capacity.allowed_by_holders(holders)
        if holders_leave_room and before < min(map(capacity.allowed_by, self._slots_in_line)):
            return {}
        includes_shared = self._waiter.slots != SHARED or before >= capacity.holders_max
        if includes_shared not in self._owners:
            self._owners[includes_shared] = self._first_blocker_per_owner(
                self._ahead, includes_shared=includes_shared
            )
        holding = self._first_blocker_per_owner(holders, includes_shared=includes_shared)
        # Holders come first, and take precedence over waiters of the same owner.
        found = holding | self._owners[includes_shared] | holding
        return {owner: found[owner] for owner in [*found][: self._owners_max]}

    def chain_from(self, blocker: Party, lock: str) -> tuple[WaitLink, ...]:
        """Return the chain of blockers from ``blocker``, cached across the waiter's locks."""
        graph = self._graph
        if not self._waiter.locks[1:]:
            return find_blocker_chain(graph, blocker, lock)
        key = (
            blocker,
            lock if any(map(graph.waiters.waits_nested_in, graph.holders(lock))) else "",
        )
        if key not in self._chains:
            self._chains[key] = find_blocker_chain(graph, blocker, lock)
        return self._chains[key]

    def _cache_waiters_ahead(self, lock: str) -> None:
        front = [*islice(self._graph.waiters.queue(lock).values(), WAITERS_EXAMINED_MAX)]
        if front == self._front and lock not in self._turns:
            return
        earlier = front[: bisect_left(front, self._waiter.ticket, key=_GET_TICKET)]
        self._turns = {other.turn_at for other in earlier}
        # A waiter whose turn has come at this lock blocks nobody in its other queues.
        self._front = None if lock in self._turns else front
        self._ahead = [other for other in earlier if not other.turn_at or other.turn_at == lock]
        self._slots_in_line = {self._waiter.slots} | {other.slots for other in self._ahead}
        self._owners = {}

    def _first_blocker_per_owner(
        self, holders_or_waiters: Iterable[Lease | Waiter], *, includes_shared: bool
    ) -> dict[str, Blocker]:
        """Return one blocker per owner, up to the limit; optionally only exclusive blockers."""
        found: dict[str, Blocker] = {}
        room = self._owners_max
        for one in holders_or_waiters:
            owner = owner_of(one.holder) if HOLDER_PART_SEPARATOR in one.holder else one.holder
            if owner not in found and (includes_shared or one.slots == EXCLUSIVE):
                found[owner], room = ((one.holder, one.session), type(one) is Lease), room - 1
                if not room:
                    break
        return found


def _waits_blocking_release(graph: WaitGraph, party: Party, lock: str) -> Iterator[Waiter]:
    """Yield the waits of ``party``, and the waits nested inside its hold of ``lock``."""
    yield from graph.waiters.iter_party_waits(party)
    for lease in graph.holders(lock):
        if (lease.holder, lease.session) == party:
            yield from graph.waiters.waits_nested_in(lease)


def _first_blocker(graph: WaitGraph, party: Party, held_lock: str) -> tuple[Party, WaitLink] | None:
    waits = _waits_blocking_release(graph, party, held_lock)
    wanted = (
        (waiter, lock) for waiter in waits for lock in waiter.locks if waiter.competes_for(lock)
    )
    looked_at = 0
    for waiter, lock in islice(wanted, WAITERS_EXAMINED_MAX):
        for blocker, holds in BlockerFinder(graph, waiter, 1).find_at_lock(lock).values():
            return blocker, make_link(party[0], lock, blocker[0], holds=holds)
        looked_at += min(WAITERS_EXAMINED_MAX, len(graph.waiters.queue(lock)))
        if looked_at >= WAITERS_PER_LINK_MAX:
            return None
    return None
