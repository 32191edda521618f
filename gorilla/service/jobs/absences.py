"""Lets the absence of a machine be reported once, however many jobs notice it one after another."""

from collections.abc import Iterable

from msgspec.structs import replace

from gorilla.domain.state.results import Starter
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.records import belongs_to_schedule
from gorilla.service.jobs.standbys import Absence, find_lost_ms
from gorilla.service.jobs.states import JobStatus, ScheduleStatus


class _Machine:
    """What all jobs together show about one machine.

    Attributes:
        last_due_ms: The latest due time that it has started.
        missing_from_ms: When the latest absence began that was a warning at the period's start.
        returned_ms: When it last returned to a job, up to the period's start.
        away_ms: The latest absence that was a warning and is over.

    """

    def __init__(self) -> None:
        self.last_due_ms = self.missing_from_ms = self.returned_ms = 0
        self.away_ms = range(0)

    def is_absence_known(self, absence: Absence) -> bool:
        # If the machine has started any job since, the earlier warning was only about one line.
        is_still_away = self.last_due_ms <= self.missing_from_ms > 0
        was_away = absence.from_wall_ms in self.away_ms and absence.last_wall_ms in self.away_ms
        return is_still_away or was_away

    def is_return_known(self, absence: Absence) -> bool:
        return self.returned_ms >= absence.from_wall_ms


class KnownAbsences:
    """What a reader had heard about some machines by ``since_ms``, through any of the jobs."""

    def __init__(self, machines: Iterable[str], since_ms: int) -> None:
        self._machines = {name: _Machine() for name in machines}
        self._since_ms = since_ms

    def add_job(self, present: JobStatus, earlier_absences: Iterable[Absence]) -> None:
        missing = {one.machine: one.from_wall_ms for one in earlier_absences}
        for status in present.live_schedules:
            for starter in status.schedule.starters:
                if starter.machine in self._machines:
                    self._add_starter(present, status, starter, missing.get(starter.machine, 0))

    def _add_starter(
        self, job: JobStatus, status: ScheduleStatus, starter: Starter, missing_from_ms: int
    ) -> None:
        machine, returned_ms = self._machines[starter.machine], starter.returned_wall_ms
        machine.last_due_ms = max(machine.last_due_ms, starter.last_due_wall_ms)
        machine.missing_from_ms = max(machine.missing_from_ms, missing_from_ms)
        is_earlier = returned_ms <= self._since_ms
        if is_earlier:
            machine.returned_ms = max(machine.returned_ms, returned_ms)
        if returned_ms > machine.away_ms.stop and (
            _was_lost(job, status, starter) if is_earlier else missing_from_ms
        ):
            machine.away_ms = range(starter.absent_after_wall_ms + 1, returned_ms)

    def drop_known(self, changes: Iterable[Finding]) -> list[Finding]:
        """Return a job's changes without the absences and returns that have been reported."""
        left = []
        for change in changes:
            is_loss = change.kind is Kind.LOST_STANDBY
            is_known = _Machine.is_absence_known if is_loss else _Machine.is_return_known
            new = tuple(x for x in change.absences if not is_known(self._machines[x.machine], x))
            if new or not change.absences:
                left.append(replace(change, absences=new))
        return left


def _was_lost(job: JobStatus, status: ScheduleStatus, starter: Starter) -> bool:
    """Return whether a machine's finished absence was long enough for a warning."""
    away_ms = range(starter.absent_after_wall_ms + 1, starter.returned_wall_ms)
    runs = (x for x in job.runs.done if x.due_wall_ms in away_ms)
    own = (x for x in runs if belongs_to_schedule(status.schedule, x))
    skipped_ms = sorted(x.due_wall_ms for x in own if x.known_machine != starter.machine)[:2]
    if not (skipped_ms and starter.is_regular):
        return False
    return find_lost_ms(status.schedule, status.calendar, skipped_ms) in away_ms
