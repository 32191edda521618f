"""``acquire()`` without a block: as a condition, and released through the lock."""

import asyncio
import gc
import logging
import time
import warnings
from typing import Any

import pytest

from gorilla.client import AsyncClient, Client, LockLost
from gorilla.client.outer_holds import (
    OUTER_HOLDS_VARIABLE,
    HeldOutside,
    OuterHold,
    encode_outer_holds,
)
from tests.support.api.direct import request_json
from tests.support.api.server import RunningApi, running_api
from tests.support.waiting import eventually

LEASE_S = 5.0  # long enough to be extended on a machine that stalls
PAST_THE_LEASE_S = LEASE_S + 3  # a single extension does not reach this far


def holders(api: RunningApi, name: str = "db") -> int:
    return len(api.node.replica.table.holders(name))


def locks(client: Any) -> dict[str, Any]:
    """Return a lock of each kind by its name. The names differ, so that all can wait at once."""
    return {
        "db": client.lock("db", timeout=LEASE_S),
        "pool": client.semaphore("pool", limit=2, timeout=LEASE_S),
        "first": client.locks(["first", "second"], timeout=LEASE_S),
        "files": client.lock("files", timeout=LEASE_S, mode="shared"),
    }


async def test_lock_acquired_in_an_if_condition_is_extended_until_released():
    async with running_api() as api:
        client = Client(api.base_url)

        def work(name: str, lock: Any) -> None:
            assert not lock.locked()
            if lock.acquire():
                time.sleep(PAST_THE_LEASE_S)
                assert holders(api, name) == 1
                assert lock.locked()
                lock.extend()
                lock.release()
            else:
                pytest.fail("acquire() returned a false value")
            assert not lock.locked()
            assert holders(api, name) == 0
            with pytest.raises(RuntimeError, match="keep the result of acquire"):
                lock.release()

        await asyncio.gather(
            *(asyncio.to_thread(work, name, lock) for name, lock in locks(client).items())
        )
        await asyncio.to_thread(client.close)


async def test_async_lock_acquired_in_a_condition_or_wait_for_is_extended_until_released():
    async with running_api() as api, AsyncClient(api.base_url) as client:

        async def work(name: str, lock: Any) -> None:
            if await lock.acquire():
                await asyncio.sleep(PAST_THE_LEASE_S)
                assert holders(api, name) == 1
                assert lock.locked()
                await lock.extend()
                await lock.release()
            else:
                pytest.fail("acquire() returned a false value")
            assert holders(api, name) == 0

            if await asyncio.wait_for(lock.acquire(), 30):
                await asyncio.sleep(PAST_THE_LEASE_S)
                assert holders(api, name) == 1
                await asyncio.wait_for(lock.release(), 30)
            else:
                pytest.fail("acquire() returned a false value")
            assert holders(api, name) == 0

        await asyncio.gather(*(work(name, lock) for name, lock in locks(client).items()))


async def test_lock_stays_held_if_the_result_of_acquire_is_only_used_as_a_bool():
    """For example, one method acquires the lock and another releases it."""
    async with running_api() as api, AsyncClient(api.base_url) as client:
        lock = client.lock("db", timeout=LEASE_S)

        async def begin() -> bool:
            is_held = await lock.acquire()
            return bool(is_held)

        assert await begin()
        gc.collect(1)  # only young objects, to be quick enough for the lease
        await asyncio.sleep(PAST_THE_LEASE_S)
        assert holders(api) == 1
        await lock.release()
        assert holders(api) == 0


async def test_hold_of_a_collected_lock_object_is_logged_and_expires(
    caplog: pytest.LogCaptureFixture,
):
    async with running_api() as api, AsyncClient(api.base_url) as client:
        with warnings.catch_warnings(), caplog.at_level(logging.WARNING):
            warnings.simplefilter("ignore")
            assert await client.lock("db", timeout=LEASE_S).acquire()
            gc.collect()
        assert "'db' was not released" in caplog.text
        await eventually(lambda: holders(api) == 0, "the lock has expired")


async def test_unreferenced_hold_is_logged_as_unreleased_even_with_gc_disabled(
    caplog: pytest.LogCaptureFixture,
):
    async with running_api() as api:
        client = Client(api.base_url)

        def forget() -> None:
            assert client.lock("db", timeout=30).acquire()

        gc.disable()
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                await asyncio.to_thread(forget)
            assert "'db' was not released" in caplog.text
        finally:
            gc.enable()
        await asyncio.to_thread(client.close)


async def test_lock_release_does_not_release_the_hold_of_another_thread():
    """This happens in a ``finally`` clause after a refused ``acquire``."""
    async with running_api() as api:
        client = Client(api.base_url)
        lock = client.lock("db", timeout=30)
        held = await asyncio.to_thread(lock.acquire)
        with pytest.raises(RuntimeError):
            lock.release()
        assert holders(api) == 1
        await asyncio.to_thread(held.release)
        await asyncio.to_thread(client.close)


async def test_lock_extend_extends_the_hold_of_the_callers_own_with_block():
    async with running_api() as api, AsyncClient(api.base_url) as client:
        places = client.semaphore("db", limit=2, timeout=30)
        lock = client.lock("other", timeout=30, owner="anna", wait=5)
        both = asyncio.Barrier(2)

        async def work() -> None:
            async with places as held:
                await both.wait()
                await places.extend(60)
                assert held.remaining() > 30
                await both.wait()

        await asyncio.gather(work(), work())

        async def lose(is_lost: asyncio.Event, may_end: asyncio.Event) -> None:
            async with lock as held:
                await request_json(api.node, "DELETE", "locks/other", reason="a test")
                with pytest.raises(LockLost):
                    await held.status()
                is_lost.set()
                await may_end.wait()
                await lock.extend()

        is_lost, may_end = asyncio.Event(), asyncio.Event()
        losing = asyncio.create_task(lose(is_lost, may_end))
        await is_lost.wait()
        async with lock as held:
            await lock.extend(60)
            assert held.remaining() > 30
            may_end.set()
            with pytest.raises(LockLost):
                await losing


async def test_releasing_a_lost_lock_raises_lock_lost():
    async with running_api() as api, AsyncClient(api.base_url) as client:
        lock = client.lock("db", timeout=30)
        await lock.acquire()
        await request_json(api.node, "DELETE", "locks/db", reason="a test")
        with pytest.raises(LockLost):
            await lock.release()


async def test_hold_that_is_garbage_collected_after_use_is_logged_and_expires(
    caplog: pytest.LogCaptureFixture,
):
    async with running_api() as api, AsyncClient(api.base_url) as client:
        lock = client.lock("db", timeout=LEASE_S)
        held = await lock.acquire()
        held.check()
        with warnings.catch_warnings(), caplog.at_level(logging.WARNING):
            warnings.simplefilter("ignore")
            del held
            gc.collect()
        assert "'db' was not released" in caplog.text
        await eventually(lambda: holders(api) == 0, "the lock has expired")


async def test_grant_shorter_than_requested_logs_one_warning(caplog: pytest.LogCaptureFixture):
    async with running_api() as api, AsyncClient(api.base_url) as client:
        with caplog.at_level(logging.WARNING):
            for timeout in (72 * 3_600, 72 * 3_600, 30):
                async with client.lock("db", timeout=timeout, wait=1) as held:
                    await held.extend()
        [told] = caplog.messages
        assert "granted for 1d 00h at a time, not for the requested 3d 00h" in told


async def test_wait_for_a_lock_held_by_an_enclosing_run_is_refused(monkeypatch: pytest.MonkeyPatch):
    async with (
        running_api() as api,
        AsyncClient(api.base_url) as run,
        run.lock("db", timeout=30, owner="run") as held,
    ):
        [one] = (await run.show("db")).holders
        outer = OuterHold(
            resource="db",
            owner="run",
            fencing_token=held.fencing_token,
            granted_at=one.created_at,
        )
        monkeypatch.setenv(OUTER_HOLDS_VARIABLE, encode_outer_holds((), outer))
        async with AsyncClient(api.base_url) as below, asyncio.timeout(10):
            with pytest.raises(HeldOutside):
                await below.lock("db", timeout=30, wait=None).acquire()
            with pytest.raises(HeldOutside):
                await below.locks(["other", "db"], timeout=30, wait=60).acquire()
            async with below.lock("other", timeout=30, wait=None):
                assert not (await below.show("db")).waiters
