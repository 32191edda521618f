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


_Examined = tuple[JobStatus, tuple[Absence, ...]]
"""A job, and the machines that it missed at the start of the period."""


class News:
    """The changes in one period.

    Attributes:
        problems: The number of jobs with a problem or a warning, whether changed or not.
        warnings: How many of those have only a warning.
        by_kind: The result of :meth:`sort_changes`.

    """

    def __init__(self, period: Period, successes_max: int) -> None:
        self._period, self._successes_max = period, successes_max
        self._jobs: list[_Examined] = []
        self._changes: list[JobChange] = []
        self._machines: set[str] = set()
        self.problems = self.warnings = 0
        self.by_kind: dict[Kind, list[JobChange]] = {kind: [] for kind in Kind}

    def add_job(self, status: JobStatus, extensions: Extensions | None, now_ms: int) -> bool:
        """Examine a job; return whether that took calendar work."""
        until_ms = self._period.until_ms
        is_problem = has_problem(hide_open_failure(status, until_ms, now_ms), until_ms)
        self.problems += is_problem or status.has_warning
        self.warnings += status.has_warning and not is_problem
        if not may_have_changed(status, self._period):
            self._jobs.append((status, status.absences))
            return False
        comparison = Comparison(status, extensions, self._period, now_ms, self._successes_max)
        self._jobs.append((status, comparison.earlier_absences))
        if findings := comparison.list_changes():
            self._changes.append(JobChange(status, findings))
            self._machines.update(x.machine for one in findings for x in one.absences)
        return True

    def sort_changes(self) -> Iterator[int]:
        """Drop what was reported about a machine, and fill ``by_kind``; yield the costs."""
        known = KnownAbsences(self._machines, self._period.since_ms or 0)
        if self._machines and self._period.since_ms is not None:
            for status, earlier_absences in self._jobs:
                known.add_job(status, earlier_absences)
                yield 1 + len(status.runs.done) // 10
        named: set[tuple[Kind, str]] = set()
        repeats: list[JobChange] = []
        for status, all_findings in self._changes:
            if findings := known.drop_known(all_findings):
                kind = findings[0].kind
                machines = {(kind, one.machine) for one in findings[0].absences}
                # A limit must not cut off one machine behind the many jobs of another.
                is_repeat = machines and machines <= named
                (repeats if is_repeat else self.by_kind[kind]).append(JobChange(status, findings))
                named |= machines
            yield 1
        for change in repeats:
            self.by_kind[change.findings[0].kind].append(change)
