"""Lets a machine's absence and return be reported once, however many jobs notice them in turn.

Suppose that web-2 is down from 02:30 to 06:00. An hourly job reports that it is missing, and at
06:00 that it is back. The job of 03:00 misses it too, and can't see it again before the next night.
That absence is *tolerated* from 06:00 until web-2 skips a further due time of the job: it is no
news, no warning, and has no recovery.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property

from msgspec.structs import replace

from gorilla.domain.state.results import Starter
from gorilla.service.jobs.comparisons import Period
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.records import belongs_to_schedule
from gorilla.service.jobs.standbys import ABSENCE_MS_MIN, Absence, find_lost_ms
from gorilla.service.jobs.states import JobStatus, ScheduleStatus
from gorilla.wire.times import LAST_WALL_MS


class _Machine:
    """What all jobs together show about one machine.

    Attributes:
        last_due_ms: The latest due time that it has started.
        missing_from_ms: When the latest absence began that was a warning at the period's start;
            0 if there was none.
        gaps_ms: For each job that it has returned to, the absence, if that was a warning.

    """

    def __init__(self) -> None:
        self.last_due_ms = self.missing_from_ms = 0
        self.gaps_ms: list[range] = []

    @property
    def is_reported_as_away(self) -> bool:
        # If the machine has started any job since, the earlier warning was only about one line.
        return self.last_due_ms <= self.missing_from_ms

    @cached_property
    def downtime_ms(self) -> range:
        """The machine's latest downtime that is over: what the gaps around it have in common.

        Gaps from 02:00 to 06:00 and from midnight to noon give 02:00 to 06:00.
        """
        start_ms = max((gap.start for gap in self.gaps_ms), default=0)
        stops_ms = [gap.stop for gap in self.gaps_ms if gap.stop > start_ms]
        return range(start_ms, min(stops_ms, default=0))


class KnownAbsences:
    """What a reader has heard about some machines, through any job. Add all jobs first."""

    def __init__(self, machines: Iterable[str], period: Period) -> None:
        self._machines = {name: _Machine() for name in machines}
        self._period = period

    def add_job(self, present: JobStatus, earlier_absences: Iterable[Absence]) -> None:
        missing_from_ms = {absence.machine: absence.from_wall_ms for absence in earlier_absences}
        for name, starters in _group_starters(present).items():
            machine = self._machines.get(name)
            if machine is None:
                continue
            for _, starter in starters:
                machine.last_due_ms = max(machine.last_due_ms, starter.last_due_wall_ms)
            machine.missing_from_ms = max(machine.missing_from_ms, missing_from_ms.get(name, 0))
            if gap_ms := _find_finished_absence_ms(present, name, starters):
                machine.gaps_ms.append(gap_ms)

    def is_tolerated(self, job: JobStatus, absence: Absence) -> bool:
        """Return whether the absence is tolerated at the period's end."""
        return self._period.until_ms in self._find_tolerated_ms(job, absence)

    def revise(
        self, job: JobStatus, changes: list[Finding], absences: Iterable[Absence]
    ) -> list[Finding]:
        """Return a job's changes without what is known, and with absences that count again."""
        revised = list(self._drop_known_machines(job, changes))
        named = {absence.machine for change in revised for absence in change.absences}
        unnamed = [absence for absence in absences if absence.machine not in named]
        after_problems = sum(change.is_problem for change in revised)
        for warning in self._list_renewed_warnings(job, unnamed):
            revised.insert(after_problems, warning)
        return revised

    def _drop_known_machines(self, job: JobStatus, changes: list[Finding]) -> Iterator[Finding]:
        for change in changes:
            if not change.absences:
                yield change
                continue
            is_known = self._is_return_known
            if change.kind is Kind.LOST_STANDBY:
                is_known = self._is_absence_known
            unknown = [absence for absence in change.absences if not is_known(job, absence)]
            if unknown:
                yield replace(change, absences=tuple(unknown))

    def _is_absence_known(self, job: JobStatus, absence: Absence) -> bool:
        machine = self._machines[absence.machine]
        return machine.is_reported_as_away or self.is_tolerated(job, absence)

    def _is_return_known(self, job: JobStatus, absence: Absence) -> bool:
        return (self._period.since_ms or 0) in self._find_tolerated_ms(job, absence)

    def _list_renewed_warnings(self, job: JobStatus, absences: list[Absence]) -> Iterator[Finding]:
        """Yield the absences that have ceased to be tolerated within the period, by schedule."""
        for status in job.live_schedules:
            renewed = []
            for absence in absences:
                if absence.expression != status.schedule.expression:
                    continue
                if self._period.includes(self._find_tolerated_ms(job, absence).stop):
                    renewed.append(absence)
            if renewed:
                yield Finding(Kind.LOST_STANDBY, None, status, absences=tuple(renewed))

    def _find_tolerated_ms(self, job: JobStatus, absence: Absence) -> range:
        downtime_ms = self._machines[absence.machine].downtime_ms
        if absence.from_wall_ms not in downtime_ms:
            return range(0)
        return range(downtime_ms.stop, _find_next_skip_ms(job, absence, downtime_ms.stop))


def _find_next_skip_ms(job: JobStatus, absence: Absence, back_ms: int) -> int:
    """Return when a machine that is back has had the time to start a run that another has made."""
    for status in job.live_schedules:
        if status.schedule.expression != absence.expression:
            continue
        for run in job.runs.done:
            if run.due_wall_ms > back_ms and belongs_to_schedule(status.schedule, run):
                grace_ms = status.calendar.grace_ms(run.due_wall_ms, status.schedule.grace_ms)
                return max(run.wall_ms, run.due_wall_ms + min(grace_ms, ABSENCE_MS_MIN))
    return LAST_WALL_MS


# Absences that are over


def _group_starters(job: JobStatus) -> dict[str, list[tuple[ScheduleStatus, Starter]]]:
    """Return the live schedules of each machine, with what they record about it."""
    starters: dict[str, list[tuple[ScheduleStatus, Starter]]] = {}
    for status in job.live_schedules:
        for starter in status.schedule.starters:
            starters.setdefault(starter.machine, []).append((status, starter))
    return starters


def _find_finished_absence_ms(
    job: JobStatus, machine: str, starters: list[tuple[ScheduleStatus, Starter]]
) -> range | None:
    """Return a machine's latest absence from a job, if that was a warning and is over."""
    if any(absence.machine == machine for absence in job.absences):
        return None
    gaps_ms = []
    for status, starter in starters:
        gap_ms = range(starter.absent_after_wall_ms + 1, starter.returned_wall_ms)
        if _was_warning(job, status, machine, gap_ms):
            gaps_ms.append(gap_ms)
    # The return to a job is reported with the last of its schedules.
    return max(gaps_ms, key=lambda gap_ms: gap_ms.stop, default=None)


def _was_warning(job: JobStatus, status: ScheduleStatus, machine: str, gap_ms: range) -> bool:
    skipped_ms = _list_skipped_ms(job, status, machine, gap_ms)[:2]
    if not skipped_ms:
        return False
    return find_lost_ms(status.schedule, status.calendar, skipped_ms) in gap_ms


def _list_skipped_ms(
    job: JobStatus, status: ScheduleStatus, machine: str, gap_ms: range
) -> list[int]:
    """Return the due times in a gap that other machines have run, or at least the first two."""
    if status.schedule.dropped_due_wall_ms >= gap_ms.start:
        # The records of those runs are gone, so assume that each due time had a run.
        first_ms = status.calendar.after(gap_ms.start - 1)
        return [first_ms, status.calendar.after(first_ms)]
    skipped_ms = []
    for run in job.runs.done:
        if run.due_wall_ms not in gap_ms or run.known_machine == machine:
            continue
        if belongs_to_schedule(status.schedule, run):
            skipped_ms.append(run.due_wall_ms)
    return sorted(skipped_ms)
