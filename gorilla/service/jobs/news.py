"""Collects the changes of all jobs that a reader may see, one job at a time."""

from collections.abc import Iterator
from typing import NamedTuple

from gorilla.service.jobs.absences import KnownAbsences
from gorilla.service.jobs.changes import list_changes, may_have_changed
from gorilla.service.jobs.comparisons import Comparison, Period
from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.problems import Finding, Kind, has_problem
from gorilla.service.jobs.standbys import Absence
from gorilla.service.jobs.states import JobStatus
from gorilla.service.jobs.takeovers import hide_open_failure


class JobChange(NamedTuple):
    """All that has changed in one job; the first finding is the most important."""

    status: JobStatus
    findings: list[Finding]

    @property
    def kind(self) -> Kind:
        return self.findings[0].kind

    @property
    def machines(self) -> set[str]:
        """The machines that are missing or back, according to the first finding."""
        return {absence.machine for absence in self.findings[0].absences}


class _ExaminedJob(NamedTuple):
    """What a job shows by itself, before the other jobs of its machines are considered.

    Attributes:
        after: Its status at the period's end.
        earlier_absences: The machines that it missed at the period's start.

    """

    present: JobStatus
    after: JobStatus
    is_problem: bool
    changes: list[Finding]
    earlier_absences: tuple[Absence, ...]


class News:
    """The changes in one period. Add each job, and then run :meth:`finish` for the attributes.

    Attributes:
        problems: The number of jobs with a problem or a warning, whether changed or not.
        warnings: How many of those have only a warning.
        by_kind: The changes, by the kind of their first finding.

    """

    def __init__(self, period: Period, successes_max: int) -> None:
        self._period, self._successes_max = period, successes_max
        self._jobs: list[_ExaminedJob] = []
        self._missing_machines: set[str] = set()
        self._named_machines: dict[Kind, set[str]] = {kind: set() for kind in Kind}
        self.problems = self.warnings = 0
        self.by_kind: dict[Kind, list[JobChange]] = {kind: [] for kind in Kind}

    def add_job(self, present: JobStatus, extensions: Extensions | None, now_ms: int) -> bool:
        """Examine a job; return whether that took calendar work."""
        until_ms = self._period.until_ms
        is_problem = has_problem(hide_open_failure(present, until_ms, now_ms), until_ms)
        if not may_have_changed(present, self._period):
            self._add(_ExaminedJob(present, present, is_problem, [], present.absences))
            return False
        comparison = Comparison(present, extensions, self._period, now_ms, self._successes_max)
        changes, earlier_absences = list_changes(comparison), comparison.earlier_absences
        self._add(_ExaminedJob(present, comparison.after, is_problem, changes, earlier_absences))
        return True

    def _add(self, job: _ExaminedJob) -> None:
        self._jobs.append(job)
        for absence in (*job.earlier_absences, *job.after.absences):
            self._missing_machines.add(absence.machine)

    def finish(self) -> Iterator[int]:
        """Count the jobs, and sort the changes with each machine once; yield the costs."""
        known = KnownAbsences(self._missing_machines, self._period)
        if self._missing_machines:
            for job in self._jobs:
                known.add_job(job.present, job.earlier_absences)
                yield 1 + len(job.present.runs.done) // 10
        repeats = []
        for job in self._jobs:
            self._count(job, known)
            absences = job.after.absences
            if findings := known.revise(job.present, job.changes, absences):
                change = JobChange(job.present, findings)
                if self._repeats_machines(change):
                    repeats.append(change)
                else:
                    self._file(change)
            yield 1 + len(absences) * len(job.present.runs.done) // 10
        # Then a limit of ten changes doesn't cut off web-2 behind twenty jobs that miss web-1.
        for change in repeats:
            self._file(change)

    def _repeats_machines(self, change: JobChange) -> bool:
        """Return whether a change is only about machines that a change of its kind has named."""
        return bool(change.machines) and change.machines <= self._named_machines[change.kind]

    def _file(self, change: JobChange) -> None:
        self.by_kind[change.kind].append(change)
        self._named_machines[change.kind] |= change.machines

    def _count(self, job: _ExaminedJob, known: KnownAbsences) -> None:
        if job.is_problem:
            self.problems += 1
        elif _has_warning(job, known):
            self.problems += 1
            self.warnings += 1


def _has_warning(job: _ExaminedJob, known: KnownAbsences) -> bool:
    if job.after.has_other_warning:
        return True
    return not all(known.is_tolerated(job.present, absence) for absence in job.after.absences)
