"""Both faces of the client with many locks at once, on a real API: few requests for all of them."""

import asyncio
import contextlib
import threading
from typing import Any

import pytest

from tests.support.api.server import running_api, until
from tests.support.client.faces import FACES, face_of

HOLDS = 60


@pytest.mark.parametrize("kind", FACES)
async def test_many_locks_are_kept_and_released_by_few_requests(kind):
    async with running_api() as api, face_of(kind, api.base_url) as face:
        held = [
            await face(lambda c, n=n: c.lock(f"shard/{n}", timeout=3, owner="me").acquire())
            for n in range(HOLDS)
        ]
        before, tokens = api.server.requests, [lock.token for lock in held]
        await until(lambda: all(one.token != t for one, t in zip(held, tokens, strict=True)))
        extending = api.server.requests - before
        await face.close()
        releasing = api.server.requests - before - extending

        assert extending < HOLDS / 2
        assert releasing < HOLDS / 2
        assert not api.node.replica.table.holders("shard/0")
        assert not (await api.ask("GET", "/api/v1/locks")).json["locks"]


@pytest.mark.parametrize("kind", FACES)
async def test_a_node_without_batches_keeps_and_releases_them_too(kind):
    async with running_api() as api, face_of(kind, api.base_url) as face:
        del api.api.router._exact["/api/v1/batch"]
        held = [
            await face(lambda c, n=n: c.lock(f"shard/{n}", timeout=2, owner="me").acquire())
            for n in range(HOLDS)
        ]
        await asyncio.sleep(2.5)
        assert all(lock.remaining() > 0 for lock in held)
        await face.close()
        assert not (await api.ask("GET", "/api/v1/locks")).json["locks"]


@pytest.mark.parametrize("kind", FACES)
async def test_a_client_is_closed_in_time_though_the_node_that_it_talked_to_is_gone(kind):
    async with running_api() as other, contextlib.AsyncExitStack() as first:
        api = await first.enter_async_context(running_api(other.node))
        async with face_of(kind, api.base_url, other.base_url) as face:
            face.client._requester.endpoints.good(api.base_url)
            held = [
                await face(lambda c, n=n: c.lock(f"shard/{n}", timeout=60, owner="me").acquire())
                for n in range(HOLDS)
            ]
            await first.aclose()

        assert all(lock.is_over for lock in held)
        assert not (await other.ask("GET", "/api/v1/locks")).json["locks"]


@pytest.mark.parametrize("kind", FACES)
async def test_whoever_is_asked_for_its_lock_may_let_go_as_it_is_told(kind):
    done, before = threading.Event(), threading.active_count()

    def let_go(held: Any) -> None:
        if held.release_requested is not None:
            held.release()
            done.set()

    async def let_go_later(held: Any) -> None:
        if held.release_requested is not None:
            await held.release()
            done.set()

    async with running_api() as api, face_of(kind, api.base_url) as face:
        called = let_go if face.is_blocking else let_go_later
        lock = face.client.lock("job", timeout=0.9, on_extended=called)
        held = await face(lambda _client: lock.acquire())
        await face(lambda client: client.request_release("job", owner="bert"))
        await until(done.is_set)

        assert api.node.replica.table.holders("job") == ()
        assert held.lost is None
    assert not [thread for thread in threading.enumerate() if "keeper" in thread.name]
    assert threading.active_count() <= before + 2
    assert not [task for task in asyncio.all_tasks() if "keeper" in task.get_name()]
