"""Starts of scheduled jobs in the lock table: their records, refusals and order."""

import random

import pytest
from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import (
    AcquireV4,
    AcquireV5,
    ClaimTurn,
    Command,
    DueTime,
    EndHoldOff,
    EndSession,
    ForceRelease,
    ForgetRuns,
    IdempotentCommand,
    OpenSession,
    Release,
    ReleaseUnstarted,
    ReleaseWithOutcome,
    RetireJob,
    StartTerms,
    UndoGrant,
    WorkOutcome,
)
from gorilla.domain.events import LeftEvent, WaitEndReason
from gorilla.domain.holders import make_holder
from gorilla.domain.labels import scheduled_label
from gorilla.domain.outcomes import (
    AlreadyDone,
    AttemptsExhausted,
    Granted,
    GrantedAll,
    InRestoreHoldOff,
    Outcome,
    Overdue,
    Queued,
    Replayed,
    RunEndStatus,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.state.results import Schedule
from gorilla.domain.state.working_state import UsageKind
from gorilla.domain.table import LockTable
from tests.support.domain.builders import WALL_MS, Caller, acquire, entry, raised, reloaded

HOURLY = "0 * * * *"
MINUTE_MS, HOUR_MS = 60_000, 3_600_000
SUCCESS = ReleaseWithOutcome("db", "ann", WorkOutcome(succeeded=True))
FAILURE = ReleaseWithOutcome("db", "ann", WorkOutcome(succeeded=False, exit_code=3))
SOON = {"overdue_wall_ms": WALL_MS + 1_000}


def start(
    hour: int = 0, holder: str = "ann", *, late_ms: int = 0, wait_ms: int = 0, **terms
) -> AcquireV4:
    """Return a start for the due time ``hour`` hours after time 0; its secret is the holder."""
    due_ms = WALL_MS + hour * HOUR_MS
    due = DueTime(HOURLY, "UTC", 0, due_ms + late_ms, due_ms, due_ms - HOUR_MS)
    fields = {"once_for": scheduled_label(str(hour), HOURLY), "wait_ms": wait_ms, "due": due}
    if terms:
        return AcquireV5(("db",), holder, 10_000, holder, **fields, terms=StartTerms(**terms))
    return AcquireV4(("db",), holder, 10_000, holder, **fields)


def keyed(command) -> IdempotentCommand:
    return IdempotentCommand(f"key of {command.holder}", b"f" * 16, command)


def schedule_of(caller: Caller) -> Schedule:
    return caller.table.results.runs.items["db"].schedules[-1]


def run(caller: Caller, command: AcquireV4, ending: Command = FAILURE, now_ms: int = 0) -> None:
    caller.granted(now_ms, command)
    caller.ask(now_ms, ending)


def claim(caller: Caller, now_ms: int = 0) -> Outcome:
    """Claim the turn of the only waiter that has one."""
    [waiter] = [one for one in caller.table.waiters.copy_waiters() if one.claim_by_ms]
    return caller.ask(now_ms, ClaimTurn(waiter.ticket, waiter.secret))


def serve_queue(caller: Caller, now_ms: int = 0) -> list[str]:
    """Let all waiters run and succeed, and return them in the order of their grants."""
    served = []
    while caller.table.waiters:
        caller.table = reloaded(caller.table)
        outcome = claim(caller, now_ms)
        if not isinstance(outcome, Queued):
            lease = outcome.leases[0] if isinstance(outcome, GrantedAll) else outcome.lease
            served.append(lease.holder)
            lock = "" if lease.group else lease.lock
            caller.ask(now_ms, replace(SUCCESS, lock=lock, secret=lease.holder))
    return served


@pytest.fixture
def caller() -> Caller:
    return Caller(raised())


# Records of starts


def test_off_schedule_starts_are_merged_when_close_and_only_the_latest_are_kept(caller):
    def start_late(hour: int, minute: int) -> None:
        late_ms = minute * MINUTE_MS
        caller.ask(20 * HOUR_MS, start(hour, late_ms=late_ms, is_off_schedule=True))

    for hour in range(10):
        for minute in (40, 40, 41, 35):
            start_late(hour, minute)
    start_late(8, 40)  # the long poll of an earlier start
    caller.ask(20 * HOUR_MS, start(10))

    hours = range(10 - limits.OFF_SCHEDULE_STARTS_MAX, 10)
    recorded = schedule_of(caller).off_starts_wall_ms
    assert recorded == tuple(WALL_MS + hour * HOUR_MS + 40 * MINUTE_MS for hour in hours)


def test_an_hourly_timer_with_jitter_is_recorded_every_hour(caller):
    for hour, jitter_ms in enumerate([900, 0, 700, 100]):
        command = start(late_ms=hour * HOUR_MS + jitter_ms, is_off_schedule=True)
        daily = replace(command.due, previous_wall_ms=WALL_MS - 24 * HOUR_MS)
        caller.ask(hour * HOUR_MS, replace(command, due=daily))

    assert len(schedule_of(caller).off_starts_wall_ms) == 4


@pytest.mark.parametrize(("level", "hour"), [(4, 9_000), (5, 0)])
def test_times_that_a_wrong_clock_left_in_a_schedule_are_replaced_by_the_next_start(level, hour):
    caller = Caller(raised(level))
    caller.ask(0, start(9_000))

    caller.ask(0, start(0, "bob"))

    schedule, due_ms = schedule_of(caller), WALL_MS + hour * HOUR_MS
    assert (schedule.first_due_wall_ms, schedule.last_start_wall_ms) == (due_ms, due_ms)
    assert schedule.holder == ("bob" if level == 5 else "ann")


def test_a_schedule_from_the_future_does_not_count_as_the_successor_of_the_others(caller):
    wrong = start(9_000, is_off_schedule=True)
    caller.ask(0, replace(wrong, once_for="x [other]", due=replace(wrong.due, expression="other")))

    caller.ask(0, start(0, "bob"))

    runs = caller.table.results.runs.items["db"]
    assert not runs.successors_of(schedule_of(caller))
    assert not any(one.off_starts_wall_ms for one in runs.schedules)


def test_a_job_counts_for_the_identity_of_its_latest_start_until_it_is_retired(caller):
    def count_jobs() -> list[list[int]]:
        tables = (caller.table, reloaded(caller.table))
        return [[one.usage.get_count(UsageKind.JOBS, team) for team in "ab"] for one in tables]

    caller.ask(0, acquire())
    caller.ask(0, start(-1, make_holder("ann", "a")))
    assert count_jobs() == [[1, 0]] * 2
    caller.ask(0, start(0, make_holder("ann", "b")))
    assert count_jobs() == [[0, 1]] * 2
    caller.ask(0, RetireJob("db", ""))
    assert count_jobs() == [[0, 0]] * 2


# Overdue starts


def test_an_overdue_start_is_refused_at_a_free_lock_and_its_schedule_is_recorded(caller):
    outcome = caller.ask(1_000, start(**SOON))

    assert outcome == Overdue("db", start().once_for, WALL_MS + 1_000, is_running=False)
    assert schedule_of(caller).last_due_wall_ms == WALL_MS


def test_the_holder_of_a_run_and_a_finished_run_are_not_overdue(caller):
    lease = caller.granted(999, start(**SOON))

    assert caller.granted(1_000, start(**SOON)).fencing_token == lease.fencing_token
    assert caller.ask(1_000, start(0, "bob", **SOON)).is_running
    caller.ask(1_000, SUCCESS)
    assert isinstance(caller.ask(1_000, start(0, "bob", **SOON)), AlreadyDone)


@pytest.mark.parametrize("wall_step_ms", [0, -MINUTE_MS])
def test_a_wait_ends_as_overdue_at_the_next_due_time_and_a_retry_gets_the_same(
    caller, wall_step_ms
):
    caller.granted(0, acquire(holder="hung"))
    waiting = keyed(start(wait_ms=9_000, **SOON))
    caller.ask(0, waiting)
    caller.table = reloaded(caller.table)
    assert caller.table.next_expiry_ms() == 1_000

    due = entry(1_000)
    stamp = replace(due.stamp, wall_ms=due.stamp.wall_ms + wall_step_ms)
    applied = caller.table.apply(replace(due, stamp=stamp))

    [left], [turn] = applied.events, applied.turns
    assert (left.why, type(turn.refusal)) == (WaitEndReason.TIMEOUT, Overdue)
    assert caller.ask(1_000, waiting) == Replayed(turn.refusal)


def test_a_turn_that_is_claimed_after_the_next_due_time_is_refused(caller):
    caller.granted(0, acquire(holder="hung"))
    caller.ask(0, start(wait_ms=9_000, **SOON))
    caller.ask(999, Release("db", "s1"))

    assert isinstance(claim(caller, 1_000), Overdue)
    assert not caller.table.waiters


# Attempts


@pytest.mark.parametrize(
    ("ending", "end"),
    [
        (FAILURE, RunEndStatus.FAILED),
        (Release("db", "ann"), RunEndStatus.UNKNOWN),
        (EndSession("session"), RunEndStatus.UNKNOWN),
        (ForceRelease("db", "why"), RunEndStatus.LOST),
        (None, RunEndStatus.LOST),
        (UndoGrant("db", "ann"), None),
        (ReleaseUnstarted("db", "ann"), None),
        (ReleaseUnstarted("db", "ann", FAILURE.ending), None),
    ],
)
def test_every_run_that_may_have_started_uses_an_attempt(caller, ending, end):
    caller.ask(0, OpenSession("session", "ann", 60_000))
    caller.granted(0, replace(start(attempts=1), session="session"))
    if ending is not None:
        caller.ask(1, ending)
    caller.table = reloaded(caller.table)

    outcome = caller.ask(20_000, start(0, "released client"))

    if end is None:
        assert isinstance(outcome, Granted)
    else:
        assert (outcome.attempts, outcome.last.end) == (1, end)
        caller.granted(20_000, start(1))


def test_standbys_wait_for_the_last_attempt_and_are_refused_when_it_fails(caller):
    caller.granted(0, start(attempts=1))
    standby = keyed(start(0, "bob", wait_ms=9_000))
    for waiting in (standby, start(0, "cay", wait_ms=9_000), start(1, "dan", wait_ms=9_000)):
        assert isinstance(caller.ask(0, waiting), Queued)

    caller.ask(0, FAILURE)

    outcomes = [claim(caller) for _ in range(3)]
    assert list(map(type, outcomes)) == [AttemptsExhausted, AttemptsExhausted, Granted]
    assert caller.ask(0, standby) == Replayed(outcomes[0])


def test_a_standby_whose_turn_never_comes_is_refused_instead_of_timed_out(caller):
    caller.granted(0, start(attempts=1))
    caller.ask(0, replace(acquire(holder="other"), wait_ms=9_000))
    caller.ask(0, start(0, "bob", wait_ms=2_000))
    caller.ask(0, FAILURE)
    claim(caller)

    [turn] = caller.at(2_000).turns

    assert isinstance(turn.refusal, AttemptsExhausted)


def test_a_request_follows_its_own_limit_and_sets_that_of_the_latest_due_time(caller):
    run(caller, start(0, late_ms=500))
    assert isinstance(caller.ask(0, start(0, attempts=1)), AttemptsExhausted)
    assert schedule_of(caller).attempts == 1
    run(caller, start(-1))
    run(caller, start(-1, attempts=2))
    assert schedule_of(caller).attempts == 1

    run(caller, start(0, attempts=2))

    assert caller.ask(0, start(0)).attempts == schedule_of(caller).attempts == 2
    caller.ask(0, RetireJob("db", HOURLY))
    caller.granted(0, start(0))


def test_failures_before_cluster_version_5_count_as_attempts():
    caller = Caller(raised(4))
    run(caller, start())
    run(caller, start())
    caller.table = reloaded(caller.table)
    caller.table.apply(replace(entry(0), raises_to=5))

    run(caller, start(attempts=3))

    assert caller.ask(0, start()).attempts == 3


def test_the_count_outlasts_the_runs_that_did_not_start(caller):
    run(caller, start(attempts=2))
    for _ in range(limits.UNSUCCESSFUL_RUNS_MAX + 1):
        run(caller, start(), ReleaseUnstarted("db", "ann"))
    run(caller, start(), ForceRelease("db", "why"))

    assert caller.ask(0, start()).last.end is RunEndStatus.LOST
    caller.ask(0, ForgetRuns("db", start().once_for))
    run(caller, start(attempts=1))


@pytest.mark.parametrize(
    ("ending", "kept"),
    [(FAILURE, limits.UNSUCCESSFUL_RUNS_MAX), (SUCCESS, limits.LABELS_PER_LOCK_MAX)],
)
def test_a_due_time_whose_run_was_dropped_has_used_an_attempt(caller, ending, kept):
    for hour in range(-kept - 1, 0):
        run(caller, start(hour, attempts=1), ending)
    caller.table = reloaded(caller.table)
    old = start(-kept - 1)

    assert caller.ask(0, old) == AttemptsExhausted("db", old.once_for, 1, None)
    run(caller, start(0))
    run(caller, start(-kept - 1, attempts=2))
    assert isinstance(caller.ask(0, start(-kept - 1, attempts=2)), AttemptsExhausted)
    caller.ask(0, ForgetRuns("db", ""))
    caller.granted(0, old)


def test_a_dropped_run_from_the_future_casts_no_doubt_on_the_present():
    caller = Caller(LockTable(raised().freeze(), limits.Bounds(labels_per_lock=1)))
    for hour in (1, 2):
        run(caller, start(hour, attempts=1), SUCCESS)

    caller.granted(0, start(0, attempts=1))


# The order of waiting due times


@pytest.mark.parametrize("locks", [("db",), ("db", "shared")])
def test_waiting_due_times_run_oldest_first_and_overtake_nobody_else(caller, locks):
    caller.granted(0, acquire(holder="hung"))
    hours = random.Random(1).sample(range(-9, 0), 9)
    for place, hour in enumerate(hours):
        command = start(hour, str(hour), wait_ms=9_000)
        caller.ask(0, replace(command, locks=locks, is_group=len(locks) > 1))
        if place == 4:
            caller.ask(0, replace(acquire(holder="other", secret="other"), wait_ms=9_000))
    caller.ask(0, Release("db", "s1"))

    served = serve_queue(caller)

    assert set(served[: served.index("other")]) <= set(map(str, hours[:5]))
    assert [int(one) for one in served if one != "other"] == sorted(hours)


def queue_in_reverse(caller: Caller, later: Command) -> None:
    caller.granted(0, acquire(holder="hung"))
    caller.ask(0, later)
    caller.ask(0, start(-1, "earlier", wait_ms=9_000))


def test_a_waiter_that_gives_way_keeps_its_idempotency_key_and_its_deadline(caller):
    later = keyed(start(0, "later", wait_ms=9_000))
    queue_in_reverse(caller, later)
    caller.ask(0, Release("db", "s1"))

    applied = caller.at(1, ClaimTurn(2, "later"))

    assert [(one.secret, one.left) for one in applied.turns] == [("earlier", None)]
    assert [type(one) is LeftEvent for one in applied.events] == [True, False]
    assert caller.table.waiters.last_in_queue("db").until_ms == 9_000
    assert serve_queue(caller, 1) == ["earlier", "later"]
    assert isinstance(caller.ask(1, later).outcome, Granted)


def test_a_waiter_does_not_give_way_if_that_could_close_a_cycle(caller):
    caller.granted(0, acquire("outer", "later"))
    queue_in_reverse(caller, start(0, "later", wait_ms=9_000))
    caller.ask(0, replace(acquire("outer", "earlier"), wait_ms=9_000))
    caller.ask(0, Release("db", "s1"))

    assert claim(caller).lease.holder == "later"


def test_a_waiter_whose_wait_is_over_takes_its_turn(caller):
    queue_in_reverse(caller, start(0, "later", wait_ms=9_000))
    caller.ask(0, Release("db", "s1"))

    assert caller.granted(0, start(0, "later")).holder == "later"


def restored_after(hour: int) -> Caller:
    """Return a cluster whose hold-off an operator ends at time 1000, and which has run ``hour``."""
    caller = Caller(raised())
    run(caller, start(hour), SUCCESS)
    caller = Caller(build_restored_table(caller.table, 0, HOUR_MS))
    assert isinstance(caller.ask(0, start(0, wait_ms=9_000)), InRestoreHoldOff)
    caller.ask(1_000, EndHoldOff())
    return caller


def test_due_times_that_return_in_any_order_after_a_hold_off_run_oldest_first():
    caller = restored_after(-3)

    for now_ms, hour in [(1_000, 0), (4_000, -1), (7_000, -2)]:
        assert isinstance(caller.ask(now_ms, start(hour, str(hour), wait_ms=9_000)), Queued)
    now_ms = 1_000 + limits.PAUSE_AFTER_HOLD_OFF_MS
    caller.at(now_ms)

    assert serve_queue(caller, now_ms) == ["-2", "-1", "0"]


def test_the_pause_after_a_hold_off_does_not_use_up_a_short_wait():
    caller = restored_after(-3)
    caller.ask(1_000, start(wait_ms=2_000))

    assert [turn.left for turn in caller.at(2_000).turns] == [None]


@pytest.mark.parametrize(
    ("done_hour", "now_ms", "command"),
    [
        (-1, 1_000, start(wait_ms=9_000)),
        (-3, 1_000, start()),
        (-3, 1_000, start(wait_ms=9_000, overdue_wall_ms=WALL_MS + HOUR_MS)),
        (-3, 9_000, start(wait_ms=9_000)),
    ],
    ids=["no backlog", "no wait", "skips overdue starts", "later"],
)
def test_other_starts_after_a_hold_off_are_granted_at_once(done_hour, now_ms, command):
    restored_after(done_hour).granted(now_ms, command)
