"""Batches offered to the leader: a refusal is definite. Hazards: consensus/HAZARDS.md."""

from gorilla.consensus.raft.settings import EngineSettings
from gorilla.domain.outcomes import Granted
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, batch


def holders(cluster):
    return {node.name: node.replica.table.lease("lock") for node in cluster.nodes.values()}


def test_batch_forwarded_to_a_follower_is_refused():
    cluster = EngineCluster()
    cluster.elect()
    one, two = cluster.followers()
    one.post.sent.clear()
    one.engine.received(two.name, {"type": "offer", "id": 9, "batch": b"whatever"})
    one.run_until_idle()
    assert (two.name, {"type": "refused", "id": 9}) in one.post.sent


def test_refusal_identifies_the_forwarded_batch():
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    leader.engine.begin_step_down()
    assert cluster.acquire(follower, 7)
    follower.run_until_idle()
    cluster.deliver()
    leader.run_until_idle()
    cluster.deliver()
    assert follower.refused == [7]


def test_command_forwarding_of_the_library_is_disabled():  # H17, H28
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    last = leader.journal.last_index
    outgoing = [{"type": "apply_command", "command": b"\x00Px", "request_id": 1}]
    outgoing.append({"type": "apply_command_response", "request_id": 1, "error": 1})
    follower.post.sent.clear()
    for message in outgoing:
        leader.engine.received(follower.name, message)
        follower.engine.received(leader.name, message)
    follower.engine._core.write(b"what a follower would forward")
    follower.run_until_idle()
    leader.run_until_idle()

    assert follower.sent("apply_command", "apply_command_response") == []
    assert leader.sent("apply_command", "apply_command_response") == []
    assert leader.journal.last_index == last


def test_queued_batches_are_refused_and_never_written_when_leadership_is_lost():
    cluster = EngineCluster()
    leader = cluster.elect()
    assert cluster.acquire(leader, 1)
    later = leader.engine.view().term + 1
    leader.engine.received(cluster.followers()[0].name, {"type": "stale", "term": later})
    assert leader.refused == [1]
    cluster.run(5)
    assert cluster.leader().engine.view().commit_index > 1
    assert set(holders(cluster).values()) == {None}
    assert leader.outcomes == {}


def test_batch_written_just_before_leadership_is_lost_is_not_refused():
    cluster = EngineCluster(settings=EngineSettings(fallback_s=0.8))
    old = cluster.elect()
    cluster.isolate(old.name)
    cluster.run(0.6)
    assert cluster.acquire(old, 1)
    old.run_until_idle()
    cluster.clock.now += 0.3  # the next tick finds no majority
    old.run_until_idle()
    assert old.role is not Role.LEADER
    assert old.refused == []
    assert old.sent("apply_command") == []

    # The caller retries after getting no response, and the command is applied once.
    cluster.run(4)
    new = next(n for n in cluster.nodes.values() if n.role is Role.LEADER)
    new.engine.received(old.name, {"type": "offer", "id": 1, "batch": batch(old.name, 1)})
    cluster.run(0.2)
    cluster.cut.clear()
    cluster.run(2)
    assert isinstance(old.outcomes[1], Granted)
    assert len(cluster.digests()) == 1


def test_leader_without_recent_quorum_contact_accepts_no_commands():
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.isolate(leader.name)
    cluster.run(0.8)
    assert leader.role is Role.LEADER
    assert not cluster.acquire(leader, 1)
