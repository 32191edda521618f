"""Holds of both clients while the network to real nodes fails.

What is promised, and which test shows it: ``BEHAVIOURS.md``.
"""

import asyncio
from typing import Any

import pytest

from gorilla.client import LockLost, LossReason, OutcomeUnknown, Unavailable
from gorilla.client.transports import common
from tests.support.client.cluster import (
    Place,
    Program,
    cluster,
    extended,
    face,
    new_name,
    place,
    program,
    running_program,
)
from tests.support.network.lines import State
from tests.support.waiting import eventually

__all__ = ["cluster", "face", "place", "program"]
pytestmark = [pytest.mark.e2e, pytest.mark.in_turn("face")]

LEASE_S = 3.0
"""Long enough for a failover within two thirds of the lease, even on a busy machine."""


async def test_release_succeeds_while_an_extension_is_unanswered(place: Place, face: str):
    lock = new_name()
    async with running_program(face, place, attempt_s=1.5) as program:
        held = await program.do(program.client.lock(lock, timeout=60).acquire)
        place.lines.set(State.SILENT, program.node)
        held._hold.sent_s -= 30
        held._report_loss_or_reschedule()
        await eventually(lambda: held._extension.unanswered is not None, "it is being extended")

        await program.do(held.release)

        assert await place.owners(lock) == []


async def test_lock_stays_held_when_its_client_is_partitioned_from_one_node(
    program: Program, place: Place
):
    lock = new_name()
    async with program.block(program.client.lock(lock, timeout=LEASE_S)) as held:
        number = held.fencing_token
        place.lines.set(State.SILENT, program.node)

        await extended(held, 2)
        async with program.block(program.client.lock(new_name(), timeout=LEASE_S)) as second:
            assert second.fencing_token > number

        assert held.fencing_token == number
    assert await place.owners(lock) == []


async def test_client_that_reaches_no_node_raises_unavailable_or_unknown(place: Place, face: str):
    async with running_program(face, place, deadline_s=1.0, attempt_s=0.4) as program:
        place.lines.set(State.DEAD)
        with pytest.raises(Unavailable):
            await program.do(program.client.lock(new_name(), timeout=2).acquire)

        place.lines.set(State.SILENT)
        with pytest.raises(OutcomeUnknown):
            await program.do(program.client.lock(new_name(), timeout=2).acquire)


async def test_the_body_of_an_async_block_is_cancelled_when_its_lock_is_lost(place: Place):
    lock = new_name()
    async with running_program("async", place) as program:

        async def job() -> None:
            async with program.client.lock(lock, timeout=1, cancel_on_lost=True):
                await asyncio.sleep(60)

        task = program.start(job)
        await eventually(program.client._registry.locks, "it is held")
        place.lines.set(State.SILENT)
        with pytest.raises(LockLost) as end:
            await task
        assert end.value.reason is LossReason.EXPIRED


async def test_delayed_first_attempt_does_not_cancel_the_wait_of_its_retry(
    program: Program, place: Place, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(common, "LIVENESS_PROBE_WAIT_THRESHOLD_S", 1.0)
    monkeypatch.setattr(common, "PROBE_INTERVAL_S", 0.3)
    monkeypatch.setattr(common, "PROBE_RETRY_DELAY_S", 0.1)
    monkeypatch.setattr(common, "PROBE_TIMEOUT_S", 0.3)
    lock = new_name()
    async with running_program("async", place, endpoints=[place.nodes.url("n2")]) as other:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        await program.prefer_node("n1")
        place.lines.set(State.SILENT, "n1")
        waits = program.start(program.client.lock(lock, timeout=60, wait=30).acquire)
        await place.until_waiting(lock)

        # Now the abandoned first attempt arrives, and replaces the second in the queue.
        place.lines.set(State.OPEN, "n1")
        await asyncio.sleep(1)
        await place.until_waiting(lock)
        assert not waits.done()

        await other.do(first.release)
        held = await waits
        assert await place.owners(lock) == [held.owner]
        await program.do(held.release)


async def test_delayed_request_of_an_earlier_acquire_does_not_cancel_a_later_wait(
    face: str, place: Place
):
    lock = new_name()
    async with (
        running_program("async", place, endpoints=[place.nodes.url("n2")]) as other,
        running_program(face, place, deadline_s=1.0, attempt_s=1.0) as program,
    ):
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        await program.prefer_node("n1")
        place.lines.set(State.SILENT)

        async def one_after_the_other() -> Any:
            """Acquire twice in one task or thread, and so under one owner name."""
            with pytest.raises(OutcomeUnknown):
                await program.do(program.client.lock(lock, timeout=60, wait=0.5).acquire)
            place.lines.set(State.OPEN, "n3")
            await program.prefer_node("n3")
            return await program.do(program.client.lock(lock, timeout=60, wait=8).acquire)

        waits = asyncio.create_task(one_after_the_other())
        await place.until_waiting(lock)

        place.lines.set(State.OPEN)
        await asyncio.sleep(1)
        assert not waits.done()

        await other.do(first.release)
        await program.do((await waits).release)


async def test_a_release_that_comes_late_does_not_end_a_later_hold(face: str, place: Place):
    lock = new_name()
    async with running_program(face, place, deadline_s=1.0, attempt_s=1.0) as program:
        await program.prefer_node("n1")
        held = await program.do(program.client.lock(lock, timeout=60).acquire)
        number = held.fencing_token
        place.lines.set(State.SILENT)
        with pytest.raises(OutcomeUnknown):
            await program.do(held.release)
        assert await place.owners(lock) == [held.owner]
        place.lines.set(State.OPEN, "n3")
        await program.prefer_node("n3")

        again = await program.do(program.client.lock(lock, timeout=60).acquire)
        assert again.owner == held.owner
        assert again.fencing_token > number
        place.lines.set(State.OPEN)
        await asyncio.sleep(1)

        assert await place.owners(lock) == [again.owner]
        await program.do(again.extend)
        await program.do(again.release)


async def test_unused_grants_are_released_when_the_cluster_is_back(face: str, place: Place):
    unreleased, unreceived = new_name(), new_name()
    async with running_program(face, place, deadline_s=3.0, attempt_s=3.0) as program:
        held = await program.do(program.client.lock(unreleased, timeout=600).acquire)
        place.lines.set(State.MUTE)
        with pytest.raises(OutcomeUnknown):
            await program.do(program.client.lock(unreceived, timeout=600).acquire)
        place.lines.set(State.DEAD)
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await program.do(held.release)
        await place.until_held(unreleased)
        await place.until_held(unreceived)

        place.lines.set(State.OPEN)

        await place.until_free(unreleased)
        await place.until_free(unreceived)


async def test_session_that_ends_under_a_block_frees_that_lock_only_with_the_block(
    program: Program, place: Place
):
    in_block, others, losses = new_name(), [new_name(), new_name()], []
    session = await program.do(program.client.session(ttl=600).open)
    for name in others:
        await program.do(session.lock(name).acquire)

    with pytest.raises(LockLost, match="session has ended"):
        async with program.block(session.lock(in_block, on_lost=losses.append)):
            await program.do(session.end)
            await eventually(lambda: losses)
            owners = [await place.owners(name) for name in (in_block, *others)]

    assert owners == [[session.owner], [], []]
    assert await place.owners(in_block) == []
