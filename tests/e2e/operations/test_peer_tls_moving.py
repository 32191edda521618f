"""Real nodes move to TLS one by one under load, rotate CA and secret, and add members with TLS."""

import asyncio
import contextlib
import re
import ssl
import time

import pytest

from tests.support.cluster.clients import Clients
from tests.support.cluster.filled import fill
from tests.support.cluster.growing import GrowingNodes
from tests.support.cluster.lock_load import lock_load
from tests.support.cluster.nodes import QUICK_ELECTIONS, Balancer, Nodes
from tests.support.cluster.real_cluster import POLL_S, until_states_equal
from tests.support.releases.builds import RELEASES, released_build
from tests.support.security.certificates import Certificates
from tests.support.selection import long, sized
from tests.support.tree import ROOT

pytestmark = pytest.mark.e2e

LOCKS, SNAPSHOT_BYTES_MIN = sized((20_000, 300_000), (200_000, 3_000_000))
OLD, NEW = "the old secret of the cluster", "the new secret of the cluster"


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path, GORILLA_CLUSTER_SECRET=OLD, **sized({}, QUICK_ELECTIONS))
    yield made
    made.close()


@contextlib.asynccontextmanager
async def balanced(nodes):
    """Clients behind a load balancer, none of which may see a failure."""
    balancer = Balancer(nodes)
    try:
        balancer.start()
        await balancer.until_ready()
        async with Clients(balancer.url) as clients:
            yield clients
    finally:
        balancer.close()
    assert clients.check() == []
    # A stall can outlast a lease of one second; the check above rejects any earlier 404.
    assert set(clients.statuses) <= {200, 204, 404, 409}, clients.statuses


class RollingRestarter:
    """Restarts nodes one by one with new settings, and checks for unexpected elections."""

    def __init__(self, nodes):
        self.nodes = nodes

    async def restart(self, settings, *names, build=None):
        """Restart nodes one by one; only the leader's restart may cause an election."""
        for name in names or self.nodes.names:
            leader, term = await self.leader()
            assert await asyncio.to_thread(self.nodes.stop, name) == [0]
            self.nodes.own[name] = settings(name) if callable(settings) else settings
            if build is not None:
                self.nodes.builds[name] = build
            self.nodes.start(name)
            await self.nodes.until_ready(name)
            await self.linked(name)
            now, later = await self.leader()
            assert later <= term + (leader == name), (
                f"{name} restarted: {leader} {term}, {now} {later}"
            )

    async def leader(self):
        while True:
            views = await asyncio.gather(
                *(asyncio.to_thread(self.nodes.ask, n, "/api/v1/cluster") for n in self.nodes.names)
            )
            leaders = [view for view in views if view and view["role"] == "leader"]
            if leaders:
                found = max(leaders, key=lambda view: view["term"])
                return found["node"], found["term"]
            await asyncio.sleep(POLL_S)

    async def linked(self, name):
        """Wait until a node is linked with all others."""
        deadline_s = time.monotonic() + 30
        while len(set(self.links(name))) < len(self.nodes.names) - 1:
            assert time.monotonic() < deadline_s, self.nodes.log(name)[-2_000:]
            await asyncio.sleep(POLL_S)

    def links(self, name):
        """Return the peers that a node linked with since its last start, and whether with TLS."""
        log = self.nodes.log(name).rpartition("serving ")[2]
        return dict(re.findall(r"linked with (n\d) \(\S+ Gorilla \S+?(, TLS)?\)", log))


def with_tls(made, **more):
    def settings(name):
        cert, key = made.issue(name)
        return {
            "GORILLA_TLS_CERT_FILE": str(cert),
            "GORILLA_TLS_KEY_FILE": str(key),
            "GORILLA_TLS_PEER_CA_FILE": str(made.ca),
            **more,
        }

    return settings


async def test_large_snapshots_reach_new_members_over_tls(tmp_path):
    nodes = GrowingNodes(tmp_path, 3, forming=1)
    settings = with_tls(Certificates(tmp_path / "certificates"))
    for name in nodes.names:
        nodes.own[name] = nodes.own.get(name, {}) | settings(name)
    everybody, nodes.names = nodes.names, ["n1"]
    try:
        fill(nodes, LOCKS, "snapshot")
        nodes.start("n1")
        await nodes.until_ready("n1")
        for name in ("n2", "n3"):
            await nodes.add(name, "n1")
        sent = re.findall(r"sending snapshot \d+ to \S+ \((\d+) bytes\)", nodes.log("n1"))
        assert [int(size) > SNAPSHOT_BYTES_MIN for size in sent] == [True, True]
        nodes.names = everybody
        await nodes.until_members(*everybody)
        await until_states_equal(nodes)
        assert RollingRestarter(nodes).links("n1") == {"n2": ", TLS", "n3": ", TLS"}
    finally:
        nodes.names = everybody
        nodes.close()


def renew(directory, authority, names):
    for name in names:
        for path in authority.issue(name):
            (directory / path.name).write_bytes(path.read_bytes())


async def change_and_await_reload(nodes, change):
    """Change files, and wait until every node uses them."""
    before = {name: nodes.log(name).count("is in use; it ends on") for name in nodes.names}
    change()
    deadline_s = time.monotonic() + 20
    while any(nodes.log(n).count("is in use; it ends on") == before[n] for n in nodes.names):
        assert time.monotonic() < deadline_s, "the files were not read again"
        await asyncio.sleep(POLL_S)


@pytest.mark.parametrize("release", ["this", *map(long, RELEASES)])
async def test_a_cluster_moves_to_tls_and_another_secret_under_load(
    release, nodes, tmp_path, tmp_path_factory
):
    old, new = (Certificates(tmp_path / name, name) for name in ("old", "new"))
    secrets = {"GORILLA_CLUSTER_SECRET": NEW, "GORILLA_CLUSTER_SECRET_PREVIOUS": OLD}
    first = released_build(release, tmp_path_factory) if release in RELEASES else ROOT
    nodes.builds = dict.fromkeys(nodes.names, first)
    nodes.start()
    await nodes.until_ready()
    step = RollingRestarter(nodes)
    async with balanced(nodes):
        await step.restart(with_tls(old, **secrets), "n1", "n3", build=ROOT)
        # The first release knows only one secret; the other members accept both.
        await step.restart({"GORILLA_CLUSTER_SECRET": NEW}, "n2")
        assert step.links("n1") == {"n2": "", "n3": ", TLS"}
        await step.restart(with_tls(old, **secrets), "n2", build=ROOT)

    both = tmp_path / "both.pem"
    both.write_bytes(old.ca.read_bytes() + new.ca.read_bytes())
    nodes.tls = dict.fromkeys(nodes.names, ssl.create_default_context(cafile=str(both)))
    async with lock_load("secured", *map(nodes.url, nodes.names), ca_file=str(both)) as secured:
        certain = {"GORILLA_CLUSTER_SECRET": NEW, "GORILLA_TLS_REQUIRED": "true"}
        await step.restart(with_tls(old, **certain))
        for name in nodes.names:
            assert set(step.links(name).values()) == {", TLS"}

        # Rotate the CA without a restart: trust both, renew the certificates, trust only the new
        # one.
        await change_and_await_reload(nodes, lambda: old.ca.write_bytes(both.read_bytes()))
        await change_and_await_reload(nodes, lambda: renew(old.ca.parent, new, nodes.names))
        await change_and_await_reload(nodes, lambda: old.ca.write_bytes(new.ca.read_bytes()))
        term = await step.leader()
        certificate = {name: nodes.own[name] for name in nodes.names}
        follower = next(name for name in nodes.names if name != term[0])
        await step.restart(lambda name: certificate[name], follower)
        assert await step.leader() == term
    print(f"\nwith TLS: {secured}")
    assert secured.failed == []
    await until_states_equal(nodes)
