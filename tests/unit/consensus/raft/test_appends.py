"""Appends and their acknowledgements between whole engines. Hazards: consensus/HAZARDS.md."""

import pytest

from gorilla.consensus.raft import leader as leading, library as raft_core
from gorilla.consensus.raft.library import FailStopError
from gorilla.consensus.raft.offers import IN_FLIGHT_WAIT_S_MAX
from gorilla.domain.outcomes import Granted
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, acknowledgement, append_message


def test_an_acknowledgement_from_an_earlier_term_commits_nothing():  # H6
    cluster = EngineCluster()
    leader = cluster.elect()
    for follower in cluster.followers():
        cluster.cut.add((leader.name, follower.name))
    cluster.acquire(leader, 1)
    leader.run_until_idle()
    commit, last = leader.engine.view().commit_index, leader.journal.last_index

    for follower in cluster.followers():
        old = acknowledgement(leader, last, term=leader.engine.view().term - 1)
        leader.engine.received(follower.name, old)
    leader.run_until_idle()
    assert leader.engine.view().commit_index == commit
    assert leader.outcomes == {}

    leader.engine.received(cluster.followers()[0].name, acknowledgement(leader, last))
    leader.run_until_idle()
    assert isinstance(leader.outcomes[1], Granted)


def test_duplicate_append_drops_no_acknowledged_entry():  # H5
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    kept = []

    def keep(_from, to, message):
        if to == follower.name and message["type"] == "append_entries" and message["entries"]:
            kept.append(message)
        return True

    cluster.filter = keep
    cluster.fill(leader, range(1, 6))
    last = follower.journal.last_index

    for message in kept:
        follower.post.sent.clear()
        follower.engine.received(leader.name, message)
        follower.run_until_idle()
        proven = message["entries"][-1][1]
        assert follower.journal.last_index == last
        assert [m["next_node_idx"] for m in follower.sent("next_node_idx")] == [proven + 1]


def test_an_old_append_does_not_commit_entries_after_the_last_index_that_it_matches():  # H5
    cluster = EngineCluster()
    old = cluster.elect()
    cluster.isolate(old.name)
    cluster.acquire(old, 1, lock="tail")
    old.run_until_idle()
    before, last = old.applied, old.journal.last_index
    other = cluster.followers()[0].name

    message = append_message(
        old, prevLogIdx=last - 1, prevLogTerm=old.journal.term_at(last - 1), commit_index=last
    )
    old.engine.received(other, message | {"term": old.engine.view().term + 1})
    old.run_until_idle()

    assert old.applied == before
    assert old.journal.last_index == last


def test_a_follower_stops_if_the_leader_contradicts_a_committed_entry():  # H5
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.fill(leader, range(1, 4))
    follower = cluster.followers()[0]
    last, term = follower.applied, leader.engine.view().term
    message = append_message(
        leader,
        [[b"\x01", last, term + 1]],
        term=term + 1,
        prevLogIdx=last - 1,
        prevLogTerm=follower.journal.term_at(last - 1),
    )
    with pytest.raises(FailStopError, match="contradicts"):
        follower.engine.received(leader.name, message)


def test_command_from_a_later_version_stops_the_node_before_it_enters_the_log():  # H19
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    last = leader.journal.last_index
    for command in (b"\x07new", b"\x03version"):
        message = append_message(leader, [[command, last + 1, leader.engine.view().term]])
        with pytest.raises(FailStopError, match="upgrade"):
            follower.engine.received(leader.name, message)
        assert follower.journal.last_index == last


def test_a_diverged_follower_is_caught_up_in_a_few_heartbeats():  # H27
    cluster = EngineCluster()
    old = cluster.elect()
    cluster.isolate(old.name)
    for number in range(1, 60):
        cluster.acquire(old, number, lock=f"lost{number}")
        cluster.clock.now += (
            IN_FLIGHT_WAIT_S_MAX  # each in an entry of its own, as none is committed
        )
        old.run_until_idle()
    cluster.run(4)
    second = next(n for n in cluster.nodes.values() if n is not old and n.role is Role.LEADER)
    cluster.fill(second, range(1, 60))
    # A leader that comes later begins at the end of its log: all of that is in conflict.
    second.engine.begin_step_down()
    cluster.run(1)
    third = next(n for n in cluster.nodes.values() if n not in (old, second))
    assert third.role is Role.LEADER
    assert third.journal.last_index >= old.journal.last_index > 60

    cluster.cut.clear()
    cluster.run(0.8)
    assert old.replica.table.digest() == third.replica.table.digest()
    assert old.replica.table.lease_count == 59


def test_conflict_search_never_goes_back_past_acknowledged_entries():
    """A follower steps back over a term as a whole, entries that it acknowledged included."""
    cluster = EngineCluster()
    old = cluster.elect()
    # Entries that both followers have but don't know are committed; then one that they lack.
    cluster.filter = lambda _from, to, message: (
        message["type"] == "append_entries" and message.get("commit_index", 0) <= 2
    )
    for number in range(1, 6):
        cluster.acquire(old, number, lock=f"l{number}")
        old.run_until_idle()
        cluster.deliver()
    cluster.isolate(old.name)
    cluster.acquire(old, 6, lock="lost")
    old.run_until_idle()
    cluster.filter = lambda *_: True
    cluster.run(4)
    new = next(n for n in cluster.nodes.values() if n is not old and n.role is Role.LEADER)
    assert new.journal.term_at(old.journal.last_index) != old.journal.last_term

    # The entries that the old leader has come again; the link breaks before the one in conflict.
    shared = old.journal.last_index - 1

    def first_part_only(_from, to, message):
        if to != old.name or message["type"] != "append_entries":
            return True
        if message["prevLogIdx"] >= shared:
            return not new.engine._core.match_index(old.name)
        message["entries"] = [entry for entry in message["entries"] if entry[1] <= shared]
        message["commit_index"] = 2  # as it is before the leader commits in its own term
        return True

    cluster.filter = first_part_only
    cluster.cut.clear()
    cluster.run(0.5)
    assert new.engine._core.match_index(old.name) == shared
    assert old.journal.last_index > shared
    cluster.relink(old.name, new.name)
    cluster.filter = lambda *_: True
    cluster.run(2)

    assert old.replica.table.digest() == new.replica.table.digest()


def test_a_follower_restarted_in_the_same_term_is_caught_up():
    cluster = EngineCluster()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    cluster.fill(leader, range(1, 6))
    # The in-flight entries are lost, but the leader considers them sent.
    cluster.cut.add((leader.name, follower.name))
    cluster.fill(leader, range(6, 10))
    cluster.cut.clear()
    cluster.restart(follower.name, power=True)
    term = leader.engine.view().term
    cluster.run(1)
    assert leader.engine.view().term == term
    assert follower.replica.table.digest() == leader.replica.table.digest()


def test_lagging_follower_gets_a_bounded_number_of_bytes_per_iteration(monkeypatch):
    monkeypatch.setattr(leading, "SENT_BYTES_PER_ITERATION_MAX", 2_000)
    monkeypatch.setattr(raft_core, "APPEND_BYTES_MAX", 500)
    cluster = EngineCluster()
    leader = cluster.elect()
    away = cluster.followers()[0]
    cluster.isolate(away.name)
    cluster.fill(leader, range(1, 60))
    cluster.relink(away.name, leader.name)
    cluster.cut.clear()
    most = 0
    for _ in range(200):
        cluster.clock.now += 0.02
        for node in cluster.nodes.values():
            node.run_until_idle()
        ours = [m for to, m in leader.post.sent if to == away.name and m.get("entries")]
        most = max(most, sum(len(entry[0]) for m in ours for entry in m["entries"]))
        cluster.deliver()
    assert away.replica.table.digest() == leader.replica.table.digest()
    assert 2_000 <= most < 3_000
