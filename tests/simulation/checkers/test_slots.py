"""The checkers of numbered requests, kept tokens and left groups reject small invalid logs."""

from dataclasses import replace

import msgspec
import pytest

from gorilla.domain.commands import ReleaseAll, Renew, RenewAndLeaveGroup, UndoGrant
from gorilla.domain.events import ReleasedEvent
from gorilla.domain.outcomes import LimitReached, NotFound, ReleasedAll, Renewed, Superseded
from gorilla.domain.versions import NUMBERED_REQUESTS_LEVEL
from gorilla.wire.idempotency import number_key
from tests.support.sim.checkers.locks import kept_tokens, keys, left_groups, modes, slots
from tests.support.sim.record.examples import objections
from tests.support.sim.record.history import Hold
from tests.support.sim.record.queue_examples import Log, acquire, make_lease

ANN = acquire("ann")
SLOT = "s" * 16
EXECUTED, SUPERSEDED, FULL = NotFound(), Superseded(), LimitReached("idempotency_keys_max")


@pytest.mark.parametrize(
    ("key", "number", "outcome", "is_wrong"),
    [
        ("b", 4, EXECUTED, True),
        ("b", 4, SUPERSEDED, False),
        ("b", 5, EXECUTED, True),
        ("b", 5, SUPERSEDED, False),
        ("a", 5, SUPERSEDED, True),
        ("b", 900, SUPERSEDED, True),
        ("b", 900, EXECUTED, False),
        ("b", 6, FULL, True),
    ],
)
def test_a_slot_must_supersede_exactly_the_numbers_that_are_not_new(key, number, outcome, is_wrong):
    log = Log()
    log.do(ANN, EXECUTED, key=number_key("a", SLOT, 5))
    log.do(ANN, outcome, key=number_key(key, SLOT, number))

    assert bool(objections(slots.check, log.history)) is is_wrong


@pytest.mark.parametrize(("checker", "number"), [(slots, 4), (keys, 5)])
@pytest.mark.parametrize("late_ms", [0, 1])
def test_a_request_may_be_executed_again_only_after_the_retention_time(checker, number, late_ms):
    log = Log()
    log.do(ANN, EXECUTED, key=number_key("a", SLOT, 5))
    after_ms = log.history.key_kept_ms + late_ms
    log.do(ANN, EXECUTED, key=number_key("a", SLOT, number), after_ms=after_ms)

    assert bool(objections(checker.check, log.history)) is (not late_ms)


@pytest.mark.parametrize("outcome", [EXECUTED, SUPERSEDED])
def test_numbers_must_not_count_before_the_cluster_has_slots(outcome):
    log = Log()
    log.do(ANN, EXECUTED, key=number_key("a", SLOT, 5))
    log.do(ANN, outcome, key=number_key("b", SLOT, 4))
    effects = log.history.effects
    effects[:] = [replace(one, cluster_version=NUMBERED_REQUESTS_LEVEL - 1) for one in effects]

    assert bool(objections(slots.check, log.history)) is (outcome is SUPERSEDED)


@pytest.mark.parametrize("key", ["", "k", number_key("k", SLOT, 1)])
def test_a_node_may_undo_only_a_grant_without_a_key(key):
    log = Log()
    log.grant(ANN, 1, key=key)
    released = ReleasedEvent(*log.fields("r", "ann"), 1, 0, 0)
    log.do(UndoGrant("r", ANN.secret), ReleasedAll((1,)), released)

    assert bool(objections(keys.check, log.history)) is bool(key)


@pytest.mark.parametrize("job", ["first", "second"])
def test_two_jobs_that_rely_on_one_hold_are_detected(job):
    log = Log()
    log.history.holds += [
        Hold("ann", "", "r", 1, 7, since=1.0, until=3.0, job="first"),
        Hold("ann", "", "r", 1, 7, since=2.0, until=4.0, job=job),
    ]

    assert bool(objections(modes.check, log.history)) is (job == "second")


@pytest.mark.parametrize("secret", [ANN.secret, "another"])
def test_a_replaced_token_that_was_to_be_kept_is_detected(secret):
    log = Log()
    log.grant(ANN, 1)
    lease = msgspec.structs.replace(make_lease(ANN, "r", 1), secret=secret)
    log.do(Renew("r", ANN.secret, ANN.secret, 1_000, None), Renewed(lease, 1_000))

    assert bool(objections(kept_tokens.check, log.history)) is (secret != ANN.secret)


@pytest.mark.parametrize("kind", [Renew, RenewAndLeaveGroup])
def test_the_release_of_a_lock_with_a_group_that_it_has_left_is_detected(kind):
    log = Log()
    log.grant(ANN, 1)
    log.do(kind("r", ANN.secret, "new", 1_000), Renewed(make_lease(ANN, "r", 1), 1_000))
    log.do(ReleaseAll("group"), ReleasedAll((1,)))

    assert bool(objections(left_groups.check, log.history)) is (kind is RenewAndLeaveGroup)
