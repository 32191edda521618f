"""Names a job's problems, and says which of them takes precedence."""

from collections.abc import Callable
from enum import StrEnum
from typing import Final

import msgspec

from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.records import MissedRun, RunListEntry
from gorilla.service.jobs.starts import FAILED_RUN_ENDS
from gorilla.service.jobs.states import JobState, JobStatus, ScheduleStatus


class ChangeKind(StrEnum):
    """The kinds of changes, worst first; ``gorilla.wire.job_changes`` describes them."""

    MISSED = "missed"
    FAILED = "failed"
    OVERRUN = "overrun"
    OFF_SCHEDULE = "offSchedule"
    FUTURE_RUN = "futureRun"
    LOST_STANDBY = "lostStandby"
    SKIPPED = "skipped"
    REPAIRED = "repaired"
    RECOVERED = "recovered"


class JobChange(msgspec.Struct, frozen=True):
    kind: ChangeKind
    run: RunListEntry | None = None


def _find_failure(status: JobStatus) -> JobChange | None:
    failing = [one for one in list_broken_schedules(status) if one.is_failing]
    return describe_failure(status, failing) if status.is_failing else None


def _find_miss(status: JobStatus) -> JobChange | None:
    return next(map(describe_miss, list_broken_schedules(status)), None)


def _find_off_schedule(status: JobStatus) -> JobChange | None:
    return JobChange(ChangeKind.OFF_SCHEDULE) if status.off_schedule else None


def _find_overrun(status: JobStatus) -> JobChange | None:
    run = status.active or status.last_success
    return JobChange(ChangeKind.OVERRUN, run) if status.is_overrun else None


def _find_future_run(status: JobStatus) -> JobChange | None:
    return JobChange(ChangeKind.FUTURE_RUN) if status.future_run else None


_PRECEDENCE: Final[tuple[Callable[[JobStatus], JobChange | None], ...]] = (
    _find_failure,
    _find_miss,
    _find_off_schedule,
    _find_overrun,
    _find_future_run,
)
"""The problems, worst first. A lost standby is only a warning, and comes after all of them."""


def find_worst_problem(status: JobStatus) -> JobChange | None:
    return next(filter(None, (find(status) for find in _PRECEDENCE)), None)


def list_broken_schedules(status: JobStatus) -> list[ScheduleStatus]:
    """Return the live schedules that are failing, or missed without a flag that explains it."""
    return [
        one
        for one in status.schedules
        if one.replaced_by is None
        and (
            one.is_failing
            or (one.state is JobState.MISSED and not (one.off_schedule or one.is_missed_by_hang))
        )
    ]


def describe_failure(status: JobStatus, failing: list[ScheduleStatus]) -> JobChange:
    runs = status.runs
    failures = (run for run in (*runs.undone, runs.last) if run and run.end in FAILED_RUN_ENDS)
    dues = {(one.schedule.expression, one.due_wall_ms) for one in failing}
    expressions = {one.schedule.expression for one in failing}

    def rank(run: JobRun) -> tuple[bool, bool, int]:
        series = run.schedule_or_period
        return (series, run.due_wall_ms) in dues, series in expressions, run.fencing_token

    return JobChange(ChangeKind.FAILED, max(failures, key=rank))


def describe_miss(status: ScheduleStatus) -> JobChange:
    due_ms = status.due_wall_ms
    return JobChange(ChangeKind.MISSED, MissedRun(status.calendar.label(due_ms), due_ms))
