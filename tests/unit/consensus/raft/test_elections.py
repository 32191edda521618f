"""Elections: no leader is deposed needlessly, and a leader is always elected eventually."""

import itertools

import pytest

from gorilla.domain.outcomes import Granted
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster


def test_a_returning_node_does_not_depose_the_leader():  # H32
    cluster = EngineCluster()
    leader = cluster.elect()
    term = leader.engine.view().term
    away = cluster.followers()[0]
    cluster.isolate(away.name)
    cluster.run(6)
    cluster.cut.clear()
    cluster.run(3)
    assert cluster.leader() is leader
    assert leader.engine.view().term == term
    assert away.engine.view().leader is not None


def log_end(node):
    return {"last_log_index": node.journal.last_index, "last_log_term": node.journal.last_term}


def test_pre_vote_is_denied_while_the_leader_is_heard():  # H32
    cluster = EngineCluster()
    leader = cluster.elect()
    asker, other = cluster.followers()
    term = leader.engine.view().term
    question = {"type": "prevote", "round": 1, "term": term + 1, **log_end(asker)}
    for node in (leader, other):
        node.post.sent.clear()
        node.engine.received(asker.name, question)
        assert [m["granted"] for m in answers(node, "prevoted")] == [False]

    cluster.isolate(other.name)
    cluster.run(0.75)
    other.engine.received(asker.name, question)
    assert [m["granted"] for m in answers(other, "prevoted")] == [True]


def answers(node, kind):
    node.post.sent.clear()
    node.engine.run_iteration()
    return node.sent(kind)


def test_vote_is_denied_while_the_leader_is_heard_except_in_a_transfer():  # H32
    cluster = EngineCluster()
    leader = cluster.elect()
    asker, other = cluster.followers()
    term = leader.engine.view().term
    candidacy = {"type": "request_vote", "term": term + 1, "forced": False, **log_end(asker)}
    for node in (leader, other):
        node.engine.received(asker.name, candidacy)
        assert answers(node, "response_vote") == []
        assert node.engine.view().term == term

    other.engine.received(asker.name, candidacy | {"forced": True})
    assert len(answers(other, "response_vote")) == 1


def test_clock_advancing_within_an_iteration_does_not_bypass_the_pre_vote():  # H32
    cluster = EngineCluster()
    leader = cluster.elect()
    away = cluster.followers()[0]
    term = away.engine.view().term
    cluster.isolate(away.name)
    looks = itertools.count()

    def creeping():
        return cluster.clock.now + next(looks) / 1_000

    away.engine._now = creeping
    for _ in range(3_000):
        cluster.clock.now += 0.005
        away.engine.run_iteration()
        away.post.sent.clear()
    assert away.engine.view().term == term
    assert leader.engine.view().term == term


def test_leader_without_a_majority_steps_down_and_refuses_commands():  # H43
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.isolate(leader.name)
    cluster.run(1.3)
    assert leader.role is not Role.LEADER
    assert not cluster.acquire(leader, 1)
    assert leader.engine.view().leader is None


def test_a_node_told_that_its_term_is_stale_adopts_the_higher_term():  # H33
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    term = leader.engine.view().term
    follower.engine.received("x", {"type": "stale", "term": term + 3})
    follower.run_until_idle()
    assert follower.engine.view().term == term + 3
    cluster.run(4)
    assert cluster.leader().engine.view().term > term + 3


def test_a_duplicate_vote_is_counted_once():  # H49
    cluster = EngineCluster(5)
    leader = cluster.elect()
    cluster.isolate(leader.name)
    candidate, voter, *_ = cluster.followers()
    for name in cluster.nodes:
        cluster.isolate(name)
    candidate.engine.request_housekeeping()
    candidate.engine._election.forced = True
    candidate.engine._core.election_deadline = 0.0
    candidate.engine.run_iteration()
    assert candidate.role is Role.CANDIDATE

    vote = {"type": "response_vote", "term": candidate.engine.view().term}
    old = {"type": "response_vote", "term": candidate.engine.view().term - 1}
    later = {"type": "response_vote", "term": candidate.engine.view().term + 9}
    for message in (vote, old, later, vote, vote):
        candidate.engine.received(voter.name, message)
    candidate.engine.received("stranger", vote)
    assert candidate.role is Role.CANDIDATE
    candidate.engine.received(
        next(n for n in "abcde" if n not in (candidate.name, voter.name)), vote
    )
    assert candidate.role is Role.LEADER


def test_leaving_leader_transfers_leadership_before_an_election_timeout():
    cluster = EngineCluster()
    leader = cluster.elect()
    leader.engine.begin_step_down()
    assert not cluster.acquire(leader, 1)
    cluster.run(0.3)
    assert cluster.leader() is not leader


def test_leadership_is_handed_over_only_after_in_flight_commands_commit():  # H44
    cluster = EngineCluster()
    leader = cluster.elect()
    assert cluster.acquire(leader, 1)
    leader.engine.begin_step_down()
    leader.engine.run_iteration()
    assert leader.sent("timeout_now") == []
    cluster.run(0.5)
    assert isinstance(leader.outcomes[1], Granted)
    assert cluster.leader() is not leader
    assert len(cluster.digests()) == 1


def test_leadership_is_not_handed_over_while_an_entry_is_uncommitted():  # H44
    cluster = EngineCluster(5)
    leader = cluster.elect()
    furthest, *others = cluster.followers()
    cluster.cut = {(leader.name, other.name) for other in others}
    assert cluster.acquire(leader, 1)
    cluster.settle()
    assert leader.engine._core.match_index(furthest.name) == leader.journal.last_index

    leader.engine.begin_step_down()
    leader.engine.run_iteration()
    assert leader.sent("timeout_now") == []
    cluster.cut.clear()
    cluster.run(0.5)
    assert isinstance(leader.outcomes[1], Granted)
    assert cluster.leader() is not leader


def test_no_expiry_entry_is_written_after_the_successor_is_told_to_take_over():  # H44
    cluster = EngineCluster()
    leader = cluster.elect()
    term = leader.engine.view().term
    assert cluster.acquire(leader, 1, ttl_ms=300)
    cluster.run(0.2)

    leader.engine.begin_step_down()
    leader.run_until_idle()
    cluster.deliver()
    for follower in cluster.followers():
        follower.run_until_idle()
    cluster.clock.now += 0.15  # the lease ends before the leader hears of the campaign
    leader.run_until_idle()
    cluster.run(0.3)

    assert cluster.leader() is not leader
    assert cluster.leader().engine.view().term == term + 1
    cluster.run(0.3)
    assert cluster.leader().replica.table.next_expiry_ms() is None


def test_only_one_member_is_asked_to_take_over():  # H44
    cluster = EngineCluster()
    leader = cluster.elect()
    quick, slow = cluster.followers()
    cluster.cut = {(slow.name, leader.name)}
    assert cluster.acquire(leader, 1)
    cluster.settle()
    asked = set()

    def withhold(_frm, to, message):
        if message["type"] == "timeout_now":
            asked.add(to)
        return message["type"] != "timeout_now"

    cluster.filter = withhold
    leader.engine.begin_step_down()
    cluster.run(0.1)
    cluster.cut.clear()
    cluster.run(0.3)
    assert asked == {quick.name}

    cluster.remove(quick.name)
    cluster.run(0.1)
    assert asked == {quick.name, slow.name}


def test_lease_expiry_resumes_when_no_member_takes_over():
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.filter = lambda _frm, _to, message: message["type"] != "timeout_now"
    assert cluster.acquire(leader, 1, ttl_ms=300)
    leader.engine.begin_step_down()
    cluster.run(0.5)

    leader.engine.cancel_step_down()
    cluster.run(0.1)

    assert leader.replica.table.next_expiry_ms() is None


@pytest.mark.parametrize("seed", range(12))
def test_a_dead_leader_is_replaced_before_the_election_timeout(seed):
    cluster = EngineCluster(seed=seed)
    leader = cluster.elect()
    cluster.remove(leader.name)
    cluster.run(0.6)
    assert cluster.leader() is not leader


@pytest.mark.parametrize("seed", range(12))
def test_split_vote_after_the_leader_dies_is_retried_quickly(seed):
    cluster = EngineCluster(seed=seed)
    cluster.remove(cluster.elect().name)
    for node in cluster.nodes.values():
        election = node.engine._election
        election._granted = set(cluster.nodes) - {node.name}
        election._pre_vote_term = node.engine.view().term
        node.run_until_idle()
    assert {node.role for node in cluster.nodes.values()} == {Role.CANDIDATE}
    cluster.run(0.65)
    assert cluster.leader().engine.known_leader(cluster.leader().engine.now())


def test_broken_link_to_one_follower_causes_no_election():
    cluster = EngineCluster()
    leader = cluster.elect()
    term = leader.engine.view().term
    follower = cluster.followers()[0]
    for _ in range(5):
        cluster.relink(leader.name, follower.name)
        cluster.run(0.5)
    assert cluster.leader() is leader
    assert leader.engine.view().term == term


PAIRS = [(one, two) for one in "abc" for two in "abc" if one != two]


@pytest.mark.parametrize("cut", PAIRS, ids="-x-".join)
def test_stable_leader_is_elected_despite_a_one_way_link(cut):
    cluster = EngineCluster()
    cluster.cut = {cut}
    cluster.run(6)
    serving = [n for n in cluster.nodes.values() if n.engine.view().leader == n.engine.me]
    assert len(serving) == 1
    term = serving[0].engine.view().term
    assert cluster.acquire(serving[0], 1)
    cluster.run(5)
    assert isinstance(serving[0].outcomes[1], Granted)
    assert serving[0].engine.view().term == term


def test_leader_that_can_send_but_not_receive_is_replaced():
    cluster = EngineCluster()
    deaf = cluster.elect()
    cluster.cut = {(n.name, deaf.name) for n in cluster.followers()}
    cluster.run(6)
    assert cluster.leader() is not deaf
    assert deaf.engine.view().leader != deaf.engine.me


def test_nodes_that_all_restart_at_once_elect_a_leader():
    cluster = EngineCluster(5)
    leader = cluster.elect()
    cluster.fill(leader, range(1, 4))
    for name in list(cluster.nodes):
        cluster.restart(name, power=True)
    cluster.run(3)
    assert cluster.leader().engine.view().leader is not None
    assert len(cluster.digests()) == 1


def test_up_to_date_node_is_elected_even_if_a_lagging_node_campaigns_first():
    cluster = EngineCluster()
    leader = cluster.elect()
    behind, ahead = cluster.followers()
    cluster.isolate(behind.name)
    cluster.fill(leader, range(1, 4))
    cluster.remove(leader.name)
    cluster.cut.clear()
    behind.engine._core.election_deadline = 0.0
    behind.engine.request_housekeeping()
    cluster.run(4)
    assert cluster.leader() is ahead
    assert behind.replica.table.digest() == ahead.replica.table.digest()
