"""Lets a machine's absence and return be reported once, however many jobs notice them in turn."""

from collections.abc import Iterable, Iterator
from functools import cached_property

from msgspec.structs import replace

from gorilla.domain.state.results import Starter
from gorilla.service.jobs.changes import Period
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.records import belongs_to_schedule
from gorilla.service.jobs.standbys import ABSENCE_MS_MIN, Absence, find_lost_ms
from gorilla.service.jobs.states import JobStatus, ScheduleStatus
from gorilla.wire.times import LAST_WALL_MS


class _Machine:
    """What all jobs together show about one machine.

    Attributes:
        last_due_ms: The latest due time that it has started.
        missing_from_ms: When the latest absence began that was a warning at the period's start.
        gaps_ms: For each job that it has returned to, the absence, if that was a warning.

    """

    def __init__(self) -> None:
        self.last_due_ms = self.missing_from_ms = 0
        self.gaps_ms: list[range] = []

    @property
    def is_still_away(self) -> bool:
        # If the machine has started any job since, the earlier warning was only about one line.
        return self.last_due_ms <= self.missing_from_ms > 0

    @cached_property
    def downtime_ms(self) -> range:
        """The machine's latest downtime that is over: what the gaps around it have in common."""
        start_ms = max((gap.start for gap in self.gaps_ms), default=0)
        stops_ms = (gap.stop for gap in self.gaps_ms if gap.stop > start_ms)
        return range(start_ms, min(stops_ms, default=0))


class KnownAbsences:
    """What a reader has heard about some machines, through any of the jobs.

    A machine is back as soon as it starts one job again. Its absence from the other jobs is then
    *excused* until it skips a further due time: that is no news, no warning, and has no recovery.
    """

    def __init__(self, machines: Iterable[str], period: Period) -> None:
        self._machines = {name: _Machine() for name in machines}
        self._period = period

    def add_job(self, present: JobStatus, earlier_absences: Iterable[Absence]) -> None:
        missing_from_ms = {one.machine: one.from_wall_ms for one in earlier_absences}
        still_missing = {one.machine for one in present.absences}
        gaps_ms: dict[str, list[range]] = {}
        for status in present.live_schedules:
            for starter in status.schedule.starters:
                name = starter.machine
                if (machine := self._machines.get(name)) is None:
                    continue
                machine.last_due_ms = max(machine.last_due_ms, starter.last_due_wall_ms)
                machine.missing_from_ms = max(machine.missing_from_ms, missing_from_ms.get(name, 0))
                if name not in still_missing and _was_lost(present, status, starter):
                    gaps_ms.setdefault(name, []).append(_find_gap_ms(starter))
        # The return to a job is reported with the last of its schedules.
        for name, gaps in gaps_ms.items():
            self._machines[name].gaps_ms.append(max(gaps, key=lambda gap: gap.stop))

    def is_excused(self, job: JobStatus, absence: Absence) -> bool:
        return self._period.until_ms in self._find_excused_ms(job, absence)

    def revise(
        self, job: JobStatus, changes: list[Finding], absences: Iterable[Absence]
    ) -> list[Finding]:
        """Return a job's changes without what is known, and with the excuses that have run out."""
        revised = []
        for change in changes:
            new = tuple(x for x in change.absences if not self._is_known(job, change.kind, x))
            if new or not change.absences:
                revised.append(replace(change, absences=new))
        named = {absence.machine for change in revised for absence in change.absences}
        unnamed = [absence for absence in absences if absence.machine not in named]
        for renewed in self._list_renewed_warnings(job, unnamed):
            revised.insert(sum(change.is_problem for change in revised), renewed)
        return revised

    def _is_known(self, job: JobStatus, kind: Kind, absence: Absence) -> bool:
        if kind is Kind.LOST_STANDBY:
            return self._machines[absence.machine].is_still_away or self.is_excused(job, absence)
        return (self._period.since_ms or 0) in self._find_excused_ms(job, absence)

    def _list_renewed_warnings(self, job: JobStatus, absences: list[Absence]) -> Iterator[Finding]:
        for status in job.live_schedules:
            own = (x for x in absences if x.expression == status.schedule.expression)
            renewed = tuple(
                x for x in own if self._period.includes(self._find_excused_ms(job, x).stop)
            )
            if renewed:
                yield Finding(Kind.LOST_STANDBY, None, status, absences=renewed)

    def _find_excused_ms(self, job: JobStatus, absence: Absence) -> range:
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


def _find_gap_ms(starter: Starter) -> range:
    return range(starter.absent_after_wall_ms + 1, starter.returned_wall_ms)


def _was_lost(job: JobStatus, status: ScheduleStatus, starter: Starter) -> bool:
    """Return whether a machine's finished absence was long enough for a warning."""
    schedule, gap_ms = status.schedule, _find_gap_ms(starter)
    if not (gap_ms and starter.is_regular):
        return False
    if schedule.dropped_due_wall_ms >= gap_ms.start:
        first_ms = status.calendar.after(starter.absent_after_wall_ms)
        skipped_ms = [first_ms, status.calendar.after(first_ms)]
    else:
        runs = (x for x in job.runs.done if x.due_wall_ms in gap_ms)
        own = (x for x in runs if belongs_to_schedule(schedule, x))
        skipped_ms = sorted(x.due_wall_ms for x in own if x.known_machine != starter.machine)[:2]
    return bool(skipped_ms) and find_lost_ms(schedule, status.calendar, skipped_ms) in gap_ms
