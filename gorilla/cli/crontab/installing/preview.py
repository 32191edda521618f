"""Shows what an installation is going to do, before the user agrees."""

import difflib
from collections.abc import Iterator, Sequence

from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.installing.draft import Draft
from gorilla.cli.crontab.installing.plan import Plan
from gorilla.cli.crontab.installing.prefixes import list_job_names
from gorilla.cli.crontab.installing.sharing import (
    describe_same_lines,
    describe_sharing_machines,
    list_joining_jobs,
)
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_count
from gorilla.text.unicode import escape_invisible
from gorilla.wire.jobs import JobBody


def show_plan(plan: Plan, out: Output) -> None:
    show_difference(plan.before, plan.draft.crontab, out)
    texts = [
        *_describe_conversion(plan.draft),
        *_describe_findings(plan),
        *_describe_consequences(plan),
        *_describe_sharing(plan),
        *(departure.describe() for departure in plan.departures),
        *plan.kept_schedules,
    ]
    for text in texts:
        out.say(text)
    if path := plan.new_url_path:
        out.say(f"The webhook's URL will be stored in {path}, which only you can read.")


def show_difference(old: Crontab, new: Crontab, out: Output) -> None:
    if out.form != "table":
        return
    for text in difflib.unified_diff(old.lines, new.lines, "installed", "new", n=0, lineterm=""):
        out.write(escape_invisible(text.expandtabs(1)) + "\n")
    out.flush()


def _describe_conversion(draft: Draft) -> Iterator[str]:
    for doubt in draft.settled:
        yield f"line {doubt.line} is rewritten, because otherwise {doubt.text}."
    for note in draft.notes:
        if note.kind is FindingKind.UNCONVERTED:
            yield f"line {note.line} runs on every machine: {note.text}."
        else:
            yield f"line {note.line}: {note.text}."


def _describe_findings(plan: Plan) -> Iterator[str]:
    draft = plan.draft
    unconverted = draft.explain_unconverted_lines()
    for finding in plan.report.findings:
        if draft.find_source_number(finding.line) in unconverted:
            continue
        if _is_said_by_conversion(finding) or _is_said_by_departures(plan, finding):
            continue
        if finding.kind is FindingKind.OTHER_SCHEDULE:
            # It is a problem for `crontab check`, but it is expected while an edit is installed.
            yield draft.describe_finding(finding._replace(grade="note"))
        else:
            yield draft.describe_finding(finding)


def _is_said_by_conversion(finding: Finding) -> bool:
    """The conversion applies these rules too, and its results have already been shown."""
    return finding.grade == "doubt" or finding.kind is FindingKind.CURL


def _is_said_by_departures(plan: Plan, finding: Finding) -> bool:
    """Return whether the finding is about a schedule that the search for departures deals with."""
    if finding.kind is FindingKind.ABSENT_JOB:
        return all(starter.can_leave for starter in plan.starters)
    if finding.kind is FindingKind.OTHER_SCHEDULE:
        names = {job.name for job in plan.report.jobs if job.line.number == finding.line}
        return any(departure.name in names for departure in plan.departures)
    return False


def _describe_consequences(plan: Plan) -> Iterator[str]:
    new_names = list_job_names(plan.draft.crontab.jobs) - list_job_names(plan.before.jobs)
    jobs = [job for job in plan.report.jobs if job.name in new_names]
    if not jobs:
        return
    clusters = " and ".join(sorted({repr(starter.cluster.name) for starter in plan.starters}))
    yield f"{format_count(len(jobs), 'job')} will run through the cluster {clusters}:"
    yield "- Each run happens on one machine, and not always on the same one."
    yield "- If a machine is down at the start, another one runs the job."
    yield from _describe_attempts(jobs)
    yield "- A failed run's last error output leaves the machine, unless it has --no-failure-text."
    yield "- A hung run blocks the later ones, unless its line has --max-runtime."
    yield "- A long outage of the cluster stops the jobs."
    yield "Other machines run their unconverted lines too, until you repeat this command there."


def _describe_attempts(jobs: Sequence[CheckedJob]) -> Iterator[str]:
    values = [job.invocation.options.get("--attempts") for job in jobs]
    if any(value and value.text == "1" for value in values):
        yield "- A run that fails or dies is reported, not repeated; --attempts 2 allows a retry."
    if None in values:
        yield "- Without --attempts, as on a line with a guard, other machines repeat a failed run."


def _describe_sharing(plan: Plan) -> Iterator[str]:
    installed_names = list_job_names(plan.before.jobs)
    all_joining = []
    for connection in plan.report.connections:
        joining = list_joining_jobs(connection, installed_names)
        yield from describe_sharing_machines(connection, joining)
        all_joining += joining
    yield from describe_same_lines(all_joining, _list_other_jobs(plan), plan.prefix)


def _list_other_jobs(plan: Plan) -> list[JobBody]:
    """Return the cluster's jobs that the draft lacks, and that don't end with this installation."""
    ending = {departure.name for departure in plan.departures if departure.ends_schedule}
    others = {}
    for starter in plan.starters:
        for job in starter.known_jobs:
            if job.resource not in plan.report.names and job.resource not in ending:
                others[job.resource] = job
    return [others[name] for name in sorted(others)]
