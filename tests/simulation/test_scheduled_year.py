"""In a year of jobs, each due time has one success or is reported, and no alarm is false."""

import os

import pytest
from msgspec.structs import replace

from gorilla.domain.rules import results
from gorilla.domain.state.results import RunHistory
from gorilla.domain.state.snapshot_format import FrozenTable
from gorilla.service.jobs import calendar, monitor, starts, states
from gorilla.service.jobs.calendar import CronSchedule
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.replication import replica
from gorilla.wire.times import LAST_WALL_MS, format_timestamp
from tests.support.scheduled_year.oracle import ViolationError
from tests.support.scheduled_year.shared_locks import JOBS, Year
from tests.support.selection import long, sized
from tests.support.service.node import on_virtual_time

YEARS = int(os.environ.get("GORILLA_TEST_YEARS", "4"))
"""Number of seeds in a long run, each of which simulates a year."""


@pytest.fixture(autouse=True)
def _few_time_marks(monkeypatch):
    """A run that hangs for a day would cost 40,000 entries."""
    monkeypatch.setattr(replica, "TIME_ENTRY_INTERVAL_MS", 600_000)


@pytest.mark.parametrize("seed", [1, *map(long, range(2, YEARS + 1))])
@on_virtual_time
async def test_every_scheduled_run_in_a_year_succeeds_once_or_is_reported_as_a_problem(seed):
    days = sized(95, 365)
    year = Year(seed, days)

    await year.play()

    print(dict(sorted(year.seen.items())))
    assert year.seen["due times"] > year.seen["due times with one success"] > 3 * days
    # Stray starts that happen to be regular raise a false alarm (docs/safety.md), but rarely.
    assert year.seen["looks off schedule"] <= sized(0, 0.01) * len(JOBS) * year.seen["looks"]
    assert set(+year.seen) >= {
        *(f"starts: {kind}" for kind in ("early", "late", "very late", "repeated", "catch-up")),
        *(f"runs: {fate}" for fate in ("fails", "dies", "hangs")),
        *(f"states: {state}" for state in ("ok", "failed", "missed", "running", "overrun")),
        "outages",
        "warnings",
    }


def label_from_the_day_of_the_start(patch):
    resolve = ScheduledJobStart.resolve

    def by_day(start, *given):
        _, due = resolve(start, *given)
        return f"{format_timestamp(due.started_wall_ms)[:10]} [{due.expression}]", due

    patch.setattr(ScheduledJobStart, "resolve", by_day)


def no_allowance_for_early_starts(patch):
    patch.setattr(starts, "EARLY_START_MS_MAX", 0)


def zone_is_ignored(patch):
    resolve = ScheduledJobStart.resolve
    patch.setattr(
        ScheduledJobStart, "resolve", lambda start, *x: resolve(replace(start, zone="UTC"), *x)
    )


def label_is_the_moment_in_every_zone(patch):
    patch.setattr(calendar, "_EVERY_HOUR_FIELDS", {"2"})


def schedules_share_their_labels(patch):
    def by_time(runs, label, _period_s=0):
        return next((run for run in runs.done if run.label[:16] == label[:16]), None)

    patch.setattr(RunHistory, "find_successful_run", by_time)


def shared_lock_has_the_label(patch):
    patch.setattr(results, "labelled_locks", lambda _state, request: request.locks)


def no_grace(patch):
    patch.setattr(CronSchedule, "grace_ms", lambda *_: 1)


def nothing_is_ever_missed(patch):
    patch.setattr(CronSchedule, "grace_ms", lambda *_: LAST_WALL_MS)


def remembered_states_never_expire(patch):
    compute_job_status = states.compute_job_status
    patch.setattr(
        monitor,
        "compute_job_status",
        lambda *given: replace(compute_job_status(*given), until_wall_ms=LAST_WALL_MS),
    )


def snapshots_lose_the_new_fields(patch):
    patch.setattr(FrozenTable, "format_version", 3)


@pytest.mark.parametrize(
    ("plant", "broken"),
    [
        (label_from_the_day_of_the_start, "skipped|ran twice|false"),
        (no_allowance_for_early_starts, "skipped|ran twice"),
        pytest.param(zone_is_ignored, "skipped|ran twice|no due time", marks=pytest.mark.long),
        (label_is_the_moment_in_every_zone, "ran twice"),
        (schedules_share_their_labels, "skipped"),
        (shared_lock_has_the_label, "skipped|refused"),
        pytest.param(no_grace, "false alarm|false warning", marks=pytest.mark.long),
        (nothing_is_ever_missed, "false all-clear"),
        pytest.param(remembered_states_never_expire, "false all-clear", marks=pytest.mark.long),
        pytest.param(snapshots_lose_the_new_fields, "unlisted", marks=pytest.mark.long),
    ],
)
@on_virtual_time
async def test_the_checker_finds_a_planted_bug(plant, broken, monkeypatch):
    plant(monkeypatch)

    with pytest.raises(ViolationError, match=f"^({broken})"):
        await Year(1).play()
