"""Collects the changes of all jobs that a reader may see, one job at a time."""

from collections.abc import Iterator
from typing import NamedTuple

from gorilla.service.jobs.absences import KnownAbsences
from gorilla.service.jobs.changes import Comparison, Period, may_have_changed
from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.problems import Finding, Kind, has_problem
from gorilla.service.jobs.standbys import Absence
from gorilla.service.jobs.states import JobStatus
from gorilla.service.jobs.takeovers import hide_open_failure


class JobChange(NamedTuple):
    """All that has changed in one job; the first finding is the most important."""

    status: JobStatus
    findings: list[Finding]


class _Examined(NamedTuple):
    """A job's changes, and its warnings at both ends of the period."""

    status: JobStatus
    is_problem: bool
    findings: list[Finding]
    earlier_absences: tuple[Absence, ...]
    absences: tuple[Absence, ...]
    has_other_warning: bool


class News:
    """The changes in one period.

    Attributes:
        problems: The number of jobs with a problem or a warning, whether changed or not.
        warnings: How many of those have only a warning.
        by_kind: The changes. :meth:`sort_changes` fills in all three attributes.

    """

    def __init__(self, period: Period, successes_max: int) -> None:
        self._period, self._successes_max = period, successes_max
        self._jobs: list[_Examined] = []
        self._machines: set[str] = set()
        self.problems = self.warnings = 0
        self.by_kind: dict[Kind, list[JobChange]] = {kind: [] for kind in Kind}

    def add_job(self, status: JobStatus, extensions: Extensions | None, now_ms: int) -> bool:
        """Examine a job; return whether that took calendar work."""
        until_ms = self._period.until_ms
        is_problem = has_problem(hide_open_failure(status, until_ms, now_ms), until_ms)
        is_compared = may_have_changed(status, self._period)
        after, findings, earlier = status, [], status.absences
        if is_compared:
            comparison = Comparison(status, extensions, self._period, now_ms, self._successes_max)
            findings = comparison.list_changes()
            after, earlier = comparison.after, comparison.earlier_absences
        absences = after.absences
        self._jobs.append(
            _Examined(status, is_problem, findings, earlier, absences, after.has_other_warning)
        )
        self._machines.update(absence.machine for absence in (*earlier, *absences))
        return is_compared

    def sort_changes(self) -> Iterator[int]:
        """Drop what was reported about a machine, count, and fill ``by_kind``; yield the costs."""
        known = KnownAbsences(self._machines, self._period)
        for job in self._jobs if self._machines else ():
            known.add_job(job.status, job.earlier_absences)
            yield 1 + len(job.status.runs.done) // 10
        named: set[tuple[Kind, str]] = set()
        repeats: list[JobChange] = []
        for job in self._jobs:
            status = job.status
            is_missing = any(not known.is_excused(status, absence) for absence in job.absences)
            has_warning = is_missing or job.has_other_warning
            self.problems += job.is_problem or has_warning
            self.warnings += has_warning and not job.is_problem
            if findings := known.revise(status, job.findings, job.absences):
                kind = findings[0].kind
                machines = {(kind, one.machine) for one in findings[0].absences}
                # A limit must not cut off one machine behind the many jobs of another.
                is_repeat = machines and machines <= named
                (repeats if is_repeat else self.by_kind[kind]).append(JobChange(status, findings))
                named |= machines
            yield 1 + len(job.absences) * len(status.runs.done) // 10
        for change in repeats:
            self.by_kind[change.findings[0].kind].append(change)
