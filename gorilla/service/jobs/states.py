"""Derives the state of a job, which the API, dashboard, command line and metrics all show.

The lock table records only starts and runs. Missed due times are derived from these records, the
calendar and the current time, so a job that does not run causes no writes.
"""

from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from itertools import chain
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.domain.state.results import JobPause, JobRun, RunHistory, Schedule, Starter
from gorilla.domain.table import TableReader
from gorilla.service.jobs.calendar import CronSchedule, ScheduleError
from gorilla.service.jobs.moves import Disagreement, LiveSchedule, list_disagreements
from gorilla.service.jobs.records import ActiveRun, belongs_to_schedule, parse_expression_of
from gorilla.service.jobs.rules import (
    Deadline,
    ScheduleRuns,
    find_deadline,
    find_failure,
    find_future_run,
    find_late_deadline_ms,
    find_off_schedule,
    find_overrun_ms,
)
from gorilla.service.jobs.standbys import Absence, find_lost_standby
from gorilla.service.jobs.starts import FAILED_RUN_ENDS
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
    is_awaiting_late_start: bool
    """Whether the schedule is missed only because its scheduler always starts it late."""
    overrun_wall_ms: int
    """The time from which the run in progress overruns."""
    failure: JobRun | None
    slow: JobRun | None
    """The latest success, if it was too slow."""
    machines: tuple[Starter, ...]
    absences: tuple[Absence, ...]
    shared: tuple[Starter, ...]
    """The machines on which several users start the schedule."""
    replaced_by: Schedule | None = None

    @property
    def has_relevant_overrun(self) -> bool:
        """A replaced schedule's overrun matters only while its run holds the lock."""
        return self.is_overrun and (self.replaced_by is None or self.is_running)

    def as_live(self) -> LiveSchedule:
        starting = tuple(starter.machine for starter in self.machines if self._is_starting(starter))
        return LiveSchedule(self.schedule, self.machines, starting)

    def _is_starting(self, starter: Starter) -> bool:
        if any(absence.machine == starter.machine for absence in self.absences):
            return False
        # A machine that has started the missed due time was only blocked.
        is_missed = self.state is JobState.MISSED
        return not is_missed or starter.awaited_after_wall_ms >= self.due_wall_ms


class JobStatus(_Condition, frozen=True, kw_only=True):
    """The computed state of a job; it is outdated as soon as the table's ``runs`` change."""

    runs: RunHistory
    active: ActiveRun | None
    pause: JobPause | None
    schedules: tuple[ScheduleStatus, ...]
    """Sorted worst first, with replaced schedules last."""
    live_schedules: tuple[ScheduleStatus, ...]
    """The schedules that are not replaced."""
    other_failure: JobRun | None
    """The last run, if it failed and no schedule accounts for it."""
    disagreement: Disagreement | None
    """Set if the machines have disagreed about the job's schedule for too long."""
    since_wall_ms: int
    """The state is valid from this time until ``until_wall_ms``."""

    @property
    def has_warning(self) -> bool:
        return bool(self.absences) or self.has_other_warning

    @property
    def has_other_warning(self) -> bool:
        """Whether the job has a warning that is not about a missing machine."""
        return self.disagreement is not None or self.is_shared_by_users

    @property
    def is_shared_by_users(self) -> bool:
        return any(status.shared for status in self.live_schedules)

    @property
    def absences(self) -> tuple[Absence, ...]:
        """The machines that any schedule misses, by name, each with its earliest absence."""
        if not self.lost_standby:
            return ()
        earliest: dict[str, Absence] = {}
        for absence in sorted(chain(*(status.absences for status in self.live_schedules))):
            earliest.setdefault(absence.machine, absence)
        return tuple(earliest.values())

    @property
    def last_success(self) -> JobRun | None:
        return self.runs.done[-1] if self.runs.done else None

    def is_valid_at(self, wall_ms: int) -> bool:
        return self.since_wall_ms <= wall_ms < self.until_wall_ms


def compute_job_status(table: TableReader, runs: RunHistory, now_ms: int) -> JobStatus:
    """Compute the state of the job with these ``runs`` at wall time ``now_ms``."""
    work, lease = table.results.work.get(runs.lock), table.lease(runs.lock)
    active = None
    if work is not None and work.label and lease:
        active = ActiveRun(work, lease.holder, lease.fencing_token, lease.created_wall_ms)
    return compute_status_of_runs(runs, active, now_ms)


def compute_status_of_runs(runs: RunHistory, active: ActiveRun | None, now_ms: int) -> JobStatus:
    schedules = _compute_schedule_statuses(runs, active, now_ms)
    live = [status for status in schedules if status.replaced_by is None]
    pause = runs.find_pause(now_ms)
    other_failure = _find_other_failure(runs, has_schedule=bool(live))
    disagreement, next_disagreement_ms = _find_disagreement(runs, live, now_ms)

    states = [status.state for status in live]
    changes_ms = [next_disagreement_ms, *(status.until_wall_ms for status in schedules)]
    if other_failure is not None:
        states.append(JobState.FAILED)
    if pause is not None:
        states.append(JobState.PENDING)
        changes_ms.append(pause.until_wall_ms)
    elif active is not None:
        states.append(JobState.RUNNING)
    standby_warnings = [status.lost_standby for status in live]
    if disagreement is not None:
        standby_warnings.append(disagreement.summary)
    depends_on_time = schedules or runs.pauses or runs.ended

    return JobStatus(
        runs=runs,
        active=active,
        pause=pause,
        state=min(states, key=_SEVERITY_RANKS.__getitem__, default=JobState.UNSCHEDULED),
        is_overrun=any(status.has_relevant_overrun for status in schedules),
        is_running=active is not None,
        is_failing=other_failure is not None or any(status.is_failing for status in live),
        off_schedule=_choose_first_text(status.off_schedule for status in live),
        future_run=_choose_first_text(status.future_run for status in live),
        lost_standby=_choose_first_text(standby_warnings),
        schedules=tuple(schedules),
        live_schedules=tuple(live),
        other_failure=other_failure,
        disagreement=disagreement,
        since_wall_ms=now_ms if depends_on_time else 0,
        until_wall_ms=min(changes_ms),
    )


def _choose_first_text(texts: Iterable[str]) -> str:
    return next(filter(None, texts), "")


def _compute_schedule_statuses(
    runs: RunHistory, active: ActiveRun | None, now_ms: int
) -> list[ScheduleStatus]:
    """Return the status of each schedule, the worst first, and the replaced ones last."""
    statuses = []
    for schedule in reversed(runs.schedules):
        # A node that lacks the time zone shows the job as if it had no schedule.
        with suppress(ScheduleError):
            statuses.append(_compute_schedule_status(ScheduleRuns(runs, schedule, active, now_ms)))
    _mark_former_spellings(statuses)
    _mark_edited_schedules(runs, statuses)
    return sorted(statuses, key=lambda status: (status.replaced_by is not None, status.rank))


def _find_disagreement(
    runs: RunHistory, live: list[ScheduleStatus], now_ms: int
) -> tuple[Disagreement | None, int]:
    """Return the latest disagreement that is a warning, and when another one becomes a warning."""
    if len(live) <= 1:
        return None, LAST_WALL_MS
    lasting, next_ms = [], LAST_WALL_MS
    for disagreement in list_disagreements(runs, [status.as_live() for status in live]):
        if disagreement.warning_wall_ms <= now_ms:
            lasting.append(disagreement)
        else:
            next_ms = min(next_ms, disagreement.warning_wall_ms)
    return max(lasting, key=lambda disagreement: disagreement.since_wall_ms, default=None), next_ms


def _find_other_failure(runs: RunHistory, *, has_schedule: bool) -> JobRun | None:
    """Scheduled runs fail through their schedules; among other runs, only the latest counts."""
    last = runs.last
    if last is None or last.end not in FAILED_RUN_ENDS:
        return None
    if has_schedule and last.due_wall_ms:
        return None
    if any(belongs_to_schedule(schedule, last) for schedule in runs.ended):
        return None
    return last


def _mark_former_spellings(statuses: list[ScheduleStatus]) -> None:
    """Of several spellings of one calendar, the first in ``statuses`` replaces the others."""
    latest_spellings: dict[object, Schedule] = {}
    for place, status in enumerate(statuses):
        latest = latest_spellings.setdefault(status.calendar.key, status.schedule)
        if latest is not status.schedule:
            statuses[place] = replace(status, replaced_by=latest)


def _mark_edited_schedules(runs: RunHistory, statuses: list[ScheduleStatus]) -> None:
    """A missed schedule is replaced if a new one appeared after its last start.

    A new schedule replaces only the earliest missed one, so changing a daily schedule does not hide
    a missed monthly one on the same lock.
    """
    used: set[Schedule] = set()
    for place in sorted(range(len(statuses)), key=lambda place: statuses[place].due_wall_ms):
        status = statuses[place]
        if status.state is not JobState.MISSED or status.replaced_by is not None:
            continue
        unused = [schedule for schedule in _list_successors(runs, status) if schedule not in used]
        if unused and _may_replace(runs, unused[0], status):
            used.add(unused[0])
            statuses[place] = replace(status, replaced_by=unused[0])


def _list_successors(runs: RunHistory, missed: ScheduleStatus) -> list[Schedule]:
    """Return the schedules that may have replaced one, in the order of their first starts."""
    # A schedule that was replaced doesn't come back when its successor ends.
    ended = [schedule for schedule in runs.ended if schedule.ended_wall_ms > missed.missed_wall_ms]
    return replace(runs, schedules=(*runs.schedules, *ended)).successors_of(missed.schedule)


def _may_replace(runs: RunHistory, successor: Schedule, missed: ScheduleStatus) -> bool:
    """Return false while the old schedule has a problem that no success has ended."""
    was_missed_first = missed.missed_wall_ms <= successor.first_start_wall_ms
    if not was_missed_first and not missed.is_failing:
        return True
    succeeded = _collect_other_successes(runs, missed.schedule)
    new = {schedule.expression for schedule in _list_successors(runs, missed)}
    if was_missed_first and succeeded - new:
        return False  # another line was running meanwhile, and may be the one that was edited
    return bool(succeeded & new)


def _collect_other_successes(runs: RunHistory, old: Schedule) -> set[str]:
    """Return the other expressions that have had a success since the last start of ``old``."""
    later = [run for run in runs.done if run.wall_ms > old.last_start_wall_ms]
    return {parse_expression_of(run) for run in later} - {old.expression, ""}


def _compute_schedule_status(seen: ScheduleRuns) -> ScheduleStatus:
    """Apply each rule to one schedule."""
    schedule, calendar, active, now_ms = seen.schedule, seen.calendar, seen.active, seen.now_ms
    failure = find_failure(seen)
    deadline = find_deadline(seen)
    overrun_ms = find_overrun_ms(seen)
    off_schedule = find_off_schedule(seen)
    future = find_future_run(seen)
    due_times_ms = (run.due_wall_ms for run in seen.own)
    standby = find_lost_standby(schedule, calendar, due_times_ms, seen.runs.pauses, now_ms)
    changes_ms = [deadline.missed_wall_ms, overrun_ms, future.until_wall_ms, standby.until_wall_ms]
    late_deadline_ms = 0
    if off_schedule is not None:
        late_deadline_ms = find_late_deadline_ms(seen, deadline)
        changes_ms += (off_schedule.until_wall_ms, late_deadline_ms)
    state, due_ms = _choose_state(seen, deadline, failure)
    return ScheduleStatus(
        schedule=schedule,
        calendar=calendar,
        state=state,
        is_overrun=now_ms >= overrun_ms or seen.slow is not None,
        is_running=active is not None,
        is_failing=failure is not None,
        off_schedule=off_schedule.cause if off_schedule else "",
        future_run=future.label,
        lost_standby=standby.warning,
        due_wall_ms=due_ms,
        missed_wall_ms=deadline.missed_wall_ms,
        is_awaiting_late_start=now_ms < late_deadline_ms,
        overrun_wall_ms=overrun_ms,
        failure=failure,
        slow=seen.slow,
        machines=standby.machines,
        absences=standby.absences,
        shared=tuple(starter for starter in standby.machines if starter.sharing_users),
        until_wall_ms=min(change_ms for change_ms in changes_ms if change_ms > now_ms),
    )


def _choose_state(
    seen: ScheduleRuns, deadline: Deadline, failure: JobRun | None
) -> tuple[JobState, int]:
    """Return a schedule's state, and the due time that the state refers to."""
    if seen.now_ms >= deadline.missed_wall_ms:
        return JobState.MISSED, deadline.due_wall_ms
    if failure is not None:
        return JobState.FAILED, failure.due_wall_ms
    if seen.runs.find_pause(seen.now_ms):
        return JobState.PENDING, deadline.due_wall_ms
    if seen.active is not None:
        return JobState.RUNNING, seen.active.work.due_wall_ms
    if seen.latest is not None:
        return JobState.OK, seen.latest.due_wall_ms
    return JobState.PENDING, deadline.due_wall_ms
