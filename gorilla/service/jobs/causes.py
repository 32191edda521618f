"""Finds the cause of a failure, a miss or an overrun, as far as there is evidence for one."""

from enum import StrEnum
from typing import Final

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, RunHistory
from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.records import ActiveRun, appeared_ms, belongs_to_schedule
from gorilla.service.jobs.rules import SLOW_RUN_FACTOR_MAX, has_overrun
from gorilla.service.jobs.starts import CLOCK_TOLERANCE_MS
from gorilla.service.jobs.states import JobState, JobStatus, ScheduleStatus

EDIT_ROLLOUT_MS_MAX: Final = 24 * 3_600_000
EDIT_ROLLOUT_DUE_TIMES_MAX: Final = 3
"""An edit reaches all machines within this time or this many due times, whichever is longer."""

_LONG_RUN_FACTOR: Final = 10
"""A run that has been alive for this many times the longest normal silence needs no more proof."""


class Cause(StrEnum):
    """The causes of findings; ``gorilla.wire.jobs`` lists them by kind."""

    EXIT_CODE = "exitCode"
    LEASE_EXPIRED = "leaseExpired"
    FORCED = "forced"
    LOST = "lost"
    STOPPED = "stopped"
    UNSTABLE = "unstable"
    NOT_STARTED = "notStarted"
    BLOCKED = "blocked"
    SCHEDULE_CHANGED = "scheduleChanged"
    HANGING = "hanging"
    SILENT_MACHINE = "silentMachine"
    UNFINISHED = "unfinished"
    SLOW = "slow"
    SCHEDULES_DIFFER = "schedulesDiffer"
    MOVED = "moved"


def find_failure_cause(run: JobRun) -> Cause:
    if run.end is RunEndStatus.LOST:
        return {True: Cause.FORCED, False: Cause.LEASE_EXPIRED, None: Cause.LOST}[run.is_forced]
    return Cause.EXIT_CODE if run.end is RunEndStatus.FAILED else Cause.STOPPED


def find_miss_cause(job: JobStatus, missed: ScheduleStatus, at_ms: int) -> Cause:
    """Return how far the starts since the first missed due time got."""
    if find_stopped_run(job.runs, missed):
        return Cause.STOPPED
    if _was_started(missed, at_ms):
        return Cause.BLOCKED if _was_blocked(missed) else Cause.NOT_STARTED
    if find_edited_schedule(job, missed):
        return Cause.SCHEDULE_CHANGED
    return Cause.NOT_STARTED


def _was_started(missed: ScheduleStatus, at_ms: int) -> bool:
    """Return whether the missed due time or a later one has had a start."""
    schedule = missed.schedule
    if not schedule.has_started:
        return False
    return missed.due_wall_ms <= schedule.last_due_wall_ms <= at_ms + CLOCK_TOLERANCE_MS


def _was_blocked(missed: ScheduleStatus) -> bool:
    """If 03:00 is missed, the start of the run that goes on at 04:00 shows nothing about it."""
    is_late_run = missed.is_running and missed.schedule.last_start_wall_ms >= missed.missed_wall_ms
    return not is_late_run or _has_started_without_a_gap(missed)


def _has_started_without_a_gap(missed: ScheduleStatus) -> bool:
    """Return whether a machine has started the missed due time, and each later one."""
    due_ms = missed.due_wall_ms
    for starter in missed.machines:
        spans_due_time = starter.first_due_wall_ms <= due_ms < starter.last_due_wall_ms
        if spans_due_time and starter.returned_wall_ms < due_ms:
            return True
    return False


def find_stopped_run(runs: RunHistory, missed: ScheduleStatus) -> JobRun | None:
    """Return the latest run for a missed due time that began, and ended without an outcome."""
    for run in reversed(runs.undone):
        if run.end is not RunEndStatus.UNKNOWN or run.attempts == 0:
            continue
        if belongs_to_schedule(missed.schedule, run) and run.due_wall_ms >= missed.due_wall_ms:
            return run
    return None


def find_edited_schedule(job: JobStatus, missed: ScheduleStatus) -> ScheduleStatus | None:
    """Return a newer schedule of the job that appeared when the starts of ``missed`` ceased."""
    old = missed.schedule
    if not old.has_started:
        return None
    from_ms = old.last_due_wall_ms
    for _ in range(EDIT_ROLLOUT_DUE_TIMES_MAX):
        from_ms = missed.calendar.at_or_before(from_ms - 1)
    from_ms = min(from_ms, old.last_start_wall_ms - EDIT_ROLLOUT_MS_MAX)
    from_ms = max(from_ms, old.first_start_wall_ms + 1)
    for status in job.live_schedules:
        if status.state is not JobState.MISSED and appeared_ms(status.schedule) >= from_ms:
            return status
    return None


def find_overrun_cause(
    status: ScheduleStatus,
    active: ActiveRun | None,
    extensions: Extensions | None,
    at_ms: int,
    *,
    is_present: bool,
) -> Cause:
    """Return why a schedule overruns at ``at_ms``, which may be before the latest extension."""
    if at_ms < status.overrun_wall_ms:
        return Cause.SLOW  # only the latest success shows the overrun
    assert active is not None
    if extensions is not None:
        if extensions.is_overdue(at_ms):
            return Cause.SILENT_MACHINE
        hang_ms = _find_hang_ms(status, active)
        is_proven = is_present and extensions.last_wall_ms >= hang_ms
        if is_proven or _was_hanging(active, extensions, hang_ms, at_ms):
            return Cause.HANGING
    return Cause.SLOW if status.slow else Cause.UNFINISHED


def _find_hang_ms(status: ScheduleStatus, active: ActiveRun) -> int:
    """Return from when a run hangs if it goes on; later if the run before was too long as well."""
    previous = status.slow
    if status.failure is not None and has_overrun(status.calendar, status.failure):
        previous = status.failure
    if previous is None:
        return status.overrun_wall_ms
    usual_ms = previous.held_ms or 0
    return max(status.overrun_wall_ms, active.began_wall_ms + SLOW_RUN_FACTOR_MAX * usual_ms)


def _was_hanging(active: ActiveRun, extensions: Extensions, hang_ms: int, at_ms: int) -> bool:
    # Only the latest extension is known. So the verdict comes at a fixed time, by which a machine
    # that is not silent must have extended; then all requests agree on whether it is news.
    silence_ms = extensions.overdue_after_ms
    is_long = hang_ms - active.began_wall_ms >= _LONG_RUN_FACTOR * silence_ms
    verdict_ms = hang_ms if is_long else hang_ms + silence_ms
    return at_ms >= verdict_ms and extensions.last_wall_ms >= verdict_ms - silence_ms
