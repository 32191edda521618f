"""The wording of a notifier's messages, as plain text, as chat text and as JSON."""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, tzinfo
from itertools import product
from typing import Final
from urllib.parse import quote, urlencode
from zoneinfo import ZoneInfo

import msgspec

from gorilla.cli.lock.views import describe_job_problem, format_outcome, unset_to_none
from gorilla.text.quantities import format_duration
from gorilla.text.unicode import escape_invisible
from gorilla.wire.job_changes import JobChangeBody, JobChangesBody

TEXT_BYTES_MAX: Final = 3_900
"""Slack splits a message of over 4,000 characters, and ntfy makes a file of over 4,096 bytes."""

_DETAILED_JOBS_MAX: Final = 5
_LINE_CHARS_MAX: Final = 300
_OUTPUT_LINES_MAX: Final = 8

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

# Slack wants &lt; where Mattermost would show just that, so similar characters replace the markup
# of both. A zero-width space breaks up mentions, character references and
# labelled links.
_CHAT_REPLACEMENTS: Final = str.maketrans(
    {"<": "\u2039", ">": "\u203a", "`": "'", "@": "@\u200b", "&": "&\u200b"}
)


class Change(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The facts about one job; times are ISO 8601 in the job's time zone."""

    job: str
    kind: str
    due_at: datetime | None = None
    machine: str | None = None
    why: str | None = None
    failure: str | None = None
    last_success_at: datetime | None = None
    url: str


class Message(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A message. Mattermost gives a meaning to fields such as ``type`` and ``priority``.

    Attributes:
        topic: Equal in a message about a problem and in the message about its end.
        ok: Whether the topic has no problem left.
        counts: The number of changes of each kind, including those that ``changes`` omits.

    """

    event: str
    title: str
    topic: str
    ok: bool
    note: str = ""
    counts: dict[str, int] = {}
    changes: Sequence[Change] = ()
    url: str = ""

    @property
    def subject(self) -> str:
        """The first line. Its start is fixed, so that it is neither a mail header nor an option."""
        return _fit_line(f"[Gorilla] {self.title}")

    def as_text(self) -> str:
        return _render(self, str, lambda lines: [f"> {line}" for line in lines])

    def as_json(self) -> bytes:
        text = _render(
            self,
            lambda line: line.translate(_CHAT_REPLACEMENTS).replace("](", "]\u200b("),
            lambda lines: ["```", *lines, "```"],
        )
        fields = msgspec.to_builtins(self) | {"title": self.subject}
        return msgspec.json.encode({"text": text, **fields})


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
        url=change.url,
    )


def name_scope(prefix: str) -> str:
    return f"Jobs below {prefix}" if prefix else "Jobs"


def _words(kind: str) -> tuple[str, str]:
    return _KIND_WORDS.get(kind, (f"has changed ({kind})", kind))


def _describe_change(change: JobChangeBody, page_url: str) -> Change:
    job, run = change.job, unset_to_none(change.run)
    own = [one for one in job.schedules if run and one.schedule == run.schedule]
    schedule = next(iter(own or job.schedules), None)
    zone = _load_zone(schedule.time_zone) if schedule else UTC
    due_ms = run.due_at_ms if run else schedule and schedule.due_at_ms
    owner = unset_to_none(run.owner) if run else None
    if change.kind in {"missed", "skipped"}:
        why = "no run began in time"
        why += f"; last started by {_name_machine(schedule.started_by)}" if schedule else ""
    elif run and change.kind in {"failed", "repaired"}:
        why = f"the run {format_outcome(run)}"
        why += ", as after a crash or a network outage" if run.outcome == "lost" else ""
    elif run and run.duration and change.kind == "overrun":
        verb = "has been going for" if run.outcome == "running" else "took"
        why = f"the run {verb} {format_duration(run.duration)}, past the next due time"
    elif change.kind in {"recovered", "lostStandby"}:
        # The job's body can be newer than the change; a new problem gets its own message.
        why = job.lost_standby or ""
    else:
        why = "; ".join(filter(None, [describe_job_problem(job), job.lost_standby or ""]))

    def to_local_time(at_ms: int) -> datetime:
        return datetime.fromtimestamp(at_ms // 1_000, zone)

    # A chat would not take a final full stop or a tilde for a part of the link.
    path = re.sub(r"~|[._-]$", lambda mark: f"%{ord(mark[0]):X}", quote(job.resource))
    return Change(
        job=job.resource,
        kind=change.kind,
        due_at=to_local_time(due_ms) if due_ms else None,
        machine=owner and _name_machine(owner),
        why=why or None,
        failure=(run.failure or None) if run else None,
        last_success_at=to_local_time(job.last_success.at_ms) if job.last_success else None,
        url=f"{page_url}/#/lock/{path}",
    )


def _load_zone(name: str) -> tzinfo:
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):  # this machine may know fewer zones than the node
        return UTC


def _name_machine(owner: str) -> str:
    """Return the host of a generated owner name, ``user@host:pid…``; any other name as it is."""
    found = re.fullmatch(r"(?:js/|[^:]*@)?([^:@/]+):\d+(?:[-/].+)?", owner)
    return found[1] if found else owner


def _fit_line(text: str) -> str:
    line = escape_invisible(text.expandtabs(4))
    half = _LINE_CHARS_MAX // 2
    return line if len(line) <= _LINE_CHARS_MAX else f"{line[:half]}…{line[-half:]}"


def _format_time(moment: datetime) -> str:
    return f"{moment:%a} {moment.day} {moment:%b %H:%M %Z}"


def _render(
    message: Message, escape: Callable[[str], str], quote_lines: Callable[[list[str]], list[str]]
) -> str:
    """Return as much of a message as fits. No line begins with a user's text, except in quotes."""
    total = sum(message.counts.values())

    def clean(*lines: str | None) -> list[str]:
        return [escape(_fit_line(line)) for line in lines if line]

    def summarize(change: Change) -> list[str]:
        return clean(f"• {change.job} {_words(change.kind)[0]}")

    def detail(change: Change) -> list[str]:
        output = clean(*(change.failure or "").splitlines())[-_OUTPUT_LINES_MAX:]
        success = change.last_success_at
        due = None if change.kind in {"recovered", "lostStandby"} else change.due_at
        return [
            *(["", *summarize(change)] if total > 1 else []),
            *clean(
                f"Due: {_format_time(due)}" if due else None,
                change.machine and f"Machine: {change.machine}",
                change.why and f"Why: {change.why}",
            ),
            *(quote_lines(output) if output else []),
            f"Last success: {_format_time(success) if success else 'none is known'}",
            change.url,
        ]

    def compose(detailed: int, named: int) -> str:
        lines = [escape(message.subject), *clean(*message.note.split("\n"))]
        lines += [line for change in message.changes[:detailed] for line in detail(change)]
        if total > detailed:
            names = [line for one in message.changes[detailed:named] for line in summarize(one)]
            more = [f"… and {total - named:,} more"] if total > named else []
            lines += ["", *names, *more, message.url]
        return "\n".join(lines)

    # All details but the first give way, then names, and the first job's details last.
    listed = len(message.changes)
    most = min(listed, _DETAILED_JOBS_MAX if total <= _DETAILED_JOBS_MAX else 2)
    sizes = [(detailed, listed) for detailed in range(most, 1, -1)]
    sizes += product((1, 0), range(listed, 0, -1))
    texts = (compose(*size) for size in sizes)
    return next((text for text in texts if len(text.encode()) < TEXT_BYTES_MAX), compose(0, 0))
