"""An in-process cluster on a real event loop, for testing membership changes."""

import asyncio
import functools
import random

import msgspec

from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.journal import Journal
from gorilla.consensus.membership.requests import ClusterChangeService
from gorilla.consensus.peers.handshake import PeerInfo
from gorilla.consensus.peers.network import InviteError
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.ports import Member, Role
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.upgrade import UpgradeFinaliser
from tests.support.consensus.engines import batch
from tests.support.consensus.simdisk import SimDisk
from tests.support.service.stalls import ignore_stalls

# Short timeouts are safe on a busy machine, because the cluster's clock ignores stalls.
FAST = EngineSettings(heartbeat_s=0.05, election_s_min=0.35, election_s_max=0.7, fallback_s=0.6)
DEADLINE_S = 10.0


def member(name):
    return Member(id=f"id-{name}", name=name, peer=f"{name}:1", http=f"{name}:2")


class EventLoopClock:
    def __init__(self, loop):
        self.monotonic = loop.time

    @staticmethod
    def wall_ms():
        return 0


class ChangingNode:
    """One node, which is also its own ``PeerTransport`` and ``NewMemberConnector``."""

    def __init__(self, cluster, name, members, *, joining=None):
        self.cluster, self.name, self.member = cluster, name, joining or member(name)
        self.dialled = ()
        self.failures = []
        self.drains = []
        self.outcomes = {}
        self.joining = joining
        clock, disk = EventLoopClock(cluster.loop), SimDisk()
        self.replica = LockReplica(
            clock, self.outcomes.__setitem__, lambda _: None, f"origin-{name}"
        )
        self.journal = Journal.open(
            disk, node=self.member.id, retain_entries=4, retain_bytes=1 << 20, segment_bytes=1 << 26
        )
        build = functools.partial(
            Engine,
            me=self.member.id,
            members=members,
            cluster_id="c",
            settings=FAST,
            replica=self.replica,
            journal=self.journal,
            snapshots=SnapshotStore(disk),
            wire=self,
            monotonic=clock.monotonic,
            random=random.Random(name),
            joining=joining,
        )
        self.driver = EngineDriver(
            lambda offload: build(offload=offload),
            on_change=lambda: None,
            on_failure=self.failures.append,
        )
        self.engine = self.driver.engine
        self.upgrade = UpgradeFinaliser(self.driver, self.replica, allowed=FEATURE_LEVEL)
        self.changes = ClusterChangeService(
            self.driver, self, random.Random(name), self.upgrade, on_drain=self.drains.append
        )
        self.driver.start()

    # -- consensus.ports.PeerTransport

    def send(self, peer, message):
        self.cluster.carry(self.member.id, peer, msgspec.msgpack.encode(message))

    def flush(self):
        pass

    def reset(self, peer):
        raise AssertionError(f"no leader is slow here, but the link to {peer} was reset")

    # -- consensus.peers.network.NewMemberConnector

    def dial(self, nodes):
        self.dialled = tuple(nodes)

    def find_non_member(self, name):
        is_dialled = any(one.name == name for one in self.dialled)
        return self.cluster.waiting.get(name) if is_dialled else None

    async def invite(self, joiner, members, deadline_s):
        if joiner.name in self.cluster.declining:
            raise InviteError(f"{joiner.name} does not join: it belongs to another cluster")
        if joiner.name not in self.cluster.nodes:
            self.cluster.start(joiner.name, members, joining=joiner)

    # -- inspection

    @property
    def role(self):
        return self.driver.view().role

    def names(self):
        """Return the sorted member names in this node's latest membership."""
        return sorted(one.name for one in self.engine.membership.members)


class InProcessCluster:
    """In-process nodes and the simulated links between them."""

    def __init__(self, names="abc"):
        ignore_stalls()
        self.loop = asyncio.get_running_loop()
        self.nodes = {}
        self.waiting = {}
        self.declining = set()
        self.levels = {}
        """The feature level that a node reports on new links, if not that of this release."""
        self.linked = set()
        members = [member(name) for name in names]
        for name in names:
            self.start(name, members)

    def start(self, name, members, *, joining=None):
        """Start a node, and link it with all others."""
        node = ChangingNode(self, name, members, joining=joining)
        self.nodes[name] = node
        for other in self.nodes.values():
            if other is not node:
                self.link(node, other)
        return node

    def link(self, one, two):
        self.linked |= {(one.member.id, two.member.id), (two.member.id, one.member.id)}
        one.driver.connected(two.member.id, self._describe(two.name))
        two.driver.connected(one.member.id, self._describe(one.name))

    def _describe(self, name, **more):
        return info(name, level=self.levels.get(name, FEATURE_LEVEL), **more)

    def unlink(self, one, two):
        self.linked -= {(one.member.id, two.member.id), (two.member.id, one.member.id)}
        one.driver.disconnected(two.member.id)
        two.driver.disconnected(one.member.id)

    def isolate(self, node):
        for other in self.nodes.values():
            if other is not node and (node.member.id, other.member.id) in self.linked:
                self.unlink(node, other)

    def rejoin(self, node):
        for other in self.nodes.values():
            if other is not node:
                self.link(node, other)

    def stop(self, node):
        """Stop a node as if its process had died."""
        node.driver.stop()
        del self.nodes[node.name]
        for other in self.nodes.values():
            if (node.member.id, other.member.id) in self.linked:
                self.linked -= {
                    (node.member.id, other.member.id),
                    (other.member.id, node.member.id),
                }
                other.driver.disconnected(node.member.id)

    def carry(self, frm, to, data):
        if (frm, to) in self.linked:
            self.loop.call_soon(self._arrive, frm, to, data)

    def _arrive(self, frm, to, data):
        node = next((one for one in self.nodes.values() if one.member.id == to), None)
        if node is not None and (frm, to) in self.linked:
            node.driver.received(frm, msgspec.msgpack.decode(data))

    def newcomer(self, name, its_id=None):
        """Register a node that waits to be added; any member that dials it finds it."""
        self.waiting[name] = self._describe(name, cluster_id=None, its_id=its_id)

    def close(self):
        for node in self.nodes.values():
            node.driver.stop()

    # -- inspection

    async def until(self, condition, what="it"):
        async with asyncio.timeout(DEADLINE_S):
            while not (found := condition()):
                await asyncio.sleep(0.005)
        return found

    def leading(self):
        return next((n for n in self.nodes.values() if n.engine.membership.is_serving_leader), None)

    async def leader(self):
        return await self.until(self.leading)

    async def follower(self):
        leader = await self.leader()
        return await self.until(
            lambda: next(
                (
                    one
                    for one in self.nodes.values()
                    if one is not leader and one.driver.view().leader == leader.member
                ),
                None,
            )
        )

    async def membership(self, names):
        """Wait until each of these nodes has exactly these members."""
        wanted = sorted(names)
        await self.until(
            lambda: all(self.nodes[n].names() == wanted for n in wanted),
        )

    async def change(self, node, change, *, force=False, dry_run=False, within_s=DEADLINE_S):
        deadline_s = self.loop.time() + within_s
        return await node.changes.change(
            change, force=force, dry_run=dry_run, deadline_s=deadline_s
        )

    async def acquire(self, node, number):
        """Acquire a lock and return the outcome."""
        assert node.driver.submit_batch(number, batch(node.name, number, lock=f"l{number}"))
        return await self.until(lambda: node.outcomes.get(number))


def info(name, cluster_id="c", its_id=None, level=FEATURE_LEVEL):
    its_id = its_id or f"id-{name}"
    return PeerInfo(
        name=name, id=its_id, version="1", cluster_id=cluster_id, protocol=1, level=level
    )


__all__ = ["DEADLINE_S", "InProcessCluster", "Role", "info", "member"]
