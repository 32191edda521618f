"""The policy checker rejects small logs that violate a policy, and accepts the others."""

from typing import Any

import pytest

from gorilla.domain.commands import (
    DropPolicy,
    ForceReleaseOne,
    LiftGap,
    Policy,
    ReleaseAfterFailure,
    Renew,
    SetPolicy,
)
from gorilla.domain.events import Event, Extended, ForceReleasedEvent, GapLifted, ReleasedEvent
from gorilla.domain.outcomes import (
    CoolingDown,
    Done,
    ForceReleased,
    Held,
    LimitReached,
    Released,
    Renewed,
    Replayed,
)
from tests.support.sim.checkers.locks import forcing, policies
from tests.support.sim.checkers.queues import left_behind
from tests.support.sim.record.examples import objections
from tests.support.sim.record.queue_examples import TTL_MS, Log, acquire, make_lease

ANN, BOB = acquire("ann"), acquire("bob")
COUNTED = 2


def ruled(prefix: str = "r", **rules: Any) -> Log:
    """Return a log that begins with a policy."""
    log = Log()
    log.do(SetPolicy(Policy(prefix, **rules)), Done())
    return log


def extend(log: Log, ttl_ms: int, **more: Any) -> None:
    """Extend ann's lease."""
    event = Extended(*log.fields("r", "ann"), 1, ttl_ms)
    log.do(
        Renew("r", "s-ann", "t", ttl_ms), Renewed(make_lease(ANN, "r", 1), ttl_ms), event, **more
    )


@pytest.mark.parametrize(
    "rules",
    [
        {"ttl_ms_max": TTL_MS - 1},
        {"lifetime_ms_max": TTL_MS - 1},
        {"owners": ("bob", "anna*", "an")},
    ],
)
def test_a_grant_that_a_policy_does_not_allow_is_detected(rules):
    log = ruled(**rules)
    log.grant(ANN, 1)

    assert objections(policies.check, log.history)


@pytest.mark.parametrize(
    "rules",
    [{"ttl_ms_max": TTL_MS}, {"lifetime_ms_max": TTL_MS}, {"owners": ("bob", "an*")}, {}],
)
def test_a_grant_that_a_policy_allows_is_accepted(rules):
    log = ruled(**rules)
    log.grant(ANN, 1)

    assert not objections(policies.check, log.history)


@pytest.mark.parametrize(("most", "is_found"), [(1, True), (2, False)])
def test_more_holders_than_a_policy_allows_are_detected(most: int, *, is_found: bool):
    log = ruled(holders_max=most)
    for number in (1, 2):
        log.grant(acquire(f"owner-{number}", slots=COUNTED), number)

    assert bool(objections(policies.check, log.history)) is is_found


@pytest.mark.parametrize(("after_ms", "is_found"), [(298, True), (299, False)])
def test_a_grant_within_the_minimum_gap_after_the_previous_grant_is_detected(
    after_ms: int, *, is_found: bool
):
    log = ruled(gap_ms=300)
    log.grant(ANN, 1)
    log.release(ANN, 1)
    log.grant(BOB, 2, after_ms=after_ms)

    assert bool(objections(policies.check, log.history)) is is_found


CHANGES = {
    "dropped": (DropPolicy("r"), True),
    "shorter": (SetPolicy(Policy("r", gap_ms=1)), True),
    "longer": (SetPolicy(Policy("r", gap_ms=900)), False),
    "lifted": (LiftGap("r", "eve", "why"), True),
    "failed": (ReleaseAfterFailure("r", "s"), False),
}


def after_a_change(what: str) -> tuple[Log, bool]:
    """Return a log with a 300 ms gap, a grant and a change, and whether the gap is then over."""
    log, (command, is_over) = ruled(gap_ms=300), CHANGES[what]
    log.grant(ANN, 1)
    events: list[Event] = []
    if isinstance(command, LiftGap):
        events.append(GapLifted(*log.fields("r", "eve"), 2, "why"))
    if isinstance(command, ReleaseAfterFailure):
        log.do(command, Released(1), ReleasedEvent(*log.fields("r", "ann"), 1))
    else:
        log.do(command, Done(), *events)
        log.release(ANN, 1)
    return log, is_over


@pytest.mark.parametrize("what", CHANGES)
def test_the_minimum_gap_between_grants_follows_the_current_policy_unless_lifted(what: str):
    granted, is_over = after_a_change(what)
    granted.grant(BOB, 3)
    refused, _ = after_a_change(what)
    refused.do(BOB, CoolingDown("r", 10_000))

    assert bool(objections(policies.check, granted.history)) is not is_over
    assert objections(policies.check, refused.history)


@pytest.mark.parametrize("gap_ms", [300, -300])
def test_failed_job_waives_the_minimum_gap_between_grants_only_if_the_policy_says_so(gap_ms: int):
    log = ruled(gap_ms=gap_ms)
    log.grant(ANN, 1)
    log.do(ReleaseAfterFailure("r", "s"), Released(1), ReleasedEvent(*log.fields("r", "ann"), 1))
    log.grant(BOB, 2)

    assert bool(objections(policies.check, log.history)) is (gap_ms > 0)


@pytest.mark.parametrize(
    ("ended", "outcome", "is_found"),
    [
        ((1,), ForceReleased(("ann",), (1,)), False),
        ((2,), ForceReleased(("bob",), (2,)), True),
        ((1, 2), ForceReleased(("ann", "bob"), (1, 2)), True),
        ((), Held("bob", 2, 0, 0), True),
        ((), ForceReleased((), ()), True),
    ],
)
def test_a_forced_release_must_end_exactly_the_targeted_hold(ended, outcome, *, is_found: bool):
    log = Log()
    for number, holder in enumerate(("ann", "bob"), 1):
        log.grant(acquire(holder, slots=0), number)
    events = [ForceReleasedEvent(*log.fields("r", "x"), number, 0, "why", "") for number in ended]
    log.do(ForceReleaseOne("r", 1, "why"), outcome, *events)

    assert bool(objections(forcing.check, log.history)) is is_found


@pytest.mark.parametrize(
    ("rules", "ttl_ms", "is_found"),
    [
        ({"lifetime_ms_max": 1_500}, 1_000, False),
        ({"lifetime_ms_max": 1_500}, 1_001, True),
        ({"ttl_ms_max": 700}, 700, False),
        ({"ttl_ms_max": 700}, 701, True),
        ({"lifetime_ms_max": 100}, 500, False),  # as long as it would have lasted anyway
        ({"lifetime_ms_max": 1_500}, 0, True),
        ({"ttl_ms_max": 700}, 0, False),
    ],
)
def test_an_extension_beyond_what_a_policy_allows_is_detected(rules, ttl_ms, *, is_found: bool):
    log = Log()
    log.grant(ANN, 1)
    log.do(SetPolicy(Policy("r", **rules)), Done())
    extend(log, ttl_ms, after_ms=499)

    assert bool(objections(policies.check, log.history)) is is_found


@pytest.mark.parametrize(("after_ms", "is_found"), [(TTL_MS, False), (TTL_MS + 1, True)])
def test_a_lock_held_past_its_expiry_is_detected(after_ms: int, *, is_found: bool):
    log = Log()
    log.grant(ANN, 1)
    log.entry(after_ms=after_ms)

    assert bool(objections(policies.check, log.history)) is is_found


def test_a_wait_longer_than_the_policy_allows_is_detected():
    for allowed_ms in (4_999, 5_000):
        log = Log()
        log.grant(ANN, 1)
        log.do(SetPolicy(Policy("", wait_ms_max=allowed_ms)), Done())
        log.queue(BOB, 1)

        assert bool(objections(policies.check, log.history)) is (allowed_ms < 5_000)


def test_only_the_policy_with_the_longest_prefix_applies_until_it_is_dropped():
    log = ruled("", owners=("bob",))
    log.do(SetPolicy(Policy("r")), Done())
    log.do(SetPolicy(Policy("rr", owners=("bob",))), Done())
    log.grant(ANN, 1)

    assert not objections(policies.check, log.history)

    log.do(DropPolicy("r"), Done())
    log.grant(acquire("cay", slots=0), 2)

    assert objections(policies.check, log.history)


@pytest.mark.parametrize("outcome", [LimitReached("policies_max"), Replayed(Done())])
def test_a_refused_or_replayed_set_policy_command_has_no_effect(outcome):
    log = Log()
    log.do(SetPolicy(Policy("r", owners=("bob",))), outcome)
    log.grant(ANN, 1)

    assert not objections(policies.check, log.history)


@pytest.mark.parametrize("rules", [{"gap_ms": 5_000}, {"holders_max": 1}, {}])
def test_a_waiter_left_queued_despite_a_free_slot_is_detected_unless_a_policy_blocks_it(rules):
    log = ruled(**rules)
    log.grant(acquire("ann", slots=COUNTED), 1)
    log.queue(acquire("bob", slots=COUNTED), 1)

    assert bool(objections(left_behind.check, log.history)) is not bool(rules)


def test_an_extension_of_a_lock_that_is_not_held_is_detected():
    log = ruled()
    extend(log, TTL_MS)

    assert objections(policies.check, log.history)
