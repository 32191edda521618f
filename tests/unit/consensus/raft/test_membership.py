"""Membership follows the log, one change at a time. Hazards: consensus/HAZARDS.md."""

import pytest

from gorilla.consensus.codec import LogCodec, MemberNode
from gorilla.consensus.raft.library import FailStopError
from gorilla.consensus.raft.membership import (
    MembershipChangeRefusedError,
    RemovedError,
    decode_membership,
)
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, append_message, newcomer


def memberships(cluster):
    return {
        name: sorted(p.member.id for p in node.engine.view().progress)
        for name, node in cluster.nodes.items()
    }


WITH_D = {"a": ["b", "c", "d"], "b": ["a", "c", "d"], "c": ["a", "b", "d"]}
WITHOUT_D = {"a": ["b", "c"], "b": ["a", "c"], "c": ["a", "b"]}


def change_command(kind, member):
    return b"\x02" + LogCodec.dumps([kind, member.id, MemberNode(member)])


def test_membership_change_takes_effect_on_every_node_and_after_a_restart():  # H13, H14
    cluster = EngineCluster(settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    leader.engine.membership.change("add", newcomer())
    cluster.run(0.5)
    assert memberships(cluster) == WITH_D
    # Two snapshots later, the log has forgotten the change.
    cluster.fill(leader, range(1, 20))
    assert leader.journal.first_index > 3

    for name in cluster.nodes:
        cluster.restart(name, power=True)
        assert memberships(cluster) == WITH_D


def test_uncommitted_membership_change_stays_in_effect_after_a_restart():  # H13
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.isolate(leader.name)
    leader.engine.membership.change("add", newcomer())
    leader.run_until_idle()
    assert leader.engine.view().commit_index < leader.journal.last_index

    cluster.restart(leader.name, power=True)

    assert memberships(cluster)[leader.name] == WITH_D[leader.name]
    assert leader.engine._core.peer_ids() == set(WITH_D[leader.name])


def test_a_snapshot_stores_the_membership_as_of_its_index():  # H14
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.fill(leader, range(1, 4))
    cluster.isolate(leader.name)
    leader.engine.membership.change("add", newcomer())
    leader.run_until_idle()
    assert "d" in memberships(cluster)[leader.name]

    leader.engine._core.forceLogCompaction()
    leader.engine.request_housekeeping()
    leader.run_until_idle()
    leader.run_until_idle()

    snapshot = leader.store.latest()
    assert snapshot.meta.index < leader.journal.last_index
    assert [member.id for member in decode_membership(snapshot.meta.members).members] == [
        "a",
        "b",
        "c",
    ]


def test_installed_snapshot_updates_the_membership():  # H13, H14
    cluster = EngineCluster(5, settings=EngineSettings(compact_entries=7))
    leader = cluster.elect()
    away = cluster.followers()[0]
    cluster.isolate(away.name)
    leader.engine.membership.change("add", newcomer("f"))
    cluster.run(0.3)
    cluster.fill(leader, range(1, 20))
    assert leader.journal.first_index > away.journal.last_index
    assert "f" not in memberships(cluster)[away.name]

    cluster.cut.clear()
    cluster.run(2)

    assert "f" in memberships(cluster)[away.name]
    assert away.engine._core.peer_ids() == set(memberships(cluster)[away.name])


def test_applying_an_old_addition_does_not_restore_a_removed_member():  # H13
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]

    def hide_commits(_from, to, message):
        if to == follower.name and message["type"] == "append_entries":
            message["commit_index"] = min(message["commit_index"], 4)
        return True

    cluster.filter = hide_commits
    leader.engine.membership.change("add", newcomer())
    cluster.run(0.3)
    cluster.fill(leader, [1])
    leader.engine.membership.change("rem", newcomer())
    cluster.run(0.3)
    assert memberships(cluster) == WITHOUT_D

    cluster.isolate(follower.name)
    cluster.restart(follower.name)

    # It has applied what added the member, and not yet what removed it: the log decides.
    assert follower.applied == 4 < follower.journal.last_index
    assert follower.engine._core.peer_ids() == set(WITHOUT_D[follower.name])


def test_second_membership_change_is_refused_while_one_is_in_flight():  # H12
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.isolate(leader.name)
    leader.engine.membership.change("add", newcomer("d"))
    with pytest.raises(MembershipChangeRefusedError, match="in progress"):
        leader.engine.membership.change("add", newcomer("e"))
    leader.run_until_idle()
    with pytest.raises(MembershipChangeRefusedError, match="in progress"):
        leader.engine.membership.change("add", newcomer("e"))
    with pytest.raises(MembershipChangeRefusedError, match="does not lead"):
        cluster.followers()[0].engine.membership.change("add", newcomer("e"))
    assert memberships(cluster)[leader.name] == WITH_D[leader.name]


def test_membership_change_pending_at_a_deposed_leader_is_not_written_later():  # H12
    cluster = EngineCluster()
    leader = cluster.elect()
    leader.engine.membership.change("add", newcomer())
    leader.engine.received(
        cluster.followers()[0].name, {"type": "stale", "term": leader.engine.view().term + 1}
    )
    leader.run_until_idle()
    assert not leader.engine._core.is_changing_membership
    cluster.run(5)
    assert memberships(cluster) == WITHOUT_D


@pytest.mark.parametrize(
    ("kind", "who", "why"),
    [("add", "b", "already"), ("rem", "z", "not a member"), ("rem", None, "hand leadership over")],
)
def test_invalid_membership_change_is_refused(kind, who, why):
    cluster = EngineCluster()
    leader = cluster.elect()
    member = newcomer(who or leader.name)
    with pytest.raises(MembershipChangeRefusedError, match=why):
        leader.engine.membership.change(kind, member)


def test_overwritten_membership_change_is_reverted():
    cluster = EngineCluster()
    old = cluster.elect()
    cluster.isolate(old.name)
    old.engine.membership.change("add", newcomer())
    old.run_until_idle()
    assert memberships(cluster)[old.name][-1] == "d"
    cluster.run(4)
    new = next(n for n in cluster.nodes.values() if n.role is Role.LEADER)
    cluster.acquire(new, 1)
    cluster.run(0.3)
    cluster.cut.clear()
    cluster.run(2)
    assert memberships(cluster) == WITHOUT_D
    assert old.engine._core.peer_ids() == set(WITHOUT_D[old.name])
    assert old.replica.table.digest() == new.replica.table.digest()


def test_membership_change_through_the_library_api_stops_the_node():  # H12
    cluster = EngineCluster()
    leader = cluster.elect()
    with pytest.raises(FailStopError, match="bypassed"):
        leader.engine._core.addNodeToCluster(MemberNode(newcomer()))


def test_node_missing_from_the_membership_does_not_start():  # H16
    cluster = EngineCluster()
    cluster.elect()
    node = cluster.followers()[0]
    node.kill()
    node.members = [member for member in node.members if member.id != node.name]
    with pytest.raises(FailStopError, match="removed"):
        node.start()


def test_a_node_starts_if_its_removal_is_uncommitted():
    cluster = EngineCluster()
    leader = cluster.elect()
    node = cluster.followers()[0]
    me = next(member for member in node.members if member.id == node.name)
    last, term = leader.journal.last_index, leader.engine.view().term
    removal = append_message(leader, [[change_command("rem", me), last + 1, term]])
    node.engine.received(leader.name, removal)
    node.run_until_idle()
    assert node.journal.last_index == last + 1

    cluster.restart(node.name)
    assert node.role is Role.FOLLOWER

    committed = append_message(leader, prevLogIdx=last + 1, commit_index=last + 1, prevLogTerm=term)
    node.engine.received(leader.name, committed)
    with pytest.raises(RemovedError, match="removed"):
        node.run_until_idle()
    node.journal.onOneSecondTimer()
    node.journal.sync()
    node.kill()
    with pytest.raises(FailStopError, match="removed"):
        node.start()
