"""Finds the machines that used to start a job, and have stopped while others go on."""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from gorilla.domain.state.results import JobPause, Schedule, Starter
from gorilla.service.jobs.calendar import CronSchedule
from gorilla.wire.times import LAST_WALL_MS

ABSENCE_MS_MIN: Final = 3_600_000
"""A machine is lost when the grace of the second due time without its start has passed, or when the
first was this long ago. So one skipped start of a frequent job, as in a reboot, is no warning."""

WARNING_MS_MAX: Final = 7 * 24 * 3_600_000
"""A machine counts as removed for good this long after the first due time that it did not start."""


class Absence(NamedTuple):
    """A missing machine, and the first due time and the schedule that it did not start."""

    machine: str
    from_wall_ms: int
    expression: str


class Standbys(NamedTuple):
    """The machines of a schedule, and until when all this stays valid.

    Attributes:
        machines: Those that have not left, been replaced or counted as removed, by name.
        absences: The missing ones among them.
        warning: The warning about those, or an empty text.

    """

    machines: tuple[Starter, ...]
    absences: tuple[Absence, ...]
    warning: str
    until_wall_ms: int


def find_lost_standby(
    schedule: Schedule,
    calendar: CronSchedule,
    run_due_times_ms: Iterable[int],
    pauses: Iterable[JobPause],
    now_ms: int,
) -> Standbys:
    """Lost standby: a regular machine has skipped due times that other machines have run.

    A due time without a run counts against no machine: the job was paused, or is missed.
    """
    machines = {one.machine: one for one in schedule.starters if not one.left_wall_ms}
    regular = (one for one in machines.values() if one.is_regular)
    behind = [one for one in regular if one.last_due_wall_ms < schedule.last_due_wall_ms]
    due_times_ms = sorted(set(run_due_times_ms)) if behind else []
    absences, changes_ms = [], [LAST_WALL_MS]
    started = (one for one in schedule.starters if one.has_started)
    newest_last = sorted(started, key=lambda one: one.first_due_wall_ms)
    # The latest first, so that a new machine keeps the place that it took when it becomes regular.
    for starter in sorted(behind, key=lambda one: -one.last_due_wall_ms):
        later_ms = due_times_ms[bisect_right(due_times_ms, starter.last_due_wall_ms) :][:2]
        if not later_ms:
            continue
        if successor := _find_successor(starter, newest_last, later_ms[0]):
            newest_last.remove(successor)
            del machines[starter.machine]
            continue
        lost_ms = find_lost_ms(schedule, calendar, later_ms)
        absent_ms = _find_first_skipped_ms(starter, calendar, pauses)
        changes_ms += (lost_ms, absent_ms + WARNING_MS_MAX)
        if now_ms >= absent_ms + WARNING_MS_MAX:
            del machines[starter.machine]
        elif now_ms >= lost_ms:
            absences.append(Absence(starter.machine, absent_ms, schedule.expression))
    return Standbys(
        tuple(machines[name] for name in sorted(machines)),
        tuple(sorted(absences)),
        _describe(machines, sorted(one.machine for one in absences)),
        min(one for one in changes_ms if one > now_ms),
    )


def find_lost_ms(schedule: Schedule, calendar: CronSchedule, skipped_ms: list[int]) -> int:
    """Return when a machine is lost, given the first one or two due times that others ran."""
    first_ms, *second_ms = (one + calendar.grace_ms(one, schedule.grace_ms) for one in skipped_ms)
    return min([max(first_ms, skipped_ms[0] + ABSENCE_MS_MIN), *second_ms])


def _find_successor(starter: Starter, others: list[Starter], skipped_ms: int) -> Starter | None:
    """Return a machine that has come since ``starter`` stopped, and so takes its place."""
    came = (one for one in others if one.first_due_wall_ms >= starter.last_due_wall_ms)
    return next(
        (one for one in came if one.is_regular or one.first_due_wall_ms <= skipped_ms), None
    )


def _find_first_skipped_ms(
    starter: Starter, calendar: CronSchedule, pauses: Iterable[JobPause]
) -> int:
    # Not from the runs, because the oldest are dropped.
    due_ms = calendar.after(starter.last_due_wall_ms)
    for pause in pauses:
        if pause.from_wall_ms <= due_ms < pause.until_wall_ms:
            due_ms = calendar.after(pause.until_wall_ms - 1)
    return due_ms


def _describe(starters: dict[str, Starter], missing: list[str]) -> str:
    if not missing:
        return ""
    left_ms = max(starters[name].last_due_wall_ms for name in missing)
    present = max(1, sum(one.last_due_wall_ms > left_ms for one in starters.values()))
    machines = "1 machine" if present == 1 else f"{present} machines"
    names = f"{', '.join(missing)} {'is' if len(missing) == 1 else 'are'} missing"
    return f"started by {machines}; usually {present + len(missing)} ({names})"
