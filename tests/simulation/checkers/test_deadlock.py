"""The deadlock checker finds missed deadlocks and false ones in small logs."""

from typing import Any

import pytest

from gorilla.domain.commands import Policy, SetPolicy
from gorilla.domain.events import WaitLink
from gorilla.domain.outcomes import Deadlock, Done, Queued
from gorilla.domain.versions import POLICY_LIMITS_LEVEL
from tests.support.sim.checkers.queues import deadlocks
from tests.support.sim.record.examples import objections
from tests.support.sim.record.lock_log import SHARED
from tests.support.sim.record.queue_examples import Log, acquire

COUNTED = 2


def crossed(*, slots: int = 1) -> Log:
    """Return a log in which ann holds r, bob holds s, and ann waits for s."""
    log = Log()
    log.grant(acquire("ann", "r", slots=slots), 1)
    log.grant(acquire("bob", "s", slots=slots), 2)
    log.queue(acquire("ann", "s", slots=slots, secret="s-again"), 3)
    return log


def refuse(log: Log, *links: WaitLink, **more: Any) -> None:
    log.do(acquire("bob", "r", secret="s-later", **more), Deadlock(links))


def circle(lock: str = "r", *, holds: bool = True) -> tuple[WaitLink, ...]:
    return WaitLink("bob", lock, "ann", holds=holds), WaitLink("ann", "s", "bob", holds=True)


def test_an_undetected_deadlock_is_detected():
    log = crossed()
    log.queue(acquire("bob", "r", secret="s-later"), 4)

    assert objections(deadlocks.check, log.history)


def test_a_refusal_that_reports_the_real_cycle_is_accepted():
    log = crossed()
    refuse(log, *circle())

    assert not objections(deadlocks.check, log.history)


@pytest.mark.parametrize(
    "links",
    [
        (WaitLink("bob", "r", "cay", holds=True), WaitLink("cay", "s", "bob", holds=True)),
        circle(holds=False),
        circle("q"),
        tuple(reversed(circle())),
    ],
)
def test_a_refusal_that_misreports_the_cycle_is_detected(links):
    log = crossed()
    refuse(log, *links)

    assert objections(deadlocks.check, log.history)


def test_a_wait_wrongly_refused_as_a_deadlock_is_detected():
    log = Log()
    log.grant(acquire("ann", "r"), 1)
    log.grant(acquire("bob", "s"), 2)
    refuse(log, *circle())

    assert objections(deadlocks.check, log.history)


@pytest.mark.parametrize("slots", [COUNTED, SHARED])
def test_a_cycle_through_a_lock_with_free_slots_must_not_be_refused_as_a_deadlock(slots: int):
    waited, refused = crossed(slots=slots), crossed(slots=slots)
    waited.queue(acquire("bob", "r", secret="s-later", slots=slots), 4)
    refuse(refused, *circle(), slots=slots)

    assert not objections(deadlocks.check, waited.history)
    assert objections(deadlocks.check, refused.history)


def test_a_deadlock_caused_only_by_a_policys_holder_limit_is_detected():
    log = Log()
    log.do(SetPolicy(Policy("", holders_max=1)), Done())
    log.grant(acquire("ann", "r", slots=SHARED), 1)
    log.grant(acquire("bob", "s", slots=SHARED), 2)
    log.queue(acquire("ann", "s", slots=SHARED, secret="s-again"), 3)
    log.queue(acquire("bob", "r", slots=SHARED, secret="s-later"), 4)

    assert objections(deadlocks.check, log.history)


def test_a_policy_change_that_leaves_a_deadlock_is_detected():
    log = crossed(slots=COUNTED)
    log.queue(acquire("bob", "r", secret="s-later", slots=COUNTED), 4)
    log.do(SetPolicy(Policy("", holders_max=1)), Done())

    assert objections(deadlocks.check, log.history)


def test_a_new_wait_is_accepted_when_a_policy_already_caused_the_deadlock():
    log = crossed(slots=COUNTED)
    log.cluster_version = POLICY_LIMITS_LEVEL - 1
    log.queue(acquire("bob", "r", secret="s-later", slots=COUNTED), 4)
    log.do(SetPolicy(Policy("", holders_max=1)), Done())
    log.queue(acquire("cay", "r", slots=COUNTED), 5, position=2)

    assert not objections(deadlocks.check, log.history)


def test_a_repeated_wait_is_accepted_when_a_policy_caused_the_deadlock():
    log, later = crossed(slots=COUNTED), acquire("bob", "r", secret="s-later", slots=COUNTED)
    log.cluster_version = POLICY_LIMITS_LEVEL - 1
    log.queue(later, 4)
    log.do(SetPolicy(Policy("", holders_max=1)), Done())
    log.do(later, Queued(4, 1))

    assert not objections(deadlocks.check, log.history)
