"""Handlers notice a client's disconnect at once; real sockets, on both event loops."""

import asyncio
import contextlib
import socket

import pytest
import uvloop
from msgspec.structs import replace

from gorilla.api.http.channel import BUFFER_BYTES_MAX
from gorilla.api.routes.locks import LockRoutes
from gorilla.domain.commands import Acquire, Release
from tests.support.api.server import raw_connection, read_raw, running_api
from tests.support.service.node import acquired
from tests.support.waiting import eventually

REQUEST = b"GET /_health HTTP/1.1\r\nHost: x\r\n\r\n"
TIME_S_MAX = 5.0
CLIENT_COUNT = 100


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def on_loop(request):
    def run(test):
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(test())

    return run


class BlockingHealthHandler:
    """A ``/_health`` handler that blocks until its client disconnects or ``may_end`` is set."""

    def __init__(self):
        self.started = 0
        self.gone = 0
        self.served = 0
        self.may_end = asyncio.Event()

    async def health(self, call):
        self.started += 1
        assert call.request.disconnect_future() is call.request.disconnect_future()
        allowed = asyncio.ensure_future(self.may_end.wait())
        await asyncio.wait(
            (call.request.disconnect_future(), allowed), return_when=asyncio.FIRST_COMPLETED
        )
        self.gone += call.request.disconnect_future().done()
        self.served += not call.request.disconnect_future().done()
        allowed.cancel()


def replace_health_handler(api, handler):
    methods = api.api.router._templates["/_health"]
    methods["GET"] = replace(methods["GET"], handler=handler)


@contextlib.asynccontextmanager
async def waiting_api():
    async with running_api() as api:
        waiting = BlockingHealthHandler()
        replace_health_handler(api, waiting.health)
        yield waiting, api


def close(writer):
    writer.close()


def reset(writer):
    linger = b"\x01\x00\x00\x00\x00\x00\x00\x00"
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    writer.transport.abort()


def close_half(writer):
    writer.write_eof()


@pytest.mark.parametrize("leave", [close, reset, close_half])
@pytest.mark.parametrize("version", [b"1.1", b"1.0"])
def test_a_handler_notices_that_its_client_disconnected(on_loop, leave, version):
    async def test():
        async with waiting_api() as (waiting, api), raw_connection(api.port) as (_, writer):
            writer.write(REQUEST.replace(b"1.1", version))
            await eventually(lambda: waiting.started == 1)
            assert waiting.gone == 0

            leave(writer)

            await eventually(lambda: waiting.gone == 1, within_s=TIME_S_MAX)

    on_loop(test)


@pytest.mark.parametrize("version", [b"1.1", b"1.0"])
def test_a_probe_that_half_closes_at_once_gets_a_response(on_loop, version):
    """``printf … | nc`` half-closes like this."""

    async def test():
        async with running_api() as api, raw_connection(api.port) as (reader, writer):
            writer.write(REQUEST.replace(b"1.1", version))
            writer.write_eof()

            assert (await read_raw(reader)).status == 200

    on_loop(test)


def test_a_disconnected_waiter_leaves_the_queue_even_if_its_body_filled_the_buffer(on_loop):
    head = b"POST /api/v1/locks/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    body = b'{"owner":"bert","timeout":9,"wait":60}'.ljust(BUFFER_BYTES_MAX)

    async def test():
        async with running_api() as api, raw_connection(api.port) as (_, writer):
            queue = api.node.replica.table.waiters.queue
            await api.ask("POST", "/api/v1/locks/a", json={"owner": "anna", "timeout": 60})
            writer.write(head)
            await eventually(lambda: api.server.request_count == 2)
            writer.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))
            await eventually(lambda: queue("a"))

            writer.close()

            await eventually(lambda: not queue("a"), within_s=TIME_S_MAX)

    on_loop(test)


def test_a_disconnect_is_noticed_behind_pipelined_requests_which_are_then_dropped(on_loop):
    async def test():
        async with waiting_api() as (waiting, api), raw_connection(api.port) as (_, writer):
            writer.write(REQUEST * 3)
            await eventually(lambda: waiting.started == 1)

            writer.close()

            await eventually(lambda: waiting.gone == 1, within_s=TIME_S_MAX)
        assert waiting.started == 1

    on_loop(test)


def test_each_request_of_a_connection_has_its_own_disconnect_future(on_loop):
    async def test():
        async with waiting_api() as (waiting, api), raw_connection(api.port) as (reader, writer):
            waiting.may_end.set()
            for _ in range(2):
                writer.write(REQUEST)
                assert (await read_raw(reader)).status == 204
            waiting.may_end.clear()
            writer.write(REQUEST)
            await eventually(lambda: waiting.started == 3)
            assert (waiting.served, waiting.gone) == (2, 0)

            writer.close()

            await eventually(lambda: waiting.gone == 1, within_s=TIME_S_MAX)

    on_loop(test)


def test_the_disconnect_future_is_already_done_if_the_client_left_earlier(on_loop):
    async def test():
        async with running_api() as api, raw_connection(api.port) as (_, writer):
            asked = asyncio.Event()
            seen = []

            async def health(call):
                call.request.transport.abort()
                await asyncio.sleep(0.01)
                seen.append(call.request.disconnect_future().done())
                asked.set()

            replace_health_handler(api, health)
            writer.write(REQUEST)
            await asyncio.wait_for(asked.wait(), TIME_S_MAX)
            assert seen == [True]

    on_loop(test)


async def test_no_conflict_explanation_is_computed_for_waiters_that_disconnected(monkeypatch):
    explained = []
    monkeypatch.setattr(LockRoutes, "_explain_first_blocked_lock", lambda *_: explained.append(1))
    async with running_api() as api:
        await acquired(api.node, "holder")
        body = b'{"owner":"o%03d","timeout":30,"wait":60}'
        head = b"POST /api/v1/locks/db HTTP/1.1\r\nHost: x\r\nContent-Length: 39\r\n\r\n"
        async with contextlib.AsyncExitStack() as stack:
            for number in range(CLIENT_COUNT):
                _, writer = await stack.enter_async_context(raw_connection(api.port))
                writer.write(head + body % number)
            waiters = api.node.replica.table.waiters
            await eventually(lambda: len(waiters) == CLIENT_COUNT, within_s=TIME_S_MAX)
        await eventually(
            lambda: not waiters and not api.server.connection_count, within_s=TIME_S_MAX
        )
    assert not explained


def asked(method, path, body=b""):
    head = f"{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


async def disconnect_before_election(api, request):
    """Send a request without a leader, disconnect, elect one; return the proposed command types."""
    commands = api.node.proposals.counts
    before, offered = commands.submitted, len(api.node.consensus.offered)
    api.node.consensus.lose_leader()
    async with raw_connection(api.port) as (_, writer):
        writer.write(request)
        await eventually(lambda: commands.submitted > before)
    # Connections whose handlers are still running stay in the set.
    await eventually(lambda: all(one.transport is None for one in api.connections.open))
    api.node.consensus.elect()
    await acquired(api.node, "later", "later")
    batches = api.node.consensus.offered[offered:]
    return [type(command) for batch in batches for _, command in batch.commands]


@pytest.mark.parametrize(
    "request_",
    [
        asked("POST", "/api/v1/locks/db", b'{"owner":"anna","timeout":30}'),
        asked("POST", "/api/v1/locks/db", b'{"owner":"anna","timeout":30,"wait":9}'),
        asked("POST", "/api/v1/locks", b'{"resources":["db","x"],"owner":"anna","timeout":30}'),
        asked("POST", "/api/v1/sessions", b'{"owner":"anna","ttl":30}'),
    ],
    ids=["lock", "wait", "locks", "session"],
)
async def test_an_acquire_is_dropped_if_its_client_disconnects_before_there_is_a_leader(request_):
    async with running_api() as api:
        assert await disconnect_before_election(api, request_) == [Acquire]
        assert not api.node.replica.table.holders("db")


async def test_an_extension_dropped_after_a_disconnect_leaves_the_old_token_valid():
    async with running_api() as api:
        token = (await acquired(api.node, "anna", "db")).lease.secret
        path = f"/api/v1/locks/db/{token}"
        assert await disconnect_before_election(api, asked("PUT", path, b'{"timeout":60}')) == [
            Acquire
        ]
        assert (await api.ask("GET", path)).status == 200


async def test_a_release_is_carried_out_even_if_its_client_disconnects_first():
    async with running_api() as api:
        token = (await acquired(api.node, "anna", "db")).lease.secret
        done = await disconnect_before_election(api, asked("DELETE", f"/api/v1/locks/db/{token}"))
        assert done == [Release, Acquire]
        assert not api.node.replica.table.holders("db")
