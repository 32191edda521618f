"""Both clients watch a real node's events, and resume at another server."""

import asyncio
import contextlib
import gc
from collections.abc import AsyncIterator
from typing import Any

import pytest

from gorilla.api.http.limits import HttpLimits
from gorilla.client import ClosedError, errors
from gorilla.client.core import events
from gorilla.wire.events import (
    AcquiredEventBody,
    GapEventBody,
    PositionEventBody,
    ReleasedEventBody,
)
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, Face, open_client
from tests.support.network.lines import Line, State, line_to
from tests.support.service.node import Node
from tests.support.waiting import eventually


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


class Watch:
    """Reads the events of a blocking or async client, one at a time."""

    def __init__(self, face: Face, **what: Any) -> None:
        self.face = face
        self.events = face.client.events(**{"positions": True, **what})

    async def next(self) -> Any:
        async with asyncio.timeout(10.0):
            if self.face.is_blocking:
                return await asyncio.to_thread(next, self.events)
            return await anext(self.events)

    async def take(self, count: int) -> list[Any]:
        return [await self.next() for _ in range(count)]

    async def close(self) -> None:
        if self.face.is_blocking:
            self.events.close()
        else:
            await self.events.close()


@contextlib.asynccontextmanager
async def watching(kind: str, **what: Any) -> AsyncIterator[tuple[Node, list[Line], Watch]]:
    """Yield two API servers for one node, and a watch that starts at the first server."""
    node = Node()
    async with contextlib.AsyncExitStack() as stack:
        apis = [await stack.enter_async_context(running_api(node)) for _ in range(2)]
        lines = [await stack.enter_async_context(line_to(api.port)) for api in apis]
        face = await stack.enter_async_context(open_client(kind, *(line.url for line in lines)))
        face.client._requester.endpoints.mark_good(lines[0].url)
        watch = Watch(face, **what)
        yield node, lines, watch
        await watch.close()


async def acquire_and_release(face: Face, *names: str) -> None:
    """Acquire and release each of the locks."""
    for name in names:
        lock = await face(lambda c, n=name: c.acquire(n, owner="anna", timeout=30))
        await face(lambda c, k=lock: c.release(k.resource, k.token))


async def test_events_arrive_in_order(kind):
    async with watching(kind, prefix="job/") as (_node, _lines, watch):
        first = await watch.next()
        await acquire_and_release(watch.face, "job/1", "other", "job/2")
        received = await watch.take(4)

    assert isinstance(first, PositionEventBody)
    kinds = [AcquiredEventBody, ReleasedEventBody, AcquiredEventBody, ReleasedEventBody]
    assert [type(event) for event in received] == kinds
    assert [event.resource for event in received] == ["job/1", "job/1", "job/2", "job/2"]
    assert watch.events.last_id == received[-1].number == 6


async def test_events_are_filtered_by_type_and_owner(kind):
    what = {"types": ["released"], "owner": "anna", "after": 0, "positions": False}
    async with watching(kind, **what) as (_, _lines, watch):
        await acquire_and_release(watch.face, "a", "b")
        received = await watch.take(2)

    assert [(type(event), event.resource) for event in received] == [
        (ReleasedEventBody, "a"),
        (ReleasedEventBody, "b"),
    ]


async def test_broken_connection_loses_no_events(kind):
    async with watching(kind, after=0) as (_node, lines, watch):
        await acquire_and_release(watch.face, "a", "b")
        received = await watch.take(3)
        connections = lines[1].connections

        await lines[0].set(State.SHUT)
        await acquire_and_release(watch.face, "c")
        received += await watch.take(3)

        assert lines[1].connections > connections

    assert [event.number for event in received] == [1, 2, 3, 4, 5, 6]


async def test_watch_moves_to_another_node_when_its_node_stops(kind):
    async with running_api() as other:
        node = other.node
        async with (
            running_api(node) as stopping,
            open_client(kind, stopping.base_url, other.base_url) as face,
        ):
            face.client._requester.endpoints.mark_good(stopping.base_url)
            watch = Watch(face)
            assert isinstance(await watch.next(), PositionEventBody)
            await stopping.server.close(0.1)
            await acquire_and_release(face, "a")
            received = await watch.take(2)
            await watch.close()

    assert [event.number for event in received] == [1, 2]


async def test_watch_moves_to_another_node_when_its_node_goes_silent(kind, monkeypatch):
    monkeypatch.setattr(events, "STREAM_IDLE_TIMEOUT_S", 0.5)
    async with watching(kind, after=0) as (_node, lines, watch):
        await acquire_and_release(watch.face, "a")
        received = await watch.take(2)
        await lines[0].set(State.SILENT)
        watch.face.client._requester.endpoints.mark_good(lines[1].url)
        await acquire_and_release(watch.face, "b")
        received += await watch.take(2)

    assert [event.number for event in received] == [1, 2, 3, 4]


async def test_idle_stream_with_heartbeats_is_not_reconnected(kind, monkeypatch):
    monkeypatch.setattr(events, "STREAM_IDLE_TIMEOUT_S", 3.0)
    limits = HttpLimits(heartbeat_s=0.2, sweep_s=0.1)
    async with (
        running_api(limits=limits) as api,
        line_to(api.port) as line,
        open_client(kind, line.url) as face,
    ):
        watch = Watch(face)
        await watch.next()
        waiting = asyncio.create_task(watch.next())
        await asyncio.wait({waiting}, timeout=4.0)
        assert not waiting.done()
        assert line.connections == 1
        await acquire_and_release(face, "a")
        assert (await waiting).number == 1
        await watch.close()


async def test_resuming_from_an_unknown_event_yields_a_gap(kind):
    async with watching(kind, after=1_000) as (_node, _lines, watch):
        gap = await watch.next()
        await acquire_and_release(watch.face, "a")
        after = await watch.next()

    assert isinstance(gap, GapEventBody)
    assert gap.reason == "unknown_id"
    assert after.number == 1


async def test_unknown_event_type_raises_invalid_request(kind):
    async with watching(kind, types=["born"]) as (_node, _lines, watch):
        with pytest.raises(errors.InvalidRequest, match="types"):
            await watch.next()


async def test_closing_a_watch_interrupts_its_wait_for_events(kind):
    async with watching(kind) as (_node, lines, watch):
        await watch.next()
        rest = asyncio.create_task(remaining_events(watch))
        await eventually(lambda: lines[0].connections > 0)

        await watch.close()

        assert await asyncio.wait_for(rest, 5.0) == []


async def test_closing_the_client_ends_its_watches(kind):
    async with watching(kind) as (_node, _lines, watch):
        await watch.next()
        rest = asyncio.create_task(remaining_events(watch))
        await watch.face.close()

        with pytest.raises(ClosedError):
            await asyncio.wait_for(rest, 5.0)


async def test_exception_while_iterating_events_closes_the_stream(kind):
    def leaves(client: Any) -> None:
        for _ in client.events(positions=True):
            raise ZeroDivisionError

    async def leaves_async(client: Any) -> None:
        async for _ in client.events(positions=True):
            raise ZeroDivisionError

    async with (
        running_api() as api,
        line_to(api.port) as line,
        open_client(kind, line.url) as face,
    ):
        for _ in range(3):
            with pytest.raises(ZeroDivisionError):
                await face(leaves if face.is_blocking else leaves_async)
        await eventually(lambda: not line.is_used)
        if face.is_blocking:
            assert not list(face.client._io._attempts)


async def test_closing_the_client_disconnects_an_unread_watch(kind):
    said: list[Any] = []
    loop = asyncio.get_running_loop()
    loop.set_debug(True)
    loop.set_exception_handler(lambda _loop, context: said.append(context["message"]))
    async with running_api() as api, line_to(api.port) as line:
        face = Face(kind, line.url)
        watch = Watch(face, positions=True)
        await watch.next()
        assert line.is_used

        await face.close()

        await eventually(lambda: not line.is_used)
        del watch, face
        gc.collect()
    assert said == []


async def remaining_events(watch: Watch) -> list[Any]:
    if watch.face.is_blocking:
        return await asyncio.to_thread(list, watch.events)
    return [event async for event in watch.events]
