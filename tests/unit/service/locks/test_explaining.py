"""Explanations and estimates of waits, as data and as text, on virtual time."""

import asyncio

import pytest

from gorilla.domain.commands import PolicyV7, SetPolicyV7
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, acquired, on_virtual_time, turns, waiting


@on_virtual_time
async def test_explanation_gives_the_holder_the_position_and_an_estimate():
    node = Node()
    for _ in range(3):
        held = await acquired(node, "zoe")
        await asyncio.sleep(4)
        await node.locks.release("db", held.lease.secret)
    await acquired(node, "ann", reason="nightly report")
    await waiting(node, "bob")
    await waiting(node, "cay")

    found, _ = await node.locks.explain("db", "cay")

    assert (found.position, found.ahead, found.held) == (2, 1, True)
    assert [(holder.holder, holder.reason) for holder in found.holders] == [
        ("ann", "nightly report")
    ]
    assert found.estimate_ms == pytest.approx(8_000, abs=100)
    assert "'ann' (nightly report)" in found.sentence


@on_virtual_time
async def test_remaining_hold_time_is_estimated_only_from_past_holds_that_lasted_longer():
    node = Node()
    for held_s in (1, 1, 1, 8):
        held = await acquired(node, "zoe")
        await asyncio.sleep(held_s)
        await node.locks.release("db", held.lease.secret)
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=100_000)

    estimates = []
    for _ in range(3):
        found, _ = await node.locks.explain("db", "bob")
        estimates.append(found.estimate_ms)
        await asyncio.sleep(5)

    assert estimates == [pytest.approx(1_000, abs=50), pytest.approx(3_000, abs=50), None]


@on_virtual_time
async def test_explanation_says_when_the_owner_already_holds_the_lock():
    node = Node()
    opened = await node.sessions.open(holder="ann", ttl_ms=60_000)
    await acquired(node, "ann")

    told, _ = await node.locks.explain("db", "ann")
    newcomer, _ = await node.locks.explain("db", None)
    other = node.locks.explain_locally("db", "ann", opened.session.id)

    assert told.sentence == "'ann' already holds 'db', for 10s more."
    assert told.own_ms == 10_000
    assert newcomer.sentence == "'ann' holds 'db' for at most 10s more, unless it is extended."
    assert "'ann' holds 'db' in another session, or in none" in other.sentence


@on_virtual_time
async def test_explanation_of_a_free_lock_names_what_blocks_its_first_waiter():
    node = Node()
    await acquired(node, "zoe", "y")
    call = asyncio.ensure_future(
        request_lock(node.locks, lock=("x", "y"), holder="ann", ttl_ms=10_000, wait_ms=5_000)
    )
    await turns(8)

    found, _ = await node.locks.explain("x", "bob")
    call.cancel()

    assert [(link.lock, link.holder) for link in found.first_waits_for] == [("y", "zoe")]
    assert found.sentence == (
        "Nobody else holds 'x'. 1 is ahead in the queue; 'ann' is first. "
        "'ann' itself waits for 'y', which 'zoe' holds."
    )


@on_virtual_time
async def test_holder_of_a_lock_with_free_slots_is_not_reported_as_blocking():
    node = Node()
    await acquired(node, "ann", "x")
    await acquired(node, "zoe", "pool", slots=2)
    for owner in ("bob", "cay"):
        await acquired(node, owner, "tools", slots=2)
    call = asyncio.ensure_future(
        request_lock(
            node.locks, lock=("pool", "tools"), holder="ann", ttl_ms=10_000, slots=2, wait_ms=5_000
        )
    )
    await turns(8)

    found, _ = await node.locks.explain("x", "eve")
    queued = list(node.replica.table.recent_events)[-2:]
    call.cancel()

    assert [(link.lock, link.holder) for link in found.holders[0].waits_for] == [("tools", "bob")]
    assert [event.blocked_by for event in queued] == [(), ("bob", "cay")]


@on_virtual_time
async def test_the_estimate_for_a_throttled_lock_follows_the_limit_in_force():
    node = Node()
    held = await acquired(node, "zoe", slots=8)
    await asyncio.sleep(4)
    await node.locks.release("db", held.lease.secret)
    await node.commands.submit(SetPolicyV7(PolicyV7("db", limit=1)), None)
    await acquired(node, "ann", slots=8)
    await waiting(node, "bob", slots=8)
    await waiting(node, "cay", slots=8)

    found, _ = await node.locks.explain("db", "cay")

    assert found.estimate_ms == pytest.approx(8_000, abs=100)
