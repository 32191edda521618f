"""Reconstructs the state that a job had at an earlier time, from its present record."""

from collections import Counter
from typing import Final

from msgspec.structs import replace

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, RunHistory, Schedule, Starter
from gorilla.service.jobs.records import (
    appeared_ms,
    as_active_run,
    began_ms,
    belongs_to_schedule,
    list_ended_runs,
)
from gorilla.service.jobs.starts import CLOCK_TOLERANCE_MS
from gorilla.service.jobs.states import JobState, JobStatus, compute_status_of_runs

START_LAG_MS_MAX: Final = CLOCK_TOLERANCE_MS
"""A start has its client's time, and reaches the table at most this much later."""


def compute_past_status(present: JobStatus, at_ms: int, now_ms: int) -> JobStatus:
    """Return the status at ``at_ms``, which must not depend on what has been recorded since."""
    runs, active = present.runs, present.active
    wrong_ms = now_ms + CLOCK_TOLERANCE_MS  # later stamps are old ones, from a wrong clock

    def is_later(wall_ms: int) -> bool:
        return at_ms < wall_ms <= wrong_ms

    def has_ended(run: JobRun) -> bool:
        return not is_later(run.wall_ms)

    if active is not None and is_later(active.began_wall_ms):
        active = None
    ended, last = list_ended_runs(runs), runs.last
    later = [run for run in ended if is_later(run.wall_ms)]
    if first := min(later, key=_fencing_token, default=None):
        active = as_active_run(runs.lock, first) if began_ms(first) <= at_ms else None
        with_outcome = (x for x in ended if x.end is not RunEndStatus.UNKNOWN and has_ended(x))
        last = max(with_outcome, key=_fencing_token, default=None)
    latest_run_ms = active.began_wall_ms if active else began_ms(last) if last else 0
    schedules = (*(one for one in runs.ended if is_later(one.ended_wall_ms)), *runs.schedules)
    ended_before = (one for one in runs.ended if not is_later(one.ended_wall_ms))
    # A schedule that has come back was ended then, so its last failure was no problem.
    yet_to_come = [one for one in schedules if is_later(appeared_ms(one))]
    past = replace(
        runs,
        done=tuple(filter(has_ended, runs.done)) if later else runs.done,
        undone=tuple(filter(has_ended, runs.undone)),
        last=last,
        schedules=tuple(
            _cut_schedule(one, present, at_ms, latest_run_ms)
            for one in schedules
            if one not in yet_to_come
        ),
        ended=(*ended_before, *(replace(one, ended_wall_ms=0) for one in yet_to_come)),
        pauses=tuple(one for one in runs.pauses if not is_later(one.from_wall_ms)),
    )
    is_valid = present.since_wall_ms <= at_ms < present.until_wall_ms
    if is_valid and active is present.active and past == runs:
        return present
    return compute_status_of_runs(past, active, at_ms)


def is_older_than_retained(runs: RunHistory, at_ms: int, successes_max: int) -> bool:
    """Return whether the success that was the latest at ``at_ms`` may have been dropped."""
    if len(runs.done) < successes_max:
        return False
    if runs.done[0].wall_ms > at_ms:
        return True
    if len(runs.schedules) < 2:  # noqa: PLR2004
        return False
    largest = Counter(run.schedule_or_period for run in runs.done).most_common(1)[0][0]
    return next(run for run in runs.done if run.schedule_or_period == largest).wall_ms > at_ms


def _fencing_token(run: JobRun) -> int:
    return run.fencing_token


def _cut_schedule(
    schedule: Schedule, present: JobStatus, at_ms: int, latest_run_ms: int
) -> Schedule:
    if schedule.registered_wall_ms and at_ms < schedule.first_start_wall_ms:
        registered = replace(schedule, first_start_wall_ms=0, registered_wall_ms=0)
        schedule = replace(registered, last_start_wall_ms=schedule.registered_wall_ms)
    # A start was certainly known once a run had begun after it.
    known_ms = min(at_ms, max(at_ms - START_LAG_MS_MAX, latest_run_ms))
    return replace(
        schedule,
        last_start_wall_ms=_estimate_last_start_ms(schedule, present, at_ms),
        off_starts_wall_ms=tuple(one for one in schedule.off_starts_wall_ms if one <= known_ms),
        starters=tuple(_cut_starter(one, at_ms) for one in schedule.starters),
    )


def _estimate_last_start_ms(schedule: Schedule, present: JobStatus, at_ms: int) -> int:
    """Return the schedule's last start up to ``at_ms``; only the very latest one is recorded.

    In doubt the schedule was in use, so that it doesn't seem replaced. But if it is off schedule
    now, its runs show whether a newer schedule had suspended that flag.
    """
    own = (one for one in present.schedules if one.schedule is schedule)
    is_off = any(one.off_schedule and one.state is not JobState.MISSED for one in own)
    if schedule.last_start_wall_ms <= at_ms or not is_off:
        return min(schedule.last_start_wall_ms, at_ms)
    runs_ms = (
        began_ms(x) for x in list_ended_runs(present.runs) if belongs_to_schedule(schedule, x)
    )
    return max((x for x in (*runs_ms, *schedule.off_starts_wall_ms) if x <= at_ms), default=at_ms)


def _cut_starter(starter: Starter, at_ms: int) -> Starter:
    if starter.returned_wall_ms > at_ms:
        starter = replace(starter, last_due_wall_ms=starter.absent_after_wall_ms)
    if starter.left_wall_ms > at_ms:
        starter = replace(starter, left_wall_ms=0)
    if starter.sharing and starter.find_sharing_users(at_ms) != starter.sharing_users:
        was_shared = not starter.sharing_users
        sharing = replace(starter.sharing, until_wall_ms=0) if was_shared else None
        starter = replace(starter, sharing=sharing)
    return starter
