"""One lock object shared by many blocks, which may enter and exit in different threads."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest

from gorilla.client import AlreadyHeld, AsyncClient, Client, LockHeld, LockLost, WaitTimeout
from tests.support.api.direct import request_json
from tests.support.api.server import RunningApi, running_api
from tests.support.service.node import Fate
from tests.support.waiting import DEADLINE_S, eventually

Thread = Callable[..., Any]


def holders(api: RunningApi, lock: str = "db") -> list[int]:
    """Return the fencing tokens of a lock's holders."""
    return sorted(lease.fencing_token for lease in api.node.replica.table.holders(lock))


async def until_extended(held: Any) -> None:
    token = held.token
    await eventually(lambda: held.token != token, "the lock is extended")


@contextlib.asynccontextmanager
async def threads(count: int) -> AsyncIterator[list[Thread]]:
    """Yield ``count`` worker threads, as of a web framework, that each run a given function."""
    with contextlib.ExitStack() as stack:
        pools = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(count)]
        loop = asyncio.get_running_loop()

        def runner(pool: ThreadPoolExecutor) -> Thread:
            return lambda *call: loop.run_in_executor(pool, *call)

        yield [runner(pool) for pool in pools]


@contextlib.asynccontextmanager
async def blocking(api: RunningApi) -> AsyncIterator[Client]:
    """Yield a blocking client; close it in a thread, since this event loop serves the API."""
    client = Client(api.base_url)
    try:
        yield client
    finally:
        await asyncio.to_thread(client.close)


def request(lock: Any) -> Iterator[Any]:
    """A generator that holds a lock across its ``yield``, like a framework's request hook."""
    with lock as held:
        yield held


def ends(work: Iterator[Any]) -> None:
    assert next(work, None) is None


async def test_block_releases_its_own_hold_whichever_thread_exits_it():
    async with running_api() as api, threads(3) as (one, two, three), blocking(api) as client:
        places = client.semaphore("db", limit=3, timeout=30)
        works = [request(places) for _ in range(3)]
        held = [await run(next, work) for run, work in zip((one, two, two), works, strict=True)]
        numbers = [each.fencing_token for each in held]

        await two(ends, works[0])
        assert holders(api) == numbers[1:]
        await three(ends, works[2])
        assert holders(api) == [numbers[1]]
        held[1].check()
        await one(ends, works[1])
        assert holders(api) == []
        assert not places.locked()


async def test_with_block_that_lost_its_lock_does_not_release_the_next_holders_lock():
    async with running_api() as api, threads(2) as (one, two), blocking(api) as client:
        lock = client.lock("db", timeout=30)
        lost, works = request(lock), request(lock)
        await one(next, lost)
        await request_json(api.node, "DELETE", "locks/db", reason="it hangs")
        held = await two(next, works)

        with pytest.raises(LockLost):
            await two(ends, lost)

        assert holders(api) == [held.fencing_token]
        await one(ends, works)
        assert holders(api) == []


async def test_exit_from_an_unrelated_thread_releases_nothing_until_all_with_blocks_exit():
    async with running_api() as api, threads(3) as (one, two, three), blocking(api) as client:
        places = client.semaphore("db", limit=2, timeout=6)
        holds = [await one(places.__enter__), await two(places.__enter__)]
        with pytest.raises(RuntimeError, match="keep the result of acquire"):
            await three(places.__exit__, None, None, None)
        for held in holds:
            await until_extended(held)
        assert len(holders(api)) == 2

        await three(places.__exit__, None, None, None)

        assert holders(api) == []


async def test_exception_gets_a_note_if_it_is_unclear_which_with_block_exited():
    async with running_api() as api, threads(3) as (one, two, three), blocking(api) as client:
        places = client.semaphore("db", limit=2, timeout=30)
        await one(places.__enter__)
        await two(places.__enter__)
        error = ZeroDivisionError()
        await three(places.__exit__, ZeroDivisionError, error, None)
        assert "is unclear which" in error.__notes__[0]


async def test_exit_stack_releases_its_own_hold_from_another_thread():
    async with running_api() as api, threads(2) as (one, two), blocking(api) as client:
        places = client.semaphore("db", limit=2, timeout=30)
        stacks = [contextlib.ExitStack() for _ in range(2)]
        first = await one(stacks[0].enter_context, places)
        second = await two(stacks[1].enter_context, places)
        await two(stacks[0].close)
        assert holders(api) == [second.fencing_token]
        assert first.lost is None
        await two(stacks[1].close)
        assert holders(api) == []


async def test_lock_stays_held_when_its_exit_stack_is_garbage_collected():
    async with running_api() as api, threads(1) as (one,), blocking(api) as client:
        held = await one(contextlib.ExitStack().enter_context, client.lock("db", timeout=6))
        await until_extended(held)
        assert holders(api) == [held.fencing_token]


async def test_second_acquire_in_one_thread_waits_until_the_first_is_released():
    async with running_api() as api, threads(2) as (one, two), blocking(api) as client:
        lock = client.lock("db", timeout=30, wait=20)
        first = await one(lock.acquire)
        second = asyncio.ensure_future(one(lock.acquire))
        await eventually(lambda: len(api.node.replica.table.waiters.queue("db")) == 1)
        await two(first.release)
        await two((await second).release)

        soon = client.lock("db", timeout=30, wait=0.2)
        first = await one(soon.acquire)
        with pytest.raises(WaitTimeout):
            await one(soon.acquire)
        with pytest.raises(AlreadyHeld):
            await one(client.lock("db", timeout=30).acquire)
        await one(first.release)


async def test_nested_with_block_on_the_same_lock_does_not_wait_for_itself():
    async with running_api() as api, blocking(api) as client:
        lock = client.lock("db", timeout=30, wait=None)

        def nested() -> None:
            with lock, pytest.raises(AlreadyHeld), lock:
                raise AssertionError

        await asyncio.wait_for(asyncio.to_thread(nested), DEADLINE_S)


@pytest.mark.parametrize("named", [{"owner": "anna"}, {}])
async def test_second_thread_with_the_same_owner_or_session_waits_for_the_first_hold(
    named: dict[str, str],
):
    async with running_api() as api, threads(2) as (one, two), blocking(api) as client:
        maker = client if named else await one(client.session(ttl=30).open)
        lock = maker.lock("db", timeout=30, wait=20, **named)
        first = await one(lock.acquire)
        second = asyncio.ensure_future(two(lock.acquire))
        await asyncio.sleep(0.2)
        assert not second.done()
        await one(first.release)
        await two((await second).release)

        soon = maker.lock("db", timeout=30, wait=0.2, **named)
        first = await one(soon.acquire)
        with pytest.raises(AlreadyHeld):
            await two(soon.acquire)


@pytest.mark.parametrize("named", [{"owner": "anna"}, {}])
async def test_second_thread_does_not_request_a_lock_whose_release_is_in_flight(
    named: dict[str, str],
):
    async with running_api() as api, threads(2) as (one, two), blocking(api) as client:
        maker = client if named else await one(client.session(ttl=30).open)
        lock = maker.lock("db", timeout=30, **named)
        first = await one(lock.acquire)
        consensus = api.node.consensus
        consensus.fate, offers = Fate.DELAY, len(consensus.offered)
        releasing = one(first.release)
        await eventually(lambda: len(consensus.offered) > offers)
        try:
            with pytest.raises(AlreadyHeld):
                await two(lock.acquire)
        finally:
            consensus.fate = Fate.DELIVER
            consensus.deliver_delayed()
        await releasing
        await two((await two(lock.acquire)).release)


async def test_async_block_can_be_entered_and_exited_in_different_tasks():
    async with running_api() as api, AsyncClient(api.base_url) as client:
        places = client.semaphore("db", limit=2, timeout=30)

        async def request() -> AsyncIterator[Any]:
            async with places as held:
                yield held

        async def ends(work: AsyncIterator[Any]) -> None:
            assert await anext(work, None) is None

        works = [request(), request()]
        held = [await asyncio.create_task(anext(work)) for work in works]
        await asyncio.create_task(ends(works[0]))
        assert holders(api) == [held[1].fencing_token]
        await asyncio.create_task(ends(works[1]))
        assert holders(api) == []
        with pytest.raises(LockHeld):
            async with client.lock("a", timeout=3), client.lock("a", owner="b", timeout=3):
                raise AssertionError


async def test_block_in_another_thread_fails_after_close_and_then_releases_its_lock():
    async with running_api() as api, threads(1) as (worker,), blocking(api) as client:
        losses: list[LockLost] = []
        work = request(client.lock("db", timeout=600, on_lost=losses.append))
        await worker(next, work)

        await asyncio.to_thread(client.close)

        await eventually(lambda: bool(losses))
        assert holders(api) == [1]
        with pytest.raises(LockLost, match="closed"):
            await worker(ends, work)
        assert holders(api) == []


@pytest.mark.parametrize("goes_on", [False, True])
async def test_task_that_closes_its_client_inside_a_block_is_cancelled_only_afterwards(goes_on):
    async with running_api() as api:
        client, steps = AsyncClient(api.base_url), []
        other = await client.lock("other", timeout=600).acquire()

        async def work() -> None:
            async with client.lock("db", timeout=600, cancel_on_lost=True):
                await client.close()
                steps.append((holders(api), holders(api, "other")))
                if goes_on:
                    await asyncio.sleep(60)
                    steps.append("not cancelled")

        with pytest.raises(LockLost, match="closed"):
            await asyncio.create_task(work())

        assert steps == [([2], [])]
        assert other.lost is None
        assert holders(api) == []


@pytest.mark.parametrize(
    ("held", "wanted"),
    [
        ({}, {}),
        ({}, {"mode": "shared"}),
        ({"mode": "shared"}, {}),
        ({"owner": "job", "mode": "shared"}, {"owner": "job", "mode": "shared"}),
        ({"owner": "job", "reuse": False}, {"owner": "job", "reuse": False}),
    ],
)
async def test_thread_with_an_event_loop_refuses_an_endless_wait_for_its_own_block(held, wanted):
    async def handle_second_request(client: Client) -> None:
        with contextlib.ExitStack() as first_request:
            first_request.enter_context(client.lock("db", timeout=600, **held))
            for lock in (
                client.lock("db", timeout=600, wait=None, **wanted),
                client.locks(["log", "db"], timeout=600, wait=None, **wanted),
                client.lock_any(["db"], timeout=600, wait=None, **wanted),
            ):
                with pytest.raises(AlreadyHeld, match="AsyncClient"):
                    lock.acquire()

    async with running_api() as api, blocking(api) as client, asyncio.timeout(20):
        await asyncio.to_thread(asyncio.run, handle_second_request(client))


@pytest.mark.parametrize("owner", [None, "job"])
async def test_thread_with_an_event_loop_waits_for_a_hold_that_it_has_handed_on(owner, caplog):
    async def acquire_twice(client: Client) -> None:
        lock = client.lock("db", timeout=600, wait=None, owner=owner)
        handed_on.append(lock.acquire())
        lock.acquire().release()

    handed_on: list[Any] = []
    async with running_api() as api, blocking(api) as client:
        loop = asyncio.create_task(asyncio.to_thread(asyncio.run, acquire_twice(client)))
        await eventually(lambda: loop.done() or "event loop" in caplog.text)
        await asyncio.to_thread(handed_on[0].release)
        await loop

    assert "until another thread releases" in caplog.text


async def test_thread_with_an_event_loop_still_waits_where_the_wait_can_end():
    async def handle_requests(client: Client) -> None:
        shared = client.lock("log", timeout=600, mode="shared", wait=None)
        for held in [shared.acquire(), shared.acquire()]:
            held.release()
        held = client.lock("own", timeout=600).acquire()
        with pytest.raises(WaitTimeout):
            client.lock("own", timeout=600, wait=0.01).acquire()
        held.release()
        client.lock("db", timeout=600, owner="job", wait=None).acquire().release()

    async with running_api() as api, threads(1) as (other_thread,), blocking(api) as client:
        lock = client.lock("db", timeout=2, owner="job", extend=False)
        await other_thread(lock.acquire)
        await asyncio.to_thread(asyncio.run, handle_requests(client))


@pytest.mark.parametrize("in_session", [False, True])
async def test_blocks_that_end_together_after_close_share_one_runtime(in_session, monkeypatch):
    async def work(factory: Any, name: str) -> None:
        async with factory.lock(name, timeout=600):
            entered.append(name)
            await may_end.wait()

    names, entered, may_end = [f"shard/{number}" for number in range(20)], [], asyncio.Event()
    monkeypatch.setattr("gorilla.client.core.hold.CLEANUP_TIMEOUT_S", 60)
    async with running_api() as api:
        async with AsyncClient(api.base_url) as client, contextlib.AsyncExitStack() as stack:
            factory = await stack.enter_async_context(client.session(600)) if in_session else client
            blocks = [asyncio.ensure_future(work(factory, name)) for name in names]
            await eventually(lambda: len(entered) == len(names))
        assert all(holders(api, name) for name in names)
        make_runtime = Mock(wraps=client._runtimes._make)
        monkeypatch.setattr(client._runtimes, "_make", make_runtime)

        may_end.set()
        errors = await asyncio.gather(*blocks, return_exceptions=True)

        assert {type(error) for error in errors} == {LockLost}
        assert not any(holders(api, name) for name in names)
        assert make_runtime.call_count <= 1 + in_session
