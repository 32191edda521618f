"""The words of a notifier's messages about jobs. A node's finding explains each change."""

from collections.abc import Sequence
from datetime import UTC, datetime, tzinfo
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

import msgspec

from gorilla.cli.jobs.notifier.messages import Change, Entry, Message, Outage
from gorilla.cli.jobs.notifier.scope import Scope, name_scope
from gorilla.cli.jobs.views import name_machine
from gorilla.cli.lock.views import describe_job_problem, format_outcome, unset_to_none
from gorilla.text.quantities import format_count, format_duration
from gorilla.text.shell import format_command
from gorilla.wire.job_changes import JobChangeBody, JobChangesBody
from gorilla.wire.jobs import JobBody, JobFindingBody, ScheduleBody

_KIND_WORDS: Final = {
    "failed": ("failed", "failed"),
    "missed": ("missed a run", "missed"),
    "overrun": ("is taking too long", "overrun"),
    "offSchedule": ("is started off schedule", "off schedule"),
    "futureRun": ("ran before its due time", "too early"),
    "lostStandby": ("has lost a standby", "lost a standby"),
    "sharedByUsers": ("is shared by several users", "shared by several users"),
    "scheduleEnded": ("has an ended schedule", "ended a schedule"),
    "skipped": ("skipped a run, and is well again", "skipped a run"),
    "repaired": ("failed, and is well again", "repaired"),
    "recovered": ("has recovered", "recovered"),
}
"""What follows a job's name if the node has no finding, and what follows a number of jobs."""

_CAUSE_WORDS: Final = {"schedulesDiffer": "with schedules that differ", "moved": "moved"}
"""What follows a number of jobs if the words of their kind would mislead."""

_KINDS_WITHOUT_DUE_TIME: Final = {"recovered", "lostStandby", "sharedByUsers", "scheduleEnded"}
_MISS_KINDS: Final = {"missed", "skipped"}
_NAMED_JOBS_MAX: Final = 8
_REASONS_MAX: Final = 4


class _Item(NamedTuple):
    """A change as the node sent it, with its finding, and as the message's JSON has it."""

    job: JobBody
    finding: JobFindingBody
    change: Change

    @property
    def name(self) -> str:
        """The job's name; a machine may start one of several schedules, and not the others."""
        is_ambiguous = self.change.schedule and len(self.job.schedules) > 1
        return self.change.job + (
            f" on the schedule {self.change.schedule}" if is_ambiguous else ""
        )

    @property
    def is_about_machines(self) -> bool:
        return bool(self.finding.machines) and self.change.kind in {"lostStandby", "recovered"}


def describe_changes(body: JobChangesBody, scope: Scope, outages: Sequence[Outage] = ()) -> Message:
    items = [_describe_change(change, scope, outages) for change in body.changes]
    entries = [
        _make_machine_entry(group, scope)
        if group[0].is_about_machines
        else _make_job_entry(group[0])
        for group in _group_by_machine(items)
    ]
    counts = {kind: count for kind, count in body.counts.items() if count}
    summary = ", ".join(_summarize_kind(kind, count, items) for kind, count in counts.items())
    is_one_story = len(entries) == len(counts) == 1
    return Message(
        event="changes",
        title=entries[0].headline if is_one_story else f"{name_scope(scope.prefix)}: {summary}",
        topic=name_scope(scope.prefix),
        ok=not body.problems,
        counts=dict(body.counts),
        changes=[item.change for item in items],
        entries=entries,
        url=scope.list_url,
    )


def describe_silent_end(body: JobChangesBody, scope: Scope, problems_before: int | None) -> Message:
    """Say that problems or warnings have ended without a change, which is no recovery."""
    if problems_before:
        title = "no problems any more"
        note = f"Warnings remain for {format_count(body.problems, 'job')}." if body.problems else ""
    else:
        title = "nothing to report" if problems_before is None else "a warning is no longer shown"
        note = (
            "This is no recovery: a warning expires after seven days, and also ends when its "
            "machine, schedule or job is removed. Schedules that differed may still differ.\n"
            "Do: Check that the jobs still have the machines and schedules that you expect, with "
            "gorilla job list and gorilla job show NAME."
        )
    return Message(
        event="changes",
        title=f"{name_scope(scope.prefix)}: {title}",
        topic=name_scope(scope.prefix),
        ok=not body.problems,
        note=note,
        counts=dict(body.counts),
        url=scope.list_url,
    )


def describe_empty_scope(scope: Scope) -> Message:
    return Message(
        event="noJobs",
        title=f"{name_scope(scope.prefix)}: none with a schedule is known yet",
        topic=name_scope(scope.prefix),
        ok=True,
        note="A job is known from its first run on. If one has run, check the notifier's --prefix.",
    )


def make_samples(scope: Scope, note: str, now: datetime) -> list[Message]:
    """Return a sample failure and its end, which closes the incident of a pager."""
    change = Change(
        job=f"{scope.prefix}example",
        kind="failed",
        cause="exitCode",
        due_at=now.replace(second=0, microsecond=0),
        machine="web-1",
        why="The run failed with exit code 1.",
        failure="This is where the job's last error output appears.",
        url=f"{scope.page_url}/#/jobs",
    )
    topic = f"Test of {name_scope(scope.prefix)}"
    failure = Message(
        event="test",
        title=f"Test: {change.job} failed",
        topic=topic,
        ok=False,
        note=note,
        counts={"failed": 1},
        changes=[change],
        entries=[_make_entry(change, "failed")],
        url=change.url,
    )
    title = f"Test: {change.job} has recovered"
    return [failure, Message(event="test", title=title, topic=topic, ok=True, url=change.url)]


def _words(kind: str) -> tuple[str, str]:
    return _KIND_WORDS.get(kind, (f"has changed ({kind})", kind))


def _summarize_kind(kind: str, count: int, items: Sequence[_Item]) -> str:
    """Return a text like ``2 failed``; the changes that a limit has cut off have no cause."""
    causes = [item.finding.cause for item in items if item.change.kind == kind]
    numbers = {words: causes.count(cause) for cause, words in _CAUSE_WORDS.items()}
    numbers[_words(kind)[1]] = count - sum(numbers.values())
    return ", ".join(f"{number:,} {words}" for words, number in numbers.items() if number)


def _describe_change(body: JobChangeBody, scope: Scope, outages: Sequence[Outage]) -> _Item:
    job, run = body.job, unset_to_none(body.run)
    expression, schedule = _find_schedule(body)
    finding = body.finding or _make_finding(body, schedule)
    zone = _load_zone(schedule.time_zone) if schedule else UTC
    subject = run or schedule
    due_at = _to_time(subject.due_at_ms, zone) if subject else None
    outage = _describe_outage(outages, due_at) if body.kind in _MISS_KINDS else ""
    remedy = _adapt_remedy(finding) if outage else unset_to_none(finding.remedy)
    machine, failure = (name_machine(run), run.failure) if run else ("", "")
    success_at = _to_time(job.last_success.at_ms, zone) if job.last_success else None
    change = Change(
        job=job.resource,
        description=unset_to_none(job.description),
        kind=body.kind,
        cause=finding.cause or None,
        schedule=expression,
        due_at=due_at,
        machine=machine or None,
        why=f"{finding.why} {outage}".strip() or None,
        remedy=remedy,
        command=unset_to_none(finding.command),
        failure=failure or None,
        last_success_at=success_at,
        url=scope.link_job(job.resource),
    )
    return _Item(job, finding, change)


def _find_schedule(body: JobChangeBody) -> tuple[str | None, ScheduleBody | None]:
    """Return the expression that a change names, and that schedule or else the job's worst."""
    expression = (body.finding and body.finding.schedule) or (body.run and body.run.schedule)
    own = [one for one in body.job.schedules if one.schedule == expression]
    return expression or None, next(iter(own or body.job.schedules), None)


def _make_finding(body: JobChangeBody, schedule: ScheduleBody | None) -> JobFindingBody:
    """Stand in for the finding that a node of 0.5.0 lacks; the cause is unknown."""
    why = _explain_change(body, schedule)
    sentence = why and f"{why[0].upper()}{why[1:]}."
    return JobFindingBody(kind=body.kind, cause="", title=_words(body.kind)[0], why=sentence)


def _explain_change(body: JobChangeBody, schedule: ScheduleBody | None) -> str:
    job, run = body.job, unset_to_none(body.run)
    if body.kind in _MISS_KINDS:
        starter = f"; last started by {schedule.started_by}" if schedule else ""
        return f"no run began in time{starter}"
    if run and body.kind in {"failed", "repaired"}:
        guess = ", as after a crash or a network outage" if run.outcome == "lost" else ""
        return f"the run {format_outcome(run)}{guess}"
    if run and run.duration and body.kind == "overrun":
        verb = "has been going for" if run.outcome == "running" else "took"
        return f"the run {verb} {format_duration(run.duration)}, past the next due time"
    if body.kind in {"recovered", "lostStandby"}:
        # The job's body can be newer than the change; a new problem gets its own message.
        return job.lost_standby or ""
    return "; ".join(filter(None, [describe_job_problem(job), job.lost_standby or ""]))


def _describe_outage(outages: Sequence[Outage], due_at: datetime | None) -> str:
    outage = next(
        (one for one in outages if due_at and one.covers(due_at.timestamp() * 1_000)), None
    )
    if outage is None or due_at is None:
        return ""
    times = (
        datetime.fromtimestamp(ms // 1_000, due_at.tzinfo)
        for ms in (outage.from_ms, outage.until_ms)
    )
    began, ended = map(_format_time, times)
    period = f"at {began}" if began == ended else f"from {began} to {ended}"
    return f"There was an outage: {outage.machine} could not reach the cluster {period}."


def _adapt_remedy(finding: JobFindingBody) -> str | None:
    """After an outage, make the remedy's first step, the check of the scheduler, conditional."""
    remedy = unset_to_none(finding.remedy)
    if not remedy or finding.cause != "notStarted":
        return remedy
    condition = "The outage may explain the miss. If the next run is missed too"
    return f"{condition}, {remedy[0].lower()}{remedy[1:]}"


def _group_by_machine(items: Sequence[_Item]) -> list[list[_Item]]:
    """Group the changes that say that the same machines are missing, or are back."""
    groups: dict[object, list[_Item]] = {}
    for item in items:
        key = (
            (item.change.kind, item.finding.machines) if item.is_about_machines else item.change.job
        )
        groups.setdefault(key, []).append(item)
    return list(groups.values())


def _make_machine_entry(group: Sequence[_Item], scope: Scope) -> Entry:
    first = group[0]
    machines = first.finding.machines
    subject, verb = " and ".join(machines), "starts" if len(machines) == 1 else "start"
    jobs = first.name if len(group) == 1 else f"{len(group)} jobs"
    if first.change.kind == "recovered":
        headline, closing, command = f"{subject} {verb} {jobs} again", [], ""
    else:
        headline = f"{subject} no longer {verb} {jobs}"
        closing = _label_lines({"Do": first.change.remedy})
        closing.append(f"Other jobs that {subject} no longer {verb} get no message of their own.")
        command = _suggest_dismissal(group, scope)
    return Entry(
        headline=headline,
        facts=_list_reasons(group),
        closing=closing,
        command=command,
        url=first.change.url if len(group) == 1 else scope.list_url,
        jobs=len(group),
    )


def _suggest_dismissal(group: Sequence[_Item], scope: Scope) -> str:
    if len(group) == 1 or not scope.prefix:
        return group[0].change.command or ""
    machine = group[0].finding.machines[0]
    return format_command(
        "gorilla job dismiss", [machine], "--prefix", scope.prefix, "--reason", "WHY"
    )


def _list_reasons(group: Sequence[_Item]) -> list[str]:
    """Name the jobs of a machine; jobs with the same explanation share a line."""
    if len(group) == 1:
        return _label_lines({"Job": group[0].change.description, "Why": group[0].change.why})
    names_by_why: dict[str, list[str]] = {}
    for item in group:
        names_by_why.setdefault(item.finding.why, []).append(item.name)
    lines = [f"For {_join_jobs(names)}: {why}" for why, names in names_by_why.items()]
    rest = [name for names in list(names_by_why.values())[_REASONS_MAX:] for name in names]
    return lines[:_REASONS_MAX] + _label_lines({"Also": _join_jobs(rest)})


def _join_jobs(names: Sequence[str]) -> str:
    more = len(names) - _NAMED_JOBS_MAX
    return ", ".join(names[:_NAMED_JOBS_MAX]) + (f" and {more} more" if more > 0 else "")


def _make_job_entry(item: _Item) -> Entry:
    job, change = item.job, item.change
    is_about_all_schedules = change.cause in _CAUSE_WORDS
    if len(job.schedules) <= 1 or change.schedule is None or is_about_all_schedules:
        return _make_entry(change, item.finding.title)
    token = job.last_success and job.last_success.fencing_token
    succeeded = next((run.schedule for run in job.runs if run.fencing_token == token), None)
    is_other = succeeded and succeeded != change.schedule
    remark = f", for the schedule {succeeded}" if is_other else ""
    return _make_entry(change, item.finding.title, change.schedule, remark)


def _make_entry(change: Change, title: str, schedule: str = "", success_remark: str = "") -> Entry:
    due = None if change.kind in _KINDS_WITHOUT_DUE_TIME else change.due_at
    success = change.last_success_at
    facts = {
        "Job": change.description,
        "Schedule": schedule,
        "Due": _format_time(due) if due else None,
        "Machine": change.machine,
        "Why": change.why,
    }
    closing = {
        "Last success": _format_time(success) + success_remark if success else "none is known",
        "Do": change.remedy,
    }
    return Entry(
        headline=f"{change.job} {title}",
        facts=_label_lines(facts),
        output=change.failure or "",
        closing=_label_lines(closing),
        command=change.command or "",
        url=change.url,
    )


def _label_lines(values: dict[str, str | None]) -> list[str]:
    return [f"{label}: {value}" for label, value in values.items() if value]


def _load_zone(name: str) -> tzinfo:
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):  # this machine may know fewer zones than the node
        return UTC


def _to_time(at_ms: int | msgspec.UnsetType, zone: tzinfo) -> datetime | None:
    return datetime.fromtimestamp(at_ms // 1_000, zone) if at_ms else None


def _format_time(moment: datetime) -> str:
    return f"{moment:%a} {moment.day} {moment:%b %H:%M %Z}"
