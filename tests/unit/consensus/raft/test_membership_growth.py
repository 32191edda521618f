"""Adding members as learners, and removing members. Hazards: consensus/HAZARDS.md."""

import pytest

from gorilla.consensus.raft.membership import MembershipChangeRefusedError, RemovedError
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.service.ports import Member, Role
from tests.support.consensus.engines import EngineCluster, Node, newcomer


def membership(node):
    others = [p.member.id for p in node.engine.view().progress]
    return sorted([*others, node.name] if node.engine._voters.is_voter else others)


def join(cluster, name, **options):
    """Start an invited node, connect it to all others, and add it as a learner."""
    leader = cluster.leader()
    members = [leader.engine.me, *leader.engine._voters.members.values()]
    node = Node(name, members, cluster.clock, joining=newcomer(name), **options)
    cluster.nodes[name] = node
    cluster.connect(name)
    leader.engine.membership.add_learner(newcomer(name))
    return node


def add(cluster, name, **options):
    node = join(cluster, name, **options)
    cluster.run(1)
    cluster.leader().engine.membership.change("add", newcomer(name))
    cluster.run(0.5)
    return node


def remove(cluster, name):
    """Remove a member, and check that it stops when it is notified."""
    cluster.leader().engine.membership.change("rem", newcomer(name))
    with pytest.raises(RemovedError, match="removed"):
        cluster.run(1)
    cluster.remove(name)
    cluster.run(0.5)


def test_learner_gets_the_log_but_counts_towards_no_quorum():
    cluster = EngineCluster()
    leader = cluster.elect()
    learner = join(cluster, "d")
    cluster.fill(leader, range(1, 4))
    assert learner.journal.last_index == leader.journal.last_index
    assert learner.replica.table.digest() == leader.replica.table.digest()

    for follower in "abc".replace(leader.name, ""):
        cluster.isolate(follower)
    committed = leader.engine.view().commit_index
    points = []
    cluster.acquire(leader, 9)
    leader.engine.request_read(points.append, cluster.clock.now + 1)
    cluster.run(0.5)

    # The learner has the entry and answers; no majority does.
    assert learner.journal.last_index == leader.journal.last_index > committed
    assert leader.engine.view().commit_index == committed
    assert points == []
    cluster.run(2)
    assert points == [None]
    assert leader.engine.view().leader is None


def test_a_learner_that_is_far_behind_gets_a_snapshot_and_becomes_a_member():
    cluster = EngineCluster(settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    cluster.fill(leader, range(1, 30))
    assert leader.journal.first_index > 2
    new = join(cluster, "d", settings=EngineSettings(compact_entries=7))
    cluster.run(2)
    assert new.applied == leader.applied
    leader.engine.membership.change("add", newcomer("d"))
    cluster.run(0.5)
    assert {tuple(membership(node)) for node in cluster.nodes.values()} == {tuple("abcd")}
    assert leader.engine.membership.learners == {}
    cluster.fill(leader, range(50, 53))
    assert len(cluster.digests()) == 1


def test_joining_node_does_not_campaign_and_its_vote_does_not_count():
    cluster = EngineCluster()
    leader = cluster.elect()
    learner = join(cluster, "d")
    cluster.run(0.5)
    cluster.isolate(leader.name)
    survivor = cluster.followers()[0] if leader.name != "a" else cluster.nodes["b"]
    for other in "abc".replace(leader.name, "").replace(survivor.name, ""):
        cluster.isolate(other)
    term = learner.engine.view().term
    cluster.run(10)
    # One voter and the learner hear each other: no majority of three.
    assert [n.name for n in cluster.nodes.values() if n.role is Role.LEADER] in ([], [leader.name])
    assert learner.role is Role.FOLLOWER
    assert learner.engine.view().term == term
    for target in (survivor, learner):
        asked = target.engine._election._round
        vote = {"type": "prevoted", "round": asked, "granted": True, "term": term}
        target.engine.received(survivor.name if target is learner else "d", vote)
        target.run_until_idle()
        assert target.engine.view().term == term
        assert target.role is Role.FOLLOWER


def test_restarted_learner_resumes_and_becomes_a_voter():
    cluster = EngineCluster()
    cluster.elect()
    new = join(cluster, "d")
    cluster.run(0.5)
    cluster.restart("d", power=True)
    assert not new.engine._voters.is_voter
    cluster.run(0.5)
    cluster.leader().engine.membership.change("add", newcomer("d"))
    cluster.run(0.5)
    cluster.restart("d", power=True)
    assert new.engine._voters.is_voter
    assert membership(new) == list("abcd")


def test_a_cluster_grows_to_five_and_shrinks_to_one_and_grows_again():
    cluster = EngineCluster()
    leader = cluster.elect()
    for name in "de":
        add(cluster, name)
    cluster.fill(leader, range(1, 4))
    assert len(cluster.digests()) == 1
    assert {tuple(membership(node)) for node in cluster.nodes.values()} == {tuple("abcde")}

    left = [name for name in "abcde" if name != leader.name]
    while left:
        remove(cluster, left.pop())
    assert membership(leader) == [leader.name]
    cluster.fill(leader, range(4, 6))
    assert leader.applied == leader.journal.last_index

    for name in "fg":
        add(cluster, name)
    cluster.fill(leader, range(6, 9))
    assert len(cluster.digests()) == 1
    assert {tuple(membership(node)) for node in cluster.nodes.values()} == {
        tuple(sorted([leader.name, "f", "g"]))
    }


def test_single_node_cluster_keeps_serving_while_a_second_voter_is_added():
    cluster = EngineCluster(1)
    leader = cluster.elect()
    join(cluster, "b")
    cluster.run(1)
    leader.engine.membership.change("add", newcomer("b"))
    leader.run_until_idle()
    leader.run_until_idle()

    assert leader.engine._voters.ids == ["b"]
    assert leader.engine.view().leader is not None


def test_removed_id_is_still_refused_after_compaction_and_restart():
    cluster = EngineCluster(5, settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    gone = cluster.followers()[0].name
    remove(cluster, gone)
    cluster.fill(leader, range(1, 30))
    for name in list(cluster.nodes):
        cluster.restart(name, power=True)
    leader = cluster.elect()
    assert leader.journal.first_index > 3
    assert gone not in membership(leader)
    for propose in (
        lambda: leader.engine.membership.change("add", newcomer(gone)),
        lambda: leader.engine.membership.add_learner(newcomer(gone)),
    ):
        with pytest.raises(MembershipChangeRefusedError, match="removed for good"):
            propose()


def test_a_moved_member_keeps_its_vote_and_all_nodes_get_its_new_address():
    cluster = EngineCluster(settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    who = cluster.followers()[0]
    moved = Member(id=who.name, name=who.name, peer="x:1", http="x:2")
    leader.engine.membership.change("set", moved)
    cluster.run(0.5)
    assert who.engine.me == moved
    for node in cluster.nodes.values():
        if node is not who:
            assert moved in [p.member for p in node.engine.view().progress]
    cluster.fill(leader, range(1, 20))
    for name in cluster.nodes:
        cluster.restart(name, power=True)
    assert who.engine.me == moved
    assert membership(leader) == ["a", "b", "c"]


def test_partitioned_member_follows_a_leader_that_was_added_in_its_absence():
    cluster = EngineCluster()
    leader = cluster.elect()
    away = cluster.followers()[0]
    join(cluster, "d")
    cluster.isolate(away.name)
    cluster.run(1)
    leader.engine.membership.change("add", newcomer("d"))
    cluster.run(0.5)
    leader.engine.membership.begin_transfer("d")
    cluster.run(1)
    assert cluster.nodes["d"].role is Role.LEADER
    assert "d" not in membership(away)

    cluster.cut.clear()
    cluster.relink(away.name, "d")
    cluster.run(2)

    assert membership(away) == list("abcd")
    assert away.engine.view().leader == newcomer("d")
    assert len(cluster.digests()) == 1


def test_a_leader_hands_over_to_the_member_that_was_named_and_can_then_be_removed():
    cluster = EngineCluster()
    old = cluster.elect()
    target = cluster.followers()[-1]
    with pytest.raises(MembershipChangeRefusedError, match="hand leadership over first"):
        old.engine.membership.change("rem", newcomer(old.name))
    old.engine.membership.begin_transfer(target.name)
    cluster.run(1)
    assert cluster.leader() is target
    remove(cluster, old.name)
    assert old.name not in membership(target)
    cluster.fill(target, [1, 2])
    assert len(cluster.digests()) == 1


def test_former_leader_drops_its_learners():
    cluster = EngineCluster()
    old = cluster.elect()
    join(cluster, "d")
    cluster.run(0.3)
    target = next(n for n in cluster.followers() if n.name != "d")
    old.engine.membership.begin_transfer(target.name)
    cluster.run(1)
    assert cluster.leader() is target
    assert old.engine.membership.learners == {}
    target.engine.membership.begin_transfer(old.name)
    cluster.run(1)
    assert cluster.leader() is old
    add_again = newcomer("d")
    old.engine.membership.add_learner(add_again)
    cluster.fill(old, [1])
    assert cluster.nodes["d"].journal.last_index == old.journal.last_index


def test_learner_is_not_added_while_a_membership_change_is_uncommitted():
    cluster = EngineCluster(4)
    leader = cluster.elect()
    leaving = cluster.followers()[0].name
    cluster.isolate(leader.name)
    leader.engine.membership.change("rem", newcomer(leaving))
    leader.run_until_idle()

    with pytest.raises(
        MembershipChangeRefusedError, match="another membership change is in progress"
    ):
        leader.engine.membership.add_learner(newcomer("e"))
    assert leader.engine.membership.learners == {}
