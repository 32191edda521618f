"""Connects to the cluster as the machine and user that cron starts the crontab's lines for."""

import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from gorilla.cli.crontab.checking.cluster import (
    DEADLINE_S_DEFAULT,
    PROVENANCE_CLUSTER_VERSION,
    list_own_entries,
)
from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.clients import create_client
from gorilla.cli.crontab.reading.lines import Cron, CronLine
from gorilla.cli.crontab.reading.surroundings import Surroundings, find_surroundings
from gorilla.cli.invocation import CliState
from gorilla.cli.settings import GlobalOptions, resolve_settings
from gorilla.client import Client
from gorilla.client.provenance import MACHINE_VARIABLE, read_machine_name
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.jobs import JobBody, ScheduleBody


class Starter(NamedTuple):
    """This machine and user, as the crontab's lines appear to one cluster.

    Attributes:
        known_jobs: All of the cluster's jobs that the lines' token may see.

    """

    client: Client
    cluster: ClusterBody
    surroundings: Surroundings
    machine: str
    owner: str
    known_jobs: Sequence[JobBody]

    @property
    def can_leave(self) -> bool:
        """Whether the cluster's version records which machines start a schedule."""
        return self.cluster.cluster_version >= PROVENANCE_CLUSTER_VERSION

    def is_listed_in(self, schedule: ScheduleBody) -> bool:
        """Return whether the schedule names this machine, and not only for other users."""
        return bool(list_own_entries(schedule, self.machine, self.surroundings))

    def is_listed_for_crontab(self, schedule: ScheduleBody) -> bool:
        """Return whether the cluster attributes the schedule to this user's ``gorilla cron``."""
        entries = list_own_entries(schedule, self.machine, self.surroundings)
        return any(entry.crontab and entry.users for entry in entries)

    def list_other_machines(self, schedule: ScheduleBody) -> list[str]:
        machines = schedule.machines or ()
        return [machine.name for machine in machines if machine.name != self.machine]


def fetch_starters(report: CheckReport) -> list[Starter]:
    """Return a starter for each connection of a check, and each machine name in its lines."""
    starters = []
    for connection in report.connections:
        client, cluster = connection.client, connection.cluster
        job_by_machine = {job.machine: job for job in connection.jobs}
        for machine, job in job_by_machine.items():
            with job.surroundings.entered():
                known_jobs = list(client.jobs.list())
            owner = job.options.owner
            starters.append(Starter(client, cluster, job.surroundings, machine, owner, known_jobs))
    return starters


def connect_without_jobs(
    variables: Mapping[str, str], cron: Cron | None, deadline_s: float | None, cleanup: ExitStack
) -> Starter:
    """Connect as a line with these variables would, after the last job has been removed."""
    surroundings = _choose_surroundings(variables, cron)
    with surroundings.entered():
        settings = resolve_settings(GlobalOptions(), os.environ)
        client = cleanup.enter_context(create_client(settings, deadline_s or DEADLINE_S_DEFAULT))
        cluster = client.cluster.status()
        machine = read_machine_name()
        known_jobs = list(client.jobs.list())
    return Starter(client, cluster, surroundings, machine, CliState.new_owner_name(), known_jobs)


def _choose_surroundings(variables: Mapping[str, str], cron: Cron | None) -> Surroundings:
    """Return cron's surroundings, with this command's variables for what the crontab lacks.

    The variables that named the machine and the cluster may have been removed with the jobs.
    """
    line = CronLine(0, "", "", "", "", {MACHINE_VARIABLE: read_machine_name(), **variables})
    surroundings = find_surroundings(line, cron or Cron.DEBIAN)
    with surroundings.entered():
        settings = resolve_settings(GlobalOptions(), os.environ)
    names_cluster = settings.values["endpoints"].source != "default"
    if names_cluster:
        return surroundings
    return surroundings._replace(environment={**os.environ, **variables})
