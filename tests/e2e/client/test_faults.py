"""Holds of both clients while real nodes fail.

What is promised, and which test shows it: ``BEHAVIOURS.md``.
"""

import asyncio

import pytest

from gorilla.client import LockLost, LossReason
from gorilla.client.transports import common
from tests.support.client.cluster import (
    Place,
    Program,
    extended,
    face,
    new_name,
    place,
    program,
    running_place,
    running_program,
)
from tests.support.cluster.nodes import QUICK_ELECTIONS
from tests.support.waiting import eventually

__all__ = ["face", "place", "program"]
pytestmark = [pytest.mark.e2e, pytest.mark.in_turn("face")]

LEASE_S = 3.0
"""Long enough for a failover within two thirds of the lease, even on a busy machine."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_place(tmp_path_factory.mktemp("cluster"), **QUICK_ELECTIONS) as running:
        yield running


async def test_a_lock_outlives_the_node_that_its_client_talks_to(program: Program, place: Place):
    lock, another = new_name(), new_name()
    async with program.block(program.client.lock(lock, timeout=LEASE_S)) as held:
        number = held.fencing_token
        await place.kill(program.node)

        await extended(held, 2)
        async with program.block(program.client.lock(another, timeout=LEASE_S)) as second:
            await program.do(second.extend)
        await program.do(held.extend, timeout=LEASE_S + 1)

        assert held.fencing_token == number
        assert await place.owners(lock) == [held.owner]
    assert await place.owners(lock) == await place.owners(another) == []


async def test_a_lock_outlives_the_leader(program: Program, place: Place):
    lock = new_name()
    leader = await place.leader()
    async with program.block(program.client.lock(lock, timeout=LEASE_S)) as held:
        number = held.fencing_token
        await place.kill(leader)

        acquired = program.start(program.client.lock(new_name(), timeout=LEASE_S).acquire)
        await extended(held, 2)
        await program.do((await acquired).release)

        assert held.fencing_token == number
    assert await place.owners(lock) == []


async def test_idle_client_fails_over_from_a_suspended_node(program: Program, place: Place):
    await program.do((await program.do(program.client.lock("a", timeout=2).acquire)).release)
    place.pause(program.node)

    held = await program.do(program.client.lock(new_name(), timeout=LEASE_S).acquire)

    await program.do(held.release)


async def test_a_lock_is_extended_elsewhere_while_its_node_is_stopped(
    program: Program, place: Place
):
    lock = new_name()
    async with program.block(program.client.lock(lock, timeout=LEASE_S)) as held:
        number = held.fencing_token
        place.pause(program.node)

        await extended(held, 2)

        place.resume()
        assert held.fencing_token == number
        assert await place.owners(lock) == [held.owner]
    assert await place.owners(lock) == []


async def test_waiter_keeps_its_place_when_its_node_is_stopped(
    program: Program, place: Place, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(common, "LIVENESS_PROBE_WAIT_THRESHOLD_S", 1.0)
    monkeypatch.setattr(common, "PROBE_INTERVAL_S", 0.3)
    monkeypatch.setattr(common, "PROBE_RETRY_DELAY_S", 0.1)
    monkeypatch.setattr(common, "PROBE_TIMEOUT_S", 0.5)
    lock, leader = new_name(), await place.leader()
    at, elsewhere = place.others(leader)
    async with running_program("async", place, endpoints=[place.lines[elsewhere].url]) as other:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        await program.prefer_node(at)
        waits = program.start(program.client.lock(lock, timeout=LEASE_S, wait=30).acquire)
        await place.until_waiting(lock)
        behind = other.start(other.client.lock(lock, timeout=LEASE_S, wait=30).acquire)
        await place.until_waiting(lock, 2)

        place.pause(at)
        await eventually(lambda: program.node != at, "the client looks elsewhere")
        await asyncio.sleep(0.5)
        await other.do(first.release)

        held = await waits
        assert not behind.done()
        assert await place.owners(lock) == [held.owner]
        await program.do(held.release)
        await other.do((await behind).release)


async def test_waiter_keeps_its_place_when_its_node_is_killed(program: Program, place: Place):
    lock, leader = new_name(), await place.leader()
    at, elsewhere = place.others(leader)
    async with running_program("async", place, endpoints=[place.lines[elsewhere].url]) as other:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        await program.prefer_node(at)
        waits = program.start(program.client.lock(lock, timeout=LEASE_S, wait=30).acquire)
        await place.until_waiting(lock)
        behind = other.start(other.client.lock(lock, timeout=LEASE_S, wait=30).acquire)
        await place.until_waiting(lock, 2)

        await place.kill(at)
        await eventually(lambda: program.node != at, "the client looks elsewhere")
        await asyncio.sleep(0.3)
        await other.do(first.release)

        held = await waits
        assert not behind.done()
        await program.do(held.release)
        await other.do((await behind).release)


async def test_lock_is_lost_without_a_quorum_and_can_be_acquired_after_recovery(
    program: Program, place: Place
):
    lock, losses = new_name(), []
    client = program.client
    with pytest.raises(LockLost) as end:
        async with program.block(client.lock(lock, timeout=2, on_lost=losses.append)) as held:
            number = held.fencing_token
            await place.kill(*place.others(await place.leader()))
            waits = program.start(client.lock(lock, timeout=LEASE_S, wait=None).acquire)
            await eventually(lambda: held.lost is not None, "it is lost")
            await eventually(lambda: losses, "that is told")
            assert held.lost.reason is LossReason.EXPIRED
            assert not waits.done()
            place.nodes.start()
            await place.nodes.until_ready()

    assert losses == [end.value]
    again = await waits
    assert again.fencing_token > number
    await program.do(again.release)
