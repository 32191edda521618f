"""Snapshot transfer to a follower that is far behind. Hazards: consensus/HAZARDS.md."""

import pytest

from gorilla.consensus.raft.library import FailStopError
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots import shipping as snapshot_shipping
from gorilla.consensus.snapshots.format import CorruptSnapshotError, SnapshotMeta
from gorilla.consensus.snapshots.shipping import SnapshotInstaller
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, lagging_follower, snapshot_piece
from tests.support.consensus.simdisk import SimDisk


@pytest.fixture
def small_pieces(monkeypatch):
    """Make chunks and window so small that a snapshot of a few kilobytes needs many of each."""
    monkeypatch.setattr(snapshot_shipping, "CHUNK_BYTES", 64)
    monkeypatch.setattr(snapshot_shipping, "WINDOW_BYTES", 128)


def test_a_follower_far_behind_gets_a_snapshot_and_then_the_later_entries():
    cluster, leader, away = lagging_follower()
    cluster.cut.clear()
    cluster.run(2)
    assert away.engine.view().snapshot_index >= leader.journal.first_index
    assert away.replica.table.digest() == leader.replica.table.digest()
    assert cluster.leader() is leader
    cluster.restart(away.name)
    cluster.run(1)
    assert away.replica.table.digest() == leader.replica.table.digest()


def test_librarys_own_snapshot_messages_are_never_sent():  # H1, H36
    cluster, _, away = lagging_follower()
    kinds = []

    def look(_from, to, message):
        if to == away.name:
            kinds.append((message["type"], "prevLogIdx" in message))
        return True

    cluster.filter = look
    cluster.cut.clear()
    cluster.run(2)
    assert ("install", False) in kinds
    assert ("append_entries", True) in kinds
    assert ("append_entries", False) not in kinds


@pytest.mark.parametrize("index", [3, 10_000])
def test_snapshot_message_does_not_commit_a_deposed_leaders_uncommitted_entries(index):  # H1
    cluster = EngineCluster()
    old = cluster.elect()
    cluster.fill(old, range(1, 5))
    cluster.isolate(old.name)
    assert cluster.acquire(old, 5, lock="tail")
    old.run_until_idle()
    before, term = old.applied, old.engine.view().term + 5

    other = cluster.followers()[0].name
    old.engine.received(other, snapshot_piece(index, term, total=100))
    old.run_until_idle()

    assert old.role is Role.FOLLOWER
    assert old.applied == before
    assert 5 not in old.outcomes


def test_a_damaged_snapshot_is_neither_installed_nor_acknowledged():  # H10
    cluster, leader, away = lagging_follower()
    applied = away.applied
    damaged, claims = [], []

    def damage(frm, to, message):
        if message["type"] == "install" and message["data"] and len(damaged) < 3:
            data = bytearray(message["data"])
            data[len(data) // 2] ^= 1
            message["data"] = bytes(data)
            damaged.append(to)
        if frm == away.name and message["type"] == "next_node_idx" and message["success"]:
            claims.append(message["next_node_idx"] - 1 <= away.journal.durable_index)
        return True

    cluster.filter = damage
    cluster.cut.clear()
    cluster.run(0.2)
    assert damaged
    assert away.applied == applied
    assert away.store.latest() is None
    cluster.run(3)
    assert away.replica.table.digest() == leader.replica.table.digest()
    assert all(claims)


def test_leader_with_a_damaged_snapshot_stops_and_reports_the_offset():
    cluster, leader, away = lagging_follower()
    snapshot = leader.store.latest()
    data = leader.disk._names[snapshot.name].data
    data[len(data) // 2] ^= 1

    cluster.cut.clear()
    with pytest.raises(CorruptSnapshotError, match=rf"^{snapshot.name} at byte \d+: a section is "):
        cluster.run(3)
    assert away.store.latest() is None

    cluster.remove(leader.name)
    cluster.run(3)
    assert cluster.leader() is not away


def test_an_old_snapshot_does_not_roll_back_the_state():  # H11
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.fill(leader, range(1, 10))
    follower = cluster.followers()[0]
    applied = follower.applied
    follower.post.sent.clear()
    follower.engine.received(
        leader.name, snapshot_piece(applied - 3, leader.engine.view().term, total=1)
    )
    follower.run_until_idle()
    assert follower.sent("next_node_idx")[-1]["next_node_idx"] == applied + 1
    assert follower.sent("installing") == []
    assert follower.applied == applied


def test_snapshot_already_covered_by_the_log_leaves_the_log_unchanged():  # H11
    cluster = EngineCluster(settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    follower = cluster.followers()[0]

    def hide_commits(_from, to, message):
        if to == follower.name and message["type"] == "append_entries":
            message["commit_index"] = min(message["commit_index"], 2)
        return True

    cluster.filter = hide_commits
    cluster.fill(leader, range(1, 22))
    snapshot, last = leader.store.latest(), follower.journal.last_index
    assert follower.applied == 2 < snapshot.meta.index < last

    follower.post.sent.clear()
    data = snapshot.read(0, snapshot.size)
    piece = snapshot_piece(snapshot.meta.index, leader.engine.view().term, data)
    follower.engine.received(leader.name, piece)
    follower.run_until_idle()

    assert follower.sent("next_node_idx")[-1]["next_node_idx"] == snapshot.meta.index + 1
    assert follower.journal.last_index == last
    assert follower.applied == 2


def test_a_snapshot_larger_than_the_send_window_is_transferred(small_pieces):
    cluster, leader, away = lagging_follower()
    assert leader.store.latest().size > 5 * snapshot_shipping.WINDOW_BYTES
    cluster.cut.clear()
    cluster.run(6)
    assert away.replica.table.digest() == leader.replica.table.digest()


def test_follower_restarted_during_a_snapshot_transfer_receives_it_again(small_pieces):
    cluster, leader, away = lagging_follower()
    cluster.cut.clear()
    cluster.run(0.3)
    assert away.engine.view().snapshot_index == 0
    assert any(name.endswith(".part") for name in away.disk.names())
    cluster.restart(away.name, power=True)
    cluster.run(6)
    assert away.replica.table.digest() == leader.replica.table.digest()


def test_next_leader_sends_the_snapshot_when_the_first_sender_dies(small_pieces):
    cluster, leader, away = lagging_follower()
    cluster.cut.clear()
    cluster.run(0.3)
    assert away.engine.view().snapshot_index == 0
    cluster.remove(leader.name)
    cluster.run(8)
    other = cluster.leader()
    assert other is not away
    assert away.replica.table.digest() == other.replica.table.digest()


def test_follower_that_received_an_outdated_snapshot_is_sent_a_newer_one():
    cluster, leader, away = lagging_follower()
    held = []

    def hold_snapshots(_from, _to, message):
        if message["type"] == "install":
            held.append(message)
        return message["type"] != "install"

    cluster.filter = hold_snapshots
    cluster.cut.clear()
    cluster.run(0.3)
    sent = next(message for message in held if message["data"])
    assert sent["total"] == len(sent["data"])
    cluster.fill(leader, range(30, 60))
    assert leader.journal.first_index > sent["index"]

    cluster.filter = lambda *_: True
    away.engine.received(leader.name, sent)
    assert away.applied == sent["index"]
    cluster.run(2)

    assert away.replica.table.digest() == leader.replica.table.digest()


def test_follower_gets_the_newer_snapshot_if_the_snapshot_is_replaced_mid_transfer(small_pieces):
    cluster, leader, away = lagging_follower()
    cluster.cut.clear()
    cluster.run(0.3)
    first = leader.store.latest().meta.index
    cluster.fill(leader, range(30, 50))
    assert leader.store.latest().meta.index > first
    assert away.engine.view().snapshot_index == 0
    cluster.run(8)
    assert away.replica.table.digest() == leader.replica.table.digest()
    assert away.engine.view().snapshot_index > first


def test_leader_keeps_its_quorum_while_a_follower_verifies_a_snapshot():
    cluster, leader, away = lagging_follower()
    away.holds_offloads = True
    cluster.cut.clear()
    cluster.run(0.3)
    third = next(n for n in cluster.nodes if n not in (leader.name, away.name))
    cluster.isolate(third)
    cluster.run(3)
    assert leader.role is Role.LEADER
    away.release_offloads()
    cluster.run(1)
    assert away.replica.table.digest() == leader.replica.table.digest()


def test_a_local_snapshot_of_another_cluster_is_refused():  # H16
    cluster = EngineCluster(settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    cluster.fill(leader, range(1, 20))
    leader.kill()
    leader.cluster_id = "another"
    with pytest.raises(FailStopError, match="belongs to cluster"):
        leader.start()


# -- the receiving side by itself


def snapshot_file(index, chunk):
    store = SnapshotStore(SimDisk())
    previous, last = (b"\x01", index - 1, 1), (b"\x01", index, 1)
    meta = SnapshotMeta(
        index=index, term=1, last=last, previous=previous, members=b"", cluster_id="cluster"
    )
    writer = store.begin(meta)
    writer.write(chunk)
    writer.commit_file()
    snapshot = writer.publish()
    return snapshot.read(0, snapshot.size)


class ReceivingFollower:
    def __init__(self):
        self.answers, self.installed, self.offloaded = [], [], []
        self.installer = SnapshotInstaller(
            SnapshotStore(SimDisk()),
            lambda work, done: self.offloaded.append((work, done)),
            lambda peer, message: self.answers.append((peer, message)),
            b"".join,
            lambda meta, _receiver, state: self.installed.append((meta.index, state)),
        )

    def piece(self, peer, index, data, offset, size):
        part = data[offset : offset + size]
        message = snapshot_piece(index, 1, part, total=len(data), offset=offset)
        self.installer.receive(peer, message)
        return self.answers[-1][1]

    def work(self):
        held, self.offloaded = self.offloaded, []
        for work, done in held:
            work()
            done(None)


def test_snapshot_chunks_from_two_senders_are_never_mixed():
    receiving = ReceivingFollower()
    one, two = snapshot_file(50, b"short"), snapshot_file(50, bytes(range(200)))
    assert len(one) < len(two)
    receiving.piece("a", 50, one, 0, 64)

    answer = receiving.piece("b", 50, two, 0, 64)
    assert (answer["offset"], answer["again"]) == (64, False)
    receiving.piece("b", 50, two, 64, len(two))
    receiving.work()

    assert receiving.installed == [(50, bytes(range(200)))]


def test_out_of_order_chunk_makes_the_follower_request_a_rewind():
    receiving = ReceivingFollower()
    data = snapshot_file(50, bytes(range(200)))
    answer = receiving.piece("a", 50, data, 64, 64)
    assert (answer["offset"], answer["again"]) == (0, True)


def test_follower_verifying_a_snapshot_still_responds_to_chunks_from_another_sender():
    receiving = ReceivingFollower()
    one, two = snapshot_file(50, b"one"), snapshot_file(80, b"two")
    receiving.piece("a", 50, one, 0, len(one))
    assert receiving.offloaded

    answer = receiving.piece("b", 80, two, 0, 64)

    assert (answer["index"], answer["offset"], answer["again"]) == (80, 0, False)


def test_retained_entries_do_not_trigger_the_next_snapshot():
    settings = EngineSettings(compact_entries=10**9, compact_bytes=20_000)
    cluster = EngineCluster(1, settings=settings)
    node = cluster.nodes["a"]
    node.kill()
    node.retain_entries, node.retain_bytes = 10_000, 30_000
    node.start()
    written = []
    node.watch_applying(lambda _index, payload: written.append(len(payload)))
    cluster.run(1.5)
    snapshots = set()

    for number in range(1, 500):
        cluster.acquire(node, number, lock=f"l{number}".ljust(200, "-"))
        cluster.run(0.02)
        snapshots.add(node.engine.view().snapshot_index)

    assert sum(written) > 4 * settings.compact_bytes
    assert 2 <= len(snapshots) <= 1 + sum(written) / settings.compact_bytes
