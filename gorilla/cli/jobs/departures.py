"""``gorilla job leave`` and ``dismiss``: a machine no longer starts a job."""

from collections.abc import Mapping, Sequence
from typing import Final

import click
from msgspec import UNSET, to_builtins

from gorilla.cli.bulk import change_each_with_progress, require_name_or_prefix
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.jobs.selection import BY_OPTION, PREFIXES_OPTION, JobCommand, complete_job_names
from gorilla.cli.options import YES_OPTION, option, selector_option
from gorilla.client.provenance import read_machine_name
from gorilla.text.quantities import format_count
from gorilla.text.shell import format_command
from gorilla.values.prefixes import drop_covered_prefixes
from gorilla.wire.job_requests import DepartureBody
from gorilla.wire.jobs import JobBody

_PAGE_SIZE: Final = 1_000


@click.command(
    "leave",
    cls=JobCommand,
    examples=[
        "gorilla job leave cron/backup",
        "gorilla job leave cron/backup --schedule '0 3 * * *'",
    ],
)
@click.argument("resource", shell_complete=complete_job_names)
@selector_option("--schedule CRON", "Leave only this schedule of the job.")
@option(
    "--owner NAME",
    "The owner name that the job uses. You need this only if a policy or your access token allows "
    "only certain owners.",
)
@click.pass_obj
def leave(cli: CliState, /, resource: str, schedule: str | None, owner: str | None) -> None:
    """Record that this machine no longer starts a job.

    Afterwards, the cluster no longer warns that this machine has stopped starting the job (a lost
    standby). When the last machine has left a schedule, the cluster expects no more runs on that
    schedule. The job's recorded runs, labels and pauses are kept.

    Remove or change the job's crontab line first, because the next start of that line registers
    this machine again. Run this command as the user who started the job, and with the same access
    token.

    The exit code is 4 if the cluster has no record that this user and token start the job on this
    machine.
    """
    if schedule is not None and not schedule.strip():
        raise CommandError("--schedule needs a cron expression.")
    machine = read_machine_name()
    body = cli.client().jobs.leave(resource, schedule, owner=owner or cli.new_owner_name())
    cli.out.show(body)
    if not body.left:
        what = f"the schedule {schedule!r} of {resource}" if schedule else resource
        raise _build_unchanged_error(f"this user and token on {machine} start {what}", resource)
    _report_departure(cli, machine, resource, body)


@click.command(
    "dismiss",
    cls=JobCommand,
    examples=[
        "gorilla job dismiss web-2 cron/backup --reason 'moved to db-1'",
        "gorilla job dismiss web-2 --prefix cron/ --reason 'scaled in' --yes",
    ],
)
@click.argument("machine")
@click.argument("resource", required=False, shell_complete=complete_job_names)
@PREFIXES_OPTION
@option("--reason TEXT", "The reason; recorded in the audit trail.", required=True)
@BY_OPTION
@YES_OPTION
@click.pass_obj
def dismiss(
    cli: CliState,
    /,
    *,
    machine: str,
    resource: str | None,
    prefixes: tuple[str, ...],
    reason: str,
    by: str | None,
    yes: bool,
) -> None:
    """Record that another machine no longer starts a job.

    Use this command instead of gorilla job leave if MACHINE is gone. You need the access right
    "break". When the last machine of a schedule is dismissed, the cluster expects no more runs on
    that schedule, and reports none as missed. If MACHINE starts the job again, it is registered
    again.

    With --prefix, you are asked to confirm. The exit code is 4 if the cluster has no record that
    MACHINE starts any of the selected jobs.
    """
    for prefix in prefixes or (None,):
        require_name_or_prefix(resource, prefix)
    if not machine.strip():
        raise CommandError("MACHINE is empty. Is its variable set?")
    jobs, by = cli.client().jobs, by or current_user()
    departures: dict[str, DepartureBody] = {}

    def dismiss_from(name: str) -> None:
        departures[name] = jobs.dismiss(name, machine, by=by, reason=reason)

    if resource:
        dismiss_from(resource)
        cli.out.show(departures[resource])
        if not departures[resource].left:
            raise _build_unchanged_error(f"{machine} starts {resource}", resource)
        _report_departure(cli, machine, resource, departures[resource])
        return
    scope = drop_covered_prefixes(prefixes)
    names = _fetch_jobs_of_machine(cli, machine, scope)
    what = f"{format_count(len(names), 'job')} below {' and '.join(scope)}"
    cli.confirm(f"Dismiss {machine} from {what}?", yes=yes)
    try:
        change_each_with_progress(cli.out, names, dismiss_from, f"Dismissed {machine} from", "job")
    finally:  # a schedule that has ended before a failure must be reported too
        _report_departures(cli, machine, departures)


def _fetch_jobs_of_machine(cli: CliState, machine: str, scope: Sequence[str]) -> list[str]:
    """Return the names of the jobs that ``machine`` starts; fail if there is none."""
    found = (body for prefix in scope for body in cli.client().jobs.list(prefix, page=_PAGE_SIZE))
    names = sorted({body.resource for body in found if _may_start(machine, body)})
    if not names:
        raise CommandError(
            f"Nothing was done: the cluster does not know that {machine} starts a job below "
            f"{' or '.join(scope)}. gorilla job show lists the machines of a job.",
            ExitCode.NOT_FOUND,
        )
    return names


def _may_start(machine: str, job: JobBody) -> bool:
    for schedule in job.schedules:
        # A node of 0.5.0 lists no machines. Its refusal of the dismissal then asks for the upgrade.
        if schedule.machines is UNSET:
            return True
        if machine in {starter.name for starter in schedule.machines}:
            return True
    return False


def _build_unchanged_error(claim: str, resource: str) -> CommandError:
    return CommandError(
        f"Nothing was done: the cluster does not know that {claim}. See the job's machines: "
        f"{format_command('gorilla job show', [resource])}",
        ExitCode.NOT_FOUND,
    )


def _report_departures(cli: CliState, machine: str, bodies: Mapping[str, DepartureBody]) -> None:
    names = sorted(bodies)
    cli.out.show([{"resource": name, **to_builtins(bodies[name])} for name in names])
    for name in names:
        _report_departure(cli, machine, name, bodies[name])


def _report_departure(cli: CliState, machine: str, resource: str, body: DepartureBody) -> None:
    for schedule in body.left:
        result = (
            "The schedule has ended, because no other machine or user is expected to start it."
            if schedule in body.ended
            else "The schedule goes on until its other machines and users have left too; see "
            f"{format_command('gorilla job show', [resource])}"
        )
        cli.out.say(f"{machine} has left the schedule {schedule!r} of {resource}. {result}")
