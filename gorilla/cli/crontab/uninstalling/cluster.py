"""Finds out what the cluster expects from a crontab that is being uninstalled; changes nothing."""

from collections.abc import Collection, Sequence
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
from gorilla.cli.crontab.installing.departures import (
    Departure,
    Scope,
    Starter,
    connect_without_jobs,
    describe_other_schedules,
    find_departures,
    list_starters,
)
from gorilla.cli.crontab.installing.draft import infer_prefix
from gorilla.cli.crontab.installing.sharing import join_names
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import CronLine, Crontab
from gorilla.cli.crontab.uninstalling.draft import PlainDraft
from gorilla.cli.failures import CommandError, explain_error
from gorilla.client.errors import GorillaError
from gorilla.text.shell import shell_join
from gorilla.wire.names import to_nfc

_REQUEST_ERRORS: Final = (CommandError, GorillaError, OSError, ValueError)


def drop_outcome(sentence: str) -> str:
    """A request's error may say that nothing was done, but the crontab is changed anyway."""
    return sentence.replace(" Nothing was done.", "")


class ClusterSurvey:
    """The cluster's part of an uninstallation. A cluster that fails never keeps the lines wrapped.

    Attributes:
        departures: The schedules to leave.
        other_schedules: What to say about this machine's schedules that are not left.
        failure: Why a cluster could not say what it expects from this machine, or "".
        warnings: What the departures don't settle.

    """

    def __init__(
        self, draft: PlainDraft, daemon: Daemon, deadline_s: float | None, cleanup: ExitStack
    ) -> None:
        self.departures: list[Departure] = []
        self.other_schedules: list[str] = []
        self.failure = ""
        self.warnings: list[str] = []
        self._draft = draft
        self._daemon = daemon
        self._deadline_s = deadline_s or DEADLINE_S_DEFAULT
        self._cleanup = cleanup

    def examine(self, backups: Sequence[Crontab]) -> None:
        """Connect as the converted lines do, and compare the cluster's record with the draft."""
        installed = self._draft.source
        # After an uninstallation that could not tell the cluster, only its backup has those lines.
        newest_first = installed, *reversed(backups)
        converted = next(filter(has_scheduled_jobs, newest_first), installed)
        report = self._check(converted)
        self._note_unreached_jobs(report)
        try:
            self._find_departures(converted, report, Scope(newest_first))
        except _REQUEST_ERRORS as error:
            self.failure = drop_outcome(explain_error(error).sentence)
        self._warn_of_unchecked_jobs(converted, report)
        if self._draft.notifiers and converted is not installed:
            report = self._check(installed)
        notifiers = {notifier.line.number: notifier for notifier in report.notifiers}
        for line in self._draft.notifiers:
            self._warn_of_other_jobs(line, notifiers.get(line.number), report.names)

    def _check(self, crontab: Crontab) -> CheckReport:
        prefix, deadline_s = infer_prefix(crontab), self._deadline_s
        return self._cleanup.enter_context(
            check_crontab(
                crontab, self._daemon, prefix=prefix, place=Place.DRAFT, deadline_s=deadline_s
            )
        )

    def _note_unreached_jobs(self, report: CheckReport) -> None:
        reached = {job.line.number for connection in report.connections for job in connection.jobs}
        if all(job.line.number in reached for job in report.jobs if job.schedule):
            return
        for finding in report.findings:
            if finding.kind is FindingKind.CLUSTER and finding.line not in reached:
                self.failure = drop_outcome(finding.text.removeprefix("in cron's environment: "))
                return

    def _find_departures(self, converted: Crontab, report: CheckReport, scope: Scope) -> None:
        cron, plain = self._daemon.cron, self._draft.crontab
        starters = list_starters(report)
        if not (starters or has_scheduled_jobs(converted)):
            variables = converted.variables
            starters = [connect_without_jobs(variables, cron, self._deadline_s, self._cleanup)]
        self.departures += find_departures(starters, plain, cron, scope)
        for connection in report.connections:
            for job in connection.jobs:
                self._examine_job(job, connection)
        remaining = [self._select_remaining_jobs(starter) for starter in starters]
        self.other_schedules += describe_other_schedules(remaining, plain, cron, scope)

    def _examine_job(self, job: CheckedJob, connection: Connection) -> None:
        """Deal with a schedule that the cluster does not attribute to this machine's crontab."""
        known = connection.find_known_schedule(job) if job.schedule else None
        if known is None:
            return
        if not known.machines:
            retire = shell_join("gorilla", "job", "retire", job.name, "--schedule", known.schedule)
            self.warnings.append(
                f"the cluster has no record of which machines start {job.name}, and will report "
                "its runs as missed. When no machine has a converted line for it, an operator "
                f"must run: {retire} --reason uninstalled"
            )
            return
        entries = list_own_entries(known, job.machine, job.surroundings)
        if job.invocation.subcommand == "run" and any(not entry.crontab for entry in entries):
            client, cluster, owner = connection.client, connection.cluster, job.options.owner
            starter = Starter(client, cluster, job.surroundings, job.machine, owner, known=())
            others = [entry.name for entry in known.machines if entry.name != job.machine]
            self.departures.append(Departure(starter, job.name, known.schedule, others))

    def _select_remaining_jobs(self, starter: Starter) -> Starter:
        """Return the starter with only the jobs that this machine starts, and doesn't leave."""
        leaving, jobs = {departure.name for departure in self.departures}, []
        for job in starter.known:
            is_own = any(
                list_own_entries(schedule, starter.machine, starter.surroundings)
                for schedule in job.schedules
            )
            if is_own and job.resource not in leaving:
                jobs.append(job)
        return starter._replace(known=jobs)

    def _warn_of_unchecked_jobs(self, converted: Crontab, report: CheckReport) -> None:
        settled = {job.name for job in report.jobs} | {one.name for one in self.departures}
        for unwrapped in PlainDraft(converted, self._daemon.cron).unwrapped:
            for invocation in unwrapped.invocations:
                if invocation.name and invocation.name.text not in settled:
                    leave = shell_join("gorilla", "job", "leave", invocation.name.text)
                    self.warnings.append(
                        f"the cluster is not told about {invocation.name.text}, because its line "
                        f"could not be checked. Afterwards, run with that line's settings: {leave}"
                    )

    def _warn_of_other_jobs(
        self, line: CronLine, notifier: Notifier | None, names: Collection[str]
    ) -> None:
        subject = f"the notifier in line {line.number}"
        effect = "Unless another notifier covers them, nobody will be told when they fail."
        covered = self._list_covered_jobs(notifier) if notifier and not self.failure else None
        if covered is None:
            self.warnings.append(f"{subject} may also cover jobs of other crontabs. {effect}")
        elif others := sorted(covered - {to_nfc(name) for name in names}):
            self.warnings.append(
                f"{subject} also covers other jobs: {join_names(others)}. {effect}"
            )

    def _list_covered_jobs(self, notifier: Notifier) -> set[str] | None:
        """Return the jobs that will still have a schedule, or None if the cluster doesn't say."""
        ending = {(one.name, one.schedule) for one in self.departures if not one.others}
        try:
            with (
                notifier.surroundings.entered(),
                create_client(notifier.settings, self._deadline_s) as client,
            ):
                jobs = list(client.jobs.list(notifier.prefix or None))
        except _REQUEST_ERRORS:
            return None
        covered = set()
        for job in jobs:
            if any((job.resource, schedule.schedule) not in ending for schedule in job.schedules):
                covered.add(to_nfc(job.resource))
        return covered
