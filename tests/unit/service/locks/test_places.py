"""Queue positions that are reserved from one request to the next, on virtual time."""

import asyncio
from typing import Any

import pytest

from gorilla.domain import limits
from gorilla.domain.commands import Batch, Policy, SetPolicy
from gorilla.domain.events import LeftEvent, QueuedEvent, WaitEndReason
from gorilla.domain.outcomes import Deadlock, Granted, GrantedAll, Held, Replayed, TimedOut
from gorilla.service.errors import DrainingError
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.service.settings import LockSettings
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, acquired, on_virtual_time, turns, waiting
from tests.support.service.places import KEEP_MS, asked, held, queue


@on_virtual_time
async def test_queue_position_is_reported_and_reserved_for_the_next_request():
    node = Node()
    secret = await held(node)
    await waiting(node, "bob")

    ended = await asked(node, "cay")

    assert isinstance(ended, WaitEnded)
    assert ended.why is WaitEndReason.TIMEOUT
    assert ended.waited_ms == pytest.approx(2_000, abs=50)
    assert (ended.place.position, ended.place.kept_ms) == (2, pytest.approx(KEEP_MS, abs=50))
    now_ms = node.clock.wall_ms()
    assert ended.place.kept_until_wall_ms == pytest.approx(now_ms + KEEP_MS, abs=50)
    assert queue(node) == ["bob", "cay"]

    await asyncio.sleep(KEEP_MS / 1_000 - 0.1)
    await waiting(node, "dan")
    again = asyncio.ensure_future(asked(node, "cay", wait_ms=60_000))
    await turns(8)
    assert queue(node) == ["bob", "cay", "dan"]
    bob = await _freed(node, secret, "bob")
    await node.locks.release("db", bob)
    granted = await again
    assert (granted.lease.holder, granted.remaining_ms) == ("cay", 10_000)
    assert granted.lease.waited_ms == pytest.approx(6_900, abs=100)


async def _freed(node: Node, secret: str, next_one: str) -> str:
    await node.locks.release("db", secret)
    await turns(8)
    (lease,) = node.replica.table.holders("db")
    assert lease.holder == next_one
    return lease.secret


@on_virtual_time
async def test_wait_across_many_requests_stays_first_in_the_queue():
    node = Node()
    secret = await held(node)
    for round_number in range(1, 11):
        ended = await asked(node, "bob", wait_ms=45_000)
        assert ended.place.position == 1
        assert ended.waited_ms == pytest.approx(45_000 * round_number, abs=1_000)
        if round_number == 1:
            await waiting(node, "eve", wait_ms=3_600_000)
    again = asyncio.ensure_future(asked(node, "bob"))
    await turns(8)
    await _freed(node, secret, "bob")

    assert isinstance(await again, Granted)
    told = [e for e in node.replica.table.recent_events if isinstance(e, QueuedEvent | LeftEvent)]
    assert [type(event).__name__ for event in told if event.holder == "bob"] == ["QueuedEvent"]


@on_virtual_time
async def test_a_freed_lock_is_kept_for_the_owner_of_the_first_reserved_queue_position():
    node = Node()
    secret = await held(node)
    await asked(node, "bob")
    behind = await waiting(node, "cay")
    await node.locks.release("db", secret)
    await asyncio.sleep(3)

    assert node.replica.table.holders("db") == ()
    assert (await node.locks.explain("db", "bob"))[0].ready
    assert not behind.done()
    granted = await asked(node, "bob")

    assert granted.lease.holder == "bob"
    assert granted.remaining_ms == 10_000


@on_virtual_time
async def test_the_next_waiter_gets_the_lock_when_an_unused_reservation_expires():
    node = Node()
    secret = await held(node)
    await asked(node, "bob")
    parked_s = node.loop.time()
    behind = await waiting(node, "cay")
    await asyncio.sleep(2)
    await node.locks.release("db", secret)

    assert (await behind).lease.holder == "cay"
    assert node.loop.time() - parked_s == pytest.approx(KEEP_MS / 1_000, abs=0.05)


@on_virtual_time
async def test_the_next_waiter_gets_the_lock_at_once_if_the_reservation_has_already_expired():
    """Cluster time pauses without a leader, so the table still has the position."""
    node = Node()
    secret = await held(node)
    await asked(node, "bob")
    behind = await waiting(node, "cay")
    node.consensus.lose_leader()
    await asyncio.sleep(7)
    node.consensus.elect()
    assert queue(node) == ["bob", "cay"]

    await node.locks.release("db", secret)
    released_s = node.loop.time()

    assert (await behind).lease.holder == "cay"
    assert node.loop.time() - released_s < 0.05


@on_virtual_time
async def test_expired_reservation_leaves_the_queue_with_a_timeout_event():
    node = Node()
    await held(node)
    await asked(node, "bob")
    await asyncio.sleep(KEEP_MS / 1_000 + 0.1)

    assert queue(node) == []
    assert len(node.locks.waits) == 0
    assert not node.locks.waits._kept
    left = [e for e in node.replica.table.recent_events if isinstance(e, LeftEvent)]
    assert [(e.holder, e.why, e.waited_ms) for e in left] == [
        ("bob", WaitEndReason.TIMEOUT, pytest.approx(2_000 + KEEP_MS, abs=50))
    ]
    # With no waiters left, the node sends no more heartbeats.
    await asyncio.sleep(1)
    offered = len(node.consensus.offered)
    await asyncio.sleep(30)
    assert len(node.consensus.offered) == offered


@on_virtual_time
async def test_owner_that_returns_after_its_reservation_expired_joins_the_end_of_the_queue():
    node = Node()
    await held(node)
    await asked(node, "bob")
    await waiting(node, "cay")
    await asyncio.sleep(KEEP_MS / 1_000 + 0.1)
    await waiting(node, "bob")

    assert queue(node) == ["cay", "bob"]


@on_virtual_time
async def test_timeout_without_a_reservation_reports_the_last_queue_position():
    node = Node()
    await held(node)
    await waiting(node, "bob")

    ended = await acquired(node, "cay", wait_ms=2_000)

    assert (ended.place.position, ended.place.kept_ms) == (2, 0)
    assert queue(node) == ["bob"]


@pytest.mark.parametrize("when_s", [1.0, 2.0])
@on_virtual_time
async def test_a_caller_that_disconnects_as_its_wait_times_out_loses_its_queue_position(
    when_s: float,
):
    node = Node()
    await held(node)
    hung_up = node.loop.create_future()
    call = asyncio.ensure_future(asked(node, "bob", hung_up=hung_up))
    await turns(8)
    if when_s > 1:  # after the place is kept, but before the call resumes
        [waiting] = node.locks.waits._calls.values()
        node.loop.call_at(waiting.timer.when() + 1e-9, hung_up.set_result, None)
        await asyncio.sleep(when_s - 0.001)
        assert (await call).place.kept_ms
    else:
        await asyncio.sleep(when_s)
        hung_up.set_result(None)
    await turns(12)

    assert call.done()
    assert queue(node) == []
    assert not node.locks.waits._kept


@on_virtual_time
async def test_call_cancelled_as_it_times_out_gives_up_its_position():
    node = Node()
    await held(node)
    call = asyncio.ensure_future(asked(node, "bob"))
    await turns(8)
    while not node.locks.waits._kept:
        await asyncio.sleep(0.01)
    call.cancel()
    await turns(12)

    assert queue(node) == []


@on_virtual_time
async def test_draining_node_reserves_the_position_for_a_retry_at_another_node():
    node = Node()
    secret = await held(node)
    call = asyncio.ensure_future(asked(node, "bob", wait_ms=60_000))
    await turns(8)
    await waiting(node, "cay")

    node.locks.waits.drain()
    with pytest.raises(DrainingError):
        await call
    await turns(8)
    assert queue(node) == ["bob"]
    await node.locks.release("db", secret)
    await asyncio.sleep(KEEP_MS / 1_000 + 0.1)

    assert queue(node) == []
    assert node.replica.table.holders("db") == ()


@on_virtual_time
async def test_reserved_position_is_dropped_when_its_node_dies():
    node = Node()
    await held(node)
    await asked(node, "bob")
    node.proposals.close()
    node.locks.waits._kept.clear()
    for _ in range(6):
        await asyncio.sleep(1)
        node.consensus.write(Batch("gorilla-2/a", 0, opens=True, commands=()))

    assert queue(node) == []


@on_virtual_time
async def test_a_wait_that_times_out_before_it_is_committed_still_reports_its_queue_position():
    node = Node()
    await held(node)

    ended = await asked(node, "bob", wait_ms=1)

    assert ended.place.position == 1
    assert queue(node) == ["bob"]


@on_virtual_time
async def test_a_queue_position_removed_by_a_snapshot_install_is_not_reported_as_reserved():
    node = Node()
    await held(node)
    call = asyncio.ensure_future(asked(node, "bob"))
    await turns(8)
    (waiter,) = node.replica.table.waiters.queue("db").values()
    node.replica.table._state.dequeue(waiter)

    ended = await call

    assert (ended.why, ended.place) == (WaitEndReason.NODE_LOST, None)


@on_virtual_time
async def test_group_wait_reserves_its_position_at_all_of_its_locks():
    node = Node()
    secret = await held(node, "b")
    locks = ("a", "b")

    async def wanted(wait_ms: int) -> Any:
        return await request_lock(
            node.locks, lock=locks, holder="bob", ttl_ms=10_000, wait_ms=wait_ms, keep_ms=KEEP_MS
        )

    ended = await wanted(1_000)
    assert ended.place.position == 1
    assert not isinstance(await acquired(node, "eve", "a"), Granted)
    again = asyncio.ensure_future(wanted(10_000))
    await turns(8)
    await node.locks.release("b", secret)

    assert isinstance(await again, GrantedAll)


@on_virtual_time
async def test_reserved_position_counts_in_deadlock_detection():
    node = Node()
    await held(node, "a")
    await acquired(node, "bob", "b")
    await asked(node, "bob", lock="a")

    assert isinstance(await acquired(node, "ann", "b", wait_ms=1_000), Deadlock)


@on_virtual_time
async def test_acquire_without_a_wait_keeps_its_reserved_position_until_the_lock_is_free():
    node = Node()
    secret = await held(node)
    await asked(node, "bob")

    assert isinstance(await acquired(node, "bob"), Held)
    assert queue(node) == ["bob"]
    await node.locks.release("db", secret)
    assert (await acquired(node, "bob")).lease.holder == "bob"
    assert not node.locks.waits._kept


@on_virtual_time
async def test_a_policys_maximum_wait_includes_the_time_that_the_queue_position_is_reserved():
    node = Node()
    await held(node)
    await node.commands.submit(SetPolicy(Policy("d", wait_ms_max=8_000)), None)
    asked_s = node.loop.time()

    ended = await asked(node, "bob", wait_ms=60_000)

    assert ended.waited_ms == pytest.approx(4_000, abs=50)
    assert node.loop.time() - asked_s == pytest.approx(4.0, abs=0.05)
    assert ended.place.kept_ms == pytest.approx(4_000, abs=50)


@on_virtual_time
async def test_waiter_blocked_by_a_minimum_gap_is_not_reported_as_ready():
    node = Node()
    secret = await held(node)
    await node.commands.submit(SetPolicy(Policy("d", gap_ms=4_000)), None)
    await asked(node, "bob", slots=0)
    cay = await waiting(node, "cay", slots=0)
    await node.locks.release("db", secret)
    assert (await cay).lease.holder == "cay"

    found, _ = await node.locks.explain("db", "bob")
    assert (found.ready, found.position, found.cooling_ms > 3_900) == (False, 1, True)
    assert [one.ready for one in (await node.locks.show("db")).waiters] == [False]
    asked_s = node.loop.time()
    granted = await asked(node, "bob", slots=0, wait_ms=10_000)

    assert granted.lease.holder == "bob"
    assert node.loop.time() - asked_s == pytest.approx(4.0, abs=0.05)


@on_virtual_time
async def test_wait_time_plus_queue_position_reservation_never_exceeds_the_maximum_wait():
    day_ms = limits.WAIT_MS_MAX
    node = Node(settings=LockSettings(max_wait_ms=day_ms))
    await held(node, ttl_ms=1_000)
    call = asyncio.ensure_future(asked(node, "bob", wait_ms=2 * day_ms))
    await turns(8)
    (waiter,) = node.replica.table.waiters.queue("db").values()

    assert waiter.until_ms - waiter.since_ms == day_ms
    assert isinstance(await call, Granted)


@on_virtual_time
async def test_idempotency_key_replays_a_timeout_only_after_the_reservation_expires():
    node = Node()
    await held(node)
    key = IdempotencyKey("k", b"f")

    first = await asked(node, "bob", key=key)
    second = await asked(node, "bob", key=key)
    assert [ended.place.position for ended in (first, second)] == [1, 1]
    await asyncio.sleep(KEEP_MS / 1_000 + 0.1)

    told = await asked(node, "bob", key=key)
    assert isinstance(told, Replayed)
    assert isinstance(told.outcome, TimedOut)


@on_virtual_time
async def test_request_with_a_new_idempotency_key_takes_over_the_position():
    node = Node()
    secret = await held(node)
    await asked(node, "bob", key=IdempotencyKey("k1", b"f"))
    await waiting(node, "cay")
    again = asyncio.ensure_future(asked(node, "bob", key=IdempotencyKey("k2", b"g")))
    await turns(8)

    assert queue(node) == ["bob", "cay"]
    # A late attempt of the first request, whose caller disconnected long ago.
    gone = node.loop.create_future()
    gone.set_result(None)
    await asked(node, "bob", key=IdempotencyKey("k1", b"f"), hung_up=gone)
    await turns(8)
    assert queue(node) == ["bob", "cay"]
    await node.locks.release("db", secret)
    assert (await again).lease.holder == "bob"
    again = await acquired(node, "bob", wait_ms=1_000, key=IdempotencyKey("k2", b"g"))
    assert isinstance(again, Replayed)
