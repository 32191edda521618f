"""Makes the paragraphs of a message: one for each job, or one for all jobs of the same machines."""

from collections.abc import Sequence
from typing import Final

from gorilla.cli.jobs.notifier.changes import MOVE_WORDS, ExplainedChange, format_time
from gorilla.cli.jobs.notifier.messages import Change, Entry
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.text.shell import format_command
from gorilla.wire.jobs import JobBody

_KINDS_WITHOUT_DUE_TIME: Final = {"recovered", "lostStandby", "sharedByUsers", "scheduleEnded"}
_NAMED_JOBS_MAX: Final = 8
_REASONS_MAX: Final = 4


def list_entries(changes: Sequence[ExplainedChange], scope: Scope) -> list[Entry]:
    entries = []
    for group in _group_by_machines(changes):
        if group[0].is_about_machines:
            entries.append(_make_machine_entry(group, scope))
        else:
            entries.append(_make_job_entry(group[0]))
    return entries


def _group_by_machines(changes: Sequence[ExplainedChange]) -> list[list[ExplainedChange]]:
    """Group the changes that say that the same machines are missing, or are back."""
    groups: dict[object, list[ExplainedChange]] = {}
    for change in changes:
        key: object = change.facts.job
        if change.is_about_machines:
            key = change.facts.kind, change.finding.machines
        groups.setdefault(key, []).append(change)
    return list(groups.values())


def _label_lines(values: dict[str, str | None]) -> list[str]:
    """Return a line like ``Why: …`` for each value that is known."""
    return [f"{label}: {value}" for label, value in values.items() if value]


# One job


def _make_job_entry(change: ExplainedChange) -> Entry:
    facts, title = change.facts, change.finding.title
    is_about_move = facts.cause in MOVE_WORDS  # then the finding names both schedules
    if is_about_move or not change.names_one_of_several_schedules:
        return make_entry(facts, title)
    remark = _remark_on_last_success(change.job, facts.schedule)
    return make_entry(facts, title, facts.schedule, remark)


def _remark_on_last_success(job: JobBody, expression: str | None) -> str:
    """Say so if the job's last success was for another schedule than ``expression``."""
    succeeded = _find_schedule_of_last_success(job)
    if succeeded in {None, expression}:
        return ""
    return f", for the schedule {succeeded}"


def _find_schedule_of_last_success(job: JobBody) -> str | None:
    if not job.last_success:
        return None
    for run in job.runs:
        if run.fencing_token == job.last_success.fencing_token:
            return run.schedule or None
    return None


def make_entry(
    change: Change, title: str, schedule: str | None = None, success_remark: str = ""
) -> Entry:
    """Return the paragraph about one job; ``title`` follows the job's name."""
    due = None
    if change.due_at is not None and change.kind not in _KINDS_WITHOUT_DUE_TIME:
        due = format_time(change.due_at)
    last_success = "none is known"
    if change.last_success_at is not None:
        last_success = format_time(change.last_success_at) + success_remark
    facts = {
        "Job": change.description,
        "Schedule": schedule,
        "Due": due,
        "Machine": change.machine,
        "Why": change.why,
    }
    return Entry(
        headline=f"{change.job} {title}",
        facts=_label_lines(facts),
        output=change.failure or "",
        closing=_label_lines({"Last success": last_success, "Do": change.remedy}),
        command=change.command or "",
        url=change.url,
    )


# The jobs of the same machines


def _make_machine_entry(group: Sequence[ExplainedChange], scope: Scope) -> Entry:
    """Return the paragraph about machines that are missing from some jobs, or are back."""
    first = group[0]
    machines = " and ".join(first.finding.machines)
    verb = "starts" if len(first.finding.machines) == 1 else "start"
    if len(group) == 1:
        jobs, url = _name_job(first), first.facts.url
        reasons = _label_lines({"Job": first.facts.description, "Why": first.facts.why})
    else:
        jobs, url = f"{len(group)} jobs", scope.list_url
        reasons = _list_reasons(group)

    if first.facts.kind == "recovered":
        headline = f"{machines} {verb} {jobs} again"
        return Entry(headline=headline, facts=reasons, url=url, jobs=len(group))
    silence = f"Other jobs that {machines} no longer {verb} get no message of their own."
    return Entry(
        headline=f"{machines} no longer {verb} {jobs}",
        facts=reasons,
        closing=[*_label_lines({"Do": first.facts.remedy}), silence],
        command=_suggest_dismissal(group, scope),
        url=url,
        jobs=len(group),
    )


def _name_job(change: ExplainedChange) -> str:
    """Return the job's name; a machine may start one of several schedules, and not the others."""
    if change.names_one_of_several_schedules:
        return f"{change.facts.job} on the schedule {change.facts.schedule}"
    return change.facts.job


def _suggest_dismissal(group: Sequence[ExplainedChange], scope: Scope) -> str:
    """Return one command for all jobs if they have a prefix, or else the first job's command."""
    if len(group) == 1 or not scope.prefix:
        return group[0].facts.command or ""
    machine = group[0].finding.machines[0]
    return format_command(
        "gorilla job dismiss", [machine], "--prefix", scope.prefix, "--reason", "WHY"
    )


def _list_reasons(group: Sequence[ExplainedChange]) -> list[str]:
    """Name the jobs of a machine; jobs with the same explanation share a line."""
    names_by_why: dict[str, list[str]] = {}
    for change in group:
        names_by_why.setdefault(change.finding.why, []).append(_name_job(change))
    lines: list[str] = []
    unexplained: list[str] = []
    for why, names in names_by_why.items():
        if len(lines) < _REASONS_MAX:
            lines.append(f"For {_join_jobs(names)}: {why}")
        else:
            unexplained += names
    return lines + _label_lines({"Also": _join_jobs(unexplained)})


def _join_jobs(names: Sequence[str]) -> str:
    text = ", ".join(names[:_NAMED_JOBS_MAX])
    if len(names) > _NAMED_JOBS_MAX:
        text += f" and {len(names) - _NAMED_JOBS_MAX} more"
    return text
