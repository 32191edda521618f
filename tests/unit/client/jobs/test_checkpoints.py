"""Checkpoints of holds, against the real API in memory and on virtual time."""

import asyncio
from typing import Any

import msgspec
import pytest

from gorilla.client import LockLost, ModeConflict, OutcomeUnknown, QuotaExceeded
from gorilla.client.calls import Call
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from tests.support.client.memory import Fate, MemoryClient, client, force, holders
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time


def saves(call: Call[Any]) -> bool:
    return "/checkpoint" in call.path


def extends(call: Call[Any]) -> bool:
    return call.method == "PUT" and not saves(call)


async def next_holder_checkpoint(one: MemoryClient, lock: str = "db") -> object:
    one.io.fate = lambda _call: Fate.SERVED
    async with one.lock(lock, timeout=30, wait=60) as held:
        return held.checkpoint


@on_virtual_time
async def test_next_holder_gets_the_checkpoint_and_its_author_even_after_extensions():
    one = client()
    async with one.lock("db", timeout=30, owner="anna") as held:
        assert (held.checkpoint, held.checkpoint_saved_by, held.checkpoint_json) == (None,) * 3
        await held.save_checkpoint({"page": 1})
        held.checkpoint["page"] += 1
        await held.save_checkpoint(held.checkpoint)
        saved_at = held.checkpoint_saved_at

    async with one.lock("db", timeout=30, owner="bert") as held:
        await asyncio.sleep(100)
        assert (held.checkpoint, held.checkpoint_saved_by) == ({"page": 2}, "anna")
        assert held.checkpoint_saved_at == saved_at is not None
        await held.save_checkpoint(msgspec.Raw(b"[1.10, 0]"))
        assert held.checkpoint_json == "[1.10,0]"
        await held.save_checkpoint(None)
        assert (held.checkpoint, held.checkpoint_saved_by) == (None, None)

    assert await next_holder_checkpoint(one) is None


@on_virtual_time
async def test_continuous_checkpoint_saves_do_not_starve_extensions():
    one, extended = client(), []
    one.io.fate = lambda call: Fate.SLOW if saves(call) else Fate.SERVED
    async with one.lock("db", timeout=3, on_extended=extended.append) as held:
        for page in range(60):
            await held.save_checkpoint(page)

    assert len(extended) > 10
    assert await next_holder_checkpoint(one) == 59


@on_virtual_time
async def test_two_tasks_that_save_continuously_alternate():
    one, order = client(attempt_s=1.0), []
    one.io.fate = lambda call: Fate.SLOW if saves(call) else Fate.SERVED

    async def saver(name: str) -> None:
        for _ in range(20):
            await held.save_checkpoint(name)
            order.append(name)

    async with one.lock("db", timeout=600) as held:
        await asyncio.gather(saver("a"), saver("b"))

    assert order == ["a", "b"] * 20


@on_virtual_time
async def test_checkpoint_can_be_saved_after_an_extension_with_an_unknown_outcome():
    one = client()
    async with one.lock("db", timeout=30, extend=False) as held:
        await asyncio.sleep(1)
        one.io.fate = lambda call: Fate.UNANSWERED if extends(call) else Fate.SERVED
        with pytest.raises(OutcomeUnknown):
            await held.extend()
        one.io.fate = lambda _call: Fate.SERVED
        await held.save_checkpoint(7)

    assert await next_holder_checkpoint(one) == 7


@on_virtual_time
async def test_unanswered_saves_neither_lose_the_lock_nor_overwrite_a_later_save():
    one = client()
    async with one.lock("db", timeout=9) as held:
        one.io.fate = lambda call: Fate.SILENT if saves(call) else Fate.SERVED
        for _ in range(4):
            with pytest.raises(OutcomeUnknown):
                await held.save_checkpoint("old")
        assert held.checkpoint is None

    async with one.lock("db", timeout=9, extend=False) as held:  # so its token stays
        with pytest.raises(OutcomeUnknown):
            await held.save_checkpoint("old")
        delayed = one.io.sent[-1]
        one.io.fate = lambda _call: Fate.SERVED
        await held.save_checkpoint("new")
        assert (await one.io.send("http://memory-1", delayed, 1)).status == 409

    assert await next_holder_checkpoint(one) == "new"


@on_virtual_time
async def test_a_holder_that_has_lost_its_lock_saves_nothing_and_learns_of_the_loss():
    one, losses = client(), []
    held = await one.lock("db", timeout=30, on_lost=losses.append).acquire()
    await held.save_checkpoint(1)
    await force(one)

    for attempt in (held.save_checkpoint(2), held.release(checkpoint=3)):
        with pytest.raises(LockLost):
            await attempt

    assert (held.checkpoint, len(losses)) == (1, 1)
    assert await next_holder_checkpoint(one) == 1


@on_virtual_time
async def test_release_with_checkpoint_is_one_idempotent_request():
    one, fates = client(), [Fate.SERVED, Fate.UNANSWERED, Fate.SERVED]
    one.io.fate = lambda _call: fates.pop(0)
    async with one.lock("db", timeout=30) as held:
        await held.release(checkpoint=0)

    assert one.io.sent[1] == one.io.sent[2]
    assert (holders(one), await next_holder_checkpoint(one)) == ([], 0)


@pytest.mark.parametrize(
    ("value", "error"),
    [("x" * 4_096, ValueError), (float("nan"), ValueError), (object(), TypeError)],
    ids=["large", "nan", "object"],
)
@on_virtual_time
async def test_invalid_checkpoint_is_refused_locally_and_the_lock_stays_held(value, error):
    one = client()
    async with one.lock("db", timeout=30) as held:
        for attempt in (held.save_checkpoint(value), held.release(checkpoint=value)):
            with pytest.raises(error, match=r"^checkpoint: "):
                await attempt
        await asyncio.sleep(100)
        held.check()


@on_virtual_time
async def test_release_over_the_checkpoint_quota_frees_the_lock_but_does_not_complete_the_job():
    table = LockTable(raised().freeze(), bounds=Bounds(checkpoints=1))
    one = MemoryClient(Node(table=table))
    async with one.lock("first", timeout=30) as held:
        await held.save_checkpoint(1)
    lock, began_s = one.lock("db", timeout=30, once_for="night"), one.io.now_s()

    held = await lock.acquire()
    with pytest.raises(QuotaExceeded, match="checkpoints_max"):
        await held.release(checkpoint=1, outcome="succeeded")

    assert one.io.now_s() - began_s < 1
    assert holders(one) == []
    async with lock as held:
        assert held.checkpoint is None


@on_virtual_time
async def test_repeated_release_whose_checkpoint_is_refused_frees_the_lock_without_a_success():
    table = LockTable(raised().freeze(), bounds=Bounds(checkpoints=1))
    one = MemoryClient(Node(table=table))
    async with one.lock("first", timeout=30) as held:
        await held.save_checkpoint(1)
    lock = one.lock("db", timeout=600, once_for="night")
    held = await lock.acquire()
    one.io.fate = lambda _call: Fate.LOST
    with pytest.raises(OutcomeUnknown):
        await held.release(checkpoint=1, outcome="succeeded")

    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(10)

    assert holders(one) == []
    with pytest.raises((QuotaExceeded, LockLost)):
        await held.release()
    async with lock as held:
        assert held.checkpoint is None


@on_virtual_time
async def test_each_lock_of_a_group_in_a_session_has_its_checkpoint():
    one = client()
    async with one.session(30) as session, session.locks(["a", "b"]) as held:
        await held.save_checkpoint(1)
        await asyncio.sleep(100)
        await held.save_checkpoint(2, resource="b")
        with pytest.raises(ValueError, match="resource: must be one of 'a', 'b'"):
            await held.save_checkpoint(3, resource="c")
        with pytest.raises(ValueError, match=r"call save_checkpoint\(\) first"):
            await held.release(checkpoint=3)

    async with one.locks(["b", "a", "c"], timeout=30) as held:
        await asyncio.sleep(100)
        await held.save_checkpoint(3, resource="c")
        assert (held.checkpoint, held.checkpoints) == (2, {"a": 1, "b": 2, "c": 3})


@on_virtual_time
async def test_shared_holder_cannot_save_a_checkpoint_and_keeps_its_lock():
    async with client().lock("db", timeout=30, mode="shared") as held:
        with pytest.raises(ModeConflict):
            await held.save_checkpoint(1)
