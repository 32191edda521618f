"""Many concurrent calls with both clients: few connections are used, and no call starves."""

import asyncio
import logging
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from gorilla.client import AsyncClient, Client, ClosedError, Unavailable, WaitTimeout
from gorilla.client.core import limits, retry
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, Face, open_client
from tests.support.client.stub_server import OK, Handler, sends, stub
from tests.support.waiting import eventually

REQUESTS, WAITS = 3, 5
LONG_TIMEOUTS = {"attempt_s": 30.0, "deadline_s": 60.0}


@pytest.fixture(params=FACES)
async def kind(request, monkeypatch) -> str:
    """The kind of client, with small concurrency limits and enough threads."""
    monkeypatch.setattr(limits, "REQUESTS_IN_FLIGHT_MAX", REQUESTS)
    monkeypatch.setattr(limits, "WAITING_REQUESTS_MAX", WAITS)
    monkeypatch.setattr(retry, "LOCK_POLL_INTERVAL_S_MIN", 0.05)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(64))
    return request.param


class RequestRecorder:
    """Records a client's requests, and the peak number in flight."""

    def __init__(self, client: Any) -> None:
        self.most = 0
        self.sent: list[Any] = []
        self._now: list[Any] = []
        self._send = client._io.send
        client._io.send = self.send

    async def send(self, endpoint: str, call: Any, timeout_s: float) -> Any:
        self.sent.append(call)
        self._now.append(None)
        self.most = max(self.most, len(self._now))
        try:
            return await self._send(endpoint, call, timeout_s)
        finally:
            self._now.pop()


def after(event: asyncio.Event) -> Handler:
    async def act(writer: asyncio.StreamWriter) -> bool:
        await event.wait()
        return await sends(OK)(writer)

    return act


def started(face: Face, ask: Callable[[Any], Any]) -> "asyncio.Task[Any]":
    return asyncio.create_task(face(ask))


def acquires(name: str, owner: str = "o", **options: Any) -> Callable[[Any], Any]:
    return lambda client: client.acquire(name, owner=owner, timeout=600, **options)


def release_alone(client: Any) -> Any:
    """A call with the caller's own key joins no batch, so it needs a connection."""
    return client.release("a", "t", idempotency_key="own")


def queued(face: Face) -> int:
    return face.client._requester._limits.waits.queued


async def waiters(other: AsyncClient, name: str, count: int) -> list[str]:
    """Wait until a lock has ``count`` waiters, and return their owners."""
    async with asyncio.timeout(30):
        while len(found := (await other.show(name)).waiters) != count:
            await asyncio.sleep(0.01)
    return [one.owner for one in found]


async def test_calls_beyond_the_limit_queue_in_the_client_and_share_its_connections(kind):
    may_answer = asyncio.Event()
    async with (
        stub(after(may_answer)) as node,
        open_client(kind, node.url, **LONG_TIMEOUTS) as face,
    ):
        calls = [started(face, release_alone) for _ in range(20)]
        limit = face.client._requester._limits._by_method["DELETE"]
        await eventually(lambda: limit.queued + len(node.requests) == 20)
        may_answer.set()
        await asyncio.gather(*calls)

    assert len(node.requests) == 20
    assert node.connections <= REQUESTS + 1  # two threads may pass at the same instant


async def test_call_that_times_out_in_the_client_queue_is_not_sent_and_names_the_limit(kind):
    may_answer = asyncio.Event()
    async with (
        stub(after(may_answer)) as node,
        open_client(kind, node.url, **LONG_TIMEOUTS) as face,
    ):
        before = [started(face, release_alone) for _ in range(REQUESTS)]
        await eventually(lambda: len(node.requests) == REQUESTS)
        face.client._requester.settings = type(face.client.settings)(deadline_s=0.2)

        with pytest.raises(Unavailable, match="this client: 3 other requests") as caught:
            await face(lambda c: c.release("late", "t"))
        may_answer.set()
        await asyncio.gather(*before)

    assert caught.value.attempts == 0
    assert len(node.requests) == REQUESTS


async def test_unanswered_acquires_do_not_delay_a_release(kind):
    never = asyncio.Event()
    acts = [*[after(never)] * REQUESTS, sends(OK)]
    async with stub(*acts) as node, open_client(kind, node.url, **LONG_TIMEOUTS) as face:
        stuck = [started(face, acquires("a")) for _ in range(REQUESTS)]
        await eventually(lambda: len(node.requests) == REQUESTS)
        stuck += [started(face, acquires("a")) for _ in range(5)]

        await face(lambda c: c.release("b", "t"))

        await face(lambda c: c.hang_up())
        ends = await asyncio.gather(*stuck, return_exceptions=True)
    assert {type(end) for end in ends} == {ClosedError}


@pytest.mark.parametrize("wait", [0, 60])
async def test_free_locks_are_all_granted_over_few_connections(kind, wait, caplog):
    async with running_api() as api, open_client(kind, api.base_url, **LONG_TIMEOUTS) as face:
        recorder = RequestRecorder(face.client)
        with caplog.at_level(logging.WARNING):
            locks = await asyncio.gather(*(face(acquires(f"a/{n}", wait=wait)) for n in range(40)))

    assert len({lock.resource for lock in locks}) == len(recorder.sent) == 40
    assert recorder.most <= 2 * REQUESTS + 2
    assert caplog.records == []


async def test_waits_beyond_the_limit_block_no_other_calls_and_are_all_served(kind):
    async with (
        running_api() as api,
        AsyncClient(api.base_url) as other,
        open_client(kind, api.base_url, **LONG_TIMEOUTS) as face,
    ):
        busy, soon = [await other.acquire(name, owner="x", timeout=600) for name in ("a", "b")]
        own = await face(acquires("own"))

        async def takes_turn(owner: str) -> None:
            lock = await face(acquires("a", owner, wait=120))
            await face(lambda c: c.release("a", lock.token))

        crowd = [asyncio.create_task(takes_turn(f"w{n}")) for n in range(WAITS + 4)]
        await waiters(other, "a", WAITS)
        last = started(face, acquires("b", wait=120))
        await eventually(lambda: queued(face) == 5)

        own = await face(lambda c: c.extend("own", own.token, 700))
        await face(lambda c: c.release("own", own.token))
        await face(acquires("free", wait=120))
        with pytest.raises(WaitTimeout) as caught:
            await face(acquires("a", "hasty", wait=0.2))
        assert caught.value.holder.owner == "x"
        await other.release("b", soon.token)
        assert (await last).resource == "b"
        await waiters(other, "a", WAITS)

        await other.release("a", busy.token)
        await asyncio.gather(*crowd)


async def test_waiters_keep_their_queue_order_across_long_polls(kind):
    async with (
        running_api() as api,
        AsyncClient(api.base_url) as other,
        open_client(kind, api.base_url, wait_slice_s=0.3, **LONG_TIMEOUTS) as face,
    ):
        await other.acquire("a", owner="x", timeout=600)
        crowd = []
        for number in range(WAITS):
            crowd.append(started(face, acquires("a", f"w{number}", wait=120)))
            await waiters(other, "a", number + 1)
        recorder = RequestRecorder(face.client)
        await eventually(lambda: len(recorder.sent) >= 3 * WAITS)

        assert await waiters(other, "a", WAITS) == [f"w{number}" for number in range(WAITS)]
        assert all(call.wait_s for call in recorder.sent)
        await face.close()
        await asyncio.gather(*crowd, return_exceptions=True)


@pytest.mark.parametrize("key", [None, "own"])
async def test_waiter_that_keeps_its_queue_position_also_keeps_its_client_concurrency_slot(
    kind, key
):
    async with (
        running_api() as api,
        AsyncClient(api.base_url) as other,
        open_client(kind, api.base_url, **LONG_TIMEOUTS) as face,
    ):
        await other.acquire("a", owner="x", timeout=600)
        crowd = [started(face, acquires("a", f"w{n}", wait=120)) for n in range(WAITS - 1)]
        await waiters(other, "a", WAITS - 1)
        with pytest.raises(WaitTimeout):
            await face(acquires("a", "back", wait=0.05, keep_place=5, idempotency_key=key))
        crowd.append(started(face, acquires("a", "late", wait=120)))
        await eventually(lambda: queued(face) == 1)
        recorder = RequestRecorder(face.client)

        crowd.append(started(face, acquires("a", "back", wait=120, idempotency_key=key and "next")))

        await eventually(lambda: any(b'"back"' in call.body for call in recorder.sent))
        assert all(call.wait_s for call in recorder.sent if b'"back"' in call.body)
        assert queued(face) == 1
        await face.close()
        await asyncio.gather(*crowd, return_exceptions=True)


async def test_closing_ends_the_waits_that_queue_in_the_client(kind):
    async with (
        running_api() as api,
        AsyncClient(api.base_url) as other,
        open_client(kind, api.base_url, **LONG_TIMEOUTS) as face,
    ):
        await other.acquire("a", owner="x", timeout=600)
        crowd = [started(face, acquires("a", f"w{n}", wait=120)) for n in range(WAITS + 4)]
        await waiters(other, "a", WAITS)

        await face.close()

        ends = await asyncio.wait_for(asyncio.gather(*crowd, return_exceptions=True), 30)
        assert {type(end) for end in ends} == {ClosedError}
        await waiters(other, "a", 0)


@pytest.mark.parametrize("end", ["cancel", "close"])
async def test_acquires_still_queued_in_the_client_are_not_sent_after_cancel_or_close(
    end, monkeypatch
):
    monkeypatch.setattr(limits, "REQUESTS_IN_FLIGHT_MAX", REQUESTS)
    async with running_api() as api, AsyncClient(api.base_url) as other:
        async with AsyncClient(api.base_url) as client:
            recorder = RequestRecorder(client)
            locks = [client.lock(f"a/{number}", timeout=600) for number in range(20)]
            tasks = [asyncio.create_task(lock.acquire()) for lock in locks]
            await asyncio.sleep(0)
            if end == "cancel":
                for task in tasks:
                    task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

        asked = {call.path for call in recorder.sent if "/locks/" in call.path and call.body}
        assert len(asked) == REQUESTS
        assert [lock async for lock in other.list_locks()] == []


@pytest.mark.long  # a large size
@pytest.mark.parametrize("wait", [0, 60])
async def test_five_thousand_concurrent_async_acquires_of_free_locks_all_succeed(wait):
    async with running_api() as api, AsyncClient(api.base_url, deadline_s=120) as client:
        recorder = RequestRecorder(client)
        locks = (client.lock(f"a/{n}", timeout=600, wait=wait) for n in range(5_000))

        held = await asyncio.gather(*(lock.acquire() for lock in locks))

        assert len({one.fencing_token for one in held}) == 5_000
        assert recorder.most <= 2 * limits.REQUESTS_IN_FLIGHT_MAX


@pytest.mark.long  # a large size
@pytest.mark.parametrize("wait", [0, 60])
async def test_a_thousand_threads_get_their_free_locks_at_once(wait):
    def all_at_once(url: str) -> tuple[int, int]:
        ready = threading.Barrier(1_000)
        with Client(url, deadline_s=120) as client, ThreadPoolExecutor(1_000) as pool:
            recorder = RequestRecorder(client)

            def take(number: int) -> int:
                ready.wait(60)
                return acquires(f"a/{number}", wait=wait)(client).fencing_token

            return len(set(pool.map(take, range(1_000)))), recorder.most

    async with running_api() as api:
        granted, most = await asyncio.to_thread(all_at_once, api.base_url)

    assert granted == 1_000
    assert most <= 2 * limits.REQUESTS_IN_FLIGHT_MAX + 10
