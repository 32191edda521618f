"""The rules for the problems of one schedule, each in a function of its own.

``standbys.py`` has the rule for lost standbys, and ``problems.py`` the precedence of all.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import (
    JobPause,
    JobRun,
    PausedStart,
    RunHistory,
    RunInProgress,
    Schedule,
)
from gorilla.service.jobs.calendar import DEFAULT_GRACE_MS, CronSchedule, get_calendar
from gorilla.service.jobs.off_schedule import OffSchedule, find_off_schedule_pattern
from gorilla.service.jobs.records import (
    ActiveRun,
    appeared_ms,
    began_ms,
    belongs_to_schedule,
    list_failures,
)
from gorilla.service.jobs.starts import CLOCK_TOLERANCE_MS, START_AHEAD_MS_MAX
from gorilla.wire.times import LAST_WALL_MS

SLOW_RUN_FACTOR_MAX: Final = 2
"""A job that is too slow is also missed if a run takes this many times as long as its last one."""


class ScheduleRuns:
    """The runs of one schedule at the time ``now_ms``, which are the evidence for every rule.

    Attributes:
        active: The run in progress, if it is for this schedule.
        own: The successes, the failures and the run in progress.
        latest: The ended run for the latest due time; a run for a future due time doesn't count.
        success: Likewise, among the successes.
        slow: That success, if it took longer than the time between two due times.

    """

    def __init__(
        self, runs: RunHistory, schedule: Schedule, active: ActiveRun | None, now_ms: int
    ) -> None:
        self.runs, self.schedule, self.now_ms = runs, schedule, now_ms
        self.calendar = get_calendar(schedule.expression, schedule.zone)
        self.active = active if active and belongs_to_schedule(schedule, active.work) else None
        self.done_labels = {run.label for run in runs.done}
        failures = (run for run in list_failures(runs) if not _predates(schedule, run))
        ended = [run for run in (*runs.done, *failures) if belongs_to_schedule(schedule, run)]
        self.own: list[JobRun | RunInProgress] = [*ended]
        if self.active is not None:
            self.own.append(self.active.work)
        due = [run for run in ended if self.is_due(run)]
        self.latest = max(due, key=_due_time, default=None)
        successes = (run for run in due if run.end is RunEndStatus.SUCCEEDED)
        self.success = success = max(successes, key=_due_time, default=None)
        self.slow = success if success and _was_too_slow(self.calendar, success) else None

    def is_due(self, run: JobRun | RunInProgress) -> bool:
        return run.due_wall_ms <= self.now_ms + CLOCK_TOLERANCE_MS


class Deadline(NamedTuple):
    """The first due time without a run, and the time from which it counts as missed."""

    due_wall_ms: int
    missed_wall_ms: int


class FutureRun(NamedTuple):
    """The label of a run that was made too early, or an empty text, and until when that holds."""

    label: str = ""
    until_wall_ms: int = LAST_WALL_MS


def find_failure(seen: ScheduleRuns) -> JobRun | None:
    """Failed: the latest due time with an ended run has no success."""
    if seen.latest is None or seen.latest.label in seen.done_labels:
        return None
    return next(run for run in reversed(list_failures(seen.runs)) if run.label == seen.latest.label)


def find_deadline(seen: ScheduleRuns) -> Deadline:
    """Missed: the grace of the first due time after the latest run has passed without a run."""
    latest, slow, active = seen.latest, seen.slow, seen.active
    schedule = _with_plausible_first_start(seen)
    labels = seen.done_labels | {latest.label} if latest else seen.done_labels
    after_ms = max(
        schedule.first_due_wall_ms - 1,
        latest.due_wall_ms if latest else 0,
        slow.wall_ms if slow else 0,  # the due times that it delayed are part of the overrun
    )
    deadline = _find_deadline_after(seen, schedule, after_ms, labels)
    # A run that began when the job was missed already has yet to prove itself.
    if not (active and seen.is_due(active.work) and active.began_wall_ms < deadline.missed_wall_ms):
        return deadline
    after_ms = max(after_ms, active.work.due_wall_ms)
    due_ms, missed_ms = _find_deadline_after(seen, schedule, after_ms, labels | {active.work.label})
    if slow is not None:
        missed_ms = max(missed_ms, active.began_wall_ms + SLOW_RUN_FACTOR_MAX * (slow.held_ms or 0))
    return Deadline(due_ms, missed_ms)


def find_overrun_ms(seen: ScheduleRuns) -> int:
    """Overrun: a run is still going at the next due time, or the latest success took that long.

    Returns:
        The time from which the run in progress overruns; ``seen.slow`` is the other case.

    """
    if (active := seen.active) is None:
        return LAST_WALL_MS
    from_ms = max(active.work.due_wall_ms, active.began_wall_ms)
    return _next_due_without_run(seen.calendar, from_ms, {active.work.label})


def find_off_schedule(seen: ScheduleRuns) -> OffSchedule | None:
    """Off schedule: starts far from their due times form a pattern, and no new schedule follows."""
    if seen.runs.successors_of(seen.schedule):
        return None
    return find_off_schedule_pattern(seen.calendar, seen.schedule.off_starts_wall_ms, seen.now_ms)


def find_late_deadline_ms(seen: ScheduleRuns, deadline: Deadline) -> int:
    """Return until when a scheduler that is off schedule explains a miss.

    That is the grace after a start as late as the latest run; a run on time explains nothing.
    """
    if (run := seen.latest) is None:
        return 0
    late_ms = began_ms(run) - run.due_wall_ms
    was_late = late_ms >= seen.calendar.grace_ms(run.due_wall_ms, seen.schedule.grace_ms)
    until_ms = deadline.missed_wall_ms + late_ms if was_late else 0
    has_begun = seen.active is not None and seen.active.began_wall_ms < until_ms
    return LAST_WALL_MS if has_begun else until_ms


def has_overrun(calendar: CronSchedule, run: JobRun) -> bool:
    """Return whether an ended run was still going at the next due time."""
    from_ms = max(run.due_wall_ms, began_ms(run))
    return run.wall_ms >= _next_due_without_run(calendar, from_ms, {run.label})


def find_future_run(seen: ScheduleRuns) -> FutureRun:
    """Future run: a run's due time is yet to come, or the latest success ended before its own."""
    if future_runs := [run for run in seen.own if not seen.is_due(run)]:
        first = min(future_runs, key=_due_time)
        return FutureRun(first.label, first.due_wall_ms - CLOCK_TOLERANCE_MS)
    # Otherwise a clock that is minutes ahead would be a problem only at times.
    success = seen.success
    if success and success.due_wall_ms > success.wall_ms + CLOCK_TOLERANCE_MS:
        return FutureRun(success.label)
    return FutureRun()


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
            is_in_time = due_ms <= start.due_wall_ms and start.wall_ms < missed_ms
            if is_in_time and _is_start_of(schedule, start):
                first_ms = min(due_ms, start.wall_ms - schedule.grace_ms + 1)
                return range(first_ms, start.due_wall_ms + 1)
    return None


def _predates(schedule: Schedule, run: JobRun) -> bool:
    """Return whether a run is from before the schedule ended or was replaced, and came back."""
    return run.due_wall_ms < schedule.first_due_wall_ms and run.wall_ms < appeared_ms(schedule)


def _is_start_of(schedule: Schedule, start: PausedStart) -> bool:
    # Pauses of 0.5.0 recorded a registration as a start, for the due time that was yet to come.
    was_due = start.due_wall_ms <= start.wall_ms + CLOCK_TOLERANCE_MS
    return start.expression == schedule.expression and schedule.has_started and was_due


def _with_plausible_first_start(seen: ScheduleRuns) -> Schedule:
    """Replace a first start that a wrong clock has dated, so that it puts off no due time."""
    schedule = seen.schedule
    if schedule.first_start_wall_ms <= seen.now_ms + START_AHEAD_MS_MAX:
        return schedule
    first_ms = seen.calendar.at_or_before(seen.now_ms - (schedule.grace_ms or DEFAULT_GRACE_MS))
    return replace(schedule, first_start_wall_ms=first_ms, first_due_wall_ms=first_ms)


def _find_deadline_after(
    seen: ScheduleRuns, schedule: Schedule, after_ms: int, run_labels: set[str]
) -> Deadline:
    """Return the first due time after ``after_ms`` that has no run, and that no pause excuses."""
    due_ms = _next_due_without_run(seen.calendar, after_ms, run_labels)
    # A schedule's first start may be long after its due time.
    from_ms = max(due_ms, schedule.first_start_wall_ms)
    missed_ms = from_ms + seen.calendar.grace_ms(due_ms, schedule.grace_ms)
    if excused := find_excused_times(seen.runs.pauses, schedule, due_ms, missed_ms):
        return _find_deadline_after(seen, schedule, excused[-1], run_labels)
    return Deadline(due_ms, missed_ms)


def _was_too_slow(calendar: CronSchedule, run: JobRun) -> bool:
    next_ms = _next_due_without_run(calendar, run.due_wall_ms, {run.label})
    return (run.held_ms or 0) >= next_ms - run.due_wall_ms


def _due_time(run: JobRun | RunInProgress) -> int:
    return run.due_wall_ms


def _next_due_without_run(calendar: CronSchedule, after_ms: int, run_labels: set[str]) -> int:
    """Return the first due time after ``after_ms`` whose label is not among ``run_labels``."""
    due_ms = calendar.after(after_ms)
    while due_ms < LAST_WALL_MS and calendar.label(due_ms) in run_labels:
        due_ms = calendar.after(due_ms)
    return due_ms
