"""Decides whether a failure is still *open*, because a standby may be about to repair it.

If web-1 fails at 03:00:10 and web-2 begins the same due time at 03:00:11, the failure is open until
that run ends. The answer for a point in time must not depend on what is recorded later, so waiters
are not used.
"""

from typing import Final

from msgspec.structs import replace

from gorilla.domain.limits import REGULAR_STARTER_STREAK
from gorilla.domain.state.results import JobRun, RunHistory
from gorilla.service.jobs.past import START_LAG_MS_MAX, compute_past_status
from gorilla.service.jobs.records import ActiveRun, began_ms
from gorilla.service.jobs.starts import FAILED_RUN_ENDS
from gorilla.service.jobs.states import JobState, JobStatus, ScheduleStatus

TAKEOVER_MS_MAX: Final = 5_000
"""A takeover begins at most this long after the failure."""


def hide_open_failure(job: JobStatus, at_ms: int, now_ms: int) -> JobStatus:
    """Return the status at ``at_ms`` without an open failure; ``job`` itself if it has none."""
    found = _find_first_failure(job)
    if found is None:
        return job
    failed, failure = found
    if job.active is not None:
        is_open = is_prompt_takeover(failure, job.active)
    else:
        is_recent = failure.wall_ms <= at_ms < failure.wall_ms + TAKEOVER_MS_MAX
        is_open = is_recent and _has_standby(failed, failure)
    if is_open and _was_healthy(job, failed, failure, now_ms):
        return _show_as_running(job, failed)
    return job


def may_have_been_open(before: JobStatus, after: JobStatus, at_ms: int, now_ms: int) -> bool:
    """Return whether a takeover that has failed since may have been going on at ``at_ms``.

    After an outage, such a takeover seems to have begun later than it did, so ``before`` lacks it.
    """
    found = _find_first_failure(before)
    if found is None:
        return False
    failed, failure = found
    for run in after.runs.undone:
        if not _is_takeover(failure, run.label, run.known_machine):
            continue
        if not _was_started_after(after.runs, run, at_ms):
            return _was_healthy(before, failed, failure, now_ms)
    return False


def _was_started_after(runs: RunHistory, run: JobRun, at_ms: int) -> bool:
    """Return whether the schedule's last start is after ``at_ms``, and is the start of ``run``."""
    schedule = runs.find_schedule(run.label)
    if schedule is None or schedule.last_start_wall_ms <= at_ms:
        return False
    return abs(began_ms(run) - schedule.last_start_wall_ms) <= START_LAG_MS_MAX


def is_prompt_takeover(failure: JobRun, run: ActiveRun) -> bool:
    is_prompt = run.began_wall_ms <= failure.wall_ms + TAKEOVER_MS_MAX
    return is_prompt and _is_takeover(failure, run.work.label, run.machine)


def _is_takeover(failure: JobRun, label: str, machine: str) -> bool:
    return label == failure.label and machine != failure.known_machine


def _find_first_failure(job: JobStatus) -> tuple[ScheduleStatus, JobRun] | None:
    """Return the last run with its schedule, if it is the first failure of its due time.

    That failure must be the only problem of the schedule.
    """
    run = job.runs.last
    if run is None or run.end not in FAILED_RUN_ENDS:
        return None
    if sum(other.label == run.label for other in job.runs.undone) != 1:
        return None
    for status in job.live_schedules:
        if status.state is not JobState.FAILED or status.is_overrun:
            continue
        is_own = status.schedule.expression == run.schedule_or_period
        if is_own and status.due_wall_ms == run.due_wall_ms:
            return status, run
    return None


def _has_standby(failed: ScheduleStatus, failure: JobRun) -> bool:
    """Return whether another machine was a regular starter before the due time of ``failure``."""
    first_ms = failure.due_wall_ms
    for _ in range(REGULAR_STARTER_STREAK):
        first_ms = failed.calendar.at_or_before(first_ms - 1)
    for starter in failed.schedule.starters:
        if starter.machine == failure.known_machine or starter.left_wall_ms:
            continue
        if starter.is_regular and starter.first_due_wall_ms <= first_ms:
            return True
    return False


def _was_healthy(job: JobStatus, failed: ScheduleStatus, failure: JobRun, now_ms: int) -> bool:
    """Return whether, just before ``failure``, only other schedules had problems, if any."""
    prior = compute_past_status(job, failure.wall_ms - 1, now_ms)
    troubled = {status.schedule.expression for status in prior.live_schedules if status.is_problem}
    if not troubled:
        return not prior.is_problem
    return failed.schedule.expression not in troubled


def _show_as_running(job: JobStatus, failed: ScheduleStatus) -> JobStatus:
    running = replace(failed, state=JobState.RUNNING, is_failing=False, failure=None)
    schedules = tuple(running if status is failed else status for status in job.schedules)
    live = tuple(running if status is failed else status for status in job.live_schedules)
    return replace(
        job,
        schedules=schedules,
        live_schedules=live,
        state=min(live, key=lambda status: status.rank).state,
        is_failing=any(status.is_failing for status in live),
    )
