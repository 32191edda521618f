"""The words of a notifier's messages."""

import re
from datetime import UTC, datetime, tzinfo
from typing import Final
from urllib.parse import quote, urlencode
from zoneinfo import ZoneInfo

from gorilla.cli.jobs.notify_messages import Change, Entry, Message
from gorilla.cli.lock.views import describe_job_problem, format_outcome, unset_to_none
from gorilla.text.quantities import format_duration
from gorilla.wire.job_changes import JobChangeBody, JobChangesBody
from gorilla.wire.jobs import ScheduleBody

_KIND_WORDS: Final = {
    "failed": ("failed", "failed"),
    "missed": ("missed a run", "missed"),
    "overrun": ("is taking too long", "too slow"),
    "offSchedule": ("is started off schedule", "off schedule"),
    "futureRun": ("ran before its due time", "too early"),
    "lostStandby": ("has lost a standby", "lost a standby"),
    "skipped": ("skipped a run, and is well again", "skipped a run"),
    "repaired": ("failed, and is well again", "repaired"),
    "recovered": ("has recovered", "recovered"),
}
"""What follows a job's name, and what follows a number of jobs."""


def describe_changes(
    body: JobChangesBody, prefix: str, page_url: str, *, event: str = "changes", note: str = ""
) -> Message:
    changes = [_describe_change(change, page_url) for change in body.changes]
    if sum(body.counts.values()) == len(changes) == 1:
        title = f"{changes[0].job} {_words(changes[0].kind)[0]}"
    else:
        counts = (f"{count:,} {_words(kind)[1]}" for kind, count in body.counts.items() if count)
        title = f"{name_scope(prefix)}: {', '.join(counts) or 'no problems any more'}"
    return Message(
        event=event,
        title=f"Reminder: {title}" if event == "reminder" else title,
        topic=name_scope(prefix),
        ok=not body.problems,
        note=note,
        counts=dict(body.counts),
        changes=changes,
        entries=[_make_entry(change) for change in changes],
        url=f"{page_url}/#/jobs?{urlencode({'prefix': prefix})}".removesuffix("?prefix="),
    )


def describe_empty_scope(prefix: str) -> Message:
    return Message(
        event="noJobs",
        title=f"{name_scope(prefix)}: none with a schedule is known yet",
        topic=name_scope(prefix),
        ok=True,
        note="A job is known from its first run on. If one has run, check the notifier's --prefix.",
    )


def make_sample(prefix: str, page_url: str, note: str, now: datetime) -> Message:
    change = Change(
        job=f"{prefix}example",
        kind="failed",
        due_at=now.replace(second=0, microsecond=0),
        machine="web-1",
        why="the run failed with exit code 1",
        failure="This is where the job's last error output appears.",
        url=f"{page_url}/#/jobs",
    )
    return Message(
        event="test",
        title=f"Test: {change.job} failed",
        topic=f"Test of {name_scope(prefix)}",
        ok=False,
        note=note,
        counts={"failed": 1},
        changes=[change],
        entries=[_make_entry(change)],
        url=change.url,
    )


def name_scope(prefix: str) -> str:
    return f"Jobs below {prefix}" if prefix else "Jobs"


def _words(kind: str) -> tuple[str, str]:
    return _KIND_WORDS.get(kind, (f"has changed ({kind})", kind))


def _describe_change(change: JobChangeBody, page_url: str) -> Change:
    job, run, schedule = change.job, unset_to_none(change.run), _find_schedule(change)
    zone = _load_zone(schedule.time_zone) if schedule else UTC
    due_ms = run.due_at_ms if run else schedule and schedule.due_at_ms
    owner = unset_to_none(run.owner) if run else None
    return Change(
        job=job.resource,
        kind=change.kind,
        due_at=_to_time(due_ms, zone) if due_ms else None,
        machine=owner and _name_machine(owner),
        why=_explain_change(change, schedule) or None,
        failure=(run.failure or None) if run else None,
        last_success_at=_to_time(job.last_success.at_ms, zone) if job.last_success else None,
        url=_link_job(job.resource, page_url),
    )


def _find_schedule(change: JobChangeBody) -> ScheduleBody | None:
    schedules, run = change.job.schedules, change.run
    own = [one for one in schedules if run and one.schedule == run.schedule]
    return next(iter(own or schedules), None)


def _explain_change(change: JobChangeBody, schedule: ScheduleBody | None) -> str:
    job, run = change.job, unset_to_none(change.run)
    if change.kind in {"missed", "skipped"}:
        starter = f"; last started by {_name_machine(schedule.started_by)}" if schedule else ""
        return f"no run began in time{starter}"
    if run and change.kind in {"failed", "repaired"}:
        guess = ", as after a crash or a network outage" if run.outcome == "lost" else ""
        return f"the run {format_outcome(run)}{guess}"
    if run and run.duration and change.kind == "overrun":
        verb = "has been going for" if run.outcome == "running" else "took"
        return f"the run {verb} {format_duration(run.duration)}, past the next due time"
    if change.kind in {"recovered", "lostStandby"}:
        # The job's body can be newer than the change; a new problem gets its own message.
        return job.lost_standby or ""
    return "; ".join(filter(None, [describe_job_problem(job), job.lost_standby or ""]))


def _make_entry(change: Change) -> Entry:
    due = None if change.kind in {"recovered", "lostStandby"} else change.due_at
    success = change.last_success_at
    facts = {"Due": due and _format_time(due), "Machine": change.machine, "Why": change.why}
    return Entry(
        headline=f"{change.job} {_words(change.kind)[0]}",
        facts=[f"{label}: {value}" for label, value in facts.items() if value],
        output=change.failure or "",
        closing=[f"Last success: {_format_time(success) if success else 'none is known'}"],
        url=change.url,
    )


def _link_job(name: str, page_url: str) -> str:
    # A chat would not take a final full stop or a tilde for a part of the link.
    path = re.sub(r"~|[._-]$", lambda mark: f"%{ord(mark[0]):X}", quote(name))
    return f"{page_url}/#/lock/{path}"


def _to_time(at_ms: int, zone: tzinfo) -> datetime:
    return datetime.fromtimestamp(at_ms // 1_000, zone)


def _load_zone(name: str) -> tzinfo:
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):  # this machine may know fewer zones than the node
        return UTC


def _name_machine(owner: str) -> str:
    """Return the host of a generated owner name, ``user@host:pid…``; any other name as it is."""
    found = re.fullmatch(r"(?:js/|[^:]*@)?([^:@/]+):\d+(?:[-/].+)?", owner)
    return found[1] if found else owner


def _format_time(moment: datetime) -> str:
    return f"{moment:%a} {moment.day} {moment:%b %H:%M %Z}"
