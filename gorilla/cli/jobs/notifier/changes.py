"""Collects the facts of one change for a message. A node's finding explains the change."""

from collections.abc import Sequence
from datetime import UTC, datetime, tzinfo
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.messages import Change, Outage
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.cli.jobs.views import name_machine
from gorilla.cli.lock.views import describe_job_problem, format_outcome, unset_to_none
from gorilla.cli.terminal.tables import join_nonempty
from gorilla.text.quantities import format_duration
from gorilla.wire.job_changes import JobChangeBody
from gorilla.wire.jobs import JobBody, JobFindingBody, JobRunBody, ScheduleBody


class KindWords(NamedTuple):
    after_name: str
    """What follows a job's name if the node has no finding."""
    after_number: str
    """What follows a number of jobs."""


_KIND_WORDS: Final = {
    "failed": KindWords("failed", "failed"),
    "missed": KindWords("missed a run", "missed"),
    "overrun": KindWords("is taking too long", "overrun"),
    "offSchedule": KindWords("is started off schedule", "off schedule"),
    "futureRun": KindWords("ran before its due time", "too early"),
    "lostStandby": KindWords("has lost a standby", "lost a standby"),
    "sharedByUsers": KindWords("is shared by several users", "shared by several users"),
    "scheduleEnded": KindWords("has an ended schedule", "ended a schedule"),
    "skipped": KindWords("skipped a run, and is well again", "skipped a run"),
    "repaired": KindWords("failed, and is well again", "repaired"),
    "recovered": KindWords("has recovered", "recovered"),
}

MOVE_WORDS: Final = {"schedulesDiffer": "with schedules that differ", "moved": "moved"}
"""The causes that concern a job's move from one schedule to another, each with the words that
follow a number of jobs. The words of their kinds would mislead."""

_MISS_KINDS: Final = {"missed", "skipped"}
_MACHINE_KINDS: Final = {"lostStandby", "recovered"}


class ExplainedChange(NamedTuple):
    """A job as the node sent it, the finding about it, and the facts for the message's JSON."""

    job: JobBody
    finding: JobFindingBody
    facts: Change

    @property
    def names_one_of_several_schedules(self) -> bool:
        return self.facts.schedule is not None and len(self.job.schedules) > 1

    @property
    def is_about_machines(self) -> bool:
        """Whether the change says that certain machines are missing, or are back."""
        return self.facts.kind in _MACHINE_KINDS and bool(self.finding.machines)


def find_kind_words(kind: str) -> KindWords:
    return _KIND_WORDS.get(kind, KindWords(f"has changed ({kind})", kind))


def explain_change(body: JobChangeBody, scope: Scope, outages: Sequence[Outage]) -> ExplainedChange:
    """Return a change's facts, with times in the job's zone and any outage behind a miss."""
    job, expression = body.job, _find_expression(body)
    schedule = _find_schedule(job, expression)
    finding = body.finding or _guess_finding(body, schedule)
    zone = _load_zone(schedule)
    facts = Change(
        job=job.resource,
        description=unset_to_none(job.description),
        kind=body.kind,
        cause=finding.cause or None,
        schedule=expression,
        due_at=_find_due_time(body, schedule, zone),
        why=finding.why.strip() or None,
        remedy=unset_to_none(finding.remedy),
        command=unset_to_none(finding.command),
        url=scope.link_job(job.resource),
    )
    if run := body.run:
        facts = replace(facts, machine=name_machine(run) or None, failure=run.failure or None)
    if success := job.last_success:
        facts = replace(facts, last_success_at=_to_time(success.at_ms, zone))
    if body.kind in _MISS_KINDS:
        facts = _mention_outage(facts, outages)
    return ExplainedChange(job, finding, facts)


def format_time(moment: datetime) -> str:
    return f"{moment:%a} {moment.day} {moment:%b %H:%M %Z}"


def _find_expression(body: JobChangeBody) -> str | None:
    """Return the cron expression that the change's finding names, or else its run."""
    if body.finding and body.finding.schedule:
        return body.finding.schedule
    if body.run:
        return unset_to_none(body.run.schedule)
    return None


def _find_schedule(job: JobBody, expression: str | None) -> ScheduleBody | None:
    """Return the schedule with this expression, or else the job's worst."""
    for schedule in job.schedules:
        if schedule.schedule == expression:
            return schedule
    return next(iter(job.schedules), None)


def _find_due_time(
    body: JobChangeBody, schedule: ScheduleBody | None, zone: tzinfo
) -> datetime | None:
    if body.run:
        return _to_time(body.run.due_at_ms, zone)
    if schedule is not None:
        return _to_time(schedule.due_at_ms, zone)
    return None


def _load_zone(schedule: ScheduleBody | None) -> tzinfo:
    if schedule is None:
        return UTC
    try:
        return ZoneInfo(schedule.time_zone)
    except (KeyError, ValueError, OSError):  # this machine may know fewer zones than the node
        return UTC


def _to_time(at_ms: int | msgspec.UnsetType, zone: tzinfo) -> datetime | None:
    if not at_ms:
        return None
    return datetime.fromtimestamp(at_ms // 1_000, zone)


# Outages


def _mention_outage(miss: Change, outages: Sequence[Outage]) -> Change:
    """Add the first outage that covers the missed due time, if there is one."""
    if miss.due_at is None:
        return miss
    for outage in outages:
        if outage.covers(miss.due_at.timestamp() * 1_000):
            sentence = _describe_outage(outage, miss.due_at.tzinfo)
            why = join_nonempty([miss.why, sentence], " ")
            return replace(miss, why=why, remedy=_adapt_remedy_to_outage(miss))
    return miss


def _describe_outage(outage: Outage, zone: tzinfo | None) -> str:
    began = format_time(datetime.fromtimestamp(outage.from_ms // 1_000, zone))
    ended = format_time(datetime.fromtimestamp(outage.until_ms // 1_000, zone))
    period = f"at {began}" if began == ended else f"from {began} to {ended}"
    return f"There was an outage: {outage.machine} could not reach the cluster {period}."


def _adapt_remedy_to_outage(miss: Change) -> str | None:
    """Make the remedy's first step, the check of the scheduler, conditional."""
    if not miss.remedy or miss.cause != "notStarted":
        return miss.remedy
    condition = "The outage may explain the miss. If the next run is missed too"
    return f"{condition}, {miss.remedy[0].lower()}{miss.remedy[1:]}"


# Nodes of 0.5.0 send no findings, so the following explanations know no causes.


def _guess_finding(body: JobChangeBody, schedule: ScheduleBody | None) -> JobFindingBody:
    why = _guess_why(body, schedule)
    sentence = f"{why[0].upper()}{why[1:]}." if why else ""
    title = find_kind_words(body.kind).after_name
    return JobFindingBody(kind=body.kind, cause="", title=title, why=sentence)


def _guess_why(body: JobChangeBody, schedule: ScheduleBody | None) -> str:
    if body.kind in _MISS_KINDS:
        starter = f"; last started by {schedule.started_by}" if schedule else ""
        return f"no run began in time{starter}"
    if body.run and (why := _describe_run(body.kind, body.run)):
        return why
    lost_standby = body.job.lost_standby or ""
    if body.kind in _MACHINE_KINDS:
        # The job's body can be newer than the change; a new problem gets its own message.
        return lost_standby
    return join_nonempty([describe_job_problem(body.job), lost_standby], "; ")


def _describe_run(kind: str, run: JobRunBody) -> str:
    """Return how a run has caused a change of this kind; empty if the run does not show that."""
    if kind in {"failed", "repaired"}:
        guess = ", as after a crash or a network outage" if run.outcome == "lost" else ""
        return f"the run {format_outcome(run)}{guess}"
    if kind == "overrun" and run.duration:
        verb = "has been going for" if run.outcome == "running" else "took"
        return f"the run {verb} {format_duration(run.duration)}, past the next due time"
    return ""
