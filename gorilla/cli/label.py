"""``gorilla label``: the work recorded as done by ``--once-for`` and ``--once-per``."""

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

import click

from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.jobs.selection import complete_job_names
from gorilla.cli.lock.views import format_job_counts, format_run_outcome, unset_to_none
from gorilla.cli.options import PREFIX_OPTION, YES_OPTION, CommandGroup, flag, limit_option, option
from gorilla.cli.terminal.tables import Cell, Column, NameValueList, StyledText, Table, View
from gorilla.cli.terminal.times import format_timestamp
from gorilla.client.errors import RequestRefused
from gorilla.text.shell import format_command, shell_join
from gorilla.wire.bodies import RunBody
from gorilla.wire.results import RunsBody
from gorilla.wire.schedules import format_due_time
from gorilla.wire.times import LAST_WALL_MS

LIST_LIMIT_DEFAULT: Final = 100

_RESOURCE_ARGUMENT: Final = click.argument("resource", shell_complete=complete_job_names)

_LOCK_COLUMNS: Final = (
    Column("RESOURCE", flexible=True),
    Column("LAST RUN FOR", flexible=True),
    Column("ENDED (UTC)"),
    Column("OWNER", flexible=True),
    Column("OUTCOME", flexible=True),
    Column("RUNNING", flexible=True),
)
_DONE_LABEL_COLUMNS: Final = (
    Column("DONE", flexible=True),
    Column("AT (UTC)"),
    Column("OWNER", flexible=True),
    Column("FENCING", right=True),
)


@click.group(cls=CommandGroup)
def label() -> None:
    """Show or forget the work that --once-for and --once-per have recorded as done.

    A label is the name of work that should be done only once, such as v42 or 2026-12-26. For each
    lock, the cluster stores the recent labels that are done, and how the last run ended. These
    commands work without the PostgreSQL database.
    """


@label.command(
    "list", examples=["gorilla label list --prefix cron/", "gorilla label list --failed"]
)
@PREFIX_OPTION
@flag("--failed", "Only locks whose last run did not succeed.")
@limit_option(LIST_LIMIT_DEFAULT)
@flag("--all", "List all locks, however many there are.", to="everything")
@click.pass_obj
def list_(
    cli: CliState, /, prefix: str | None, limit: int, *, failed: bool, everything: bool
) -> None:
    """List the locks that have labels, each with its last run."""
    found = cli.client().runs.list(prefix, failed=failed)
    count = cli.out.show_all(
        islice(found, None if everything else limit), _LOCK_COLUMNS, _format_last_run_row
    )
    if not count:
        cli.out.say_on_terminal("No last run has failed." if failed else "No such lock has labels.")
    if next(found, None) is not None:
        cli.out.say(f"These are the first {count}; --limit N or --all shows more.")
    if count:
        cli.out.say_on_terminal(
            "For a lock's labels, and how to forget one: gorilla label show NAME"
        )
    if failed:
        _warn_of_problem_jobs(cli, prefix, count)


def _warn_of_problem_jobs(cli: CliState, prefix: str | None, listed_count: int) -> None:
    """Warn about missed or failed jobs that a list of each lock's last run does not reveal."""
    with suppress(RequestRefused):  # release 0.3.0 does not support schedules
        counts = cli.client().jobs.page(prefix, limit=1).counts
        if counts.missed or (counts.scheduled and counts.failed > listed_count):
            listing = shell_join(
                "gorilla", "job", "list", *(["--prefix", prefix] if prefix else [])
            )
            cli.out.warn(
                f"{format_job_counts(counts)}. This list has only last runs; see {listing}"
            )


@label.command("show", examples=["gorilla label show cron/backup"])
@_RESOURCE_ARGUMENT
@click.pass_obj
def show(cli: CliState, /, resource: str) -> None:
    """Show the labels that are done for a lock, newest first."""
    body = cli.client().runs.show(resource)
    cli.out.show(body, *_format_labels(body))


@label.command(
    "forget", examples=["gorilla label forget cron/backup 2026-12-26 --reason 'the tape was bad'"]
)
@_RESOURCE_ARGUMENT
@click.argument("name", metavar="[LABEL]", required=False)
@flag("--all", "Forget all labels of the lock, and its last run.", to="everything")
@option("--reason TEXT", "The reason; recorded in the events.")
@option("--by NAME", "The name to record as the author of this change. [default: your user@host]")
@YES_OPTION
@click.pass_obj
def forget(
    cli: CliState,
    /,
    *,
    resource: str,
    name: str | None,
    everything: bool,
    reason: str | None,
    by: str | None,
    yes: bool,
) -> None:
    """Forget that a label is done, so that its work can run again."""
    if bool(name) == everything or name == "":
        raise CommandError("Give either LABEL or --all.")
    cli.confirm(f"Forget all labels of {resource}?", yes=yes or not everything)
    cli.client().runs.forget(resource, name, by=by or current_user(), reason=reason)
    cli.out.say(f"Forgot {'all labels' if everything else repr(name)} of {resource}.")


def _format_last_run_row(body: RunsBody) -> Sequence[Cell]:
    last, running = unset_to_none(body.last), body.running or ""
    if last is None:
        return body.resource, "", "", "", "", running
    return (
        body.resource,
        last.label,
        format_timestamp(last.at),
        last.owner,
        format_run_outcome(last),
        running,
    )


def _format_labels(body: RunsBody) -> list[View]:
    is_scheduled = body.kept_until_ms == LAST_WALL_MS
    last, done = unset_to_none(body.last), body.done or ()
    labels = [run.label for run in (last, *done) if run]
    facts = NameValueList(
        [
            ("resource", body.resource),
            ("running", body.running or None),
            ("last run", _format_last_run(last) if last else None),
            (
                "remembered until",
                "it is retired" if is_scheduled else f"{format_timestamp(body.kept_until)} UTC",
            ),
        ]
    )
    rows: list[list[Cell]] = [
        [run.label, format_timestamp(run.at), run.owner, run.fencing_token] for run in done
    ]
    views: list[View] = [facts, Table(_DONE_LABEL_COLUMNS, rows) if rows else "No label is done."]
    if latest := next(filter(format_due_time, labels), None):
        views += [
            "The command below forgets the last scheduled run, so that it can run again.",
            format_command("gorilla label forget", [body.resource, latest]),
        ]
    return views


def _format_last_run(run: RunBody) -> StyledText:
    outcome, style = format_run_outcome(run)
    return StyledText(
        f"{run.label}: {outcome} ({run.owner}, {format_timestamp(run.at)} UTC)", style
    )
