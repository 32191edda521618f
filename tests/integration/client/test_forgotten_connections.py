"""A firewall or load balancer has forgotten the pooled connections, but new ones work."""

import asyncio
import ssl

import pytest

from gorilla.client.calls import locks
from gorilla.client.core.ports import HttpResponse, ResponseLost, run_now
from tests.support.client.faces import FACES, Face, open_client
from tests.support.client.stub_server import OK, Handler, Stub, hangs_up, is_silent, sends, stub
from tests.support.network.tls import make_certificate
from tests.support.waiting import eventually

POOLED = 2
LONG_S = 30.0


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    make_certificate(directory, "node", 7)
    return directory / "node.pem"


@pytest.fixture(params=["http", "https"])
def tls(request, certificate) -> ssl.SSLContext | None:
    if request.param == "http":
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return context


async def attempt(face: Face, node: Stub, timeout_s: float = LONG_S) -> HttpResponse:
    sending = face.client._requester.io.send(node.url, locks.release("a", "t"), timeout_s)
    return await (asyncio.to_thread(run_now, sending) if face.is_blocking else sending)


def responds_after(wait) -> Handler:
    async def act(writer: asyncio.StreamWriter) -> bool:
        await wait()
        return await sends(OK)(writer)

    return act


def script(failure: Handler) -> list[Handler]:
    """Return the handlers of a node that fills a client's pool, and then fails once."""
    return [*[responds_after(asyncio.Barrier(POOLED).wait)] * POOLED, failure, sends(OK)]


@pytest.mark.parametrize("failure", [is_silent, hangs_up], ids=["timeout", "disconnect"])
async def test_after_a_lost_response_no_pooled_connection_to_any_node_is_used(
    kind, tls, certificate, failure
):
    async with (
        stub(*script(failure), tls=tls) as first,
        stub(*script(sends(OK)), tls=tls) as second,
        open_client(kind, first.url, second.url, ca_file=str(certificate)) as face,
    ):
        for node in (first, second):
            await asyncio.gather(*(attempt(face, node) for _ in range(POOLED)))
        with pytest.raises(ResponseLost):
            await attempt(face, first, 0.5 if failure is is_silent else LONG_S)
        await eventually(lambda: len(first.requests) > POOLED, "the node has read the request")

        for node in (first, second, first, second):
            await attempt(face, node)

    for node in (first, second):
        assert [request.connection for request in node.requests[-2:]] == [POOLED + 1] * 2


async def test_a_lost_response_does_not_disturb_requests_in_flight(kind):
    may_respond = asyncio.Event()
    async with (
        stub(responds_after(may_respond.wait), hangs_up, sends(OK)) as node,
        open_client(kind, node.url) as face,
    ):
        in_flight = asyncio.ensure_future(attempt(face, node))
        await eventually(lambda: node.requests, "the request is in flight")
        with pytest.raises(ResponseLost):
            await attempt(face, node)
        await attempt(face, node)
        may_respond.set()

        assert (await in_flight).status == 204
