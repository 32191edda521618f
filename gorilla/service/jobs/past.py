"""Reconstructs the status that a job had at an earlier time, from its present record.

Each ``_rewind`` function takes out of one part of the record what was added after that time. The
ordinary rules then judge the rest.
"""

from collections import Counter
from typing import Final, NamedTuple

from msgspec.structs import replace

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, RunHistory, Schedule, Starter
from gorilla.service.jobs.records import (
    ActiveRun,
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


class _Moment(NamedTuple):
    """The earlier time ``at_ms``, as seen from ``now_ms``."""

    at_ms: int
    now_ms: int

    def is_before(self, wall_ms: int) -> bool:
        # A stamp from next year is not later, but an old one from a wrong clock.
        return self.at_ms < wall_ms <= self.now_ms + CLOCK_TOLERANCE_MS


def compute_past_status(present: JobStatus, at_ms: int, now_ms: int) -> JobStatus:
    """Return the status at ``at_ms``, which must not depend on what has been recorded since."""
    moment = _Moment(at_ms, now_ms)
    runs, active = _rewind_runs(present, moment)
    known_ms = _find_known_starts_ms(runs, active, at_ms)
    schedules, ended = _split_schedules(runs, moment)
    runs = replace(
        runs,
        schedules=tuple(
            _rewind_schedule(schedule, present, at_ms, known_ms) for schedule in schedules
        ),
        ended=tuple(ended),
        pauses=tuple(pause for pause in runs.pauses if not moment.is_before(pause.from_wall_ms)),
    )
    is_unchanged = active is present.active and runs == present.runs
    if is_unchanged and present.is_valid_at(at_ms):
        return present
    return compute_status_of_runs(runs, active, at_ms)


def is_older_than_retained(runs: RunHistory, at_ms: int, successes_max: int) -> bool:
    """Return whether the success that was the latest at ``at_ms`` may have been dropped."""
    if len(runs.done) < successes_max:
        return False
    if runs.done[0].wall_ms > at_ms:
        return True
    # The table drops from the largest series, so a monthly success outlives many hourly ones.
    [(largest, _)] = Counter(run.schedule_or_period for run in runs.done).most_common(1)
    oldest = next(run for run in runs.done if run.schedule_or_period == largest)
    return oldest.wall_ms > at_ms


# Runs


def _rewind_runs(present: JobStatus, moment: _Moment) -> tuple[RunHistory, ActiveRun | None]:
    """Return the record with the runs that had ended, and the run that was in progress."""
    runs = present.runs
    later = [run for run in list_ended_runs(runs) if moment.is_before(run.wall_ms)]
    if not later:
        active = present.active
        if active is not None and moment.is_before(active.began_wall_ms):
            return runs, None
        return runs, active
    earlier = replace(
        runs,
        done=tuple(run for run in runs.done if not moment.is_before(run.wall_ms)),
        undone=tuple(run for run in runs.undone if not moment.is_before(run.wall_ms)),
        last=_find_last_outcome(runs, moment),
    )
    next_to_end = min(later, key=_get_fencing_token)
    if began_ms(next_to_end) > moment.at_ms:
        return earlier, None
    return earlier, as_active_run(runs.lock, next_to_end)


def _find_last_outcome(runs: RunHistory, moment: _Moment) -> JobRun | None:
    """Return the latest run that had ended; as in the table, a stopped one hides no failure."""
    for run in sorted(list_ended_runs(runs), key=_get_fencing_token, reverse=True):
        if run.end is not RunEndStatus.UNKNOWN and not moment.is_before(run.wall_ms):
            return run
    return None


def _get_fencing_token(run: JobRun) -> int:
    return run.fencing_token


# Schedules


def _split_schedules(runs: RunHistory, moment: _Moment) -> tuple[list[Schedule], list[Schedule]]:
    """Return the schedules that were in use, and all others."""
    ended, not_ended = [], []
    for schedule in runs.ended:
        if moment.is_before(schedule.ended_wall_ms):
            not_ended.append(schedule)
        else:
            ended.append(schedule)
    in_use = []
    for schedule in (*not_ended, *runs.schedules):
        if moment.is_before(appeared_ms(schedule)):
            # If it has come back since, it was ended then, and its last failure was no problem.
            ended.append(replace(schedule, ended_wall_ms=0))
        else:
            in_use.append(schedule)
    return in_use, ended


def _find_known_starts_ms(runs: RunHistory, active: ActiveRun | None, at_ms: int) -> int:
    """Return the time up to which the table certainly had all starts at ``at_ms``.

    A start with the time 03:00:00 may arrive at 03:00:40. But it was there once a run had begun.
    """
    latest_run_ms = 0
    if active is not None:
        latest_run_ms = active.began_wall_ms
    elif runs.last is not None:
        latest_run_ms = began_ms(runs.last)
    return min(at_ms, max(at_ms - START_LAG_MS_MAX, latest_run_ms))


def _rewind_schedule(schedule: Schedule, present: JobStatus, at_ms: int, known_ms: int) -> Schedule:
    if schedule.registered_wall_ms and at_ms < schedule.first_start_wall_ms:
        schedule = _undo_first_start(schedule)
    off_starts_ms = (start_ms for start_ms in schedule.off_starts_wall_ms if start_ms <= known_ms)
    return replace(
        schedule,
        last_start_wall_ms=_estimate_last_start_ms(schedule, present, at_ms),
        off_starts_wall_ms=tuple(off_starts_ms),
        starters=tuple(_rewind_starter(starter, at_ms) for starter in schedule.starters),
    )


def _undo_first_start(schedule: Schedule) -> Schedule:
    """Return a schedule as it was while it had only been registered."""
    return replace(
        schedule,
        first_start_wall_ms=0,
        registered_wall_ms=0,
        last_start_wall_ms=schedule.registered_wall_ms,
    )


def _estimate_last_start_ms(schedule: Schedule, present: JobStatus, at_ms: int) -> int:
    """Return the schedule's last start up to ``at_ms``; only the very latest one is recorded."""
    if schedule.last_start_wall_ms <= at_ms:
        return schedule.last_start_wall_ms
    if not _is_off_schedule(present, schedule):
        return at_ms  # in doubt the schedule was in use, so that it doesn't seem replaced
    # A newer schedule suspends that problem until the old one is started again. The reader must
    # hear that it is back, so the real starts have to show whether it was suspended.
    own_runs = [run for run in list_ended_runs(present.runs) if belongs_to_schedule(schedule, run)]
    starts_ms = (*map(began_ms, own_runs), *schedule.off_starts_wall_ms)
    return max((start_ms for start_ms in starts_ms if start_ms <= at_ms), default=at_ms)


def _is_off_schedule(job: JobStatus, schedule: Schedule) -> bool:
    for status in job.schedules:
        if status.schedule is schedule:
            return bool(status.off_schedule) and status.state is not JobState.MISSED
    return False


# Machines


def _rewind_starter(starter: Starter, at_ms: int) -> Starter:
    if starter.returned_wall_ms > at_ms:
        starter = replace(starter, last_due_wall_ms=starter.absent_after_wall_ms)
    if starter.left_wall_ms > at_ms:
        starter = replace(starter, left_wall_ms=0)
    return _rewind_sharing(starter, at_ms)


def _rewind_sharing(starter: Starter, at_ms: int) -> Starter:
    if starter.find_sharing_users(at_ms) == starter.sharing_users:
        return starter
    if starter.sharing_users:
        return replace(starter, sharing=None)  # the sharing began later
    assert starter.sharing is not None
    return replace(starter, sharing=replace(starter.sharing, until_wall_ms=0))
