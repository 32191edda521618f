"""The checkers of starved waiters, keys, sessions and groups reject small invalid logs."""

import pytest

from gorilla.domain.events import Acquired, WaitEndReason
from gorilla.domain.outcomes import Queued, Replayed, TimedOut
from tests.support.sim.checkers import ALL
from tests.support.sim.checkers.locks import keys, modes, sessions, several
from tests.support.sim.checkers.queues import claims, left_behind, queue_order
from tests.support.sim.mutants import MUTANTS
from tests.support.sim.record.examples import objections
from tests.support.sim.record.history import Result, Step
from tests.support.sim.record.queue_examples import Log, acquire

ANN, BOB, CAY = acquire("ann"), acquire("bob"), acquire("cay")


# Starved waiters


def test_an_eligible_waiter_that_is_not_notified_of_its_turn_is_detected():
    for turns, is_found in (((), True), ((1,), False)):
        log = Log()
        log.grant(BOB, 1)
        log.queue(ANN, 1)
        log.release(BOB, 1, turns=turns)

        assert bool(objections(left_behind.check, log.history)) is is_found


@pytest.mark.parametrize("after_ms", [4_000, 6_000])
def test_a_waiter_still_queued_after_its_timeout_is_detected(after_ms: int):
    log = Log()
    log.grant(BOB, 1)
    log.queue(ANN, 1)
    log.do(CAY, Queued(9, 9), after_ms=after_ms)

    assert bool(objections(left_behind.check, log.history)) is (after_ms > 5_000)


def test_a_waiter_still_queued_long_after_its_node_went_silent_is_detected():
    log = Log()
    log.grant(BOB, 1)
    log.queue(acquire("ann", wait_ms=60_000), 1)
    log.entry(after_ms=4_000)
    assert not objections(left_behind.check, log.history)

    log.entry(after_ms=1_500)

    assert objections(left_behind.check, log.history)


def test_a_waiter_that_stays_queued_long_after_missing_its_turn_is_detected():
    log = Log()
    log.queue(acquire("ann", wait_ms=60_000), 1, turns=(1,))
    log.do(CAY, Queued(9, 9), after_ms=3_000)
    assert not objections(left_behind.check, log.history)

    log.do(CAY, Queued(9, 9), after_ms=3_000)

    assert objections(left_behind.check, log.history)


@pytest.mark.parametrize("result", [Result.UNKNOWN, Result.DEFINITE, Result.NOT_NOW])
def test_a_failed_request_in_the_fault_free_period_is_detected(result: Result):
    log = Log()
    log.history.calm_from = 5.0
    log.told("ann", Result.UNKNOWN, invoked_at=4.0)
    assert not objections(left_behind.check, log.history)

    log.told("ann", result, invoked_at=6.0)

    assert bool(objections(left_behind.check, log.history)) is (result is not Result.NOT_NOW)


@pytest.mark.parametrize(
    "why", [WaitEndReason.UNCLAIMED, WaitEndReason.NODE_LOST, WaitEndReason.TIMEOUT]
)
def test_a_waiter_lost_in_the_fault_free_period_is_detected(why: WaitEndReason):
    log = Log()
    log.history.calm_from = 0.0
    log.grant(BOB, 1)
    log.queue(ANN, 1)
    log.leave(1, why)

    assert bool(objections(left_behind.check, log.history)) is (why is not WaitEndReason.TIMEOUT)


@pytest.mark.parametrize("after_ms", [500, 2_000])
def test_a_slow_handover_in_the_fault_free_period_is_detected(after_ms: int):
    log = Log()
    log.history.calm_from = 0.0
    log.queue(ANN, 1, turns=(1,))
    log.claim(1, 1, after_ms=after_ms)

    assert bool(objections(left_behind.check, log.history)) is (after_ms > 1_000)


# Keys


@pytest.mark.parametrize("number", [1, 2])
def test_two_grants_under_one_idempotency_key_are_detected(number: int):
    log = Log()
    log.grant(ANN, 1, key="k")
    log.release(ANN, 1)
    log.grant(acquire("ann", secret="s2"), number, key="k")

    assert objections(keys.check, log.history)


def test_an_idempotency_key_replayed_with_another_requests_outcome_is_detected():
    for number in (1, 2):
        log = Log()
        log.grant(ANN, 1, key="k")
        again = log.history.effects[0].steps[0].outcome
        log.grant(BOB, 2)
        other = log.history.effects[1].steps[0].outcome
        log.do(ANN, Replayed(again if number == 1 else other), key="k")

        assert bool(objections(keys.check, log.history)) is (number == 2)


def test_the_idempotency_key_of_a_granted_wait_must_replay_the_grant():
    for is_again in (True, False):
        log = Log()
        log.queue(ANN, 1, key="k")
        log.claim(1, 1)
        again = log.history.effects[-1].steps[0].outcome
        if is_again:
            log.do(ANN, Replayed(again), key="k")
        else:
            log.queue(ANN, 2, key="k")

        assert bool(objections(keys.check, log.history)) is not is_again


def test_the_idempotency_key_of_a_wait_dropped_after_a_node_failure_may_be_reused():
    log = Log()
    log.queue(ANN, 1, key="k")
    log.leave(1, WaitEndReason.NODE_LOST)
    log.grant(ANN, 1, key="k")

    assert not objections(keys.check, log.history)


def test_a_grant_under_the_idempotency_key_of_a_timed_out_wait_is_detected():
    log = Log()
    log.queue(ANN, 1, key="k")
    log.leave(1, WaitEndReason.TIMEOUT)
    log.grant(ANN, 1, key="k")

    assert objections(keys.check, log.history)


@pytest.mark.parametrize("key", ["other", ""])
def test_the_idempotency_key_of_a_superseded_wait_must_replay_a_timeout(key: str):
    for is_late in (True, False):
        log = Log()
        log.queue(ANN, 1, key="k")
        log.do(acquire("ann", wait_ms=60_000, secret="s2"), Queued(1, 1), key=key)
        if is_late:
            log.do(ANN, Queued(1, 1), key="k")
        else:
            log.do(ANN, Replayed(TimedOut(9)), key="k")

        assert bool(objections(keys.check, log.history)) is is_late


@pytest.mark.parametrize("fencing", [(1,), (2,)])
def test_two_fencing_tokens_returned_under_one_idempotency_key_are_detected(
    fencing: tuple[int, ...],
):
    log = Log()
    log.told("ann", Result.GRANTED, key="k", fencing=(1,), tokens=("t",))
    log.told("ann", Result.GRANTED, key="k", fencing=fencing, tokens=("t",))

    assert bool(objections(keys.check, log.history)) is (fencing != (1,))


def test_a_spurious_idempotency_key_conflict_is_detected():
    log = Log()
    log.told("ann", Result.CONFLICT, key="k")

    assert objections(keys.check, log.history)


# Sessions


def test_a_lock_that_outlives_its_closed_session_is_detected():
    for is_released in (True, False):
        log = Log()
        log.open("one", 1)
        command = acquire("ann", session="one")
        log.grant(command, 1, session=1)
        log.end("one")
        if is_released:
            (step,) = log.history.effects.pop().steps
            log.release(command, 1, session=1)
            (ended,) = log.history.effects.pop().steps
            log.entry(Step(step.command, step.origin, step.outcome, ended.events))

        assert bool(objections(sessions.check, log.history)) is not is_released


def test_a_waiter_that_outlives_its_closed_session_is_detected():
    log = Log()
    log.open("one", 1)
    log.queue(acquire("ann", session="one"), 1)
    log.end("one")

    assert objections(sessions.check, log.history)


@pytest.mark.parametrize("after_ms", [900, 1_100])
def test_a_lock_that_outlives_its_expired_session_is_detected(after_ms: int):
    log = Log()
    log.open("one", 1, expires_at_ms=1_000)
    log.grant(acquire("ann", session="one"), 1, session=1)
    log.entry(after_ms=after_ms)

    assert bool(objections(sessions.check, log.history)) is (after_ms > 1_000)


# Lock groups


def test_a_partial_group_grant_and_a_response_that_contradicts_the_log_are_detected():
    both = acquire("ann", "r", "s")
    whole, part, other = Log(), Log(), Log()
    whole.grant(both, 1, 2)
    whole.told("ann", Result.GRANTED, "r", "s", fencing=(1, 2))
    part.grant(both, 1)
    other.grant(both, 1, 2)
    other.told("bob", Result.GRANTED, "r", "s", fencing=(1, 2))

    assert not objections(several.check, whole.history)
    assert objections(several.check, part.history)
    assert objections(several.check, other.history)


def test_a_waiter_granted_only_part_of_its_lock_group_is_detected():
    log = Log()
    log.queue(acquire("ann", "r", "s"), 1)
    log.claim(1, 1)

    assert objections(several.check, log.history)


def test_a_grant_reported_as_queued_and_a_decreasing_fencing_token_are_detected():
    silent, falling = Log(), Log()
    begun = Acquired(*silent.fields("r", "ann"), 1, 1_000)
    silent.do(ANN, Queued(1, 1), begun)
    falling.grant(ANN, 2)
    falling.grant(acquire("bob", "s"), 1)

    assert objections(several.check, silent.history)
    assert objections(several.check, falling.history)


# All checkers


def test_an_uneventful_log_passes_every_checker():
    log = Log()
    log.open("one", 1)
    log.grant(ANN, 1, key="k")
    log.queue(acquire("bob", session="one"), 2)
    log.release(ANN, 1, turns=(2,))
    log.claim(2, 2, session=1)
    log.release(BOB, 2)
    log.end("one")
    log.told("ann", Result.GRANTED, fencing=(1,), tokens=("s-ann",), mark=b"s-ann")

    checks = (modes, queue_order, claims, left_behind, keys, sessions, several)
    assert [objections(one.check, log.history) for one in checks] == [[]] * len(checks)


def test_planted_bugs_name_only_existing_checkers():
    assert {name for mutant in MUTANTS.values() for name in mutant.by} <= ALL.keys()
