"""Membership changes that reached only some nodes, and nodes added to a restored cluster."""

import pytest

from gorilla.consensus.codec import MembershipChange, _encoder
from gorilla.consensus.formation.genesis import GENESIS_FILE
from gorilla.consensus.identity import DirectoryIdentity, GenesisRef
from gorilla.consensus.raft.library import FailStopError
from gorilla.consensus.restored_state import _MAGIC, create_snapshot_from_genesis
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.service.ports import Role
from gorilla.service.snapshots.packing import pack_chunks
from tests.support.consensus.engines import (
    EngineCluster,
    append_message,
    lagging_follower,
    newcomer,
)
from tests.support.consensus.simdisk import SimDisk
from tests.unit.consensus.raft.test_membership_growth import add, join, membership, remove


def deaf(name):
    return lambda _from, to, _message: to != name


def hears_all(*_):
    return True


def leads(cluster):
    return [node for node in cluster.nodes.values() if node.role is Role.LEADER]


def test_single_node_cluster_grows_even_if_the_learner_missed_its_promotion():
    cluster = EngineCluster()
    alone = cluster.elect()
    for name in "abc".replace(alone.name, ""):
        remove(cluster, name)
    join(cluster, "d")
    cluster.run(1)
    cluster.filter = deaf("d")
    alone.engine.membership.change("add", newcomer("d"))
    cluster.run(2)
    assert leads(cluster) == []  # two are needed, and there is no link

    cluster.filter = hears_all
    cluster.relink(alone.name, "d")
    cluster.run(5)

    assert leads(cluster)
    assert {tuple(membership(node)) for node in cluster.nodes.values()} == {(alone.name, "d")}


def test_learner_that_missed_its_promotion_still_votes_for_a_new_leader():
    cluster = EngineCluster()
    leader = cluster.elect()
    remove(cluster, cluster.followers()[0].name)
    other = cluster.followers()[0]
    new = join(cluster, "d")
    cluster.run(1)
    cluster.filter = deaf("d")
    leader.engine.membership.change("add", newcomer("d"))
    cluster.run(0.3)
    assert leader.engine.view().commit_index == leader.journal.last_index  # by the other two
    assert not new.engine._voters.is_voter

    cluster.remove(leader.name)
    cluster.filter = hears_all
    cluster.relink(other.name, "d")
    cluster.run(5)

    assert leads(cluster) == [other]
    assert membership(new) == sorted([leader.name, other.name, "d"])


def test_isolated_learner_does_not_busy_loop():
    cluster = EngineCluster()
    cluster.elect()
    new = join(cluster, "d")
    cluster.run(1)
    cluster.isolate("d")
    cluster.run(5)
    assert new.due_in_s == pytest.approx(new.settings.iteration_interval_s)


def test_a_member_whose_removal_was_overwritten_gets_the_log_again():
    cluster, leader, away = lagging_follower()
    cluster.cut.clear()
    away.holds_offloads = True
    cluster.run(0.5)
    assert away.name in leader.engine._leading._parked
    cluster.isolate(leader.name)
    leader.engine.membership.change("rem", newcomer(away.name))
    cluster.run(0.3)
    assert away.name not in membership(leader)
    away.release_offloads()
    cluster.run(4)
    cluster.cut.clear()
    cluster.run(4)

    if leads(cluster) != [leader]:
        cluster.leader().engine.membership.begin_transfer(leader.name)
        cluster.run(1)
    assert cluster.leader() is leader
    cluster.fill(leader, range(100, 103))

    assert membership(leader) == list("abc")
    assert away.applied == leader.applied


def test_unknown_kind_of_membership_change_stops_the_node_before_it_is_logged():
    cluster = EngineCluster()
    leader = cluster.elect()
    node = cluster.followers()[0]
    last, term = leader.journal.last_index, leader.engine.view().term
    command = b"\x02R" + _encoder.encode(MembershipChange(1, "witness", newcomer()))
    with pytest.raises(FailStopError, match="upgrade this node first"):
        node.engine.received(leader.name, append_message(leader, [[command, last + 1, term]]))
    assert node.journal.last_index == last


def restored_from(node, name, members):
    """Make the disk of a member of a new cluster that begins with the state of ``node``."""
    disk = SimDisk()
    file = disk.append(GENESIS_FILE)
    for piece in (_MAGIC, *pack_chunks(node.replica.freeze().chunks()).pieces):
        file.write(piece)
    file.sync()
    disk.sync_directory()
    identity = DirectoryIdentity(
        node_id=name,
        name=name,
        cluster_id="cluster",
        members=tuple(members),
        genesis=GenesisRef(size=1, sha256=""),
    )
    assert create_snapshot_from_genesis(disk, SnapshotStore(disk), identity)
    return disk


def test_a_node_that_is_added_to_a_restored_cluster_gets_the_restored_state():
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.fill(leader, range(1, 5))
    for node in cluster.nodes.values():
        node.disk = restored_from(leader, node.name, node.members)
    for node in cluster.nodes.values():
        node.start()
    cluster.connect("a")
    cluster.relink("b", "c")
    leader = cluster.elect()
    assert leader.replica.table.lease_count == 4

    new = add(cluster, "d")

    assert new.replica.table.lease_count == 4
    assert len(cluster.digests()) == 1
    assert membership(new) == list("abcd")
