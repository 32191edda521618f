"""An overloaded node refuses new acquires cheaply, and serves all other requests."""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop

from gorilla.api.http import shedding
from gorilla.service.replication.admission import OVERLOAD_INITIAL_ADMISSION_LIMIT
from tests.support.api.server import (
    RawResponse,
    RunningApi,
    raw_connection,
    read_raw,
    running_api,
)
from tests.support.service.node import Fate, Node, acquired
from tests.support.waiting import eventually

BODY = b'{"owner":"anna","timeout":30}'
HEALTH = b"GET /_health HTTP/1.1\r\nHost: x\r\n\r\n"
CLIENT_COUNT = 60


def acquire(name: str, *lines: str) -> bytes:
    head = "".join(f"{line}\r\n" for line in (f"Content-Length: {len(BODY)}", *lines))
    return f"POST /api/v1/locks/{name} HTTP/1.1\r\nHost: x\r\n{head}\r\n".encode() + BODY


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def on_loop(request):
    def run(test: Callable[[], Coroutine[Any, Any, None]]) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(test())

    return run


def connect_and_acquire(api: RunningApi, name: str) -> socket.socket:
    """Connect and send an acquire without yielding to the event loop."""
    caller = socket.create_connection(("127.0.0.1", api.port))
    caller.sendall(acquire(name))
    return caller


def simulate_overload(api: RunningApi, limit: int = 0) -> None:
    """Put admission control into the state that sustained overload causes."""
    admission = api.node.proposals.admission
    admission.limit = limit
    admission._emptied_s = None


async def send_after_connect(api: RunningApi, request: bytes) -> RawResponse:
    async with raw_connection(api.port) as (reader, writer):
        # Send after a pause: a request that arrives with the connection may be shed before it is
        # opened.
        await asyncio.sleep(0.02)
        writer.write(request)
        return await read_raw(reader)


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_all_pending_connections_are_opened_within_a_few_loop_iterations(new_loop) -> None:
    async def test() -> int:
        async with running_api() as api:
            callers = [
                socket.create_connection(("127.0.0.1", api.port)) for _ in range(CLIENT_COUNT)
            ]
            turns = 0
            while api.server.connection_count < CLIENT_COUNT:
                turns += 1
                await asyncio.sleep(0)
            for caller in callers:
                caller.close()
            await eventually(lambda: api.server.connection_count == 0)
            return turns

    with asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(test()) <= 10


async def test_overloaded_node_refuses_an_acquire_without_parsing_or_proposing_it() -> None:
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        await asyncio.sleep(0.02)
        simulate_overload(api)
        answers = []
        for given in ((), ("X-Request-Id: mine-1",), ("Connection: keep-alive",)):
            writer.write(acquire("a", *given))
            answers.append(await read_raw(reader))
        writer.write(b"GET /_health HTTP/1.1\r\nHost: x\r\n\r\n")
        health = await read_raw(reader)
        metrics = (await api.ask("GET", "/metrics")).content.decode()

    for answer in answers:
        assert (answer.status, answer.json["code"], answer.closed) == (503, "overloaded", False)
        assert "nothing was done" in answer.json["detail"]
        assert answer.headers["retry-after"] == "1"
        assert answer.headers["content-type"] == "application/problem+json"
        assert answer.headers["x-request-id"] == answer.json["requestId"]
    assert answers[1].json["requestId"] == "mine-1"
    assert health.status == 200
    assert not api.node.consensus.offered
    assert api.server.request_count == 2
    told = (
        'gorilla_http_requests_total{method="POST",route="/api/v1/locks/{resource}",status="503"}'
    )
    assert f"{told} 3.0" in metrics


def test_connection_stays_open_after_an_overload_refusal_and_is_served_later(on_loop) -> None:
    async def test() -> None:
        async with running_api() as api:
            simulate_overload(api)
            async with raw_connection(api.port) as (reader, writer):
                writer.write(acquire("a"))
                refused = await read_raw(reader)
                assert (refused.status, refused.json["code"]) == (503, "overloaded")
                assert (refused.headers["retry-after"], refused.closed) == ("1", False)

                simulate_overload(api, 1)
                writer.write(acquire("a"))
                assert (await read_raw(reader)).status == 200
                assert api.node.proposals.admission.reserved == 0
            await eventually(lambda: api.server.connection_count == 0)

    on_loop(test)


async def test_health_probe_is_served_on_a_new_connection_under_overload() -> None:
    async with running_api() as api:
        simulate_overload(api)
        async with raw_connection(api.port) as (reader, writer):
            for _ in range(2):
                writer.write(HEALTH)
                assert (await read_raw(reader)).status == 200
            assert api.server.request_count == 0
            writer.write(HEALTH.replace(b"x\r", b"x\r\nX-Request-Id: mine\r"))
            assert (await read_raw(reader)).headers["x-request-id"] == "mine"


@pytest.mark.parametrize("is_opened", [False, True])
def test_refusals_of_rapid_retries_are_delayed_but_those_of_new_clients_are_not(
    on_loop, monkeypatch, is_opened
) -> None:
    monkeypatch.setattr(shedding, "REFUSAL_SPACING_S", 3_600.0)
    monkeypatch.setattr(shedding, "REFUSAL_DELAY_S_MAX", 3_600.0)

    async def test() -> None:
        async with running_api() as api:
            simulate_overload(api)
            async with raw_connection(api.port) as (reader, writer):
                await ask_again(api, reader, writer)

    async def ask_again(api, reader, writer) -> None:
        if is_opened:
            writer.write(b"GET /_ready HTTP/1.1\r\nHost: x\r\n\r\n")
            assert (await read_raw(reader)).status == 200
            await asyncio.sleep(0)
        for _ in range(2):
            writer.write(acquire("a"))
            assert (await read_raw(reader)).status == 503
        writer.write(acquire("a"))
        again = asyncio.ensure_future(read_raw(reader))

        for _ in range(3):
            assert (await send_after_connect(api, acquire("b"))).status == 503
        assert not again.done()

        api.connections.shedding.send_delayed_refusals()
        assert (await again).status == 503

    on_loop(test)


def test_the_newest_pending_connections_are_served_first(on_loop) -> None:
    async def test() -> None:
        async with running_api() as api:
            callers = [connect_and_acquire(api, f"{n:02}") for n in range(CLIENT_COUNT)]
            proposals = api.node.proposals.counts
            await eventually(lambda: proposals.resolved == CLIENT_COUNT)
            for caller in callers:
                caller.close()
            await eventually(lambda: api.server.connection_count == 0)
            locks = [c.lock for b in api.node.consensus.offered for _, c in b.commands]
            assert locks.index(f"{CLIENT_COUNT - 1:02}") < locks.index("01")

    on_loop(test)


def test_disconnected_clients_in_a_burst_are_dropped_and_the_rest_get_responses(on_loop) -> None:
    async def test() -> None:
        async with running_api() as api:
            gone = [connect_and_acquire(api, f"gone-{n}") for n in range(CLIENT_COUNT)]
            for caller in gone:
                caller.close()
            there = [
                connect_and_acquire(api, f"there-{n}")
                for n in range(2 * OVERLOAD_INITIAL_ADMISSION_LIMIT)
            ]
            streams = [await asyncio.open_connection(sock=caller) for caller in there]
            answers = [await read_raw(reader) for reader, _ in streams]
            for _, writer in streams:
                writer.close()
            await eventually(lambda: api.server.connection_count == 0)

            statuses = Counter(answer.status for answer in answers)
            assert statuses.keys() == {200, 503}
            assert statuses[200] >= OVERLOAD_INITIAL_ADMISSION_LIMIT
            locks = [c.lock for b in api.node.consensus.offered for _, c in b.commands]
            assert len(locks) == statuses[200]
            assert not [lock for lock in locks if lock.startswith("gone")]

    on_loop(test)


async def test_extensions_releases_and_reads_are_served_under_overload() -> None:
    async with running_api() as api:
        path = "/api/v1/locks/a"
        token = (await api.ask("POST", path, json={"owner": "anna", "timeout": 30})).json["token"]
        simulate_overload(api)
        renewed = await api.ask("PUT", f"{path}/{token}", json={"timeout": 60})
        statuses = [
            (await api.ask(method, at)).status
            for method, at in (
                ("GET", path),
                ("GET", "/_ready"),
                ("DELETE", f"{path}/{renewed.json['token']}"),
            )
        ]
        assert (renewed.status, statuses) == (200, [200, 200, 204])


async def test_an_acquire_outside_the_fast_path_is_also_refused_under_overload() -> None:
    node = Node()
    async with running_api(node) as api:
        node.consensus.fate = Fate.DELAY
        held = [asyncio.ensure_future(acquired(node, f"o{n}", f"l{n}")) for n in range(20)]
        await asyncio.sleep(0)
        simulate_overload(api)
        answer = await send_after_connect(api, acquire("a", "Connection: close"))
        assert (answer.status, answer.json["code"], answer.closed) == (503, "overloaded", True)
        assert answer.headers["retry-after"] == "1"
        assert all(len(batch.commands) == 20 for batch in node.consensus.offered)
        node.consensus.deliver_delayed()
        await asyncio.gather(*held)


async def test_overloaded_node_admits_a_waiting_acquire_but_refuses_a_non_waiting_one() -> None:
    async with running_api() as api:
        simulate_overload(api, 1)
        api.node.proposals.admission.reserved = 1
        asked = {"owner": "anna", "timeout": 30}
        statuses = [
            (await api.ask("POST", "/api/v1/locks/a", json=asked | more)).status
            for more in ({}, {"wait": 5})
        ]
    assert statuses == [503, 200]


async def test_malformed_requests_still_get_400_under_overload() -> None:
    async with running_api() as api:
        await asyncio.sleep(0)
        simulate_overload(api)
        doubled = await send_after_connect(api, acquire("a", f"Content-Length: {len(BODY)}"))
        long = await send_after_connect(
            api, acquire("a", *[f"X-{n}: {'x' * 900}" for n in range(30)])
        )
    assert (doubled.status, long.status) == (400, 400)
