"""The conversion of the services' refusals to API problems."""

import json

import msgspec
import pytest

from gorilla.api.http.responses import problem_response
from gorilla.api.problems import problem_for_error, refusal_problem
from gorilla.domain import limits
from gorilla.domain.access import Right
from gorilla.domain.events import WaitLink
from gorilla.domain.outcomes import (
    CoolingDown,
    Deadlock,
    Done,
    Held,
    HoldMismatch,
    InRestoreHoldOff,
    KeyConflict,
    LimitReached,
    MismatchKind,
    NotFound,
    NotHolder,
    PolicyRefused,
    PolicyRule,
    ReservedForWaiter,
    SessionNotFound,
    TimedOut,
    TtlTooShort,
)
from gorilla.domain.table import LockTable
from gorilla.service.errors import StorageUnavailableError
from gorilla.service.snapshots.archive import StoreOutcomeUnknownError
from gorilla.wire.problem_body import ProblemBody
from gorilla.wire.problems import ProblemCode as Code
from tests.support.api.access import grant, guarded_api

DEADLOCK = Deadlock((WaitLink("anna", "b", "bert", True), WaitLink("bert", "a", "anna", False)))

REFUSALS: list[tuple[msgspec.Struct, Code]] = [
    (Held("anna", 41, 1_700_000_000_000, 12_500), Code.LOCK_HELD),
    (Held("anna", 41, 1_700_000_000_000, 12_500, "a"), Code.LOCK_HELD),
    (ReservedForWaiter("a", "anna"), Code.LOCK_HELD),
    (NotFound(), Code.LOCK_NOT_FOUND),
    (NotHolder("anna"), Code.NOT_OWNER),
    (TtlTooShort(2_500), Code.TIMEOUT_TOO_SHORT),
    (LimitReached("locks_max"), Code.OVERLOADED),
    (LimitReached("fencing_token_max"), Code.OVERLOADED),
    (LimitReached("waiters_max"), Code.QUOTA_EXCEEDED),
    (LimitReached("idempotency_keys_max"), Code.QUOTA_EXCEEDED),
    (InRestoreHoldOff(2_500), Code.RECOVERING),
    (DEADLOCK, Code.DEADLOCK),
    *((HoldMismatch("a", why, 0), Code.MODE_CONFLICT) for why in MismatchKind),
    *((HoldMismatch("a", why, 7), Code.MODE_CONFLICT) for why in MismatchKind),
    (PolicyRefused("a/", PolicyRule.OWNERS), Code.FORBIDDEN),
    (PolicyRefused("a/", PolicyRule.HOLDERS, 3), Code.POLICY_REFUSED),
    (CoolingDown("a", 2_500), Code.COOLING_DOWN),
    (SessionNotFound(), Code.SESSION_NOT_FOUND),
    (KeyConflict(), Code.IDEMPOTENCY_CONFLICT),
    (TimedOut(2_500), Code.WAIT_TIMEOUT),
]


@pytest.mark.parametrize(("outcome", "code"), REFUSALS, ids=repr)
def test_every_refusal_maps_to_its_problem_code_and_a_valid_response_body(
    outcome: msgspec.Struct, code: Code
):
    problem = refusal_problem(outcome)
    answer = problem_response(problem, "id-1")

    assert problem.code is code
    body = msgspec.json.decode(answer.content, type=ProblemBody)
    assert json.loads(msgspec.json.encode(body)) == json.loads(answer.content)
    assert body.detail.endswith(".")
    retried = any(name == "Retry-After" for name, _ in answer.more_headers)
    assert retried == (answer.status in {429, 503})


def test_converting_a_non_refusal_to_a_problem_is_an_assertion_error():
    for outcome in (Done(), "text"):
        with pytest.raises(AssertionError):
            refusal_problem(outcome)


def test_a_deadlock_problem_describes_the_cycle():
    assert str(refusal_problem(DEADLOCK)) == (
        "Waiting would cause a deadlock: 'anna' waits for 'b', which 'bert' holds; 'bert' waits "
        "for 'a', which 'anna' queued for earlier. Release what you hold, then start again."
    )


def test_a_conflict_says_how_the_lock_is_held_and_the_remedy():
    shared = refusal_problem(HoldMismatch("a", MismatchKind.SLOTS, 0))
    counted = refusal_problem(HoldMismatch("a", MismatchKind.SLOTS, 7))

    assert "mode shared" in str(shared)
    assert "a limit of 7" in str(counted)
    assert "release it first" in str(refusal_problem(HoldMismatch("a", MismatchKind.UPGRADE, 0)))
    conflict = msgspec.to_builtins(counted.extra["conflict"])
    assert conflict == {"resource": "a", "why": "slots", "mode": "exclusive", "limit": 7}


def test_a_policy_refusal_names_the_rule_by_its_api_field():
    problem = refusal_problem(PolicyRefused("a/", PolicyRule.HOLDERS, limits.SLOTS_MAX))

    assert msgspec.to_builtins(problem.extra["policy"]) == {
        "prefix": "a/",
        "rule": "maxHolders",
        "allowed": limits.SLOTS_MAX,
    }


@pytest.mark.parametrize(
    ("error", "told"),
    [
        (StorageUnavailableError("it is down"), "Nothing was done: it is down."),
        (StorageUnavailableError("is it running?"), "Nothing was done: is it running?"),
        (
            StoreOutcomeUnknownError("is it?"),
            "The snapshot may or may not have been stored: is it?",
        ),
    ],
)
def test_a_database_error_detail_ends_with_one_punctuation_mark(error, told):
    assert str(problem_for_error(error, "id")) == told


async def test_exceeding_the_shared_holder_limit_names_slots_max():
    async with guarded_api() as api:
        replica = api.node.replica
        replica.table = LockTable(replica.table.freeze(), limits.Bounds(slots=2))
        await api.allow("ci", grant(Right.LOCK))
        for owner in ("ann", "bob"):
            await api.acquire("ci", "db", owner=owner, mode="shared")
        await api.acquire("ci", "alone", owner="ann")

        third = await api.acquire("ci", "db", owner="cay", mode="shared")
        writer = await api.acquire("ci", "db", owner="cay")
        reader = await api.acquire("ci", "alone", owner="cay", mode="shared")

    assert (third.status, third.json["code"], third.json["bound"]) == (
        409,
        "lock_held",
        "slots_max",
    )
    assert "limit slots_max is reached: 2 owners share 'db'" in third.json["detail"]
    assert [(x.json["code"], "bound" in x.json) for x in (writer, reader)] == [
        ("lock_held", False)
    ] * 2
