"""Each mistake with a scheduled job is reported in time and until its repair, and nothing else.

A notifier names the true cause of each problem, in time and once.
"""

import os

import pytest
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.plans import Planner
from gorilla.domain.state.results import JobRun
from gorilla.service.jobs import (
    beginnings,
    causes,
    changes,
    instability,
    monitor,
    past,
    problems,
    records,
    rules,
    states,
)
from gorilla.service.jobs.absences import KnownAbsences
from gorilla.service.jobs.causes import Cause
from gorilla.service.jobs.clock import LeaderClock
from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.jobs.states import JobState
from gorilla.service.locks import waits
from gorilla.service.replication import replica
from gorilla.wire.times import LAST_WALL_MS
from tests.support.scheduled_year import troubles
from tests.support.scheduled_year.alerts import check_alerts, job_metrics, job_rules
from tests.support.scheduled_year.cluster import HEARTBEAT_INTERVAL_S
from tests.support.scheduled_year.machines import UserYear
from tests.support.scheduled_year.oracle import ViolationError
from tests.support.scheduled_year.troubles import (
    PACES,
    SITE_TROUBLES,
    Round,
    plan_rounds,
    play_rounds,
)
from tests.support.scheduled_year.users import DAY_S, USERS
from tests.support.selection import long, sized
from tests.support.service.node import on_virtual_time

YEARS = int(os.environ.get("GORILLA_TEST_YEARS", "4"))
"""Number of seeds in a long run."""

DUE_TIMES_MAX = 400
"""The length of a long run for jobs that are due too often to play a whole year."""

REPETITIONS = {"more nightly timers", "nightly runs", "every 5 minutes"}
"""Users whose mistakes others make too, with other times."""


@pytest.fixture(autouse=True)
def _few_entries(monkeypatch):
    monkeypatch.setattr(replica, "TIME_ENTRY_INTERVAL_MS", HEARTBEAT_INTERVAL_S * 1_000)
    monkeypatch.setattr(waits, "HEARTBEAT_INTERVAL_S", HEARTBEAT_INTERVAL_S)


@pytest.mark.needs("promtool")
@pytest.mark.parametrize("seed", [1, *map(long, range(2, YEARS + 1))])
@pytest.mark.parametrize("name", [long(name) if name in REPETITIONS else name for name in USERS])
@on_virtual_time
async def test_a_job_and_its_alerts_report_each_mistake_until_it_is_repaired(name, seed, tmp_path):
    user = USERS[name]
    length_s = sized(0, min(365 * DAY_S, DUE_TIMES_MAX * user.interval_s))
    year = UserYear(user, seed, length_s, job_metrics())

    await year.play()
    minutes = check_alerts(tmp_path, name, year.looks, job_rules())

    oracle = year.oracle
    print(dict(sorted(oracle.seen.items())), f"{minutes} minutes of alerts")
    assert oracle.report_delays_s.keys() == {one.name for one in user.mistakes if one.lasting}
    assert oracle.seen["dropped: done elsewhere"] > 0
    if not user.mistakes:
        kinds = (f"starts: {kind}" for kind in ("catch-up", "retry", "explicit"))
        assert set(+oracle.seen) >= {*kinds, "runs: failed", "warnings", "restarts"}


def change_status(patch, change):
    """Let ``change`` return other fields for each computed status of a job."""

    def compute(table, runs, now_ms):
        status = states.compute_job_status(table, runs, now_ms)
        return replace(status, **change(status, now_ms) or {})

    patch.setattr(monitor, "compute_job_status", compute)


def run_in_progress_hides_a_failure(patch):
    running = {"state": JobState.RUNNING, "is_failing": False}
    change_status(patch, lambda job, _: job.is_running and job.is_failing and running)


def late_run_hides_a_miss(patch):
    running = {"state": JobState.RUNNING}
    change_status(patch, lambda job, _: job.is_running and job.state is JobState.MISSED and running)


def off_schedule_starts_are_not_recorded(patch):
    patch.setattr(ScheduledJobStart, "terms", lambda *_: None)


def off_schedule_starts_get_no_warning(patch):
    patch.setattr(ScheduledJobStart, "warning", lambda *_: "")


def success_clears_off_schedule(patch):
    def clear(job, _):
        latest_ms = max(job.runs.schedules[-1].off_starts_wall_ms, default=LAST_WALL_MS)
        return job.last_success and job.last_success.wall_ms > latest_ms and {"off_schedule": ""}

    change_status(patch, clear)


def off_schedule_never_ends(patch):
    find = rules.find_off_schedule_pattern

    def find_forever(calendar, starts_ms, now_ms):
        found = find(calendar, starts_ms, max(starts_ms, default=now_ms))
        return found and found._replace(until_wall_ms=LAST_WALL_MS)

    patch.setattr(rules, "find_off_schedule_pattern", find_forever)


def one_catch_up_raises_an_alarm(patch):
    alarm = {"off_schedule": "late"}
    change_status(patch, lambda job, _: job.runs.schedules[-1].off_starts_wall_ms and alarm)


def future_run_counts(patch):
    patch.setattr(rules, "CLOCK_TOLERANCE_MS", 1_000 * DAY_S * 1_000)


def clock_of_the_receiving_node_is_used(patch):
    patch.setattr(LeaderClock, "_disagreeing_stamp_ms", lambda _: None)


def respelled_schedule_runs_again(patch):
    patch.setattr(ScheduledJobStart, "stored_spellings", lambda *_: [])


def slowness_is_forgotten_after_each_success(patch):
    patch.setattr(rules, "_was_too_slow", lambda *_: False)


PLANTED = [
    (run_in_progress_hides_a_failure, "every 5 minutes", "always fails", "false all-clear"),
    (late_run_hides_a_miss, "two zones", None, "false all-clear"),
    (off_schedule_starts_are_not_recorded, "weekly", "every day", "not reported"),
    (off_schedule_starts_get_no_warning, "weekly", "every day", "dropped in silence|no warning"),
    (success_clears_off_schedule, "weekly", "every day", "comes and goes"),
    (off_schedule_never_ends, "weekly", "every day", "not ended"),
    (one_catch_up_raises_an_alarm, "two zones", None, "false alarm"),
    (
        future_run_counts,
        "nightly clocks",
        "all a year ahead, then a dead job",
        "false all-clear|not reported",
    ),
    (clock_of_the_receiving_node_is_used, "nightly clocks", "a follower 2 hours behind", "refused"),
    (
        clock_of_the_receiving_node_is_used,
        "nightly clocks",
        "a follower a year ahead",
        "false alarm",
    ),
    (respelled_schedule_runs_again, "weekdays", "respelled on one machine", "ran twice"),
    (slowness_is_forgotten_after_each_success, "hourly", "too slow", "false all-clear|comes and"),
]


@pytest.mark.parametrize(
    ("plant", "name", "mistake", "broken"), PLANTED, ids=[case[0].__name__ for case in PLANTED]
)
@on_virtual_time
async def test_the_oracle_finds_a_planted_bug(plant, name, mistake, broken, monkeypatch):
    plant(monkeypatch)

    with pytest.raises(ViolationError, match=f"^({broken})"):
        await UserYear(USERS[name].only(mistake) if mistake else USERS[name], 1).play()


@pytest.mark.needs("promtool")
@pytest.mark.parametrize(
    "expression",
    [
        pytest.param('max by (job) (gorilla_jobs{state="failed"}) > 0', id="resets"),
        pytest.param(
            'max by (job) (gorilla_jobs{state="ok"} or gorilla_jobs_failed) > 0', id="false"
        ),
    ],
)
@on_virtual_time
async def test_promtool_finds_a_planted_bug_in_an_alert(expression, tmp_path):
    user = USERS["hourly"].only("fails, and is switched off")
    year = UserYear(user, 1, metrics=job_metrics())
    await year.play()
    planted = [
        x | {"expr": expression} if x["alert"] == "GorillaJobFailed" else x for x in job_rules()
    ]

    with pytest.raises(AssertionError, match=r'got: \{alertname="GorillaJobFailed"'):
        check_alerts(tmp_path, user.name, year.looks, planted)


# The messages of a notifier

TOLD = {
    *(f"failed: {cause}" for cause in ("exitCode", "leaseExpired")),
    *(f"missed: {cause}" for cause in ("notStarted", "blocked", "scheduleChanged")),
    *(f"{kind}: {kind}" for kind in ("lostStandby", "sharedByUsers", "scheduleEnded", "recovered")),
    *("failed: stopped", "failed: forced", "overrun: hanging", "overrun: slow"),
    *("repaired: exitCode", "skipped: stopped"),
}
"""What the first seed must tell at each pace; a later seed may have a mute notifier just then."""


@pytest.mark.parametrize("seed", [1, *map(long, range(2, 2 * YEARS + 1))])
@pytest.mark.parametrize("pace", PACES)
@on_virtual_time
async def test_a_notifier_tells_each_problem_once_in_time_and_with_its_true_cause(pace, seed):
    rounds = plan_rounds(seed) * sized(1, 3 if pace == "nightly" else 1)

    seen = (await play_rounds(PACES[pace], seed, rounds)).seen

    print(dict(sorted(seen.items())))
    assert all(seen[trouble.__name__] for trouble in SITE_TROUBLES)
    assert min(seen["failed deliveries"], seen["looks at two problems of one job"]) >= 5
    if seed == 1:
        only_frequent = {"failed: unstable", "overrun: silentMachine"}
        assert set(+seen) >= {*TOLD, "restarts", *(only_frequent if pace == "frequent" else ())}


def dead_machine_seems_alive(patch):
    patch.setattr(Extensions, "is_overdue", lambda *_: False)


def live_machine_seems_dead(patch):
    patch.setattr(Extensions, "is_overdue", lambda *_: True)


def hang_is_never_proven(patch):
    patch.setattr(causes, "_was_hanging", lambda *_: False)


def hang_is_called_a_miss(patch):
    patch.setattr(problems, "_is_miss_explained", lambda *_: False)


def failure_hides_a_hang(patch):
    list_overruns = problems._list_overruns
    patch.setattr(
        problems,
        "_list_overruns",
        lambda job, *given, **named: () if job.is_failing else list_overruns(job, *given, **named),
    )


def forced_run_is_said_to_have_expired(patch):
    patch.setattr(problems, "find_failure_cause", lambda _: Cause.LEASE_EXPIRED)


def machine_is_guessed_from_the_owner(patch):
    patch.setattr(JobRun, "known_machine", property(lambda run: run.holder))


def last_attempt_may_be_stopped_in_silence(patch):
    patch.setattr(records, "_was_last_attempt", lambda *_: False)


def every_miss_is_blamed_on_the_scheduler(patch):
    patch.setattr(problems, "find_miss_cause", lambda *_: Cause.NOT_STARTED)


def dead_line_looks_like_an_edit(patch):
    patch.setattr(causes, "find_edited_schedule", lambda job, _: job.schedules[-1])


def registration_counts_as_a_start(patch):
    cut = past._rewind_schedule
    patch.setattr(
        past,
        "_rewind_schedule",
        lambda one, *given: cut(replace(one, registered_wall_ms=0), *given),
    )


def each_change_of_an_unstable_job_is_told(patch):
    patch.setattr(problems, "find_relapse", lambda *_, **__: None)


def unstable_job_settles_after_its_failures_are_dropped(patch):
    patch.setattr(instability, "STEADY_FAILURES", 30)
    patch.setattr(beginnings, "may_have_dropped_relapse", lambda *_: False)


def each_job_reports_the_lost_machine(patch):
    patch.setattr(KnownAbsences, "revise", lambda _known, _job, changes, _absences: changes)


def first_warning_hides_all_others(patch):
    list_warnings, topics = problems._list_warnings, frozenset(["warning"])
    patch.setattr(
        problems,
        "_list_warnings",
        lambda job: (replace(x, topics=topics) for x in list_warnings(job)),
    )


def machine_that_has_left_is_missing(patch):
    find = states.find_lost_standby

    def find_among_all(schedule, *given):
        starters = tuple(replace(one, left_wall_ms=0) for one in schedule.starters)
        return find(replace(schedule, starters=starters), *given)

    patch.setattr(states, "find_lost_standby", find_among_all)


def end_of_a_warning_is_a_recovery(patch):
    def find_return(comparison):
        if comparison.earlier_absences and not comparison.after.absences:
            return Finding(Kind.RECOVERED, absences=comparison.earlier_absences)
        return None

    patch.setattr(changes, "find_return", find_return)


def recovery_is_not_told(patch):
    patch.setattr(changes, "find_improvement", lambda _: None)


def schedule_ends_in_silence(patch):
    patch.setattr(changes, "list_schedule_ends", lambda _: ())


def warnings_are_not_told(patch):
    patch.setattr(problems, "_list_warnings", lambda _: ())


def miss_between_two_deliveries_is_lost(patch):
    patch.setattr(changes, "find_skip", lambda _: None)


def checkpoint_stands_still(patch):
    advance = Planner._advance_progress

    def keep_time(planner, old, *given):
        new = advance(planner, old, *given)
        return replace(new, since=old.since or new.since)

    patch.setattr(Planner, "_advance_progress", keep_time)


PLANTED_IN_MESSAGES = [
    (dead_machine_seems_alive, Round("hangs, and then dies"), "not told|false cause"),
    (live_machine_seems_dead, Round("hangs"), "false cause"),
    (hang_is_never_proven, Round("hangs"), "not told"),
    (hang_is_called_a_miss, Round("hangs"), "false cause"),
    (failure_hides_a_hang, Round("fails, and then hangs"), "not told"),
    (forced_run_is_said_to_have_expired, Round(rare="is forced"), "false cause"),
    (machine_is_guessed_from_the_owner, Round("fails"), "false cause"),
    (last_attempt_may_be_stopped_in_silence, Round(rare="is stopped"), "not told"),
    (every_miss_is_blamed_on_the_scheduler, Round(rare="is blocked"), "false cause"),
    (dead_line_looks_like_an_edit, Round(site=troubles.registers_a_dead_line), "false cause"),
    (registration_counts_as_a_start, Round(), "recovery without a problem"),
    (each_change_of_an_unstable_job_is_told, Round("keeps changing"), "noise"),
    (
        unstable_job_settles_after_its_failures_are_dropped,
        Round("changes, and then fails"),
        "not told",
    ),
    (each_job_reports_the_lost_machine, Round(site=troubles.goes_silently), "told twice"),
    (first_warning_hides_all_others, Round(site=troubles.two_go_one_after_the_other), "not told"),
    (machine_that_has_left_is_missing, Round(site=troubles.leaves), "false cause"),
    (end_of_a_warning_is_a_recovery, Round(site=troubles.is_dismissed), "false all-clear"),
    (recovery_is_not_told, Round("fails"), "not told"),
    (schedule_ends_in_silence, Round(site=troubles.edits_a_schedule), "not told"),
    (warnings_are_not_told, Round(site=troubles.has_two_users), "not told"),
    (miss_between_two_deliveries_is_lost, Round(rare="is not started", mute=15), "not told"),
    (checkpoint_stands_still, Round("fails"), "told twice"),
]


@pytest.mark.parametrize(
    ("plant", "trouble", "broken"),
    PLANTED_IN_MESSAGES,
    ids=[case[0].__name__ for case in PLANTED_IN_MESSAGES],
)
@on_virtual_time
async def test_the_reader_of_messages_finds_a_planted_bug(plant, trouble, broken, monkeypatch):
    pace = PACES["nightly" if plant is registration_counts_as_a_start else "frequent"]
    plant(monkeypatch)

    with pytest.raises(ViolationError, match=f"^({broken})"):
        await play_rounds(pace, 2, [trouble])
