"""In the steady state, entries need no housekeeping, and skipping it misses nothing."""

import math

import pytest

from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.leader import COMMIT_NOTIFICATION_DELAY_S_MAX, LeaderRole
from gorilla.consensus.raft.library import RaftCore
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, acknowledgement


def steady(count=3):
    """Return a cluster that has just done its housekeeping, its leader, and a follower."""
    cluster = EngineCluster(count)
    leader = cluster.elect()
    cluster.clock.now += 0.11
    cluster.settle()
    return cluster, leader, cluster.followers()[0]


def test_replicating_an_entry_does_not_trigger_the_engines_periodic_maintenance():
    cluster, _, follower = steady()
    housekeepings = []
    for node in cluster.nodes.values():
        node.engine._begin_housekeeping = housekeepings.append

    assert cluster.acquire(follower, 1)
    cluster.settle()

    assert {node.replica.table.lease_count for node in cluster.nodes.values()} == {1}
    assert housekeepings == []


def test_follower_forwards_a_batch_without_running_an_iteration():
    cluster, _, follower = steady()

    assert cluster.acquire(follower, 1)

    assert len(follower.sent("offer")) == 1
    assert follower.engine.can_defer_iteration()


def test_lease_that_expires_between_housekeeping_runs_is_expired_on_time():
    cluster, leader, _ = steady()
    assert cluster.acquire(leader, 1, ttl_ms=130)
    cluster.settle()
    began = cluster.clock.now

    while leader.replica.table.lease_count and cluster.clock.now < began + 1:
        cluster.clock.now += leader.due_in_s
        for _ in range(2):
            for node in cluster.nodes.values():
                node.run_until_idle()
                cluster.deliver()

    assert cluster.clock.now - began == pytest.approx(0.125, abs=0.005)


def test_followers_are_notified_of_a_commit_before_the_leader_applies_it():
    cluster, leader, follower = steady()
    told = []
    leader.watch_applying(
        lambda index, _: told.extend(
            one["commit_index"] == index for one in leader.sent("append_entries")
        )
    )

    assert cluster.acquire(follower, 1)
    cluster.settle()

    assert told == [True]


def test_followers_in_steady_state_elect_a_new_leader_when_the_leader_is_isolated():
    cluster, leader, _ = steady()

    cluster.isolate(leader.name)
    cluster.run(3)

    assert cluster.leader() is not leader


def test_leader_steps_down_at_once_on_an_acknowledgement_with_a_higher_term():
    cluster, leader, follower = steady()
    later = acknowledgement(leader, 1, term=leader.engine.view().term + 1)

    assert leader.engine.received(follower.name, later)

    assert leader.role is Role.FOLLOWER
    assert not leader.replica.is_leading
    leader.run_until_idle()
    assert leader.engine.leadership == (later["term"], None)
    assert not cluster.acquire(leader, 1)


def test_in_flight_entry_is_not_sent_again():  # H51
    cluster, leader, follower = steady()
    first = leader.journal.last_index + 1
    for number in (1, 2):
        assert cluster.acquire(leader, number, lock=f"l{number}")
        cluster.clock.now += 0.003
        leader.run_until_idle()
    assert leader.journal.last_index == first + 1
    leader.post.sent.clear()

    leader.engine.received(follower.name, acknowledgement(leader, first))
    leader.run_until_idle()

    assert leader.applied == first
    assert [one["entries"] for one in leader.sent("append_entries") if one["entries"]] == []


def test_a_replica_that_requests_previews_is_shown_each_entry_once_before_it_commits():
    cluster, leader, follower = steady()
    seen = []
    follower.replica.wants_uncommitted_entries = True
    follower.replica.preview_entry = lambda payload: seen.append((payload, follower.applied))
    applied = follower.applied

    assert cluster.acquire(leader, 1)
    cluster.settle()

    assert seen == [(follower.journal[-1][0][2:], applied)]


def appended_to(leader):
    """Run the leader's iterations; return the peers that were sent entries."""
    leader.run_until_idle()
    return {peer for peer, message in leader.post.sent if message.get("entries")}


def test_sending_an_entry_to_a_follower_not_needed_for_the_quorum_is_briefly_deferred():
    cluster, leader, follower = steady()
    _, other = cluster.followers()
    assert cluster.acquire(follower, 1)
    cluster.deliver()

    assert appended_to(leader) == {follower.name}
    leader.post.sent.clear()  # it is lost, so the commit needs the other one

    assert leader.due_in_s == pytest.approx(COMMIT_NOTIFICATION_DELAY_S_MAX)
    cluster.clock.now += COMMIT_NOTIFICATION_DELAY_S_MAX
    assert appended_to(leader) == {other.name}
    cluster.settle()
    assert other.replica.table.lease_count == 1


@pytest.mark.parametrize("asker", ["leader", "other"])
def test_a_command_from_a_second_node_ends_the_deferral_of_appends_to_the_other_follower(asker):
    cluster, leader, follower = steady()
    _, other = cluster.followers()
    assert cluster.acquire(follower, 1)
    cluster.deliver()
    leader.run_until_idle()
    leader.post.sent.clear()

    assert cluster.acquire(leader if asker == "leader" else other, 1, lock="another")
    cluster.deliver()
    cluster.clock.now += COMMIT_NOTIFICATION_DELAY_S_MAX / 2

    assert appended_to(leader) == {follower.name, other.name}


def test_all_followers_get_an_entry_at_once_if_leader_and_proposer_are_not_a_majority():
    cluster, leader, follower = steady(5)
    assert cluster.acquire(follower, 1)
    cluster.deliver()

    assert len(appended_to(leader)) == 4


@pytest.mark.parametrize(
    ("owner", "name", "bug", "test"),
    [
        (
            Engine,
            "_housekeeping_due_s",
            property(lambda _: math.inf, lambda *_: None),
            test_followers_in_steady_state_elect_a_new_leader_when_the_leader_is_isolated,
        ),
        (
            RaftCore,
            "role_fingerprint",
            lambda core: core.raftLastApplied > 1 or core.leads,
            test_leader_steps_down_at_once_on_an_acknowledgement_with_a_higher_term,
        ),
        (
            LeaderRole,
            "_pulse_s",
            property(lambda _: math.inf, lambda *_: None),
            test_lease_that_expires_between_housekeeping_runs_is_expired_on_time,
        ),
        (
            LeaderRole,
            "_resume",
            lambda _: None,
            test_sending_an_entry_to_a_follower_not_needed_for_the_quorum_is_briefly_deferred,
        ),
    ],
    ids=[
        "no housekeeping by the clock",
        "a change is not noticed",
        "no pulse is planned",
        "spared for good",
    ],
)
def test_the_steady_state_tests_detect_each_deliberately_injected_bug(
    monkeypatch, owner, name, bug, test
):
    monkeypatch.setattr(owner, name, bug, raising=False)

    with pytest.raises(AssertionError):
        test()
