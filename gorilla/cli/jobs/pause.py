"""``gorilla job pause`` and ``resume``: skip a job's starts on all machines for a while."""

from functools import partial
from typing import Final

import click

from gorilla.cli.bulk import change_each_with_progress, require_name_or_prefix
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.jobs.selection import (
    BY_OPTION,
    PREFIXES_OPTION,
    JobCommand,
    complete_job_names,
    fetch_job_names,
)
from gorilla.cli.options import TIMEOUT_TYPE, YES_OPTION, option
from gorilla.cli.terminal.times import format_timestamp
from gorilla.text.quantities import format_count, format_duration
from gorilla.values.prefixes import drop_covered_prefixes
from gorilla.wire.job_pauses import PAUSE_S_MAX

_PAGE_SIZE: Final = 1_000
_JOB_ARGUMENT: Final = click.argument("resource", required=False, shell_complete=complete_job_names)


@click.command(
    "pause",
    cls=JobCommand,
    examples=[
        "gorilla job pause db/backup --for 2h --reason 'database upgrade'",
        "gorilla job pause --prefix db/ --for 30m --reason 'failover' --yes",
    ],
)
@_JOB_ARGUMENT
@PREFIXES_OPTION
@option(
    "--for DURATION",
    "How long the pause lasts, such as 2h; at most 30d.",
    TIMEOUT_TYPE,
    to="duration_s",
    required=True,
)
@option("--reason TEXT", "The reason; shown with the job, and in the audit trail.", required=True)
@BY_OPTION
@YES_OPTION
@click.pass_obj
def pause(
    cli: CliState,
    /,
    *,
    resource: str | None,
    prefixes: tuple[str, ...],
    duration_s: float,
    reason: str,
    by: str | None,
    yes: bool,
) -> None:
    """Pause a job on all machines for a limited time.

    During the pause, no new run of the job starts. The due times that fall into the pause are not
    reported as missed, and their runs are not made up later. A run that is already in progress
    continues. A pause does not clear a job's state of failed or missed. A new pause replaces the
    previous one.

    With --prefix, you are asked to confirm. Only the jobs that exist now are paused, not jobs that
    are added below the prefix later.
    """
    for prefix in prefixes or (None,):
        require_name_or_prefix(resource, prefix)
    if duration_s > PAUSE_S_MAX:
        raise CommandError("--for is at most 30d. Pause the job again later, or retire it.")
    jobs, length = cli.client().jobs, format_duration(duration_s)
    request = partial(jobs.pause, duration=duration_s, by=by or current_user(), reason=reason)
    if resource:
        body = request(resource)
        cli.out.show(body)
        cli.out.say(f"Paused {resource} for {length}, until {format_timestamp(body.until)} UTC.")
        return
    scope = drop_covered_prefixes(prefixes)
    names = fetch_job_names(cli, scope)
    what = f"{format_count(len(names), 'job')} below {' and '.join(scope)}"
    cli.confirm(f"Pause {what} for {length}?", yes=yes)
    change_each_with_progress(cli.out, names, request, "Paused", "job")


@click.command(
    "resume",
    cls=JobCommand,
    examples=["gorilla job resume db/backup", "gorilla job resume --prefix db/ --yes"],
)
@_JOB_ARGUMENT
@PREFIXES_OPTION
@option("--reason TEXT", "The reason; recorded in the audit trail.")
@BY_OPTION
@YES_OPTION
@click.pass_obj
def resume(
    cli: CliState,
    /,
    *,
    resource: str | None,
    prefixes: tuple[str, ...],
    reason: str | None,
    by: str | None,
    yes: bool,
) -> None:
    """End a job's pause early.

    The job runs again the next time that its scheduler starts it. It is not an error to resume a
    job that is not paused.

    With --prefix, you are asked to confirm. All matching jobs are resumed, including those that
    other people have paused.
    """
    for prefix in prefixes or (None,):
        require_name_or_prefix(resource, prefix)
    jobs = cli.client().jobs
    request = partial(jobs.resume, by=by or current_user(), reason=reason)
    if resource:
        was_paused = jobs.show(resource).paused
        request(resource)
        cli.out.say(f"Resumed {resource}." if was_paused else f"{resource} was not paused.")
        return
    scope = drop_covered_prefixes(prefixes)
    found = (body for prefix in scope for body in jobs.list(prefix, page=_PAGE_SIZE))
    names = sorted({body.resource for body in found if body.paused})
    if not names:
        count = len(fetch_job_names(cli, scope))  # fails for a mistyped prefix
        cli.out.say(f"0 of {format_count(count, 'job')} paused, so nothing was done.")
        return
    what = f"{format_count(len(names), 'paused job')} below {' and '.join(scope)}"
    cli.confirm(f"Resume {what}?", yes=yes)
    change_each_with_progress(cli.out, names, request, "Resumed", "job")
