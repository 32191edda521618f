"""``gorilla job``: whether scheduled jobs ran, and how to repeat or retire them."""

import heapq
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

import click
from msgspec import UNSET

from gorilla.cli.bulk import remove_each_with_progress, require_name_or_prefix
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.jobs.notify import notify
from gorilla.cli.jobs.pause import pause, resume
from gorilla.cli.jobs.selection import (
    BY_OPTION,
    PREFIXES_OPTION,
    complete_job_names,
    fetch_job_names,
)
from gorilla.cli.lock.views import (
    describe_job_pause,
    describe_job_problem,
    format_job_counts,
    format_job_state,
    format_outcome,
    format_run,
    split_failure_lines,
    unset_to_none,
)
from gorilla.cli.options import (
    YES_OPTION,
    CommandGroup,
    flag,
    limit_option,
    option,
    selector_option,
)
from gorilla.cli.terminal.tables import Cell, Column, NameValueList, StyledText, Table, View
from gorilla.cli.terminal.times import format_exact_duration, format_timestamp, seconds_between
from gorilla.client import Client
from gorilla.client.errors import GorillaError
from gorilla.text.quantities import format_count, format_duration
from gorilla.text.shell import format_command
from gorilla.values.prefixes import drop_covered_prefixes
from gorilla.wire.jobs import JobBody, JobCountsBody, JobListBody, JobRunBody, ScheduleBody

LIST_LIMIT_DEFAULT: Final = 100
PAGE_SIZE_MAX: Final = 1_000

_EARLY_START_MS_MAX: Final = 60_000
"""How long before its due time a run can take place if all clocks are right."""

_JOB_STATE_CHOICES: Final = (
    "problem",
    "missed",
    "failed",
    "running",
    "pending",
    "ok",
    "unscheduled",
)
_FLAG_FILTERS: Final = {"paused": "paused", "lost-standby": "lost_standby"}
"""The choices of ``--state`` that nodes don't filter by, and the field that each requires."""

_OUTCOME_STYLES: Final = {"succeeded": "good", "running": "", "unknown": "warn"}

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


@job.command(
    "list", examples=["gorilla job list", "gorilla job list --prefix cron/ --check --quiet"]
)
@PREFIXES_OPTION
@selector_option(
    "--state STATE",
    f"Only jobs in this state: {', '.join(_JOB_STATE_CHOICES[1:])}; or problem, paused or "
    "lost-standby for such jobs in any state.",
    click.Choice([*_JOB_STATE_CHOICES, *_FLAG_FILTERS]),
)
@flag("--check", "Exit with code 1 if a job has a problem.")
@flag("-q, --quiet", "List only jobs with a problem; if there is none, print nothing at all.")
@limit_option(LIST_LIMIT_DEFAULT)
@flag("--all", "List all jobs, however many there are.", to="everything")
@click.pass_obj
def list_(
    cli: CliState,
    /,
    prefixes: tuple[str, ...],
    state: str | None,
    limit: int,
    *,
    check: bool,
    quiet: bool,
    everything: bool,
) -> int:
    """List jobs, the worst first.

    A job has a problem if it is missed, failed, too slow (overrun) or off schedule, or if a wrong
    clock has left a future run. A pause or a lost standby is no problem, but a paused job is not on
    time. The summary and --check cover every job below the prefixes that you may see, listed or
    not.

    Exit codes with --check: 0 no job has a problem; 1 at least one has; 4 a prefix has no job with
    a schedule, so nothing was checked there; 3, 69 or 77 the cluster could not report the state.
    """
    field = _FLAG_FILTERS.get(state or "")
    state = (None if field else state) or ("problem" if quiet else None)
    size = PAGE_SIZE_MAX if everything or field else min(limit + 1, PAGE_SIZE_MAX)
    client = cli.client()
    if quiet:
        client.omit_notice()
    request = partial(client.jobs.page, state=state, limit=size)
    first_pages = {prefix: request(prefix or None) for prefix in prefixes or ("",)}
    scope = drop_covered_prefixes(first_pages)

    def iter_jobs(prefix: str) -> Iterator[JobBody]:
        page = first_pages[prefix]
        yield from page.jobs
        while page.cursor is not None:
            page = request(prefix or None, cursor=page.cursor)
            yield from page.jobs

    found = (
        body
        for body in heapq.merge(*map(iter_jobs, scope), key=_job_sort_key)
        if (not field or getattr(body, field)) and (not quiet or describe_job_problem(body))
    )
    counts = _sum_counts([first_pages[prefix].counts for prefix in scope])
    if not quiet or _counts_any_problem(counts):
        listed = islice(found, None if everything else limit)
        as_of = max(page.as_of for page in first_pages.values())
        count = cli.out.show_all(listed, _JOB_COLUMNS, partial(_format_job_row, as_of))
        if next(found, None) is not None:
            cli.out.say(f"These are the first {count}; --limit N or --all shows more.")
        cli.out.say(f"{format_job_counts(counts)}.")
    if counts.missed:
        _warn_of_hold_off(cli)
    if not check:
        return ExitCode.OK
    if any(_has_problem(cli, client, prefix, first_pages[prefix]) for prefix in scope):
        return ExitCode.CONFLICT
    for prefix, page in first_pages.items():
        if not page.counts.scheduled:
            where = f" below {prefix}" if prefix else ""
            raise CommandError(
                f"No job with a schedule was found{where}, so nothing was checked. Check the "
                "prefix and your rights; a job is known from its first start.",
                ExitCode.NOT_FOUND,
            )
    return ExitCode.OK


def _job_sort_key(body: JobBody) -> tuple[bool, int]:
    return not describe_job_problem(body), _JOB_STATE_CHOICES.index(body.state)


def _sum_counts(counts: Collection[JobCountsBody]) -> JobCountsBody:
    fields = JobCountsBody.__struct_fields__
    return JobCountsBody(**{x: sum(getattr(one, x) or 0 for one in counts) for x in fields})


def _counts_any_problem(counts: JobCountsBody) -> bool:
    return bool(counts.problems or counts.missed or counts.failed or counts.overrun)


def _has_problem(cli: CliState, client: Client, prefix: str, page: JobListBody) -> bool:
    """Return whether any job below ``prefix`` has a problem; ``page`` is a page of those jobs."""
    if _counts_any_problem(page.counts):
        return True
    if page.counts.problems is not UNSET:
        return False
    # A node of 0.4.0 takes a run in progress, or a run in the future, for a success.
    for body in client.jobs.list(prefix or None, page=PAGE_SIZE_MAX):
        if cause := _find_unreported_problem(body, page.as_of_ms):
            cli.out.warn(f"{body.resource} is listed as {body.state}, but {cause}.")
            return True
    return False


def _find_unreported_problem(body: JobBody, now_ms: int) -> str:
    ends = (run.outcome for run in body.runs if run.outcome not in {"running", "unknown"})
    if body.state == "running" and next(ends, "succeeded") != "succeeded":
        return "its previous run failed or was missed"
    is_early = any(one.due_at_ms > now_ms + _EARLY_START_MS_MAX for one in body.schedules)
    return "its latest run is due in the future" if is_early else ""


@job.command("show", examples=["gorilla job show cron/backup"])
@click.argument("resource", shell_complete=complete_job_names)
@click.pass_obj
def show(cli: CliState, /, resource: str) -> None:
    """Show a job's schedules and recent runs, why they failed, and how to repeat a run."""
    body = cli.client().jobs.show(resource)
    facts: list[tuple[str, Cell]] = [
        ("job", body.resource),
        ("state", format_job_state(body)),
        ("problem", describe_job_problem(body) or None),
        ("paused", describe_job_pause(body) or None),
        ("warning", StyledText(body.lost_standby, "warn") if body.lost_standby else None),
        ("last success", format_run(unset_to_none(body.last_success)) or "none is remembered"),
        ("waiting", body.waiting or None),
        ("schedule", None if body.schedules else "none, so a run that is missing is not reported"),
    ]
    views: list[View] = [NameValueList(facts), *map(_format_schedule, body.schedules)]
    if body.runs:
        views.append(Table(_RUN_COLUMNS, [*map(_format_run_row, body.runs)]))
    cli.out.show(body, *views, *_format_failures(body.runs), *_suggest_remedies(body))
    if body.state == "missed":
        _warn_of_hold_off(cli)


def _warn_of_hold_off(cli: CliState) -> None:
    """Warn if grants are paused after a restore (the hold-off), which explains missed jobs."""
    with suppress(GorillaError):  # the listing and its exit code matter more
        if hold_off := cli.client().cluster.status().hold_off:
            cli.out.warn(f"no job can start. {hold_off.sentence}")


job.add_command(notify)
job.add_command(pause)
job.add_command(resume)


@job.command(
    "retire",
    examples=[
        "gorilla job retire cron/backup --reason 'moved to the new storage'",
        "gorilla job retire cron/backup --schedule '0 3 * * 0' --reason 'only daily now'",
        "gorilla job retire --prefix orders/2025- --reason 'archived' --yes",
    ],
)
@click.argument("resource", required=False, shell_complete=complete_job_names)
@PREFIXES_OPTION
@selector_option("--schedule CRON", "Retire only this schedule of the job, and keep its runs.")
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
    """Forget a job that is no longer meant to run.

    Its schedules, runs and labels are forgotten; its checkpoint stays. Remove the job from its
    scheduler first: the next start registers it again, and runs even if its due time was done.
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
    scheduled = sum(client.jobs.page(one, limit=1).counts.scheduled for one in scope)
    names = fetch_job_names(cli, scope)
    what = f"{format_count(len(names), 'job')} below {' and '.join(scope)}"
    cli.confirm(f"Retire {what} ({scheduled} with a schedule)?", yes=yes)
    remove_each_with_progress(
        cli.out, names, partial(client.jobs.retire, by=by, reason=reason), "Retired", "job"
    )


def _format_job_row(as_of: str, body: JobBody) -> Sequence[Cell]:
    return (
        format_job_state(body),
        body.resource,
        "; ".join(map(_format_listed_schedule, body.schedules)) or StyledText("none", "dim"),
        _format_last_success(body, as_of),
        f"paused until {format_timestamp(body.paused.until)}"
        if body.paused
        else format_timestamp(
            min(
                (schedule.next_due_at for schedule in body.schedules if not schedule.replaced_by),
                default="",
            )
        ),
    )


def _format_last_success(body: JobBody, as_of: str) -> str:
    if not (success := body.last_success):
        return "none"
    if body.future_run and success.at > as_of:
        return "in the future"
    return f"{format_duration(seconds_between(success.at, as_of))} ago"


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
            ("attempts", f"{schedule.attempts} for each due time" if schedule.attempts else None),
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


def _format_failures(runs: Sequence[JobRunBody]) -> Iterator[NameValueList]:
    """Yield each distinct failure text, with the runs that reported it."""
    for text in dict.fromkeys(run.failure for run in runs if run.failure):
        titles = [("failure", f"{x.label}, on {x.owner}") for x in runs if x.failure == text]
        # The margin keeps a job's output apart from the commands that are suggested below.
        yield NameValueList([*titles, *(("", f"| {line}") for line in split_failure_lines(text))])


def _suggest_remedies(body: JobBody) -> Iterator[str]:
    """Yield what to do about each of the job's problems."""
    name, live = body.resource, [one for one in body.schedules if not one.replaced_by]
    if body.paused:
        resuming = format_command("gorilla job resume", [name])
        yield f"Every start is skipped, also by hand. To end the pause early: {resuming}"
    if body.lost_standby:
        yield "Check the scheduler, the job's line and the token on the machine that is missing."
    if body.running and body.state in {"missed", "failed"}:
        yield f"A run is in progress. The job stays {body.state} until a run succeeds."
    if body.overrun:
        yield "Speed the job up, or run it less often. If it hangs, give it a --max-runtime."
        if any(run.outcome == "running" for run in body.runs):
            yield f"See its holder: {format_command('gorilla lock show', [name])}"
    if body.off_schedule:
        yield (
            "Starts that are far from a due time are skipped or late. Make the job's schedule and "
            "time zone say what its scheduler does. If the extra starts are intended, give them: "
            "--started-at now"
        )
    if body.future_run:
        forget = format_command("gorilla label forget", [name, body.future_run])
        yield f"A clock is or was ahead. Correct it, and then let that due time run: {forget}"
    yield from _suggest_reruns(body, live)
    for missed in (schedule for schedule in live if schedule.state == "missed"):
        only = ["--schedule", missed.schedule] if len(live) > 1 else []
        retiring = format_command("gorilla job retire", [name], *only, "--reason", "WHY")
        yield f"If it is no longer meant to run: {retiring}"


def _suggest_reruns(body: JobBody, live: Sequence[ScheduleBody]) -> Iterator[str]:
    behind = [schedule for schedule in live if schedule.state in {"missed", "failed"}]
    repeats = [_build_rerun_options(body, schedule) for schedule in behind]
    failures = [run for run in body.runs if run.outcome in {"failed", "lost"}]
    if body.state == "failed" and not repeats:
        repeats = [[f"--once-for={run.label}"] for run in failures if not run.schedule][:1]
    for schedule in (one for one in behind if one.attempts and one.state == "failed"):
        for run in islice((one for one in failures if one.schedule == schedule.schedule), 1):
            forget = format_command("gorilla label forget", [body.resource, run.label])
            yield (
                "If the attempts for this due time are used up, give a higher --attempts, or first "
                f"allow new ones as an operator: {forget}"
            )
    if repeats:
        yield (
            "To make up for the run, add these options to the job's own line. The cluster knows "
            "neither its command nor its other locks."
        )
    for options in repeats:
        line = format_command("gorilla run", [body.resource], *options)
        # Only the first -- ends the options; a second one would be taken for the command.
        yield f"{line} COMMAND" if body.resource.startswith("-") else f"{line} -- COMMAND"


def _build_rerun_options(body: JobBody, schedule: ScheduleBody) -> list[str]:
    """Return the options of a rerun; it restates all settings, which it would otherwise reset."""
    # If several due times were missed, only a run for the latest due time puts the job back on
    # schedule.
    missed = (run for run in body.runs if run.outcome == "missed")
    due_at = max(
        [schedule.due_at, *(run.at for run in missed if run.schedule == schedule.schedule)]
    )
    return [
        *("--schedule", schedule.schedule, "--time-zone", schedule.time_zone),
        *("--grace", format_exact_duration(schedule.grace)),
        *(("--attempts", str(schedule.attempts)) if schedule.attempts else ()),
        *("--started-at", f"{due_at}Z"),
    ]
