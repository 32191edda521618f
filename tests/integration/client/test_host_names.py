"""Endpoints with a host name: several addresses, DNS outages, and a busy thread pool."""

import asyncio
import contextlib
import itertools
import json
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from gorilla.client import AsyncClient, Unavailable
from gorilla.client.calls import groups, locks, results, sessions
from gorilla.client.core.batch import BATCH_PATH, BatchBuilder
from gorilla.client.core.ports import NotSent
from gorilla.wire.lock_requests import AcquireAllBody, AcquireBody
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, open_client
from tests.support.client.scripted import problem
from tests.support.client.stub_server import Stub, answers, is_silent, stub
from tests.support.network.streams import serving
from tests.support.network.tls import make_certificate
from tests.support.waiting import eventually

ADDRESSES = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
NO_QUORUM = answers(
    503, problem("no_quorum").body, Content_Type="application/problem+json", Connection="close"
)
DONE_AND_CLOSED = answers(204, X_Gorilla_Node="n1", Connection="close")
LONG_S = 60.0
PATIENT: dict[str, Any] = {"attempt_s": LONG_S, "deadline_s": LONG_S}
HANG = "hang"
OUTAGES = pytest.mark.parametrize("outage", [socket.EAI_AGAIN, HANG], ids=["failure", "hang"])
ACQUIRE = locks.acquire("a", AcquireBody(owner="me", timeout=60))

_name_numbers = itertools.count()


class FakeDns:
    """Replaces the system's resolver, and knows one name that no other test uses.

    Attributes:
        outage: The error code of each lookup, ``HANG``, or None while lookups succeed.

    """

    def __init__(self) -> None:
        self.name = f"nodes-{next(_name_numbers)}.invalid"
        self.addresses = ADDRESSES[:1]
        self.outage: int | str | None = None
        self.hang_ended = threading.Event()
        self._system = socket.getaddrinfo

    def __call__(self, host: str, port: int, *_: object, **options: Any) -> list[Any]:
        options = {"type": socket.SOCK_STREAM, "flags": socket.AI_NUMERICHOST}
        if host != self.name:
            return self._system(host, port, **options)
        if self.outage == HANG:
            self.hang_ended.wait(2 * LONG_S)
        elif self.outage is not None:
            raise socket.gaierror(self.outage, "the lookup failed")
        return [found for ip in self.addresses for found in self._system(ip, port, **options)]

    def name_url(self, url: str) -> str:
        return url.replace(ADDRESSES[0], self.name)


@pytest.fixture
def dns(monkeypatch) -> Iterator[FakeDns]:
    fake = FakeDns()
    monkeypatch.setattr(socket, "getaddrinfo", fake)
    yield fake
    fake.hang_ended.set()


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


def release(client: Any) -> Any:
    return client.release("a", "t")


async def send_once(face, call, timeout_s: float = LONG_S) -> int:
    """Send one attempt through the client's transport, and return the status."""
    attempt = face.client._io.send(face.client.settings.endpoints[0], call, timeout_s)
    response = await (asyncio.to_thread(asyncio.run, attempt) if face.is_blocking else attempt)
    return response.status


def serve_certificate(tls: ssl.SSLContext, certificate: Path) -> ssl.SSLContext:
    tls.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return tls


# -- several addresses


@pytest.mark.parametrize("act", [NO_QUORUM, is_silent], ids=["503", "hung"])
async def test_client_tries_each_ip_address_of_a_host_name_and_stays_with_one_that_works(
    kind, act, dns
):
    nodes, dns.addresses = [Stub(act), Stub(act), Stub(DONE_AND_CLOSED)], ADDRESSES
    async with contextlib.AsyncExitStack() as stack:
        port = 0
        for node, host in zip(nodes, ADDRESSES, strict=True):
            port = await stack.enter_async_context(serving(node.serve, None, host, port))
        url = f"http://{dns.name}:{port}"
        async with open_client(kind, url, attempt_s=0.5, deadline_s=15) as face:
            await face(release)
            await face(release)

    assert [len(node.requests) for node in nodes[:2]] == [1, 1]


async def test_client_leaves_an_address_whose_tls_handshake_hangs(kind, dns, tmp_path):
    """The kernel accepts connections for a frozen node."""
    certificate = make_certificate(tmp_path, "node", 7, names=f"DNS:{dns.name}")
    tls = serve_certificate(ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), certificate)
    dns.addresses = (ADDRESSES[1], ADDRESSES[0])
    async with stub(tls=tls) as node:
        url = dns.name_url(node.url)
        with socket.create_server((ADDRESSES[1], int(url.rpartition(":")[2]))):
            options = {"attempt_s": 0.5, "deadline_s": 15, "ca_file": certificate}
            async with open_client(kind, url, **options) as face:
                await face(release)

    assert node.requests


# -- DNS outages


async def test_unknown_host_name_raises_unavailable(kind, dns):
    dns.outage = socket.EAI_NONAME
    async with open_client(kind, f"http://{dns.name}:4000", deadline_s=1.0) as face:
        with pytest.raises(Unavailable, match="its host name is unknown"):
            await face(release)


async def test_hanging_name_lookup_times_out(kind, dns):
    dns.outage = HANG
    async with open_client(kind, f"http://{dns.name}:4000", attempt_s=0.3, deadline_s=0.8) as face:
        with pytest.raises(Unavailable, match="no connection in time"):
            await face(release)


def build_batch(*calls):
    batch = BatchBuilder()
    assert all(map(batch.add, calls))
    return batch.call()


@OUTAGES
async def test_only_extensions_and_releases_use_the_last_address_in_an_outage(kind, outage, dns):
    extend, checkpoint = locks.extend("a", "t", 60), results.encode_checkpoint(1)
    allowed = [
        *(extend, groups.extend("g", 60), sessions.send_heartbeat("s")),
        sessions.show("s"),  # confirms the leases of the session's locks after a heartbeat
        *(locks.release("a", "t"), groups.release("g"), sessions.end("s")),
        results.save_and_release("a", "t", checkpoint, None),
        build_batch(extend, sessions.send_heartbeat("s"), locks.release("b", "t")),
    ]
    refused = [
        ACQUIRE,
        groups.acquire(AcquireAllBody(owner="me", timeout=60, resources=("a", "b"))),
        *(sessions.open("me", 60), locks.force_release("a", "why"), locks.show("a")),
        results.save_checkpoint("a", "t", checkpoint),
        build_batch(extend, ACQUIRE),
    ]
    # Only the first connection is closed; the node would keep the later ones open.
    async with (
        stub(DONE_AND_CLOSED, answers(204)) as node,
        open_client(kind, dns.name_url(node.url)) as face,
    ):
        await send_once(face, ACQUIRE)
        dns.outage = outage
        for call in allowed:
            assert await send_once(face, call) == 204
        for call in refused:
            with pytest.raises(NotSent):
                await send_once(face, call, 0.1)

    assert len(node.requests) == 1 + len(allowed)


@OUTAGES
async def test_releases_leave_a_batch_with_acquires_behind_in_an_outage(outage, dns):
    calls = [locks.release(name, "t") for name in "abc"]
    async with stub(DONE_AND_CLOSED) as node, open_client("async", dns.name_url(node.url)) as face:
        await send_once(face, ACQUIRE)
        dns.outage = outage
        releases = [asyncio.create_task(send_once(face, call)) for call in calls]
        acquire = asyncio.create_task(send_once(face, ACQUIRE))
        assert await asyncio.gather(*releases) == [204] * 3
        acquire.cancel()
        await asyncio.gather(acquire, return_exceptions=True)

    assert [request.method for request in node.requests[1:]] == ["DELETE"] * 3


async def test_concurrent_extensions_stay_a_batch_in_an_outage(dns):
    batch_response = answers(200, json.dumps({"results": [{"status": 204}] * 2}).encode())

    async def respond(writer: asyncio.StreamWriter) -> bool:
        is_batch = node.requests[-1].target == BATCH_PATH
        return await (batch_response if is_batch else DONE_AND_CLOSED)(writer)

    async with stub(respond) as node, open_client("async", dns.name_url(node.url)) as face:
        await send_once(face, ACQUIRE)
        dns.outage = socket.EAI_AGAIN
        await asyncio.gather(*(send_once(face, locks.extend(name, "t", 60)) for name in "abc"))

    assert sorted(request.method for request in node.requests[1:]) == ["POST", "PUT"]


async def test_lookup_that_ends_too_late_for_its_request_replaces_the_last_address(kind, dns):
    extend, moved = locks.extend("a", "t", 60), Stub(DONE_AND_CLOSED)
    async with (
        stub(DONE_AND_CLOSED) as node,
        serving(moved.serve, None, ADDRESSES[1], int(node.url.rpartition(":")[2])),
        open_client(kind, dns.name_url(node.url)) as face,
    ):
        await send_once(face, ACQUIRE)
        dns.outage, dns.addresses = HANG, ADDRESSES[1:2]
        await send_once(face, extend)
        dns.hang_ended.set()
        await eventually(lambda: all(one.name != "gorilla-names" for one in threading.enumerate()))
        dns.hang_ended.clear()
        await send_once(face, extend)

    assert (len(node.requests), len(moved.requests)) == (2, 1)


async def test_no_such_name_forgets_the_last_address(kind, dns):
    async with stub(DONE_AND_CLOSED) as node, open_client(kind, dns.name_url(node.url)) as face:
        await send_once(face, ACQUIRE)
        for dns.outage in (socket.EAI_NONAME, socket.EAI_AGAIN):
            with pytest.raises(NotSent):
                await send_once(face, locks.extend("a", "t", 60))

    assert len(node.requests) == 1


async def test_certificate_at_the_last_address_must_have_the_host_name(kind, dns, tmp_path):
    named = make_certificate(tmp_path, "named", 7, names=f"DNS:{dns.name}")
    unnamed = make_certificate(tmp_path, "unnamed", 7)
    trusted = tmp_path / "trusted.pem"
    trusted.write_text(named.read_text() + unnamed.read_text())
    tls = serve_certificate(ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), named)
    async with (
        stub(DONE_AND_CLOSED, tls=tls) as node,
        open_client(kind, dns.name_url(node.url), ca_file=trusted) as face,
    ):
        await send_once(face, ACQUIRE)
        dns.outage = socket.EAI_AGAIN
        assert await send_once(face, locks.extend("a", "t", 60)) == 204
        serve_certificate(tls, unnamed)
        with pytest.raises(NotSent, match="mismatch"):
            await send_once(face, locks.extend("a", "t", 60))


async def test_hold_is_extended_and_released_after_its_connection_ends_in_an_outage(kind, dns):
    async with running_api() as api:
        async with open_client(kind, dns.name_url(api.base_url), **PATIENT) as face:
            held = await face(lambda client: client.lock("a", timeout=600).acquire())
            dns.outage = HANG
            for connection in list(api.connections.open):
                connection.transport.abort()
            await face(lambda _: held.extend())
            await face(lambda _: held.release())
        assert not (await api.ask("GET", "/api/v1/locks")).json["locks"]


# -- a busy thread pool


async def test_async_client_needs_no_thread_of_the_programs_pool(dns, tmp_path):
    """It looks up a name, sets up TLS, and replaces a rejected token."""
    certificate = make_certificate(tmp_path, "node", 7, names=f"DNS:{dns.name}")
    tls = serve_certificate(ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), certificate)
    token_file = tmp_path / "token"
    token_file.touch(0o600)
    token_file.write_text("old")

    async def renew_and_reject(writer: asyncio.StreamWriter) -> bool:
        token_file.write_text("new")
        body = problem("unauthenticated").body
        return await answers(401, body, Content_Type="application/problem+json")(writer)

    async with stub(renew_and_reject, DONE_AND_CLOSED, tls=tls) as node:
        loop, work_ended = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        work = loop.run_in_executor(None, work_ended.wait)
        try:
            url = dns.name_url(node.url)
            async with AsyncClient(url, ca_file=certificate, token_file=token_file) as client:
                await asyncio.wait_for(release(client), LONG_S / 2)
        finally:
            work_ended.set()
            await work

    assert node.requests[-1].headers["authorization"] == "Bearer new"
