"""A follower commits an entry that it and its leader have synced (docs/adr/0031)."""

from contextlib import nullcontext

import pytest

from gorilla.domain.versions import LATENCY_OPTIMISATIONS_LEVEL
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, batch, newcomer, read_on
from tests.support.sim.planted.consensus import read_misses_a_vouched_entry, vouched_before_the_sync


def formed(count=3, version=LATENCY_OPTIMISATIONS_LEVEL):
    """Return a steady cluster, its leader and its followers."""
    cluster = EngineCluster(count)
    leader = cluster.elect()
    leader.replica.raise_cluster_version(version)
    cluster.run(0.3)
    cluster.settle()
    assert {node.replica.table.cluster_version for node in cluster.nodes.values()} == {version}
    return cluster, leader, cluster.followers()


def offer_without_acknowledgement(cluster, leader, follower):
    """Acquire at ``follower``, whose acknowledgements never reach the leader."""
    assert cluster.acquire(follower, 1)
    cluster.deliver()
    cluster.cut.add((follower.name, leader.name))
    leader.run_until_idle()
    cluster.deliver()
    follower.run_until_idle()


@pytest.mark.parametrize("count", [2, 3])
def test_a_follower_applies_a_command_that_it_forwarded_after_one_round_trip(count):
    cluster, leader, (follower, *_) = formed(count)

    offer_without_acknowledgement(cluster, leader, follower)

    assert 1 in follower.outcomes
    assert leader.applied == follower.applied - 1


@pytest.mark.parametrize(
    ("count", "version"), [(4, 4), (5, 4), (3, LATENCY_OPTIMISATIONS_LEVEL - 1)]
)
def test_with_more_voters_or_an_unfinished_upgrade_a_follower_waits_for_the_leader(count, version):
    cluster, leader, (follower, *_) = formed(count, version)

    offer_without_acknowledgement(cluster, leader, follower)

    assert follower.journal.last_index == leader.journal.last_index
    assert not follower.outcomes


@pytest.mark.parametrize("bug", [nullcontext, read_misses_a_vouched_entry])
@pytest.mark.parametrize("reader", ["leader", "third"])
def test_a_read_sees_a_write_that_only_a_follower_has_acknowledged(reader, bug):
    cluster, leader, (follower, third) = formed()
    # The third node lacks the entry. Its rejection confirms a read, and commits nothing.
    cluster.filter = lambda _from, to, message: to != third.name or not message.get("entries")
    with bug():
        offer_without_acknowledgement(cluster, leader, follower)
    assert 1 in follower.outcomes
    cluster.run(0.01, step=0.001)

    seen = read_on(leader if reader == "leader" else third, "lock")
    cluster.run(0.02, step=0.001)
    cluster.filter = lambda *_: True
    cluster.run(0.3)

    ((_, lease),) = seen
    assert (lease is not None) == (bug is nullcontext)


@pytest.mark.parametrize("lost", ["leader", "follower"])
def test_an_entry_committed_early_by_a_follower_survives_power_loss_and_either_nodes_death(lost):
    cluster, leader, (follower, third) = formed()
    cluster.isolate(third.name)
    offer_without_acknowledgement(cluster, leader, follower)
    assert 1 in follower.outcomes
    gone, left = (leader, follower) if lost == "leader" else (follower, leader)

    cluster.remove(gone.name)
    cluster.restart(left.name, power=True)
    cluster.cut.clear()
    cluster.run(5)

    assert left.role is Role.LEADER
    assert third.replica.table.lease("lock") is not None


@pytest.mark.parametrize("bug", [nullcontext, vouched_before_the_sync])
def test_leader_announces_its_copy_as_durable_only_after_its_sync(bug):
    cluster, leader, (follower, _) = formed()
    frames = {}
    send = leader.post.send

    def watched(peer, message):
        frames["vouched" in message] = leader.journal.frames.frame
        send(peer, message)

    leader.post.send = watched
    with bug():
        offer_without_acknowledgement(cluster, leader, follower)

    assert (frames[True] > frames[False]) == (bug is nullcontext)


def test_a_follower_does_not_commit_early_an_entry_that_it_has_not_received():
    cluster, leader, (follower, _) = formed()
    cluster.filter = lambda _from, _to, message: not message.get("entries")
    applied = follower.applied

    offer_without_acknowledgement(cluster, leader, follower)

    assert follower.engine.view().commit_index == applied


def test_a_follower_that_has_moved_to_a_later_term_does_not_commit_early():
    cluster, leader, (follower, third) = formed()
    assert cluster.acquire(follower, 1)
    cluster.deliver()
    leader.run_until_idle()
    follower.engine.received(third.name, {"type": "stale", "term": leader.engine.view().term + 1})

    cluster.deliver()
    follower.run_until_idle()

    assert not follower.outcomes


def test_a_follower_that_lost_acknowledged_data_does_not_commit_early():
    cluster, leader, (follower, _) = formed()
    frames = follower.journal.frames
    frames.merge_synced_positions({follower.name: frames.stamp + 10}, ())

    offer_without_acknowledgement(cluster, leader, follower)

    assert follower.journal.last_index == leader.journal.last_index
    assert not follower.outcomes


def test_follower_does_not_commit_early_during_a_membership_change():
    cluster, leader, (follower, third) = formed()
    cluster.filter = lambda _from, _to, message: message["type"] != "next_node_idx"
    leader.engine._core.change_membership("rem", third.engine.me)
    cluster.settle()

    offer_without_acknowledgement(cluster, leader, follower)

    assert follower.journal.last_index == leader.engine.view().commit_index + 2
    assert not follower.outcomes


def test_learner_is_not_told_to_commit_early():
    _, leader, _ = formed()
    leader.engine._core.add_learner(newcomer("d"), is_linked=True)
    assert leader.engine.submit_batch(1, batch(leader.name, 1))
    leader.engine._leading._hands_lock_over = True

    leader.run_until_idle()

    assert {peer for peer, message in leader.post.sent if message.get("entries")} >= {"d"}
    vouched = {peer for peer, message in leader.post.sent if "vouched" in message}
    assert vouched == set("abc") - {leader.name}
