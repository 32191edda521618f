"""The search for deadlocks: waits that never end, as everybody in their way waits for them.

It reduces the wait graph, as Holt described it for reusable resources (Some deadlock properties of
computer systems, 1972). A party that waits for nothing will release all it has some day. Whoever
can then be served will do the same, and so on. The parties that are left wait for each other for
ever. This is exact for exclusive, shared and counted locks, and for several at once. A search for a
plain cycle is not: if one of three holders waits, that blocks nobody for good.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Final

import msgspec

from gorilla.domain.commands import SHARED
from gorilla.domain.events import Link, link_of
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.waiters import EXCLUSIVE, Party, Waiter, Waiters, is_blocked

Holders = Callable[[str], tuple[Lease, ...]]
"""The leases of a lock."""

Most = Callable[[str], int]
"""The most holders that a lock may have, whatever they ask for."""

_HOLDS: Final = 0
"""The ticket of a holder in a line: smaller than that of any waiter."""


class SearchTooLargeError(Exception):
    """The search needs more steps than its bound allows."""


class Steps:
    """The steps that a search has left: one for each waiter or holder examined."""

    __slots__ = ("left",)

    def __init__(self, left: int) -> None:
        self.left = left

    def take(self, places: int = 1) -> None:
        """Use up steps, one for each place in a line.

        Raises:
            SearchTooLargeError: Fewer steps were left.

        """
        self.left -= places
        if self.left < 0:
            raise SearchTooLargeError


class WaitGraph(msgspec.Struct, frozen=True):
    """The graph of holders and waiters, as the search sees it."""

    waiters: Waiters
    holders: Holders
    most: Most

    def cycle(self, party: Party, steps: Steps) -> tuple[Link, ...] | None:
        """Return a cycle through ``party`` if one of its waits can never end, or else None.

        Args:
            party: The party that just began to wait; before its last wait there was no deadlock.
            steps: The steps that the search may take.

        Raises:
            SearchTooLargeError: The steps were not enough.

        """
        return _Search(self, steps).cycle(party)


class _Search:
    def __init__(self, graph: WaitGraph, steps: Steps) -> None:
        self._graph = graph
        self._step = steps.take
        self._waits: dict[Party, list[Waiter]] = {}
        """The waits of all parties within reach."""
        self._touching: dict[Party, dict[str, None]] = {}
        """Locks that a party holds or queues for, of those within reach."""
        self._lines: dict[str, list[_QueuePlace]] = {}
        self._looked: dict[tuple[str, bool], int] = {}
        """Progress in each line: for waits blocked by everybody in it, and for those blocked by
        exclusive ones."""

    def cycle(self, start: Party) -> tuple[Link, ...] | None:
        stuck = self._reduced(self._within_reach(start))
        return self._shortest(start, stuck) if start in stuck else None

    def _within_reach(self, start: Party) -> dict[str, None]:
        """Collect all parties that ``start`` waits for, directly or not; return their locks."""
        locks: dict[str, None] = {}
        unseen = deque([start])
        self._waits[start] = self._graph.waiters.of_party(start)
        while unseen:
            for waiter in self._waits[unseen.popleft()]:
                for lock in waiter.locks:
                    if lock in locks:
                        continue
                    locks[lock] = None
                    for party in self._parties_at(lock):
                        self._touching.setdefault(party, {})[lock] = None
                        if party in self._waits:
                            continue
                        waits = self._graph.waiters.of_party(party)
                        if waits:
                            self._waits[party] = waits
                            unseen.append(party)
        return locks

    def _parties_at(self, lock: str) -> Iterator[Party]:
        for lease in self._graph.holders(lock):
            self._step()
            yield (lease.holder, lease.session)
        for waiter in self._graph.waiters.queue(lock).values():
            self._step()
            yield waiter.party

    def _reduced(self, locks: dict[str, None]) -> dict[Party, None]:
        """Return the parties that wait for ever."""
        stuck = dict.fromkeys(self._waits)
        open_waits = {party: len(waits) for party, waits in self._waits.items()}
        missing = {
            waiter.ticket: len(waiter.locks) for waits in self._waits.values() for waiter in waits
        }
        served: set[tuple[int, str]] = set()
        unseen = deque(locks)
        queued = set(locks)
        while unseen:
            lock = unseen.popleft()
            for waiter in self._servable(lock, stuck):
                if (waiter.ticket, lock) in served:
                    continue
                served.add((waiter.ticket, lock))
                missing[waiter.ticket] -= 1
                open_waits[waiter.party] -= not missing[waiter.ticket]
                if open_waits[waiter.party]:
                    continue
                del stuck[waiter.party]
                for other in self._touching[waiter.party]:
                    if other not in queued:
                        queued.add(other)
                        unseen.append(other)
            # A party that stopped being stuck in this loop queues at this lock and does not hold
            # it. That helps nobody ahead of it, and those behind it were examined after it.
            queued.discard(lock)
        return stuck

    def _servable(self, lock: str, stuck: Mapping[Party, None]) -> Iterator[Waiter]:
        """Yield the waiters that get ``lock`` once all parties except ``stuck`` have released it.

        If a party is removed from ``stuck`` after it was yielded, it no longer blocks those behind
        it.
        """
        most = self._graph.most(lock)
        before, alone = 0, False
        for lease in self._graph.holders(lock):
            self._step()
            if (lease.holder, lease.session) in stuck:
                before += 1
                alone = alone or lease.slots == EXCLUSIVE
        for waiter in self._graph.waiters.queue(lock).values():
            self._step()
            if waiter.party not in stuck:
                continue
            if not is_blocked(waiter.slots, before, most, before_alone=alone):
                yield waiter
            if waiter.party in stuck:
                before += 1
                alone = alone or waiter.slots == EXCLUSIVE

    def _shortest(self, start: Party, stuck: Mapping[Party, None]) -> tuple[Link, ...] | None:
        """Return the shortest cycle from the last wait of ``start`` through the stuck parties.

        None when there is no such cycle: then ``start`` waits for others who were stuck before, or
        was stuck itself. Waits can't lead to that, but a policy can that allows fewer holders than
        there are.
        """
        came_by: dict[Party, tuple[Party, Link]] = {}
        unseen = deque([(start, self._waits[start][-1:])])
        while unseen:
            party, waits = unseen.popleft()
            for blocker, link in self._blockers(waits, stuck):
                if blocker in came_by:
                    continue
                came_by[blocker] = (party, link)
                if blocker == start:
                    return self._way(start, came_by)
                unseen.append((blocker, self._waits[blocker]))
        return None

    def _way(self, start: Party, came_by: Mapping[Party, tuple[Party, Link]]) -> tuple[Link, ...]:
        party, link = came_by[start]
        links = [link]
        while party != start:
            party, link = came_by[party]
            links.append(link)
        return tuple(reversed(links))

    def _blockers(
        self, waits: Sequence[Waiter], stuck: Mapping[Party, None]
    ) -> Iterator[tuple[Party, Link]]:
        """Yield the ``stuck`` parties that block ``waits``, each with its lock.

        A party is yielded at most twice for a lock over all calls: once for a wait that everybody
        before it blocks, and once for a wait that only exclusive ones block. So all calls together
        examine each place at most twice.
        """
        for waiter in waits:
            for lock in waiter.locks:
                line, most = self._line(lock, stuck), self._graph.most(lock)
                before = bisect_left(line, waiter.ticket, key=lambda place: place.ticket)
                if not is_blocked(waiter.slots, before, most, before_alone=line[before].alone):
                    continue
                by_all = waiter.slots != SHARED or before >= most
                key = (lock, by_all)
                for at in range(self._looked.get(key, 0), before):
                    self._step()
                    self._looked[key] = at + 1
                    other = line[at]
                    if by_all or other.slots == EXCLUSIVE:
                        holds = other.ticket == _HOLDS
                        yield other.party, link_of(waiter.holder, lock, other.party[0], holds)

    def _line(self, lock: str, stuck: Mapping[Party, None]) -> list["_QueuePlace"]:
        """Return the ``stuck`` holders of a lock and then its ``stuck`` waiters, in order."""
        line = self._lines.get(lock)
        if line is None:
            line = self._lines[lock] = []
            holders, queue = self._graph.holders(lock), self._graph.waiters.queue(lock)
            places = [(_HOLDS, (each.holder, each.session), each.slots) for each in holders]
            places += [(each.ticket, each.party, each.slots) for each in queue.values()]
            self._step(len(places))
            alone = False
            for ticket, party, slots in places:
                if party in stuck:
                    line.append(_QueuePlace(ticket, party, slots, alone))
                    alone = alone or slots == EXCLUSIVE
        return line


class _QueuePlace(msgspec.Struct, frozen=True, gc=False):
    ticket: int
    """``_HOLDS`` for a holder."""
    party: Party
    slots: int
    alone: bool
    """Whether a party before it has the lock, or wants it, exclusively."""


CHAIN_MAX: Final = 10
"""Most steps in a chain."""

LOOKED_AT_MAX: Final = 256
"""Most waiters examined for one lock, and most locks for one step."""

STEP_MAX: Final = 4 * LOOKED_AT_MAX
"""Most waiters examined for one step; the chain ends if no blocker is found among them."""


def chain(graph: WaitGraph, party: Party) -> tuple[Link, ...]:
    """Return the chain from the first blocked wait of ``party`` to its blocker, and on from there.

    If the chain closes a cycle, it ends with the link that does.
    """
    links: list[Link] = []
    seen = {party}
    while len(links) < CHAIN_MAX:
        step = _first_blocker(graph, party)
        if step is None:
            break
        party, link = step
        links.append(link)
        if party in seen:
            break
        seen.add(party)
    return tuple(links)


def in_the_way(graph: WaitGraph, waiter: Waiter, lock: str) -> Iterator[tuple[Party, bool]]:
    """Yield the parties that block ``waiter`` at ``lock``, and whether each holds it.

    There are none when there is room: for a sharer beside sharers, and for a counted holder below
    the limit. So not every holder or earlier waiter blocks all later ones.
    """
    holders, most = graph.holders(lock), graph.most(lock)
    queue = islice(graph.waiters.queue(lock).values(), LOOKED_AT_MAX)
    ahead = list(takewhile(lambda other: other.ticket != waiter.ticket, queue))
    before = len(holders) + len(ahead)
    # An exclusive holder is the only one.
    alone = bool(holders) and holders[0].slots == EXCLUSIVE
    alone = alone or any(other.slots == EXCLUSIVE for other in ahead)
    if not is_blocked(waiter.slots, before, most, before_alone=alone):
        return
    by_all = waiter.slots != SHARED or before >= most
    for lease in holders:
        if by_all or lease.slots == EXCLUSIVE:
            yield (lease.holder, lease.session), True
    for other in ahead:
        if by_all or other.slots == EXCLUSIVE:
            yield other.party, False


def _first_blocker(graph: WaitGraph, party: Party) -> tuple[Party, Link] | None:
    waits = graph.waiters.each_of_party(party)
    wanted = ((waiter, lock) for waiter in waits for lock in waiter.locks)
    looked_at = 0
    for waiter, lock in islice(wanted, LOOKED_AT_MAX):
        for blocker, holds in in_the_way(graph, waiter, lock):
            return blocker, link_of(waiter.holder, lock, blocker[0], holds=holds)
        looked_at += min(LOOKED_AT_MAX, len(graph.waiters.queue(lock)))
        if looked_at >= STEP_MAX:
            return None
    return None
