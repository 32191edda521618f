"""Each mistake with a scheduled job is reported in time and until its repair, and nothing else."""

import os

import pytest
from msgspec.structs import replace

from gorilla.service.jobs import monitor, rules, states
from gorilla.service.jobs.clock import LeaderClock
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.jobs.states import JobState
from gorilla.service.locks import waits
from gorilla.service.replication import replica
from gorilla.wire.times import LAST_WALL_MS
from tests.support.scheduled_year.alerts import check_alerts, job_metrics, job_rules
from tests.support.scheduled_year.cluster import HEARTBEAT_INTERVAL_S
from tests.support.scheduled_year.machines import UserYear
from tests.support.scheduled_year.oracle import ViolationError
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
    find = rules.find_disagreement

    def find_forever(calendar, starts_ms, now_ms):
        found = find(calendar, starts_ms, max(starts_ms, default=now_ms))
        return found and found._replace(until_wall_ms=LAST_WALL_MS)

    patch.setattr(rules, "find_disagreement", find_forever)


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
