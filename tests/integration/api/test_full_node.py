"""A node whose waits and streams are at their limit still serves holders, and moves its queues."""

import asyncio
import contextlib
import json
from collections import Counter

import pytest
import uvloop

from gorilla.api import waiting_room
from gorilla.api.app import Api
from gorilla.api.http import connection
from gorilla.api.http.limits import HttpLimits
from gorilla.api.waiting_room import CROWD_WAITS_MIN, WAITS_PER_CHUNK
from gorilla.domain.commands import Acquire, Batch
from gorilla.service.replication.admission import ADMISSION_LIMIT_MIN
from tests.support.api.direct import make_request
from tests.support.api.secured import TlsFixture
from tests.support.api.server import (
    dependencies,
    raw_connection,
    read_raw,
    running_api,
    send_raw,
)
from tests.support.api.streams import watching
from tests.support.service.node import Fate, Node, acquired, on_virtual_time, turns
from tests.support.service.stalls import ignore_stalls
from tests.support.waiting import eventually

LIMITS = HttpLimits(waits_max=2, priority_waits_max=3, connections_max=11, head_s_max=60)
"""The server is crowded from seven connections on, and protects four of holders."""

LOCK = "/api/v1/locks/db"


def request(method: str, path: str, body: object = None) -> bytes:
    content = b"" if body is None else json.dumps(body).encode()
    head = f"{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(content)}\r\n\r\n"
    return head.encode() + content


def wait(owner: str, path: str = LOCK, **more: object) -> bytes:
    return request("POST", path, {"owner": owner, "timeout": 600, "wait": 200, **more})


class FullNode:
    """An API whose lock ``db`` is held, and connections to it that stay open."""

    def __init__(self, api, stack: contextlib.AsyncExitStack, token: str) -> None:
        self.api, self.stack, self.token = api, stack, token
        self.waits = api.node.locks.waits

    async def send(self, data: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await self.stack.enter_async_context(raw_connection(self.api.port))
        writer.write(data)
        return reader, writer

    async def queue(self, data: bytes) -> asyncio.StreamReader:
        """Send a wait, and return when the table has it."""
        table = self.api.node.replica.table
        before = {waiter.secret for waiter in table.waiters.copy_waiters()}
        reader, _ = await self.send(data)
        await eventually(
            lambda: {waiter.secret for waiter in table.waiters.copy_waiters()} - before
        )
        return reader

    async def idle_after(self, data: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await self.send(data)
        assert (await read_raw(reader)).status == 200
        return reader, writer

    async def ask(self, data: bytes):
        return await send_raw(self.api.port, data, 30)


@contextlib.asynccontextmanager
async def full_node(limits: HttpLimits = LIMITS, **options):
    ignore_stalls()
    node = Node()
    node.clock.stop()
    token = (await acquired(node, "holder")).lease.secret
    async with (
        running_api(node, limits=limits, **options) as api,
        contextlib.AsyncExitStack() as stack,
    ):
        yield FullNode(api, stack, token)


def queue_at_another_node(node: Node, *owners: str) -> None:
    commands = tuple(
        (number, Acquire("db", owner, 600_000, f"secret-of-{owner}", b"[]", 1, 60_000))
        for number, owner in enumerate(owners, start=1)
    )
    node.consensus.write(Batch("gorilla-2/a", 0, opens=True, commands=commands))


def assert_no_room(response, retry_after: str = "3") -> None:
    assert (response.status, response.json["code"], response.closed) == (503, "overloaded", True)
    assert "http.max_connections" in response.json["detail"]
    assert response.headers["retry-after"] == retry_after


async def test_waits_and_streams_share_a_limit_that_leaves_room_for_holders_and_monitors():
    async with full_node() as full, watching(full.api.port):
        first = await full.queue(wait("first"))

        assert_no_room(await full.ask(wait("second")))
        assert_no_room(await full.ask(wait("group", "/api/v1/locks", resources=["db", "other"])))
        assert_no_room(await full.ask(wait("pool", "/api/v1/any-lock", resources=["db"])))
        assert_no_room(await full.ask(request("GET", "/api/v1/events")))
        for path in ("/_ready", "/metrics"):
            assert (await full.ask(request("GET", path))).status == 200
        extended = await full.ask(request("PUT", f"{LOCK}/{full.token}", {"timeout": 600}))
        released = await full.ask(request("DELETE", f"{LOCK}/{extended.json['token']}"))

        assert released.status == 204
        assert (await read_raw(first)).json["owner"] == "first"


async def test_a_crowd_at_one_lock_leaves_room_for_requests_that_need_not_queue_behind_it():
    async with full_node() as full:
        await full.queue(wait("first"))
        await full.queue(wait("second"))

        free = await full.ask(wait("third", "/api/v1/locks/free"))
        pool = await full.ask(wait("third", "/api/v1/any-lock", resources=["db", "spare"]))
        repeated = await full.ask(wait("holder"))

    assert [free.status, pool.status, repeated.status] == [200, 200, 200]


async def test_a_waiter_whose_place_the_node_keeps_is_always_admitted():
    async with full_node(HttpLimits(waits_max=2, priority_waits_max=2)) as full:
        await full.queue(wait("first"))
        assert (await full.ask(wait("second", wait=0.01, keepPlace=5))).status == 409
        assert_no_room(await full.ask(wait("third")))

        await full.queue(wait("second"))

        assert full.waits.place_count == len(full.waits) == 2


async def test_a_waiter_whose_place_is_kept_is_admitted_beyond_the_limit_of_connections():
    async with full_node() as full:
        for _ in range(LIMITS.connections_max - 1):
            await full.send(b"GET")
        await eventually(lambda: len(full.api.connections.open) == LIMITS.connections_max - 1)
        assert (await full.ask(wait("second", wait=0.01, keepPlace=5))).status == 409
        await eventually(lambda: full.api.server.connection_count < LIMITS.connections_max)
        await full.send(b"GET")
        await eventually(lambda: len(full.api.connections.open) == LIMITS.connections_max)
        assert (await full.ask(request("GET", LOCK))).status == 503

        await full.queue(wait("second"))

        assert full.waits.place_count == len(full.waits) == 1


async def test_overload_sheds_newcomers_but_not_a_waiter_that_has_a_place():
    async with full_node(HttpLimits()) as full:
        node = full.api.node
        queue_at_another_node(node, "moved")
        node.consensus.fate = Fate.DELAY
        for number in range(ADMISSION_LIMIT_MIN):
            await full.send(request("PUT", f"{LOCK}{number}/{full.token}", {"timeout": 9}))
        await eventually(lambda: node.proposals.pending >= ADMISSION_LIMIT_MIN)
        node.proposals.admission.limit = 0
        assert "can't respond in time" in (await full.ask(wait("third"))).json["detail"]

        await full.send(wait("moved"))
        await eventually(lambda: len(full.waits) == 1)

        node.proposals.admission.most = node.proposals.pending
        assert (await full.ask(wait("moved"))).status == 503
        node.consensus.deliver_delayed()


async def poll_together(api: Api, owners: list[str]) -> list[tuple[float, int]]:
    """Send a long poll of 3 s for each owner at once; return the end and status of each."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()

    async def poll(owner: str) -> tuple[float, int]:
        body = {"owner": owner, "timeout": 9, "wait": 3, "keepPlace": 5}
        response = await api.handle(make_request("POST", LOCK, body))
        return round(loop.time() - began_s, 3), response.status

    return await asyncio.gather(*map(poll, owners))


@on_virtual_time
async def test_the_waits_of_a_crowd_start_in_order_and_end_in_chunks():
    node = Node()
    await acquired(node, "holder")
    owners = [f"waiter-{number}" for number in range(CROWD_WAITS_MIN + 4 * WAITS_PER_CHUNK)]

    polls = asyncio.ensure_future(poll_together(Api(dependencies(node)), owners))
    await turns(20)
    assert len(node.locks.waits) == CROWD_WAITS_MIN + WAITS_PER_CHUNK
    ends = Counter(await polls)

    assert [waiter.holder for waiter in node.replica.table.waiters.copy_waiters()] == owners
    assert max(ends.values()) <= WAITS_PER_CHUNK
    assert all(2.99 < end_s < 3.1 and status == 409 for end_s, status in ends)


@on_virtual_time
async def test_a_newcomer_that_is_delayed_too_long_is_refused_but_a_waiter_with_a_place_is_not(
    monkeypatch,
):
    monkeypatch.setattr(waiting_room, "CROWD_WAITS_MIN", 0)
    monkeypatch.setattr(waiting_room, "WAITS_PER_CHUNK", 1)
    monkeypatch.setattr(waiting_room, "CHUNK_PAUSE_S", 60.0)
    node = Node()
    await acquired(node, "holder")
    queue_at_another_node(node, "moved", "also-moved")

    ends = await poll_together(Api(dependencies(node)), ["new", "also-new", "moved", "also-moved"])

    assert [status for _, status in ends] == [409, 503, 409, 409]


async def test_waiters_from_another_node_resume_in_room_that_newcomers_cannot_take():
    async with full_node() as full:
        await full.queue(wait("first"))
        await full.queue(wait("second"))
        queue_at_another_node(full.api.node, "moved", "late")

        assert_no_room(await full.ask(wait("newcomer")))
        await full.queue(wait("moved"))
        assert_no_room(await full.ask(wait("late")), retry_after="1")


async def test_a_crowded_node_closes_probes_first_and_holders_last(monkeypatch):
    monkeypatch.setattr(connection, "MAKE_ROOM_INTERVAL_S", 0.0)
    monkeypatch.setattr(connection, "CLOSABLE_AFTER_IDLE_S", 0.0)
    lock = {"owner": "anna", "timeout": 600}
    async with full_node() as full:

        async def hold(*numbers: int) -> list:
            return [await full.idle_after(request("POST", f"{LOCK}{n}", lock)) for n in numbers]

        holders = await hold(0, 1, 2)
        readers = [await full.idle_after(request("GET", LOCK)) for _ in range(2)]
        probes = [await full.idle_after(request("GET", "/_health")) for _ in range(2)]

        def count_open(connections) -> int:
            return sum(not reader.at_eof() for reader, _ in connections)

        holders += await hold(3)
        await eventually(lambda: count_open(probes) == 0)
        assert (count_open(readers), count_open(holders)) == (2, 4)

        holders += await hold(4, 5)
        await eventually(lambda: count_open(readers) == 0)
        assert count_open(holders) == 6

        holders += await hold(6, 7)
        await eventually(lambda: count_open(holders[:2]) == 0)
        assert count_open(holders[2:]) == 6


async def test_a_crowded_node_closes_a_busy_connection_only_after_its_response(monkeypatch):
    monkeypatch.setattr(connection, "CLOSABLE_AFTER_IDLE_S", 600.0)
    async with full_node() as full:
        waiter = await full.queue(wait("first"))
        (reader, writer), *_ = [await full.idle_after(request("GET", LOCK)) for _ in range(7)]

        writer.write(request("DELETE", f"{LOCK}/{full.token}"))
        released, granted = await read_raw(reader), await read_raw(waiter)

    assert (released.status, released.closed) == (204, True)
    assert (granted.status, granted.closed) == (200, False)


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
def test_holders_and_monitors_are_served_beyond_the_limit_of_connections(
    new_loop, has_tls, tmp_path
):
    secured = TlsFixture(tmp_path)
    connect = secured.connection if has_tls else raw_connection

    async def test() -> None:
        async with full_node(tls=secured.tls if has_tls else None) as full:

            async def ask(*parts):
                async with connect(full.api.port) as (reader, writer):
                    writer.write(request(*parts))
                    response = await read_raw(reader, 30)
                assert response.closed
                return response

            for _ in range(LIMITS.connections_max):
                await full.send(b"GET")
            await eventually(lambda: len(full.api.connections.open) == LIMITS.connections_max)

            assert (await ask("GET", LOCK)).status == 503
            assert (await ask("GET", "/_ready")).status == 200
            assert (await ask("GET", "/metrics")).status == 200
            token = (await ask("PUT", f"{LOCK}/{full.token}", {"timeout": 600})).json["token"]
            release = {"method": "DELETE", "path": f"{LOCK}/{token}"}
            batch = await ask("POST", "/api/v1/batch", {"operations": [release]})
            assert batch.json["results"] == [{"status": 204}]
            await eventually(lambda: full.api.server.connection_count == LIMITS.connections_max)
            assert not full.api.connections.refused

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(test())
