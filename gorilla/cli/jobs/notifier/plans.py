"""Decides what one look delivers and saves. The time is that of the cluster's response."""

from collections.abc import Callable, Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.incidents import (
    count_new_problems,
    list_incidents,
    list_reminded_incidents,
    update_alarms,
)
from gorilla.cli.jobs.notifier.messages import Message, Outage
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.cli.jobs.notifier.wording import (
    describe_changes,
    describe_empty_scope,
    describe_silent_end,
)
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.jobs import JobCountsBody

SAVE_INTERVAL_S: Final = 600
"""How often the checkpoint shows the cluster that somebody looks, even if nothing changes."""

CRON_INTERVAL_S: Final = 60

_RECENT_SAVE_FRACTION: Final = 0.75
"""A checkpoint younger than this part of an interval needs no renewal. The rest allows for jitter,
so that a notifier's own save is never recent at its next look."""

_CLOCK_SKEW_MS_MAX: Final = 2_000
_OUTAGES_MAX: Final = 6
_MACHINE_CHARS_MAX: Final = 100
"""With this limit, a checkpoint stays below the cluster's 4 KiB."""

_START_OVER_NOTE: Final = (
    "The notifier's checkpoint was unreadable, or ahead of the cluster's clock. It starts over "
    "with the present problems, and may have missed others."
)

_Milliseconds = Annotated[int, msgspec.Meta(ge=0, le=2**48)]


class Progress(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A notifier's checkpoint. A notifier of 0.5.0 reads and saves only the first two fields.

    Attributes:
        since: Changes up to this time have been delivered; None before the first delivery.
        reminded_at: When the present problems or warnings began, or were last repeated; None
            without any.
        problems: How many jobs had a problem, not just a warning; None if that is unknown.
        alarms: The ids of a pager's open incidents.
        outages: The latest outages that any machine has seen, which may explain later misses.

    """

    since: _Milliseconds | None = None
    reminded_at: _Milliseconds | None = None
    problems: int | None = None
    alarms: tuple[str, ...] = ()
    outages: tuple[Outage, ...] = ()


class UnsavedProgress(msgspec.Struct, frozen=True):
    """Progress that only this machine knows, because it could not replace the checkpoint."""

    checkpoint: Any
    progress: Progress


class RecentOutage(msgspec.Struct, frozen=True):
    """This machine's outage before a look. It has ages, because the machine's clock may be off."""

    machine: str
    began_ago_s: float
    ended_ago_s: float


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What a look has to do.

    Attributes:
        progress: What to save after the messages are delivered; None if that isn't worth a hold.
        is_urgent: Whether the look needs the lock, and can't just leave the saving to others.
        is_complete: Whether the messages have everything up to the present.

    """

    messages: Sequence[Message] = ()
    progress: Progress | None = None
    is_urgent: bool = False
    is_complete: bool = True


class Planner(msgspec.Struct, frozen=True, kw_only=True):
    scope: Scope
    fetch_changes: Callable[[int | None], JobChangesBody]
    fetch_counts: Callable[[], JobCountsBody]
    interval_s: float = CRON_INTERVAL_S
    remind_s: float | None = None

    def plan_check(
        self,
        checkpoint: object,
        unsaved: UnsavedProgress | None = None,
        outage: RecentOutage | None = None,
    ) -> Plan:
        saved, note = _decode_progress(checkpoint)
        old = saved
        if unsaved and _is_newer(unsaved, checkpoint, saved):
            old, note = unsaved.progress, ""
        body = self.fetch_changes(old.since)
        # For a time in the future, the node reports all present problems as new.
        if (ahead_ms := (old.since or 0) - body.until_ms) > _CLOCK_SKEW_MS_MAX:
            old, note = Progress(alarms=old.alarms), _START_OVER_NOTE
        elif ahead_ms > 0:
            return Plan(is_complete=False)  # a new leader's clock is slightly behind
        new = self._advance_progress(old, body, outage)
        messages = self._describe_news(old, new, body, note)
        if self._is_reminder_due(new, body.until_ms):
            new = replace(new, reminded_at=body.until_ms)
            messages += self._describe_present(new)
        # The machine that reports a miss may be another than the one that saw the outage.
        has_news = bool(messages) or new.outages != old.outages
        if not has_news and old is saved and self._is_saved_recently(saved, new):
            return Plan()
        is_urgent = has_news or self._is_stale(saved, body.until_ms)
        # The node retains few failures: from an older time, a frequent job's would seem new.
        is_due = is_urgent or body.problems or old is not saved
        return Plan(messages=messages, progress=new if is_due else None, is_urgent=is_urgent)

    def _advance_progress(
        self, old: Progress, body: JobChangesBody, outage: RecentOutage | None
    ) -> Progress:
        now_ms = body.until_ms
        problems = max(self._count_problems(body), count_new_problems(body))
        alarms = update_alarms(old.alarms, body, problems, old.since or 0)
        return Progress(
            since=now_ms,
            reminded_at=(old.reminded_at or now_ms) if body.problems else None,
            problems=problems,
            alarms=alarms,
            outages=_add_outage(old.outages, outage, now_ms) if outage else old.outages,
        )

    def _count_problems(self, body: JobChangesBody) -> int:
        """Return how many jobs have more than a warning."""
        if body.warnings is not msgspec.UNSET or not body.problems:
            return body.problems - (body.warnings or 0)
        # A node of 0.5.0 tells problems from warnings only in its list of jobs.
        return min(body.problems, self.fetch_counts().problems or 0)

    def _describe_news(
        self, old: Progress, new: Progress, body: JobChangesBody, note: str
    ) -> list[Message]:
        # A problem or a warning can end without a change, as when its job is retired.
        has_ended = (old.reminded_at and not body.problems) or (old.problems and not new.problems)
        if any(body.counts.values()):
            message = describe_changes(body, self.scope, new.outages)
        elif note or has_ended:
            message = describe_silent_end(body, self.scope, old.problems)
        elif old.since is None and not self.fetch_counts().scheduled:
            return [describe_empty_scope(self.scope)]
        else:
            return []
        incidents = list_incidents(message.topic, old.alarms, new.alarms, body)
        return [replace(message, note=note or message.note, incidents=incidents)]

    def _is_reminder_due(self, progress: Progress, now_ms: int) -> bool:
        if self.remind_s is None or progress.reminded_at is None:
            return False
        return now_ms - progress.reminded_at >= self.remind_s * 1_000

    def _describe_present(self, progress: Progress) -> list[Message]:
        present = self.fetch_changes(None)
        if not present.changes:
            return []
        message = describe_changes(present, self.scope, progress.outages)
        title = f"Reminder: {message.title}"
        incidents = list_reminded_incidents(message.topic, progress.alarms)
        return [replace(message, event="reminder", title=title, incidents=incidents)]

    def _is_saved_recently(self, saved: Progress, new: Progress) -> bool:
        """Return whether another notifier has saved the same state within this interval."""
        if saved.since is None or replace(new, since=saved.since) != saved:
            return False
        age_s = ((new.since or 0) - saved.since) / 1_000
        return age_s < _RECENT_SAVE_FRACTION * min(self.interval_s, SAVE_INTERVAL_S)

    def _is_stale(self, progress: Progress, now_ms: int) -> bool:
        next_look_ms = now_ms + self.interval_s * 1_000
        return next_look_ms - (progress.since or 0) >= SAVE_INTERVAL_S * 1_000


def _decode_progress(checkpoint: object) -> tuple[Progress, str]:
    """Return a checkpoint's progress, and a note if the checkpoint is unreadable."""
    try:
        return msgspec.convert({} if checkpoint is None else checkpoint, Progress), ""
    except msgspec.ValidationError:
        return Progress(), _START_OVER_NOTE


def _is_newer(unsaved: UnsavedProgress, checkpoint: object, saved: Progress) -> bool:
    return unsaved.checkpoint == checkpoint or (unsaved.progress.since or 0) > (saved.since or 0)


def _add_outage(known: tuple[Outage, ...], recent: RecentOutage, now_ms: int) -> tuple[Outage, ...]:
    """Add an outage, unless another machine or an earlier look has recorded it."""
    from_ms, until_ms = (now_ms - int(s * 1_000) for s in (recent.began_ago_s, recent.ended_ago_s))
    if any(one.covers(from_ms) and one.covers(until_ms) for one in known):
        return known
    outage = Outage(recent.machine[:_MACHINE_CHARS_MAX], from_ms, until_ms)
    return (*known, outage)[-_OUTAGES_MAX:]
