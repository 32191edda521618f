"""In-process Raft engines whose messages, disks and clock are controlled by the test."""

import random

import msgspec

from gorilla.consensus.driver import TIMER_DELAY_S_MIN
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.leader import COMMIT_NOTIFICATION_DELAY_S_MAX
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.domain import codec
from gorilla.domain.commands import Acquire, Batch
from gorilla.service.ports import Member, Role
from gorilla.service.replication.replica import LockReplica
from tests.support.consensus.simdisk import SimDisk

SETTINGS = EngineSettings(compact_entries=1_000_000)


class TestClock:
    __test__ = False

    def __init__(self):
        self.now = 100.0

    def monotonic(self):
        return self.now

    def wall_ms(self):
        return int(self.now * 1000)


class FakeWire:
    """A node's fake transport: messages wait in ``sent`` until the test delivers them."""

    def __init__(self):
        self.sent = []
        self.reset_peers = []

    def send(self, peer, message):
        self.sent.append((peer, msgspec.msgpack.decode(msgspec.msgpack.encode(message))))

    def flush(self):
        pass

    def reset(self, peer):
        self.reset_peers.append(peer)


class Node:
    segment_bytes = 1 << 26

    def __init__(self, name, members, clock, disk=None, settings=SETTINGS, seed=0, joining=None):
        self.name, self.members, self.clock, self.settings = name, members, clock, settings
        self.disk = disk or SimDisk()
        self.seed = seed
        self.joining = joining
        self.cluster_id = "cluster"
        self.retain_entries, self.retain_bytes = 4, 1 << 20
        self.holds_offloads = False
        self.start()

    def start(self):
        self.post = FakeWire()
        self.offloaded = []
        self.outcomes = {}
        self.refused = []
        self.replica = LockReplica(
            self.clock, self.outcomes.__setitem__, self.refused.append, f"origin-{self.name}"
        )
        self.journal = Journal.open(
            self.disk,
            node=self.name,
            retain_entries=self.retain_entries,
            retain_bytes=self.retain_bytes,
            segment_bytes=self.segment_bytes,
            frames=DataLossDetector(self.disk, self.name),
        )
        self.store = SnapshotStore(self.disk)
        self.engine = Engine(
            me=self.name,
            members=self.members,
            cluster_id=self.cluster_id,
            settings=self.settings,
            replica=self.replica,
            journal=self.journal,
            snapshots=self.store,
            wire=self.post,
            monotonic=self.clock.monotonic,
            random=random.Random(f"{self.name}{self.seed}"),
            offload=self.offload,
            joining=self.joining,
        )
        self.engine.run_iteration()

    def watch_applying(self, watch):
        """Call ``watch(index, payload)`` for each entry applied until the next restart."""
        apply = self.replica.apply

        def watched(index, payload):
            watch(index, payload)
            return apply(index, payload)

        self.replica.apply = watched

    def offload(self, work, done):
        if self.holds_offloads:
            self.offloaded.append((work, done))
        else:
            self.run_offload(work, done)

    def release_offloads(self):
        """Run the offloaded work that was held back, and stop holding any back."""
        self.holds_offloads = False
        held, self.offloaded = self.offloaded, []
        for work, done in held:
            self.run_offload(work, done)

    def run_offload(self, work, done):
        try:
            work()
        except Exception as error:
            done(error)
        else:
            done(None)
        self.engine.request_housekeeping()

    def kill(self, *, power=False, seed=1):
        self.disk.crash(random.Random(seed), power=power)

    def run_until_idle(self):
        while self.engine.run_iteration():
            pass

    @property
    def due_in_s(self):
        """Seconds until the driver would run the next iteration."""
        return max(TIMER_DELAY_S_MIN, self.engine.due_s - self.engine.now())

    @property
    def role(self):
        return self.engine.view().role

    @property
    def applied(self):
        return self.engine.view().applied_index

    def sent(self, *kinds):
        """Return the undelivered messages of these types."""
        return [message for _, message in self.post.sent if message["type"] in kinds]


def batch(name, number, lock="lock", holder="holder", ttl_ms=600_000, *, opens=True):
    command = Acquire(lock, holder, ttl_ms, f"secret-{name}-{number}-0123456789")
    return codec.encode_batch(Batch(f"origin-{name}", 0, opens, ((number, command),)))


class EngineCluster:
    """Connected in-process nodes; ``cut`` holds the directed pairs whose messages are lost."""

    def __init__(self, count=3, **options):
        self.clock = TestClock()
        names = "abcde"[:count]
        members = [Member(id=n, name=n, peer=f"{n}:1", http=f"{n}:2") for n in names]
        self.nodes = {n: Node(n, members, self.clock, **options) for n in names}
        self.cut = set()
        self.filter = lambda _frm, _to, _message: True
        for name in names:
            self.connect(name)

    def connect(self, name):
        for other in self.nodes:
            if other != name:
                self.nodes[name].engine.connected(other)
                self.nodes[other].engine.connected(name)

    def restart(self, name, **crash):
        node = self.nodes[name]
        node.kill(**crash)
        for other in self.nodes.values():
            if other is not node:
                other.engine.disconnected(name)
        node.start()
        self.connect(name)

    def isolate(self, name):
        others = [n for n in self.nodes if n != name]
        self.cut |= {(name, o) for o in others} | {(o, name) for o in others}

    def relink(self, one, two):
        """Reconnect two nodes, losing all messages in flight between them."""
        for name, other in ((one, two), (two, one)):
            node = self.nodes[name]
            node.post.sent = [(to, m) for to, m in node.post.sent if to != other]
            node.engine.disconnected(other)
        self.nodes[one].engine.connected(two)
        self.nodes[two].engine.connected(one)

    def remove(self, name):
        """Kill a node permanently; all others see the disconnection."""
        del self.nodes[name]
        for node in self.nodes.values():
            node.engine.disconnected(name)

    def deliver(self):
        moved = False
        for name, node in self.nodes.items():
            box, node.post.sent = node.post.sent, []
            for to, message in box:
                moved = True
                if to not in self.nodes or (name, to) in self.cut:
                    continue
                if self.filter(name, to, message):
                    self.nodes[to].engine.received(name, message)
        return moved

    def settle(self):
        """Run until no more messages are sent, including deferred commit notifications."""
        is_late = False
        for _ in range(200):
            for node in self.nodes.values():
                node.run_until_idle()
            if self.deliver():
                continue
            if is_late:
                return
            is_late = True
            self.clock.now += COMMIT_NOTIFICATION_DELAY_S_MAX + 0.001
        raise AssertionError("messages never stop")

    def run(self, seconds, step=0.02):
        end = self.clock.now + seconds
        while self.clock.now < end:
            self.clock.now += step
            for node in self.nodes.values():
                node.run_until_idle()
            self.deliver()

    def leader(self):
        leaders = [n for n in self.nodes.values() if n.role is Role.LEADER]
        assert len(leaders) == 1, [n.name for n in leaders]
        return leaders[0]

    def elect(self):
        self.run(3)
        return self.leader()

    def followers(self):
        leader = self.leader()
        return [n for n in self.nodes.values() if n is not leader]

    def fill(self, node, numbers):
        """Acquire one lock for each number, each in its own entry."""
        for number in numbers:
            assert self.acquire(node, number, lock=f"l{number}")
            self.run(0.08)

    def digests(self):
        return {node.replica.table.digest() for node in self.nodes.values()}

    def acquire(self, node, number, **what):
        """Offer an acquire command at ``node``; return whether it was accepted."""
        return node.engine.submit_batch(number, batch(node.name, number, **what))


def acquires(first, count, ttl_ms=600_000):
    """Encode a batch that acquires ``count`` locks, each for a different holder."""
    commands = tuple(
        (n, Acquire(f"jobs/{n:08}", f"worker-{n:08}", ttl_ms, f"secret-of-24-chars-{n:08}"))
        for n in range(first, first + count)
    )
    return codec.encode_batch(Batch("filling", first - 1, opens=True, commands=commands))


def fill(cluster, node, locks, per_entry):
    """Acquire ``locks`` locks at ``node``, ``per_entry`` in each entry."""
    for first in range(1, locks + 1, per_entry):
        assert node.engine.submit_batch(first, acquires(first, per_entry))
        cluster.settle()


def lagging_follower(entries=30, **options):
    """Return a cluster with an isolated follower that needs entries the leader has compacted."""
    cluster = EngineCluster(settings=EngineSettings(compact_entries=7), **options)
    leader = cluster.elect()
    away = cluster.followers()[0]
    cluster.isolate(away.name)
    cluster.fill(leader, range(1, entries))
    assert leader.journal.first_index > away.journal.last_index
    return cluster, leader, away


def newcomer(name="d"):
    return Member(id=name, name=name, peer=f"{name}:1", http=f"{name}:2")


def acknowledgement(node, index, **changes):
    """Build a follower's acknowledgement to leader ``node`` of the entries up to ``index``."""
    return {
        "type": "next_node_idx",
        "next_node_idx": index + 1,
        "success": True,
        "reset": False,
        "term": node.engine.view().term,
        "echo": 1,
    } | changes


def snapshot_piece(index, term, data=b"x", **changes):
    """Make a message of a snapshot transfer."""
    whole = {"total": len(data), "offset": 0, "data": data}
    return {"type": "install", "term": term, "index": index} | whole | changes


def append_message(leader, entries=(), **changes):
    """Make an append that ``leader`` might send at the end of its log."""
    return {
        "type": "append_entries",
        "term": leader.engine.view().term,
        "commit_index": 1,
        "entries": list(entries),
        "prevLogIdx": leader.journal.last_index,
        "prevLogTerm": leader.journal.last_term,
        "seq": 1_000,
        "chain": [1, None],
    } | changes


def read_on(node, lock, seconds=1.0):
    """Start a read on ``node``; the returned list gets (index, lease), or None on timeout."""
    seen = []

    def done(point):
        seen.append(None if point is None else (point.index, node.replica.table.lease(lock)))

    node.engine.request_read(done, node.engine.now() + seconds)
    return seen
