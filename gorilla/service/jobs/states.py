"""Derives the state of a job, which the API, dashboard, command line and metrics all show.

The lock table records only starts and runs. Missed due times are derived from these records, the
calendar and the current time, so a job that does not run causes no writes.
"""

from collections.abc import Hashable, Iterable, Iterator
from contextlib import suppress
from enum import StrEnum
from heapq import merge
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.domain.labels import parse_label_expression
from gorilla.domain.outcomes import Lease, RunEndStatus
from gorilla.domain.state.results import JobPause, JobRun, RunHistory, RunInProgress, Schedule
from gorilla.domain.table import TableReader
from gorilla.service.jobs.calendar import (
    DEFAULT_GRACE_MS,
    CronSchedule,
    ScheduleError,
    get_calendar,
)
from gorilla.service.jobs.off_schedule import find_disagreement
from gorilla.service.jobs.standbys import find_lost_standby
from gorilla.service.jobs.starts import CLOCK_TOLERANCE_MS, FAILED_RUN_ENDS, START_AHEAD_MS_MAX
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
"""The sort rank of a job whose only problem is a flag."""

SLOW_RUN_FACTOR_MAX: Final = 2
"""A job that is too slow is also missed if a run takes this many times as long as its last one."""


class ActiveRun(msgspec.Struct, frozen=True):
    """The run in progress."""

    work: RunInProgress
    lease: Lease


class MissedRun(msgspec.Struct, frozen=True):
    """A due time without a run."""

    label: str
    due_wall_ms: int


class _Condition(msgspec.Struct, frozen=True, kw_only=True):
    """The state and flags of a schedule or a job; ``gorilla.wire.jobs`` describes them."""

    state: JobState
    is_overrun: bool
    is_running: bool
    is_failing: bool
    off_schedule: str
    future_run: str
    lost_standby: str
    until_wall_ms: int
    """The time until which all this stays valid, provided that no run starts or ends."""

    @property
    def rank(self) -> int:
        """Sort rank; the worst state has the lowest rank."""
        rank = _SEVERITY_RANKS[self.state]
        has_flag = self.is_overrun or self.off_schedule or self.future_run
        return min(rank, _LAST_PROBLEM_RANK) if has_flag else rank

    @property
    def is_problem(self) -> bool:
        return self.rank <= _LAST_PROBLEM_RANK


class ScheduleStatus(_Condition, frozen=True, kw_only=True):
    schedule: Schedule
    calendar: CronSchedule
    due_wall_ms: int
    """The due time that ``state`` refers to."""
    missed_wall_ms: int
    """The time from which the schedule counts as missed."""
    is_missed_by_hang: bool
    """Whether the schedule is missed only because a run is far longer than the one before."""
    replaced_by: Schedule | None = None


class JobStatus(_Condition, frozen=True, kw_only=True):
    """The computed state of a job; it is outdated as soon as the table's ``runs`` change."""

    runs: RunHistory
    active: ActiveRun | None
    pause: JobPause | None
    schedules: tuple[ScheduleStatus, ...]
    """Sorted worst first, with replaced schedules last."""
    since_wall_ms: int
    """The state is valid from this time until ``until_wall_ms``."""

    @property
    def last_success(self) -> JobRun | None:
        return self.runs.done[-1] if self.runs.done else None


def compute_job_status(table: TableReader, runs: RunHistory, now_ms: int) -> JobStatus:
    """Compute the state of the job with these ``runs`` at wall time ``now_ms``."""
    work, lease = table.results.work.get(runs.lock), table.lease(runs.lock)
    active = ActiveRun(work, lease) if work is not None and work.label and lease else None
    return compute_status_of_runs(runs, active, now_ms)


def compute_status_of_runs(runs: RunHistory, active: ActiveRun | None, now_ms: int) -> JobStatus:
    schedules, pause = [], runs.find_pause(now_ms)
    for schedule in reversed(runs.schedules):
        # A node that lacks the time zone shows the job as if it had no schedule.
        with suppress(ScheduleError):
            schedules.append(_schedule_status(runs, schedule, active, now_ms))
    _mark_replaced_schedules(runs, schedules)
    schedules.sort(key=lambda one: (bool(one.replaced_by), one.rank))
    live = [one for one in schedules if one.replaced_by is None]
    states = [one.state for one in live]
    # Scheduled runs fail through their schedules; among other runs, only the latest counts.
    last = runs.last
    if last and last.end in FAILED_RUN_ENDS and not (live and last.due_wall_ms):
        states.append(JobState.FAILED)
    if pause is not None:
        states.append(JobState.PENDING)
    elif active is not None:
        states.append(JobState.RUNNING)
    pause_end_ms = pause.until_wall_ms if pause else LAST_WALL_MS
    return JobStatus(
        runs=runs,
        active=active,
        pause=pause,
        state=min(states, key=_SEVERITY_RANKS.__getitem__, default=JobState.UNSCHEDULED),
        is_overrun=any(one.is_overrun for one in schedules if one in live or one.is_running),
        is_running=active is not None,
        is_failing=JobState.FAILED in states or any(one.is_failing for one in live),
        off_schedule=next(filter(None, (one.off_schedule for one in live)), ""),
        future_run=next(filter(None, (one.future_run for one in live)), ""),
        lost_standby=next(filter(None, (one.lost_standby for one in live)), ""),
        schedules=tuple(schedules),
        since_wall_ms=now_ms if schedules or runs.pauses else 0,
        until_wall_ms=min([pause_end_ms, *(one.until_wall_ms for one in schedules)]),
    )


def _mark_replaced_schedules(runs: RunHistory, schedules: list[ScheduleStatus]) -> None:
    """Mark the schedules that another has replaced; ``schedules`` has the latest started first.

    Of several spellings of one calendar, the latest replaces the others. A missed schedule is
    replaced if a new one appeared after its last start. A new schedule replaces only the earliest
    missed one, so changing a daily schedule does not hide a missed monthly one on the same lock.
    """
    latest_spellings: dict[Hashable, Schedule] = {}
    for place, status in enumerate(schedules):
        latest = latest_spellings.setdefault(status.calendar.key, status.schedule)
        if latest is not status.schedule:
            schedules[place] = replace(status, replaced_by=latest)
    used: set[Schedule] = set()
    for place, status in sorted(enumerate(schedules), key=lambda one: one[1].due_wall_ms):
        if status.state is JobState.MISSED and status.replaced_by is None:
            unused = (one for one in runs.successors_of(status.schedule) if one not in used)
            if (successor := next(unused, None)) and _may_replace(runs, successor, status):
                used.add(successor)
                schedules[place] = replace(status, replaced_by=successor)


def _may_replace(runs: RunHistory, successor: Schedule, status: ScheduleStatus) -> bool:
    """Return false while the old schedule has a problem that no success has ended."""
    old, was_missed = status.schedule, status.missed_wall_ms <= successor.first_start_wall_ms
    if not (was_missed or status.is_failing):
        return True
    later = (run for run in runs.done if run.due_wall_ms and run.wall_ms > old.last_start_wall_ms)
    succeeded = {run.schedule_or_period for run in later} - {old.expression}
    new = {one.expression for one in runs.successors_of(old)}
    # If another line was running meanwhile, that may be the one that was edited.
    return bool(succeeded & new) and not (was_missed and succeeded - new)


def _schedule_status(
    runs: RunHistory, schedule: Schedule, active: ActiveRun | None, now_ms: int
) -> ScheduleStatus:
    calendar = get_calendar(schedule.expression, schedule.zone)
    if active is not None and not _belongs_to_schedule(schedule, active.work):
        active = None
    failures = (run for run in runs.undone if run.end in FAILED_RUN_ENDS)
    ended = [run for run in (*runs.done, *failures) if _belongs_to_schedule(schedule, run)]
    present_ms = now_ms + CLOCK_TOLERANCE_MS
    own: list[JobRun | RunInProgress] = [*ended, active.work] if active else [*ended]
    future = min((x for x in own if x.due_wall_ms > present_ms), key=_due_time, default=None)
    ended = [run for run in ended if run.due_wall_ms <= present_ms]
    done = {run.label for run in runs.done}
    latest = max(ended, key=_due_time, default=None)
    success = max(
        (x for x in ended if x.end is RunEndStatus.SUCCEEDED), key=_due_time, default=None
    )
    slow = success if success and _was_too_slow(calendar, success) else None
    covering = active if active and active.work.due_wall_ms <= present_ms else None
    begun = schedule
    if schedule.first_start_wall_ms > now_ms + START_AHEAD_MS_MAX:
        # A wrong clock dated the first start, so nothing shows that the job is not due yet.
        first_ms = calendar.at_or_before(now_ms - (schedule.grace_ms or DEFAULT_GRACE_MS))
        begun = replace(schedule, first_start_wall_ms=first_ms, first_due_wall_ms=first_ms)
    open_ms, missed_ms = _find_open_due_time(
        begun, calendar, done, latest, slow, covering, runs.pauses
    )
    overrun_ms = LAST_WALL_MS
    if active is not None:
        began_ms = max(active.work.due_wall_ms, active.lease.created_wall_ms)
        overrun_ms = _next_due_without_run(calendar, began_ms, {active.work.label})
    is_failing = latest is not None and latest.label not in done
    if now_ms >= missed_ms:
        state, due_ms = JobState.MISSED, open_ms
    elif latest is not None and is_failing:
        state, due_ms = JobState.FAILED, latest.due_wall_ms
    elif runs.find_pause(now_ms):
        state, due_ms = JobState.PENDING, open_ms
    elif active is not None:
        state, due_ms = JobState.RUNNING, active.work.due_wall_ms
    elif latest is not None:
        state, due_ms = JobState.OK, latest.due_wall_ms
    else:
        state, due_ms = JobState.PENDING, open_ms
    standby = find_lost_standby(schedule, calendar, map(_due_time, own), runs.pauses, now_ms)
    changes_ms = [missed_ms, overrun_ms, standby.until_wall_ms]
    if future is not None:
        changes_ms.append(future.due_wall_ms - CLOCK_TOLERANCE_MS)
    elif success is not None and success.due_wall_ms > success.wall_ms + CLOCK_TOLERANCE_MS:
        future = success  # or a clock that is minutes ahead would be a problem only at times
    # A new schedule is the usual remedy.
    starts_ms = () if runs.successors_of(schedule) else schedule.off_starts_wall_ms
    if disagreement := find_disagreement(calendar, starts_ms, now_ms):
        changes_ms.append(disagreement.until_wall_ms)
    return ScheduleStatus(
        schedule=schedule,
        calendar=calendar,
        state=state,
        is_overrun=now_ms >= overrun_ms or slow is not None,
        is_running=active is not None,
        is_failing=is_failing,
        off_schedule=disagreement.cause if disagreement else "",
        future_run=future.label if future else "",
        lost_standby=standby.warning,
        due_wall_ms=due_ms,
        missed_wall_ms=missed_ms,
        is_missed_by_hang=bool(
            active
            and not slow
            and active.lease.created_wall_ms < missed_ms
            and overrun_ms <= now_ms
        ),
        until_wall_ms=min(at for at in changes_ms if at > now_ms),
    )


def _find_open_due_time(
    schedule: Schedule,
    calendar: CronSchedule,
    done: set[str],
    latest: JobRun | None,
    slow: JobRun | None,
    active: ActiveRun | None,
    pauses: tuple[JobPause, ...],
) -> tuple[int, int]:
    """Return the first due time without a run, and the time from which it counts as missed.

    Args:
        latest: The ended run for the latest due time.
        slow: The latest success, if it was too slow. The due times that it delayed are part of that
            problem, and not a second one that comes and goes.

    """

    def find_after(after_ms: int, labels: set[str]) -> tuple[int, int]:
        open_ms = _next_due_without_run(calendar, after_ms, labels)
        # A schedule's first start may be long after its due time.
        from_ms = max(open_ms, schedule.first_start_wall_ms)
        missed_ms = from_ms + calendar.grace_ms(open_ms, schedule.grace_ms)
        excused = find_excused_times(pauses, schedule, open_ms, missed_ms)
        return find_after(excused[-1], labels) if excused else (open_ms, missed_ms)

    labels = done if latest is None else done | {latest.label}
    after_ms = max(
        schedule.first_due_wall_ms - 1,
        latest.due_wall_ms if latest else 0,
        slow.wall_ms if slow else 0,
    )
    open_ms, missed_ms = find_after(after_ms, labels)
    # A run that began when the job was missed already has yet to prove itself.
    if active is None or active.lease.created_wall_ms >= missed_ms:
        return open_ms, missed_ms
    open_ms, missed_ms = find_after(
        max(after_ms, active.work.due_wall_ms), labels | {active.work.label}
    )
    if slow is not None:
        usual_ms = SLOW_RUN_FACTOR_MAX * (slow.held_ms or 0)
        missed_ms = max(missed_ms, active.lease.created_wall_ms + usual_ms)
    return open_ms, missed_ms


def find_excused_times(
    pauses: Iterable[JobPause], schedule: Schedule, due_ms: int, missed_ms: int
) -> range | None:
    """Return a period around ``due_ms`` whose due times a pause excuses, or None.

    Outside a pause that takes a start, for this due time or a later one, which met the pause before
    ``missed_ms``. So a pause neither hides a dead scheduler nor ends a miss.
    """
    for pause in pauses:
        if pause.from_wall_ms <= due_ms < pause.until_wall_ms:
            return range(pause.from_wall_ms, pause.until_wall_ms)
        for start in pause.starts:
            is_own = start.expression == schedule.expression
            if is_own and due_ms <= start.due_wall_ms and start.wall_ms < missed_ms:
                first_ms = min(due_ms, start.wall_ms - schedule.grace_ms + 1)
                return range(first_ms, start.due_wall_ms + 1)
    return None


def _was_too_slow(calendar: CronSchedule, run: JobRun) -> bool:
    next_ms = _next_due_without_run(calendar, run.due_wall_ms, {run.label})
    return (run.held_ms or 0) >= next_ms - run.due_wall_ms


def _belongs_to_schedule(schedule: Schedule, run: JobRun | RunInProgress) -> bool:
    return bool(run.due_wall_ms) and parse_label_expression(run.label) == schedule.expression


def _due_time(run: JobRun | RunInProgress) -> int:
    return run.due_wall_ms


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
                one,
                _successes_retained_since_ms(one, runs, is_full=is_full),
                now_ms,
                runs.pauses,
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
    own = (run for run in runs.done if _belongs_to_schedule(schedule, run))
    oldest_ms = next((run.wall_ms for run in own), 0) if is_full else 0
    return max(schedule.first_due_wall_ms, oldest_ms)


def _iter_overdue_runs(
    status: ScheduleStatus, from_ms: int, now_ms: int, pauses: tuple[JobPause, ...]
) -> Iterator[MissedRun]:
    """Yield the due times since ``from_ms`` whose grace period has passed, latest first."""
    calendar, stated_ms = status.calendar, status.schedule.grace_ms
    due_ms = calendar.at_or_before(now_ms - stated_ms)
    while due_ms >= from_ms:
        missed_ms = due_ms + calendar.grace_ms(due_ms, stated_ms)
        if excused := find_excused_times(pauses, status.schedule, due_ms, missed_ms):
            due_ms = excused[0]
        elif missed_ms <= now_ms:
            yield MissedRun(calendar.label(due_ms), due_ms)
        due_ms = calendar.at_or_before(due_ms - 1)
