"""Finds out what the cluster expects from a crontab that is being uninstalled; changes nothing."""

from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

from gorilla.cli.crontab.checking.cluster import (
    DEADLINE_S_DEFAULT,
    Connection,
    list_own_entries,
)
from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.checking.notifiers import Notifier
from gorilla.cli.crontab.checking.report import CheckReport, Place, check_crontab
from gorilla.cli.crontab.clients import create_client
from gorilla.cli.crontab.converting.unwrapping import has_scheduled_jobs
from gorilla.cli.crontab.findings import FindingKind
from gorilla.cli.crontab.installing.departures import Departure, DepartureSearch
from gorilla.cli.crontab.installing.prefixes import Scope, infer_prefix
from gorilla.cli.crontab.installing.sharing import join_names
from gorilla.cli.crontab.installing.starters import Starter, connect_without_jobs, fetch_starters
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.crontab.uninstalling.draft import PlainDraft
from gorilla.cli.failures import CommandError, explain_error
from gorilla.client.errors import GorillaError
from gorilla.text.shell import shell_join
from gorilla.wire.jobs import JobBody, ScheduleBody
from gorilla.wire.names import to_nfc

_REQUEST_ERRORS: Final = (CommandError, GorillaError, OSError, ValueError)


def drop_nothing_was_done(sentence: str) -> str:
    """A request's error may say that nothing was done, but the crontab is changed anyway."""
    return sentence.replace(" Nothing was done.", "")


class ClusterSurvey:
    """The cluster's part of an uninstallation. A cluster that fails never keeps the lines wrapped.

    Attributes:
        departures: The schedules to leave.
        kept_schedules: What to say about this machine's schedules that are not left.
        failure: Why a cluster could not say what it expects from this machine, or "".
        warnings: What the departures don't settle.

    """

    def __init__(
        self, draft: PlainDraft, daemon: Daemon, deadline_s: float | None, cleanup: ExitStack
    ) -> None:
        self.departures: list[Departure] = []
        self.kept_schedules: list[str] = []
        self.failure = ""
        self.warnings: list[str] = []
        self._draft = draft
        self._daemon = daemon
        self._deadline_s = deadline_s or DEADLINE_S_DEFAULT
        self._cleanup = cleanup

    def examine(self, backups: Sequence[Crontab]) -> None:
        """Connect as the converted lines do, and compare the cluster's record with the draft."""
        installed = self._draft.source
        versions = [installed, *reversed(backups)]
        converted = _find_newest_converted(versions)
        report = self._check(converted)
        self.failure = _explain_unreached_jobs(report)
        try:
            self._collect_departures(converted, report, Scope(versions))
        except _REQUEST_ERRORS as error:
            self.failure = drop_nothing_was_done(explain_error(error).sentence)
        self._warn_of_unchecked_jobs(converted, report)
        if not self._draft.notifiers:
            return
        # The notifiers that are removed are those of the installed crontab, not of a backup.
        if converted is not installed:
            report = self._check(installed)
        self._warn_of_unwatched_jobs(report)

    def _check(self, crontab: Crontab) -> CheckReport:
        prefix, deadline_s = infer_prefix(crontab), self._deadline_s
        return self._cleanup.enter_context(
            check_crontab(
                crontab, self._daemon, prefix=prefix, place=Place.DRAFT, deadline_s=deadline_s
            )
        )

    def _collect_departures(self, converted: Crontab, report: CheckReport, scope: Scope) -> None:
        cron = self._daemon.cron
        starters = fetch_starters(report)
        if not starters and not has_scheduled_jobs(converted):
            variables = converted.variables
            starters = [connect_without_jobs(variables, cron, self._deadline_s, self._cleanup)]
        search = DepartureSearch(self._draft.crontab, cron, scope)
        self.departures += search.find_departures(starters)
        for connection in report.connections:
            for job in connection.jobs:
                self._handle_unattributed_schedule(job, connection)
        remaining = [self._keep_remaining_jobs(starter) for starter in starters]
        self.kept_schedules += search.describe_kept_schedules(remaining)

    def _handle_unattributed_schedule(self, job: CheckedJob, connection: Connection) -> None:
        """Leave or warn of a line's schedule that the cluster doesn't attribute to a crontab."""
        if not job.schedule:
            return
        known = connection.find_known_schedule(job)
        if known is None:
            return
        if not known.machines:
            retire = shell_join("gorilla", "job", "retire", job.name, "--schedule", known.schedule)
            self.warnings.append(
                f"the cluster has no record of which machines start {job.name}, and will report "
                "its runs as missed. When no machine has a converted line for it, an operator "
                f"must run: {retire} --reason uninstalled"
            )
        elif _is_started_by_gorilla_run(job, known):
            client, cluster, owner = connection.client, connection.cluster, job.options.owner
            starter = Starter(client, cluster, job.surroundings, job.machine, owner, known_jobs=())
            other_machines = starter.list_other_machines(known)
            self.departures.append(Departure(starter, job.name, known.schedule, other_machines))

    def _keep_remaining_jobs(self, starter: Starter) -> Starter:
        """Return the starter with only the jobs that this machine starts, and doesn't leave."""
        leaving = {departure.name for departure in self.departures}
        remaining = []
        for job in starter.known_jobs:
            if job.resource in leaving:
                continue
            if any(starter.is_listed_in(schedule) for schedule in job.schedules):
                remaining.append(job)
        return starter._replace(known_jobs=remaining)

    def _warn_of_unchecked_jobs(self, converted: Crontab, report: CheckReport) -> None:
        checked = {job.name for job in report.jobs}
        leaving = {departure.name for departure in self.departures}
        for name in PlainDraft(converted, self._daemon.cron).list_unwrapped_names():
            if name in checked or name in leaving:
                continue
            leave = shell_join("gorilla", "job", "leave", name)
            self.warnings.append(
                f"the cluster is not told about {name}, because its line could not be checked. "
                f"Afterwards, run with that line's settings: {leave}"
            )

    def _warn_of_unwatched_jobs(self, report: CheckReport) -> None:
        """Warn if a notifier that is removed also covers the jobs of other crontabs."""
        checked = {notifier.line.number: notifier for notifier in report.notifiers}
        own_names = {to_nfc(name) for name in report.names}
        effect = "Unless another notifier covers them, nobody will be told when they fail."
        for line in self._draft.notifiers:
            subject = f"the notifier in line {line.number}"
            covered = self._fetch_covered_jobs(checked.get(line.number))
            if covered is None:
                self.warnings.append(f"{subject} may also cover jobs of other crontabs. {effect}")
            elif others := sorted(covered - own_names):
                names = join_names(others)
                self.warnings.append(f"{subject} also covers other jobs: {names}. {effect}")

    def _fetch_covered_jobs(self, notifier: Notifier | None) -> set[str] | None:
        """Return the jobs that will still have a schedule, or None if the cluster can't say."""
        if notifier is None or self.failure:
            return None
        try:
            with (
                notifier.surroundings.entered(),
                create_client(notifier.settings, self._deadline_s) as client,
            ):
                jobs = list(client.jobs.list(notifier.prefix or None))
        except _REQUEST_ERRORS:
            return None
        return {to_nfc(job.resource) for job in jobs if self._keeps_a_schedule(job)}

    def _keeps_a_schedule(self, job: JobBody) -> bool:
        schedules = {schedule.schedule for schedule in job.schedules}
        for departure in self.departures:
            if departure.name == job.resource and departure.ends_schedule:
                schedules.discard(departure.schedule)
        return bool(schedules)


def _find_newest_converted(newest_first: Sequence[Crontab]) -> Crontab:
    """After an uninstallation that could not tell the cluster, only a backup has the jobs."""
    for crontab in newest_first:
        if has_scheduled_jobs(crontab):
            return crontab
    return newest_first[0]


def _explain_unreached_jobs(report: CheckReport) -> str:
    """Return why the check did not reach the cluster of a scheduled job, or ""."""
    reached_lines: set[int] = set()
    for connection in report.connections:
        reached_lines.update(job.line.number for job in connection.jobs)
    scheduled_lines = {job.line.number for job in report.jobs if job.schedule}
    if scheduled_lines <= reached_lines:
        return ""
    for finding in report.findings:
        if finding.kind is FindingKind.CLUSTER and finding.line not in reached_lines:
            return drop_nothing_was_done(finding.text.removeprefix("in cron's environment: "))
    return ""


def _is_started_by_gorilla_run(job: CheckedJob, known: ScheduleBody) -> bool:
    """The cluster can't know that a start of ``gorilla run --schedule`` came from a crontab."""
    if job.invocation.subcommand != "run":
        return False
    entries = list_own_entries(known, job.machine, job.surroundings)
    return any(not entry.crontab for entry in entries)
