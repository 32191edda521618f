"""Of a job's starts on one machine, only the first prints about an outage."""

import os

import msgspec
import pytest

from gorilla.cli.run import outage_messages
from gorilla.cli.run.outage_messages import OUTAGE_GAP_S_MAX, OutageMessages
from gorilla.client.errors import (
    AlreadyDone,
    LockHeld,
    OutcomeUnknown,
    Overdue,
    Refusal,
    Unauthenticated,
    Unavailable,
)
from gorilla.wire.problem_body import ProblemBody

REFUSAL = Refusal(code="any", status=409, detail="refused")


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return tmp_path


def start(job="job", cluster="http://a"):
    return OutageMessages([cluster], job)


def test_one_start_prints_for_each_job_machine_and_cluster(monkeypatch):
    first, second = start(), start()

    assert [one.note_outage() for one in (first, second, first, start())] == [True, False] * 2
    assert (start("other").note_outage(), start(cluster="http://b").note_outage()) == (True, True)
    monkeypatch.setenv("GORILLA_MACHINE", "../same home")
    assert (start().note_outage(), start().note_outage()) == (True, False)


def test_only_the_errors_of_the_outage_are_muted():
    start().note_outage()
    replaced = Overdue(REFUSAL)
    replaced.__cause__ = Unavailable("away")

    for error in (Unavailable("away"), OutcomeUnknown("silent"), replaced):
        assert not start().note_failure(error)
    assert start().note_failure(Unauthenticated(REFUSAL))
    assert not start().note_outage()  # a node without a majority refuses a token too


def test_a_start_that_became_overdue_in_the_outage_is_muted_after_its_end(monkeypatch):
    first, waiter, behind_hung_run = start(), start(), start()
    for one in (first, waiter, behind_hung_run):
        one.note_outage()
    start().note_service()

    assert [one.note_failure(Overdue(REFUSAL)) for one in (first, waiter)] == [True, False]
    monkeypatch.setattr(outage_messages, "OVERDUE_DELAY_S_MAX", -1)
    assert behind_hung_run.note_failure(Overdue(REFUSAL))
    assert start().note_outage()


def test_any_job_that_the_cluster_serves_ends_the_outage(state):
    start().note_outage()

    start("other", "http://b").note_service()
    assert not start().note_outage()
    start("other").note_failure(AlreadyDone(REFUSAL))
    assert list((state / "gorilla").iterdir()) == []
    assert start().note_outage()


@pytest.mark.parametrize("direction", [-1, 1])
def test_an_outage_that_no_start_has_met_for_long_is_a_new_one(direction, state):
    start().note_outage()
    [mark] = state.glob("gorilla/*/*")
    moved_s = mark.stat().st_mtime + direction * 10 * OUTAGE_GAP_S_MAX
    os.utime(mark, (moved_s, moved_s))

    assert (start().note_outage(), start().note_outage()) == (True, False)


def test_an_outage_that_never_ends_is_printed_again_each_day(monkeypatch):
    """A wrong endpoint or an expired certificate looks like that."""
    now_s, utime = 1_800_000_000, os.utime
    monkeypatch.setattr(os, "utime", lambda file: utime(file, (now_s, now_s)))
    printed = []

    for minute in range(0, 50 * 60, 10):
        now_s = 1_800_000_000 + 60 * minute
        if start().note_outage():
            printed.append(minute / 60)

    assert printed == [0, 24, 48]


def held_by(fencing_token):
    holder = {"owner": "same", "expireAt": "2027-03-01T00:00:00", "fencingToken": fencing_token}
    fields = {"type": "", "title": "", "status": 409, "detail": "held", "code": "lock_held"}
    fields |= {"errorMessage": "held"}
    problem = msgspec.convert(fields | {"requestId": "r", "holder": holder}, ProblemBody)
    return LockHeld(msgspec.structs.replace(REFUSAL, problem=problem))


def is_printed_behind(fencing_token, job="job"):
    waiter = start(job)
    waiter.note_conflict(held_by(fencing_token))
    return waiter.note_failure(Overdue(REFUSAL))


def test_each_long_run_is_printed_once_for_each_job_and_machine(state, monkeypatch):
    assert [is_printed_behind(token) for token in (7, 7, 8, 8)] == [True, False, True, False]
    assert not start().note_failure(held_by(8))  # with --no-wait
    assert len(list(state.glob("gorilla/*/*"))) == 1
    assert (is_printed_behind(8, "other"), is_printed_behind(8)) == (True, False)
    assert start().note_failure(Overdue(REFUSAL))  # no run is known to be the cause
    assert start().note_outage()
    monkeypatch.setenv("GORILLA_MACHINE", "web-2")
    assert is_printed_behind(8)


def test_a_run_that_never_ends_is_printed_again_each_day(monkeypatch):
    now_s, utime = 0, os.utime
    monkeypatch.setattr(os, "utime", lambda file: utime(file, (now_s, now_s)))
    printed = []

    for hour in range(50):
        now_s = 1_800_000_000 + 3_600 * hour
        if is_printed_behind(7):
            printed.append(hour)

    assert printed == [0, 24, 48]


def test_every_start_prints_without_a_directory(monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", os.devnull)

    start().note_service()

    assert (start().note_outage(), start().note_outage()) == (True, True)
    assert (is_printed_behind(7), is_printed_behind(7)) == (True, True)
