"""A job at both ends of a period, which is the evidence for all of its changes.

The table stores no states, so both are reconstructed (docs/adr/0034-notifications.md).
"""

import msgspec

from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.past import compute_past_status, is_older_than_retained
from gorilla.service.jobs.problems import Finding, list_findings
from gorilla.service.jobs.standbys import Absence
from gorilla.service.jobs.states import JobStatus
from gorilla.service.jobs.takeovers import hide_open_failure


class Period(msgspec.Struct, frozen=True):
    """The time after ``since_ms``, up to and including ``until_ms``."""

    since_ms: int | None
    """None if nothing has been reported yet, so that all problems are new."""
    until_ms: int

    def includes(self, wall_ms: int) -> bool:
        return self.since_ms is not None and self.since_ms < wall_ms <= self.until_ms


class Comparison:
    """A job's status and findings at the start and at the end of a period.

    Attributes:
        present: The status with all that the table has now, which may be after the period.
        before: The status at the period's start; None if that is unknown.
        after: The status at the period's end.
        old_findings: The findings of ``before``. A reader is assumed to know them.
        new_findings: The findings of ``after``.
        successes: The runs that succeeded within the period, oldest first.
        reported_until_ms: The failures up to this time belong to earlier periods.
        successes_max: How many successes the table retains for a job.

    """

    def __init__(
        self,
        present: JobStatus,
        extensions: Extensions | None,
        period: Period,
        now_ms: int,
        successes_max: int,
    ) -> None:
        self.present, self.period, self.now_ms = present, period, now_ms
        self.successes_max = successes_max

        at_end = compute_past_status(present, period.until_ms, now_ms)
        self.after = hide_open_failure(at_end, period.until_ms, now_ms)
        self.new_findings = list_findings(self.after, extensions, period.until_ms)
        self.successes = [run for run in self.after.runs.done if period.includes(run.wall_ms)]

        self.before: JobStatus | None = None
        self.old_findings: list[Finding] = []
        self.reported_until_ms = period.since_ms or 0
        if period.since_ms is not None:
            self._reconstruct_start(period.since_ms, extensions)

    def _reconstruct_start(self, since_ms: int, extensions: Extensions | None) -> None:
        if is_older_than_retained(self.present.runs, since_ms, self.successes_max):
            return
        at_start = compute_past_status(self.present, since_ms, self.now_ms)
        self.before = hide_open_failure(at_start, since_ms, self.now_ms)
        self.old_findings = list_findings(self.before, extensions, since_ms)
        if self.before is not at_start:
            # The previous period has left this failure out, because a standby was taking over.
            open_failure = at_start.runs.last
            assert open_failure is not None
            self.reported_until_ms = open_failure.wall_ms - 1

    @property
    def earlier_absences(self) -> tuple[Absence, ...]:
        """The machines that were missing at the period's start."""
        return () if self.before is None else self.before.absences

    @property
    def remaining_problems(self) -> list[Finding]:
        """The problems at the period's end, the worst first."""
        return [finding for finding in self.new_findings if finding.is_problem]
