"""``gorilla job retire``: forget a job that is no longer meant to run."""

from functools import partial

import click

from gorilla.cli.bulk import remove_each_with_progress, require_name_or_prefix
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.jobs.selection import (
    BY_OPTION,
    PREFIXES_OPTION,
    JobCommand,
    complete_job_names,
    fetch_job_names,
)
from gorilla.cli.options import (
    YES_OPTION,
    option,
    selector_option,
)
from gorilla.text.quantities import format_count
from gorilla.values.prefixes import drop_covered_prefixes


@click.command(
    "retire",
    cls=JobCommand,
    examples=[
        "gorilla job retire cron/backup --reason 'moved to the new storage'",
        "gorilla job retire cron/backup --schedule '0 3 * * 0' --reason 'only daily now'",
        "gorilla job retire --prefix orders/2025- --reason 'archived' --yes",
    ],
)
@click.argument("resource", required=False, shell_complete=complete_job_names)
@PREFIXES_OPTION
@selector_option(
    "--schedule CRON", "Delete only this schedule of the job, and keep the job's recorded runs."
)
@option("--reason TEXT", "The reason; recorded in the events and the audit trail.", required=True)
@BY_OPTION
@YES_OPTION
@click.pass_obj
def retire(
    cli: CliState,
    /,
    *,
    resource: str | None,
    prefixes: tuple[str, ...],
    schedule: str | None,
    reason: str,
    by: str | None,
    yes: bool,
) -> None:
    """Delete the cluster's records of a job that is no longer meant to run.

    The job's schedules, runs and labels are deleted, but its checkpoint is kept. Remove the job
    from cron or its other scheduler first. Otherwise its next start registers the job again, and
    runs the command even if that due time already had a successful run.
    """
    for prefix in prefixes or (None,):
        require_name_or_prefix(resource, prefix)
    if schedule is not None and not (resource and schedule):
        raise CommandError("--schedule needs a cron expression, and RESOURCE instead of --prefix.")
    client, by = cli.client(), by or current_user()
    if resource:
        what = f"the schedule {schedule!r} of {resource}" if schedule else f"the job {resource}"
        cli.confirm(f"Retire {what}?", yes=yes)
        client.jobs.retire(resource, schedule=schedule, by=by, reason=reason)
        cli.out.say(f"Retired {what}.")
        return
    scope = drop_covered_prefixes(prefixes)
    scheduled = sum(client.jobs.page(prefix, limit=1).counts.scheduled for prefix in scope)
    names = fetch_job_names(cli, scope)
    what = f"{format_count(len(names), 'job')} below {' and '.join(scope)}"
    cli.confirm(f"Retire {what} ({scheduled} with a schedule)?", yes=yes)
    remove_each_with_progress(
        cli.out, names, partial(client.jobs.retire, by=by, reason=reason), "Retired", "job"
    )
