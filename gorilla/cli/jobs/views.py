"""Formats jobs for ``gorilla job list`` and ``show``. No I/O."""

from collections.abc import Iterator, Sequence
from typing import Final

from gorilla.cli.lock.views import (
    describe_job_finding,
    describe_job_pause,
    describe_job_problem,
    format_job_state,
    format_label,
    format_outcome,
    format_run,
    split_failure_lines,
    unset_to_none,
)
from gorilla.cli.terminal.tables import (
    Cell,
    Column,
    NameValueList,
    StyledText,
    Table,
    View,
    join_nonempty,
)
from gorilla.cli.terminal.times import format_timestamp, seconds_between
from gorilla.text.quantities import format_duration
from gorilla.text.shell import format_command
from gorilla.values.owners import guess_machine
from gorilla.wire.jobs import (
    EndedScheduleBody,
    JobBody,
    JobRunBody,
    ScheduleBody,
    ScheduleMachineBody,
)

WARNING_KINDS: Final = frozenset({"lostStandby", "sharedByUsers"})

_OUTCOME_STYLES: Final = {"succeeded": "good", "running": "", "unknown": "warn"}
_MACHINE_STATES: Final = {"starting": "", "registered": "registered, no start yet"}
_EXPLAINED_JOBS_MAX: Final = 10

JOB_COLUMNS: Final = (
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
    Column("MACHINE", flexible=True),
)


def format_job(body: JobBody) -> list[View]:
    """Return a job's state, schedules, runs and failure texts."""
    facts: list[tuple[str, Cell]] = [
        ("job", body.resource),
        ("description", body.description or None),
        ("state", format_job_state(body)),
        *_format_findings(body),
        ("paused", describe_job_pause(body) or None),
        ("last success", format_run(body.last_success or None, body) or "none is remembered"),
        ("waiting", body.waiting or None),
        ("schedule", None if body.schedules else "none, so a run that is missing is not reported"),
        *(("ended", _describe_ending(ended)) for ended in body.ended_schedules or ()),
    ]
    views: list[View] = [NameValueList(facts)]
    views += [_format_schedule(body, schedule) for schedule in body.schedules]
    if body.runs:
        views.append(Table(_RUN_COLUMNS, [_format_run_row(body, run) for run in body.runs]))
    return [*views, *_format_failures(body)]


def _format_findings(body: JobBody) -> Iterator[tuple[str, Cell]]:
    if not body.findings:  # nodes of 0.5.0 send none
        yield "problem", describe_job_problem(body) or None
        yield "warning", StyledText(body.lost_standby, "warn") if body.lost_standby else None
    for finding in body.findings or ():
        text = f"The job {describe_job_finding(finding)}"
        if body.problem and finding.kind not in WARNING_KINDS:
            yield "problem", text
        else:
            yield "warning", StyledText(text, "warn")


def summarize_findings(jobs: Sequence[JobBody]) -> Iterator[str]:
    """Yield what has happened to the first few of the listed jobs, and where the remedies are."""
    explained = [(job.resource, job.findings) for job in jobs if job.findings]
    for name, findings in explained[:_EXPLAINED_JOBS_MAX]:
        yield from (f"{name} {describe_job_finding(finding)}" for finding in findings)
    if explained:
        show = format_command("gorilla job show", [explained[0][0]])
        yield f"For a job's details, and what to do: {show}"


def format_job_row(as_of: str, body: JobBody) -> Sequence[Cell]:
    return (
        format_job_state(body),
        f"{body.resource} ({body.description})" if body.description else body.resource,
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


def _format_schedule(body: JobBody, schedule: ScheduleBody) -> NameValueList:
    facts: list[tuple[str, Cell]] = [
        ("schedule", f"{schedule.schedule}: {_describe_schedule(schedule)}")
    ]
    if successor := unset_to_none(schedule.replaced_by):
        return NameValueList([*facts, ("replaced by", f"{successor}, and not started since")])
    text, style = format_job_state(body, schedule)
    return NameValueList(
        [
            *facts,
            ("state", StyledText(f"{text} (due {format_timestamp(schedule.due_at)} UTC)", style)),
            ("grace", format_duration(schedule.grace)),
            ("attempts", f"{schedule.attempts} for each due time" if schedule.attempts else None),
            ("next due", f"{format_timestamp(schedule.next_due_at)} UTC"),
            ("machines", "; ".join(map(describe_machine, schedule.machines or ())) or None),
            ("last start", _describe_last_start(schedule)),
        ]
    )


def _describe_ending(ended: EndedScheduleBody) -> str:
    text = f"{ended.schedule}, at {format_timestamp(ended.at)} UTC, by {ended.by}"
    return join_nonempty([text, ended.reason or ""], ": ")


def _describe_last_start(schedule: ScheduleBody) -> str | None:
    """Name the owner of the latest start, which is often a standby that had nothing to do."""
    is_only_registered = {machine.state for machine in schedule.machines or ()} == {"registered"}
    if is_only_registered:
        return None
    return f"by {schedule.started_by}, whether it ran or was skipped"


def describe_machine(machine: ScheduleMachineBody) -> str:
    """Return a text like ``web-2 (crontab of root): missing``."""
    users = " and ".join(machine.users)
    source = join_nonempty(["crontab" if machine.crontab else "", users], " of ")
    name = f"{machine.name} ({source})" if source else machine.name
    return join_nonempty([name, _MACHINE_STATES.get(machine.state, machine.state)], ": ")


def name_machine(run: JobRunBody) -> str:
    """Return a run's machine, which nodes of 0.5.0 don't state; empty for a missed run."""
    return run.machine or guess_machine(run.owner or "")


def _format_run_row(job: JobBody, run: JobRunBody) -> Sequence[Cell]:
    took_s = unset_to_none(run.duration)
    return (
        format_label(run.label, job),
        StyledText(format_outcome(run), _OUTCOME_STYLES.get(run.outcome, "bad")),
        "" if run.outcome in {"running", "missed"} else format_timestamp(run.at),
        "" if took_s is None else format_duration(took_s),
        name_machine(run),
    )


def _format_failures(job: JobBody) -> Iterator[NameValueList]:
    """Yield each distinct failure text, with the runs that reported it."""
    for text in dict.fromkeys(run.failure for run in job.runs if run.failure):
        titles = [
            ("failure", f"{format_label(run.label, job)}, on {name_machine(run)}")
            for run in job.runs
            if run.failure == text
        ]
        # The margin keeps a job's output apart from the commands that are suggested below.
        yield NameValueList([*titles, *(("", f"| {line}") for line in split_failure_lines(text))])
