"""HTTP and HTTPS on one port, with real sockets."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop

from gorilla.api.http import tls
from gorilla.api.http.limits import HttpLimits
from tests.support.api.secured import TlsFixture
from tests.support.api.server import raw_connection, read_raw, running_api, send_raw
from tests.support.waiting import DEADLINE_S, eventually

BODY = b'{"owner":"anna","timeout":30}'
HEALTH = b"GET /_health HTTP/1.1\r\nHost: x\r\n\r\n"


def acquire(name: str, body: bytes = BODY) -> bytes:
    head = f"POST /api/v1/locks/{name} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def on_loop(request):
    def run(test: Callable[[], Coroutine[Any, Any, None]]) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(test())

    return run


@pytest.fixture
def secured(tmp_path):
    return TlsFixture(tmp_path)


def test_one_port_serves_http_and_https(secured, on_loop):
    async def test() -> None:
        async with running_api(tls=secured.tls) as api:
            for number in range(3):
                async with raw_connection(api.port) as (reader, writer):
                    writer.write(acquire(f"plain-{number}"))
                    assert (await read_raw(reader)).status == 200
                async with secured.connection(api.port) as (reader, writer):
                    writer.write(acquire(f"secured-{number}"))
                    assert (await read_raw(reader)).status == 200
            assert api.node.replica.table.lease_count == 6
            await eventually(lambda: api.server.connection_count == 0)

    on_loop(test)


def test_a_tls_connection_supports_keep_alive_pipelining_and_large_bodies(secured, on_loop):
    async def test() -> None:
        async with (
            running_api(tls=secured.tls) as api,
            secured.connection(api.port) as (reader, writer),
        ):
            for number in range(20):  # one after the other, each served without a parser
                writer.write(acquire(f"one-{number}"))
                assert (await read_raw(reader)).status == 200
            writer.write(b"".join(acquire(f"many-{number}") for number in range(20)))
            answers = [await read_raw(reader) for _ in range(20)]
            assert [answer.json["resource"] for answer in answers] == [
                f"many-{number}" for number in range(20)
            ]
            writer.write(acquire("large", BODY + b" " * 60_000))
            assert (await read_raw(reader)).status == 200
            writer.write(acquire("too-large", BODY + b" " * 70_000))
            assert (await read_raw(reader)).status == 413

    on_loop(test)


def test_event_stream_works_over_tls_and_closes_when_the_client_disconnects(secured, on_loop):
    async def test() -> None:
        async with running_api(tls=secured.tls) as api:
            feed = api.api.router.find("GET", "/api/v1/events")[0].handler.__self__._feed
            async with secured.connection(api.port) as (reader, writer):
                writer.write(b"GET /api/v1/events HTTP/1.1\r\nHost: x\r\n\r\n")
                async with asyncio.timeout(5):
                    await reader.readuntil(b"event: position")
                    assert (await send_raw(api.port, acquire("db"))).status == 200
                    await reader.readuntil(b"event: acquired")
                    assert b'"resource":"db"' in await reader.readuntil(b"\n\n")
                assert feed.watcher_count == 1
            await eventually(lambda: feed.watcher_count == 0)

    on_loop(test)


def test_an_overloaded_node_refuses_acquires_with_and_without_tls(secured, on_loop):
    async def test() -> None:
        async with running_api(tls=secured.tls) as api:
            admission = api.node.proposals.admission
            admission.limit, admission._emptied_s = 0, None  # as after sustained overload
            assert (await send_raw(api.port, acquire("db"))).status == 503
            async with secured.connection(api.port) as (reader, writer):
                writer.write(acquire("db"))
                assert (await read_raw(reader)).status == 503
                writer.write(HEALTH)
                assert (await read_raw(reader)).status == 200
            assert not api.node.consensus.offered

    on_loop(test)


def test_a_renewed_certificate_applies_to_new_connections_and_breaks_no_open_one(secured, on_loop):
    async def test() -> None:
        async with (
            running_api(tls=secured.tls) as api,
            secured.connection(api.port) as (reader, writer),
        ):
            before = writer.get_extra_info("peercert")["serialNumber"]
            failed: list[str] = []
            is_over = asyncio.Event()

            async def work(number: int) -> None:
                while not is_over.is_set():
                    async with secured.connection(api.port) as (mine, out):
                        for turn in range(5):
                            out.write(acquire(f"w-{number}-{turn}"))
                            answer = await read_raw(mine)
                            if answer.status != 200:
                                failed.append(answer.content.decode())

            workers = [asyncio.create_task(work(number)) for number in range(4)]
            for _ in range(5):
                secured.made.issue("n1")
                await asyncio.to_thread(secured.files.refresh)
                await asyncio.sleep(0.05)
            is_over.set()
            await asyncio.gather(*workers)
            assert not failed

            writer.write(HEALTH)
            assert (await read_raw(reader)).status == 200
            async with secured.connection(api.port) as (_, other):
                assert other.get_extra_info("peercert")["serialNumber"] != before

    on_loop(test)


def test_stalled_handshakes_time_out_and_do_not_block_other_clients(secured, on_loop, monkeypatch):
    async def test() -> None:
        limits = HttpLimits(head_s_max=3.0, sweep_s=0.05)
        async with running_api(tls=secured.tls, limits=limits) as api:
            silent = [socket.create_connection(("127.0.0.1", api.port)) for _ in range(100)]
            half = [socket.create_connection(("127.0.0.1", api.port)) for _ in range(100)]
            for one in half:
                one.sendall(b"\x16\x03\x01\x02\x00")  # the first bytes of a handshake
            await eventually(lambda: api.server.connection_count == 200)
            async with secured.connection(api.port) as (reader, writer):
                writer.write(HEALTH)
                assert (await read_raw(reader)).status == 200
            await eventually(
                lambda: api.server.connection_count == 0, within_s=9.0
            )  # the defaults are 10 s
            for one in (*silent, *half):
                one.close()

    monkeypatch.setattr(tls, "HANDSHAKE_S_MAX", 3.0)
    on_loop(test)


def test_a_stopping_node_closes_silent_sockets_and_unfinished_handshakes(
    secured, on_loop, monkeypatch
):
    monkeypatch.setattr(tls, "HANDSHAKE_S_MAX", 600.0)  # so that only the stop closes them

    async def test() -> None:
        limits = HttpLimits(head_s_max=600.0)
        async with asyncio.timeout(DEADLINE_S), running_api(tls=secured.tls, limits=limits) as api:
            silent = socket.create_connection(("127.0.0.1", api.port))
            half = socket.create_connection(("127.0.0.1", api.port))
            half.sendall(b"\x16\x03\x01\x02\x00")
            await eventually(lambda: api.server.connection_count == 2)
        for one in (silent, half):
            one.settimeout(5)
            # If the node had not read everything yet, the kernel sends a reset.
            with one, contextlib.suppress(ConnectionResetError):
                assert await asyncio.to_thread(one.recv, 1) == b""

    on_loop(test)


def test_a_burst_of_tls_connections_is_served(secured, on_loop):
    async def test() -> None:
        async with running_api(tls=secured.tls) as api:
            context = secured.client()

            async def one() -> int:
                async with secured.connection(api.port, context) as (reader, writer):
                    writer.write(HEALTH)
                    return (await read_raw(reader, 30)).status

            assert await asyncio.gather(*(one() for _ in range(100))) == [200] * 100
            assert secured.tls.counts.failed == 0
            await eventually(lambda: api.server.connection_count == 0)

    on_loop(test)


@pytest.mark.parametrize(
    "garbage",
    [b"\x16" * 400, b"\x16\x03\x01\x00\x05hello", b"\x00\x01\x02\r\n\r\n", b"\xff" * 10_000],
)
def test_invalid_bytes_close_only_the_connection_that_sent_them(secured, on_loop, garbage):
    async def test() -> None:
        async with running_api(tls=secured.tls) as api:
            async with raw_connection(api.port) as (reader, writer):
                writer.write(garbage)
                async with asyncio.timeout(5):
                    await reader.read()
            assert (await send_raw(api.port, HEALTH)).status == 200
            await eventually(lambda: api.server.connection_count == 0)

    on_loop(test)


def test_a_plain_request_gets_the_https_address_when_tls_is_required(tmp_path, on_loop):
    secured = TlsFixture(tmp_path, is_required=True)

    async def test() -> None:
        async with running_api(tls=secured.tls) as api:
            request = HEALTH.replace(b"Host: x", b"Host: locks.example:4000")
            answer = await send_raw(api.port, request)
            assert (answer.status, answer.closed) == (400, True)
            assert answer.json["code"] == "invalid_request"
            assert answer.json["detail"] == ("This port needs TLS: use https://locks.example:4000")
            assert (await send_raw(api.port, acquire("db"))).status == 400
            assert api.node.replica.table.lease_count == 0
            async with secured.connection(api.port) as (reader, writer):
                writer.write(acquire("db"))
                assert (await read_raw(reader)).status == 200

    on_loop(test)


def test_the_connection_limit_also_applies_with_tls(secured, on_loop):
    async def test() -> None:
        limits = HttpLimits(connections_max=2)
        async with (
            running_api(tls=secured.tls, limits=limits) as api,
            secured.connection(api.port),
            secured.connection(api.port),
        ):
            # A client is done with a handshake before the node is.
            await eventually(lambda: len(api.connections.open) == 2)
            async with secured.connection(api.port) as (reader, writer):
                writer.write(acquire("db"))
                answer = await read_raw(reader)
                assert (answer.status, answer.closed) == (503, True)

    on_loop(test)


def test_an_old_version_of_tls_is_refused(secured, on_loop):
    async def test() -> None:
        context = secured.client()
        context.set_ciphers("ALL:@SECLEVEL=0")
        with pytest.warns(DeprecationWarning, match="TLSv1_1"):
            context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1
        async with running_api(tls=secured.tls) as api:
            with pytest.raises((ssl.SSLError, ConnectionError)):
                async with secured.connection(api.port, context):
                    pass
            assert (await send_raw(api.port, HEALTH)).status == 200

    on_loop(test)
