"""Gathers what a response says about one job, from its cached status and the present table."""

import msgspec

from gorilla.domain.table import LockTable
from gorilla.service.jobs.extensions import Extensions, read_extensions
from gorilla.service.jobs.problems import Finding, list_findings
from gorilla.service.jobs.records import RunListEntry
from gorilla.service.jobs.run_lists import recent_runs
from gorilla.service.jobs.states import JobStatus


class JobView(msgspec.Struct, frozen=True, kw_only=True):
    """A job's status, findings, recent runs and lock, as needed for an API response."""

    status: JobStatus
    findings: list[Finding]
    runs: list[RunListEntry]
    extensions: Extensions | None
    is_held: bool
    waiting: int
    now_wall_ms: int


def build_job_view(table: LockTable, status: JobStatus, now_ms: int, runs_max: int) -> JobView:
    lock, extensions = status.runs.lock, read_extensions(table, status.active, now_ms)
    return JobView(
        status=status,
        findings=list_findings(status, extensions, now_ms, is_present=True),
        runs=recent_runs(status, now_ms, runs_max, table.bounds.labels_per_lock),
        extensions=extensions,
        is_held=bool(table.holders(lock)),
        waiting=len(table.waiters.queue(lock)),
        now_wall_ms=now_ms,
    )
