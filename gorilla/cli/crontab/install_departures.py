"""Finds the schedules that the cluster expects from this user's crontab, which no line has."""

import os
import re
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

from gorilla.cli.crontab.check import CheckReport
from gorilla.cli.crontab.cluster_check import (
    DEADLINE_S_DEFAULT,
    ORIGINS_CLUSTER_VERSION,
    create_client,
)
from gorilla.cli.crontab.crontab_lines import Cron, CronLine, Crontab, parse_crontab
from gorilla.cli.crontab.invocations import Invocation, find_invocations, may_use_gorilla
from gorilla.cli.crontab.own_line import is_ignored_name, is_system_crontab, list_crontabs
from gorilla.cli.crontab.surroundings import Surroundings, find_surroundings
from gorilla.cli.crontab.time_fields import expand_schedule, identify_schedule
from gorilla.cli.invocation import CliState
from gorilla.cli.settings import GlobalOptions, resolve_settings
from gorilla.client import Client
from gorilla.client.origins import MACHINE_VARIABLE, read_machine_name
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.job_requests import DepartureBody
from gorilla.wire.jobs import ScheduleBody
from gorilla.wire.names import to_nfc
from gorilla.wire.schedules import split_zone_prefix


class Starter(NamedTuple):
    """This machine and user, as the crontab's lines appear to one cluster."""

    client: Client
    cluster: ClusterBody
    surroundings: Surroundings
    machine: str
    owner: str

    @property
    def can_leave(self) -> bool:
        return self.cluster.cluster_version >= ORIGINS_CLUSTER_VERSION

    def is_expected_by(self, schedule: ScheduleBody) -> bool:
        """Return whether the cluster attributes a schedule to this user's ``gorilla cron``."""
        user = self.surroundings.user
        return user is not None and any(
            one.name == self.machine and one.crontab and user.pw_name in one.users
            for one in schedule.machines or ()
        )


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


def list_starters(report: CheckReport) -> list[Starter]:
    starters = {
        (at, job.machine): Starter(
            one.client, one.cluster, job.surroundings, job.machine, job.options.owner
        )
        for at, one in enumerate(report.connections)
        for job in one.jobs
    }
    return list(starters.values())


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
    return Starter(client, cluster, surroundings, machine, CliState.new_owner_name())


def find_departures(
    starters: Sequence[Starter], crontab: Crontab, cron: Cron | None
) -> list[Departure]:
    """Return the schedules that neither ``crontab`` nor a system crontab starts."""
    started = _StartedSchedules(crontab, cron)
    departures: dict[tuple[str, ...], Departure] = {}
    for starter in (one for one in starters if one.can_leave):
        # Not only below the prefix, which may be what has changed.
        with starter.surroundings.entered():
            known = [(job.resource, x) for job in starter.client.jobs.list() for x in job.schedules]
        for name, one in known:
            if starter.is_expected_by(one) and not started.may_include(name, one.schedule):
                others = [x.name for x in one.machines or () if x.name != starter.machine]
                key = name, one.schedule, starter.machine, starter.cluster.cluster_id
                departures.setdefault(key, Departure(starter, name, one.schedule, others))
    return [departures[key] for key in sorted(departures)]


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
