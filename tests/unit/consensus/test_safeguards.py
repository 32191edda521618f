"""The safeguards between peers and PySyncObj, one by one. Hazard numbers: consensus/HAZARDS.md."""

import pytest
from hypothesis import given, strategies as st

from gorilla.consensus.raft.safeguards import (
    AckTracker,
    Append,
    Conflict,
    VoteCounter,
    build_term_update,
    find_conflict_start,
    is_majority,
    is_up_to_date,
    reduce_to_heartbeat,
    rewrite_append,
)


class ListLog:
    """A log of terms: entry ``first + i`` has ``terms[i]``."""

    def __init__(self, terms, first=1):
        self.terms = list(terms)
        self.first_index = first

    @property
    def last_index(self):
        return self.first_index + len(self.terms) - 1

    @property
    def last_term(self):
        return self.terms[-1]

    def term_at(self, index):
        if self.first_index <= index <= self.last_index:
            return self.terms[index - self.first_index]
        return None


def append(previous, previous_term, terms, commit=0):
    entries = [[b"c", previous + 1 + i, term] for i, term in enumerate(terms)]
    return {
        "type": "append_entries",
        "term": 9,
        "commit_index": commit,
        "prevLogIdx": previous,
        "prevLogTerm": previous_term,
        "entries": entries,
        "seq": 1,
    }


def apply_like_library(log, message):
    """Model the library's handling of an append: truncate after prevLogIdx, then add."""
    previous = message["prevLogIdx"]
    if previous is None or previous > log.last_index or log.term_at(previous) is None:
        return None
    if log.term_at(previous) != message["prevLogTerm"]:
        return None
    kept = log.terms[: previous - log.first_index + 1]
    return kept + [term for _, _, term in message["entries"]]


def test_redundant_append_does_not_truncate_later_entries():  # H5
    log = ListLog([0, 1, 1, 1])
    plan = rewrite_append(append(1, 0, [1]), log, committed=2)
    assert apply_like_library(log, plan.message) == log.terms
    assert plan.ack_cap == 3


def test_old_heartbeat_is_acknowledged_only_up_to_its_matching_index():
    log = ListLog([0, 1, 1, 1])
    plan = rewrite_append(append(2, 1, [], commit=4), log, committed=1)
    assert plan.ack_cap == 3
    assert plan.message["commit_index"] == 2


def test_a_conflicting_suffix_is_replaced():
    log = ListLog([0, 1, 2, 2])
    plan = rewrite_append(append(1, 0, [1, 3, 3]), log, committed=2)
    assert apply_like_library(log, plan.message) == [0, 1, 3, 3]


@pytest.mark.parametrize("message", [append(1, 0, [3]), append(2, 3, [])])
def test_an_append_that_contradicts_a_committed_entry_is_reported_as_a_conflict(message):
    assert rewrite_append(message, ListLog([0, 1, 1]), committed=2) == Conflict(2)


def test_append_beyond_the_end_of_the_log_is_flagged_as_a_gap():
    plan = rewrite_append(append(9, 1, [1]), ListLog([0, 1]), committed=1)
    assert isinstance(plan, Append)
    assert plan.is_gap


def test_append_that_starts_before_the_log_is_trimmed_to_its_new_entries():
    log = ListLog([4, 4], first=10)
    plan = rewrite_append(append(7, 3, [4, 4, 4, 4, 5], commit=12), log, committed=10)
    assert apply_like_library(log, plan.message) == [4, 4, 5]


def test_append_entirely_before_the_log_is_acknowledged_up_to_the_commit_index():
    plan = rewrite_append(append(3, 1, [1]), ListLog([4, 4, 4], first=10), committed=11)
    assert plan.ack_cap == 12


@st.composite
def histories(draw):
    """A leader's log, a follower's that shares a prefix with it, and a committed index."""
    shared = draw(st.lists(st.integers(1, 3), min_size=1, max_size=6).map(sorted))
    top = shared[-1]
    mine = shared + sorted(draw(st.lists(st.integers(top, 5), max_size=4)))
    theirs = shared + sorted(draw(st.lists(st.integers(6, 9), max_size=4)))
    committed = draw(st.integers(1, len(shared)))
    first = draw(st.integers(1, committed))
    previous = draw(st.integers(1, len(theirs)))
    count = draw(st.integers(0, len(theirs) - previous))
    commit = draw(st.integers(0, committed))
    return mine, theirs, committed, first, previous, count, commit


@given(histories())
def test_append_from_a_legal_leader_preserves_every_matching_entry(history):
    mine, theirs, committed, first, previous, count, commit = history
    log = ListLog(mine[first - 1 :], first=first)
    message = append(previous, theirs[previous - 1], theirs[previous : previous + count], commit)

    plan = rewrite_append(message, log, committed)

    assert isinstance(plan, Append)
    after = apply_like_library(log, plan.message)
    if after is None:
        return
    equal = 0
    while equal < min(len(mine), len(theirs)) and mine[equal] == theirs[equal]:
        equal += 1
    kept = first - 1 + len(after)
    assert kept >= min(equal, len(mine))
    assert after[: equal - first + 1] == mine[first - 1 : equal]


def test_heartbeat_derived_from_a_snapshot_message_commits_nothing():  # H1
    quiet = reduce_to_heartbeat({"type": "append_entries", "term": 4, "commit_index": 99})
    assert quiet["commit_index"] == 0
    assert "prevLogIdx" not in quiet


def test_back_tracking_skips_a_whole_conflicting_term_but_nothing_committed():  # H27
    log = ListLog([0, 1, 1, 2, 2, 2, 2])
    assert find_conflict_start(log, 7, committed=3) == 4
    assert find_conflict_start(log, 7, committed=5) == 6
    assert find_conflict_start(log, 99, committed=3) == 99


def ack(index, term=3, *, success=True, reset=False, echo=0):
    return {
        "type": "next_node_idx",
        "next_node_idx": index + 1,
        "term": term,
        "success": success,
        "reset": reset,
        "echo": echo,
    }


def ledger(term=3):
    book = AckTracker()
    book.begin_term(term)
    return book


def test_an_acknowledgement_of_an_earlier_term_does_not_count():  # H6
    assert ledger().validate_ack("b", ack(5, term=2), last_index=9, sent=1) is None


def test_an_acknowledgement_beyond_the_log_does_not_count():
    assert ledger().validate_ack("b", ack(10), last_index=9, sent=1) is None


def test_rejection_of_an_append_sent_before_the_last_rewind_is_ignored():  # H27
    book = ledger()
    assert book.validate_ack("b", ack(4, success=False, reset=True, echo=7), 9, sent=8)["reset"]
    assert not book.validate_ack("b", ack(2, success=False, reset=True, echo=8), 9, sent=9)["reset"]
    assert book.validate_ack("b", ack(2, success=False, reset=True, echo=9), 9, sent=10)["reset"]


def test_a_rejection_cannot_rewind_past_entries_acknowledged_in_the_same_term():  # H16
    book = ledger()
    book.validate_ack("b", ack(6), 9, sent=1)
    back = book.validate_ack("b", ack(3, success=False, reset=True, echo=5), 9, sent=7)
    assert (back["reset"], back["next_node_idx"]) == (True, 7)
    book.begin_term(4)
    back = book.validate_ack("b", ack(3, term=4, success=False, reset=True, echo=8), 9, sent=8)
    assert (back["reset"], back["next_node_idx"]) == (True, 4)


def test_acknowledged_entries_are_resent_to_a_follower_that_lost_them():
    book = ledger()
    book.validate_ack("b", ack(6), 9, sent=1)
    refusals = [ack(3, success=False, reset=True, echo=echo) for echo in (5, 8)]
    assert book.validate_ack("b", refusals[0], 9, sent=7)["next_node_idx"] == 7
    assert book.validate_ack("b", refusals[1], 9, sent=9)["next_node_idx"] == 4
    assert book.match_index("b") == 0


def test_a_member_votes_once_in_a_term():  # H49
    box = VoteCounter()
    assert box.record_vote("b", 3)
    assert not box.record_vote("b", 3)
    assert box.record_vote("c", 3)
    assert box.record_vote("b", 4)
    assert not box.record_vote("c", 3)
    assert not box.record_vote("b", 4)


@given(st.integers(0, 9), st.integers(1, 9))
def test_two_majorities_always_share_a_member(count, members):
    other = members - count
    assert not (is_majority(count, members) and is_majority(other, members))


def test_the_vote_request_used_to_update_a_term_never_passes_the_up_to_date_check():  # H33
    message = build_term_update(8)
    assert message["term"] == 8
    assert not is_up_to_date(ListLog([0]), message["last_log_term"], message["last_log_index"])
