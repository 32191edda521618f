"""In a cluster that is half moved to TLS, each member is queried in the protocol that it speaks."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from gorilla.cli.cluster.probe import ClusterProbe
from gorilla.client.core.ports import AttemptFailed
from gorilla.client.settings import ClientSettings
from gorilla.service.access.authentication import AccessMode
from tests.support.api.access import guarded_api
from tests.support.api.secured import TlsFixture
from tests.support.api.server import running_api
from tests.support.cli.cluster_views import certificate, view
from tests.support.client.stub_server import answers, stub
from tests.support.network.streams import serving

TIMEOUT_S = 20.0
SECURED, PLAIN = "https://127.0.0.9:1", "http://127.0.0.9:1"


@pytest.fixture
def secured(tmp_path):
    return TlsFixture(tmp_path, is_required=True)


async def query_member(api, endpoint, **settings):
    """Query a member that is not a configured endpoint, and return its node name."""
    probe = ClusterProbe(ClientSettings(endpoints=(endpoint,), **settings))
    try:
        samples = [
            await asyncio.to_thread(probe.sample, f"http://127.0.0.1:{api.port}", 2.0)
            for _ in range(2)
        ]
        assert samples[0].view == samples[1].view or samples[0].view.node == samples[1].view.node
        return samples[0].view.node
    finally:
        probe.close()


@pytest.mark.parametrize("endpoint", [SECURED, PLAIN])
async def test_probe_reaches_members_with_and_without_tls(secured, endpoint):
    ca_file = str(secured.made.ca)
    async with running_api() as plain, running_api(tls=secured.tls) as moved:
        assert await query_member(plain, endpoint, ca_file=ca_file) == "gorilla-1"
        assert await query_member(moved, endpoint, ca_file=ca_file) == "gorilla-1"


async def test_probe_rejects_a_member_with_an_untrusted_certificate(secured):
    async with running_api(tls=secured.tls) as moved:
        with pytest.raises(AttemptFailed, match="its certificate was rejected"):
            await query_member(moved, SECURED)


async def test_a_token_for_https_is_not_sent_to_a_member_without_tls():
    async with guarded_api(AccessMode.ENFORCE) as guarded:
        token = guarded.tokens["root"]
        with pytest.raises(AttemptFailed, match="your token was not sent"):
            await query_member(guarded.api, SECURED, token=token)
        assert await query_member(guarded.api, PLAIN, token=token) == "gorilla-1"


async def test_token_is_sent_to_a_member_over_tls_even_if_the_endpoint_is_plaintext(secured):
    async with running_api(tls=secured.tls) as moved:
        await query_member(moved, PLAIN, ca_file=str(secured.made.ca), token="gorilla_secret")

    assert secured.tls.counts.plain == 0


async def test_token_is_withheld_from_plaintext_members_once_any_node_uses_tls():

    seen = msgspec.json.encode(view(3, certificate=certificate(40)))
    async with stub(answers(200, seen)) as balancer, guarded_api(AccessMode.ENFORCE) as guarded:
        settings = ClientSettings(endpoints=(balancer.url,), token=guarded.tokens["root"])
        with closing(ClusterProbe(settings)) as probe:
            await asyncio.to_thread(probe.fetch_view, balancer.url, TIMEOUT_S)
            with pytest.raises(AttemptFailed, match="your token was not sent"):
                await asyncio.to_thread(probe.fetch_view, guarded.api.base_url, TIMEOUT_S)


async def test_disconnect_during_the_handshake_is_not_mistaken_for_a_plaintext_member():
    received = []

    async def hang_up(reader, _writer):
        received.append(await reader.read(65_536))

    async with serving(hang_up) as port:
        member = SimpleNamespace(port=port)
        with pytest.raises(AttemptFailed):
            await query_member(member, PLAIN, token="gorilla_secret")

    assert received
    assert b"gorilla_secret" not in b"".join(received)


async def test_probe_of_a_closed_port_fails_with_connection_refused():
    probe = ClusterProbe(ClientSettings(endpoints=(SECURED,)))
    with pytest.raises(AttemptFailed, match="refused"):
        await asyncio.to_thread(probe.sample, "http://127.0.0.1:1", 2.0)
    probe.close()
