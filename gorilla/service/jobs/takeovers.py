"""Decides whether a failure is still *open*, because a standby may be about to repair it.

If web-1 fails at 03:00:10 and web-2 begins the same due time at 03:00:11, the failure is open until
that run ends. The answer for a point in time must not depend on what is recorded later, so waiters
are not used.
"""

from typing import Final

from msgspec.structs import replace

from gorilla.domain.holders import is_same_host
from gorilla.domain.limits import REGULAR_STARTER_STREAK
from gorilla.domain.state.results import JobRun, RunHistory, Schedule
from gorilla.service.jobs.past import START_LAG_MS_MAX, compute_past_status
from gorilla.service.jobs.records import ActiveRun, began_ms
from gorilla.service.jobs.starts import CLOCK_TOLERANCE_MS, FAILED_RUN_ENDS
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

    A run's beginning is not recorded, but computed: the wall time of its end, less the time for
    which it held the lock. That duration is cluster time, which stands still without a leader. So
    an outage shortens the duration, and the run seems to have begun later::

        03:00:20  web-1 fails.
        03:00:21  web-2 takes over.
        03:00:28  A check (``at_ms``) sees the takeover, and reports nothing.
        03:00:30  The cluster has no leader for 10 s.
        03:00:50  web-2 fails, after 19 s of cluster time. It seems to have begun at 03:00:31.

    ``before`` is the status at 03:00:28 as it is reconstructed now. It shows a failure without a
    takeover, which that check would have reported. Without this function, no check would report it.
    """
    found = _find_first_failure(before)
    if found is None:
        return False
    failed, failure = found
    for run in after.runs.undone:
        if not _is_takeover(failure, run.label, run.known_machine):
            continue
        if not _was_started_late(after.runs, run, failure, at_ms):
            return _was_healthy(before, failed, failure, now_ms)
    return False


def _was_started_late(runs: RunHistory, run: JobRun, failure: JobRun, at_ms: int) -> bool:
    """Return whether the start of ``run`` is known, and too late for a takeover at ``at_ms``."""
    schedule = runs.find_schedule(run.label)
    if schedule is None or not _is_last_start_of(schedule, run):
        return False
    # A start has its client's time, which no outage changes, but which may be ahead.
    prompt_until_ms = failure.wall_ms + TAKEOVER_MS_MAX + CLOCK_TOLERANCE_MS
    return schedule.last_start_wall_ms > max(at_ms, prompt_until_ms)


def _is_last_start_of(schedule: Schedule, run: JobRun) -> bool:
    """Return whether the schedule's last start, the only one that is recorded, began ``run``."""
    # ``gorilla job run`` repeats its start under another owner name, to restore the attempts.
    is_same_starter = schedule.holder == run.holder or is_same_host(schedule.holder, run.holder)
    if schedule.last_due_wall_ms != run.due_wall_ms or not is_same_starter:
        return False
    return 0 <= began_ms(run) - schedule.last_start_wall_ms <= START_LAG_MS_MAX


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
