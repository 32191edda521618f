"""The checker of reserved queue places rejects small logs in which a place is lost."""

import pytest

from gorilla.domain.events import WaitEndReason
from tests.support.sim.checkers.queues import left_behind, places
from tests.support.sim.record.examples import objections
from tests.support.sim.record.history import QueueOperation, Result
from tests.support.sim.record.lock_log import SHARED
from tests.support.sim.record.queue_examples import Log, acquire

ANN, BOB = acquire("ann"), acquire("bob")
AGAIN = acquire("bob", secret="s-bob-2")


def queued(kept_ms: int = 0, kept_from: float = 0.002) -> Log:
    """Return a log in which Bob queues behind Ann with ticket 2 and has his place reserved."""
    log = Log()
    log.grant(ANN, 1)
    log.queue(BOB, 2)
    told: QueueOperation = log.told("bob", Result.NOT_NOW, mark=BOB.secret.encode())
    told.kept_ms, told.kept_from = kept_ms, kept_from
    return log


@pytest.mark.parametrize("why", [WaitEndReason.HUNG_UP])
def test_a_queue_position_dropped_by_its_node_before_its_reservation_ends_is_detected(
    why: WaitEndReason,
):
    log = queued(kept_ms=500)
    log.leave(2, why, after_ms=100)

    assert objections(places.check, log.history)


@pytest.mark.parametrize(
    "why", [WaitEndReason.HUNG_UP, WaitEndReason.TIMEOUT, WaitEndReason.SESSION_ENDED]
)
def test_a_queue_position_dropped_after_its_reservation_ends_is_accepted(why: WaitEndReason):
    log = queued(kept_ms=500)
    log.leave(2, why, after_ms=500)

    assert not objections(places.check, log.history)


@pytest.mark.parametrize("why", [WaitEndReason.TIMEOUT, WaitEndReason.UNCLAIMED])
@pytest.mark.parametrize("is_calm", [False, True])
def test_early_expiry_of_a_reserved_queue_position_is_a_violation_in_fault_free_runs(
    why: WaitEndReason, is_calm: bool
):
    log = queued(kept_ms=500)
    if is_calm:
        log.history.calm_from = 0.0
    log.leave(2, why, after_ms=100)

    assert bool(objections(places.check, log.history)) == is_calm


@pytest.mark.parametrize("why", [WaitEndReason.NODE_LOST, WaitEndReason.REFUSED])
def test_a_queue_place_lost_to_a_node_failure_or_a_refusal_is_accepted(why: WaitEndReason):
    log = queued(kept_ms=500)
    log.history.calm_from = 0.0
    log.leave(2, why, after_ms=100)

    assert not objections(places.check, log.history)


@pytest.mark.parametrize(
    ("asked", "is_lost"),
    [
        (AGAIN, True),
        (acquire("bob", "r", slots=SHARED, secret="s-bob-2"), False),
        (acquire("bob", "r", "q", secret="s-bob-2"), False),
    ],
)
def test_a_repeated_request_that_loses_its_queue_place_is_detected(asked, is_lost: bool):
    log = queued()
    log.queue(acquire("cay"), 3, 2)
    log.queue(asked, 4, 2, replaces=2)

    assert bool(objections(places.check, log.history)) == is_lost


def test_a_repeated_request_that_retains_its_queue_place_is_accepted():
    log = queued()
    log.queue(acquire("cay"), 3, 2)
    log.again(AGAIN, 2)
    log.leave(2)

    assert not objections(places.check, log.history)


@pytest.mark.parametrize(("kept_ms", "is_late"), [(0, True), (2_000, False), (200, True)])
def test_a_handover_may_be_delayed_while_the_next_waiters_place_is_reserved(
    kept_ms: int, is_late: bool
):
    log = queued()
    ask = log.history.asks[-1]
    ask.spec = type(ask.spec)(ask.spec.kind, ask.spec.locks, keep_ms=kept_ms)
    log.history.calm_from = 0.0
    log.release(ANN, 1, turns=(2,))
    for _ in range(3):
        log.entry(turns=(), after_ms=500)
    log.leave(2, after_ms=100)

    assert bool(objections(left_behind.check, log.history)) == is_late
