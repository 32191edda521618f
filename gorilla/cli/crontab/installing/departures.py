"""Finds the schedules that the cluster expects from this user's crontab, which no line has."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from gorilla.cli.crontab.checking.cluster import ABSENT_JOBS_MAX
from gorilla.cli.crontab.installing.prefixes import Scope, list_job_names
from gorilla.cli.crontab.installing.sharing import join_names, name_machines
from gorilla.cli.crontab.installing.started_schedules import StartedSchedules
from gorilla.cli.crontab.installing.starters import Starter
from gorilla.cli.crontab.reading.lines import Cron, Crontab
from gorilla.client.provenance import MACHINE_VARIABLE, read_machine_name
from gorilla.text.shell import shell_join, shell_quote
from gorilla.wire.job_requests import DepartureBody
from gorilla.wire.jobs import JobBody, ScheduleBody
from gorilla.wire.names import to_nfc


class Departure(NamedTuple):
    """A schedule that this machine leaves. It ends if no other machine starts it."""

    starter: Starter
    name: str
    schedule: str
    other_machines: Sequence[str]

    @property
    def ends_schedule(self) -> bool:
        return not self.other_machines

    def describe(self) -> str:
        action = f"This machine will leave the schedule {self.schedule!r} of {self.name}."
        if self.ends_schedule:
            return f"{action} It then ends."
        return f"{action} It remains on {', '.join(self.other_machines)}."

    def send(self) -> DepartureBody:
        starter = self.starter
        with starter.surroundings.entered():
            return starter.client.jobs.leave(self.name, self.schedule, owner=starter.owner)


class DepartureSearch:
    """Compares the cluster's schedules with the crontab that is about to be installed.

    A schedule is left only if no line on this machine starts it, the cluster attributes it to this
    user's crontab, and its job is in the crontab's scope. For any other, the user gets a command.
    """

    def __init__(self, crontab: Crontab, cron: Cron | None, scope: Scope) -> None:
        self._started = StartedSchedules(crontab, cron)
        self._names = {to_nfc(name) for name in list_job_names(crontab.jobs)}
        self._scope = scope

    def find_departures(self, starters: Sequence[Starter]) -> list[Departure]:
        # Lines with different settings may reach the same cluster, which is told only once.
        departures: dict[tuple[str, ...], Departure] = {}
        for starter, job, schedule in self._list_unstarted_schedules(starters):
            if not starter.can_leave or not self._is_departure(starter, job, schedule):
                continue
            other_machines = starter.list_other_machines(schedule)
            departure = Departure(starter, job.resource, schedule.schedule, other_machines)
            key = job.resource, schedule.schedule, starter.machine, starter.cluster.cluster_id
            departures.setdefault(key, departure)
        return [departures[key] for key in sorted(departures)]

    def describe_kept_schedules(self, starters: Sequence[Starter]) -> list[str]:
        """Return what to say about the schedules that no line starts, and that are not left."""
        leave_commands: set[str] = set()
        foreign_jobs: dict[str, JobBody] = {}
        for starter, job, schedule in self._list_unstarted_schedules(starters):
            if not starter.can_leave:
                continue
            if schedule.replaced_by or self._is_departure(starter, job, schedule):
                continue
            if starter.is_listed_in(schedule):
                leave_commands.add(_write_leave_command(starter, job, schedule))
            elif self._is_lacking_in_crontab(job):
                foreign_jobs[job.resource] = job
        return [*_describe_leave_commands(leave_commands), *_describe_foreign_jobs(foreign_jobs)]

    def has_unknown_machines(self, starters: Sequence[Starter]) -> bool:
        """Return whether the cluster can't say who starts a schedule that the crontab lacks."""
        for starter, job, schedule in self._list_unstarted_schedules(starters):
            if schedule.replaced_by or not self._scope.covers(job.resource):
                continue
            if not starter.can_leave or not schedule.machines:
                return True
        return False

    def _list_unstarted_schedules(
        self, starters: Sequence[Starter]
    ) -> Iterator[tuple[Starter, JobBody, ScheduleBody]]:
        for starter in starters:
            for job in starter.known_jobs:
                for schedule in job.schedules:
                    if not self._started.may_include(job.resource, schedule.schedule):
                        yield starter, job, schedule

    def _is_departure(self, starter: Starter, job: JobBody, schedule: ScheduleBody) -> bool:
        return starter.is_listed_for_crontab(schedule) and self._scope.covers(job.resource)

    def _is_lacking_in_crontab(self, job: JobBody) -> bool:
        """Return whether the job has one of the crontab's prefixes, but no line in it."""
        return self._scope.covers(job.resource) and to_nfc(job.resource) not in self._names


def _write_leave_command(starter: Starter, job: JobBody, schedule: ScheduleBody) -> str:
    command = shell_join("gorilla", "job", "leave", job.resource, "--schedule", schedule.schedule)
    if starter.machine == read_machine_name():
        return command
    # Only the crontab gives the machine this name.
    return f"(export {MACHINE_VARIABLE}={shell_quote(starter.machine)}; {command})"


def _describe_leave_commands(commands: Collection[str]) -> Iterator[str]:
    if not commands:
        return
    yield (
        "The cluster also expects this machine to start schedules that this crontab lacks. "
        "They are kept, because a program or another machine of the same name may start them. "
        "To end one that nothing here starts any more:"
    )
    for command in sorted(commands)[:ABSENT_JOBS_MAX]:
        yield f"  {command}"
    if len(commands) > ABSENT_JOBS_MAX:
        yield "  There are more; see gorilla job list."


def _describe_foreign_jobs(jobs: Mapping[str, JobBody]) -> Iterator[str]:
    if not jobs:
        return
    shown = [f"{name} ({name_machines(jobs[name])})" for name in sorted(jobs)]
    yield (
        f"This crontab lacks jobs that the cluster expects of others: {join_names(shown)}. If "
        "that was this machine under an earlier name: gorilla job dismiss MACHINE JOB --reason "
        "renamed"
    )
