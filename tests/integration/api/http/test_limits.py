"""Slow, idle and excess clients are disconnected, and closing lets requests in flight finish."""

import asyncio
import contextlib
import socket

import pytest
import uvloop

from gorilla.api.app import Api
from gorilla.api.http.channel import WRITE_CHUNK_BYTES
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.responses import Response
from gorilla.api.http.server import ListenError
from tests.support.api.secured import TlsFixture
from tests.support.api.server import (
    RawResponse,
    dependencies,
    raw_connection,
    read_raw,
    running_api,
)
from tests.support.service.node import Fate, Node
from tests.support.service.stalls import ignore_stalls
from tests.support.waiting import eventually

HEALTH = b"GET /_health HTTP/1.1\r\nHost: gorilla\r\n\r\n"
READY = b"GET /_ready HTTP/1.1\r\nHost: gorilla\r\n\r\n"
ACQUIRE = b"POST /api/v1/locks/a HTTP/1.1\r\nHost: gorilla\r\n"
HEAD_S_MAX = 2.0
"""This begins when a connection is accepted, so it must let a test on a busy machine write."""
SHORT_TIMEOUTS = HttpLimits(
    head_s_max=HEAD_S_MAX,
    body_s_max=0.05,
    reader_s_max=0.05,
    linger_s=0.05,
    sweep_s=0.01,
)


def _expect_400_and_close(answer: RawResponse, word: str) -> None:
    assert (answer.status, answer.json["code"]) == (400, "invalid_request")
    assert word in answer.json["detail"]
    assert answer.closed


async def test_incomplete_request_headers_time_out() -> None:
    async with (
        running_api(limits=SHORT_TIMEOUTS) as api,
        raw_connection(api.port) as (reader, writer),
    ):
        writer.write(b"GET / HTTP/1.1\r\nHost: gor")
        _expect_400_and_close(await read_raw(reader), "headers")


async def test_incomplete_headers_of_a_second_request_time_out() -> None:
    limits = HttpLimits(head_s_max=HEAD_S_MAX, sweep_s=0.01)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        writer.write(HEALTH)
        assert (await read_raw(reader)).status == 200
        writer.write(b"GET / HT")
        _expect_400_and_close(await read_raw(reader), "headers")


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_incomplete_headers_sent_right_after_connecting_time_out(new_loop) -> None:
    limits = HttpLimits(head_s_max=0.05, sweep_s=0.01)

    async def begin() -> None:
        async with running_api(limits=limits) as api:
            with socket.create_connection(("127.0.0.1", api.port)) as connected:
                connected.sendall(b"GET / HT")
                reader, writer = await asyncio.open_connection(sock=connected)
                _expect_400_and_close(await read_raw(reader), "headers")
                writer.close()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(begin())


async def test_the_total_header_limit_applies_to_pipelined_requests() -> None:
    half = b"".join(b"X-%d: %b\r\n" % (number, b"x" * 1_000) for number in range(12))
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        writer.write(HEALTH + HEALTH[:-2] + half)
        assert (await read_raw(reader)).status == 200
        writer.write(half.replace(b"X-", b"Y-") + b"\r\n")
        _expect_400_and_close(await read_raw(reader), "headers together")


async def test_a_connection_without_a_request_is_closed_without_a_response() -> None:
    async with running_api(limits=SHORT_TIMEOUTS) as api, raw_connection(api.port) as (reader, _):
        async with asyncio.timeout(30):
            assert await reader.read() == b""


async def test_an_idle_connection_is_closed_after_the_keep_alive_timeout() -> None:
    limits = HttpLimits(head_s_max=60, keep_alive_s=2.0, sweep_s=0.01)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        for _ in range(3):
            writer.write(HEALTH)
            answer = await read_raw(reader)
            assert (answer.status, answer.closed) == (200, False)
        async with asyncio.timeout(30):
            assert await reader.read() == b""


async def test_headers_that_have_already_arrived_never_time_out() -> None:
    limits = HttpLimits(head_s_max=1e-9, sweep_s=60)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        writer.write(b"GET /_health HTTP/1.0\r\n\r\n")
        assert (await read_raw(reader)).status == 200


async def test_request_whose_body_never_arrives_times_out() -> None:
    async with (
        running_api(limits=SHORT_TIMEOUTS) as api,
        raw_connection(api.port) as (reader, writer),
    ):
        writer.write(ACQUIRE + b"Content-Length: 40\r\n\r\n{")
        _expect_400_and_close(await read_raw(reader), "body")


async def test_a_client_that_never_reads_is_disconnected() -> None:
    async with (
        running_api(limits=SHORT_TIMEOUTS) as api,
        raw_connection(api.port) as (reader, writer),
    ):
        reader._transport.pause_reading()  # type: ignore[attr-defined]
        with contextlib.suppress(ConnectionError):
            for _ in range(2_000):
                writer.write(b"GET /openapi.json HTTP/1.1\r\nHost: gorilla\r\n\r\n")
                await writer.drain()
                await asyncio.sleep(0)
        await eventually(lambda: api.server.connection_count == 0)


async def test_connections_beyond_the_limit_get_503_until_others_close() -> None:
    ignore_stalls()
    limits = HttpLimits(connections_max=2, linger_s=0.05, sweep_s=0.01)
    async with running_api(limits=limits) as api:
        async with (
            raw_connection(api.port) as (first, ask_first),
            raw_connection(api.port) as (second, ask_second),
        ):
            for reader, writer in ((first, ask_first), (second, ask_second)):
                writer.write(HEALTH)
                assert (await read_raw(reader)).status == 200
            async with raw_connection(api.port) as (third, ask_third):
                ask_third.write(b"GET /api/v1/locks HTTP/1.1\r\nHost: gorilla\r\n\r\n")
                refused = await read_raw(third)
            async with raw_connection(api.port) as (probe, ask_probe):
                ask_probe.write(HEALTH)
                alive = await read_raw(probe)
            async with raw_connection(api.port) as (silent, _), asyncio.timeout(5):
                assert await silent.read() == b""
        await eventually(lambda: api.server.connection_count == 0)
        after = await api.ask("GET", "/_health")

    assert (refused.status, refused.json["code"], refused.closed) == (503, "overloaded", True)
    assert (alive.status, alive.json, alive.closed) == (200, {"status": "ok"}, True)
    assert refused.headers["retry-after"] == "1"
    assert refused.headers["x-gorilla-node"] == "gorilla-1"
    assert after.status == 200


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_burst_beyond_the_connection_limit_gets_503s_and_logs_no_error(new_loop, caplog):
    body = b'{"owner":"anna","timeout":30}'
    limits = HttpLimits(connections_max=10, head_s_max=60, linger_s=60)

    async def ask(port: int) -> RawResponse:
        async with raw_connection(port) as (reader, writer):
            writer.write(ACQUIRE + b"Content-Length: %d\r\n\r\n" % len(body))
            await asyncio.sleep(0)
            writer.write(body)
            return await read_raw(reader, 30)

    async def crowd() -> list[RawResponse]:
        async with running_api(limits=limits) as api, contextlib.AsyncExitStack() as stack:
            for _ in range(10):
                _, writer = await stack.enter_async_context(raw_connection(api.port))
                writer.write(b"GET")
            await eventually(lambda: api.server.connection_count == 10)
            return await asyncio.gather(*(ask(api.port) for _ in range(400)))

    with asyncio.Runner(loop_factory=new_loop) as runner:
        answers = runner.run(crowd())

    assert {(one.status, one.json["code"], one.closed) for one in answers} == {
        (503, "overloaded", True)
    }
    assert {one.headers["retry-after"] for one in answers} == {"1"}
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


async def test_closing_lets_a_request_in_flight_finish() -> None:
    node = Node()
    node.consensus.fate = Fate.DELAY
    async with running_api(node) as api, raw_connection(api.port) as (reader, writer):
        body = b'{"owner":"anna","timeout":30}'
        writer.write(ACQUIRE + b"Content-Length: %d\r\n\r\n" % len(body) + body)
        await eventually(lambda: bool(node.consensus.offered))
        closing = asyncio.create_task(api.server.close(10.0))
        await asyncio.sleep(0)
        node.consensus.deliver_delayed()
        answer = await read_raw(reader)
        await closing

    assert (answer.status, answer.json["owner"]) == (200, "anna")


async def test_closing_drops_idle_connections_at_once_and_stops_listening() -> None:
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        writer.write(HEALTH)
        assert (await read_raw(reader)).status == 200
        async with asyncio.timeout(30):
            await api.server.close(60.0)
            assert await reader.read() == b""
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", api.port)


async def test_closing_cancels_requests_that_exceed_the_grace_period() -> None:
    node = Node()
    node.consensus.fate = Fate.DELAY
    async with running_api(node) as api, raw_connection(api.port) as (reader, writer):
        writer.write(ACQUIRE + b'Content-Length: 29\r\n\r\n{"owner":"anna","timeout":30}')
        await eventually(lambda: bool(node.consensus.offered))
        async with asyncio.timeout(5):
            await api.server.close(0.1)
            assert await reader.read() == b""


async def test_the_listen_error_names_a_port_that_is_in_use() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        with pytest.raises(ListenError, match=f"127.0.0.1:{port} is already in use"):
            await Api(dependencies(Node())).create_server().listen("127.0.0.1", port)


async def test_the_listen_error_names_an_address_of_another_machine() -> None:
    with pytest.raises(ListenError, match=r"192\.0\.2\.1:0 does not belong to this machine"):
        await Api(dependencies(Node())).create_server().listen("192.0.2.1", 0)


DOCUMENT_REQUEST = b"GET /openapi.json HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
BUFFERED_BYTES_MAX = 128 * 1024


def connect_with_tiny_buffer(port: int) -> socket.socket:
    """Connect with a tiny receive buffer."""
    connected = socket.socket()
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2_048)
    connected.connect(("127.0.0.1", port))
    connected.setblocking(False)
    return connected


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_large_response_is_sent_with_flow_control(tmp_path, has_tls):
    secured = TlsFixture(tmp_path)
    async with running_api(tls=secured.tls if has_tls else None) as api:
        for listening in api.server._listener._sockets:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8_192)
        whole = await api.ask("GET", "/openapi.json")
        assert len(whole.content) > 2 * BUFFERED_BYTES_MAX
        await api.session.close()
        await eventually(lambda: not api.connections.open)

        options = {"ssl": secured.client(), "server_hostname": "localhost"} if has_tls else {}
        reader, writer = await asyncio.open_connection(
            sock=connect_with_tiny_buffer(api.port), limit=4_096, **options
        )
        writer.write(DOCUMENT_REQUEST)
        await eventually(lambda: any(one.is_full for one in api.connections.open))
        [connection] = api.connections.open
        assert connection.transport.get_write_buffer_size() <= BUFFERED_BYTES_MAX

        answer = await reader.read(-1)
        writer.close()

    assert answer.endswith(b"\r\n\r\n" + whole.content)


async def test_a_client_that_leaves_its_last_response_unread_is_disconnected():
    limits = HttpLimits(reader_s_max=0.05, sweep_s=0.01)
    api = Api(dependencies(Node(), limits=limits))

    async def answer(_request):
        return Response(
            200, b" " * WRITE_CHUNK_BYTES
        )  # more than the kernel buffers, less than a drain needs

    server = api.create_server(answer)
    await server.listen("127.0.0.1", 0)
    try:
        server._listener._sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2_048)
        with connect_with_tiny_buffer(server.port) as connected:
            connected.send(b"GET / HTTP/1.0\r\n\r\n")
            await eventually(lambda: server.request_count == 1)
            await eventually(lambda: server.connection_count == 0)
    finally:
        await server.close(1.0)
