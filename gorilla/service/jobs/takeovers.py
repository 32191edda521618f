"""Decides whether a failure is still open, because a standby may be about to repair it.

The answer for a point in time must not depend on what is recorded later, so waiters are not used.
"""

from typing import Final

from msgspec.structs import replace

from gorilla.domain.limits import REGULAR_STARTER_STREAK
from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.past import compute_past_status
from gorilla.service.jobs.records import ActiveRun
from gorilla.service.jobs.starts import FAILED_RUN_ENDS
from gorilla.service.jobs.states import JobState, JobStatus, ScheduleStatus

TAKEOVER_MS_MAX: Final = 5_000
"""A takeover begins at most this long after the failure."""


def hide_open_failure(status: JobStatus, at_ms: int, now_ms: int) -> JobStatus:
    """Return the status at ``at_ms`` without an open failure; ``status`` itself if it has none."""
    failure, active = status.runs.last, status.active
    if failure is None or (own := _find_failed_schedule(status, failure)) is None:
        return status
    end_ms = failure.wall_ms + TAKEOVER_MS_MAX
    if active is None:
        is_open = failure.wall_ms <= at_ms < end_ms and _has_standby(own, failure)
    else:
        is_open = is_prompt_takeover(failure, active)
    if not (is_open and _was_healthy(status, own, failure, now_ms)):
        return status
    running = replace(own, state=JobState.RUNNING, is_failing=False, failure=None)
    schedules = tuple(running if one is own else one for one in status.schedules)
    live = [one for one in schedules if one.replaced_by is None]
    return replace(
        status,
        schedules=schedules,
        live_schedules=tuple(live),
        state=min(live, key=lambda one: one.rank).state,
        is_failing=any(one.is_failing for one in live),
    )


def may_have_been_open(status: JobStatus, present: JobStatus, now_ms: int) -> bool:
    """Return whether the failure in ``status`` was followed by a takeover that has failed since.

    After an outage, such a takeover seems to have begun later than it did.
    """
    failure = status.runs.last
    if failure is None or (own := _find_failed_schedule(status, failure)) is None:
        return False
    later = (x for x in present.runs.undone if x.fencing_token > failure.fencing_token)
    is_taken_over = any(_is_takeover(failure, run.label, run.known_machine) for run in later)
    return is_taken_over and _was_healthy(status, own, failure, now_ms)


def _find_failed_schedule(status: JobStatus, run: JobRun) -> ScheduleStatus | None:
    """Return the live schedule whose only problem is ``run``, the first failure of its due time."""
    if not status.is_failing or run.end not in FAILED_RUN_ENDS:
        return None
    for one in status.schedules:
        is_own = (one.schedule.expression, one.due_wall_ms) == (
            run.schedule_or_period,
            run.due_wall_ms,
        )
        if is_own and one.state is JobState.FAILED and not (one.is_overrun or one.replaced_by):
            return one if sum(x.label == run.label for x in status.runs.undone) == 1 else None
    return None


def is_prompt_takeover(failure: JobRun, run: ActiveRun) -> bool:
    is_prompt = run.began_wall_ms <= failure.wall_ms + TAKEOVER_MS_MAX
    return is_prompt and _is_takeover(failure, run.work.label, run.machine)


def _is_takeover(failure: JobRun, label: str, machine: str) -> bool:
    return label == failure.label and machine != failure.known_machine


def _has_standby(status: ScheduleStatus, failure: JobRun) -> bool:
    """Return whether another machine was a regular starter before the due time of ``failure``."""
    first_ms = failure.due_wall_ms
    for _ in range(REGULAR_STARTER_STREAK):
        first_ms = status.calendar.at_or_before(first_ms - 1)
    others = (x for x in status.schedule.starters if x.machine != failure.known_machine)
    others = (one for one in others if not one.left_wall_ms)
    return any(one.is_regular and one.first_due_wall_ms <= first_ms for one in others)


def _was_healthy(status: JobStatus, own: ScheduleStatus, failure: JobRun, now_ms: int) -> bool:
    """Return whether, just before ``failure``, only other schedules had problems, if any."""
    prior = compute_past_status(status, failure.wall_ms - 1, now_ms)
    problems = {
        x.schedule.expression for x in prior.schedules if x.is_problem and not x.replaced_by
    }
    return own.schedule.expression not in problems if problems else not prior.is_problem
