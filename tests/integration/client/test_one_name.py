"""With one DNS name for all nodes, a client leaves the address of a node that does not serve."""

import contextlib
import socket

import pytest

from tests.support.client.faces import FACES, open_client
from tests.support.client.scripted import problem
from tests.support.client.stub_server import Stub, answers, is_silent
from tests.support.network.streams import serving

ADDRESSES = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
NO_QUORUM = answers(
    503, problem("no_quorum").body, Content_Type="application/problem+json", Connection="close"
)


@pytest.fixture(autouse=True)
def one_name(monkeypatch):
    system = socket.getaddrinfo

    def resolve(host, *arguments, **options):
        hosts = ADDRESSES if host == "nodes.invalid" else [host]
        return [found for one in hosts for found in system(one, *arguments, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


@pytest.mark.parametrize("kind", FACES)
@pytest.mark.parametrize("act", [NO_QUORUM, is_silent], ids=["503", "hung"])
async def test_client_tries_each_ip_address_of_a_host_name_and_stays_with_one_that_works(kind, act):
    nodes = [Stub(act), Stub(act), Stub()]
    async with contextlib.AsyncExitStack() as stack:
        port = 0
        for node, host in zip(nodes, ADDRESSES, strict=True):
            port = await stack.enter_async_context(serving(node.serve, None, host, port))
        url = f"http://nodes.invalid:{port}"
        async with open_client(kind, url, attempt_s=0.5, deadline_s=15) as face:
            await face(lambda c: c.release("a", "t"))
            await face(lambda c: c.release("a", "t"))

    assert [len(node.requests) for node in nodes[:2]] == [1, 1]
