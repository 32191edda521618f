"""Each checker of the simulation rejects a small history that violates its invariant.

A checker that never reports a violation proves nothing. These are the histories that each checker
must reject, and similar ones that it must accept.
"""

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.sim import checkers
from tests.support.sim.checkers import mishaps, progress
from tests.support.sim.checkers.locks import linearizable
from tests.support.sim.checkers.raft import (
    acks,
    apply_order,
    digests,
    elections,
    logs,
    majority,
    memberships,
    read_index,
    votes,
    vouching,
)
from tests.support.sim.record.examples import HistoryBuilder, applied, objections
from tests.support.sim.record.history import (
    AckCounted,
    Committed,
    FinalNodeState,
    History,
    JournalOpened,
    Kind,
    LeaderElected,
    LogSample,
    MembershipChanged,
    ReadConfirmed,
    Result,
    SentChange,
    SnapshotLoaded,
    Vouched,
)
from tests.support.sim.record.observing import Observer
from tests.support.sim.record.queue_examples import Log, acquire
from tests.support.sim.record.votes import VoteCast

# Elections, logs, states


def test_two_leaders_in_one_term_are_detected():
    history = History(led=[LeaderElected(1.0, "n0", 3), LeaderElected(2.0, "n1", 3)])

    assert objections(elections.check, history)


def test_one_leader_per_term_is_accepted_even_when_it_leads_twice():
    history = History(
        led=[LeaderElected(1.0, "n0", 3), LeaderElected(2.0, "n1", 4), LeaderElected(3.0, "n1", 4)]
    )

    assert not objections(elections.check, history)


def test_two_votes_of_one_node_in_a_term_are_detected():
    history = History(votes=[VoteCast(1.0, "n0", 3, "n0"), VoteCast(2.0, "n0", 3, "n1")])

    assert objections(votes.check, history)


@pytest.mark.parametrize(("term", "vote"), [(3, None), (3, "n2"), (2, "n1")])
def test_a_vote_lost_in_a_restart_is_detected(term: int, vote: str | None):
    told = [VoteCast(1.0, "n0", 3, "n1")]

    assert objections(
        votes.check, History(votes=told, opened=[JournalOpened(2.0, "n0", term, vote)])
    )


def test_a_restart_with_the_same_vote_or_a_later_term_is_accepted():
    told = [VoteCast(1.0, "n0", 3, "n1"), VoteCast(4.0, "n0", 5, "n0")]
    opened = [
        JournalOpened(2.0, "n0", 3, "n1"),
        JournalOpened(3.0, "n0", 4, None),
        JournalOpened(5.0, "n0", 5, "n0"),
    ]

    assert not objections(votes.check, History(votes=told, opened=opened))


@pytest.mark.parametrize("is_there", [True, False])
def test_an_acknowledgement_of_an_entry_that_the_follower_lacks_is_detected(is_there: bool):
    history = History(counted=[AckCounted(1.0, "n0", "n1", 3, 7, is_there)])

    assert bool(objections(acks.check, history)) is not is_there


@pytest.mark.parametrize(
    ("holders", "memberships"),
    [
        ("a", ["abc"]),
        ("ab", ["abcd"]),
        ("ax", ["abc"]),  # x is a learner, or was removed
        ("ab", ["abcd", "bcde"]),
        ("", []),
    ],
)
def test_an_entry_applied_before_a_majority_has_it_is_detected(
    holders: str, memberships: list[str]
):
    history = History(commits=[committed(holders, memberships)])

    assert objections(majority.check, history)


@pytest.mark.parametrize(
    ("holders", "memberships"), [("a", ["a"]), ("ab", ["abc"]), ("ab", ["abcd", "abc"])]
)
def test_a_commit_replicated_to_a_majority_of_a_current_membership_is_accepted(
    holders: str, memberships: list[str]
):
    history = History(commits=[committed(holders, memberships)])

    assert not objections(majority.check, history)


def committed(holders: str, memberships: list[str]) -> Committed:
    return Committed(1.0, "n0", 7, 3, tuple(holders), tuple(map(tuple, memberships)))


@pytest.mark.parametrize(("synced_index", "is_early"), [(6, True), (7, False)])
def test_vouching_before_the_sync_is_detected(synced_index: int, is_early: bool):
    history = History(vouched=[Vouched(1.0, "n0", 7, synced_index)])

    assert bool(objections(vouching.check, history)) is is_early


@pytest.mark.parametrize(("index", "is_stale"), [(6, True), (7, False)])
def test_a_read_index_below_an_applied_entry_is_detected(index: int, is_stale: bool):
    history = History(reads=[ReadConfirmed(1.0, "n0", index, applied_before=7)])

    assert bool(objections(read_index.check, history)) is is_stale


def test_a_leader_that_lacks_an_applied_entry_is_detected():
    history = History(led=[LeaderElected(1.0, "n0", 3), LeaderElected(2.0, "n1", 4, lacks=(7,))])

    assert objections(elections.check, history)


@pytest.mark.parametrize(("commit_index", "overlaps"), [(6, True), (7, False)])
def test_a_membership_change_sent_before_the_previous_change_commits_is_detected(
    commit_index, overlaps
):
    sent = [SentChange("n0", 3, 7, 6), SentChange("n0", 3, 9, commit_index)]

    assert bool(objections(memberships.check, History(sent_changes=sent))) is overlaps


def test_a_new_leader_needs_only_the_entries_committed_before_its_term():
    def is_there(index, term):
        return (index, term) == (36, 3)

    has_it = SimpleNamespace(
        id="n0",
        journal=SimpleNamespace(getCurrentTerm=lambda: 7),
        holds=is_there,
        had=is_there,
        has_synced=lambda index: True,
        look_at_membership=lambda: None,
        process=None,
        voters=("n0",),
    )
    lacks_it = SimpleNamespace(holds=lambda index, term: False)
    seen = Observer(SimpleNamespace(now=1.0))
    seen.nodes["n0"] = has_it

    seen.applies(has_it, 36, 3)  # an entry of term 3, committed by the leader of term 7

    assert seen.missing_committed_entries(lacks_it, 8) == (36,)
    assert seen.missing_committed_entries(has_it, 8) == ()
    assert (
        seen.missing_committed_entries(lacks_it, 6) == ()
    )  # it won an earlier term and counted its votes late


def changed(index: int, kind: str, member: str = "n3", node: str = "n0") -> MembershipChanged:
    return MembershipChanged(1.0, node, index, kind, member, "n3:1")


@pytest.mark.parametrize(
    "changes",
    [
        [changed(5, "rem"), changed(9, "add")],
        [changed(5, "rem"), changed(9, "set")],
        [changed(5, "rem"), changed(5, "rem", "n4", "n1")],
        [changed(5, "add"), changed(5, "rem", node="n1")],
    ],
)
def test_a_returning_removed_member_or_divergent_membership_changes_are_detected(
    changes: list[MembershipChanged],
):
    assert objections(memberships.check, History(changes=changes))


def test_adding_moving_and_removing_members_is_accepted():
    changes = [changed(5, "add"), changed(6, "set"), changed(9, "rem"), changed(12, "add", "n4")]

    assert not objections(memberships.check, History(changes=[*changes, *changes]))


@pytest.mark.parametrize("other", [{"payload": b"y"}, {"term": 2}])
def test_one_index_applied_with_two_entries_is_detected(other: dict[str, Any]):
    history = History(applied=[applied("n0", 5), applied("n1", 5, **other)])

    assert objections(logs.check, history)


def test_logs_that_agree_later_but_differ_earlier_are_detected():
    one = LogSample(1.0, "n0", {1: (1, 11), 2: (1, 12), 3: (2, 13)})
    two = LogSample(1.0, "n1", {1: (1, 11), 2: (1, 99), 3: (2, 13)})

    assert objections(logs.check, History(logs=[one, two]))


def test_logs_that_differ_only_after_their_last_common_term_are_accepted():
    one = LogSample(1.0, "n0", {1: (1, 11), 2: (1, 12), 3: (2, 13)})
    two = LogSample(1.0, "n1", {1: (1, 11), 2: (1, 12), 3: (3, 99)})

    assert not objections(logs.check, History(logs=[one, two]))


@pytest.mark.parametrize("second", [4, 5])
def test_an_index_applied_twice_by_one_process_is_detected(second: int):
    history = History(applied=[applied("n0", 5), applied("n0", second, at=6.0)])

    assert objections(apply_order.check, history)


def test_loading_a_snapshot_older_than_the_applied_index_is_detected():
    history = History(applied=[applied("n0", 5)], loaded=[SnapshotLoaded(6.0, "n0", 1, 3, "d3")])

    assert objections(apply_order.check, history)


def test_a_restarted_node_may_apply_an_entry_again():
    history = History(applied=[applied("n0", 5), applied("n0", 5, life=2, at=9.0)])

    assert not objections(apply_order.check, history)


def test_different_tables_at_one_index_are_detected():
    history = History(applied=[applied("n0", 5), applied("n1", 5, digest="other")])

    assert objections(digests.check, history)


def test_a_snapshot_that_differs_from_the_state_at_its_index_is_detected():
    history = History(applied=[applied("n0", 5)], loaded=[SnapshotLoaded(6.0, "n1", 1, 5, "other")])

    assert objections(digests.check, history)


# Linearizable


def test_a_grant_while_another_owner_holds_the_lock_is_detected():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=10.0)
    told.grant("b", 2, "t2", until=20.0)

    assert objections(linearizable.check, told.history)


def test_a_grant_after_the_previous_lease_may_have_expired_is_accepted():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=3.0)
    told.grant("b", 2, "t2", until=20.0, at=2.5)

    assert not objections(linearizable.check, told.history)


def test_a_stale_read_after_a_release_is_detected():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=30.0)
    told.show("a", Kind.RELEASE, "t1", Result.RELEASED)
    told.look("a", 1)

    assert objections(linearizable.check, told.history)


def test_a_read_concurrent_with_a_release_may_see_the_lock_held_or_free():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=30.0)
    told.show("a", Kind.RELEASE, "t1", Result.RELEASED, at=2.0, took=3.0)
    told.look("a", 1, at=2.5)
    told.look(None, at=4.0)

    assert not objections(linearizable.check, told.history)


def test_non_monotonic_reads_are_detected_even_during_a_release():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=30.0)
    told.show("a", Kind.RELEASE, "t1", Result.RELEASED, at=2.0, took=5.0)
    told.look(None, at=2.5)
    told.look("a", 1, at=4.0)

    assert objections(linearizable.check, told.history)


def test_a_refusal_that_names_an_owner_who_never_held_the_lock_is_detected():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=30.0)
    told.add("b", Kind.ACQUIRE, Result.HELD, holder="c", fencing=1)

    assert objections(linearizable.check, told.history)


def test_a_lease_that_is_valid_again_after_it_expired_is_detected():
    told = HistoryBuilder()
    told.grant("a", 1, "t1", until=3.0)
    told.look(None, at=4.0)
    told.show("a", Kind.STATUS, "t1", Result.VALID, at=6.0)

    assert objections(linearizable.check, told.history)


def test_an_unanswered_acquire_may_have_happened_or_not():
    happened, not_happened = HistoryBuilder(), HistoryBuilder()
    for told in (happened, not_happened):
        told.add("a", Kind.ACQUIRE, Result.UNKNOWN, certain_until=30.0)
    happened.look("a", 4)
    not_happened.grant("b", 5, "t1", until=50.0)

    assert not objections(linearizable.check, happened.history)
    assert not objections(linearizable.check, not_happened.history)


def test_an_unanswered_acquire_cannot_take_effect_twice():
    told = HistoryBuilder()
    told.add("a", Kind.ACQUIRE, Result.UNKNOWN, certain_until=3.0)
    told.look("a", 4)
    told.look(None, at=4.0)
    told.look("a", 5)

    assert objections(linearizable.check, told.history)


def test_an_unanswered_renewal_may_or_may_not_extend_the_lease():
    for number, holder in ((1, "a"), (2, "b")):
        told = HistoryBuilder()
        told.grant("a", 1, "t1", until=3.0)
        told.show("a", Kind.RENEW, "t1", Result.UNKNOWN, certain_until=30.0, at=2.0)
        if holder == "b":
            told.grant("b", 2, "t2", until=50.0, at=5.0)
        told.look(holder, number, at=8.0)

        assert not objections(linearizable.check, told.history)


def test_a_grant_with_a_smaller_fencing_token_than_the_previous_is_detected():
    told = HistoryBuilder()
    told.grant("a", 5, "t1", until=30.0)
    told.show("a", Kind.RELEASE, "t1", Result.RELEASED)
    told.grant("b", 4, "t2", until=50.0)

    assert objections(linearizable.check, told.history)


def test_a_repeated_grant_to_the_holder_must_have_the_same_tokens():
    told = HistoryBuilder()
    told.grant("a", 5, "t1", until=30.0)
    told.grant("a", 5, "t2", until=30.0)

    assert objections(linearizable.check, told.history)


# Progress


def test_nodes_that_do_not_converge_and_resources_that_stay_locked_are_detected():
    standings = [FinalNodeState("n0", True, 9, "d"), FinalNodeState("n1", True, 8, "e")]
    down = [FinalNodeState("n0", False, 0, "")]

    assert objections(progress.check, History(standings=standings))
    assert objections(progress.check, History(standings=down))
    assert objections(progress.check, History(unavailable=["lock-0"]))


def test_divergent_memberships_and_unfinished_changes_are_detected():
    standings = [
        FinalNodeState("n0", True, 9, "d", ("n0",)),
        FinalNodeState("n1", True, 9, "d", ("n0", "n1")),
    ]

    assert objections(progress.check, History(standings=standings))
    assert objections(progress.check, History(leftovers=["n3 was removed and goes on"]))


def test_a_node_that_stops_without_a_fault_is_detected():
    assert objections(mishaps.check, History(mishaps=["n0 stopped at 1.000: KeyError"]))


def test_an_uneventful_history_passes_every_checker():
    log, builder = Log(), HistoryBuilder()
    log.grant(acquire("a"), 1)
    log.release(acquire("a"), 1, after_ms=2_500)
    builder.history = log.history
    builder.grant("a", 1, "t1", until=30.0)
    builder.look("a", 1)
    builder.show("a", Kind.RELEASE, "t1", Result.RELEASED)
    builder.look(None)

    assert checkers.violations(builder.history) == []
