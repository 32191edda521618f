"""The checkers of lock modes, queue order and claims reject small logs that violate them."""

from typing import Any

import pytest

from gorilla.domain.events import Acquired, ForceReleasedEvent, WaitEndReason
from tests.support.sim.checkers.locks import modes
from tests.support.sim.checkers.queues import claims, queue_order
from tests.support.sim.record.examples import objections
from tests.support.sim.record.history import Result, Step
from tests.support.sim.record.lock_log import SHARED
from tests.support.sim.record.queue_examples import Log, acquire

COUNTED = 2
ANN, BOB, CAY = acquire("ann"), acquire("bob"), acquire("cay")


def sharing(holder: str, **more: Any):
    return acquire(holder, slots=SHARED, **more)


def counted(holder: str):
    return acquire(holder, slots=COUNTED)


# Modes


@pytest.mark.parametrize(
    "commands",
    [
        (ANN, BOB),
        (ANN, sharing("bob")),
        (sharing("ann"), BOB),
        (counted("ann"), counted("bob"), counted("cay")),
        (counted("ann"), BOB),
        (sharing("ann"), counted("bob")),
    ],
)
def test_holders_with_incompatible_modes_are_detected(commands):
    log = Log()
    for number, command in enumerate(commands, 1):
        log.grant(command, number)

    assert objections(modes.check, log.history)


def test_shared_holders_and_counted_holders_within_the_limit_are_accepted():
    log = Log()
    for number in range(1, 5):
        log.grant(sharing(f"owner-{number}"), number)
    for number in range(5, 7):
        log.grant(acquire(f"owner-{number}", "s", slots=COUNTED), number)
    log.release(acquire("owner-5", "s"), 5)
    log.grant(acquire("owner-7", "s", slots=COUNTED), 7)

    assert not objections(modes.check, log.history)


def test_a_release_of_a_lock_that_is_not_held_is_detected():
    log = Log()
    log.grant(ANN, 1)
    log.release(ANN, 1)
    log.release(ANN, 1)

    assert objections(modes.check, log.history)


@pytest.mark.parametrize(
    ("slots", "holds"),
    [(1, 2), (COUNTED, 3)],
)
def test_more_clients_relying_on_a_lock_than_its_limit_allows_are_detected(slots: int, holds: int):
    log = Log()
    for number in range(holds):
        log.hold(f"owner-{number}", number, 0.1 * number, 2.0, slots)

    assert objections(modes.check, log.history)


def test_shared_successive_and_repeated_holds_of_clients_are_accepted():
    log = Log()
    for number in range(3):
        log.hold(f"owner-{number}", number, 0.1 * number, 2.0, SHARED)
    log.hold("ann", 7, 2.0, 3.0)
    log.hold("ann", 7, 2.5, 3.5)
    log.hold("bob", 8, 3.5, 4.0)

    assert not objections(modes.check, log.history)


@pytest.mark.parametrize("is_forced", [True, False])
def test_an_overlap_with_a_hold_that_was_released_by_force_is_accepted(is_forced: bool):
    log = Log()
    log.grant(ANN, 1)
    log.hold("ann", 1, 0.001, 2.0)
    forced = ForceReleasedEvent(*log.fields("r", "ann"), 1, 0, "", "bob")
    log.entry(Step(None, "", None, (forced,) if is_forced else ()), after_ms=500)
    log.hold("bob", 2, 0.6, 2.0)

    assert bool(objections(modes.check, log.history)) is not is_forced


def test_a_lock_that_ends_while_its_client_relies_on_it_is_detected():
    for until in (0.0015, 0.5):
        log = Log()
        log.grant(ANN, 1)
        log.release(ANN, 1)
        log.hold("ann", 1, 0.001, until)

        assert bool(objections(modes.check, log.history)) is (until > 0.002)


# The order of queues


def test_a_waiter_that_overtakes_an_earlier_waiter_is_detected():
    log = Log()
    log.queue(ANN, 1)
    log.queue(BOB, 2, 2)
    log.claim(2, 1)

    assert objections(queue_order.check, log.history)


@pytest.mark.parametrize("newcomer", [CAY, sharing("cay"), counted("cay")])
def test_a_newcomer_that_overtakes_the_queue_is_detected(newcomer):
    log = Log()
    log.queue(ANN, 1)
    log.grant(newcomer, 1)

    assert objections(queue_order.check, log.history)


def test_a_shared_waiter_that_overtakes_an_exclusive_waiter_is_detected():
    log = Log()
    log.grant(sharing("dan"), 1)
    log.queue(ANN, 1)
    log.queue(sharing("bob"), 2, 2)
    log.claim(2, 2)

    assert objections(queue_order.check, log.history)


def test_a_counted_waiter_that_takes_an_earlier_waiters_slot_is_detected():
    log = Log()
    log.grant(counted("dan"), 1)
    log.queue(counted("ann"), 1)
    log.queue(counted("bob"), 2, 2)
    log.claim(2, 2)

    assert objections(queue_order.check, log.history)


def test_a_lock_group_that_overtakes_in_one_of_its_queues_is_detected():
    log = Log()
    log.queue(acquire("ann", "s"), 1)
    log.queue(acquire("bob", "r", "s"), 2)
    log.claim(2, 1, 2)

    assert objections(queue_order.check, log.history)


def test_shared_and_semaphore_waiters_that_all_fit_may_be_granted_in_any_order():
    log = Log()
    log.queue(sharing("ann"), 1)
    log.queue(sharing("bob"), 2, 2)
    log.queue(acquire("cay", "s", slots=COUNTED), 3)
    log.queue(acquire("dan", "s", slots=COUNTED), 4, 2)
    log.claim(2, 1)
    log.claim(1, 2)
    log.claim(4, 3)
    log.claim(3, 4)

    assert not objections(queue_order.check, log.history)


@pytest.mark.parametrize(("ticket", "position"), [(1, 2), (7, 1), (7, 3)])
def test_tickets_and_positions_out_of_order_are_detected(ticket: int, position: int):
    log = Log()
    log.queue(ANN, 5)
    log.queue(BOB, ticket, position)

    assert objections(queue_order.check, log.history)


# Claims


@pytest.mark.parametrize(
    "why", [WaitEndReason.HUNG_UP, WaitEndReason.TIMEOUT, WaitEndReason.SESSION_ENDED]
)
def test_a_grant_to_a_waiter_that_left_the_queue_is_detected(why: WaitEndReason):
    log = Log()
    log.queue(ANN, 1)
    log.leave(1, why)
    log.claim(1, 1)

    assert objections(claims.check, log.history)


def test_a_grant_to_a_waiter_that_presents_the_wrong_secret_is_detected():
    log = Log()
    log.queue(ANN, 1)
    log.claim(1, 1, secret="other")

    assert objections(claims.check, log.history)


def test_a_grant_in_a_log_entry_without_a_command_is_detected():
    log = Log()
    log.queue(ANN, 1)
    begun = Acquired(*log.fields("r", "ann"), 1, 1_000)
    log.entry(Step(None, "", None, (begun,)))

    assert objections(claims.check, log.history)


def test_a_waiter_still_queued_after_it_hung_up_is_detected():
    log = Log()
    log.queue(ANN, 1)
    log.leave(1)
    (step,) = log.history.effects[-1].steps
    log.history.effects.pop()
    log.entry(Step(step.command, step.origin, step.outcome, ()))

    assert objections(claims.check, log.history)


@pytest.mark.parametrize("result", [Result.DEFINITE, Result.NOT_NOW, Result.GRANTED])
def test_a_grant_to_a_client_that_received_a_refusal_is_detected(result: Result):
    log = Log()
    log.grant(ANN, 1)
    log.told("ann", result, mark=b"s-ann")

    assert bool(objections(claims.check, log.history)) is (result is not Result.GRANTED)
