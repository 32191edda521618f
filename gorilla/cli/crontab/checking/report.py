"""Checks whether a crontab would work under cron, without running a line or printing anything."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from enum import Enum, auto
from typing import NamedTuple

from gorilla.cli.crontab.checking.cluster import ClusterCheck, Connection
from gorilla.cli.crontab.checking.files import check_syntax, check_system_file, describe_limits
from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.checking.lines import LineCheck
from gorilla.cli.crontab.checking.notifiers import Notifier
from gorilla.cli.crontab.converting.doubts import (
    advise_once,
    find_doubts,
    note_lenient_curls,
)
from gorilla.cli.crontab.findings import Finding, FindingKind, sort_findings
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import Cron, Crontab
from gorilla.cli.crontab.reading.own_line import OwnLineFinder
from gorilla.cli.failures import explain_error
from gorilla.client.errors import GorillaError, OutcomeUnknown, Unavailable


class Place(Enum):
    """Where a crontab is, which decides whether ``gorilla cron`` must find its lines there."""

    DRAFT = auto()
    INSTALLED = auto()
    NEXT_USER_CRONTAB = auto()
    """It will replace the current user's crontab, and is searched instead of ``crontab -l``."""


class CheckReport(NamedTuple):
    """The result of a check.

    Attributes:
        findings: All results in the order of the lines. Only a line's first doubt has a remedy.
        doubts: The same doubts, all with their remedies and better lines.
        jobs: The jobs whose options are valid.
        notifiers: The notifiers whose options are valid.
        names: The names of all jobs, including those that could not be checked.
        connections: One for each set of settings that has reached the cluster, with its jobs.

    """

    findings: Sequence[Finding]
    doubts: Sequence[Finding]
    jobs: Sequence[CheckedJob]
    notifiers: Sequence[Notifier]
    names: frozenset[str]
    connections: Sequence[Connection]


class Registration(NamedTuple):
    """How many schedules the cluster did not know before, and a problem for each failure."""

    new_schedules: int
    failures: Sequence[Finding]


@contextmanager
def check_crontab(
    crontab: Crontab,
    daemon: Daemon,
    *,
    prefix: str,
    place: Place,
    system_file: str | None = None,
    deadline_s: float | None = None,
) -> Iterator[CheckReport]:
    """Check a crontab on this machine and at the cluster; the report's clients close at the end.

    Args:
        crontab: The crontab.
        daemon: The daemon that reads it.
        prefix: The cluster's jobs below this prefix are compared with the crontab.
        place: Where the crontab is.
        system_file: Its path, if it is ``/etc/crontab`` or in ``/etc/cron.d``.
        deadline_s: How long each request is retried.

    """
    cron, is_installed = daemon.cron or Cron.DEBIAN, place is not Place.DRAFT
    findings = check_syntax(crontab, cron)
    refused = {finding.line for finding in findings}
    if system_file:
        findings += check_system_file(system_file, cron)
    findings += describe_limits(daemon, is_installed=is_installed)
    listing = crontab.encode() if place is Place.NEXT_USER_CRONTAB else None
    finder = OwnLineFinder(daemon.cron, user_crontab=listing)
    lines = LineCheck(crontab, daemon, finder, is_installed=is_installed)
    findings += lines.check_lines(refused)
    advised = {finding.line for finding in findings if finding.grade == "problem"}
    if on_curl := note_lenient_curls(crontab, crontab.jobs, daemon.cron):
        findings.append(on_curl)
    with ExitStack() as cleanup:
        cluster = ClusterCheck(
            crontab, lines.names, prefix=prefix, cron=cron, deadline_s=deadline_s, cleanup=cleanup
        )
        cluster.check([*lines.jobs, *lines.notifiers])
        doubts = sorted([*find_doubts(crontab, daemon.cron, prefix=prefix), *cluster.doubts])
        findings += cluster.findings
        findings += advise_once(doubts, advised)
        yield CheckReport(
            findings=sort_findings(set(findings)),
            doubts=doubts,
            jobs=lines.jobs,
            notifiers=lines.notifiers,
            names=frozenset(lines.names),
            connections=cluster.connections,
        )


def register_jobs(report: CheckReport, *, despite_findings: bool = False) -> Registration:
    """Register the scheduled jobs; by default, only those whose lines have passed the check."""
    excluded = set()
    for finding in report.findings:
        if finding.grade in {"problem", "unchecked"} and not despite_findings:
            excluded.add(finding.line)
    new_schedules, failures = 0, list[Finding]()
    for connection in report.connections:
        jobs = [job for job in connection.jobs if job.schedule and job.line.number not in excluded]
        registration = _register_at(connection, jobs)
        new_schedules += registration.new_schedules
        failures += registration.failures
    return Registration(new_schedules, failures)


def _register_at(connection: Connection, jobs: Sequence[CheckedJob]) -> Registration:
    new_schedules, failures = set(), []
    remaining = iter(jobs)
    for job in remaining:
        try:
            if connection.register(job):
                new_schedules.add((job.name, job.schedule))
        except (GorillaError, OSError, ValueError) as error:
            failures.append((job, explain_error(error).sentence))
            # Otherwise each further job would wait for the whole deadline.
            if isinstance(error, Unavailable | OutcomeUnknown):
                text = f"it was not registered either; see line {job.line.number}"
                failures += ((other, text) for other in remaining)
    return Registration(
        len(new_schedules),
        [Finding(job.line.number, "problem", text, FindingKind.CLUSTER) for job, text in failures],
    )
