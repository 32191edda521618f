"""Plain requests bypass aiohttp's parser, with no visible difference."""

import asyncio
import gc
import random
import re

import pytest
import uvloop

from gorilla.api.http import channel, connection
from gorilla.api.http.connection import BODY_WAIT_S_MAX
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.parsing import _parse_fast_path_headers, parse_fast_path_head
from tests.support.api.server import (
    RawResponse,
    RunningApi,
    raw_connection,
    read_raw,
    running_api,
    send_raw,
)
from tests.support.service.node import Fate
from tests.support.service.stalls import ignore_stalls
from tests.support.waiting import eventually

BODY = b'{"owner":"anna","timeout":30}'


def acquire(lock: str, *lines: str, body: bytes = BODY, ends: bytes = b"\r\n") -> bytes:
    head = [f"POST /api/v1/locks/{lock} HTTP/1.1", "Host: x", f"Content-Length: {len(body)}"]
    return "\r\n".join([*head, *lines]).encode("latin-1") + b"\r\n" + ends + body


def release(lock: str, token: str) -> bytes:
    return f"DELETE /api/v1/locks/{lock}/{token} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


PLAIN = {
    "as it is": acquire("a"),
    "with a key": acquire("a", "Idempotency-Key: k1", "content-type: application/json"),
    "as browsers say it": acquire("a", "Content-Type: application/json; charset=utf-8"),
    "escaped name": acquire("a%2Fb"),
    "spaces around a value": acquire("a", "X-Request-Id:  \t mine \t"),
}

NOT_PLAIN = {
    "no host": acquire("a").replace(b"Host: x\r\n", b""),
    "chunked": acquire("a", "Transfer-Encoding: chunked"),
    "compressed": acquire("a", "Content-Encoding: gzip"),
    "asks first": acquire("a", "Expect: 100-continue"),
    "upgrades": acquire("a", "Connection: Upgrade", "Upgrade: h2c"),
    "ends the connection": acquire("a", "Connection: close"),
    "twice the same header": acquire("a", "X-Forwarded-For: a", "x-forwarded-for: b"),
    "two lengths": acquire("a", f"Content-Length: {len(BODY)}"),
    "a folded header": acquire("a", "X-A: b", " c"),
    "a bare newline": acquire("a", "X-A: b\nX-B: c"),
    "a space before the colon": acquire("a", "X-A : b"),
    "beyond ASCII": acquire("a", "X-A: \xe9"),
    "another media type": acquire("a", "Content-Type: text/plain"),
    "another charset": acquire("a", "Content-Type: application/json; charset=latin-1"),
    "an old version": acquire("a").replace(b"HTTP/1.1", b"HTTP/1.0"),
    "a stream": b"GET /api/v1/events HTTP/1.1\r\nHost: x\r\n\r\n",
    "large": acquire("a", body=b'{"owner":"%s"}' % (b"x" * 70_000)),
    "a large head": acquire("a", "X-A: " + "b" * 5_000),
    "more headers than are taken": acquire("a", *(f"X-{n}: 1" for n in range(100))),
}


@pytest.mark.parametrize("name", PLAIN)
async def test_plain_requests_are_parsed_by_the_fast_path(name) -> None:
    head = parse_fast_path_head(PLAIN[name] + acquire("next"))
    assert head is not None
    assert (head.method, head.size, head.body_size) == (
        "POST",
        len(PLAIN[name]) - len(BODY),
        len(BODY),
    )
    assert head.request_id == ("mine" if b"mine" in PLAIN[name] else None)


@pytest.mark.parametrize("path", [b"/_health", b"/_ready", b"/api/v1/cluster"])
def test_monitoring_requests_take_the_fast_path(path) -> None:
    assert parse_fast_path_head(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % path) is not None


@pytest.mark.parametrize("name", NOT_PLAIN)
async def test_unusual_requests_are_left_to_aiohttp(name) -> None:
    assert parse_fast_path_head(NOT_PLAIN[name]) is None


@pytest.mark.parametrize("name", ["Idempotency-Key", "idempotency-key"])
def test_requests_that_differ_only_in_their_keys_share_the_parsed_headers(name) -> None:
    parse_fast_path_head(acquire("a", f"{name}: first"))
    misses = _parse_fast_path_headers.cache_info().misses

    heads = [parse_fast_path_head(acquire("a", f"{name}: {key}")) for key in "xy"]

    assert [head.headers.getall(name) for head in heads] == [["x"], ["y"]]
    assert _parse_fast_path_headers.cache_info().misses == misses


async def test_a_body_sent_separately_is_awaited_until_the_body_timeout() -> None:
    ignore_stalls()
    limits = HttpLimits(body_s_max=1.0, sweep_s=0.1)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        for pause_s in (0.0, 0.02, 2 * BODY_WAIT_S_MAX):
            writer.write(acquire("a")[:-5])
            await asyncio.sleep(pause_s)
            writer.write(acquire("a")[-5:])
            assert (await read_raw(reader)).status == 200
        writer.write(acquire("a")[:-5])
        answer = await read_raw(reader)
        assert (answer.status, answer.closed) == (400, True)
        assert "did not arrive" in answer.json["detail"]


async def test_the_fast_path_and_aiohttp_give_the_same_responses() -> None:
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        answers = []
        for lines in ((), ("Connection: keep-alive, x",)):
            writer.write(acquire("a", *lines))
            given = await read_raw(reader)
            writer.write(acquire("a", *lines, body=b'{"owner":"bert","timeout":9}'))
            refused = await read_raw(reader)
            writer.write(acquire("a", *lines, body=b"{"))
            broken = await read_raw(reader)
            writer.write(release("a", given.json["token"]))
            gone = await read_raw(reader)
            answers.append([given, refused, broken, gone])
    for plain, other in zip(*answers, strict=True):
        assert plain.status == other.status
        assert plain.headers.keys() == other.headers.keys()
        if plain.content:
            assert plain.json.keys() == other.json.keys()
    assert [one.status for one in answers[0]] == [200, 409, 400, 204]


def limit_buffer(monkeypatch, bytes_max: int) -> None:
    for module in (channel, connection):
        monkeypatch.setattr(module, "BUFFER_BYTES_MAX", bytes_max)


@pytest.mark.parametrize("bytes_max", [10_000, 10], ids=["reading goes on", "reading pauses"])
async def test_a_request_that_arrives_while_another_is_in_flight_is_served_next(
    monkeypatch, bytes_max
):
    limit_buffer(monkeypatch, bytes_max)
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        consensus = api.node.consensus
        usual, consensus.fate = consensus.fate, Fate.DELAY
        writer.write(acquire("first"))
        await eventually(lambda: consensus.offered)
        writer.write(acquire("second"))
        (served,) = api.connections.open
        await eventually(lambda: served.buffer)
        assert served.transport.is_reading() == (bytes_max > 10)

        consensus.fate = usual
        consensus.deliver_delayed()
        writer.write(acquire("third"))

        names = [(await read_raw(reader)).json["resource"] for _ in range(3)]
    assert names == ["first", "second", "third"]


def chunked(lock: str, *chunks: bytes, end: bytes = b"0\r\n\r\n") -> bytes:
    head = f"POST /api/v1/locks/{lock} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    return head.encode() + b"".join(b"%x\r\n%b\r\n" % (len(one), one) for one in chunks) + end


HIDDEN = acquire("hidden")
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket")
AIOHTTP_REQUESTS = {
    "a page": (b"GET /docs HTTP/1.1\r\nHost: x\r\n\r\n", 200),
    "chunks": (chunked("a", BODY[:5], b"\r\n\r\n".join([BODY[5:], b""])), 200),
    "many chunks": (chunked("a", BODY, *[b" "] * 5_000), 200),
    "an extension and a trailer": (chunked("a", BODY, end=b"0;a=b\r\nX-A: b\r\n\r\n"), 200),
    "an upgrade": (acquire("a", *UPGRADE), 200),
    "empty lines": (b"\r\n" + acquire("a", "TE: trailers") + b"\r\n", 200),
    "a request as body": (acquire("a", "TE: trailers", body=HIDDEN), 400),
    "a request as body of an upgrade": (acquire("a", *UPGRADE, body=HIDDEN), 400),
    "a request as chunk": (chunked("a", b"0\r\n\r\n" + HIDDEN), 400),
    "a request as unread body": (acquire("a/b/c", "TE: trailers", body=HIDDEN), 404),
    "a request as unread plain body": (acquire("a/b/c", body=HIDDEN), 404),
    "a request as unread chunk": (chunked("a/b/c", b"0\r\n\r\n" + HIDDEN), 404),
}


@pytest.mark.parametrize("pieces", [1, 7])
@pytest.mark.parametrize("name", AIOHTTP_REQUESTS)
async def test_fast_path_resumes_right_after_a_request_that_aiohttp_parsed(name, pieces):
    other, status = AIOHTTP_REQUESTS[name]
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        parsers, new_parser = [], api.connections.new_parser
        api.connections.new_parser = lambda: parsers.append(1) or new_parser()
        size = len(other) // pieces + 1
        *first, last = [other[start : start + size] for start in range(0, len(other), size)]
        for piece in first:
            writer.write(piece)
            await asyncio.sleep(0.002)
        writer.write(last + acquire("next"))

        assert (await read_raw(reader)).status == status
        assert (await read_raw(reader)).json["resource"] == "next"
        writer.write(acquire("last"))
        assert (await read_raw(reader)).json["resource"] == "last"
        assert len(parsers) <= 1
        assert not api.node.replica.table.holders("hidden")


async def test_pipelined_requests_are_served_in_order_with_a_small_buffer(monkeypatch) -> None:
    limit_buffer(monkeypatch, 1_000)
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        for number in range(100):
            writer.write(acquire(f"lock-{number}"))
            if number % 7 == 0:
                await asyncio.sleep(0)
        names = [(await read_raw(reader)).json["resource"] for _ in range(100)]
    assert names == [f"lock-{number}" for number in range(100)]


async def test_a_stopping_node_finishes_a_request_in_flight_and_closes_the_connection() -> None:
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        api.node.consensus.fate = Fate.DELAY
        writer.write(acquire("a"))
        await eventually(lambda: api.node.consensus.offered)
        closing = asyncio.ensure_future(api.server.close(5.0))
        await asyncio.sleep(0)
        api.node.consensus.deliver_delayed()
        answer = await read_raw(reader)
        assert (answer.status, answer.closed) == (200, True)
        await closing


async def test_a_stopping_node_cancels_a_request_that_exceeds_the_grace_period() -> None:
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        api.node.consensus.fate = Fate.DELAY
        writer.write(acquire("a"))
        await eventually(lambda: api.node.consensus.offered)
        async with asyncio.timeout(5.0):
            await api.server.close(0.1)
            assert await reader.read() == b""


async def test_a_client_that_disconnects_while_waiting_leaves_the_queue() -> None:
    async with running_api() as api:
        queue = api.node.replica.table.waiters.queue
        async with raw_connection(api.port) as (reader, writer):
            writer.write(acquire("a"))
            assert (await read_raw(reader)).status == 200
        async with raw_connection(api.port) as (_, writer):
            writer.write(acquire("a", body=b'{"owner":"bert","timeout":9,"wait":60}'))
            await eventually(lambda: len(queue("a")) == 1)
        await eventually(lambda: not queue("a"))
        await eventually(lambda: api.server.connection_count == 0)


async def test_the_idle_timeout_does_not_close_a_connection_that_waits_for_a_lock() -> None:
    ignore_stalls()
    async with (
        running_api(limits=HttpLimits(keep_alive_s=0.2)) as api,
        raw_connection(api.port) as (reader, writer),
        raw_connection(api.port) as (waiting_reader, waiting_writer),
    ):
        writer.write(acquire("a"))
        token = (await read_raw(reader)).json["token"]
        waiting_writer.write(acquire("a", body=b'{"owner":"bert","timeout":9,"wait":60}'))
        async with asyncio.timeout(5.0):
            assert await reader.read() == b""
        await asyncio.sleep(0.3)
        assert (await api.ask("DELETE", f"/api/v1/locks/a/{token}")).status == 204
        assert (await read_raw(waiting_reader)).status == 200


async def test_a_trickling_body_does_not_extend_the_body_timeout() -> None:
    limits = HttpLimits(body_s_max=0.4, sweep_s=0.05)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        answer = asyncio.ensure_future(read_raw(reader))
        writer.write(acquire("a")[: -len(BODY)])
        for crumb in BODY:
            writer.write(bytes([crumb]))
            await asyncio.wait((answer,), timeout=0.2)
            if answer.done():
                break
        assert ((await answer).status, answer.result().closed) == (400, True)
        assert "did not arrive" in answer.result().json["detail"]


async def test_oversized_content_length_is_refused_without_waiting_for_the_body() -> None:
    ignore_stalls()
    limits = HttpLimits(linger_s=0.0)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        writer.write(acquire("a", body=b"").replace(b"Length: 0", b"Length: 99999999"))
        assert (await read_raw(reader, timeout_s=BODY_WAIT_S_MAX / 2)).status == 413


async def test_a_connection_is_not_idle_while_the_body_of_a_request_is_on_its_way() -> None:
    ignore_stalls()
    limits = HttpLimits(keep_alive_s=0.3)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        await asyncio.sleep(0.2)
        writer.write(acquire("a")[:-5])
        await asyncio.sleep(0.2)
        writer.write(acquire("a")[-5:])
        assert (await read_raw(reader)).status == 200


async def test_a_response_announces_the_idle_timeout_unless_it_is_the_last() -> None:
    limits = HttpLimits(keep_alive_s=42.9)
    async with running_api(limits=limits) as api, raw_connection(api.port) as (reader, writer):
        announced = []
        for line in ("X-A: b", "Connection: keep-alive, x", "Connection: close"):
            writer.write(acquire("a", line))
            announced.append((await read_raw(reader)).headers.get("keep-alive"))

    assert announced == ["timeout=42", "timeout=42", None]


async def test_without_keep_alive_each_connection_closes_after_its_response() -> None:
    limits = HttpLimits(keep_alive_s=0.0)
    async with running_api(limits=limits) as api:
        for line in ("X-A: b", "Connection: keep-alive, x"):
            async with raw_connection(api.port) as (reader, writer), asyncio.timeout(5.0):
                writer.write(acquire("a", line))
                assert (await read_raw(reader)).status == 200
                assert await reader.read() == b""


async def test_bytes_after_a_partial_request_are_parsed_as_its_continuation() -> None:
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        writer.write(acquire("first") + b"GET /api/v1/locks/second HTTP/1.1\r\nX-Note: ")
        assert (await read_raw(reader)).json["resource"] == "first"
        writer.write(b"GET /api/v1/locks/third HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await read_raw(reader)).json["resource"] == "second"
        writer.write(acquire("fourth"))
        assert (await read_raw(reader)).json["resource"] == "fourth"


@pytest.mark.parametrize("next_request", [acquire("b"), acquire("b")[:-5]], ids=["whole", "half"])
@pytest.mark.parametrize("line", ["X-A: b", "Connection: keep-alive, x"], ids=["plain", "other"])
async def test_a_disconnect_during_a_response_with_a_pipelined_request_logs_no_error(
    line, next_request, caplog
) -> None:
    for turns in range(10):
        async with running_api() as api, raw_connection(api.port) as (_, writer):
            api.node.consensus.fate = Fate.DELAY
            writer.write(acquire("a", line))
            await eventually(lambda api=api: api.node.consensus.offered)
            (served,) = api.connections.open
            writer.write(next_request)
            await eventually(lambda one=served: one.buffer)
            api.node.consensus.fate = Fate.DELIVER
            api.node.consensus.deliver_delayed()
            for _ in range(turns):
                await asyncio.sleep(0)
            if served.transport is not None:
                served.transport.abort()
            await eventually(lambda api=api: api.server.connection_count == 0)
    gc.collect()
    assert not caplog.records


async def test_fast_path_and_aiohttp_requests_get_the_same_grace_period() -> None:
    ignore_stalls()
    for line in ("X-A: b", "Connection: keep-alive, x"):
        async with running_api() as api, raw_connection(api.port) as (reader, writer):
            api.node.consensus.fate = Fate.DELAY
            writer.write(acquire("a", line))
            await eventually(lambda api=api: api.node.consensus.offered)
            closing = asyncio.ensure_future(api.server.close(1.0))
            await asyncio.sleep(0.7)
            api.node.consensus.deliver_delayed()
            assert (await read_raw(reader)).status == 200
            await closing


FORCES_AIOHTTP = "Connection: keep-alive, x"
"""A header that forces a request through aiohttp, and has no other effect."""

NAMES = ("a", "b", "a%2Fb", "a%2fb", "%C3%A4", "x+y", "a;b", "..", "%2E%2E", "%00", "%zz", "a#b")
ODD_NAMES = ('a"b', "a|b", "a\\b", "a{b}", "a^b", "a`b", "<x>", "a" * 300, "a:b@c,d=e&f", "%7F")
PATH_TEMPLATES = (
    *("/locks/{name}", "/locks/{name}/{token}") * 4,
    *("/locks", "/locks/{name}/explain", "/locks/{name}/a/b", "/locksmith", "/locks/", "/locks//x"),
    *("/sessions", "/sessions/{token}", "/batch", "/batch/"),
)
VALID_REQUESTS = (
    ("POST", "/locks/a", b'{"owner":"anna","timeout":30}'),
    ("POST", "/locks/a", b'{"owner":"bert","timeout":30}'),
    ("PUT", "/locks/a/{token}", b'{"timeout":60}'),
    ("GET", "/locks/a/{token}", b""),
    ("DELETE", "/locks/a/{token}", b""),
)
QUERIES = ("", "", "", "?", "?a=b", "?limit=1", "?limit=x", "?limit=1&limit=2", "?%zz", "#f")
HEADERS = (
    *("X-Request-Id: abc", "x-request-id: a b", "X-REQUEST-ID:", "X-Request-Id: a\tb"),
    *("Idempotency-Key: k1", "idempotency-key:  k2 ", "IDEMPOTENCY-KEY:"),
    *("Content-Type: application/json", "CONTENT-TYPE: APPLICATION/JSON", "Content-Type:"),
    *("Content-Type: text/plain", "Content-Type: application/x+json", "Content-Encoding: gzip"),
    *("Accept: text/html", "If-None-Match: *", "Range: bytes=0-1", "x_y.z!: ~", "TE: trailers"),
    *("Forwarded: for=x", "Keep-Alive: timeout=5", "Authorization: Bearer x", "Date: x"),
)
BODIES = (
    *(b'{"owner":"anna","timeout":30}', b'{"owner":"bert","timeout":9}', b'{"timeout":60}') * 3,
    *(b"{", b"", b"[]", b"null", b"\xff", b'{"owner":"anna","timeout":0}', b'{"ttl":5}'),
    *(
        b' {"owner":"anna","timeout":30}\r\n\r\n',
        b'{"resources":["a","b"],"owner":"o","timeout":5}',
    ),
)
VARYING_PARTS = re.compile(r'"token":"[^"]*"|[0-9a-f]{12}-[0-9a-f]+|[\d.:]+|"estimate".*')
"""Matches the parts of a response that vary: secrets, request ids, times and estimates."""


def generate_request(dice: random.Random) -> tuple[str, list[str], bytes]:
    """Return a random request: its request line without the version, its headers, and its body."""
    if dice.random() < 0.3:
        method, path, body = dice.choice(VALID_REQUESTS)
    else:
        method = dice.choice(("GET", "POST", "PUT", "DELETE"))
        name = dice.choice(dice.choice((NAMES[:2], NAMES, ODD_NAMES)))
        path = dice.choice(PATH_TEMPLATES).replace("{name}", name) + dice.choice(QUERIES)
        body = b"" if method == "GET" else dice.choice(BODIES)
    headers = dice.sample(HEADERS, dice.choice((0, 0, 1, 3)))
    headers += [dice.choice(("Host: x", "host: x", "HOST:"))]
    headers += [f"{dice.choice(('Content-Length', 'content-length'))}: {len(body)}"]
    headers += [f"X-{number}: 1" for number in range(dice.choice((0,) * 20 + (90, 120)))]
    dice.shuffle(headers)
    return f"{method} /api/v1{path}", headers, body


async def send_generated(
    api: RunningApi, token: str, line: str, headers: list[str], body: bytes
) -> RawResponse:
    head = "\r\n".join([f"{line.replace('{token}', token)} HTTP/1.1", *headers])
    return await send_raw(api.port, f"{head}\r\n\r\n".encode() + body)


def stable_parts(answer: RawResponse) -> tuple[int, dict[str, str], str]:
    headers = {name: VARYING_PARTS.sub("", value) for name, value in answer.headers.items()}
    del headers["date"]
    headers.pop("content-length", None)
    return answer.status, headers, VARYING_PARTS.sub("", answer.content.decode())


async def compare_parsers(dice: random.Random) -> set[int]:
    """Compare both parsers' responses to 400 random requests; return the statuses seen."""
    tokens = ["none", "none"]
    seen: set[int] = set()
    async with running_api() as one, running_api() as other:
        for _ in range(400):
            line, headers, body = generate_request(dice)
            plain = await send_generated(one, tokens[0], line, headers, body)
            long = await send_generated(other, tokens[1], line, [*headers, FORCES_AIOHTTP], body)
            assert stable_parts(plain) == stable_parts(long), (line, headers, body)
            seen.add(plain.status)
            if plain.status == 200 and plain.json.get("resource") == "a":
                tokens = [one_of.json.get("token", "none") for one_of in (plain, long)]
    return seen


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.in_turn("seed")
def test_generated_requests_get_the_same_responses_from_both_parsers(seed) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        assert runner.run(compare_parsers(random.Random(seed))) >= {
            200,
            204,
            400,
            404,
            405,
            409,
            415,
        }
