"""Chains of blockers: the work to find one is bounded."""

import pytest

from gorilla.domain.commands import SHARED, Acquire, AcquireAll
from gorilla.domain.events import QueuedEvent, WaitLink
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from tests.support.domain.builders import Caller

DAY_MS = 24 * 3600 * 1_000
CROWD = 300
BOUNDS = Bounds(waiter_origin_idle_ms=DAY_MS)


@pytest.mark.parametrize(("open_locks", "is_told"), [(2, True), (20, False)])
def test_blocker_chain_search_gives_up_after_too_many_long_queues(open_locks: int, is_told: bool):
    caller = Caller(LockTable(bounds=BOUNDS))
    caller.at(1, Acquire("shut", "eve", DAY_MS, "eve"), Acquire("mine", "bob", DAY_MS, "bob"))
    # Everybody requests the open locks, which have room for all, together with the shut lock, and
    # so waits. Bob does too, behind many others in each queue.
    locks = (*(f"open-{number}" for number in range(open_locks)), "shut")
    for number in range(CROWD):
        secret = f"s{number}"
        caller.at(2, AcquireAll(locks, secret, DAY_MS, secret, slots=SHARED, wait_ms=DAY_MS))
    caller.at(3, AcquireAll(locks, "bob", DAY_MS, "bobs", slots=SHARED, wait_ms=DAY_MS))

    applied = caller.at(4, Acquire("mine", "cay", DAY_MS, "cay", wait_ms=DAY_MS))

    (queued,) = (event for event in applied.events if isinstance(event, QueuedEvent))
    assert queued.blocked_by == ("bob",)
    told = (WaitLink("bob", "shut", "eve", holds=True),)
    assert queued.chain == (told if is_told else ())
