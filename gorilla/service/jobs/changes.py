"""Finds what has changed in a job between two points in time.

The table stores no states, so both are reconstructed (docs/adr/0034-notifications.md).
"""

from typing import Final

import msgspec

from gorilla.domain.holders import machine_of
from gorilla.domain.limits import PAUSES_PER_LOCK_MAX
from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.past import START_LAG_MS_MAX, compute_past_status, is_older_than_retained
from gorilla.service.jobs.problems import (
    ChangeKind,
    JobChange,
    describe_failure,
    describe_miss,
    find_worst_problem,
    list_broken_schedules,
)
from gorilla.service.jobs.records import MissedRun, began_ms, list_ended_runs, list_failures
from gorilla.service.jobs.rules import find_excused_times
from gorilla.service.jobs.states import JobState, JobStatus
from gorilla.service.jobs.takeovers import hide_open_failure, may_have_been_open

_FAILED_OR_MISSED: Final = frozenset({ChangeKind.FAILED, ChangeKind.MISSED})
"""One problem, so that a job that alternates between the two is reported once."""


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


def needs_attention(present: JobStatus, at_ms: int, now_ms: int) -> bool:
    """Return whether a notifier has a problem or a warning to remind of."""
    return bool(present.lost_standby) or hide_open_failure(present, at_ms, now_ms).is_problem


def find_change(
    present: JobStatus, period: Period, now_ms: int, successes_max: int
) -> JobChange | None:
    """Return the most important change of a job in ``period``, or None."""
    since_ms, after = period.since_ms, compute_past_status(present, period.until_ms, now_ms)
    after = hide_open_failure(after, period.until_ms, now_ms)
    if since_ms is None:
        return find_worst_problem(after) or _find_new_warning(None, after)
    before, reported_ms = None, since_ms
    if not is_older_than_retained(present.runs, since_ms, successes_max):
        past = compute_past_status(present, since_ms, now_ms)
        before = hide_open_failure(past, since_ms, now_ms)
        if before is not past and past.runs.last:
            reported_ms = past.runs.last.wall_ms - 1
    if find_worst_problem(after):
        new = _find_new_problem(before, after, present, since_ms, now_ms)
        return new or _find_new_warning(before, after)
    successes = [run for run in after.runs.done if run.wall_ms > since_ms]
    if change := _find_recovery(before, successes) or _find_new_warning(before, after):
        return change
    if before and _has_standby_returned(before, after, period):
        return JobChange(ChangeKind.RECOVERED)
    repair = _find_repair(after, successes, reported_ms, successes_max)
    return repair or _find_skip(after, successes)


def _find_new_problem(
    before: JobStatus | None, after: JobStatus, present: JobStatus, since_ms: int, now_ms: int
) -> JobChange | None:
    old, new = before and find_worst_problem(before), find_worst_problem(after)
    if not (before and old and new) or _is_miss_in_doubt(before, present, since_ms):
        return new
    is_known = old.kind is new.kind or {old.kind, new.kind} == _FAILED_OR_MISSED
    return _find_further_problem(before, after, now_ms) if is_known else new


def _find_recovery(before: JobStatus | None, successes: list[JobRun]) -> JobChange | None:
    if not (old := before and find_worst_problem(before)):
        return None
    if successes:
        return JobChange(ChangeKind.RECOVERED, successes[-1])
    return JobChange(ChangeKind.RECOVERED) if old.kind is ChangeKind.OFF_SCHEDULE else None


def _find_new_warning(before: JobStatus | None, after: JobStatus) -> JobChange | None:
    is_new = after.lost_standby and not (before and before.lost_standby)
    return JobChange(ChangeKind.LOST_STANDBY) if is_new else None


def _find_further_problem(before: JobStatus, after: JobStatus, now_ms: int) -> JobChange | None:
    """Return the problem of a schedule that has become failed or missed beside another problem."""
    known: set[str | int] = {one.schedule.expression for one in list_broken_schedules(before)}
    if before.runs.last and may_have_been_open(before, after, now_ms):
        known.discard(before.runs.last.schedule_or_period)
    broken = [x for x in list_broken_schedules(after) if x.schedule.expression not in known]
    if failing := [one for one in broken if one.is_failing]:
        return describe_failure(after, failing)
    return describe_miss(broken[0]) if broken else None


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
        starts_ms.append(active.began_wall_ms)
    if not starts_ms and present.runs.may_have_dropped(label, due_ms):
        return since_ms < missed.calendar.after(due_ms)  # the dropped run may have been going on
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
    failures = list_failures(after.runs)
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
