"""Finds the schedules that the cluster expects from this user's crontab, which no line has."""

import os
import re
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

from gorilla.cli.crontab.checking.cluster import (
    ABSENT_JOBS_MAX,
    DEADLINE_S_DEFAULT,
    PROVENANCE_CLUSTER_VERSION,
    list_own_entries,
)
from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.clients import create_client
from gorilla.cli.crontab.converting.converted_lines import parse_converted_line
from gorilla.cli.crontab.installing.draft import list_job_names
from gorilla.cli.crontab.installing.sharing import join_names, name_machines
from gorilla.cli.crontab.options import PREFIX_DEFAULT
from gorilla.cli.crontab.reading.invocations import (
    Invocation,
    find_invocations,
    find_notifier,
    may_use_gorilla,
)
from gorilla.cli.crontab.reading.job_names import find_derived_prefix
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab, parse_crontab
from gorilla.cli.crontab.reading.own_line import is_ignored_name, is_system_crontab, list_crontabs
from gorilla.cli.crontab.reading.surroundings import Surroundings, find_surroundings
from gorilla.cli.crontab.reading.time_fields import expand_schedule, identify_schedule
from gorilla.cli.invocation import CliState
from gorilla.cli.settings import GlobalOptions, resolve_settings
from gorilla.client import Client
from gorilla.client.provenance import MACHINE_VARIABLE, read_machine_name
from gorilla.text.shell import shell_join, shell_quote
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.job_requests import DepartureBody
from gorilla.wire.jobs import JobBody, ScheduleBody
from gorilla.wire.names import to_nfc
from gorilla.wire.schedules import split_zone_prefix


class Starter(NamedTuple):
    """This machine and user, as the crontab's lines appear to one cluster."""

    client: Client
    cluster: ClusterBody
    surroundings: Surroundings
    machine: str
    owner: str
    known: Sequence[JobBody]
    """All jobs that the lines' token may see."""

    @property
    def can_leave(self) -> bool:
        return self.cluster.cluster_version >= PROVENANCE_CLUSTER_VERSION

    def is_expected_by(self, schedule: ScheduleBody) -> bool:
        """Return whether the cluster attributes a schedule to this user's ``gorilla cron``."""
        entries = list_own_entries(schedule, self.machine, self.surroundings)
        return any(entry.crontab and entry.users for entry in entries)


class Departure(NamedTuple):
    """A schedule to leave; ``others`` are the other machines that start it."""

    starter: Starter
    name: str
    schedule: str
    others: Sequence[str]

    def send(self) -> DepartureBody:
        with self.starter.surroundings.entered():
            return self.starter.client.jobs.leave(
                self.name, self.schedule, owner=self.starter.owner
            )


class Scope:
    """The prefixes that are certainly a crontab's own, even if two machines have the same name.

    A prefix that a crontab only implies covers no longer prefix: ``cron/`` is the default, and
    ``cron/staging/`` may be another machine's.
    """

    def __init__(self, crontabs: Sequence[Crontab], prefix: str | None = None) -> None:
        """``prefix`` is the value of ``--prefix``."""
        self._given = (to_nfc(prefix),) if prefix else ()
        names = {to_nfc(name) for crontab in crontabs for name in list_job_names(crontab)}
        known = _find_known_prefixes(crontabs, names)
        self._implied = {start for start in known if not start.startswith(self._given)}
        # A name that is chosen, or whose program was edited, shows only its last slash.
        self._implied |= {_cut_after_slash(name) for name in names if not self.covers(name)}
        if not (self._given or self._implied):
            self._implied.add(PREFIX_DEFAULT)

    def covers(self, name: str) -> bool:
        name = to_nfc(name)
        last_part_at = len(_cut_after_slash(name))
        starts = {name[:end] for end in range(last_part_at, len(name) + 1)}
        return name.startswith(self._given) or not self._implied.isdisjoint(starts)


def list_starters(report: CheckReport) -> list[Starter]:
    starters = []
    for connection in report.connections:
        client, cluster = connection.client, connection.cluster
        for job in {job.machine: job for job in connection.jobs}.values():
            with job.surroundings.entered():
                known = list(client.jobs.list())
            owner = job.options.owner
            starters.append(Starter(client, cluster, job.surroundings, job.machine, owner, known))
    return starters


def connect_without_jobs(
    variables: Mapping[str, str], cron: Cron | None, deadline_s: float | None, cleanup: ExitStack
) -> Starter:
    """Connect as a line with these variables would, after the last job has been removed."""
    # The variables that named the machine and the cluster may have been removed with the jobs.
    line = CronLine(0, "", "", "", "", {MACHINE_VARIABLE: read_machine_name(), **variables})
    surroundings = find_surroundings(line, cron or Cron.DEBIAN)
    with surroundings.entered():
        settings = resolve_settings(GlobalOptions(), os.environ)
    if settings.values["endpoints"].source == "default":
        surroundings = surroundings._replace(environment={**os.environ, **variables})
    with surroundings.entered():
        settings = resolve_settings(GlobalOptions(), os.environ)
        client = cleanup.enter_context(create_client(settings, deadline_s or DEADLINE_S_DEFAULT))
        cluster, machine = client.cluster.status(), read_machine_name()
        known = list(client.jobs.list())
    return Starter(client, cluster, surroundings, machine, CliState.new_owner_name(), known)


def find_departures(
    starters: Sequence[Starter], crontab: Crontab, cron: Cron | None, scope: Scope
) -> list[Departure]:
    """Return the schedules in ``scope`` that neither ``crontab`` nor a system crontab starts."""
    departures: dict[tuple[str, ...], Departure] = {}
    for starter, job, schedule in _list_unstarted_schedules(starters, crontab, cron):
        if not _is_departure(starter, job, schedule, scope):
            continue
        name, expression = job.resource, schedule.schedule
        others = [entry.name for entry in schedule.machines or () if entry.name != starter.machine]
        key = name, expression, starter.machine, starter.cluster.cluster_id
        departures.setdefault(key, Departure(starter, name, expression, others))
    return [departures[key] for key in sorted(departures)]


def describe_other_schedules(
    starters: Sequence[Starter], crontab: Crontab, cron: Cron | None, scope: Scope
) -> Iterator[str]:
    """Yield what the cluster may still expect of this machine after its departures."""
    commands: set[str] = set()
    foreign: dict[str, JobBody] = {}
    names = set(map(to_nfc, list_job_names(crontab)))
    for starter, job, schedule in _list_unstarted_schedules(starters, crontab, cron):
        if schedule.replaced_by or _is_departure(starter, job, schedule, scope):
            continue
        if list_own_entries(schedule, starter.machine, starter.surroundings):
            commands.add(_write_leave_command(starter, job, schedule))
        elif scope.covers(job.resource) and to_nfc(job.resource) not in names:
            foreign[job.resource] = job
    if commands:
        yield (
            "The cluster also expects this machine to start schedules that this crontab lacks. "
            "They are kept, because a program or another machine of the same name may start them. "
            "To end one that nothing here starts any more:"
        )
        yield from (f"  {command}" for command in sorted(commands)[:ABSENT_JOBS_MAX])
    if len(commands) > ABSENT_JOBS_MAX:
        yield "  There are more; see gorilla job list."
    if foreign:
        jobs = [f"{name} ({name_machines(foreign[name])})" for name in sorted(foreign)]
        yield (
            f"This crontab lacks jobs that the cluster expects of others: {join_names(jobs)}. If "
            "that was this machine under an earlier name: gorilla job dismiss MACHINE JOB --reason "
            "renamed"
        )


def _write_leave_command(starter: Starter, job: JobBody, schedule: ScheduleBody) -> str:
    command = shell_join("gorilla", "job", "leave", job.resource, "--schedule", schedule.schedule)
    if starter.machine == read_machine_name():
        return command
    # Only the crontab gives the machine this name.
    return f"(export {MACHINE_VARIABLE}={shell_quote(starter.machine)}; {command})"


def _list_unstarted_schedules(
    starters: Sequence[Starter], crontab: Crontab, cron: Cron | None
) -> Iterator[tuple[Starter, JobBody, ScheduleBody]]:
    started = _StartedSchedules(crontab, cron)
    for starter in starters:
        for job in starter.known if starter.can_leave else ():
            for schedule in job.schedules:
                if not started.may_include(job.resource, schedule.schedule):
                    yield starter, job, schedule


def _is_departure(starter: Starter, job: JobBody, schedule: ScheduleBody, scope: Scope) -> bool:
    return starter.is_expected_by(schedule) and scope.covers(job.resource)


def _find_known_prefixes(crontabs: Sequence[Crontab], names: Iterable[str]) -> set[str]:
    """Return the prefixes of the derived names, and those of the crontabs' own notifiers."""
    lines = [line for crontab in crontabs for line in crontab.jobs]
    derived = set(_list_derived_prefixes(lines))
    own = derived | set(map(_cut_after_slash, names))
    # A notifier whose prefix is shorter than a job's also watches other crontabs.
    shorter = {prefix[:end] for prefix in own for end in range(len(prefix))}
    return derived | (set(_list_watched_prefixes(lines)) - shorter)


def _list_derived_prefixes(lines: Iterable[CronLine]) -> Iterator[str]:
    for line in lines:
        job = parse_converted_line(line, None, bash="")
        prefix = find_derived_prefix(job.name, job.work.commands) if job else None
        if prefix is not None:
            yield to_nfc(prefix)


def _list_watched_prefixes(lines: Iterable[CronLine]) -> Iterator[str]:
    for line in lines:
        notifier = find_notifier(line)
        words = [word.text for word in notifier.arguments] if notifier else []
        if "--prefix" in words[:-1]:
            yield to_nfc(words[words.index("--prefix") + 1])


def _cut_after_slash(name: str) -> str:
    return name[: name.rfind("/") + 1]


class _StartedSchedules:
    """What this machine's crontabs start. A line that is not understood keeps its schedules."""

    def __init__(self, crontab: Crontab, cron: Cron | None) -> None:
        self._schedules: set[tuple[str, Hashable]] = set()
        self._names: set[str] = set()
        """The jobs of the lines whose schedule only a node can compare."""
        self._beginnings: set[str] = set()
        """The fixed beginning of each name that the shell completes."""
        self._unparsed: list[str] = []
        for line in _list_lines(crontab, cron):
            environment = find_surroundings(line, cron or Cron.DEBIAN).environment
            invocations = find_invocations(line, cron, environment)
            for invocation in invocations:
                self._add(line, invocation)
            if not invocations and may_use_gorilla(line):
                self._unparsed.append(to_nfc(line.command))

    def may_include(self, name: str, schedule: str) -> bool:
        name = to_nfc(name)
        return (
            (name, identify_schedule(schedule)) in self._schedules
            or name in self._names
            or name.startswith(tuple(self._beginnings))
            or any(name in command for command in self._unparsed)
        )

    def _add(self, line: CronLine, invocation: Invocation) -> None:
        if invocation.name is None:
            return
        name, stated = to_nfc(invocation.name.text), invocation.options.get("--schedule")
        if not invocation.name.is_known:
            self._beginnings.add(re.split(r"[$`]", name)[0])
        try:
            schedule = split_zone_prefix(stated.text)[1] if stated else line.schedule
            expand_schedule(schedule)
        except ValueError:
            self._names.add(name)
        else:
            self._schedules.add((name, identify_schedule(schedule)))


def _list_lines(crontab: Crontab, cron: Cron | None) -> Iterator[CronLine]:
    for source, read in list_crontabs(crontab.encode()):
        # A file that this user can't read can't have given a line to this user's gorilla cron.
        with suppress(ValueError):
            if not is_ignored_name(source, cron):
                yield from parse_crontab(read(), has_user_column=is_system_crontab(source)).jobs
