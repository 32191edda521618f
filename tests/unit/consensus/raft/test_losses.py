"""A member whose disk lost synced data does not vote until it has recovered."""

import errno
import math
import random

import pytest

from gorilla.consensus.journal.losses import (
    LOSSES_FILE,
    SYNC_MARKS_FILE,
    DataLossDetector,
    read_last_synced_position,
)
from gorilla.consensus.journal.segments import segment_name
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, Node, acknowledgement, newcomer
from tests.support.consensus.journals import files_of, without_padding
from tests.support.consensus.simdisk import SimDisk


def image(node):
    """Return a copy of the files on the node's disk."""
    return files_of(node.disk)


def roll_back_disk(node, files):
    """Roll the node's disk back to ``files``."""
    disk = node.disk
    for name in disk.names():
        disk.remove(name)
    for name, data in files.items():
        file = disk.append(name)
        file.write(data)
        file.sync()
    disk.sync_directory()


def cut(node, size=200):
    """Turn the last ``size`` bytes of the journal back into padding, although they were synced."""
    name = max(name for name in node.disk.names() if name.startswith("journal-"))
    node.disk.damage(name, len(without_padding(node.disk.read(name))) - size, bytes(size))


def stop(cluster, name):
    cluster.nodes[name].kill()
    for other in cluster.nodes.values():
        if other.name != name:
            other.engine.disconnected(name)


def start(cluster, name):
    cluster.nodes[name].start()
    cluster.connect(name)


@pytest.mark.parametrize("whole_disk", [False, True])
def test_member_that_lost_data_votes_again_only_after_recovering_it(whole_disk):
    cluster = EngineCluster()
    leader = cluster.elect()
    victim, other = cluster.followers()
    cluster.fill(leader, range(1, 5))
    old = image(victim)
    cluster.fill(leader, range(5, 12))
    stop(cluster, victim.name)
    if whole_disk:
        roll_back_disk(victim, old)
    else:
        cut(victim)
    had = leader.journal.last_index

    cluster.isolate(other.name)  # no majority without the victim: it must not count again
    start(cluster, victim.name)
    cluster.run(0.5)

    assert victim.journal.last_index >= had
    assert victim.journal.frames.is_missing_data
    assert leader.engine.view().commit_index <= had

    cluster.cut.clear()
    cluster.run(3)

    assert not victim.journal.frames.is_missing_data
    assert victim.journal.frames.losses.count == 1
    assert len(cluster.digests()) == 1
    assert cluster.leader().engine.view().commit_index > had
    cluster.restart(victim.name)
    assert not victim.journal.frames.is_missing_data


@pytest.mark.parametrize("whole_disk", [False, True])
def test_member_that_lost_data_does_not_elect_a_leader_missing_committed_entries(whole_disk):
    cluster = EngineCluster()
    leader = cluster.elect()
    victim, behind = cluster.followers()
    old = image(victim)
    cluster.fill(leader, [1])
    cluster.run(1)  # long enough for all members to learn its stamp
    cluster.isolate(behind.name)
    cluster.fill(leader, range(2, 5))
    committed = leader.engine.view().commit_index
    assert behind.journal.last_index < committed
    stop(cluster, victim.name)
    if whole_disk:
        roll_back_disk(victim, old)
    else:
        cut(victim, 300)
    cluster.remove(leader.name)
    cluster.cut.clear()
    start(cluster, victim.name)

    cluster.run(5)

    assert Role.LEADER not in {victim.role, behind.role}


def test_data_loss_is_detected_locally_when_all_nodes_restart_together():
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.fill(leader, range(1, 12))
    victim = cluster.followers()[0]
    for node in cluster.nodes.values():
        node.kill()
    cut(victim)
    for node in cluster.nodes.values():
        node.start()
    for name in cluster.nodes:
        cluster.connect(name)

    assert victim.journal.frames.is_missing_data
    cluster.run(5)
    assert not victim.journal.frames.is_missing_data
    assert len(cluster.digests()) == 1


def test_ordinary_power_loss_is_not_reported_as_data_loss():
    cluster = EngineCluster()
    rng = random.Random(7)
    for number in range(12):
        leader = cluster.elect()
        cluster.acquire(leader, number + 1, lock=f"l{number}")
        cluster.run(rng.choice((0.02, 0.04, 0.2)))
        name = rng.choice(sorted(cluster.nodes))
        cluster.restart(name, power=True, seed=number)
        assert not any(node.journal.frames.losses.life for node in cluster.nodes.values())


def test_partly_written_sync_records_and_those_of_another_member_do_not_indicate_data_loss():
    disk = SimDisk()
    frames = DataLossDetector(disk, "a")
    frames.record_opened(5)
    frames.record_synced(9)
    frames.write_sync_mark()
    file = disk.append(SYNC_MARKS_FILE)
    file.write(b"\xff" * 17)

    other = DataLossDetector(disk, "b")
    other.record_opened(1)
    assert not other.is_missing_data


def test_member_without_open_files_votes_only_once_it_has_recorded_its_recovery():
    cluster = EngineCluster()
    leader = cluster.elect()
    victim = cluster.followers()[0]
    cluster.fill(leader, range(1, 12))
    stop(cluster, victim.name)
    cut(victim)
    start(cluster, victim.name)
    victim.disk.opens_left = 0

    cluster.run(1)

    assert victim.applied == leader.applied
    assert victim.engine.view().relearning
    victim.disk.opens_left = math.inf
    cluster.run(0.5)
    assert not victim.engine.view().relearning


def test_data_loss_is_remembered_across_restarts_until_recovered():
    disk = SimDisk()
    before = DataLossDetector(disk, "a")
    before.record_opened(9)
    before.write_sync_mark()
    again = DataLossDetector(disk, "a")
    again.record_opened(8)
    assert again.is_missing_data
    assert LOSSES_FILE in disk.names()
    disk.crash(random.Random(1), power=True)
    after = DataLossDetector(disk, "a")
    after.record_opened(20)
    assert after.is_missing_data
    after.mark_recovered()
    assert not DataLossDetector(disk, "a").is_missing_data
    assert segment_name(1) not in disk.names()


def test_a_delayed_acknowledgement_sent_before_a_follower_lost_data_is_ignored():
    cluster = EngineCluster()
    leader = cluster.elect()
    victim, other = cluster.followers()
    cluster.fill(leader, [1])
    old = acknowledgement(leader, leader.journal.last_index, stamp=victim.journal.frames.stamp)
    stop(cluster, victim.name)
    cut(victim)
    cluster.isolate(other.name)
    start(cluster, victim.name)
    cluster.run(0.3)

    leader.engine.received(victim.name, old | {"next_node_idx": leader.journal.last_index + 1})

    assert leader.engine._core.match_index(victim.name) == 0


def test_acknowledgement_from_a_release_without_loss_detection_counts():
    cluster = EngineCluster()
    leader = cluster.elect()
    victim = cluster.followers()[0]
    leader.journal.frames.record_synced_position(victim.name, (2 << 48) + 9)
    old = acknowledgement(leader, leader.journal.last_index)

    cluster.fill(leader, [1])
    leader.engine.received(victim.name, old | {"next_node_idx": leader.journal.last_index + 1})

    assert leader.engine._core.match_index(victim.name) == leader.journal.last_index


def test_sync_marks_are_written_again_after_the_disk_was_full_for_a_while(caplog):
    """The journal's padding can carry a node through that time."""
    disk = SimDisk()
    frames = DataLossDetector(disk, "a")
    frames.record_opened(1)
    disk.fail_at("write", 1, errno.ENOSPC)
    disk.fail_at("write", 2, errno.ENOSPC)

    for frame in range(2, 301):
        frames.record_synced(frame)
        frames.write_sync_mark()

    assert read_last_synced_position(disk, "a") == 300
    assert len(caplog.messages) == 1


def test_sync_marks_file_stays_within_its_size_limit():
    disk = SimDisk()
    frames = DataLossDetector(disk, "a")
    frames.record_opened(1)
    for frame in range(2, 12_000):
        frames.record_synced(frame)
        frames.write_sync_mark()
    assert len(disk.read(SYNC_MARKS_FILE)) <= 64 * 1024
    after = DataLossDetector(disk, "a")
    after.record_opened(11_998)
    assert after.is_missing_data


def join(cluster, name):
    leader = cluster.leader()
    node = Node(name, [leader.engine.me], cluster.clock, joining=newcomer(name))
    cluster.nodes[name] = node
    cluster.connect(name)
    leader.engine.membership.add_learner(newcomer(name))
    return node


def test_candidate_that_learns_of_its_data_loss_from_a_vote_does_not_lead():
    cluster = EngineCluster()
    cluster.remove(cluster.elect().name)

    def remember_more(_frm, to, message):
        """Make each voter report a later stamp, as if learned from a member that died."""
        if message["type"] == "response_vote":
            message["stamps"][to] += 5
        return True

    cluster.filter = remember_more
    cluster.run(5)

    lossy = [node for node in cluster.nodes.values() if node.journal.frames.is_missing_data]
    assert lossy
    assert Role.LEADER not in {node.role for node in lossy}


def test_learner_that_lost_data_recovers_it_and_becomes_a_voter():
    cluster = EngineCluster(1)
    leader = cluster.elect()
    cluster.fill(leader, range(1, 4))
    new = join(cluster, "b")
    cluster.fill(leader, range(4, 8))
    stop(cluster, "b")
    cut(new)
    start(cluster, "b")
    cluster.run(1)

    assert new.journal.frames.losses.count == 1
    assert leader.engine.membership.has_caught_up("b", 0)
    leader.engine.membership.change("add", newcomer("b"))
    cluster.run(2)
    cluster.fill(leader, [9])
    assert leader.applied == new.applied == leader.journal.last_index


def test_close_succeeds_even_if_the_last_sync_mark_cannot_be_written():
    disk = SimDisk()
    frames = DataLossDetector(disk, "a")
    frames.record_opened(1)
    frames.record_synced(2)
    frames.write_sync_mark()
    frames.record_synced(3)
    disk.fail_at("write", 1)
    frames.close()
    frames.close()
    assert frames.frame == 3


def test_sole_member_that_lost_data_logs_advice_to_restore_a_snapshot(caplog):
    cluster = EngineCluster(1)
    leader = cluster.elect()
    cluster.fill(leader, range(1, 5))
    leader.kill()
    cut(leader)
    leader.start()
    cluster.run(3)

    assert leader.role is Role.FOLLOWER
    [told] = [one.message for one in caplog.records if "too few other members" in one.message]
    assert "restore a snapshot" in told
