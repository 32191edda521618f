"""The checkers of individual lock invariants reject small histories that violate them."""

from tests.support.sim.checkers.locks import acknowledged, definite, fencing, overlap
from tests.support.sim.record.examples import HistoryBuilder, applied, objections
from tests.support.sim.record.history import Kind, Result

# Fencing


def test_fencing_token_given_to_two_owners_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 7, "t1", until=2.0)
    builder.grant("b", 7, "t2", until=9.0, resource="s")

    assert objections(fencing.check, builder.history)


def test_fencing_token_smaller_than_an_earlier_one_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 7, "t1", until=2.0)
    builder.grant("b", 6, "t2", until=9.0, resource="s")

    assert objections(fencing.check, builder.history)


def test_fencing_tokens_of_concurrent_grants_may_come_in_any_order():
    builder = HistoryBuilder()
    builder.grant("a", 7, "t1", until=2.0, at=0.0)
    builder.grant("b", 6, "t2", until=9.0, at=0.5, resource="s")

    assert not objections(fencing.check, builder.history)


def test_a_retry_after_a_lost_response_may_return_an_older_fencing_token():
    builder = HistoryBuilder()
    builder.add("b", Kind.ACQUIRE, Result.UNKNOWN, at=0.0)
    builder.grant("a", 7, "t1", until=20.0, at=1.0, resource="s")
    builder.grant("b", 6, "t2", until=9.0, at=3.0)

    assert not objections(fencing.check, builder.history)


# Overlapping holders


def test_two_owners_relying_on_one_lock_at_once_are_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=10.0)
    builder.grant("b", 2, "t2", until=20.0)

    assert objections(overlap.check, builder.history)


def test_a_grant_after_the_previous_holder_requested_its_release_is_accepted():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=10.0)
    builder.show("a", Kind.RELEASE, "t1", Result.RELEASED)
    builder.grant("b", 2, "t2", until=20.0)

    assert not objections(overlap.check, builder.history)


def test_a_grant_during_another_owners_renewed_lease_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=3.0)
    builder.show("a", Kind.RENEW, "t1", Result.RENEWED, given_token="t2", certain_until=10.0)
    builder.grant("b", 2, "t3", until=20.0, at=4.0)

    assert objections(overlap.check, builder.history)


def test_an_owner_with_an_unanswered_release_does_not_count_as_a_holder():
    for token, is_certain in (("t1", False), ("t0", True)):
        builder = HistoryBuilder()
        builder.show("a", Kind.RELEASE, token, Result.UNKNOWN)
        builder.grant("a", 1, "t1", until=10.0)
        builder.grant("b", 2, "t2", until=20.0)

        assert bool(objections(overlap.check, builder.history)) is is_certain


# Acknowledged


def test_a_granted_lock_that_a_later_status_request_does_not_find_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=10.0)
    builder.show("a", Kind.STATUS, "t1", Result.NOT_FOUND)

    assert objections(acknowledged.check, builder.history)


def test_a_grant_missing_from_a_later_read_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=10.0)
    builder.look(None)

    assert objections(acknowledged.check, builder.history)


def test_a_grant_may_be_gone_after_its_timeout_or_during_its_release():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=3.0)
    builder.look(None, at=2.5)
    builder.show("a", Kind.STATUS, "t1", Result.NOT_FOUND, at=4.0)
    builder.grant("a", 2, "t2", until=30.0, at=5.0)
    builder.show("a", Kind.RELEASE, "t2", Result.UNKNOWN, at=7.0)
    builder.look(None, at=9.0)

    assert not objections(acknowledged.check, builder.history)


def test_a_release_that_is_undone_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=30.0)
    builder.show("a", Kind.RELEASE, "t1", Result.RELEASED)
    builder.show("a", Kind.STATUS, "t1", Result.VALID)

    assert objections(acknowledged.check, builder.history)


def test_a_token_that_works_after_it_was_replaced_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=30.0)
    builder.show("a", Kind.RENEW, "t1", Result.RENEWED, given_token="t2", certain_until=40.0)
    builder.show("a", Kind.RELEASE, "t1", Result.RELEASED)

    assert objections(acknowledged.check, builder.history)


def test_a_token_given_to_two_owners_is_detected():
    builder = HistoryBuilder()
    builder.grant("a", 1, "t1", until=1.0)
    builder.grant("b", 2, "t1", until=9.0)

    assert objections(acknowledged.check, builder.history)


# Definite failures


def test_command_applied_despite_a_definite_failure_is_detected():
    builder = HistoryBuilder()
    builder.add("a", Kind.ACQUIRE, Result.DEFINITE, mark=b"secret-1")
    builder.history.applied = [applied("n0", 4, payload=b"..secret-1..")]

    assert objections(definite.check, builder.history)


def test_a_command_of_unknown_outcome_may_be_applied():
    builder = HistoryBuilder()
    builder.add("a", Kind.ACQUIRE, Result.UNKNOWN, mark=b"secret-1")
    builder.history.applied = [applied("n0", 4, payload=b"..secret-1..")]

    assert not objections(definite.check, builder.history)
