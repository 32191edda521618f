"""``gorilla job``: whether scheduled jobs ran, and how to repeat or retire them."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

import click

from gorilla.cli.bulk import remove_each_with_progress, require_name_or_prefix
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.lock.views import (
    format_job_counts,
    format_job_state,
    format_outcome,
    format_run,
    unset_to_none,
)
from gorilla.cli.options import (
    PREFIX_OPTION,
    YES_OPTION,
    CommandGroup,
    flag,
    limit_option,
    make_lock_completer,
    option,
)
from gorilla.cli.terminal.tables import Cell, Column, NameValueList, StyledText, Table, View
from gorilla.cli.terminal.times import format_exact_duration, format_timestamp, seconds_between
from gorilla.client.errors import GorillaError
from gorilla.text.quantities import HOUR_S, format_count, format_duration
from gorilla.text.shell import shell_join
from gorilla.wire.jobs import JobBody, JobListBody, JobRunBody, ScheduleBody

LIST_LIMIT_DEFAULT: Final = 100
PAGE_SIZE_MAX: Final = 1_000

_JOB_STATE_CHOICES: Final = (
    "problem",
    "missed",
    "failed",
    "running",
    "pending",
    "ok",
    "unscheduled",
)
_OUTCOME_STYLES: Final = {"succeeded": "good", "running": "", "unknown": "warn"}

complete_job_names: Final = make_lock_completer(
    lambda client, start: client.runs.list(start or None)
)

_JOB_COLUMNS: Final = (
    Column("STATE"),
    Column("JOB", flexible=True),
    Column("SCHEDULE", flexible=True),
    Column("LAST SUCCESS", right=True),
    Column("NEXT DUE (UTC)"),
)
_RUN_COLUMNS: Final = (
    Column("RUN FOR", flexible=True),
    Column("OUTCOME", flexible=True),
    Column("ENDED (UTC)"),
    Column("TOOK", right=True),
    Column("OWNER", flexible=True),
)


@click.group(cls=CommandGroup)
def job() -> None:
    """Whether scheduled jobs ran, and when they are due next.

    A job is a lock that was requested with --schedule, --once-for or --once-per. Only with
    --schedule can the cluster tell that a run is missing. This needs no database.
    """


@job.command("list", examples=["gorilla job list", "gorilla job list --prefix cron/ --check"])
@PREFIX_OPTION
@option(
    "--state STATE",
    f"Only jobs in this state: {', '.join(_JOB_STATE_CHOICES[1:])}; or problem for missed, "
    "failed or overrun.",
    click.Choice(_JOB_STATE_CHOICES),
)
@flag("--check", "Exit with code 1 if a job is missed or failed.")
@limit_option(LIST_LIMIT_DEFAULT)
@flag("--all", "List all jobs, however many there are.", to="everything")
@click.pass_obj
def list_(
    cli: CliState,
    /,
    prefix: str | None,
    state: str | None,
    limit: int,
    *,
    check: bool,
    everything: bool,
) -> int:
    """List jobs, the worst first.

    The summary and --check cover every job below the prefix that you may see, listed or not.

    Exit codes with --check: 0 no job is missed or failed; 1 at least one is; 4 there is no job with
    a schedule, so nothing was checked; 3, 69 or 77 the cluster could not report the state.
    """
    size = PAGE_SIZE_MAX if everything else min(limit + 1, PAGE_SIZE_MAX)
    request = partial(cli.client().jobs.page, prefix, state=state, limit=size)
    first = request()

    def all_jobs(page: JobListBody) -> Iterator[JobBody]:
        yield from page.jobs
        while page.cursor is not None:
            page = request(cursor=page.cursor)
            yield from page.jobs

    found = all_jobs(first)
    listed = islice(found, None if everything else limit)
    count = cli.out.show_all(listed, _JOB_COLUMNS, partial(_format_job_row, first.as_of))
    if next(found, None) is not None:
        cli.out.say(f"These are the first {count}; --limit N or --all shows more.")
    cli.out.say(f"{format_job_counts(first.counts)}.")
    if first.counts.missed:
        _warn_of_hold_off(cli)
    if check and (first.counts.missed or first.counts.failed):
        return ExitCode.CONFLICT
    if check and not first.counts.scheduled:
        raise CommandError(
            "No job with a schedule was found, so nothing was checked. Check the prefix and your "
            "rights; a job is known from its first gorilla run --schedule.",
            ExitCode.NOT_FOUND,
        )
    return ExitCode.OK


@job.command("show", examples=["gorilla job show cron/backup"])
@click.argument("resource", shell_complete=complete_job_names)
@click.pass_obj
def show(cli: CliState, /, resource: str) -> None:
    """Show a job's schedules and recent runs, and how to repeat a run."""
    body = cli.client().jobs.show(resource)
    facts: list[tuple[str, Cell]] = [
        ("job", body.resource),
        ("state", format_job_state(body)),
        ("last success", format_run(unset_to_none(body.last_success)) or "none is remembered"),
        ("waiting", body.waiting or None),
        ("schedule", None if body.schedules else "none, so a run that is missing is not reported"),
    ]
    views: list[View] = [NameValueList(facts), *map(_format_schedule, body.schedules)]
    if body.runs:
        views.append(Table(_RUN_COLUMNS, [*map(_format_run_row, body.runs)]))
    cli.out.show(body, *views, *_suggest_remedies(body))
    if body.state == "missed":
        _warn_of_hold_off(cli)


def _warn_of_hold_off(cli: CliState) -> None:
    """Warn if grants are paused after a restore (the hold-off), which explains missed jobs."""
    with suppress(GorillaError):  # the listing and its exit code matter more
        if hold_off := cli.client().cluster.status().hold_off:
            cli.out.warn(f"no job can start. {hold_off.sentence}")


@job.command(
    "retire",
    examples=[
        "gorilla job retire cron/backup --reason 'moved to the new storage'",
        "gorilla job retire cron/backup --schedule '0 3 * * 0' --reason 'only daily now'",
        "gorilla job retire --prefix orders/2025- --reason 'archived' --yes",
    ],
)
@click.argument("resource", required=False, shell_complete=complete_job_names)
@PREFIX_OPTION
@option("--schedule CRON", "Retire only this schedule of the job, and keep its runs.")
@option("--reason TEXT", "The reason; recorded in the events and the audit trail.", required=True)
@option("--by NAME", "Who performs this action. [you]")
@YES_OPTION
@click.pass_obj
def retire(
    cli: CliState,
    /,
    *,
    resource: str | None,
    prefix: str | None,
    schedule: str | None,
    reason: str,
    by: str | None,
    yes: bool,
) -> None:
    """Forget a job that is no longer meant to run.

    Its schedules, runs and labels are forgotten; its checkpoint stays. Remove the job from its
    scheduler first: the next start registers it again, and runs even if its due time was done.
    """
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
    scheduled = client.jobs.page(prefix, limit=1).counts.scheduled
    names = [one.resource for one in client.runs.list(prefix, page=PAGE_SIZE_MAX)]
    if not names:
        raise CommandError(f"No job's name begins with {prefix!r}.", ExitCode.NOT_FOUND)
    question = (
        f"Retire {format_count(len(names), 'job')} below {prefix} ({scheduled} with a schedule)?"
    )
    cli.confirm(question, yes=yes)
    remove_each_with_progress(
        cli.out, names, partial(client.jobs.retire, by=by, reason=reason), "Retired", "job"
    )


def _format_job_row(as_of: str, body: JobBody) -> Sequence[Cell]:
    success = unset_to_none(body.last_success)
    return (
        format_job_state(body),
        body.resource,
        "; ".join(map(_format_listed_schedule, body.schedules)) or StyledText("none", "dim"),
        "none" if success is None else f"{format_duration(seconds_between(success.at, as_of))} ago",
        format_timestamp(
            min(
                (schedule.next_due_at for schedule in body.schedules if not schedule.replaced_by),
                default="",
            )
        ),
    )


def _format_listed_schedule(schedule: ScheduleBody) -> str:
    return (
        f"no longer: {schedule.schedule}" if schedule.replaced_by else _describe_schedule(schedule)
    )


def _describe_schedule(schedule: ScheduleBody) -> str:
    return f"{schedule.description} ({schedule.time_zone})"


def _format_schedule(schedule: ScheduleBody) -> NameValueList:
    facts: list[tuple[str, Cell]] = [
        ("schedule", f"{schedule.schedule}: {_describe_schedule(schedule)}")
    ]
    if successor := unset_to_none(schedule.replaced_by):
        return NameValueList([*facts, ("replaced by", f"{successor}, and not started since")])
    text, style = format_job_state(schedule)
    return NameValueList(
        [
            *facts,
            ("state", StyledText(f"{text} (due {format_timestamp(schedule.due_at)} UTC)", style)),
            ("grace", format_duration(schedule.grace)),
            ("next due", f"{format_timestamp(schedule.next_due_at)} UTC"),
            ("started by", schedule.started_by),
        ]
    )


def _format_run_row(run: JobRunBody) -> Sequence[Cell]:
    took_s = unset_to_none(run.duration)
    return (
        run.label,
        StyledText(format_outcome(run), _OUTCOME_STYLES.get(run.outcome, "bad")),
        "" if run.outcome in {"running", "missed"} else format_timestamp(run.at),
        "" if took_s is None else format_duration(took_s),
        unset_to_none(run.owner) or "",
    )


def _suggest_remedies(body: JobBody) -> Iterator[str]:
    """Yield suggested commands to repeat failed or missed runs, or to retire a schedule."""
    live = [schedule for schedule in body.schedules if not schedule.replaced_by]
    repeats = [
        _build_rerun_options(body, schedule)
        for schedule in live
        if schedule.state in {"missed", "failed"}
    ]
    if body.state == "failed" and not repeats:
        failed = (
            run for run in body.runs if run.outcome in {"failed", "lost"} and not run.schedule
        )
        repeats = [[f"--once-for={run.label}"] for run in islice(failed, 1)]
    if body.overrun:
        lock_show = shell_join("gorilla", "lock", "show", body.resource)
        yield f"A run is still going after the next due time. See its holder: {lock_show}"
    if repeats:
        yield (
            "To make up for the run, add these options to the job's own line. The cluster knows "
            "neither its command nor its other locks."
        )
    for options in repeats:
        yield shell_join("gorilla", "run", body.resource, *options, "--", "COMMAND")
    for missed in (schedule for schedule in live if schedule.state == "missed"):
        only = ["--schedule", missed.schedule] if len(live) > 1 else []
        retiring = shell_join("gorilla", "job", "retire", body.resource, *only, "--reason", "WHY")
        yield f"If it is no longer meant to run: {retiring}"


def _build_rerun_options(body: JobBody, schedule: ScheduleBody) -> list[str]:
    # If several due times were missed, only a run for the latest due time puts the job back on
    # schedule.
    missed = (run for run in body.runs if run.outcome == "missed")
    due_at = max(
        [schedule.due_at, *(run.at for run in missed if run.schedule == schedule.schedule)]
    )
    options = ["--schedule", schedule.schedule, "--time-zone", schedule.time_zone]
    if schedule.grace != HOUR_S:
        options += ["--grace", format_exact_duration(schedule.grace)]
    return [*options, "--started-at", f"{due_at}Z"]
