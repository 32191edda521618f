"""TLS between nodes over real sockets: certificate checks and plaintext fallback."""

import asyncio
import contextlib
import logging
import ssl
from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from gorilla.consensus.peers.dialer import DialTiming
from gorilla.consensus.peers.network import UNAUTHENTICATED_LINKS_MAX
from gorilla.consensus.peers.tls import PeerTls
from gorilla.tls.authority import CertificateAuthority
from gorilla.tls.files import CertificateFiles
from tests.support.consensus.peers import (
    DEADLINE_S,
    ManualPeer,
    cluster_of,
    on_both_loops,
    until_all_linked,
)
from tests.support.security.certificates import Certificates


class NodeCertificates:
    """The nodes' certificates of one test."""

    def __init__(self, directory):
        self.directory = directory
        self.made = Certificates(directory)
        self.ca = self.made.ca

    def tls(self, name, *, made=None, ca=None, required=False):
        cert, key = (made or self.made).issue(name)
        files = CertificateFiles(str(cert), str(key), str(ca or self.ca))
        return PeerTls(files, required=required)


@pytest.fixture
def issued(tmp_path):
    return NodeCertificates(tmp_path)


@pytest.fixture
def wait_for_log(caplog):
    """An async function that waits until the log contains a text."""
    caplog.set_level(logging.INFO, "gorilla")

    async def wait(text):
        async with asyncio.timeout(DEADLINE_S):
            while text not in caplog.text:
                await asyncio.sleep(0.01)

    return wait


def encrypted(network):
    """The names of the peers whose links have TLS."""
    links = network._current.values()
    return {link.info.name for link in links if link.certificate_names is not None}


@on_both_loops
async def test_members_with_certificates_communicate_over_tls(issued):
    async with cluster_of("n1", "n2", "n3", started=[]) as cluster:
        for name in cluster.membership:
            await cluster.start(name, tls=issued.tls(name, required=True))
        await until_all_linked(cluster)

        assert encrypted(cluster.networks["n2"]) == {"n1", "n3"}
        big = {"type": "snapshot", "data": bytes(range(256)) * 40_000}
        for message in ({"type": "small"}, big, {"type": "after"}):
            cluster.networks["n1"].send("id-n2", message)
        cluster.networks["n1"].flush()
        heard = cluster.handlers["n2"]
        await heard.until(lambda: len(heard.of("received")) == 3)
        assert heard.of("received")[1] == ("id-n1", big)


@pytest.mark.parametrize("secured", [{"n1"}, {"n2"}, {"n1", "n3"}])
@on_both_loops
async def test_members_with_and_without_tls_are_linked_while_it_is_not_required(issued, secured):
    async with cluster_of("n1", "n2", "n3", started=[]) as cluster:
        for name in cluster.membership:
            more = {"tls": issued.tls(name)} if name in secured else {}
            await cluster.start(name, **more)
        await until_all_linked(cluster)

        for name in secured:
            assert encrypted(cluster.networks[name]) == secured - {name}


@on_both_loops
async def test_dialer_falls_back_to_plaintext_without_a_retry_delay(issued):
    never = 10 * DEADLINE_S
    slow = DialTiming(attempt_s=never, pause_s_min=never, pause_s_max=never, probing_s=never)
    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1", dial_timing=slow)
        await cluster.start("n2", tls=issued.tls("n2"), dial_timing=slow)

        await until_all_linked(cluster)


@on_both_loops
async def test_a_node_without_tls_is_refused_where_it_is_required_and_told_what_to_set(
    issued, wait_for_log
):
    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1", tls=issued.tls("n1", required=True))
        _, plain = await cluster.start("n2")  # the greater name dials
        await plain.until(lambda: plain.of("refused"))

        [(by, reason, text)] = plain.of("refused")
        assert (by, reason) == ("n1", "tls_required")
        assert "set tls.cert_file, tls.key_file and tls.peer_ca_file on n2" in text
        await wait_for_log("which calls itself n2: n1 requires TLS")
        assert plain.up() == []


@on_both_loops
async def test_node_that_requires_tls_logs_a_refusal_when_it_dials_a_plaintext_peer(
    issued, wait_for_log
):
    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1")
        _, secured = await cluster.start("n2", tls=issued.tls("n2", required=True))

        await wait_for_log("which calls itself n1: it does not begin TLS, which this node requires")

        assert secured.up() == cluster.handlers["n1"].up() == []


@on_both_loops
async def test_member_that_exits_while_being_dialled_is_not_reported_as_lacking_tls(issued, caplog):
    called = asyncio.Event()

    def hang_up(_reader, writer):
        server.close()
        writer.transport.abort()
        called.set()

    server = await asyncio.start_server(hang_up, "127.0.0.1", 0)
    async with cluster_of("n1", "n2", started=[]) as cluster:
        port = server.sockets[0].getsockname()[1]
        cluster.membership["n1"] = msgspec.structs.replace(
            cluster.membership["n1"], peer=f"127.0.0.1:{port}"
        )
        _, calling = await cluster.start("n2", tls=issued.tls("n2", required=True))
        await calling.until(lambda: calling.count("unreachable"))

    assert called.is_set()
    assert "does not begin TLS" not in caplog.text


@on_both_loops
async def test_certificate_from_an_untrusted_ca_is_reported_on_both_sides(issued, wait_for_log):
    other = Certificates(issued.made.ca.parent / "other", "other")
    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1", tls=issued.tls("n1"))
        # It knows the authority of n1, which does not know its own.
        await cluster.start("n2", tls=issued.tls("n2", made=other))

        await wait_for_log("n1 refuses this node: no CA in its tls.peer_ca_file")
        await wait_for_log("no CA in this node's tls.peer_ca_file has issued its certificate")

        assert cluster.handlers["n1"].up() == cluster.handlers["n2"].up() == []


@on_both_loops
async def test_member_that_presents_another_members_certificate_is_refused(issued):
    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1", tls=issued.tls("n1"))
        _, posing = await cluster.start("n2", tls=issued.tls("n3"))
        await posing.until(lambda: posing.of("refused"))

        [(by, reason, text)] = posing.of("refused")
        assert (by, reason) == ("n1", "certificate")
        assert "the certificate of n2 is for localhost, n3" in text
        assert posing.up() == []


@on_both_loops
async def test_dialer_refuses_a_member_that_presents_another_members_certificate(
    issued, wait_for_log
):
    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1", tls=issued.tls("n3"))
        _, calling = await cluster.start("n2", tls=issued.tls("n2"))

        await wait_for_log("the certificate at the address of n1 is for localhost, n3")

        assert calling.up() == cluster.handlers["n1"].up() == []


@on_both_loops
async def test_expired_certificate_is_refused_with_a_remedy(issued, wait_for_log):
    past = datetime.now(UTC) - timedelta(days=9)
    ca = issued.made.ca
    authority = CertificateAuthority.create("old", past)
    ca.write_bytes(authority.root_certificate)
    good, bad = ca.parent / "good", ca.parent / "bad"
    for place, days in ((good, 100), (bad, 1)):
        place.mkdir()
        for name in ("n1", "n2"):
            files = authority.issue(name, ("127.0.0.1",), past, days)
            for path, content in zip((f"{name}.pem", f"{name}.key"), files, strict=True):
                (place / path).write_bytes(content)

    def of(name, place):
        return PeerTls(CertificateFiles(*(str(place / f"{name}.{e}") for e in ("pem", "key")), ca))

    async with cluster_of("n1", "n2", started=[]) as cluster:
        await cluster.start("n1", tls=of("n1", good))
        await cluster.start("n2", tls=of("n2", bad))

        await wait_for_log("its certificate has expired: renew it")
        await wait_for_log("n1 refuses this node: this node's certificate has expired")

        assert cluster.handlers["n1"].up() == []


@on_both_loops
async def test_peer_that_uses_tls_without_a_client_certificate_is_refused(issued):
    async with cluster_of("n1", "n2", started=["n2"]) as cluster:
        network, _ = await cluster.start("n1", tls=issued.tls("n1"))
        context = ssl.create_default_context(cafile=issued.ca)
        reader, writer = await asyncio.open_connection(
            network.address.host, network.address.port, ssl=context, server_hostname="n1"
        )
        peer = ManualPeer(reader, writer, ManualPeer.dialer("n3"))
        peer.send(peer.handshake.start())
        await peer.shake_hands()

        assert peer.handshake.outcome.refusal.reason == "certificate"
        assert "n3 showed no certificate" in peer.handshake.outcome.refusal.text
        await peer.close()


@on_both_loops
async def test_two_members_with_tls_cannot_be_downgraded_to_plaintext(issued):
    async with cluster_of("n1", "n2", started=[]) as cluster:
        network, handler = await cluster.start("n1", tls=issued.tls("n1"))
        # As if something had cut TLS, so that n2 tried again without.
        peer = await ManualPeer.connect(network.address, "n2", tls=True)
        await peer.shake_hands()

        assert peer.handshake.outcome.refusal.reason == "tls_required"
        assert handler.up() == []
        await peer.close()


@on_both_loops
async def test_incomplete_and_invalid_tls_handshakes_are_bounded_in_number_and_time(issued):
    async with cluster_of("n1", "n2", started=[]) as cluster:
        network, _ = await cluster.start("n1", tls=issued.tls("n1"), handshake_s=0.5)
        address = (network.address.host, network.address.port)
        begun = bytes.fromhex("16030102000100") + bytes(100)
        greetings = (begun, b"\x16", b"\x16\x03\x01\x00\x05hello" * 50, b"")
        streams = []
        for number in range(2 * UNAUTHENTICATED_LINKS_MAX):
            reader, writer = await asyncio.open_connection(*address)
            writer.write(greetings[number % len(greetings)])
            streams.append((reader, writer))
            assert len(network._unauthenticated) <= UNAUTHENTICATED_LINKS_MAX

        async with asyncio.timeout(DEADLINE_S):
            for reader, writer in streams:
                with contextlib.suppress(ConnectionError):
                    await reader.read()
                writer.close()
        assert not network._links
        await cluster.start("n2", tls=issued.tls("n2"))
        await until_all_linked(cluster)


class CertificateRotation:
    """Three linked members whose certificates are replaced while they run."""

    def __init__(self, issued, cluster):
        self.issued, self.cluster = issued, cluster
        self.authorities = issued.directory / "authorities.pem"
        self.authorities.write_bytes(issued.ca.read_bytes())
        self.sides = {name: issued.tls(name, ca=self.authorities) for name in cluster.membership}

    def reload_if_due(self):
        """Make every member reload its certificate files, and assert that no link is lost."""
        for side in self.sides.values():
            side.reload_if_due(side._refreshed_s + 60)
        assert not any(handler.of("disconnected") for handler in self.cluster.handlers.values())

    def trust(self, *authorities):
        self.authorities.write_bytes(b"".join(one.ca.read_bytes() for one in authorities))
        self.reload_if_due()

    def renew(self, name, authority):
        for path in authority.issue(name):
            (self.issued.directory / path.name).write_bytes(path.read_bytes())
        self.reload_if_due()


@on_both_loops
async def test_ca_is_replaced_in_three_steps_without_losing_a_link(issued, tmp_path):
    old, new = issued.made, Certificates(tmp_path / "new", "new")
    async with cluster_of("n1", "n2", "n3", started=[]) as cluster:
        renewing = CertificateRotation(issued, cluster)
        for name, side in renewing.sides.items():
            await cluster.start(name, tls=side)
        await until_all_linked(cluster)

        renewing.trust(old, new)
        for name in ("n2", "n1", "n3"):
            renewing.renew(name, new)
        renewing.trust(new)

        # New links use the new certificates: nobody accepts the old ones any more.
        for name, peer in (("n1", "id-n2"), ("n2", "id-n3"), ("n3", "id-n1")):
            cluster.networks[name].drop(peer)
        for handler in cluster.handlers.values():
            await handler.until(lambda of=handler.of: len(of("connected")) >= 4)
        await until_all_linked(cluster)
        assert encrypted(cluster.networks["n1"]) == {"n2", "n3"}


@on_both_loops
async def test_members_with_old_and_new_certificates_link_during_a_ca_rotation(issued, tmp_path):
    new = Certificates(tmp_path / "new", "new")
    both = tmp_path / "both.pem"
    both.write_bytes(issued.ca.read_bytes() + new.ca.read_bytes())
    async with cluster_of("n1", "n2", "n3", started=[]) as cluster:
        await cluster.start("n1", tls=issued.tls("n1", ca=both))
        await cluster.start("n2", tls=issued.tls("n2", made=new, ca=both))
        await cluster.start("n3", tls=issued.tls("n3", ca=both))
        await until_all_linked(cluster)

        assert encrypted(cluster.networks["n2"]) == {"n1", "n3"}
