"""The oracle of the conformance suite passes a good history, and finds each violation."""

from dataclasses import replace

import pytest

from tests.support.conformance import oracle
from tests.support.conformance.history import Block, Call, Exchange, Grant, History, Schedule

GRANT = Exchange(1, "acquire", "POST", "/", {}, 200, {"resource": "a", "fencingToken": 5})
WORKED = Block(0, wanted=("a",), started=2, samples=[(2, 9), (6, 9)], finished=8, ended=9)
STOPPED = replace(WORKED, samples=[(2, 9), (11, 0)], finished=12, ended=13, error="LockLost")
REFUSED = Block(0, wanted=("a",), ended=3, error="LockHeld")
NEIGHBOUR = {"rivals": [Grant("a", 5, 1, 60, is_neighbour=True)], "holders_read": (10, 11)}
FIRST, SECOND = Call("save", 3, 1, ended=4), Call("save", 5, 2, ended=6)
DAY_S = 86400
DAILY = Schedule(DAY_S, some_due_time=-7200)
ON_TIME = replace(WORKED, label="today", schedule=DAILY, due_at=-7200)
CATCH_UP = replace(ON_TIME, label="yesterday", started_at=-8000, due_at=-7200 - DAY_S)
OK = {"labels_done": {"today"}, "jobs": {"a": "ok"}}
OK_SINCE_YESTERDAY = {"labels_done": {"yesterday"}, "jobs": {"a": "ok"}}
SLOW = replace(ON_TIME, schedule=Schedule(3, some_due_time=0), due_at=0)
OVERRUN = {"overruns": {"a"}, "holders_read": (10, 11)}
SUPERSEDED = {"code": "request_superseded"}
UNRELEASED = "a could not be released (no response)"


def history(block=WORKED, *, facts=None, **changes):
    defaults = {"exchanges": [GRANT], "holders": {"a": set()}}
    return History(("a",), 10, [replace(block, **changes)], **defaults | (facts or {}))


def rival(at, fencing_token=6, **more):
    return {"rivals": [Grant("a", fencing_token, at, at + 60)], **more}


def after_a_save(saver, *, is_current):
    """Return the history of a run that starts from the checkpoint of a failed run."""
    first = replace(saver, calls=[FIRST], has_failed=True, error="WorkError")
    second = replace(ON_TIME, began=10, started=12, finished=18, ended=19, samples=[(12, 9)])
    second.checkpoint, second.checkpoint_is_current = FIRST.value, is_current
    exchanges = [GRANT, replace(GRANT, at=11)]
    return History(("a",), 10, [first, second], exchanges, checkpoint=FIRST.value, **OK)


def two_forced_successes(warnings):
    second = replace(WORKED, began=10, started=12, finished=18, ended=19, samples=[(12, 9)])
    regrant = replace(GRANT, at=11, response={"resource": "a", "fencingToken": 6})
    forced = {("a", 5): 7, ("a", 6): 17}
    return History(("a",), 10, [WORKED, second], [GRANT, regrant], forced=forced, warnings=warnings)


def numbered(number, call="x", *, slot="s" * 16, body=None, **more):
    key = f"{call};slot={slot};seq={number}"
    return Exchange(3, "extension", "PUT", "/a", body, key=key, **{"delivered": 4} | more)


def batch(*calls, **shared):
    operations = tuple(replace(one, **shared) for one in calls)
    for one in operations:
        one.batch = operations
    return operations


def sent(*exchanges):
    return history(facts={"exchanges": [GRANT, *exchanges]})


def broken(found, expected=()):
    return {violation.rule for violation in oracle.judge(found, expected)}


GOOD = {
    "a rival after the end of the work": history(facts=rival(8.5)),
    "a rival after the lease": history(STOPPED, facts=rival(11)),
    "a rival after the work's own release": history(releasing=[7], facts=rival(7.5)),
    "a forced holder within its lease": history(STOPPED, facts=rival(3, forced={("a", 5): 2.5})),
    "forced holders that reached no node, and warned": two_forced_successes([UNRELEASED] * 2),
    "a new grant after a forced one": history(facts={"forced": {("a", 4): 0.5}}),
    "a label after a success": history(label="x", facts={"labels_done": {"x"}}),
    "a job that is ok after a success": history(ON_TIME, facts=OK),
    "a start a little early": history(ON_TIME, started_at=-7229, facts=OK),
    "a catch-up": history(CATCH_UP, facts={"labels_done": {"yesterday"}, "jobs": {"a": "missed"}}),
    "a due time that an overrun delayed": history(SLOW, facts=OK | OVERRUN),
    "a checkpoint of this due time": after_a_save(ON_TIME, is_current=True),
    "a checkpoint of an earlier due time": after_a_save(CATCH_UP, is_current=False),
    "an open label with a warning": history(label="x", facts={"warnings": ["may run again"]}),
    "a later save with an unknown outcome": history(
        calls=[FIRST, replace(SECOND, error="Error")], facts={"checkpoint": 2}
    ),
    "a save that a restore lost": history(
        calls=[FIRST, SECOND], facts={"checkpoint": 1, "rolled_back": (4.5, 7)}
    ),
    "an unknown outcome after a request": history(REFUSED, error="OutcomeUnknown"),
    "the release after work under a neighbour's grant": history(facts=NEIGHBOUR),
    "a repeated number, and one that skips": sent(numbered(9), numbered(9), numbered(11, "y")),
    "a call that is repeated in a batch": sent(numbered(1), *batch(numbered(1))),
    "an abandoned call that is overtaken in a batch": sent(
        numbered(2), *batch(numbered(1, response=SUPERSEDED), numbered(1, slot="t" * 16))
    ),
    "acquires and releases in one batch": sent(*batch(GRANT, replace(GRANT, phase="release"))),
    "a lower number in another slot": sent(numbered(2), numbered(1, slot="t" * 16)),
    "an abandoned attempt that was overtaken": sent(
        numbered(2), numbered(1, delivered=None, response=SUPERSEDED)
    ),
    "a shorter wait": sent(numbered(1, body={"wait": 4}), numbered(1, body={"wait": 3})),
}

BAD = [
    ("1 overlap", history(STOPPED, facts=rival(10.9))),
    ("1 overlap", history(STOPPED, samples=[(2, None), (7, None)], facts=rival(6))),
    (
        "1 overlap",
        history(STOPPED, samples=[(6, 9)], finished=14, facts=rival(3, forced={("a", 5): 3})),
    ),
    ("1 overlap", history(STOPPED, facts=rival(10, rolled_back=(1, 5)))),
    ("1 overlap", history(facts={"rivals": [Grant("a", 6, -2, -1)]})),
    ("1 overlap", history(facts={"exchanges": []})),
    ("1 overlap", history(wanted=("a", "b"))),
    ("2 start at 0", history(STOPPED, samples=[(2, 0)])),
    ("3 success after loss", history(STOPPED, error=None)),
    ("3 success after loss", history(facts={"forced": {("a", 5): 7}})),
    ("3 success after loss", two_forced_successes([UNRELEASED])),
    ("3 success after loss", history(STOPPED, error=None, facts={"warnings": [UNRELEASED]})),
    ("3 success after loss", history(samples=[(2, 1)], facts=rival(7))),
    ("4 label", history(REFUSED, label="x", facts={"labels_done": {"x"}})),
    ("4 label", history(label="x", has_failed=True, facts={"labels_done": {"x"}})),
    ("4 label", history(label="x", stopped=7, facts={"labels_done": {"x"}})),
    ("4 label", history(STOPPED, label="x", facts={"labels_done": {"x"}})),
    ("4 label", history(ON_TIME, due_at=None, facts={"labels_done": {"today"}})),
    ("4 label", history(ON_TIME, started_at=-7231, facts=OK)),
    ("4 label", history(ON_TIME, due_at=DAY_S - 7200, facts=OK)),
    ("4 label", history(ON_TIME, facts=OK | {"jobs": {"a": "ok", "b": "ok"}})),
    ("4 label", history(CATCH_UP, facts=OK_SINCE_YESTERDAY)),
    ("4 label", history(CATCH_UP, facts=OK_SINCE_YESTERDAY | OVERRUN)),
    ("4 label", history(SLOW, facts=OK | OVERRUN | {"overruns": set()})),
    ("4 label", history(SLOW, facts=OK | OVERRUN | {"holders_read": (14, 15)})),
    ("4 label", history(ON_TIME, has_failed=True, error="WorkError", facts={"jobs": {"a": "ok"}})),
    (
        "4 label",
        history(STOPPED, label="x", schedule=DAILY, due_at=-7200, facts={"jobs": {"a": "ok"}}),
    ),
    ("5 checkpoint", after_a_save(ON_TIME, is_current=False)),
    ("5 checkpoint", after_a_save(CATCH_UP, is_current=True)),
    ("5 checkpoint", history(calls=[FIRST, SECOND], facts={"checkpoint": 1})),
    ("5 checkpoint", history(calls=[FIRST], facts={"checkpoint": "1"})),
    ("5 checkpoint", history(calls=[replace(FIRST, value="nan", is_json=False)])),
    ("5 checkpoint", history(checkpoint=7)),
    ("5 checkpoint", history(calls=[FIRST], facts={"rolled_back": (4.5, 7)})),
    ("6 error", history(REFUSED, error="Unavailable")),
    ("6 error", history(REFUSED, error="OutcomeUnknown", facts={"exchanges": []})),
    ("7 release", history(calls=[Call("release", 6, ended=7)], facts={"holders": {"a": {5}}})),
    ("7 release", history(label="x")),
    ("8 undo", history(REFUSED, facts=rival(1, holders_read=(4, 5)))),
    ("8 undo", history(REFUSED, facts=NEIGHBOUR)),
    ("9 redirect", history(REFUSED, facts={"exchanges": [replace(GRANT, fault="followed")]})),
    ("10 numbering", sent(numbered(1), numbered(1, "y"))),
    ("10 numbering", sent(numbered(1), numbered(1, body={"timeout": 5}))),
    ("10 numbering", sent(numbered(1), replace(numbered(1), method="DELETE"))),
    ("10 numbering", sent(*batch(numbered(1), numbered(1, "y")))),
    ("10 numbering", sent(numbered(9), numbered(10, "y"), numbered(9))),
    ("10 numbering", sent(numbered(2), *batch(numbered(1)))),
    ("10 numbering", sent(numbered(1, response=SUPERSEDED))),
    ("10 numbering", sent(*batch(numbered(1, response=SUPERSEDED)))),
    ("11 batch", sent(*batch(GRANT, numbered(1)))),
    ("11 batch", sent(*batch(GRANT, replace(GRANT, body={"wait": 1})))),
]


@pytest.mark.parametrize("case", GOOD)
def test_a_history_that_satisfies_the_guarantees_violates_no_rule(case):
    assert broken(GOOD[case]) == set()


@pytest.mark.parametrize(("rule", "found"), BAD)
def test_each_violating_history_breaks_only_its_intended_rule(rule, found):
    assert broken(found) == {rule}


def test_every_safety_rule_has_a_violating_history():
    assert {rule for rule, _ in BAD} == set(oracle.SAFETY)


@pytest.mark.parametrize("expected", sorted(set(oracle.EXPECTATIONS) - {"is refused"}))
def test_refusing_all_work_does_not_satisfy_a_scenarios_expectations(expected):
    refusal = history(REFUSED, facts={"holders": {"a": {5}}, "location": "http://elsewhere"})

    assert broken(refusal, [expected]) == {expected}


@pytest.mark.parametrize(("started", "missed"), [(9, set()), (46, {"recovers soon"})])
def test_a_swallowed_grant_must_be_collected_soon_after_the_first_response(started, missed):
    exchanges = [replace(GRANT, responded=1), replace(GRANT, at=started, responded=started)]
    found = history(started=started, finished=50, ended=51, facts={"exchanges": exchanges})

    assert broken(found, ["recovers soon"]) == missed


@pytest.mark.parametrize(("batch_delivered", "is_met"), [(5, True), (3.5, False), (None, False)])
def test_an_extension_must_succeed_while_the_client_still_waits_for_the_batch(
    batch_delivered, is_met
):
    delayed = batch(GRANT, GRANT, fault="delay response", delivered=batch_delivered)

    missed = broken(sent(*delayed, numbered(1, status=200)), ["extends past a batch"])

    assert missed == (set() if is_met else {"extends past a batch"})


def test_a_companions_grant_is_not_the_blocks():
    other = replace(
        GRANT, path="/api/v1/locks/b%2F1", response={"resource": "b/1", "fencingToken": 6}
    )
    facts = {"exchanges": [other], "companions": [Block(0, wanted=("b/1",))]}

    assert broken(history(REFUSED, facts=facts, error="Unavailable")) == set()


def test_successful_work_does_not_satisfy_an_expected_refusal():
    assert broken(history(), ["runs", "succeeds", "is refused"]) == {"is refused"}
