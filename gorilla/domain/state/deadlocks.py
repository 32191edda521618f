"""Deadlock detection: finds waits that can never end, because their blockers wait for them.

The search reduces the wait graph, as Holt described for reusable resources (Some deadlock
properties of computer systems, 1972). A party that waits for nothing will eventually release all
its locks. The parties that can then be served will do the same, and so on. The remaining parties
are deadlocked. This is exact for exclusive, shared and counted locks, and for groups of locks. A
simple cycle search is not: if one of three holders waits, that blocks nobody permanently.

An outer hold is not released before the wait inside it is served. A wait for any one of several
locks is served as soon as one of them is available. Which one it will take is unknown, so from then
on it blocks nobody: when in doubt, no deadlock is reported.
"""

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.domain.commands import EXCLUSIVE, SHARED
from gorilla.domain.events import WaitLink, make_link
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.capacity import Capacity
from gorilla.domain.state.waiters import Party, Waiter, WaitQueues

HoldersLookup = Callable[[str], tuple[Lease, ...]]
"""Returns the leases of a lock."""

_HOLDER_TICKET: Final = 0
"""The pseudo-ticket of a holder, which sorts before the ticket of any waiter."""


class SearchTooLargeError(Exception):
    """The search needs more steps than its bound allows."""


class StepBudget:
    """The remaining work budget of a search: one step for each waiter or holder examined."""

    __slots__ = ("left",)

    def __init__(self, left: int) -> None:
        self.left = left

    def consume(self, steps: int = 1) -> None:
        """Consume one step for each holder or waiter examined.

        Raises:
            SearchTooLargeError: The budget is exhausted.

        """
        self.left -= steps
        if self.left < 0:
            raise SearchTooLargeError


class WaitGraph(msgspec.Struct, frozen=True):
    """The graph of holders and waiters, as the search sees it."""

    waiters: WaitQueues
    holders: HoldersLookup
    capacity: Callable[[str], Capacity]

    def parties_delaying_release(self, lock: str) -> Iterator[Party]:
        """Yield the holders of ``lock``, and the parties whose waits are nested in those holds."""
        for lease in self.holders(lock):
            yield (lease.holder, lease.session)
            for inner in self.waiters.waits_nested_in(lease):
                yield inner.party

    def find_deadlock_cycle(self, party: Party, steps: StepBudget) -> tuple[WaitLink, ...] | None:
        """Return a cycle through ``party`` if one of its waits can never end, or else None.

        Args:
            party: The party that just began to wait; before its last wait there was no deadlock.
            steps: The steps that the search may take.

        Raises:
            SearchTooLargeError: The step budget is exhausted.

        """
        return _DeadlockSearch(self, steps).find_deadlock_cycle(party)

    def find_newest_wait_in_cycle(
        self, waits: Sequence[Waiter], steps: StepBudget
    ) -> Waiter | None:
        """Return the last of ``waits``, which are in ticket order, that is part of a deadlock.

        A new wait is refused if it would close a cycle, but a policy that lowers the capacity of a
        lock can close one among existing waits.

        Raises:
            SearchTooLargeError: The step budget is exhausted.

        """
        return _DeadlockSearch(self, steps).find_newest_wait_in_cycle(waits)


_DeadlockedNode = Party | int
"""A deadlocked graph node: a party (owner and session), or the ticket of a wait inside a hold."""


class _DeadlockSearch:
    """The working state of one deadlock search."""

    def __init__(self, graph: WaitGraph, steps: StepBudget) -> None:
        self._graph = graph
        self._step = steps.consume
        self._waits: dict[Party, list[Waiter]] = {}
        """The waits of all reachable parties."""
        self._touching: dict[Party, dict[str, None]] = {}
        """For each party: the reachable locks that it holds or waits for."""
        self._missing: dict[int, int] = {}
        """For each ticket of a reachable wait: the number of locks that it still needs."""
        self._lines: dict[str, list[_StuckHolderOrWaiter]] = {}
        self._looked: dict[tuple[str, bool], int] = {}
        """How many of each lock's holders and waiters have been examined: for waits that everybody
        ahead blocks (True), and for waits that only exclusive parties block (False)."""

    def find_deadlock_cycle(self, start: Party) -> tuple[WaitLink, ...] | None:
        stuck = self._find_stuck_parties(self._collect_reachable(start))
        return self._shortest_cycle(self._waits[start][-1], stuck) if start in stuck else None

    def find_newest_wait_in_cycle(self, waits: Sequence[Waiter]) -> Waiter | None:
        self._step(len(waits))
        stuck = self._find_stuck_parties(self._collect_reachable(*(wait.party for wait in waits)))
        stuck_waits = [wait for wait in waits if self._missing[wait.ticket]]
        for wait in reversed(self._find_waits_that_may_be_in_cycle(stuck_waits, stuck)):
            self._looked.clear()
            if self._shortest_cycle(wait, stuck) is not None:
                return wait
        return None

    def _find_waits_that_may_be_in_cycle(
        self, waits: Sequence[Waiter], stuck: Mapping[Party, None]
    ) -> list[Waiter]:
        """Return the waits to which a path leads from themselves or from an older one of ``waits``.

        This takes one pass, and spares the waiters that are only queued behind a cycle a search
        each.
        """
        reached: set[_DeadlockedNode] = set()
        suspects = []
        for wait in waits:
            unseen = [[wait]]
            while unseen:
                for blocker, _ in self._stuck_blockers(unseen.pop(), stuck):
                    if blocker not in reached:
                        reached.add(blocker)
                        unseen.append(self._get_node_waits(blocker))
            if wait.party in reached or wait.ticket in reached:
                suspects.append(wait)
        return suspects

    def _collect_reachable(self, *starts: Party) -> dict[str, None]:
        """Collect all parties that ``starts`` wait for, directly or not; return their locks."""
        locks: dict[str, None] = {}
        unseen = deque(dict.fromkeys(starts))
        for start in unseen:
            self._waits[start] = self._graph.waiters.party_waits(start)
        while unseen:
            for waiter in self._waits[unseen.popleft()]:
                for lock in waiter.locks:
                    if lock not in locks:
                        locks[lock] = None
                        unseen.extend(self._register_lock_parties(lock))
        return locks

    def _register_lock_parties(self, lock: str) -> list[Party]:
        """Register the holders and waiters of ``lock``; return the new ones that have waits."""
        discovered = []
        for party in self._iter_lock_parties(lock):
            self._touching.setdefault(party, {})[lock] = None
            if party not in self._waits and (waits := self._graph.waiters.party_waits(party)):
                self._waits[party] = waits
                discovered.append(party)
        return discovered

    def _iter_lock_parties(self, lock: str) -> Iterator[Party]:
        for party in self._graph.parties_delaying_release(lock):
            self._step()
            yield party
        for waiter in self._graph.waiters.queue(lock).values():
            self._step()
            yield waiter.party

    def _find_stuck_parties(self, locks: dict[str, None]) -> dict[Party, None]:
        """Reduce the graph, and return the parties that remain deadlocked."""
        stuck = dict.fromkeys(self._waits)
        open_waits = {party: len(waits) for party, waits in self._waits.items()}
        missing = self._missing = {
            waiter.ticket: len(waiter.locks) if waiter.is_group else 1
            for waits in self._waits.values()
            for waiter in waits
        }
        served: set[tuple[int, str]] = set()
        unseen = OrderedDict(locks)
        while unseen:
            lock = next(iter(unseen))
            freed: list[str] = []
            for waiter in self._servable_waiters(lock, stuck):
                if (waiter.ticket, lock) in served:
                    continue
                served.add((waiter.ticket, lock))
                missing[waiter.ticket] -= 1
                if missing[waiter.ticket]:
                    continue
                freed += [outer for outer, _ in waiter.outer if outer in locks]
                if waiter.is_any:
                    freed += waiter.locks
                open_waits[waiter.party] -= 1
                if not open_waits[waiter.party]:
                    del stuck[waiter.party]
                    unseen.update(self._touching[waiter.party])
            # A party that this loop unblocked only waits for this lock, so no second pass is
            # needed: the waiters ahead of it gain nothing, and those behind it were examined
            # afterwards.
            del unseen[lock]
            unseen.update(dict.fromkeys(freed))
        return stuck

    def _find_release_blockers(
        self, lease: Lease, stuck: Mapping[Party, None]
    ) -> list[_DeadlockedNode]:
        """Return the deadlocked parties and nested waits that prevent the release of ``lease``."""
        party, inside = (lease.holder, lease.session), self._graph.waiters.waits_nested_in(lease)
        if not inside:
            return [party] if party in stuck else []
        self._step(len(inside))
        waits = [inner.ticket for inner in inside if self._missing[inner.ticket]]
        return [party, *waits] if party in stuck else [*waits]

    def _remains_blocking(self, waiter: Waiter, stuck: Mapping[Party, None]) -> bool:
        """Return whether ``waiter`` permanently blocks the waiters behind it."""
        return waiter.party in stuck and not (waiter.is_any and not self._missing[waiter.ticket])

    def _servable_waiters(self, lock: str, stuck: Mapping[Party, None]) -> Iterator[Waiter]:
        """Yield the waiters that get ``lock`` once all parties except ``stuck`` have released it.

        If a party is removed from ``stuck`` after it was yielded, it no longer blocks those behind
        it.
        """
        capacity = self._graph.capacity(lock)
        before, most = 0, capacity.holders_max
        for lease in self._graph.holders(lock):
            self._step()
            if self._find_release_blockers(lease, stuck):
                before, most = before + 1, min(most, capacity.allowed_by(lease.slots))
        for waiter in self._graph.waiters.queue(lock).values():
            self._step()
            if not self._remains_blocking(waiter, stuck):
                continue
            most_with_waiter = min(most, capacity.allowed_by(waiter.slots))
            if before < most_with_waiter:
                yield waiter
            if self._remains_blocking(waiter, stuck):
                before, most = before + 1, most_with_waiter

    def _shortest_cycle(
        self, wait: Waiter, stuck: Mapping[Party, None]
    ) -> tuple[WaitLink, ...] | None:
        """Return the shortest cycle from ``wait`` through the stuck parties.

        Return None if there is no such cycle: then its party waits for others that were already
        stuck, or was already stuck itself. Waits alone can't cause that, but a policy that lowers
        the capacity of a lock can.
        """
        start = wait.party
        predecessors: dict[_DeadlockedNode, tuple[_DeadlockedNode, WaitLink]] = {}
        unseen: deque[tuple[_DeadlockedNode, list[Waiter]]] = deque([(start, [wait])])
        while unseen:
            node, waits = unseen.popleft()
            for blocker, link in self._stuck_blockers(waits, stuck):
                if blocker in predecessors:
                    continue
                if blocker in {start, wait.ticket}:
                    predecessors[start] = (node, link)
                    return self._trace_cycle(start, predecessors)
                predecessors[blocker] = (node, link)
                unseen.append((blocker, self._get_node_waits(blocker)))
        return None

    def _get_node_waits(self, node: _DeadlockedNode) -> list[Waiter]:
        if not isinstance(node, int):
            return self._waits[node]
        inner = self._graph.waiters.get(node)
        assert inner is not None
        return [inner]

    def _trace_cycle(
        self, start: Party, predecessors: Mapping[_DeadlockedNode, tuple[_DeadlockedNode, WaitLink]]
    ) -> tuple[WaitLink, ...]:
        node, link = predecessors[start]
        links = [link]
        while node != start:
            node, link = predecessors[node]
            links.append(link)
        links.reverse()
        # A nested wait is attributed to the holder of its outer hold.
        return tuple(replace(link, waiter=links[n - 1].holder) for n, link in enumerate(links))

    def _stuck_blockers(
        self, waits: Sequence[Waiter], stuck: Mapping[Party, None]
    ) -> Iterator[tuple[_DeadlockedNode, WaitLink]]:
        """Yield the ``stuck`` parties that block ``waits``, each with its lock.

        A party is yielded at most twice for a lock over all calls: once for a wait that everybody
        before it blocks, and once for a wait that only exclusive ones block. So all calls together
        examine each place at most twice.
        """
        for waiter in waits:
            for lock in waiter.locks if self._remains_blocking(waiter, stuck) else ():
                line = self._stuck_holders_and_waiters(lock, stuck)
                before = bisect_left(line, waiter.ticket, key=lambda place: place.ticket)
                if before < line[before].most:
                    continue
                by_all = waiter.slots != SHARED or before >= self._graph.capacity(lock).holders_max
                key = (lock, by_all)
                for at in range(self._looked.get(key, 0), before):
                    self._step()
                    self._looked[key] = at + 1
                    other = line[at]
                    if by_all or other.slots == EXCLUSIVE:
                        link = make_link(
                            waiter.holder, lock, other.holder, other.ticket == _HOLDER_TICKET
                        )
                        yield from ((blocker, link) for blocker in other.kept_by)

    def _stuck_holders_and_waiters(
        self, lock: str, stuck: Mapping[Party, None]
    ) -> list["_StuckHolderOrWaiter"]:
        """Return the ``stuck`` holders of a lock and then its ``stuck`` waiters, in order."""
        line = self._lines.get(lock)
        if line is None:
            line = self._lines[lock] = []
            holders, queue = self._graph.holders(lock), self._graph.waiters.queue(lock)
            self._step(len(holders) + len(queue))
            places: list[tuple[int, Lease | Waiter, list[_DeadlockedNode]]]
            places = [
                (_HOLDER_TICKET, each, self._find_release_blockers(each, stuck)) for each in holders
            ]
            places += [
                (x.ticket, x, [x.party]) for x in queue.values() if self._remains_blocking(x, stuck)
            ]
            capacity = self._graph.capacity(lock)
            most = capacity.holders_max
            for ticket, one, kept_by in places:
                if kept_by:
                    most = min(most, capacity.allowed_by(one.slots))
                    line.append(_StuckHolderOrWaiter(ticket, one.holder, kept_by, one.slots, most))
        return line


class _StuckHolderOrWaiter(msgspec.Struct, frozen=True, gc=False):
    """A deadlocked holder or waiter of one lock."""

    ticket: int
    """The waiter's ticket, or ``_HOLDER_TICKET`` for a holder."""
    holder: str
    kept_by: list[_DeadlockedNode]
    slots: int
    most: int
    """The number of holders that this party and those ahead of it allow."""
