"""Bugs to plant in the search for deadlocks."""

from contextlib import AbstractContextManager
from typing import Any

from gorilla.domain.events import WaitLink
from gorilla.domain.state.deadlocks import WaitGraph
from gorilla.domain.state.wait_for import WaitForGraph
from gorilla.domain.state.working_state import WorkingState
from tests.support.sim.patching import both, replaced


def deadlocks_not_looked_for() -> AbstractContextManager[None]:
    """Skip deadlock detection, so that owners can wait for each other."""
    return replaced(WorkingState, is_waited_for=lambda _self, _party: False)


def policy_leaves_deadlock() -> AbstractContextManager[None]:
    """Leave the waits queued that a lower limit has deadlocked."""
    return replaced(WaitForGraph, find_newest_wait_in_cycle=lambda _self, _waits: None)


def every_circle_refused() -> AbstractContextManager[None]:
    """Report every two-party cycle as a deadlock, even if free slots could resolve it."""

    def find_deadlock_cycle(self: Any, party: Any, steps_max: Any) -> tuple[WaitLink, ...] | None:
        waiter = self.waiters.party_waits(party)[-1]
        for lock in waiter.locks:
            for lease in self.holders(lock):
                for other in self.waiters.party_waits((lease.holder, lease.session)):
                    for theirs in other.locks:
                        if any(one.holder == party[0] for one in self.holders(theirs)):
                            first = WaitLink(party[0], lock, lease.holder, holds=True)
                            return (first, WaitLink(lease.holder, theirs, party[0], holds=True))
        return original(self, party, steps_max)

    original = WaitGraph.find_deadlock_cycle
    return both(_all_searched(), replaced(WaitGraph, find_deadlock_cycle=find_deadlock_cycle))


def only_holders_looked_at() -> AbstractContextManager[None]:
    """Miss every cycle that passes through a waiter ahead in a queue."""

    def find_deadlock_cycle(self: Any, party: Any, steps_max: Any) -> tuple[WaitLink, ...] | None:
        found: tuple[WaitLink, ...] | None = original(self, party, steps_max)
        return found if found and all(link.holds for link in found) else None

    original = WaitGraph.find_deadlock_cycle
    return both(_all_searched(), replaced(WaitGraph, find_deadlock_cycle=find_deadlock_cycle))


def _all_searched() -> AbstractContextManager[None]:
    """Disable the shortcut for entries with many waits, so that each wait is searched."""
    return replaced(WaitForGraph, find_cycle=lambda _self, _waiter, _before: ())
