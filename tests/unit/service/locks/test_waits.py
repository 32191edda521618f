"""Waiting acquires on virtual time: turns, disconnects, deadlines, drains and snapshots."""

import asyncio
import gc
import weakref

import pytest

from gorilla.domain.commands import Release
from gorilla.domain.events import WaitEndReason
from gorilla.domain.outcomes import Granted, GrantedAll, Held, Replayed
from gorilla.service.errors import DrainingError, NotServedError, OutcomeUnknownError
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.pacing import DEFAULT_WEIGHT_PER_CHUNK
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.service.settings import LockSettings
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Fate, Node, acquired, on_virtual_time, turns, waiting


def queue(node: Node, lock: str = "db") -> list[str]:
    return [waiter.holder for waiter in node.replica.table.waiters.queue(lock).values()]


@on_virtual_time
async def test_waiters_are_served_in_order_and_each_lease_counts_from_its_grant():
    node = Node()
    held = await acquired(node, "ann")
    calls = [await waiting(node, who) for who in ("bob", "cay")]
    await asyncio.sleep(3)
    await node.locks.release("db", held.lease.secret)

    bob = await calls[0]
    assert isinstance(bob, Granted)
    assert (bob.lease.holder, bob.remaining_ms) == ("bob", 10_000)
    assert bob.lease.waited_ms == pytest.approx(3_000, abs=50)
    assert not calls[1].done()
    await node.locks.release("db", bob.lease.secret)
    assert (await calls[1]).lease.holder == "cay"


@on_virtual_time
async def test_heartbeats_keep_waiters_queued_beyond_the_idle_node_timeout():
    node = Node()
    held = await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)
    call = await waiting(node, "bob")
    await asyncio.sleep(30)

    assert queue(node) == ["bob"]
    await node.locks.release("db", held.lease.secret)
    assert isinstance(await call, Granted)


@on_virtual_time
async def test_expired_wait_reports_a_timeout_and_leaves_the_queue():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)

    outcome = await acquired(node, "bob", wait_ms=2_000)

    assert isinstance(outcome, WaitEnded)
    assert outcome.why is WaitEndReason.TIMEOUT
    assert outcome.waited_ms == pytest.approx(2_000, abs=50)
    assert queue(node) == []


@on_virtual_time
async def test_timed_out_wait_never_reports_less_than_the_requested_time():
    """Cluster time counts whole milliseconds, so the table may be almost 1 ms early."""
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)
    await asyncio.sleep(0.0009)
    call = await waiting(node, "bob", wait_ms=50)
    while not call.done():
        # Any entry lets cluster time pass.
        await asyncio.sleep(0.0001)
        await request_lock(node.locks, lock="other", holder="cay", ttl_ms=1_000)

    outcome = await call
    assert outcome.why is WaitEndReason.TIMEOUT
    assert 50 <= outcome.waited_ms < 60


@on_virtual_time
async def test_wait_times_out_without_a_leader_and_is_not_granted_later():
    node = Node()
    held = await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)
    call = await waiting(node, "bob", wait_ms=2_000)
    node.consensus.lose_leader()

    outcome = await call
    assert isinstance(outcome, WaitEnded)
    assert outcome.why is WaitEndReason.TIMEOUT

    node.consensus.elect()
    await node.locks.release("db", held.lease.secret)
    await asyncio.sleep(10)
    assert node.replica.table.holders("db") == ()
    assert queue(node) == []


@on_virtual_time
async def test_disconnected_caller_leaves_the_queue_immediately():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)
    hung_up = asyncio.get_running_loop().create_future()
    call = await waiting(node, "bob", hung_up=hung_up)

    hung_up.set_result(None)
    outcome = await call
    await turns(8)

    assert isinstance(outcome, WaitEnded)
    assert queue(node) == []


@on_virtual_time
async def test_cancelled_call_leaves_the_queue():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)
    call = await waiting(node, "bob")

    call.cancel()
    await turns(8)

    assert queue(node) == []
    assert len(node.locks.waits) == 0


@on_virtual_time
async def test_call_cancelled_just_after_its_grant_releases_the_lock():
    node = Node()
    call = await acquire_until_granted(node)
    call.cancel()
    await turns(12)

    assert call.cancelled()
    assert node.replica.table.holders("db") == ()


async def acquire_until_granted(node: Node) -> asyncio.Task:
    """Start an acquire, and return when the lock is granted but the call has not resumed."""
    call = asyncio.ensure_future(acquired(node, "bob", wait_ms=1_000))
    while not node.replica.table.holders("db"):
        await asyncio.sleep(0)
    assert not call.done()
    return call


@on_virtual_time
async def test_grant_to_a_caller_that_just_disconnected_is_undone():
    node = Node()
    held = await acquired(node, "ann")
    hung_up = asyncio.get_running_loop().create_future()
    call = await waiting(node, "bob", hung_up=hung_up)
    await node.locks.release("db", held.lease.secret)
    hung_up.set_result(None)
    await call
    await turns(12)

    assert node.replica.table.holders("db") == ()
    assert queue(node) == []


@on_virtual_time
async def test_draining_node_fails_waiting_calls_definitely():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)
    call = await waiting(node, "bob")

    node.locks.waits.drain()

    with pytest.raises(DrainingError):
        await call
    await turns(8)
    assert queue(node) == []
    with pytest.raises(DrainingError):
        await acquired(node, "cay", wait_ms=1_000)


@on_virtual_time
async def test_a_draining_node_dequeues_all_its_waiters_even_if_they_exceed_one_chunk():
    node = Node()
    locks = [f"db{number}" for number in range(3 * DEFAULT_WEIGHT_PER_CHUNK)]
    for lock in locks:
        await request_lock(node.locks, lock=lock, holder="ann", ttl_ms=100_000)
    calls = [await waiting(node, f"bob-{lock}", lock=lock) for lock in locks]

    node.locks.waits.drain()
    assert await node.proposals.drain(2) == 0

    assert len(node.replica.table.waiters) == 0
    for call in calls:
        with pytest.raises(DrainingError):
            await call


@pytest.mark.parametrize("key", [None, IdempotencyKey("k", b"f")])
@on_virtual_time
async def test_call_granted_while_its_node_drains_returns_the_grant(key: IdempotencyKey | None):
    node = Node()
    node.consensus.fates.append(Fate.DELAY)
    call = await waiting(node, "bob", key=key)

    node.locks.waits.drain()
    draining = asyncio.ensure_future(node.proposals.drain(2))
    await turns(8)
    assert not call.done()
    node.consensus.deliver_delayed()

    assert isinstance(await call, Granted)
    assert await draining == 0
    assert [lease.holder for lease in node.replica.table.holders("db")] == ["bob"]


@on_virtual_time
async def test_call_queued_while_its_node_drains_fails_and_leaves_the_queue():
    node = Node()
    await acquired(node, "ann")
    node.consensus.fates.append(Fate.DELAY)
    call = await waiting(node, "bob")

    node.locks.waits.drain()
    await turns(8)
    node.consensus.deliver_delayed()

    with pytest.raises(DrainingError):
        await call
    await turns(8)
    assert queue(node) == []


@on_virtual_time
async def test_a_woken_waiter_still_gets_the_lock_after_a_period_without_a_leader():
    node = Node()
    held = await acquired(node, "ann")
    call = await waiting(node, "bob")
    passed_on = node.replica._on_turns

    def leaderless(turns):
        node.consensus.lose_leader()
        passed_on(turns)

    node.replica._on_turns = leaderless
    await node.locks.release("db", held.lease.secret)
    node.replica._on_turns = passed_on
    # Longer than a command waits for a leader.
    await asyncio.sleep(7)
    assert not call.done()

    node.consensus.elect()
    assert isinstance(await call, Granted)


@on_virtual_time
async def test_waiter_whose_claims_are_all_refused_fails_without_getting_the_lock():
    node = Node()
    held = await acquired(node, "ann")
    call = await waiting(node, "bob", wait_ms=3_000)
    node.consensus.fates.append(Fate.DELIVER)
    node.consensus.fate = Fate.REFUSE
    await node.locks.release("db", held.lease.secret)

    outcome = (await asyncio.gather(call, return_exceptions=True))[0]
    assert isinstance(outcome, NotServedError | WaitEnded)
    node.consensus.fate = Fate.DELIVER
    await asyncio.sleep(10)
    node.proposals.send_heartbeat()
    await turns(8)
    assert node.replica.table.holders("db") == ()


@on_virtual_time
async def test_waiter_that_missed_its_wakeup_during_a_snapshot_install_still_gets_the_lock():
    node = Node()
    held = await acquired(node, "ann")
    call = await waiting(node, "bob")
    passed_on = node.replica._on_turns
    node.replica._on_turns = None
    await node.locks.release("db", held.lease.secret)
    await turns(8)
    assert not call.done()

    node.replica._on_turns = passed_on
    for adopted in node.replica._on_adopted:
        adopted()

    assert isinstance(await call, Granted)


@on_virtual_time
async def test_a_second_request_of_a_waiting_owner_takes_over_the_queue_position_of_the_first():
    node = Node()
    held = await acquired(node, "ann")
    older = await waiting(node, "bob")
    await waiting(node, "cay")
    newer = await waiting(node, "bob")

    outcome = await older
    assert isinstance(outcome, WaitEnded)
    assert outcome.why is WaitEndReason.REPLACED
    assert queue(node) == ["bob", "cay"]
    await node.locks.release("db", held.lease.secret)
    assert isinstance(await newer, Granted)


@on_virtual_time
async def test_grant_after_a_wait_is_replayed_under_its_idempotency_key():
    node = Node()
    held = await acquired(node, "ann")
    key = IdempotencyKey("k1", b"f")
    call = await waiting(node, "bob", key=key)
    await node.locks.release("db", held.lease.secret)
    first = await call

    again = await acquired(node, "bob", wait_ms=1_000, key=key)

    assert isinstance(again, Replayed)
    assert isinstance(again.outcome, Granted)
    assert again.outcome.lease == first.lease


@on_virtual_time
async def test_group_wait_is_granted_when_all_of_its_locks_are_free():
    node = Node()
    held = await acquired(node, "ann", "b")
    call = asyncio.ensure_future(
        request_lock(node.locks, lock=("a", "b"), holder="bob", ttl_ms=10_000, wait_ms=5_000)
    )
    await turns(8)
    assert isinstance(await acquired(node, "eve", "b"), Held)
    await node.locks.release("b", held.lease.secret)

    outcome = await call
    assert isinstance(outcome, GrantedAll)
    assert [lease.lock for lease in outcome.leases] == ["a", "b"]


@pytest.mark.parametrize("wait_ms", [0, 5_000])
@on_virtual_time
async def test_replayed_grant_excludes_the_elapsed_time(wait_ms: int):
    node = Node()
    key = IdempotencyKey("k", b"f")
    await acquired(node, "ann", key=key, wait_ms=wait_ms)
    node.consensus.fates.append(Fate.DROP)
    asked_s = node.loop.time()

    again = await acquired(node, "ann", key=key, wait_ms=wait_ms)

    passed_ms = (node.loop.time() - asked_s) * 1_000
    assert passed_ms > 100
    assert isinstance(again, Replayed)
    # The time left as of the replaying entry, minus the time since the request.
    assert again.outcome.remaining_ms <= 10_000 - 2 * passed_ms + 50


@on_virtual_time
async def test_grant_is_not_undone_if_the_disconnected_owner_acquired_it_again():
    node = Node()
    held = await acquired(node, "ann")
    hung_up = asyncio.get_running_loop().create_future()
    call = await waiting(node, "bob", hung_up=hung_up)
    await node.locks.release("db", held.lease.secret)
    asking = asyncio.ensure_future(acquired(node, "bob"))
    hung_up.set_result(None)
    await call
    again = await asking
    await turns(12)

    assert isinstance(again, Granted)
    assert node.replica.table.holders("db")[0].secret == again.lease.secret


@on_virtual_time
async def test_a_grant_is_undone_if_the_caller_disconnects_while_its_claim_is_delayed():
    node = Node()
    held = await acquired(node, "ann")
    hung_up = asyncio.get_running_loop().create_future()
    call = await waiting(node, "bob", wait_ms=1_000, hung_up=hung_up)
    node.consensus.lose_leader()  # cluster time stands still, so the wait stays queued
    await asyncio.sleep(4)
    node.consensus.elect()
    node.consensus.fates.append(Fate.DELIVER)
    node.consensus.fate = Fate.DELAY
    await node.locks.release("db", held.lease.secret)
    await asyncio.sleep(2.5)  # past the wait and the request deadline
    assert not call.done()

    hung_up.set_result(None)
    await turns(12)
    node.consensus.fate = Fate.DELIVER
    node.consensus.deliver_delayed()
    await call
    await turns(12)

    assert node.replica.table.largest_fencing_token("db") == 2
    assert node.replica.table.holders("db") == ()


@on_virtual_time
async def test_grant_already_visible_in_its_session_survives_the_callers_disconnect():
    node = Node()
    session = (await node.sessions.open(holder="bob", ttl_ms=60_000)).session.id
    held = await acquired(node, "ann")
    hung_up = asyncio.get_running_loop().create_future()
    call = await waiting(node, "bob", session=session, hung_up=hung_up)
    node.is_deaf = True  # the waiting node lags behind the one that shows the session
    node.proposals.propose(Release("db", held.lease.secret), node.loop.time() + 5, lambda _: None)
    await turns(12)
    assert len((await node.sessions.show(session)).leases) == 1

    hung_up.set_result(None)
    await call
    node.is_deaf = False
    await asyncio.sleep(3)

    assert len((await node.sessions.show(session)).leases) == 1


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("is_free", [False, True])
@on_virtual_time
async def test_caller_that_leaves_before_its_first_outcome_gets_neither_lock_nor_place(
    is_free: bool, is_cancelled: bool
):
    node = Node()
    others = () if is_free else ((await acquired(node, "ann")).lease,)
    node.consensus.fates.append(Fate.DELAY)
    hung_up = node.loop.create_future()
    call = asyncio.ensure_future(acquired(node, "bob", wait_ms=60_000, hung_up=hung_up))
    await turns(8)

    call.cancel() if is_cancelled else hung_up.set_result(None)
    await turns(8)
    assert call.done()
    node.consensus.deliver_delayed()
    await turns(12)

    assert node.replica.table.holders("db") == others
    assert queue(node) == []


@pytest.mark.parametrize("wait_ms", [1, 60_000])
@on_virtual_time
async def test_wait_without_a_first_outcome_ends_as_unknown_at_the_request_deadline(wait_ms: int):
    node = Node()
    node.consensus.fate = Fate.DROP
    began_s = node.loop.time()

    with pytest.raises(OutcomeUnknownError):
        await acquired(node, "bob", wait_ms=wait_ms, hung_up=node.loop.create_future())

    assert node.loop.time() - began_s == pytest.approx(LockSettings().request_deadline_s, abs=0.1)


@on_virtual_time
async def test_wait_for_a_free_lock_is_granted_by_the_next_leader():
    node = Node()
    node.consensus.fates.append(Fate.DROP)
    hung_up = node.loop.create_future()
    call = asyncio.ensure_future(acquired(node, "bob", wait_ms=1, hung_up=hung_up))
    await asyncio.sleep(0.5)

    node.consensus.elect()

    assert isinstance(await call, Granted)


@on_virtual_time
async def test_neither_its_connection_nor_its_deadline_keeps_a_finished_wait_in_memory():
    node = Node()
    held = await acquired(node, "ann")
    hung_up = node.loop.create_future()  # it lasts for all requests of a connection
    call = await waiting(node, "bob", hung_up=hung_up)
    [result] = [weakref.ref(one.future) for one in node.locks.waits._calls.values()]

    await node.locks.release("db", held.lease.secret)
    await call
    await turns(8)
    gc.collect()

    assert result() is None
