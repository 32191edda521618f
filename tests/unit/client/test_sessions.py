"""Sessions, elections, groups of locks, and forgotten holds; on virtual time.

They use the asyncio client; both clients share the logic (``gorilla.client.core.hold``).
"""

import asyncio
import gc
from typing import Any

import pytest

from gorilla.client._async.locks import AsyncHeldLock
from gorilla.client.errors import (
    LockLost,
    LossReason,
    SessionLost,
    Unavailable,
)
from tests.support.client.memory import Fate, client, force, holders, tasks
from tests.support.service.node import on_virtual_time


@on_virtual_time
async def test_group_is_held_and_lost_as_a_unit():
    one = client()
    with pytest.raises(LockLost):
        async with one.locks(["a", "b"], timeout=30) as held:
            assert set(held.fencing_tokens) == {"a", "b"}
            await asyncio.sleep(100)
            assert holders(one, "a") == holders(one, "b") == [held.owner]
            await force(one, "a")
            await asyncio.sleep(12)
            assert held.lost is not None
    assert holders(one, "b") == []


@on_virtual_time
async def test_session_keeps_its_locks_alive_and_releases_them_at_its_end():
    one = client()
    async with one.session(ttl=15) as session:
        async with session.lock("a") as a, session.locks(["b", "c"]) as both:
            await asyncio.sleep(100)
            assert 9 < a.remaining() <= 15
            assert a.remaining() == session.remaining()
            assert set(both.fencing_tokens) == {"b", "c"}
            assert holders(one, "a") == [a.owner]
        assert holders(one, "a") == holders(one, "b") == []
        left = await session.lock("d").acquire()
    assert holders(one, "d") == []
    with pytest.raises(LockLost) as lost:
        left.check()
    assert lost.value.reason is LossReason.SESSION
    assert tasks() == set()


@on_virtual_time
async def test_lost_session_loses_all_its_locks_and_reports_each():
    one = client()
    losses: list[Any] = []
    with pytest.raises(SessionLost):
        async with one.session(ttl=15, on_lost=losses.append) as session:
            a = await session.lock("a", on_lost=losses.append).acquire()
            b = await session.lock("b", timeout=60, on_lost=losses.append).acquire()
            one.io.fate = lambda _call: Fate.SILENT
            await asyncio.sleep(60)
            assert a.lost is not None
            assert b.lost is not None
            one.io.fate = lambda _call: Fate.SERVED

    assert sorted(error.resource for error in losses) == ["a", "b", f"session {session.number}"]
    assert {error.reason for error in losses} == {LossReason.SESSION, LossReason.EXPIRED}


@on_virtual_time
async def test_force_released_session_lock_is_noticed_at_the_next_heartbeat():
    one = client()
    losses: list[LockLost] = []
    async with one.session(ttl=15) as session:
        with pytest.raises(LockLost):
            async with session.lock("a", on_lost=losses.append):
                await force(one, "a")
                await asyncio.sleep(6)
                assert [error.reason for error in losses] == [LossReason.NOT_FOUND]
        session.check()


@on_virtual_time
async def test_session_survives_when_reading_its_state_hangs():
    one = client()
    async with one.session(ttl=5) as session:
        held = await session.lock("a").acquire()
        one.io.fate = lambda call: Fate.SILENT if call.method == "GET" else Fate.SERVED
        await asyncio.sleep(60)

        session.check()
        assert isinstance(held.lost.__cause__, Unavailable), "heartbeats alone prove no lock"


@on_virtual_time
async def test_loss_of_a_session_lock_is_reported_only_once():
    one = client()
    losses: list[LockLost] = []
    with pytest.raises(SessionLost):
        async with one.session(ttl=15) as session:
            held = await session.lock("a", on_lost=losses.append).acquire()
            await force(one, "a")
            await asyncio.sleep(6)
            one.io.fate = lambda _call: Fate.SILENT
            await asyncio.sleep(60)
    assert losses == [held.lost]


@on_virtual_time
async def test_locks_can_be_added_to_a_session_while_it_checks_its_locks(
    monkeypatch: pytest.MonkeyPatch,
):
    """Other threads can do this, because the blocking client's keeper has its own threads."""
    one = client()
    async with one.session(ttl=15) as session:
        more = [await one.lock(name, timeout=30).acquire() for name in "xyz"]
        first, second = await session.lock("a").acquire(), await session.lock("b").acquire()

        def meanwhile(held: AsyncHeldLock) -> bool:
            session._add_lock(more[-1])
            return held in {first, second}

        monkeypatch.setattr(AsyncHeldLock, "_is_kept_alive_by_session", property(meanwhile))
        await session._after_extension()
        assert session.lost is first.lost is second.lost is None
        monkeypatch.undo()
        for held in more:
            await held.release()


@on_virtual_time
async def test_election_candidates_lead_one_at_a_time_in_order():
    one = client()
    terms: list[tuple[str, int]] = []

    async def candidate(name: str) -> None:
        async with one.election("scheduler", metadata=name) as term:
            terms.append((name, term.fencing_token))
            await asyncio.sleep(100)

    await asyncio.gather(*(candidate(name) for name in "abc"))
    assert [name for name, _ in terms] == ["a", "b", "c"]
    assert sorted(number for _, number in terms) == [number for _, number in terms]
    assert await one.leader("scheduler") is None


@on_virtual_time
async def test_election_candidate_keeps_waiting_through_an_outage():
    one = client()
    one.io.fate = lambda _call: Fate.NOT_SENT
    waiting = asyncio.ensure_future(one.election("scheduler").acquire())
    await asyncio.sleep(300)
    one.io.fate = lambda _call: Fate.SERVED
    term = await waiting
    leader = await one.leader("scheduler")
    assert leader is not None
    assert leader.owner == term.owner
    await term.release()


@on_virtual_time
async def test_garbage_collected_hold_warns_and_expires():
    one = client()
    with pytest.warns(ResourceWarning, match="'db' was not released"):  # noqa: PT031
        await one.lock("db", timeout=30).acquire()
        gc.collect()
    await asyncio.sleep(31)
    assert tasks() == set()
    assert holders(one) == []
    await (await one.lock("db", timeout=30).acquire()).release()


@on_virtual_time
async def test_decorated_function_holds_the_lock_during_each_call():
    one = client()

    @one.lock("db", timeout=30)
    async def job(number: int) -> list[str]:
        await asyncio.sleep(number)
        return holders(one)

    assert len(await job(1)) == 1
    assert holders(one) == []
    assert job.__name__ == "job"
    with pytest.raises(TypeError, match="not a coroutine function"):
        one.lock("db", timeout=30)(len)  # type: ignore[arg-type]


@on_virtual_time
async def test_waiter_gets_session_lost_when_its_session_ends():
    one = client()
    losses: list[LockLost] = []
    blocks = await one.lock("a", timeout=600, owner="other").acquire()
    with pytest.raises(SessionLost):
        async with one.session(ttl=15, on_lost=losses.append) as session:
            waits = asyncio.ensure_future(session.lock("a", wait=60).acquire())
            await asyncio.sleep(1)
            await one.io.node.sessions.end(session.id)
            with pytest.raises(SessionLost) as lost:
                await waits
            assert lost.value.reason is LossReason.NOT_FOUND
            with pytest.raises(SessionLost):
                await session.lock("b").acquire()
            await asyncio.sleep(6)
            assert losses == [lost.value]
    await blocks.release()
