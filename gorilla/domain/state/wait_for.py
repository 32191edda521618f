"""The wait-for graph, which detects the deadlocks that the new waits of one log entry would cause.

Its nodes are owners. There is an edge from each waiter to the one directly ahead in a queue, and
from the first waiter to each holder. So there is a path from every waiter to everybody that it
waits for. If no path leads back to a waiter, there is no deadlock. If a path of exclusive conflicts
leads back, there is one. Only the remaining cases need the full search in ``deadlocks``: those with
sharers, counted holders, waits for any one of several locks, or waits inside a hold, which count as
its holders. Owners are few even when waits are many, and each queue is traversed once per entry,
not once per wait.

An edge remains when a waiter leaves a queue, because it may be the only connection between others.
So some paths may be stale, but none is missing. The graph is discarded after each entry, so it
costs the same on every node, whatever that node has applied before.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from gorilla.domain.commands import EXCLUSIVE
from gorilla.domain.events import WaitLink, make_link
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.deadlocks import SearchTooLargeError, StepBudget, WaitGraph
from gorilla.domain.state.waiters import Party, Waiter

QUICK_CHECK_WAITS_MAX: Final = 16
"""Maximum number of an owner's waits that the quick check examines, newest first."""

QUICK_CHECK_PARTIES_MAX: Final = 200
"""Maximum number of holders and waiters that the quick check examines over all these waits."""


def _find_direct_link(graph: WaitGraph, party: Party, other: Party) -> WaitLink | None:
    """Return a link by which ``party`` directly waits for ``other``; None if none is found.

    This quick check examines only the latest waits. Owners that queue for many of the same locks
    soon end up behind each other in some queue. If owner A already waits for B, another wait for B
    closes no new cycle. If B waits for A, the new wait closes a two-party cycle. Most new waits
    fall into one of these cases.
    """
    for before, is_alone, lock, holds in islice(
        _parties_ahead(graph, party), QUICK_CHECK_PARTIES_MAX
    ):
        if before == other and is_alone:
            return make_link(party[0], lock, other[0], holds)
    return None


def _parties_ahead(graph: WaitGraph, party: Party) -> Iterator[tuple[Party, bool, str, bool]]:
    """Yield (blocker, whether exclusive, lock, whether held) for each party ahead of ``party``."""
    for waiter in islice(graph.waiters.iter_party_waits_reversed(party), QUICK_CHECK_WAITS_MAX):
        for lock in () if waiter.is_any else waiter.locks:
            for lease in graph.holders(lock):
                yield (
                    (lease.holder, lease.session),
                    EXCLUSIVE in {waiter.slots, lease.slots},
                    lock,
                    True,
                )
            for ahead in graph.waiters.queue(lock).values():
                if ahead.ticket == waiter.ticket:
                    break
                is_alone = EXCLUSIVE in {waiter.slots, ahead.slots} and not ahead.is_any
                yield ahead.party, is_alone, lock, False


Edge = tuple[Party, str]
"""An edge of the graph: the party at one end, and the lock that is waited for."""


class WaitForGraph:
    """The wait-for graph of one entry, built lazily as its waits need it."""

    def __init__(
        self,
        graph: WaitGraph,
        steps_max: int,
        wait_steps_max: int,
        is_free: Callable[[], bool] = lambda: False,
    ) -> None:
        """Build the graph from ``graph``.

        Args:
            graph: The current holders and waiters.
            steps_max: Maximum number of holders and waiters to examine for all waits together.
            wait_steps_max: Maximum share of these steps that the full search in ``deadlocks`` may
                take for one wait.
            is_free: Returns whether the existing waits certainly contain no cycle. Only a policy
                can close a cycle among them.

        """
        self._steps = StepBudget(steps_max)
        self._graph = graph
        self._wait_steps_max = wait_steps_max
        self._is_free = is_free
        self.clear_edges()

    def clear_edges(self) -> None:
        """Drop all edges; they are found again when they are needed."""
        self._edges: dict[Party, dict[Party, str]] = {}
        self._walked: set[str] = set()
        """Locks whose queues are in the graph."""
        self._known: set[Party] = set()
        """Parties whose queues are all in the graph."""
        self._closed: set[Party] = set()
        """Parties from which no edge leads out of this set."""

    def direct_blockers(self, waiter: Waiter) -> list[Edge]:
        """Return the parties that would be directly ahead of ``waiter``, not yet queued."""
        return [
            (party, lock)
            for lock in waiter.locks
            for party in self._parties_ahead_of_new_waiter(lock)
        ]

    def _parties_ahead_of_new_waiter(self, lock: str) -> Iterator[Party]:
        if self._graph.waiters.queue(lock):
            yield self._graph.waiters.last_in_queue(lock).party
        else:
            yield from self._graph.parties_delaying_release(lock)

    def find_cycle(
        self, waiter: Waiter, edges_ahead: Sequence[Edge]
    ) -> tuple[WaitLink, ...] | None:
        """Return a cycle that ``waiter`` would close, or None.

        An empty cycle means that only the full search in ``deadlocks`` can decide.

        Raises:
            SearchTooLargeError: The entry has no steps left.

        """
        if (
            len(edges_ahead) == 1
            and edges_ahead[0][0] != waiter.party
            and self._has_no_alternatives(waiter, edges_ahead[0][1])
        ):
            if self._already_waits_for(waiter, *edges_ahead[0]):
                return None
            cycle = self._find_two_party_cycle(waiter, *edges_ahead[0])
            if cycle is not None:
                return cycle
        # If the steps ran out before, the graph may be incomplete.
        self._steps.consume(0)
        for _ in range(2):
            path = self._shortest_cycle(waiter.party, edges_ahead)
            if path is None:
                return None
            links = self._verify_cycle(waiter, path)
            if links is not None:
                return links
            # The path is stale: it contains a party that has since left its queue.
            self.clear_edges()
        return ()

    def _has_no_alternatives(self, waiter: Waiter, lock: str) -> bool:
        """Whether neither ``waiter`` nor the last waiter of ``lock`` has alternative locks."""
        waiters = self._graph.waiters
        return not (waiter.is_any or (waiters.queue(lock) and waiters.last_in_queue(lock).is_any))

    def _already_waits_for(self, waiter: Waiter, other: Party, lock: str) -> bool:
        """Whether ``waiter`` already waits for ``other``, the party directly ahead of it.

        If ``other`` wants the lock exclusively, it waits for everybody else in the queue, as
        ``waiter`` would.
        """
        return (
            self._is_free()
            and self._is_last_exclusive(lock)
            and _find_direct_link(self._graph, waiter.party, other) is not None
        )

    def _find_two_party_cycle(
        self, waiter: Waiter, other: Party, lock: str
    ) -> tuple[WaitLink, ...] | None:
        """Return the two-party cycle with ``other``, if its latest waits show one."""
        if waiter.slots != EXCLUSIVE and not self._is_last_exclusive(lock):
            return None
        back = _find_direct_link(self._graph, other, waiter.party)
        if back is None:
            return None
        holds = not self._graph.waiters.queue(lock)
        return (make_link(waiter.holder, lock, other[0], holds), back)

    def _is_last_exclusive(self, lock: str) -> bool:
        """Whether the last party in line at ``lock`` holds or requests it exclusively."""
        if self._graph.waiters.queue(lock):
            return self._graph.waiters.last_in_queue(lock).slots == EXCLUSIVE
        return any(lease.slots == EXCLUSIVE for lease in self._graph.holders(lock))

    def run_full_search(self, party: Party) -> tuple[WaitLink, ...] | None:
        """Run :meth:`WaitGraph.find_deadlock_cycle` within the entry's remaining step budget."""
        granted = min(self._wait_steps_max, self._steps.left)
        steps = StepBudget(granted)
        try:
            return self._graph.find_deadlock_cycle(party, steps)
        finally:
            self._steps.left -= granted - max(0, steps.left)

    def find_newest_wait_in_cycle(self, waits: Sequence[Waiter]) -> Waiter | None:
        """Run :meth:`WaitGraph.find_newest_wait_in_cycle` within the entry's remaining steps."""
        return self._graph.find_newest_wait_in_cycle(waits, self._steps)

    def add_waiter(self, waiter: Waiter, edges_ahead: Sequence[Edge]) -> None:
        """Add the edges of ``waiter``, now queued behind the parties in ``edges_ahead``."""
        party = waiter.party
        if party in self._known:
            with suppress(SearchTooLargeError):
                for lock in waiter.locks:
                    self._add_queue_edges(lock)
        for other, lock in edges_ahead:
            if lock in self._walked:
                self._add_edge(party, other, lock)

    def add_holder(self, lease: Lease) -> None:
        """Add the edge to a new holder of a lock that has waiters."""
        if lease.lock in self._walked:
            first = next(iter(self._graph.waiters.queue(lease.lock).values()))
            self._add_edge(first.party, (lease.holder, lease.session), lease.lock)

    def _add_edge(self, party: Party, other: Party, lock: str) -> None:
        self._edges.setdefault(party, {}).setdefault(other, lock)
        if party in self._closed and other not in self._closed:
            self._closed.clear()

    def _add_queue_edges(self, lock: str) -> None:
        if lock in self._walked:
            return
        queue = self._graph.waiters.queue(lock).values()
        before = list(self._graph.parties_delaying_release(lock))
        self._steps.consume(len(before) + len(queue))
        self._walked.add(lock)
        for waiter in queue:
            party = waiter.party
            for other in before:
                self._add_edge(party, other, lock)
            before = [party]

    def _outgoing_edges(self, party: Party) -> dict[Party, str]:
        """Return the parties that ``party`` has edges to, with their locks."""
        if party not in self._known:
            for waiter in self._graph.waiters.iter_party_waits(party):
                for lock in waiter.locks:
                    self._steps.consume()
                    self._add_queue_edges(lock)
            self._known.add(party)
        return self._edges.get(party, {})

    def _shortest_cycle(self, start: Party, edges_ahead: Sequence[Edge]) -> list[Edge] | None:
        """Return the shortest cycle through ``start`` that begins with an edge in ``edges_ahead``.

        Each edge names the party that waits, and the lock. Return None if there is no cycle.
        """
        predecessors: dict[Party, Edge] = {}
        for party, lock in edges_ahead:
            predecessors.setdefault(party, (start, lock))
        unseen = deque(predecessors)
        # A party outside ``_closed`` can't be reached from a party inside it.
        passed = set() if start in self._closed else self._closed
        while unseen and start not in predecessors:
            party = unseen.popleft()
            others = {} if party in passed else self._outgoing_edges(party)
            self._steps.consume(len(others))
            for other, lock in others.items():
                if other not in predecessors:
                    predecessors[other] = (party, lock)
                    unseen.append(other)
        if start not in predecessors:
            self._closed.update(predecessors)
            return None
        path = [predecessors[start]]
        while path[-1][0] != start:
            path.append(predecessors[path[-1][0]])
        return path[::-1]

    def _verify_cycle(self, waiter: Waiter, path: Sequence[Edge]) -> tuple[WaitLink, ...] | None:
        """Return the links of a cycle: empty if it is inconclusive, None if it is stale."""
        # Merge consecutive edges at the same lock: a waiter waits for everybody ahead of it there.
        path = [edge for n, edge in enumerate(path) if not n or edge[1] != path[n - 1][1]]
        links = []
        for n, (party, lock) in enumerate(path):
            other = path[(n + 1) % len(path)][0]
            holders, queue = self._graph.holders(lock), self._graph.waiters.queue(lock)
            self._steps.consume(len(holders) + len(queue))
            there = {each.party: each for each in queue.values()}
            waits = there.get(party) if n else waiter
            lease = next((x for x in holders if (x.holder, x.session) == other), None)
            ahead = lease or there.get(other)
            if waits is None or ahead is None:
                return None
            if isinstance(ahead, Waiter) and ahead.ticket > waits.ticket:
                return None
            has_choice = waits.is_any or (isinstance(ahead, Waiter) and ahead.is_any)
            if has_choice or EXCLUSIVE not in {waits.slots, ahead.slots}:
                return ()
            links.append(make_link(party[0], lock, other[0], lease is not None))
        return tuple(links)
