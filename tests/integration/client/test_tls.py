"""TLS: verifying nodes, client certificates, and that a failed handshake sends no request."""

import asyncio
import shutil
import ssl
from pathlib import Path

import pytest

from gorilla.client import ClosedError, OutcomeUnknown, Unauthenticated, Unavailable
from gorilla.client.transports import common
from tests.support.client.faces import FACES, open_client
from tests.support.client.scripted import problem
from tests.support.client.stub_server import OK, answers, is_silent, sends, stub
from tests.support.network.tls import make_certificate
from tests.support.waiting import eventually


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


@pytest.fixture(scope="module")
def files(tmp_path_factory) -> Path:
    """A directory with self-signed certificates: a node's, a client's, and an unrelated one."""
    directory = tmp_path_factory.mktemp("tls")
    make_certificate(directory, "node", 7)
    make_certificate(directory, "client", 7)
    make_certificate(directory, "other", 7)
    return directory


def server(files: Path, *, wants_client: bool = False) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(files / "node.pem", files / "node.key")
    if wants_client:
        context.load_verify_locations(files / "client.pem")
        context.verify_mode = ssl.CERT_REQUIRED
    return context


async def test_requests_reach_a_node_with_a_trusted_certificate(kind, files):
    async with (
        stub(sends(OK), tls=server(files)) as node,
        open_client(kind, node.url, ca_file=str(files / "node.pem"), token="t") as face,
    ):
        await face(lambda c: c.release("a", "t"))
        await face(lambda c: c.release("a", "t"))

    assert [request.connection for request in node.requests] == [1, 1]
    assert node.requests[0].headers["authorization"] == "Bearer t"


@pytest.mark.parametrize("trusted", ["other.pem", None], ids=["another one", "the system's"])
async def test_no_request_is_sent_to_a_node_with_an_untrusted_certificate(kind, files, trusted):
    ca_file = None if trusted is None else str(files / trusted)
    async with (
        stub(sends(OK), tls=server(files)) as node,
        open_client(kind, node.url, ca_file=ca_file, deadline_s=2.0) as face,
    ):
        with pytest.raises(Unavailable, match=r"was rejected: self.*, so set GORILLA_CA_FILE"):
            await face(lambda c: c.release("a", "t"))

    assert node.requests == []


async def test_a_certificate_for_another_name_is_not_accepted(kind, files):
    async with stub(sends(OK), tls=server(files)) as node:
        url = node.url.replace("127.0.0.1", "localhost")
        async with open_client(kind, url, ca_file=str(files / "node.pem"), deadline_s=1.0) as face:
            with pytest.raises(Unavailable, match=r"was rejected: Hostname mism.*, so use an"):
                await face(lambda c: c.release("a", "t"))

    assert node.requests == []


async def test_no_request_is_sent_to_a_server_without_tls(kind):
    async with stub(sends(OK)) as node:
        url = node.url.replace("http:", "https:")
        async with open_client(kind, url, attempt_s=0.5, deadline_s=0.6) as face:
            with pytest.raises(Unavailable):
                await face(lambda c: c.release("a", "t"))

    assert node.requests == []


async def test_client_authenticates_with_its_certificate(kind, files):
    own = {"cert_file": str(files / "client.pem"), "key_file": str(files / "client.key")}
    async with stub(tls=server(files, wants_client=True)) as node:
        ca_file = str(files / "node.pem")
        async with open_client(kind, node.url, ca_file=ca_file, **own) as face:
            assert (await face(lambda c: c.health())).status == "ok"
        async with open_client(kind, node.url, ca_file=ca_file, deadline_s=2.0) as face:
            # The handshake of TLS 1.3 is over for the client before the node refuses it.
            with pytest.raises((Unavailable, OutcomeUnknown)):
                await face(lambda c: c.release("a", "t"))

    assert node.requests == []
    assert node.probes == 1


async def test_one_file_may_hold_the_certificate_and_its_key(kind, files):
    both = files / "both.pem"
    both.write_text((files / "client.pem").read_text() + (files / "client.key").read_text())
    async with (
        stub(tls=server(files, wants_client=True)) as node,
        open_client(kind, node.url, ca_file=str(files / "node.pem"), cert_file=str(both)) as face,
    ):
        assert (await face(lambda c: c.health())).status == "ok"


async def test_wait_over_tls_is_retried_when_its_node_freezes(kind, files, monkeypatch):
    for name, seconds in (
        ("LIVENESS_PROBE_WAIT_THRESHOLD_S", 1.0),
        ("PROBE_INTERVAL_S", 0.2),
        ("PROBE_RETRY_DELAY_S", 0.1),
        ("PROBE_TIMEOUT_S", 0.2),
    ):
        monkeypatch.setattr(common, name, seconds)
    async with stub(is_silent, tls=server(files)) as node:
        node.is_healthy = False
        async with open_client(kind, node.url, ca_file=str(files / "node.pem")) as face:
            asking = asyncio.create_task(
                face(lambda c: c.acquire("a", owner="o", timeout=30, wait=60))
            )
            await eventually(lambda: len(node.requests) >= 2)
            await face.close()
            with pytest.raises(ClosedError):
                await asyncio.wait_for(asking, 3.0)

    assert len({request.sent for request in node.requests}) == 1


async def test_running_client_reloads_a_replaced_ca_file(kind, files, tmp_path):
    trusted = tmp_path / "ca.pem"
    shutil.copy(files / "other.pem", trusted)
    async with (
        stub(sends(OK), tls=server(files)) as node,
        open_client(kind, node.url, ca_file=str(trusted), deadline_s=1.0) as face,
    ):
        with pytest.raises(Unavailable, match="its certificate was rejected"):
            await face(lambda c: c.release("a", "t"))
        trusted.write_text("-----BEGIN CERTIFICATE-----\nit is still being writ")
        with pytest.raises(Unavailable, match="its certificate was rejected"):
            await face(lambda c: c.release("a", "t"))

        shutil.copy(files / "node.pem", trusted)
        await face(lambda c: c.release("a", "t"))

    assert len(node.requests) == 1


REFUSED = answers(401, problem("unauthenticated").body, Content_Type="application/problem+json")
EVENTS = (
    b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
    b'id: 7\nevent: position\ndata: {"type":"position","number":7}\n\n'
)


@pytest.fixture
async def renewing(files, tmp_path):
    """Client certificate settings, a function that swaps the certificate, and a server context."""
    own = {name: str(tmp_path / name) for name in ("cert_file", "key_file")}

    def show(name: str) -> None:
        shutil.copy(files / f"{name}.pem", own["cert_file"])
        shutil.copy(files / f"{name}.key", own["key_file"])

    show("client")
    context = server(files, wants_client=True)
    context.load_verify_locations(files / "other.pem")
    return {"ca_file": str(files / "node.pem"), **own}, show, context


async def test_renewed_client_certificate_is_used_after_a_401(kind, renewing):
    own, show, context = renewing
    async with (
        stub(sends(OK), REFUSED, sends(OK), REFUSED, tls=context) as node,
        open_client(kind, node.url, **own) as face,
    ):
        await face(lambda c: c.release("a", "t"))
        show("other")
        await face(lambda c: c.release("a", "t"))
        with pytest.raises(Unauthenticated, match="unauthenticated"):
            await face(lambda c: c.release("a", "t"))

    assert [request.connection for request in node.requests][:4] == [1, 1, 2, 2]


async def test_event_stream_uses_a_renewed_client_certificate(kind, renewing):
    own, show, context = renewing
    async with (
        stub(sends(OK), REFUSED, sends(EVENTS), tls=context) as node,
        open_client(kind, node.url, **own) as face,
    ):
        await face(lambda c: c.release("a", "t"))
        show("other")
        [event] = await face.each(lambda c: c.events(positions=True), 1)

    assert event.number == 7
    assert [request.connection for request in node.requests] == [1, 1, 2]
