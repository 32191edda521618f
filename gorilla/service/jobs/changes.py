"""Finds what has changed in a job between two points in time.

The table stores no states, so both are reconstructed (docs/adr/0034-notifications.md).
"""

from enum import StrEnum
from typing import Final

import msgspec

from gorilla.domain.holders import machine_of
from gorilla.domain.limits import PAUSES_PER_LOCK_MAX
from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.past import (
    START_LAG_MS_MAX,
    began_ms,
    compute_past_status,
    is_older_than_retained,
    list_ended_runs,
)
from gorilla.service.jobs.starts import FAILED_RUN_ENDS
from gorilla.service.jobs.states import (
    JobState,
    JobStatus,
    MissedRun,
    RunListEntry,
    find_excused_times,
)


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


_FAILED_OR_MISSED: Final = frozenset({ChangeKind.FAILED, ChangeKind.MISSED})
"""One problem, so that a job that alternates between the two is reported once."""


class JobChange(msgspec.Struct, frozen=True):
    kind: ChangeKind
    run: RunListEntry | None = None


class Period(msgspec.Struct, frozen=True):
    """The time after ``since_ms``, up to and including ``until_ms``."""

    since_ms: int | None
    """None if nothing has been reported yet, so that all problems are new."""
    until_ms: int


def may_have_changed(present: JobStatus, period: Period) -> bool:
    """Return false if ``present`` shows, without calendar work, that there is no change."""
    runs = present.runs
    if period.since_ms is not None:
        # The margin also covers the difference between the leader's clock and this node's estimate.
        settled_ms = period.since_ms - 2 * START_LAG_MS_MAX
    elif present.is_problem or present.lost_standby:
        return True
    else:
        settled_ms = period.until_ms
    latest = (*runs.done[-1:], *runs.undone[-1:], runs.last)
    return present.since_wall_ms > settled_ms or any(x and x.wall_ms > settled_ms for x in latest)


def find_change(
    present: JobStatus, period: Period, now_ms: int, successes_max: int
) -> JobChange | None:
    """Return the most important change of a job in ``period``, or None."""
    since_ms, after = period.since_ms, compute_past_status(present, period.until_ms, now_ms)
    before = None
    if since_ms is not None and not is_older_than_retained(present.runs, since_ms, successes_max):
        before = compute_past_status(present, since_ms, now_ms)
    old, new = _find_problem(before) if before else None, _find_problem(after)
    if before and old and new and _is_miss_in_doubt(before, present, since_ms or 0):
        old = None
    if new and not (old and (old.kind is new.kind or {old.kind, new.kind} == _FAILED_OR_MISSED)):
        return new
    successes = [] if since_ms is None else [x for x in after.runs.done if x.wall_ms > since_ms]
    if old and not new and successes:
        return JobChange(ChangeKind.RECOVERED, successes[-1])
    if old and not new and old.kind is ChangeKind.OFF_SCHEDULE:
        return JobChange(ChangeKind.RECOVERED)
    if after.lost_standby and not (before and before.lost_standby):
        return JobChange(ChangeKind.LOST_STANDBY)
    if new or since_ms is None:
        return None
    if before and _has_standby_returned(before, after, period):
        return JobChange(ChangeKind.RECOVERED)
    return _find_repair(after, successes, since_ms, successes_max) or _find_skip(after, successes)


def _find_problem(status: JobStatus) -> JobChange | None:
    """Return a job's worst problem; due times that a flag explains are part of that flag."""
    runs, live = status.runs, [one for one in status.schedules if one.replaced_by is None]
    missed = [one for one in live if one.state is JobState.MISSED]
    if status.is_failing:
        failures = (run for run in (*runs.undone, runs.last) if run and run.end in FAILED_RUN_ENDS)
        dues_ms = {one.due_wall_ms for one in live if one.state is JobState.FAILED}
        latest = max(failures, key=lambda x: (x.due_wall_ms in dues_ms, x.fencing_token))
        return JobChange(ChangeKind.FAILED, latest)
    for one in missed:
        if not (one.off_schedule or one.is_missed_by_hang):
            due_ms = one.due_wall_ms
            return JobChange(ChangeKind.MISSED, MissedRun(one.calendar.label(due_ms), due_ms))
    if status.off_schedule:
        return JobChange(ChangeKind.OFF_SCHEDULE)
    if status.is_overrun:
        return JobChange(ChangeKind.OVERRUN, status.active or status.last_success)
    return JobChange(ChangeKind.FUTURE_RUN) if status.future_run else None


def _is_miss_in_doubt(before: JobStatus, present: JobStatus, since_ms: int) -> bool:
    """Return whether a job may only seem to have been missed at the earlier time.

    A first start may state an earlier time, and a run seems to have begun late after an outage.
    A pause that excused the due time may have been dropped since.
    """
    if before.state is not JobState.MISSED or before.is_failing:
        return False
    missed, active = before.schedules[0], present.active
    label, due_ms = missed.calendar.label(missed.due_wall_ms), missed.due_wall_ms
    pauses = present.runs.pauses
    may_have_dropped = len(pauses) == PAUSES_PER_LOCK_MAX and pauses[-1].from_wall_ms > since_ms
    if may_have_dropped and due_ms < pauses[0].from_wall_ms:
        return True
    starts_ms = [began_ms(run) for run in list_ended_runs(present.runs) if run.label == label]
    if active is not None and active.work.label == label:
        starts_ms.append(active.lease.created_wall_ms)
    schedule = present.runs.find_schedule(label) or missed.schedule
    was_on_time = due_ms == schedule.first_due_wall_ms or (
        due_ms == schedule.last_due_wall_ms and schedule.last_start_wall_ms < missed.missed_wall_ms
    )
    return was_on_time and min(starts_ms, default=0) > since_ms


def _has_standby_returned(before: JobStatus, after: JobStatus, period: Period) -> bool:
    """Return whether the warning has ended by a start, and not by its age."""
    return bool(before.lost_standby and not after.lost_standby) and any(
        (period.since_ms or 0) < starter.returned_wall_ms <= period.until_ms
        for schedule in after.runs.schedules
        for starter in schedule.starters
    )


def _find_repair(
    after: JobStatus, successes: list[JobRun], since_ms: int, successes_max: int
) -> JobChange | None:
    """Return the latest failure that a success has followed, unless its machine keeps failing."""
    failures = [run for run in after.runs.undone if run.end in FAILED_RUN_ENDS]
    for run in reversed(failures if successes else []):
        is_repaired = run.wall_ms > since_ms and run.fencing_token < successes[-1].fencing_token
        if is_repaired and not _was_machine_failing(after, failures, run, since_ms, successes_max):
            return JobChange(ChangeKind.REPAIRED, run)
    return None


def _was_machine_failing(
    status: JobStatus, failures: list[JobRun], run: JobRun, since_ms: int, successes_max: int
) -> bool:
    """Return whether the machine of ``run`` had failed by ``since_ms``, and not succeeded since."""
    machine, done = machine_of(run.holder), status.runs.done
    earlier = (x for x in reversed(failures) if x.wall_ms <= since_ms)
    reported = next((x for x in earlier if machine_of(x.holder) == machine), None)
    if reported is None or is_older_than_retained(status.runs, reported.wall_ms, successes_max):
        return False
    between = (x for x in done if reported.fencing_token < x.fencing_token < run.fencing_token)
    return all(machine_of(one.holder) != machine for one in between)


def _find_skip(after: JobStatus, successes: list[JobRun]) -> JobChange | None:
    """Return the latest due time without a run that one of ``successes`` has followed."""
    runs, active = after.runs, after.active
    labels = {run.label for run in list_ended_runs(runs)} | {active.work.label if active else ""}
    by_expression = {one.schedule.expression: one for one in after.schedules}
    for run in reversed(successes):
        status = by_expression.get(str(run.schedule_or_period))
        if status is None:
            continue
        schedule, calendar = status.schedule, status.calendar
        due_ms = calendar.at_or_before(run.due_wall_ms - 1)
        is_known = due_ms >= max(schedule.first_due_wall_ms, schedule.dropped_due_wall_ms + 1)
        if is_known and (label := calendar.label(due_ms)) not in labels:
            missed_ms = due_ms + calendar.grace_ms(due_ms, schedule.grace_ms)
            if not find_excused_times(runs.pauses, schedule, due_ms, missed_ms):
                return JobChange(ChangeKind.SKIPPED, MissedRun(label, due_ms))
    return None
