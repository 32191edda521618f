"""Both transports against misbehaving servers: what is sent, the outcome, and the deadline."""

import asyncio
import errno
import http.client
import logging
import os
import socket
import ssl
import time

import pytest

from gorilla.client import MemberNotFound, OutcomeUnknown, Unavailable, UnexpectedAnswer
from gorilla.client.core.ports import RESPONSE_BODY_BYTES_MAX
from gorilla.client.errors import Silence
from gorilla.client.transports import (
    common as transport,
)
from gorilla.client.transports.blocking import InFlightRequest
from gorilla.client.transports.connections import Connection
from tests.support.client.faces import FACES, open_client
from tests.support.client.scripted import problem
from tests.support.client.stub_server import (
    OK,
    Handler,
    answers,
    drips,
    hangs_up,
    is_silent,
    sends,
    stub,
)
from tests.support.cluster.local_cluster import free_ports
from tests.support.selection import sized
from tests.support.waiting import DEADLINE_S

LOCK = (
    b'{"id":7,"owner":"o","resource":"a","token":"t","timeout":30,"metadata":[],"createdAt":'
    b'"2025-05-04T10:11:12","updatedAt":"2025-05-04T10:11:12","expireAt":"2025-05-04T10:11:42",'
    b'"fencingToken":7}'
)
GRANTED = answers(200, LOCK)


def refuses(code: str, **headers: str) -> Handler:
    answer = problem(code)
    return answers(answer.status, answer.body, Content_Type="application/problem+json", **headers)


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


async def test_refused_connection_raises_unavailable(kind):
    async with open_client(kind, f"http://127.0.0.1:{free_ports(1)[0]}", deadline_s=1.0) as face:
        with pytest.raises(Unavailable) as caught:
            await face(lambda c: c.release("a", "t"))

    assert caught.value.code is None
    assert "connection refused" in str(caught.value)
    assert caught.value.silences == {Silence.REFUSED}


@pytest.mark.parametrize("number", [errno.ECONNRESET, errno.EPIPE])
async def test_reset_during_connect_raises_unavailable(monkeypatch, number):
    def broken_off(*_):
        raise OSError(number, os.strerror(number))

    # This happens when a node exits while the connection is in its listen backlog.
    monkeypatch.setattr("gorilla.client.transports.dns._connect_to", broken_off)
    async with open_client("blocking", "http://127.0.0.1:4000", deadline_s=0.3) as face:
        with pytest.raises(Unavailable):
            await face(lambda c: c.release("a", "t"))


@pytest.mark.parametrize(
    "ask",
    [
        lambda c: c.acquire("a", owner="o", timeout=30),
        lambda c: c.extend("a", "t", 30),
        lambda c: c.status("a", "t"),
    ],
    ids=["POST", "PUT", "GET"],
)
async def test_request_is_retried_unchanged_after_the_node_disconnects(kind, ask):
    async with stub(hangs_up, hangs_up, GRANTED) as node, open_client(kind, node.url) as face:
        answer = await face(ask)

    assert answer.fencing_token == 7
    assert len(node.requests) == 3, "each attempt is sent once"
    assert len({request.sent for request in node.requests}) == 1


async def test_release_is_retried_with_the_same_key_after_a_disconnect(kind):
    async with stub(hangs_up, sends(OK)) as node, open_client(kind, node.url) as face:
        await face(lambda c: c.release("a", "t"))

    assert [request.method for request in node.requests] == ["DELETE", "DELETE"]
    assert len({request.sent for request in node.requests}) == 1
    assert node.requests[0].headers["idempotency-key"]


@pytest.mark.parametrize(
    "ask",
    [lambda c: c.cluster.remove("n4"), lambda c: c.cluster.move("n4", peer="h:1")],
    ids=["DELETE", "PUT"],
)
async def test_membership_change_is_never_resent_automatically(kind, ask):
    # Use a reused connection, on which aiohttp would retry by itself.
    async with stub(sends(OK), hangs_up) as node, open_client(kind, node.url) as face:
        await face(lambda c: c.release("a", "t"))
        with pytest.raises(OutcomeUnknown) as caught:
            await face(ask)

    assert caught.value.silences == {Silence.HUNG_UP}
    assert len(node.requests) == 2
    assert "idempotency-key" not in node.requests[1].headers


async def test_connections_are_reused_and_a_closed_connection_costs_one_retry(kind):
    async with (
        stub(sends(OK), sends(OK), hangs_up, sends(OK)) as node,
        open_client(kind, node.url) as face,
    ):
        for _ in range(3):
            await face(lambda c: c.release("a", "t"))

    assert [request.connection for request in node.requests[:3]] == [1, 1, 1]
    assert node.requests[3].connection > 1
    assert node.requests[2].sent == node.requests[3].sent


@pytest.mark.parametrize(
    "garbage",
    [
        sends(b"SSH-2.0-OpenSSH_9.6\r\n\r\n"),
        sends(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nshort"),
        sends(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"),
        answers(200, b"\xff\xfe{"),
        answers(200, b"{}"),
        answers(502, b"<html>"),
        answers(503, b"<html>", Retry_After="1"),
    ],
    ids=["another protocol", "cut short", "bad chunk", "no UTF-8", "no lock", "502", "503"],
)
async def test_garbled_response_leaves_the_outcome_of_a_write_unknown(kind, garbage):
    async with (
        stub(garbage) as node,
        open_client(kind, node.url, attempt_s=1.0, deadline_s=1.0) as face,
    ):
        with pytest.raises(OutcomeUnknown):
            await face(lambda c: c.acquire("a", owner="o", timeout=30))

    assert len(node.requests) >= 1


async def test_oversized_response_is_rejected(kind):
    head = f"HTTP/1.1 200 OK\r\nContent-Length: {RESPONSE_BODY_BYTES_MAX + 1}\r\n\r\n"
    huge = sends(head.encode() + b"x" * (RESPONSE_BODY_BYTES_MAX + 1))
    deadline_s = sized(2.0, 8.0)  # in a long run, heavy tests compete for the processors
    async with stub(huge) as node, open_client(kind, node.url, deadline_s=deadline_s) as face:
        with pytest.raises(Unavailable, match=f"more than {RESPONSE_BODY_BYTES_MAX} bytes"):
            await face(lambda c: c.metrics())


async def test_slowly_dripping_body_times_out(kind):
    slow = drips(b"HTTP/1.1 200 OK\r\nContent-Length: 5000\r\n\r\n" + b"x" * 5_000, 0.01)
    async with (
        stub(slow) as node,
        open_client(kind, node.url, attempt_s=0.5, deadline_s=0.8) as face,
    ):
        with pytest.raises(Unavailable):
            await face(lambda c: c.metrics())


async def test_slowly_dripping_headers_time_out(kind):
    slow = drips(b"HTTP/1.1 200 OK\r\n" + b"X-More: and more\r\n" * 200, 0.01)
    async with (
        stub(slow) as node,
        open_client(kind, node.url, attempt_s=0.5, deadline_s=0.8) as face,
    ):
        started_s = time.monotonic()
        with pytest.raises(Unavailable, match="no response in time"):
            await face(lambda c: c.metrics())

    assert time.monotonic() - started_s < DEADLINE_S, "it waited for all of the headers"


async def test_same_request_goes_to_another_node_when_the_first_is_silent(kind):
    async with (
        stub(is_silent) as mute,
        stub(GRANTED) as node,
        open_client(kind, mute.url, node.url, attempt_s=1.0) as face,
    ):
        face.client._requester.endpoints.mark_good(mute.url)
        await face(lambda c: c.acquire("a", owner="o", timeout=30))

    assert mute.requests[-1].sent == node.requests[-1].sent


async def test_retry_after_is_obeyed(kind):
    busy = refuses("overloaded", Retry_After="1")
    async with stub(busy, GRANTED) as node, open_client(kind, node.url) as face:
        started_s = time.monotonic()
        await face(lambda c: c.acquire("a", owner="o", timeout=30))

    assert time.monotonic() - started_s >= 1.0
    assert len({request.sent for request in node.requests}) == 1


async def test_a_redirect_is_not_followed(kind):
    async with (
        stub(GRANTED) as other,
        stub(answers(307, Location=other.url + "/x")) as node,
        open_client(kind, node.url) as face,
    ):
        with pytest.raises(UnexpectedAnswer):
            await face(lambda c: c.acquire("a", owner="o", timeout=30))

    assert other.requests == []


async def test_client_requests_uncompressed_responses(kind):
    async with stub(GRANTED) as node, open_client(kind, node.url) as face:
        await face(lambda c: c.status("a", "t"))

    assert node.requests[0].headers["accept-encoding"] == "identity"
    assert node.requests[0].headers["user-agent"].startswith("gorilla-client/")


async def test_request_has_the_bearer_token_and_the_path_prefix_of_its_endpoint(kind):
    async with (
        stub() as node,
        open_client(kind, f"{node.url}/below/it/", token="hush") as face,
    ):
        await face(lambda c: c.release("../a/ü", "."))

    assert node.requests[0].headers["authorization"] == "Bearer hush"
    assert node.requests[0].target == "/below/it/api/v1/locks/..%2Fa%2F%C3%BC/%2E"


async def test_proxy_environment_variables_are_ignored(kind, monkeypatch):
    for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    async with stub(GRANTED) as node, open_client(kind, node.url) as face:
        assert (await face(lambda c: c.status("a", "t"))).id == 7


async def test_no_ca_certificates_are_loaded_for_a_node_without_tls(kind, monkeypatch):
    # Loading the system's CA certificates blocks for a tenth of a second or more.
    monkeypatch.delattr(ssl, "create_default_context")
    async with stub(GRANTED) as node, open_client(kind, node.url) as face:
        assert (await face(lambda c: c.status("a", "t"))).id == 7


async def test_concurrent_requests_use_separate_connections(kind):
    async with stub(GRANTED) as node, open_client(kind, node.url) as face:
        asked = [face(lambda c: c.status("a", "t")) for _ in range(12)]
        locks = await asyncio.gather(*asked)

    assert len(locks) == len(node.requests) == 12


async def test_pooled_connection_that_the_node_closed_is_not_reused():
    closed = asyncio.Event()

    async def answers_and_closes(writer: asyncio.StreamWriter) -> bool:
        writer.write(OK)
        writer.close()
        await writer.wait_closed()
        closed.set()
        return False

    async with (
        stub(answers_and_closes, refuses("member_not_found")) as node,
        open_client("blocking", node.url) as face,
    ):
        await face(lambda c: c.release("a", "t"))
        await closed.wait()
        with pytest.raises(MemberNotFound):  # it is never repeated
            await face(lambda c: c.cluster.remove("n4"))

    assert [request.connection for request in node.requests] == [1, 2]


@pytest.mark.parametrize(
    ("answer", "connections"),
    [
        (b"Transfer-Encoding: chunked\r\n\r\n2\r\nup\r\n2\r\n 1\r\n0\r\n\r\n", 1),
        (b"Connection: close\r\nContent-Length: 4\r\n\r\nup 1", 2),
    ],
    ids=["in chunks", "the last one"],
)
async def test_connection_is_reused_unless_the_response_says_close(kind, answer, connections):
    async with (
        stub(sends(b"HTTP/1.1 200 OK\r\n" + answer)) as node,
        open_client(kind, node.url) as face,
    ):
        assert [await face(lambda c: c.metrics()) for _ in range(2)] == ["up 1"] * 2

    assert node.connections == connections


@pytest.mark.parametrize("status", [100, 102, 103])
async def test_interim_responses_are_skipped(kind, status):
    async def early_then_granted(writer: asyncio.StreamWriter) -> bool:
        writer.write(b"HTTP/1.1 %d Soon\r\nLink: </a>\r\n\r\n" % status * 2)
        await asyncio.sleep(0.02)
        return await GRANTED(writer)

    async with stub(early_then_granted, sends(OK)) as node, open_client(kind, node.url) as face:
        lock = await face(lambda c: c.acquire("a", owner="o", timeout=30))
        await face(lambda c: c.release("a", lock.token))

    assert [request.connection for request in node.requests] == [1, 1]


def connected_pair() -> tuple[Connection, socket.socket, socket.socket]:
    """Return a connection, its socket, and the node's end of it."""
    ours, theirs = socket.socketpair()
    theirs.settimeout(0)
    return Connection(ours, transport.split_endpoint("http://node"), None), ours, theirs


def test_the_node_sees_a_hang_up_although_a_child_has_inherited_the_connection():
    connection, ours, theirs = connected_pair()
    attempt = InFlightRequest(is_waiting=True)
    attempt.attach(connection)
    with theirs, ours.dup():
        attempt.hang_up()

        assert theirs.recv(1) == b""


def test_abort_in_a_forked_child_leaves_the_parents_connection_open(monkeypatch):
    connection, ours, theirs = connected_pair()
    attempt = InFlightRequest(is_waiting=False)
    attempt.attach(connection)
    with theirs, ours.dup(), monkeypatch.context() as child:
        child.setattr(os, "getpid", os.getppid)
        attempt.abort("the stream was closed")
        attempt.hang_up()

        with pytest.raises(BlockingIOError):
            theirs.recv(1)


async def test_no_token_is_logged_or_printed_at_any_level(kind, caplog, capsys, monkeypatch):
    monkeypatch.setattr(http.client.HTTPConnection, "debuglevel", 1)
    caplog.set_level(logging.DEBUG)
    async with stub(hangs_up, sends(OK)) as node, open_client(kind, node.url, token="hush") as face:
        await face(lambda c: c.release("a", "hush"))

    assert "hush" not in caplog.text + "".join(capsys.readouterr())


# During a long wait


@pytest.fixture
def quick_probes(monkeypatch):
    monkeypatch.setattr(transport, "PROBE_INTERVAL_S", 0.2)
    monkeypatch.setattr(transport, "PROBE_RETRY_DELAY_S", 0.1)
    monkeypatch.setattr(transport, "PROBE_TIMEOUT_S", 0.2)
    monkeypatch.setattr(transport, "LIVENESS_PROBE_WAIT_THRESHOLD_S", 1.0)


async def test_wait_moves_to_another_node_when_its_node_freezes(kind, quick_probes):
    async with stub(is_silent) as still, stub(GRANTED) as node:
        still.is_healthy = False
        async with open_client(kind, still.url, node.url) as face:
            face.client._requester.endpoints.mark_good(still.url)
            started_s = time.monotonic()
            lock = await face(lambda c: c.acquire("a", owner="o", timeout=30, wait=60))
            took_s = time.monotonic() - started_s

    assert lock.id == 7
    assert took_s < DEADLINE_S, "it waited for the end of the long poll"
    assert still.requests[0].sent == node.requests[0].sent


async def test_wait_stays_at_a_node_that_passes_its_probes(kind, quick_probes):
    async def grants_late(writer: asyncio.StreamWriter) -> bool:
        while node.probes < 5:
            await asyncio.sleep(0.01)
        return await GRANTED(writer)

    async with stub(grants_late) as node, open_client(kind, node.url) as face:
        await face(lambda c: c.acquire("a", owner="o", timeout=30, wait=60))

    assert len(node.requests) == 1


async def test_all_waits_at_a_node_share_its_probes(kind, quick_probes):
    async def grants_late(writer: asyncio.StreamWriter) -> bool:
        while node.probes < 3:
            await asyncio.sleep(0.01)
        return await GRANTED(writer)

    async with stub(grants_late) as node, open_client(kind, node.url) as face:
        started_s = time.monotonic()
        waits = [face(lambda c: c.acquire("a", owner="o", timeout=30, wait=60)) for _ in range(4)]
        await asyncio.gather(*waits)

        assert node.probes <= 1 + (time.monotonic() - started_s) / transport.PROBE_RETRY_DELAY_S
        assert time.monotonic() - started_s >= 2 * transport.PROBE_INTERVAL_S


async def test_short_wait_triggers_no_probes(kind, quick_probes):
    async with stub(GRANTED) as node, open_client(kind, node.url) as face:
        await face(lambda c: c.acquire("a", owner="o", timeout=30, wait=1))

    assert node.probes == 0


async def test_wait_ends_at_its_deadline_when_the_only_node_is_frozen(kind, quick_probes):
    async with stub(is_silent) as still:
        still.is_healthy = False
        async with open_client(kind, still.url, deadline_s=0.5) as face:
            started_s = time.monotonic()
            with pytest.raises(OutcomeUnknown):
                await face(lambda c: c.acquire("a", owner="o", timeout=30, wait=4))

    assert time.monotonic() - started_s >= 4, "left before its time was over"
    assert len(still.requests) > 1
    assert len({request.sent for request in still.requests}) == 1
