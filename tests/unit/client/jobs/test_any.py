"""``lock_any``: the first free of several locks, against the in-memory API on virtual time."""

import asyncio
from collections import Counter

import pytest

from gorilla.client import AlreadyHeld, LockHeld
from gorilla.client.outer_holds import (
    OUTER_HOLDS_VARIABLE,
    HeldOutside,
    OuterHold,
    encode_outer_holds,
)
from tests.support.client.memory import Fate, MemoryClient, client, holders
from tests.support.service.node import on_virtual_time

GPUS = ["gpu/0", "gpu/1"]


@on_virtual_time
async def test_workers_never_hold_the_same_device_at_once():
    one, busy, used = client(), set(), Counter()
    lock = one.lock_any(GPUS, timeout=30, wait=None)

    async def worker() -> None:
        async with lock as held:
            assert held.resource not in busy
            busy.add(held.resource)
            await held.save_checkpoint((held.checkpoint or 0) + 1)
            await asyncio.sleep(40)
            used[held.resource] = held.checkpoint
            busy.remove(held.resource)

    await asyncio.gather(*(worker() for _ in range(8)))

    assert used == {"gpu/0": 4, "gpu/1": 4}


@pytest.mark.parametrize("in_session", [False, True])
@on_virtual_time
async def test_nested_lock_any_gets_a_different_lock_and_never_waits_for_one_that_it_holds(
    in_session,
):
    one = client()
    async with one.session(30) as session:
        maker = session if in_session else one
        lock = maker.lock_any(GPUS, timeout=30, wait=60)
        async with lock as first, lock as second:
            assert [first.resource, second.resource] == GPUS
            with pytest.raises(AlreadyHeld):
                await lock.acquire()
        async with lock, maker.lock("gpu/1", timeout=30):
            pass


@on_virtual_time
async def test_error_names_a_holder_when_no_lock_is_free():
    one = client()
    async with one.locks(GPUS, timeout=30, owner="anna"):
        with pytest.raises(LockHeld, match="'anna'"):
            await one.lock_any(GPUS, timeout=30).acquire()


@on_virtual_time
async def test_cancelled_lock_any_releases_only_its_own_grant():
    one = client()
    async with one.lock("gpu/0", timeout=30, owner="anna", reuse=False):
        fates = [Fate.SLOW]
        one.io.fate = lambda _call: fates.pop() if fates else Fate.SERVED
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await one.lock_any(GPUS, timeout=30, wait=60, owner="anna", reuse=False).acquire()
        assert len(holders(one, "gpu/1")) == 1
        await asyncio.sleep(3)

        assert [len(holders(one, gpu)) for gpu in GPUS] == [1, 0]


@on_virtual_time
async def test_wait_is_refused_only_if_outer_holds_block_every_lock(monkeypatch):
    outside = client()
    one = MemoryClient(outside.io.node)
    holds = [await outside.lock(gpu, timeout=30).acquire() for gpu in GPUS]
    around = [
        OuterHold(
            resource=x.resource,
            owner=x.owner,
            fencing_token=x.fencing_token,
            granted_at=x.granted_at,
        )
        for x in holds
    ]
    lock = one.lock_any(GPUS, timeout=30, wait=60)

    monkeypatch.setenv(OUTER_HOLDS_VARIABLE, encode_outer_holds(around[:1], around[1]))
    with pytest.raises(HeldOutside):
        await lock.acquire()

    monkeypatch.setenv(OUTER_HOLDS_VARIABLE, encode_outer_holds([], around[0]))
    waiting = asyncio.create_task(lock.acquire())
    await asyncio.sleep(5)
    await holds[1].release()
    assert (await waiting).resource == "gpu/1"
    await asyncio.gather(one.close(), outside.close())
