"""The words of a notifier's messages about jobs: their titles and notes."""

from collections.abc import Sequence
from datetime import datetime

from gorilla.cli.jobs.notifier.changes import (
    MOVE_WORDS,
    ExplainedChange,
    explain_change,
    find_kind_words,
)
from gorilla.cli.jobs.notifier.entries import list_entries, make_entry
from gorilla.cli.jobs.notifier.messages import Change, Message, Outage
from gorilla.cli.jobs.notifier.scope import Scope, name_scope
from gorilla.text.quantities import format_count
from gorilla.wire.job_changes import JobChangesBody


def describe_changes(body: JobChangesBody, scope: Scope, outages: Sequence[Outage] = ()) -> Message:
    changes = [explain_change(change, scope, outages) for change in body.changes]
    entries = list_entries(changes, scope)
    counts = {kind: count for kind, count in body.counts.items() if count}
    is_one_story = len(entries) == 1 and len(counts) == 1
    if is_one_story:
        title = entries[0].headline
    else:
        title = f"{name_scope(scope.prefix)}: {_summarize_counts(counts, changes)}"
    return Message(
        event="changes",
        title=title,
        topic=name_scope(scope.prefix),
        ok=not body.problems,
        counts=dict(body.counts),
        changes=[change.facts for change in changes],
        entries=entries,
        url=scope.list_url,
    )


def _summarize_counts(counts: dict[str, int], changes: Sequence[ExplainedChange]) -> str:
    """Return a text like ``2 failed, 1 moved``; changes that a limit has cut off have no cause."""
    parts = []
    for kind, count in counts.items():
        causes = [change.facts.cause for change in changes if change.facts.kind == kind]
        others = count
        for cause, words in MOVE_WORDS.items():
            if number := causes.count(cause):
                parts.append(f"{number:,} {words}")
                others -= number
        if others:
            parts.append(f"{others:,} {find_kind_words(kind).after_number}")
    return ", ".join(parts)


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
        entries=[make_entry(change, "failed")],
        url=change.url,
    )
    title = f"Test: {change.job} has recovered"
    return [failure, Message(event="test", title=title, topic=topic, ok=True, url=change.url)]
