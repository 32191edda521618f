"""Finds the machines that have moved a job to another schedule, and those that have not."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from gorilla.domain.limits import NEW_STARTERS_MAX, REGULAR_STARTERS_MAX
from gorilla.domain.state.results import RunHistory, Schedule, Starter
from gorilla.service.jobs.records import appeared_ms, belongs_to_schedule, list_ended_runs

ROLLOUT_MS_MAX: Final = 3_600_000
"""For how long machines may disagree without a warning, while an edit reaches them one by one."""

_INSTALL_MS_MAX: Final = 60_000
"""An installation registers the new schedule at most this long before it leaves the old one."""


class LiveSchedule(NamedTuple):
    """A schedule that is not replaced.

    Attributes:
        machines: Those that have not left, been replaced or counted as removed.
        starting: The names of those that have not ceased to start the schedule.

    """

    schedule: Schedule
    machines: tuple[Starter, ...]
    starting: tuple[str, ...]


class Move(NamedTuple):
    """A machine that has had the schedule ``new`` in the place of another since a time."""

    machine: str
    new: Schedule
    since_wall_ms: int
    is_crontab: bool


class Disagreement(NamedTuple):
    """Machines have moved a job from the schedule ``old``, which the ``staying`` ones start."""

    old: Schedule
    staying: tuple[str, ...]
    moves: tuple[Move, ...]

    @property
    def since_wall_ms(self) -> int:
        return max(appeared_ms(self.old), min(move.since_wall_ms for move in self.moves))

    @property
    def warning_wall_ms(self) -> int:
        return self.since_wall_ms + ROLLOUT_MS_MAX

    @property
    def summary(self) -> str:
        moved = ", ".join(sorted({move.machine for move in self.moves}))
        return f"moved to another schedule on {moved}, but not on {', '.join(self.staying)}"


def list_disagreements(runs: RunHistory, live: Sequence[LiveSchedule]) -> Iterator[Disagreement]:
    """Yield each schedule that a crontab's machine has exchanged for another, and others start."""
    for old in live:
        if not old.starting:
            continue
        moves = (*list_moves(old.schedule, live), *_list_forgotten_moves(runs, old, live))
        if crontab_moves := tuple(move for move in moves if move.is_crontab):
            yield Disagreement(old.schedule, old.starting, crontab_moves)


def list_moves(old: Schedule, others: Sequence[LiveSchedule]) -> Iterator[Move]:
    """Yield the machines that have left ``old``, and have taken one of the ``others`` instead.

    A machine that had both schedules side by side has only dropped one.
    """
    for other in others:
        for starter in other.machines:
            leaver = old.find_starter(starter.machine)
            if leaver is None or not leaver.left_wall_ms:
                continue
            # If it registers 04:00 and leaves 03:00 seconds later, it has never had both.
            used_until_ms = min(leaver.awaited_after_wall_ms, leaver.left_wall_ms - _INSTALL_MS_MAX)
            if _estimate_taken_ms(other.schedule, starter) > used_until_ms:
                since_ms = max(leaver.left_wall_ms, appeared_ms(other.schedule))
                yield Move(starter.machine, other.schedule, since_ms, leaver.is_crontab)


def _list_forgotten_moves(
    runs: RunHistory, old: LiveSchedule, others: Sequence[LiveSchedule]
) -> Iterator[Move]:
    """Yield the moves that only runs still show, because a schedule forgets who has left it."""
    if _may_omit_machines(old.schedule):
        return
    last_runs_ms = _find_last_runs_of_forgotten_machines(runs, old.schedule)
    for other in others:
        if set(old.starting) <= set(other.starting):
            continue  # the machine may have had both schedules, as the others do
        for starter in other.machines:
            if starter.machine not in last_runs_ms:
                continue
            taken_ms = _estimate_taken_ms(other.schedule, starter)
            if last_runs_ms[starter.machine] < taken_ms < old.schedule.last_due_wall_ms:
                yield Move(starter.machine, other.schedule, taken_ms, starter.is_crontab)


def _find_last_runs_of_forgotten_machines(runs: RunHistory, schedule: Schedule) -> dict[str, int]:
    """Return the latest due time that each machine has run, if the schedule no longer lists it."""
    last_runs_ms: dict[str, int] = {}
    for run in list_ended_runs(runs):
        machine = run.known_machine
        if schedule.find_starter(machine) is None and belongs_to_schedule(schedule, run):
            last_runs_ms[machine] = max(run.due_wall_ms, last_runs_ms.get(machine, 0))
    return last_runs_ms


def _may_omit_machines(schedule: Schedule) -> bool:
    regular = sum(starter.is_regular for starter in schedule.starters)
    return regular >= REGULAR_STARTERS_MAX or len(schedule.starters) - regular >= NEW_STARTERS_MAX


def _estimate_taken_ms(schedule: Schedule, starter: Starter) -> int:
    """Return when a machine took a schedule; of a latecomer, only the next due time is known."""
    taken_ms = appeared_ms(schedule)
    if starter.first_due_wall_ms > schedule.first_due_wall_ms:
        taken_ms = starter.first_due_wall_ms
    if _has_registered_again(starter):
        return max([taken_ms, *(user.awaited_after_wall_ms for user in starter.users)])
    return taken_ms


def _has_registered_again(starter: Starter) -> bool:
    """Return whether a machine has left a schedule and come back, as when an edit is undone."""
    return starter.has_started and not any(user.started_wall_ms for user in starter.users)
