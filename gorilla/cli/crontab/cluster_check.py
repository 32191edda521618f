"""Checks a crontab's jobs at the cluster, with the settings that cron would give them."""

import os
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from gorilla.cli.crontab.check import CrontabCheck, Finding, Job
from gorilla.cli.crontab.time_fields import are_equal_schedules
from gorilla.cli.failures import CommandError, explain_error
from gorilla.cli.invocation import CliState
from gorilla.client.errors import GorillaError, NotFound
from gorilla.text.shell import shell_join
from gorilla.wire.access import CallerBody
from gorilla.wire.jobs import JobBody
from gorilla.wire.names import to_nfc

if TYPE_CHECKING:
    from gorilla.client import Client

DEADLINE_S_DEFAULT: Final = 5.0
ABSENT_JOBS_MAX: Final = 100

_START_TERMS_CLUSTER_VERSION: Final = 5


class ClusterCheck:
    """Adds the cluster's findings to a check, and registers the jobs that have no problem.

    Attributes:
        registered: The number of schedules that the cluster did not know before.

    """

    def __init__(self, check: CrontabCheck, prefix: str, deadline_s: float | None) -> None:
        self._check = check
        self._prefix = prefix
        self._deadline_s = deadline_s or DEADLINE_S_DEFAULT
        self._has_own_settings = any(
            name.startswith("GORILLA_") and name != "GORILLA_CRONTAB" for name in os.environ
        )
        self._clusters: dict[str, tuple[CallerBody, int] | str] = {}
        """For each set of settings, the caller and the cluster version, or the error."""
        self.registered = 0

    def check_job(self, job: Job, *, registers: bool) -> None:
        cli, number, findings = CliState(), job.line.number, self._check.findings
        cli.given = replace(job.given, deadline=self._deadline_s, output="table")
        try:
            with job.surroundings.entered():
                cluster = self._connect(cli, job)
                if isinstance(cluster, str):
                    findings.append(Finding(number, "problem", cluster))
                    return
                findings += _check_requirements(job, *cluster)
                is_new = job.schedule and self._compare_schedules(cli.client(), job)
                has_problem = any(x.line == number and x.grade != "note" for x in findings)
                if registers and is_new and not has_problem:
                    fields = {name: job.schedule.get(name) for name in ("time_zone", "grace")}
                    cli.client().jobs.register(
                        job.options.resource,
                        job.schedule["schedule"],
                        owner=job.options.owner,
                        **fields,
                    )
                    self.registered += 1
        except (CommandError, GorillaError, ImportError, OSError, ValueError) as error:
            findings.append(Finding(number, "problem", explain_error(error).sentence))

    def _connect(self, cli: CliState, job: Job) -> tuple[CallerBody, int] | str:
        """Try the job's settings, unless an earlier line has the same."""
        client, key = cli.client(), repr((job.line.user, cli.settings.values))
        if key in self._clusters:
            return self._clusters[key]
        try:
            self._clusters[key] = client.tokens.whoami(), client.cluster.status().cluster_version
        except GorillaError as error:
            self._clusters[key] = f"it can't use the cluster either; see line {job.line.number}"
            text = f"in cron's environment: {explain_error(error).sentence}"
            if cli.has_default_endpoint or self._has_own_settings:
                text += " Cron has none of your variables; connect it with gorilla context add."
            return text
        absent = (
            Finding(0, "note", f"the cluster has the job {one.resource}, which this crontab lacks")
            for one in client.jobs.list(self._prefix or None)
            if _list_schedules(one) and one.resource not in self._check.names
        )
        self._check.findings += islice(absent, ABSENT_JOBS_MAX)
        if next(absent, None):
            self._check.findings.append(Finding(0, "note", "there are more; see gorilla job list"))
        return self._clusters[key]

    def _compare_schedules(self, client: "Client", job: Job) -> bool:
        """Report the job's schedules that the crontab lacks; return whether the line's is new."""
        name = job.options.resource
        try:
            known = _list_schedules(client.jobs.show(name))
        except NotFound:
            return True
        own = [one.schedule for one in self._check.jobs if one.options.resource == name]
        for schedule in known:
            if not any(are_equal_schedules(schedule, x["schedule"]) for x in own if x):
                retire = shell_join("gorilla", "job", "retire", name, "--schedule", schedule)
                text = (
                    f"the cluster knows {name} with the schedule {schedule!r}. If no machine has "
                    f"that any more: {retire} --reason changed"
                )
                self._check.findings.append(Finding(job.line.number, "problem", text))
        return not any(are_equal_schedules(one, job.schedule["schedule"]) for one in known)


def _list_schedules(job: JobBody) -> Sequence[str]:
    return [one.schedule for one in job.schedules if not one.replaced_by]


def _check_requirements(job: Job, caller: CallerBody, cluster_version: int) -> Iterator[Finding]:
    number, owner = job.line.number, job.options.owner
    for lock in () if caller.mode == "open" else (job.options.resource, *job.options.others):
        if not any(
            "lock" in grant.may
            and to_nfc(lock).startswith(tuple(map(to_nfc, grant.prefixes)))
            and any(
                owner.startswith(pattern[:-1]) if pattern.endswith("*") else owner == pattern
                for pattern in grant.owners or ("*",)
            )
            for grant in caller.grants
        ):
            who = repr(caller.identity) if caller.identity else "a request without a token"
            text = f"in cron's environment, {who} lacks the right lock for {lock}"
            yield Finding(number, "problem" if caller.mode == "enforce" else "note", text)
    has_terms = job.schedule.get("skip_overdue") or job.schedule.get("attempts")
    if has_terms and cluster_version < _START_TERMS_CLUSTER_VERSION:
        text = (
            f"the cluster has version {cluster_version}; until it has "
            f"{_START_TERMS_CLUSTER_VERSION}, add --no-skip-overdue and leave out --attempts"
        )
        yield Finding(number, "problem", text)
