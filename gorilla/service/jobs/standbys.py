"""Finds the machines that used to start a job, and have stopped while others go on."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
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
    machines = {
        starter.machine: starter for starter in schedule.starters if not starter.left_wall_ms
    }
    newcomers = [starter for starter in schedule.starters if starter.has_started]
    newcomers.sort(key=lambda starter: starter.first_due_wall_ms)
    absences, changes_ms = [], [LAST_WALL_MS]
    for starter, skipped_ms in _list_laggards(schedule, run_due_times_ms):
        if successor := _find_successor(starter, newcomers, skipped_ms[0]):
            newcomers.remove(successor)
            del machines[starter.machine]
            continue
        lost_ms = find_lost_ms(schedule, calendar, skipped_ms)
        absent_ms = _find_first_skipped_ms(starter, calendar, pauses)
        removed_ms = absent_ms + WARNING_MS_MAX
        changes_ms += (lost_ms, removed_ms)
        if now_ms >= removed_ms:
            del machines[starter.machine]
        elif now_ms >= lost_ms:
            absences.append(Absence(starter.machine, absent_ms, schedule.expression))
    absences.sort()
    return Standbys(
        tuple(machines[name] for name in sorted(machines)),
        tuple(absences),
        _describe_absences(machines, [absence.machine for absence in absences]),
        min(change_ms for change_ms in changes_ms if change_ms > now_ms),
    )


def _list_laggards(
    schedule: Schedule, run_due_times_ms: Iterable[int]
) -> Iterator[tuple[Starter, list[int]]]:
    """Yield each regular machine that has skipped runs, with the first one or two due times."""
    behind = [starter for starter in schedule.starters if _is_behind(starter, schedule)]
    if not behind:
        return
    due_times_ms = sorted(set(run_due_times_ms))
    # The latest first, so that a new machine keeps the place that it took when it becomes regular.
    for starter in sorted(behind, key=lambda starter: -starter.last_due_wall_ms):
        first = bisect_right(due_times_ms, starter.last_due_wall_ms)
        if skipped_ms := due_times_ms[first : first + 2]:
            yield starter, skipped_ms


def _is_behind(starter: Starter, schedule: Schedule) -> bool:
    if starter.left_wall_ms or not starter.is_regular:
        return False
    return starter.last_due_wall_ms < schedule.last_due_wall_ms


def find_lost_ms(schedule: Schedule, calendar: CronSchedule, skipped_ms: list[int]) -> int:
    """Return when a machine is lost, given the first one or two due times that others ran."""
    first_ms, *second_ms = (
        due_ms + calendar.grace_ms(due_ms, schedule.grace_ms) for due_ms in skipped_ms
    )
    return min([max(first_ms, skipped_ms[0] + ABSENCE_MS_MIN), *second_ms])


def _find_successor(starter: Starter, newcomers: list[Starter], skipped_ms: int) -> Starter | None:
    """Return a machine that has come since ``starter`` stopped, and so takes its place.

    A machine that came without a gap does so at once; a later one only when it is regular.
    """
    for newcomer in newcomers:
        if newcomer.first_due_wall_ms < starter.last_due_wall_ms:
            continue
        if newcomer.is_regular or newcomer.first_due_wall_ms <= skipped_ms:
            return newcomer
    return None


def _find_first_skipped_ms(
    starter: Starter, calendar: CronSchedule, pauses: Iterable[JobPause]
) -> int:
    # Not from the runs, because the oldest are dropped.
    due_ms = calendar.after(starter.last_due_wall_ms)
    for pause in pauses:
        if pause.from_wall_ms <= due_ms < pause.until_wall_ms:
            due_ms = calendar.after(pause.until_wall_ms - 1)
    return due_ms


def _describe_absences(starters: dict[str, Starter], missing: list[str]) -> str:
    if not missing:
        return ""
    left_ms = max(starters[name].last_due_wall_ms for name in missing)
    present = max(1, sum(starter.last_due_wall_ms > left_ms for starter in starters.values()))
    machines = "1 machine" if present == 1 else f"{present} machines"
    names = f"{', '.join(missing)} {'is' if len(missing) == 1 else 'are'} missing"
    return f"started by {machines}; usually {present + len(missing)} ({names})"
