"""Whatever the nodes do, a write that may have taken effect is never reported as failed.

The test catches each of these bugs when planted in ``gorilla.client.core.retry``: every refusal
counts as stored under the key, or those without a key do; a lost response does not count as
uncertain, nor does a 502, a proxy's 503, or a garbled success; a wait is shortened after an
uncertain attempt; an attempt or a backoff exceeds the deadline; a change without a key is retried;
``sent_s`` is late.
"""

import random
from typing import Any

from hypothesis import given, settings, strategies as st
from msgspec.structs import replace

from gorilla.client.calls import Call, cluster, locks
from gorilla.client.calls.call import decoder
from gorilla.client.core.ports import HttpResponse, NotSent, run_now
from gorilla.client.core.retry import (
    REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY,
    CallResult,
    EndpointSelector,
    send_with_retries,
)
from gorilla.client.errors import GorillaError, OutcomeUnknown, RequestRefused, Unavailable
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import AcquireBody
from gorilla.wire.problems import PROBLEMS, ProblemCode as Code
from tests.support.client.scripted import (
    Outcome,
    ScriptedIo,
    Step,
    lost,
    ok,
    page,
    problem,
    refused,
)
from tests.support.selection import examples
from tests.unit.client.test_retry import LOCK

COMMON: list[Outcome] = [
    ok(LOCK),
    ok(b'{"members": "garbled'),
    lost(),
    refused(),
    page(503),
    problem(Code.NO_QUORUM, retry_after=1),
    problem(Code.LOCK_HELD),
    problem(Code.OUTCOME_UNKNOWN),
    problem(Code.REQUEST_SUPERSEDED),
    problem(Code.QUOTA_EXCEEDED, retry_after=5, bound="idempotency_keys_max"),
]
RARE: list[Outcome] = [
    *(page(status) for status in (302, 404, 500, 502, 504)),
    problem("brand_new", 409),
    problem("brand_new", 503),
    problem(Code.QUOTA_EXCEEDED, retry_after=5),
    *map(problem, Code),
]
times = st.one_of(st.just(0.01), st.floats(0.0, 30.0))
steps = st.builds(Step, st.one_of(st.sampled_from(COMMON), st.sampled_from(RARE)), times)


def is_success(outcome: Outcome) -> bool:
    return isinstance(outcome, HttpResponse) and outcome.body == LOCK


def may_have_acted(outcome: Outcome) -> bool:
    """Return whether the API's contract allows that this attempt took effect."""
    if isinstance(outcome, NotSent):
        return False
    if not isinstance(outcome, HttpResponse):
        return True
    is_problem = outcome.headers.get("content-type") == "application/problem+json"
    if outcome.status == 503:
        return not is_problem
    return outcome.status >= 500 or (outcome.status == 200 and not is_success(outcome))


def make_call(kind: str, wait_s: float) -> Call[LockBody]:
    body = AcquireBody(owner="o", timeout=30, wait=wait_s)
    calls: dict[str, Call[Any]] = {
        "acquire": locks.acquire("a", body),
        "own key": locks.acquire("a", body, "mine"),
        "change": replace(cluster.transfer_leadership(None, {}), decode=decoder(LockBody)),
        "drain": replace(cluster.drain("n", {}, draining=True), decode=decoder(LockBody)),
        "read": locks.status("a", "t"),
    }
    return calls[kind]


def attempt_outcomes(script: list[Step], io: ScriptedIo) -> list[Outcome]:
    """Return each attempt's outcome: its scripted step, or a lost response if it timed out."""
    outcomes: list[Outcome] = []
    for number, attempt in enumerate(io.attempts):
        step = script[min(number, len(script) - 1)]
        outcomes.append(lost() if step.took_s > attempt.timeout_s else step.outcome)
    return outcomes


@settings(max_examples=examples(500))
@given(
    script=st.lists(steps, min_size=1, max_size=25),
    kind=st.sampled_from(["acquire", "own key", "change", "drain", "read"]),
    wait_s=st.sampled_from([0.0, 5.0, 40.0]),
    deadline_s=st.floats(0.05, 30.0),
    nodes=st.integers(1, 3),
    seed=st.integers(0, 1_000),
)
def test_reported_outcome_of_a_call_matches_its_attempts(
    script, kind, wait_s, deadline_s, nodes, seed
):
    io, call = ScriptedIo(script), make_call(kind, wait_s)
    endpoints = EndpointSelector(
        [f"http://n{number}" for number in range(nodes)], random.Random(seed)
    )
    started_s = io.now_s()
    result: CallResult[LockBody] | GorillaError
    try:
        result = run_now(send_with_retries(io, endpoints, call, deadline_s, 6.0))
    except GorillaError as error:
        result = error

    outcomes = attempt_outcomes(script, io)
    uncertain = [number for number, one in enumerate(outcomes) if may_have_acted(one)]

    asked_last = io.attempts[-1].call
    superseded = outcomes.count(problem(Code.REQUEST_SUPERSEDED))
    was_sent_before = bool(superseded) and asked_last.numbered is None  # for all the client knows
    is_uncertain = (bool(uncertain) or was_sent_before) and call.writes
    check_reported_outcome(result, asked_last, outcomes[-1], is_uncertain=is_uncertain)
    if isinstance(result, CallResult):
        assert result.sent_s == io.attempts[-1].at_s
    check_requests(io, uncertain, kind, wait_s, superseded)
    assert io.now_s() <= started_s + deadline_s + call.wait_s + 1e-6


def check_reported_outcome(
    result: CallResult[LockBody] | GorillaError,
    call: Call[LockBody],
    last: Outcome,
    *,
    is_uncertain: bool,
) -> None:
    if isinstance(result, CallResult):
        assert is_success(last)
    elif not is_uncertain:
        assert isinstance(result, RequestRefused | Unavailable)
    elif isinstance(result, RequestRefused):
        assert call.key is not None
        assert result.code in REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY
    else:
        assert isinstance(result, OutcomeUnknown)


def check_requests(
    io: ScriptedIo, uncertain: list[int], kind: str, wait_s: float, superseded: int
) -> None:
    sent = [attempt.sent for attempt in io.attempts]
    if uncertain:
        assert len(set(sent[uncertain[0] :])) == 1, "another request after one that may have acted"
    if kind != "acquire" or not wait_s:
        assert len({request[:-1] for request in sent}) == 1, "another request"
        assert len(set(sent)) <= 2 + superseded, "one key until it is superseded, or none"
    if kind == "own key":
        assert {attempt.call.key for attempt in io.attempts} == {"mine"}
    if kind == "change" and uncertain:
        assert uncertain == [len(sent) - 1], "asked again without a key"


def test_every_refusal_stored_under_an_idempotency_key_is_a_404_or_409():
    assert {PROBLEMS[code].status for code in REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY} == {404, 409}
