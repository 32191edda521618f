"""Commit notifications: which are immediate, which deferred, and which need a response."""

import pytest

from gorilla.consensus.raft.leader import COMMIT_NOTIFICATION_DELAY_S_MAX, CommitNotifier

HEARTBEAT_S = 0.1


@pytest.fixture
def notes():
    """Commit notifications of a leader that told both followers of entry 10 at time 0."""
    notes = CommitNotifier(HEARTBEAT_S)
    for peer in "ab":
        assert notes.should_send(peer, append(10), 0.0)
    return notes


def append(commit, *entries):
    return {"type": "append_entries", "commit_index": commit, "entries": list(entries)}


def test_follower_with_waiting_callers_is_told_of_a_commit_at_once_and_need_not_acknowledge(notes):
    notes.record_waiters("a", 11)
    told = append(11)
    assert notes.should_send("a", told, 0.001)
    assert told["quiet"]
    assert not notes.should_send("a", append(11), 0.002)


def test_follower_without_waiting_callers_is_notified_after_a_delay(notes):
    assert not notes.should_send("b", append(11), 0.001)
    assert notes.due_s == pytest.approx(0.001 + COMMIT_NOTIFICATION_DELAY_S_MAX)
    assert not notes.should_send("b", append(12), 0.003)
    assert notes.should_send("b", append(12), notes.due_s)
    assert notes.due_s == float("inf")


def test_append_with_entries_also_serves_as_the_commit_notification(notes):
    notes.record_waiters("a", 11)
    assert notes.should_send("a", append(11, "entry"), 0.001)
    assert notes.due_s == float("inf")
    assert not notes.should_send("a", append(11), 0.002)


def test_a_follower_is_notified_immediately_only_of_the_commits_that_its_callers_await(notes):
    notes.record_waiters("a", 11)
    notes.record_waiters("a", 13)
    assert notes.should_send("a", append(11), 0.001)
    assert not notes.should_send("a", append(12), 0.002)
    assert notes.should_send("a", append(13), 0.003)


def test_urgent_commit_is_sent_to_all_followers_immediately(notes):
    notes.mark_commit_urgent(11)
    assert notes.should_send("a", append(11), 0.001)
    assert notes.should_send("b", append(11), 0.001)


@pytest.mark.parametrize("after_s", [HEARTBEAT_S, HEARTBEAT_S * 0.999999])
def test_heartbeat_is_always_sent_and_requests_an_ack(notes, after_s):
    told = append(10)
    assert notes.should_send("a", told, after_s)
    assert "quiet" not in told


def test_commit_index_is_resent_after_a_reconnection(notes):
    notes.forget("a")
    told = append(10)
    assert notes.should_send("a", told, 0.001)
    assert "quiet" not in told


def test_a_heartbeat_that_confirms_a_read_also_delivers_the_deferred_commit_notification(notes):
    assert not notes.should_send("b", append(11), 0.001)
    told = append(11)
    assert notes.should_send("b", told, 0.002, needs_ack=True)
    assert "quiet" not in told
    assert notes.due_s == float("inf")
