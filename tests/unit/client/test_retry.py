"""Retries of a call until its outcome is definite, with scripted nodes on virtual time."""

import random
from collections.abc import Sequence

import msgspec
import pytest

from gorilla.client import errors
from gorilla.client.calls import Call, cluster, groups, locks, sessions
from gorilla.client.calls.call import _forget_slots
from gorilla.client.core.ports import NotSent, run_now
from gorilla.client.core.retry import (
    INTERNAL_ERRORS_MAX,
    CallResult,
    EndpointSelector,
    send_with_retries,
)
from gorilla.client.errors import OutcomeUnknown, Unavailable
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import AcquireAllBody, AcquireBody
from gorilla.wire.problems import ProblemCode as Code
from tests.support.client.scripted import (
    AttemptRecord,
    ScriptedIo,
    Step,
    lost,
    ok,
    page,
    problem,
    refused,
)

A, B, C = "http://a:4000", "http://b:4000", "http://c:4000"
NODES = (A, B, C)


def send_call(
    io: ScriptedIo,
    call: Call[None] | None = None,
    nodes: tuple[str, ...] = NODES,
    deadline_s: float = 15.0,
    **options: bool,
) -> CallResult[None]:
    return run_now(
        send_with_retries(io, endpoints(*nodes), call or write(), deadline_s, 6.0, **options)
    )


def endpoints(*nodes: str) -> EndpointSelector:
    return EndpointSelector(nodes, random.Random(7))


def write() -> Call[None]:
    return locks.release("a", "secret")


def read() -> Call[None]:
    return Call(method="GET", path="/", decode=lambda _body: None)


def change() -> Call[None]:
    made = cluster.remove_member("n1", {})
    return Call(
        method=made.method,
        path=made.path,
        decode=lambda _body: None,
        writes=made.writes,
        repeatable=made.repeatable,
    )


def test_result_has_the_send_time_and_endpoint_of_the_successful_attempt():
    io = ScriptedIo([Step(refused(), 2.0), Step(ok(), 1.0)])

    answered = send_call(io)

    assert answered.sent_s == io.attempts[1].at_s == 1_002.0
    assert answered.endpoint == io.attempts[1].endpoint
    assert answered.replayed is False


def test_an_unreachable_node_is_skipped_without_a_pause():
    io = ScriptedIo([refused(), refused(), ok()])

    send_call(io)

    assert {attempt.endpoint for attempt in io.attempts} == set(NODES)
    assert io.pauses == []


def test_backoff_between_rounds_grows_and_has_jitter():
    io = ScriptedIo([refused()])

    with pytest.raises(Unavailable):
        send_call(io)

    assert len(set(io.pauses)) == len(io.pauses) > 10
    assert io.pauses[0] <= 0.05
    assert 0.5 < max(io.pauses) <= 1.0


def test_draining_node_is_skipped_without_waiting_for_its_retry_after():
    io = ScriptedIo([problem(Code.DRAINING, retry_after=5), ok()])

    send_call(io)

    assert len(io.attempts) == 2
    assert io.pauses == []


def test_retry_after_is_honoured_once_every_node_has_refused():
    io = ScriptedIo([problem(Code.NO_QUORUM, retry_after=2)] * 3 + [ok()])

    send_call(io)

    assert io.pauses == [2.0]


def test_retry_after_beyond_the_deadline_leaves_time_for_a_last_attempt():
    io = ScriptedIo([problem(Code.RECOVERING, retry_after=300), ok()])

    send_call(io, nodes=(A,))

    assert io.now_s() <= 1_015.0
    assert io.attempts[-1].timeout_s >= 0.5 - 1e-9


def test_call_that_no_node_serves_raises_unavailable_with_the_last_reason():
    io = ScriptedIo([refused(), problem(Code.NO_QUORUM, retry_after=1)])

    with pytest.raises(Unavailable) as caught:
        send_call(io)

    assert caught.value.code == Code.NO_QUORUM
    assert caught.value.attempts == len(io.attempts)
    assert caught.value.problem is not None
    assert "no_quorum" in str(caught.value)
    assert io.now_s() <= 1_015.0


@pytest.mark.parametrize("nodes", [(A,), NODES])
@pytest.mark.parametrize("took_s", [0.6, 2.0, 5.0])
def test_final_attempt_is_skipped_if_too_little_time_is_left_for_a_response(nodes, took_s):
    """A node without a quorum looks for a leader for a while before it responds."""
    io = ScriptedIo([Step(problem(Code.NO_QUORUM, retry_after=1), took_s)])

    with pytest.raises(Unavailable):
        send_call(io, nodes=nodes)

    assert len(io.attempts) >= 2


def test_the_final_attempt_avoids_a_node_that_was_slow_to_refuse():
    slow, quick = Step(problem(Code.NO_QUORUM), 6.0), Step(problem(Code.STARTING, retry_after=9))
    io = ScriptedIo([slow, quick, ok()])

    assert send_call(io, nodes=(A, B)).endpoint == io.attempts[1].endpoint


def test_lost_response_is_retried_with_the_same_key_and_body():
    io = ScriptedIo([lost(), lost(), ok(idempotency_replayed="true")])
    call = locks.extend("a", "secret", 30)
    call = Call(method="PUT", path=call.path, body=call.body, key=call.key, writes=True,
                decode=lambda _body: None)  # fmt: skip

    answered = send_call(io, call)

    assert answered.replayed
    assert len({attempt.sent for attempt in io.attempts}) == 1
    assert io.attempts[0].call.key


@pytest.mark.parametrize(
    "uncertain",
    [
        lost(),
        problem(Code.OUTCOME_UNKNOWN),
        problem(Code.INTERNAL),
        problem("brand_new", 507),
        page(500),
        page(502),
        page(503, retry_after="1"),
        page(504),
        ok(b"<html>"),
    ],
    ids=["lost", "504", "internal", "507", "500", "502", "503 of a proxy", "504 of one", "garbage"],
)
def test_write_stays_outcome_unknown_after_an_uncertain_attempt(uncertain):
    io = ScriptedIo([uncertain, problem(Code.NO_QUORUM, retry_after=1)])

    with pytest.raises(OutcomeUnknown) as caught:
        send_call(io)

    assert caught.value.attempts == len(io.attempts) > 3


def test_read_without_any_response_raises_unavailable():
    with pytest.raises(Unavailable):
        send_call(ScriptedIo([lost()]), read())


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        (Code.LOCK_HELD, errors.LockHeld),
        (Code.LOCK_NOT_FOUND, errors.LockNotFound),
        (Code.WAIT_TIMEOUT, errors.WaitTimeout),
        (Code.DEADLOCK, errors.Deadlock),
        (Code.IDEMPOTENCY_CONFLICT, errors.IdempotencyConflict),
    ],
)
def test_refusal_stored_under_the_idempotency_key_is_definite_after_a_lost_response(code, kind):
    with pytest.raises(kind):
        send_call(ScriptedIo([lost(), problem(code)]))


@pytest.mark.parametrize(
    "refusal",
    [
        problem(Code.FORBIDDEN),
        problem(Code.INVALID_REQUEST),
        problem(Code.BODY_TOO_LARGE),
        problem(Code.QUOTA_EXCEEDED, retry_after=60),
        problem("brand_new", 409),
    ],
)
def test_refusal_not_stored_under_the_idempotency_key_leaves_a_lost_attempt_unknown(refusal):
    io = ScriptedIo([lost(), refusal])

    with pytest.raises(OutcomeUnknown) as caught:
        send_call(io)

    assert caught.value.refusal is not None
    assert len(io.attempts) == 2


def test_policy_refusal_is_definite_after_a_lost_response():
    refusal = problem(Code.FORBIDDEN, policy={"prefix": "a", "rule": "owners"})

    with pytest.raises(errors.Forbidden) as caught:
        send_call(ScriptedIo([lost(), refusal]))

    assert caught.value.policy is not None


def test_membership_change_is_not_retried_after_an_attempt_with_an_unknown_outcome():
    io = ScriptedIo([refused(), problem(Code.STARTING), lost(), ok()])

    with pytest.raises(OutcomeUnknown):
        send_call(io, change())

    assert len(io.attempts) == 3


def test_drain_and_dry_run_are_retryable_but_add_and_remove_are_not():
    assert cluster.drain("n1", {}, draining=True).repeatable
    assert cluster.remove_member("n1", {"dry_run": True}).repeatable
    assert not cluster.remove_member("n1", {}).repeatable
    assert not cluster.add_member("n4", "h:1", "h:2", None, {}).repeatable


def test_rate_limited_call_is_retried_after_retry_after():
    io = ScriptedIo([problem(Code.RATE_LIMITED, retry_after=3), ok()])

    send_call(io)

    assert io.pauses == [3.0]


def test_quota_with_a_retry_after_beyond_the_deadline_is_raised_at_once():
    io = ScriptedIo([problem(Code.QUOTA_EXCEEDED, retry_after=60, bound="sessions_max")])

    with pytest.raises(errors.QuotaExceeded) as caught:
        send_call(io)

    assert caught.value.bound == "sessions_max"
    assert len(io.attempts) == 1


def test_quota_that_stays_full_until_the_deadline_raises_quota_exceeded():
    with pytest.raises(errors.QuotaExceeded):
        send_call(ScriptedIo([problem(Code.QUOTA_EXCEEDED, retry_after=5)]))


@pytest.mark.parametrize(
    ("call", "kind"), [(write(), OutcomeUnknown), (read(), errors.ServerError)]
)
def test_internal_errors_are_retried_only_a_few_times(call, kind):
    io = ScriptedIo([problem(Code.INTERNAL)])

    with pytest.raises(kind):
        send_call(io, call)

    assert len(io.attempts) == INTERNAL_ERRORS_MAX


def test_archive_unavailable_is_raised_after_one_round_of_all_nodes():
    io = ScriptedIo([problem(Code.ARCHIVE_UNAVAILABLE, retry_after=1)])

    with pytest.raises(Unavailable) as caught:
        send_call(io, read())

    assert caught.value.code == Code.ARCHIVE_UNAVAILABLE
    assert len(io.attempts) == len(NODES)


def test_call_for_a_specific_node_is_sent_there_only_once():
    io = ScriptedIo([problem(Code.STARTING, retry_after=1)])

    with pytest.raises(Unavailable):
        send_call(io, read(), nodes=(B,), once=True)

    assert [attempt.endpoint for attempt in io.attempts] == [B]


def test_responding_node_moves_to_the_front_and_failed_node_to_the_end():
    nodes = endpoints(*NODES)
    first, second, third = nodes.order()
    nodes.mark_good(third)
    assert nodes.order() == [third, first, second]

    nodes.failed(third)
    assert nodes.order() == [first, second, third]
    nodes.failed(first)
    assert nodes.order() == [second, third, first]
    nodes.mark_good("http://another:1")
    assert sorted(nodes.order()) == sorted(NODES)


def test_failed_node_is_avoided_while_another_node_serves():
    io = ScriptedIo([lost(), ok(), ok()])
    nodes = endpoints(A, B)

    for _ in range(3):
        run_now(send_with_retries(io, nodes, write(), 15.0, 6.0))
        io.pass_time(60.0)

    first, *others = [attempt.endpoint for attempt in io.attempts]
    assert first not in others


def test_many_clients_begin_at_different_nodes():
    first = {EndpointSelector(NODES, random.Random(seed)).order()[0] for seed in range(20)}

    assert first == set(NODES)


KEY_TABLE_FULL = problem(Code.QUOTA_EXCEEDED, retry_after=5, bound="idempotency_keys_max")


def test_writes_omit_the_idempotency_key_for_a_while_when_the_key_table_is_full(caplog):
    _forget_slots()  # those of other tests would each be tried once
    io = ScriptedIo([KEY_TABLE_FULL, ok()])
    nodes = endpoints(A)

    run_now(send_with_retries(io, nodes, write(), 15.0, 6.0))
    run_now(send_with_retries(io, nodes, write(), 15.0, 6.0))
    io.pass_time(30.0)
    run_now(send_with_retries(io, nodes, write(), 15.0, 6.0))

    assert [attempt.call.key is not None for attempt in io.attempts] == [True, False, False, True]
    assert sum(io.pauses) < 0.1
    assert caplog.messages == [
        "the cluster has no room for idempotency keys (idempotency_keys_max): writes are sent "
        "without them"
    ]


def test_after_a_lost_response_without_an_idempotency_key_only_success_is_definite():
    with pytest.raises(OutcomeUnknown):
        send_call(ScriptedIo([KEY_TABLE_FULL, lost(), problem(Code.LOCK_NOT_FOUND)]))

    assert send_call(ScriptedIo([KEY_TABLE_FULL, lost(), ok()])).value is None


def test_non_idempotent_call_is_not_retried_without_its_idempotency_key():
    for call in (locks.force_release("a", "why"), sessions.open("o", 3)):
        io = ScriptedIo([KEY_TABLE_FULL, lost(), ok()])
        with pytest.raises(OutcomeUnknown):
            send_call(io, call)
        assert len(io.attempts) == 2


@pytest.mark.parametrize(
    ("script", "call"),
    [
        ([lost(), KEY_TABLE_FULL], write()),
        ([KEY_TABLE_FULL], locks.release("a", "secret", key="mine")),
    ],
    ids=["after an uncertain attempt", "a key of the caller's own"],
)
def test_idempotency_key_is_kept_after_a_lost_response_or_if_the_caller_chose_it(script, call):
    io = ScriptedIo(script)

    with pytest.raises((OutcomeUnknown, errors.QuotaExceeded)):
        send_call(io, call)

    assert {attempt.call.key for attempt in io.attempts} == {call.key}


def test_unknown_problem_code_keeps_its_code_and_detail():
    io = ScriptedIo([problem("brand_new", 409, something={"new": 1})])

    with pytest.raises(errors.Conflict) as caught:
        send_call(io)

    assert caught.value.code == "brand_new"
    assert str(caught.value) == "about brand_new"
    assert caught.value.request_id == "r-1"
    assert caught.value.problem is None


def test_unknown_response_fields_are_ignored():
    body = b'{"locks": [], "cursor": null, "brandNew": {"a": 1}}'

    answered = run_now(
        send_with_retries(ScriptedIo([ok(body)]), endpoints(A), locks.list_page(), 15.0)
    )

    assert answered.value.locks == ()


DENIED = problem(Code.UNAUTHENTICATED)


@pytest.mark.parametrize("nodes", [NODES, (A,)], ids=["nodes", "a load balancer"])
def test_401_from_one_node_is_retried_at_other_nodes(nodes):
    io, known = ScriptedIo([DENIED, DENIED, ok()]), endpoints(*nodes)

    answered = run_now(send_with_retries(io, known, write(), 15.0))

    assert {attempt.endpoint for attempt in io.attempts} == set(nodes)
    assert known.order()[0] == answered.endpoint
    assert io.attempts[1].call.headers["Connection"] == "close"
    assert [one.call.headers["Gorilla-Denials"] for one in io.attempts[1:]] == ["1", "2"]


@pytest.mark.parametrize(
    ("steps", "options", "attempts"),
    [
        ([DENIED], {}, 3),
        ([DENIED], {"nodes": (A,)}, 3),
        ([DENIED], {"nodes": (*NODES, "http://d:4000", "http://e:4000")}, 5),
        ([DENIED], {"nodes": (A,), "once": True}, 1),
        ([DENIED, refused(), refused()] * 3, {}, 7),
        ([DENIED, Step(refused(), 5.9)], {"deadline_s": 6.0, "call": read()}, 3),
    ],
)
def test_repeated_401_is_raised_after_a_few_attempts(steps, options, attempts):
    io = ScriptedIo(steps)

    with pytest.raises(errors.Unauthenticated):
        send_call(io, **options)

    assert len(io.attempts) == attempts


def test_401_after_a_lost_response_leaves_the_outcome_unknown():
    with pytest.raises(OutcomeUnknown):
        send_call(ScriptedIo([lost(), DENIED]))


@pytest.mark.parametrize("status", [301, 400, 404, 405, 418])
def test_foreign_server_at_every_endpoint_raises_unexpected_answer(status):
    io = ScriptedIo([page(status)])

    with pytest.raises(errors.UnexpectedAnswer, match="does not come from Gorilla") as caught:
        send_call(io)

    assert caught.value.status == status
    assert len(io.attempts) == len(NODES)


@pytest.mark.parametrize("call", [write(), read()])
def test_foreign_server_at_one_endpoint_is_skipped(call):
    io = ScriptedIo([page(404), ok()])

    assert send_call(io, call).endpoint == io.attempts[1].endpoint


def test_refusal_after_a_foreign_response_is_definite():
    with pytest.raises(errors.LockNotFound):
        send_call(ScriptedIo([page(404), problem(Code.LOCK_NOT_FOUND)]))


def test_foreign_response_during_an_outage_raises_unavailable():
    with pytest.raises(Unavailable):
        send_call(ScriptedIo([page(404), refused()]))


def test_foreign_response_after_a_lost_response_leaves_the_outcome_unknown():
    with pytest.raises(OutcomeUnknown) as caught:
        send_call(ScriptedIo([lost(), page(404)]))

    assert caught.value.refusal is not None


LOCK = (
    b'{"id":7,"owner":"o","resource":"a","token":"t","timeout":30,"metadata":[],"createdAt":'
    b'"2025-05-04T10:11:12","updatedAt":"2025-05-04T10:11:12","expireAt":"2025-05-04T10:11:42",'
    b'"fencingToken":7}'
)
DEADLINE_S, ATTEMPT_S = 15.0, 6.0


TWO_NODES = (A, B)


def acquire_with_wait(
    io: ScriptedIo, wait_s: float, key: str | None = None, urls: Sequence[str] = TWO_NODES
) -> CallResult[LockBody]:
    call = locks.acquire("a", AcquireBody(owner="o", timeout=30, wait=wait_s), key)
    nodes = EndpointSelector(urls, random.Random(7))
    return run_now(send_with_retries(io, nodes, call, DEADLINE_S, ATTEMPT_S))


def sent_wait_s(attempt: AttemptRecord) -> float:
    return msgspec.json.decode(attempt.call.body)["wait"]


def test_wait_is_added_to_the_attempt_timeout():
    io = ScriptedIo([Step(ok(LOCK), 119.0)])

    assert acquire_with_wait(io, 120.0).value.fencing_token == 7

    assert io.attempts[0].timeout_s == 126.0


def test_refused_wait_is_resent_with_the_remaining_time_under_a_new_key():
    io = ScriptedIo([Step(problem(Code.DRAINING), 45.0), ok(LOCK)])

    acquire_with_wait(io, 120.0)

    first, second = io.attempts
    assert (sent_wait_s(first), sent_wait_s(second)) == (120.0, 75.0)
    assert first.call.key != second.call.key
    assert second.timeout_s == 81.0


def test_wait_continues_behind_a_load_balancer_when_its_node_drains_late():
    io = ScriptedIo([Step(problem(Code.DRAINING), 25.0), ok(LOCK)])

    assert acquire_with_wait(io, 30.0, urls=["http://balancer"]).value.fencing_token == 7


def test_wait_with_an_unknown_outcome_is_retried_unchanged():
    io = ScriptedIo([Step(lost(), 45.0), problem(Code.STARTING), ok(LOCK)])

    acquire_with_wait(io, 120.0)

    assert len({attempt.sent for attempt in io.attempts}) == 1
    assert io.attempts[1].timeout_s == 135.0 - 45.0, "it may wait there for all of it once more"


def test_wait_is_not_shortened_on_retry_if_the_caller_chose_the_idempotency_key():
    io = ScriptedIo([Step(problem(Code.DRAINING), 45.0), ok(LOCK)])

    acquire_with_wait(io, 120.0, key="mine")

    assert [attempt.call.key for attempt in io.attempts] == ["mine", "mine"]
    assert [sent_wait_s(attempt) for attempt in io.attempts] == [120.0, 120.0]


def test_wait_that_elapses_before_any_node_accepts_it_raises_wait_timeout():
    io = ScriptedIo([refused()] * 40 + [problem(Code.WAIT_TIMEOUT, waited=0.001)])

    with pytest.raises(errors.WaitTimeout):
        acquire_with_wait(io, 0.5)

    assert sent_wait_s(io.attempts[-1]) == 0.001


def test_retried_wait_ends_at_its_deadline():
    io = ScriptedIo([Step(lost(), 25.0), Step(ok(LOCK), 1_000.0)])

    with pytest.raises(OutcomeUnknown):
        acquire_with_wait(io, 30.0)

    assert io.now_s() == pytest.approx(1_000.0 + 30.0 + DEADLINE_S, abs=0.51)


def test_group_wait_can_be_shortened_under_a_new_key():
    body = AcquireAllBody(resources=("a", "b"), owner="o", timeout=30, wait=60)

    call = groups.acquire(body)
    shorter = call.shortened(20.0)

    assert call.wait_s == 60.0
    assert shorter.wait_s == 20.0
    assert shorter.key != call.key
    assert msgspec.json.decode(shorter.body or b"")["resources"] == ["a", "b"]


def test_acquire_without_a_wait_omits_the_wait_field():
    call = locks.acquire("a", AcquireBody(owner="o", timeout=30, wait=0))

    assert call.wait_s == 0
    assert msgspec.json.decode(call.body or b"") == {"owner": "o", "timeout": 30}


def test_wait_superseded_by_its_own_delayed_attempt_is_retried():
    replaced = problem(Code.WAIT_REPLACED)
    io = ScriptedIo([lost(), replaced, ok(LOCK)])

    assert acquire_with_wait(io, 10.0).value.fencing_token == 7

    assert len({attempt.call.key for attempt in io.attempts}) == 1


def test_wait_superseded_by_another_caller_raises_wait_replaced():
    replaced = problem(Code.WAIT_REPLACED)

    with pytest.raises(errors.WaitReplaced):
        acquire_with_wait(ScriptedIo([replaced]), 10.0)
    # Only one attempt was abandoned, so it can explain only one of the two replacements.
    with pytest.raises(OutcomeUnknown):
        acquire_with_wait(ScriptedIo([lost(), replaced, replaced]), 10.0)


def test_a_timeout_of_the_last_attempt_does_not_hide_the_earlier_error():
    io = ScriptedIo([NotSent("its certificate was rejected"), Step(ok(), took_s=5.0)])

    with pytest.raises(Unavailable, match="its certificate was rejected, then no response in time"):
        send_call(io, read(), (A,), deadline_s=1.0)
