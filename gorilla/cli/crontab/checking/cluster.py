"""Checks a crontab's jobs and notifiers at the cluster, with the settings that cron gives them."""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import Final, NamedTuple

from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.checking.notifiers import Notifier
from gorilla.cli.crontab.clients import create_client
from gorilla.cli.crontab.converting.doubts import differ_only_in_digest
from gorilla.cli.crontab.findings import DoubtKind, Finding, FindingKind, Grade
from gorilla.cli.crontab.reading.job_names import split_digest
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.marks import ACCEPT_MARK, is_accepted
from gorilla.cli.crontab.reading.surroundings import Surroundings
from gorilla.cli.crontab.reading.time_fields import identify_schedule
from gorilla.cli.failures import CommandError, explain_error
from gorilla.client import Client
from gorilla.client.errors import GorillaError
from gorilla.text.prefixes import find_common_prefix
from gorilla.text.shell import shell_join
from gorilla.wire.access import CallerBody, GrantBody
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.jobs import JobBody, ScheduleBody, ScheduleMachineBody
from gorilla.wire.names import to_nfc

DEADLINE_S_DEFAULT: Final = 5.0
ABSENT_JOBS_MAX: Final = 100
PROVENANCE_CLUSTER_VERSION: Final = 6

_START_TERMS_CLUSTER_VERSION: Final = 5
_NAMESAKES_SHOWN_MAX: Final = 3
_REQUEST_ERRORS: Final = (CommandError, GorillaError, ImportError, OSError, ValueError)


class Connection(NamedTuple):
    """The cluster as the lines with the same user and settings see it.

    Attributes:
        client: A client with those settings. It may read a token file at any time, so use it inside
            ``job.surroundings.entered()``.
        jobs: The jobs of those lines.
        known: The cluster's jobs below the prefix and those of these lines, by their names in NFC.

    """

    client: Client
    caller: CallerBody
    cluster: ClusterBody
    jobs: Sequence[CheckedJob]
    known: Mapping[str, JobBody]

    def list_known_schedules(self, name: str) -> list[ScheduleBody]:
        """Return a job's schedules that no other schedule has replaced."""
        known = self.known.get(to_nfc(name))
        return list_live_schedules(known) if known else []

    def find_known_schedule(self, job: CheckedJob) -> ScheduleBody | None:
        """Return the line's schedule as the cluster knows it, in any spelling."""
        own = identify_schedule(job.schedule)
        for known in self.list_known_schedules(job.name):
            if identify_schedule(known.schedule) == own:
                return known
        return None

    def register(self, job: CheckedJob) -> bool:
        """Tell the cluster that this machine starts a job; return whether its schedule is new.

        Raises:
            GorillaError: The registration has failed.

        """
        is_new = self.find_known_schedule(job) is None
        if is_new or self.cluster.cluster_version >= PROVENANCE_CLUSTER_VERSION:
            # The request names the machine and the user of the surroundings, as a start does.
            with job.surroundings.entered():
                start = job.options.once["schedule"]
                self.client.jobs.register(job.name, start, owner=job.options.owner)
        return is_new


class ClusterCheck:
    """Asks the cluster once for all lines with the same settings, and changes nothing there.

    Attributes:
        findings: The results so far.
        doubts: The doubts about edited lines.
        connections: One for each set of settings that works.

    """

    def __init__(
        self,
        crontab: Crontab,
        names: Collection[str],
        *,
        prefix: str,
        cron: Cron | None,
        deadline_s: float | None,
        cleanup: ExitStack,
    ) -> None:
        """``names`` are those of all the crontab's jobs, and ``cleanup`` closes the clients."""
        self._crontab = crontab
        self._names = {to_nfc(name) for name in names}
        self._prefix = prefix
        self._cron = cron
        self._deadline_s = deadline_s or DEADLINE_S_DEFAULT
        self._cleanup = cleanup
        self.findings: list[Finding] = []
        self.doubts: list[Finding] = []
        self.connections: list[Connection] = []

    def check(self, starts: Iterable[CheckedJob | Notifier]) -> None:
        groups: dict[str, list[CheckedJob | Notifier]] = {}
        for start in sorted(starts, key=lambda start: start.line.number):
            groups.setdefault(repr((start.line.user, start.settings.values)), []).append(start)
        for group in groups.values():
            try:
                with group[0].surroundings.entered():
                    self._check_group(group)
            except _REQUEST_ERRORS as error:
                self._report_failure(group, error)

    def _check_group(self, group: Sequence[CheckedJob | Notifier]) -> None:
        client = self._cleanup.enter_context(create_client(group[0].settings, self._deadline_s))
        caller, cluster = client.tokens.whoami(), client.cluster.status()
        jobs = [start for start in group if isinstance(start, CheckedJob)]
        connection = Connection(client, caller, cluster, jobs, self._fetch_jobs(client, jobs))
        for start in group:
            if isinstance(start, Notifier):
                self.findings += self._check_notifier(start, connection)
        for job in jobs:
            self.findings += _check_requirements(job, connection)
            self.findings += _check_other_users(job, connection)
        self.findings += _compare_schedules(connection)
        if jobs:
            absent = self._list_absent_jobs(connection)
            self._report_absent_jobs(absent, connection)
            self._report_edits(absent, connection)
        self.connections.append(connection)

    def _fetch_jobs(self, client: Client, jobs: Sequence[CheckedJob]) -> dict[str, JobBody]:
        """List the jobs below the prefix, and with one more list the lines' jobs outside it."""
        if not jobs:
            return {}
        prefixes = [self._prefix]
        if outside := [job.name for job in jobs if not job.name.startswith(self._prefix)]:
            prefixes.append(find_common_prefix(outside))
        by_name = {}
        for prefix in prefixes:
            for known in client.jobs.list(prefix or None):
                by_name[to_nfc(known.resource)] = known
        return by_name

    def _report_failure(self, group: Sequence[CheckedJob | Notifier], error: Exception) -> None:
        first, *others = group
        text = f"in cron's environment: {explain_error(error).sentence}"
        has_own_settings = any(
            name.startswith("GORILLA_") and name != "GORILLA_CRONTAB" for name in os.environ
        )
        if self._cron is Cron.BUSYBOX:
            text += (
                " Busybox passes on the variables of its daemon, which the check can't know; "
                "connect it with gorilla context add."
            )
        elif has_own_settings or first.settings.values["endpoints"].source == "default":
            text += " Cron has none of your variables; connect it with gorilla context add."
        self.findings.append(Finding(first.line.number, "problem", text, FindingKind.CLUSTER))
        text = f"it can't use the cluster either; see line {first.line.number}"
        for other in others:
            self.findings.append(Finding(other.line.number, "problem", text, FindingKind.CLUSTER))

    def _check_notifier(self, notifier: Notifier, connection: Connection) -> Iterator[Finding]:
        prefix, line = notifier.prefix, notifier.line
        if lacking := _check_right(line, connection.caller, f"{prefix}.notify/", owner=None):
            yield lacking
        if not self._names or any(name.startswith(to_nfc(prefix)) for name in self._names):
            return
        text = f"its --prefix {prefix} covers no job of this crontab"
        # It may be meant for the jobs of other crontabs.
        if connection.client.jobs.page(prefix, limit=1).counts.scheduled:
            yield Finding(line.number, "note", text, FindingKind.NOTIFIER)
        else:
            text += ", and none that the cluster knows"
            yield Finding(line.number, "problem", text, FindingKind.NOTIFIER)

    def _list_absent_jobs(self, connection: Connection) -> list[JobBody]:
        """Return the cluster's scheduled jobs below the prefix that the crontab lacks."""
        absent = []
        for name, known in connection.known.items():
            if name in self._names or not name.startswith(to_nfc(self._prefix)):
                continue
            if list_live_schedules(known):
                absent.append(known)
        return absent

    def _report_absent_jobs(self, absent: Sequence[JobBody], connection: Connection) -> None:
        machines = {job.machine for job in connection.jobs}
        texts = [_describe_absent_job(known, machines) for known in absent[:ABSENT_JOBS_MAX]]
        if len(absent) > ABSENT_JOBS_MAX:
            texts.append("there are more; see gorilla job list")
        for text in texts:
            self.findings.append(Finding(0, "note", text, FindingKind.ABSENT_JOB))

    def _report_edits(self, absent: Sequence[JobBody], connection: Connection) -> None:
        """Doubt a new ``cron/backup-1a2b3c`` if ``cron/backup-afba5a`` has become absent."""
        by_stem: dict[str, list[JobBody]] = {}
        for known in absent:
            if stem := split_digest(known.resource)[0]:
                by_stem.setdefault(stem, []).append(known)
        for job in connection.jobs:
            if to_nfc(job.name) in connection.known or is_accepted(self._crontab, job.line):
                continue
            similar = by_stem.get(split_digest(job.name)[0], ())
            if namesakes := [known for known in similar if _may_be_edit_of(job, known)]:
                self.doubts.append(_doubt_edit(job, namesakes[:_NAMESAKES_SHOWN_MAX]))


def list_live_schedules(job: JobBody) -> list[ScheduleBody]:
    return [schedule for schedule in job.schedules if not schedule.replaced_by]


def list_own_entries(
    schedule: ScheduleBody, machine: str, surroundings: Surroundings
) -> list[ScheduleMachineBody]:
    """Return the schedule's record of a machine, unless that names only other users."""
    user = surroundings.user.pw_name if surroundings.user else None
    entries = []
    for entry in schedule.machines or ():
        is_of_other_users = entry.users and user not in entry.users
        if entry.name == machine and not is_of_other_users:
            entries.append(entry)
    return entries


def _list_machine_names(schedule: ScheduleBody) -> list[str]:
    return [machine.name for machine in schedule.machines or ()]


def is_started_by(known: JobBody, job: CheckedJob) -> bool:
    """Return whether the machine and user of a line have started or registered a known job."""
    for schedule in known.schedules:
        if list_own_entries(schedule, job.machine, job.surroundings):
            return True
        # An older node lists no machines.
        if not schedule.machines and f"@{job.machine}:" in schedule.started_by:
            return True
    return False


def _may_be_edit_of(job: CheckedJob, known: JobBody) -> bool:
    """Another team's line may have the same program, and must not get this line's runs."""
    return differ_only_in_digest(known.resource, job.name) and is_started_by(known, job)


def _check_requirements(job: CheckedJob, connection: Connection) -> Iterator[Finding]:
    for lock in job.options.resources:
        if lacking := _check_right(job.line, connection.caller, lock, job.options.owner):
            yield lacking
    start, version = job.options.scheduled_start, connection.cluster.cluster_version
    has_terms = start and any(map(start.schedule_fields.get, ("skip_overdue", "attempts")))
    if has_terms and version < _START_TERMS_CLUSTER_VERSION:
        text = (
            f"the cluster has version {version}; until it has {_START_TERMS_CLUSTER_VERSION}, add "
            "--no-skip-overdue and leave out --attempts"
        )
        yield Finding(job.line.number, "problem", text, FindingKind.CLUSTER)


def _check_right(
    line: CronLine, caller: CallerBody, lock: str, owner: str | None
) -> Finding | None:
    """Return a finding unless the caller may take the lock; an unknown owner is not judged."""
    if caller.mode == "open" or any(_allows_lock(grant, lock, owner) for grant in caller.grants):
        return None
    who = repr(caller.identity) if caller.identity else "a request without a token"
    grade: Grade = "problem" if caller.mode == "enforce" else "note"
    text = f"in cron's environment, {who} lacks the right lock for {lock}"
    return Finding(line.number, grade, text, FindingKind.CLUSTER)


def _allows_lock(grant: GrantBody, lock: str, owner: str | None) -> bool:
    prefixes = tuple(map(to_nfc, grant.prefixes))
    if "lock" not in grant.may or not to_nfc(lock).startswith(prefixes):
        return False
    if owner is None or not grant.owners:
        return True
    return any(_matches_owner(pattern, owner) for pattern in grant.owners)


def _matches_owner(pattern: str, owner: str) -> bool:
    if pattern.endswith("*"):
        return owner.startswith(pattern.removesuffix("*"))
    return owner == pattern


def _check_other_users(job: CheckedJob, connection: Connection) -> Iterator[Finding]:
    known, user = connection.find_known_schedule(job), job.surroundings.user
    if known is None or user is None:
        return
    users: set[str] = set()
    for machine in known.machines or ():
        if machine.name == job.machine:
            users.update(machine.users)
    if others := sorted(users - {user.pw_name}):
        text = (
            f"on this machine, {job.name} is also started by {' and '.join(others)}, so only one "
            "user's command runs each time. If they are different jobs, give this line another name"
        )
        yield Finding(job.line.number, "note", text, FindingKind.OTHER_USER)


def _compare_schedules(connection: Connection) -> Iterator[Finding]:
    """Report the schedules that the cluster knows for the crontab's jobs, and that no line has."""
    scheduled = [job for job in connection.jobs if job.schedule]
    own = {(job.name, identify_schedule(job.schedule)) for job in scheduled}
    for job in scheduled:
        for known in connection.list_known_schedules(job.name):
            if (job.name, identify_schedule(known.schedule)) not in own:
                text = (
                    f"the cluster knows {job.name} with the schedule {known.schedule!r}. "
                    f"{_advise_on_schedule(job, known, connection.cluster.cluster_version)}"
                )
                yield Finding(job.line.number, "problem", text, FindingKind.OTHER_SCHEDULE)


def _advise_on_schedule(job: CheckedJob, known: ScheduleBody, cluster_version: int) -> str:
    selection = shell_join(job.name, "--schedule", known.schedule)
    machines = _list_machine_names(known)
    if cluster_version < PROVENANCE_CLUSTER_VERSION or not machines:
        return f"If no machine has that any more: gorilla job retire {selection} --reason changed"
    if job.machine in machines:
        return (
            "If this machine no longer starts that, gorilla crontab install tells the cluster, and "
            f"so does: gorilla job leave {selection}"
        )
    dismissal = shell_join("gorilla", "job", "dismiss", machines[0], job.name, "--reason", "gone")
    return (
        f"Until that ends on {', '.join(machines)}, the job runs by both schedules. Edit the line "
        f"there too, and run gorilla crontab install; or, if a machine is gone: {dismissal}"
    )


def _describe_absent_job(job: JobBody, own_machines: Collection[str]) -> str:
    text = f"the cluster has the job {job.resource}, which this crontab lacks"
    for schedule in job.schedules:
        if set(_list_machine_names(schedule)).intersection(own_machines):
            leave = shell_join("gorilla", "job", "leave", job.resource)
            return f"{text}. If this machine no longer starts it: {leave}"
    return text


def _doubt_edit(job: CheckedJob, namesakes: Sequence[JobBody]) -> Finding:
    """Two lines with the same program also differ only in the digest, so the user must decide."""
    shown = " and ".join(
        f"{known.resource} ({known.description or known.schedules[0].schedule})"
        for known in namesakes
    )
    why = (
        f"{job.name} is new, and the cluster has {shown}, which this crontab lacks. If the line is "
        "an edit of that job, keep the old name, or the job runs twice until all machines have the "
        f"edit. If it is another job, put `{ACCEPT_MARK}` above it"
    )
    better = ""
    if len(namesakes) == 1 and job.line.command.count(job.name) == 1:
        better = job.line.head + job.line.command.replace(job.name, namesakes[0].resource)
    return Finding(job.line.number, "doubt", why, DoubtKind.EDIT, better)
