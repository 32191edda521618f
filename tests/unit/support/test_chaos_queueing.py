"""The judge of the queueing clients in the fault tests detects each kind of violation."""

import math

import pytest

from tests.support.chaos.judge import judge
from tests.support.chaos.queue_judge import figures, grants, judge_queues
from tests.support.chaos.queueing import Call, find_leftovers
from tests.support.chaos.workload import BALANCED

HEALED_AT = 20.0


def queued(owner: str, fencing: int = 0, *, sent: float = 0.0, told: float = 1.0, **more) -> Call:
    """Build a call for ``db``; ``seen`` is when it was observed in the queue, if ever."""
    seen = more.pop("seen", None)
    resources = more.pop("resources", ("db",))
    call = Call(
        owner=owner,
        resources=resources,
        node=more.pop("node", BALANCED),
        sent_at=sent,
        wait_s=5.0,
        timeout_s=4.0,
        asked=more.pop("asked", 1),
        status=200 if fencing else 409,
        answered_at=told,
        fencing=(fencing,) * len(resources) if fencing else (),
        certain_until=more.pop("until", told) if fencing else -math.inf,
        **more,
    )
    if seen is not None:
        call.queued_at = dict.fromkeys(resources, seen)
    return call


def found(*calls: Call) -> str:
    violations, _ = judge([], grants(calls))
    return "\n".join([*violations, *judge_queues(calls, HEALED_AT)])


def test_callers_served_in_order_cause_no_violation():
    anna = queued("anna", 1, told=1.0, until=2.0)
    bert = queued("bert", 2, sent=0.5, told=2.1, until=3.0, seen=1.0)
    carl = queued("carl", 3, sent=1.5, told=3.1, until=4.0, seen=2.0)

    assert found(anna, bert, carl, queued("dora", told=6.0)) == ""
    assert figures([anna, bert, carl])["pairs in order"] == 1


# -- overlapping holders


def test_two_queued_callers_relying_on_one_lock_at_once_are_reported():
    anna, bert = queued("anna", 1, told=1.0, until=3.0), queued("bert", 2, told=2.0, until=4.0)

    assert "two certain holders" in found(anna, bert)


def test_shared_holds_may_overlap_each_other_but_not_an_exclusive_hold():
    anna = queued("anna", 1, told=1.0, until=5.0, is_shared=True)
    bert = queued("bert", 2, told=2.0, until=5.0, is_shared=True)
    carl = queued("carl", 3, told=3.0, until=5.0)

    assert found(anna, bert) == ""
    assert "two certain holders" in found(anna, bert, carl)


def test_replaying_an_expired_grant_does_not_extend_the_callers_lease():
    anna = queued("anna", 1, told=1.0, until=5.0)

    anna.rely(0.0, sent_at=7.0)
    assert anna.certain_until == 5.0
    anna.rely(1.5, sent_at=4.0)
    assert anna.certain_until == 5.5


def test_more_holders_than_a_counted_locks_limit_are_reported():
    own = [queued(f"o{at}", at, told=float(at), until=9.0, limit=2) for at in (1, 2, 3)]

    assert found(*own[:2]) == ""
    assert "3 certain holders of 2" in found(*own)


def test_a_lock_acquired_in_a_group_is_checked_for_overlaps_too():
    anna = queued("anna", 1, told=1.0, until=5.0, resources=("other", "db"))
    bert = queued("bert", 2, told=2.0, until=5.0)

    assert "db: two certain holders" in "\n".join(judge_queues([anna, bert], HEALED_AT))


# -- fencing tokens and order


@pytest.mark.parametrize("number", [6, 7])
def test_a_decreasing_or_repeated_fencing_token_is_reported_across_queues(number):
    anna = queued("anna", 7, told=1.0)
    bert = queued("bert", number, sent=2.0, told=3.0, resources=("another",))

    assert "fencing: " in found(anna, bert)


def overtaking(**more) -> tuple[Call, Call]:
    """Return two calls: Anna queued before Bert was sent, but got the greater fencing token."""
    anna = queued("anna", 9, sent=0.0, seen=1.0, told=5.0, **more)
    return anna, queued("bert", 8, sent=1.1, told=4.0, **more)


def test_overtaking_a_caller_that_was_seen_in_the_queue_is_reported():
    assert "overtook" in found(*overtaking())


def test_ambiguous_queue_order_is_not_reported_as_a_violation():
    anna, bert = overtaking()
    bert.sent_at = 0.9

    assert found(anna, bert) == ""
    assert found(*overtaking(asked=2)) == ""
    assert found(*overtaking(is_shared=True)) == ""
    assert found(*overtaking(limit=2)) == ""


# -- keys


@pytest.mark.parametrize("second", [(200, "", (2,)), (409, "wait_timeout", ())])
def test_idempotency_key_with_two_effects_is_reported(second):
    anna = queued("anna", 1, key="k", asked=2, answers=[(200, "", (1,)), second])
    bert = queued("bert", 3, key="l", sent=2.0, told=3.0, asked=2, answers=[(200, "", (3,))] * 2)

    assert "one key, several answers" in found(anna)
    assert found(bert) == ""


# -- forgotten callers


def test_an_overdue_caller_is_reported_unless_a_fault_can_explain_the_delay():
    assert "neither served nor told" in found(queued("anna", overdue_at=HEALED_AT + 9.0))
    assert found(queued("bert", overdue_at=HEALED_AT + 1.0)) == ""


def view(waiters: list[str], holders: list[str]) -> dict[str, dict]:
    return {
        "db": {
            "waiters": [{"owner": owner} for owner in waiters],
            "holders": [{"owner": owner} for owner in holders],
        }
    }


def test_a_waiter_still_queued_at_the_end_of_the_run_is_reported():
    assert list(find_leftovers(view([], ["anna"]), [], set())) == []
    assert "anna is left" in next(find_leftovers(view(["anna"], []), [], set()))
    assert "no view" in next(find_leftovers({"db": None}, [], set()))


def test_a_lock_left_to_a_caller_that_hung_up_is_reported_unless_its_node_was_killed():
    own = [queued("anna", hung_up_at=3.0, node="n1"), queued("bert", hung_up_at=3.0)]
    held = view([], ["anna", "bert"])

    assert len(list(find_leftovers(held, own, set()))) == 2
    assert "bert hung up" in next(find_leftovers(held, own[1:], set()))
    assert list(find_leftovers(held, own, {"n1"})) == []
    assert ["anna" in text for text in find_leftovers(held, own, {"n2"})] == [True]
