"""``gorilla job list`` and ``show``: whether jobs ran, and what to do if they did not."""

import heapq
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Final

import click
from msgspec import UNSET

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState
from gorilla.cli.jobs.remedies import suggest_remedies
from gorilla.cli.jobs.selection import (
    PREFIXES_OPTION,
    JobCommand,
    complete_job_names,
)
from gorilla.cli.jobs.views import JOB_COLUMNS, format_job, format_job_row, summarize_findings
from gorilla.cli.lock.views import (
    describe_job_problem,
    format_job_counts,
)
from gorilla.cli.options import (
    LeafCommand,
    flag,
    limit_option,
    selector_option,
)
from gorilla.cli.terminal.tables import Cell
from gorilla.client.errors import GorillaError
from gorilla.values.prefixes import drop_covered_prefixes
from gorilla.wire.jobs import JobBody, JobCountsBody, JobListBody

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


class _Listing:
    """The jobs below several prefixes; all pages but the first are fetched when they are needed.

    Attributes:
        scope: The prefixes that no other one covers, so that each job counts once.

    """

    def __init__(self, request_page: Callable[..., JobListBody], prefixes: Sequence[str]) -> None:
        self._request_page = request_page
        self.first_pages = {prefix: request_page(prefix or None) for prefix in prefixes or ("",)}
        self.scope = drop_covered_prefixes(self.first_pages)
        self.counts = _sum_counts([self.first_pages[prefix].counts for prefix in self.scope])

    def iterate_jobs(self) -> Iterator[JobBody]:
        """Yield the jobs of all prefixes, the worst first."""
        yield from heapq.merge(*map(self._iterate_prefix, self.scope), key=_job_sort_key)

    def _iterate_prefix(self, prefix: str) -> Iterator[JobBody]:
        page = self.first_pages[prefix]
        yield from page.jobs
        while page.cursor is not None:
            page = self._request_page(prefix or None, cursor=page.cursor)
            yield from page.jobs


@click.command(
    "list",
    cls=LeafCommand,
    examples=["gorilla job list", "gorilla job list --prefix cron/ --check --quiet"],
)
@PREFIXES_OPTION
@selector_option(
    "--state STATE",
    f"Only jobs in this state: {', '.join(_JOB_STATE_CHOICES[1:])}. The values problem, paused "
    "and lost-standby select the jobs with that condition, whatever their state.",
    click.Choice([*_JOB_STATE_CHOICES, *_FLAG_FILTERS]),
)
@flag("--check", "Exit with code 1 if a job has a problem.")
@flag(
    "-q, --quiet", "List only jobs with a problem. If no job has a problem, print nothing at all."
)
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
    """List jobs, the worst first, and explain their problems.

    A job has a problem if it is missed (no run began in time), failed, overrun (a run lasted until
    the next due time) or off schedule (it keeps starting far from its due times). It also has a
    problem if a machine with a wrong clock has recorded a run for a time in the future.

    Two conditions are shown, but do not count as problems: a pause, and a lost standby (a machine
    that usually starts the job no longer does). Schedules that differ, because only some machines
    have moved the job to another time, count as a lost standby. The summary does not count a paused
    job as on time. A job whose run hangs is listed as hanging; to select it, use --state missed or
    --state running.

    The summary and --check cover all jobs that match --prefix and that you may see, including those
    that --state or --limit leaves out of the list.

    With --check, the exit code is 0 if no job has a problem, and 1 if at least one job has. It is 4
    if no job with a schedule matches one of the prefixes, so that nothing was checked there. It is
    3, 69 or 77 if the cluster could not report the state of the jobs.
    """
    field = _FLAG_FILTERS.get(state or "")
    state = (None if field else state) or ("problem" if quiet else None)
    size = PAGE_SIZE_MAX if everything or field else min(limit + 1, PAGE_SIZE_MAX)
    client = cli.client()
    if quiet:
        client.omit_notice()
    listing = _Listing(partial(client.jobs.page, state=state, limit=size), prefixes)
    jobs = listing.iterate_jobs()
    if field:
        jobs = filter(attrgetter(field), jobs)
    if quiet:
        jobs = filter(describe_job_problem, jobs)
    if not quiet or _counts_any_problem(listing.counts):
        _show_jobs(cli, listing, jobs, None if everything else limit)
    if listing.counts.missed:
        _warn_of_hold_off(cli)
    return _check_jobs(cli, listing) if check else ExitCode.OK


def _show_jobs(
    cli: CliState, listing: _Listing, jobs: Iterator[JobBody], limit: int | None
) -> None:
    as_of = max(page.as_of for page in listing.first_pages.values())
    flagged: list[JobBody] = []

    def format_row(body: JobBody) -> Sequence[Cell]:
        if body.findings:
            flagged.append(body)
        return format_job_row(as_of, body)

    count = cli.out.show_all(islice(jobs, limit), JOB_COLUMNS, format_row)
    for sentences in summarize_findings(flagged):
        cli.out.say(sentences)
    if next(jobs, None) is not None:
        cli.out.say(f"These are the first {count}; --limit N or --all shows more.")
    cli.out.say(f"{format_job_counts(listing.counts, flagged)}.")


def _check_jobs(cli: CliState, listing: _Listing) -> ExitCode:
    """Return the exit code of ``--check``; fail if a prefix has no job that could be checked."""
    if any(_has_problem(cli, prefix, listing.first_pages[prefix]) for prefix in listing.scope):
        return ExitCode.CONFLICT
    for prefix, page in listing.first_pages.items():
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
    totals = {}
    for field in JobCountsBody.__struct_fields__:
        totals[field] = sum(getattr(page_counts, field) or 0 for page_counts in counts)
    return JobCountsBody(**totals)


def _counts_any_problem(counts: JobCountsBody) -> bool:
    return bool(counts.problems or counts.missed or counts.failed or counts.overrun)


def _has_problem(cli: CliState, prefix: str, page: JobListBody) -> bool:
    """Return whether any job below ``prefix`` has a problem; ``page`` is a page of those jobs."""
    if _counts_any_problem(page.counts):
        return True
    if page.counts.problems is not UNSET:
        return False
    # A node of 0.4.0 takes a run in progress, or a run in the future, for a success.
    for body in cli.client().jobs.list(prefix or None, page=PAGE_SIZE_MAX):
        if cause := _find_unreported_problem(body, page.as_of_ms):
            cli.out.warn(f"{body.resource} is listed as {body.state}, but {cause}.")
            return True
    return False


def _find_unreported_problem(body: JobBody, now_ms: int) -> str:
    ends = (run.outcome for run in body.runs if run.outcome not in {"running", "unknown"})
    if body.state == "running" and next(ends, "succeeded") != "succeeded":
        return "its previous run failed or was missed"
    latest_due_ms = now_ms + _EARLY_START_MS_MAX
    is_early = any(schedule.due_at_ms > latest_due_ms for schedule in body.schedules)
    return "its latest run is due in the future" if is_early else ""


@click.command("show", cls=JobCommand, examples=["gorilla job show cron/backup"])
@click.argument("resource", shell_complete=complete_job_names)
@click.pass_obj
def show(cli: CliState, /, resource: str) -> None:
    """Show a job's schedules, machines, runs and problems, and how to fix each problem."""
    body = cli.client().jobs.show(resource)
    cli.out.show(body, *format_job(body), *suggest_remedies(body))
    if body.state == "missed":
        _warn_of_hold_off(cli)


def _warn_of_hold_off(cli: CliState) -> None:
    """Warn if grants are paused after a restore (the hold-off), which explains missed jobs."""
    with suppress(GorillaError):  # the listing and its exit code matter more
        if hold_off := cli.client().cluster.status().hold_off:
            cli.out.warn(f"no job can start. {hold_off.sentence}")
