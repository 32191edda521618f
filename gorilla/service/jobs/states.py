"""Derives the state of a job, which the API, dashboard, command line and metrics all show.

The lock table records only starts and runs. Missed due times are derived from these records, the
calendar and the current time, so a job that does not run causes no writes.
"""

from collections.abc import Iterator
from contextlib import suppress
from enum import StrEnum
from heapq import merge
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.domain.outcomes import Lease, RunEndStatus
from gorilla.domain.state.results import (
    JobRun,
    RunHistory,
    RunInProgress,
    Schedule,
    parse_label_expression,
)
from gorilla.domain.table import TableReader
from gorilla.service.jobs.calendar import CronSchedule, ScheduleError, get_calendar
from gorilla.wire.times import LAST_WALL_MS


class JobState(StrEnum):
    """The states of a job, worst first; ``gorilla.wire.jobs`` describes them."""

    MISSED = "missed"
    FAILED = "failed"
    RUNNING = "running"
    PENDING = "pending"
    OK = "ok"
    UNSCHEDULED = "unscheduled"


_SEVERITY_RANKS: Final = {state: 2 * place for place, state in enumerate(JobState)}
_LAST_PROBLEM_RANK: Final = _SEVERITY_RANKS[JobState.RUNNING] - 1
"""The sort rank of a job that is still running at its next due time, which is the least severe
problem."""
_FAILED_RUN_ENDS: Final = (RunEndStatus.FAILED, RunEndStatus.LOST)


class ActiveRun(msgspec.Struct, frozen=True):
    """The run in progress."""

    work: RunInProgress
    lease: Lease


class MissedRun(msgspec.Struct, frozen=True):
    """A due time without a run."""

    label: str
    due_wall_ms: int


class ScheduleStatus(msgspec.Struct, frozen=True, kw_only=True):
    schedule: Schedule
    calendar: CronSchedule
    state: JobState
    is_overrun: bool
    due_wall_ms: int
    """The due time that ``state`` refers to."""
    until_wall_ms: int
    """The time until which ``state`` stays valid, provided that no run starts or ends."""
    replaced_by: Schedule | None = None


class JobStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The computed state of a job; it is outdated as soon as the table's ``runs`` change."""

    runs: RunHistory
    active: ActiveRun | None
    state: JobState
    is_overrun: bool
    schedules: tuple[ScheduleStatus, ...]
    """Sorted worst first, with replaced schedules last."""
    since_wall_ms: int
    until_wall_ms: int
    """The state is valid from ``since_wall_ms`` until this time."""
    rank: int
    """Sort rank among jobs; the worst state has the lowest rank."""

    @property
    def is_problem(self) -> bool:
        return self.rank <= _LAST_PROBLEM_RANK

    @property
    def last_success(self) -> JobRun | None:
        return self.runs.done[-1] if self.runs.done else None


def _severity_rank(state: JobState, *, is_overrun: bool) -> int:
    return (
        _LAST_PROBLEM_RANK if is_overrun and state is JobState.RUNNING else _SEVERITY_RANKS[state]
    )


def compute_job_status(table: TableReader, runs: RunHistory, now_ms: int) -> JobStatus:
    """Compute the state of the job with these ``runs`` at wall time ``now_ms``."""
    work, lease = table.results.work.get(runs.lock), table.lease(runs.lock)
    active = ActiveRun(work, lease) if work is not None and work.label and lease else None
    schedules = []
    for schedule in reversed(runs.schedules):
        # A node that lacks the time zone shows the job as if it had no schedule.
        with suppress(ScheduleError):
            schedules.append(_schedule_status(runs, schedule, active, now_ms))
    _mark_replaced_schedules(runs, schedules)
    schedules.sort(
        key=lambda one: (
            bool(one.replaced_by),
            _severity_rank(one.state, is_overrun=one.is_overrun),
        )
    )
    states = [one.state for one in schedules if one.replaced_by is None]
    # Scheduled runs fail through their schedules; among other runs, only the latest counts.
    last = runs.last
    if active is not None:
        states.append(JobState.RUNNING)
    elif last and last.end in _FAILED_RUN_ENDS and not (states and last.due_wall_ms):
        states.append(JobState.FAILED)
    state = min(states, key=_SEVERITY_RANKS.__getitem__, default=JobState.UNSCHEDULED)
    is_overrun = any(one.is_overrun for one in schedules)
    return JobStatus(
        runs=runs,
        active=active,
        state=state,
        is_overrun=is_overrun,
        rank=_severity_rank(state, is_overrun=is_overrun),
        schedules=tuple(schedules),
        since_wall_ms=now_ms if schedules else 0,
        until_wall_ms=min((one.until_wall_ms for one in schedules), default=LAST_WALL_MS),
    )


def _mark_replaced_schedules(runs: RunHistory, schedules: list[ScheduleStatus]) -> None:
    """Mark a missed schedule as replaced if a new schedule appeared after its last start.

    A new schedule replaces only the earliest missed one, so changing a daily schedule does not hide
    a missed monthly schedule on the same lock.
    """
    used: set[Schedule] = set()
    for place, status in sorted(enumerate(schedules), key=lambda one: one[1].due_wall_ms):
        if status.state is JobState.MISSED:
            unused = (one for one in runs.successors_of(status.schedule) if one not in used)
            if (successor := next(unused, None)) is not None:
                used.add(successor)
                schedules[place] = replace(status, replaced_by=successor)


def _schedule_status(
    runs: RunHistory, schedule: Schedule, active: ActiveRun | None, now_ms: int
) -> ScheduleStatus:
    calendar = get_calendar(schedule.expression, schedule.zone)
    done = {run.label for run in runs.done}
    if active is not None and not _belongs_to_schedule(schedule, active.work):
        active = None
    latest = _latest_run(runs, schedule, active)
    run_labels = done if latest is None else done | {latest.label}
    # The first due time without a run, and the time from which it counts as missed.
    after_ms = max(schedule.first_due_wall_ms - 1, latest.due_wall_ms if latest else 0)
    open_ms = _next_due_without_run(calendar, after_ms, run_labels)
    missed_ms = open_ms + calendar.grace_ms(open_ms, schedule.grace_ms)
    overrun_ms = LAST_WALL_MS
    if active is not None:
        began_ms = max(active.work.due_wall_ms, active.lease.created_wall_ms)
        overrun_ms = _next_due_without_run(calendar, began_ms, {active.work.label})
    if now_ms >= missed_ms:
        state, due_ms = JobState.MISSED, open_ms
    elif isinstance(latest, JobRun) and latest.label not in done:
        state, due_ms = JobState.FAILED, latest.due_wall_ms
    elif active is not None:
        state, due_ms = JobState.RUNNING, active.work.due_wall_ms
    elif latest is not None:
        state, due_ms = JobState.OK, latest.due_wall_ms
    else:
        state, due_ms = JobState.PENDING, open_ms
    return ScheduleStatus(
        schedule=schedule,
        calendar=calendar,
        state=state,
        is_overrun=now_ms >= overrun_ms,
        due_wall_ms=due_ms,
        until_wall_ms=min(at for at in (missed_ms, overrun_ms, LAST_WALL_MS) if at > now_ms),
    )


def _belongs_to_schedule(schedule: Schedule, run: JobRun | RunInProgress) -> bool:
    return bool(run.due_wall_ms) and run.label.endswith(f"[{schedule.expression}]")


def _latest_run(
    runs: RunHistory, schedule: Schedule, active: ActiveRun | None
) -> JobRun | RunInProgress | None:
    """Return the run for the latest due time, ignoring ended runs that reported no outcome."""
    failures = (run for run in runs.undone if run.end in _FAILED_RUN_ENDS)
    ended = (run for run in (*runs.done, *failures) if _belongs_to_schedule(schedule, run))
    latest = max(ended, key=lambda run: run.due_wall_ms, default=None)
    if active is None:
        return latest
    # A machine in another time zone uses the same label for a different instant.
    is_later = latest and latest.due_wall_ms > active.work.due_wall_ms
    return latest if latest and is_later and latest.label != active.work.label else active.work


def _next_due_without_run(calendar: CronSchedule, after_ms: int, run_labels: set[str]) -> int:
    """Return the first due time after ``after_ms`` whose label is not among ``run_labels``."""
    due_ms = calendar.after(after_ms)
    while due_ms < LAST_WALL_MS and calendar.label(due_ms) in run_labels:
        due_ms = calendar.after(due_ms)
    return due_ms


RunListEntry = JobRun | ActiveRun | MissedRun


def recent_runs(status: JobStatus, now_ms: int, limit: int, labels_kept: int) -> list[RunListEntry]:
    """Return the latest runs and missed due times, the latest first."""
    runs, active = status.runs, status.active
    ended = {run.fencing_token: run for run in (*runs.done, *runs.undone, runs.last) if run}
    labels = {run.label for run in ended.values()} | {active.work.label if active else ""}
    live = (one for one in status.schedules if one.replaced_by is None)
    is_full = len(runs.done) >= labels_kept
    sources: list[Iterator[RunListEntry] | list[RunListEntry]] = [
        sorted(ended.values(), key=_run_sort_key, reverse=True),
        *(
            _iter_overdue_runs(
                one, _successes_retained_since_ms(one, runs, is_full=is_full), now_ms
            )
            for one in live
        ),
    ]
    entries = merge(*sources, key=_run_sort_key, reverse=True)
    shown = (one for one in entries if not (isinstance(one, MissedRun) and one.label in labels))
    return [*([active] if active else []), *islice(shown, limit - bool(active))]


def _run_sort_key(entry: RunListEntry) -> tuple[int, int]:
    if isinstance(entry, JobRun):
        return entry.due_wall_ms or entry.wall_ms, entry.fencing_token
    assert isinstance(entry, MissedRun)
    return entry.due_wall_ms, 0


def _successes_retained_since_ms(status: ScheduleStatus, runs: RunHistory, *, is_full: bool) -> int:
    """Return the time since which all successful runs are retained, so misses can be detected."""
    schedule = status.schedule
    own = (run for run in runs.done if parse_label_expression(run.label) == schedule.expression)
    oldest_ms = next((run.wall_ms for run in own), 0) if is_full else 0
    return max(schedule.first_due_wall_ms, oldest_ms)


def _iter_overdue_runs(status: ScheduleStatus, from_ms: int, now_ms: int) -> Iterator[MissedRun]:
    """Yield the due times since ``from_ms`` whose grace period has passed, latest first."""
    calendar, stated_ms = status.calendar, status.schedule.grace_ms
    due_ms = calendar.at_or_before(now_ms - stated_ms)
    while due_ms >= from_ms:
        if due_ms + calendar.grace_ms(due_ms, stated_ms) <= now_ms:
            yield MissedRun(calendar.label(due_ms), due_ms)
        due_ms = calendar.at_or_before(due_ms - 1)
