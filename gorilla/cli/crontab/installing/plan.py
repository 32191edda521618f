"""What an installation is going to do, and the words that show it before the user agrees."""

import difflib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from gorilla.cli.crontab.checking.notifiers import check_notifier_output
from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.installing.departures import Departure, Starter
from gorilla.cli.crontab.installing.draft import Draft, list_job_names
from gorilla.cli.crontab.installing.notifier import NotifierOptions
from gorilla.cli.crontab.installing.review import describe_finding
from gorilla.cli.crontab.installing.sharing import (
    describe_starters,
    describe_twins,
    list_joining_jobs,
)
from gorilla.cli.crontab.reading.invocations import is_notifier
from gorilla.cli.crontab.reading.lines import Cron, Crontab
from gorilla.cli.invocation import CliState
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_join
from gorilla.text.unicode import escape_invisible


class Plan(NamedTuple):
    """An installation that has passed its check.

    Attributes:
        before: The installed crontab, without a proof's line.
        other_schedules: What to say about the schedules that the draft lacks, and that stay.
        prefix: The beginning of each new job's name.
        lost: The installed jobs and variables that the draft lacks.
        url_file: The file that gets a new URL, if any.

    """

    before: Crontab
    draft: Draft
    report: CheckReport
    starters: Sequence[Starter]
    departures: Sequence[Departure]
    other_schedules: Sequence[str]
    prefix: str
    lost: Sequence[str]
    url_file: Path | None

    @property
    def changes_crontab(self) -> bool:
        return self.draft.crontab.lines != self.before.lines or bool(self.before.flaws)

    @property
    def needs_consent(self) -> bool:
        return bool(self.changes_crontab or self.departures or self.url_file)


def show_plan(cli: CliState, plan: Plan, notifier: NotifierOptions, cron: Cron) -> None:
    out = cli.out
    show_difference(plan.before, plan.draft.crontab, out)
    descriptions = (
        *_describe_lines(plan),
        *_describe_consequences(plan),
        *_describe_sharing(plan),
        *map(describe_departure, plan.departures),
        *plan.other_schedules,
    )
    for text in descriptions:
        out.say(text)
    if plan.url_file:
        out.say(f"The webhook's URL will be stored in {plan.url_file}, which only you can read.")
    warnings = (
        *(f"the installed crontab loses this line: {text.expandtabs(1)}" for text in plan.lost),
        *_warn_of_unchecked_jobs(plan.report),
        *_warn_of_rollout(plan),
        *_warn_of_clusters(cli, plan),
        *_warn_of_silence(plan, cron),
        *_warn_of_notifier(plan, notifier),
    )
    for text in warnings:
        out.warn(text)


def show_difference(old: Crontab, new: Crontab, out: Output) -> None:
    if out.form != "table":
        return
    for text in difflib.unified_diff(old.lines, new.lines, "installed", "new", n=0, lineterm=""):
        out.write(escape_invisible(text.expandtabs(1)) + "\n")
    out.flush()


def _describe_lines(plan: Plan) -> Iterator[str]:
    draft = plan.draft
    for doubt in draft.settled:
        yield f"line {doubt.line} is rewritten, because otherwise {doubt.text}."
    for note in draft.notes:
        state = " runs on every machine" if note.kind is FindingKind.UNCONVERTED else ""
        yield f"line {note.line}{state}: {note.text}."
    explained = {note.line for note in draft.notes if note.kind is FindingKind.UNCONVERTED}
    for finding in plan.report.findings:
        if draft.source_numbers.get(finding.line) not in explained and _is_news(plan, finding):
            is_edit = finding.kind is FindingKind.OTHER_SCHEDULE
            note_on_edit = Finding(finding.line, "note", finding.text)
            yield describe_finding(draft, note_on_edit if is_edit else finding)


def _is_news(plan: Plan, finding: Finding) -> bool:
    """Return whether the plan's departures leave a finding worth reading."""
    if finding.kind is FindingKind.ABSENT_JOB:
        return not all(one.can_leave for one in plan.starters)
    if finding.kind is FindingKind.OTHER_SCHEDULE:
        names = {job.name for job in plan.report.jobs if job.line.number == finding.line}
        return not any(one.name in names for one in plan.departures)
    # The draft has these too, with the numbers that the lines have in the user's own crontab.
    return finding.grade != "doubt" and finding.kind is not FindingKind.CURL


def _describe_consequences(plan: Plan) -> Iterator[str]:
    names = list_job_names(plan.draft.crontab) - list_job_names(plan.before)
    jobs = [job for job in plan.report.jobs if job.name in names]
    if not jobs:
        return
    clusters = " and ".join(sorted({repr(one.cluster.name) for one in plan.starters}))
    yield f"{format_count(len(jobs), 'job')} will run through the cluster {clusters}:"
    yield "- Each run happens on one machine, and not always on the same one."
    yield "- If a machine is down at the start, another one runs the job."
    attempts = [job.invocation.options.get("--attempts") for job in jobs]
    if any(word and word.text == "1" for word in attempts):
        yield "- A run that fails or dies is reported, not repeated; --attempts 2 allows a retry."
    if None in attempts:
        yield "- Without --attempts, as on a line with a guard, other machines repeat a failed run."
    yield "- A failed run's last error output leaves the machine, unless it has --no-failure-text."
    yield "- A hung run blocks the later ones, unless its line has --max-runtime."
    yield "- A long outage of the cluster stops the jobs."
    yield "Other machines run their unconverted lines too, until you repeat this command there."


def _describe_sharing(plan: Plan) -> Iterator[str]:
    installed_names = list_job_names(plan.before)
    ending = {departure.name for departure in plan.departures if not departure.others}
    joining = []
    for connection in plan.report.connections:
        jobs = list_joining_jobs(connection, installed_names)
        yield from describe_starters(connection, jobs)
        joining += jobs
    known = {job.resource: job for starter in plan.starters for job in starter.known}
    others = [known[name] for name in sorted(known.keys() - plan.report.names - ending)]
    yield from describe_twins(joining, others, plan.prefix)


def describe_departure(departure: Departure) -> str:
    _, name, schedule, others = departure
    outcome = f"It remains on {', '.join(others)}." if others else "It then ends."
    return f"This machine will leave the schedule {schedule!r} of {name}. {outcome}"


def _list_unchecked_jobs(report: CheckReport) -> set[int]:
    """Return the lines that seem to have a job, whose options or settings are unknown."""
    findings = (one for one in report.findings if one.kind is FindingKind.LINE)
    unchecked = {one.line for one in findings if one.grade == "unchecked"}
    return unchecked - {job.line.number for job in report.jobs}


def _warn_of_unchecked_jobs(report: CheckReport) -> Iterator[str]:
    if unchecked := _list_unchecked_jobs(report):
        yield (
            f"{format_count(len(unchecked), 'line')} could not be checked. The cluster learns of "
            "such a job only at its first start"
            + ("." if report.jobs else ", and cron can't prove this installation.")
        )


def _warn_of_rollout(plan: Plan) -> Iterator[str]:
    if any(one.others or plan.report.jobs for one in plan.departures):
        yield (
            "a job that is moved, renamed or no longer converted can run twice: once by its old "
            "line, here or on a machine without this edit, and once by its new line. Change all "
            "machines between the same two runs."
        )


def _warn_of_clusters(cli: CliState, plan: Plan) -> Iterator[str]:
    if versions := [one.cluster.cluster_version for one in plan.starters if not one.can_leave]:
        yield (
            f"the cluster has version {min(versions)}, so it can't be told which schedules this "
            "machine starts, or no longer starts. After a job was moved or removed on all "
            "machines, an operator must end its old schedule with gorilla job retire."
        )
    of_cron = {url for job in plan.report.jobs for url in job.settings.endpoints}
    if of_cron and of_cron.isdisjoint(cli.settings.endpoints) and not cli.has_default_endpoint:
        yield (
            f"under cron, the jobs use {min(of_cron)}, but your own commands use "
            f"{cli.settings.endpoints[0]}. Cron has none of your variables."
        )


def _warn_of_silence(plan: Plan, cron: Cron) -> Iterator[str]:
    report = plan.report
    notifiers = {line.number for line in plan.draft.crontab.jobs if is_notifier(line)}
    unheard = {
        one.line.number
        for one in report.notifiers
        if any(grade != "unchecked" for grade, _ in check_notifier_output(one, cron))
    }
    if notifiers <= unheard and (report.jobs or _list_unchecked_jobs(report)):
        remedy = (
            "This crontab's notifier needs another destination."
            if notifiers
            else "Add --webhook-file FILE, --notify-command LINE or --notify-mail."
        )
        yield (
            "nobody will be told when a job fails or doesn't run, unless another machine has a "
            f"notifier. {remedy}"
        )


def _warn_of_notifier(plan: Plan, options: NotifierOptions) -> Iterator[str]:
    report, lines = plan.report, list(filter(is_notifier, plan.draft.crontab.jobs))
    is_added = any(line.number not in plan.draft.source_numbers for line in lines)
    if lines and options.destinations and not (is_added or _has_destination(report, options)):
        yield (
            "the crontab's own notifier is kept, and your options for one are not used. Edit or "
            f"remove its line: {lines[0].command}"
        )
    prefixes = tuple(one.prefix for one in report.notifiers)
    if prefixes and (outside := [x.name for x in report.jobs if not x.name.startswith(prefixes)]):
        yield f"no notifier of this crontab covers {shell_join(*sorted(set(outside)))}."


def _has_destination(report: CheckReport, options: NotifierOptions) -> bool:
    return any(
        one.prints_messages == options.notify_mail
        and set(options.list_words()) <= {word.text for word in one.invocation.arguments}
        for one in report.notifiers
    )
