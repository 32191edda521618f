"""Decides what one check delivers and saves. The time is that of the cluster's response."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.incidents import (
    count_new_problems,
    list_incidents,
    list_reminded_incidents,
    update_alarms,
)
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.progress import (
    Progress,
    RecentOutage,
    StartingPoint,
    UnsavedProgress,
    add_outage,
    choose_starting_point,
)
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.cli.jobs.notifier.wording import (
    describe_changes,
    describe_empty_scope,
    describe_silent_end,
)
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.jobs import JobCountsBody

SAVE_INTERVAL_S: Final = 600
"""How often the checkpoint shows the cluster that somebody checks, even if nothing changes."""

CRON_INTERVAL_S: Final = 60

_RECENT_SAVE_FRACTION: Final = 0.75
"""A checkpoint younger than this part of an interval needs no renewal. The rest allows for jitter,
so that a notifier's own save is never recent at its next check."""

_CLOCK_SKEW_MS_MAX: Final = 2_000

_START_OVER_NOTE: Final = (
    "The notifier's checkpoint was unreadable, or ahead of the cluster's clock. It starts over "
    "with the present problems, and may have missed others."
)


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What a check has to do.

    Attributes:
        checkpoint: The plan holds only while the cluster has this checkpoint.
        progress: What to save after the messages are delivered; None if that isn't worth a hold.
        is_urgent: Whether the check needs the lock, and can't just leave the saving to others.
        is_complete: Whether the messages have everything up to the present.

    """

    checkpoint: object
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
        """Fetch the changes since the last delivery, and decide what to deliver and to save."""
        start = choose_starting_point(checkpoint, unsaved)
        body = self.fetch_changes(start.progress.since)

        # For a time in the future, the node has reported all present problems as new.
        ahead_ms = start.progress.since_ms - body.until_ms
        if ahead_ms > _CLOCK_SKEW_MS_MAX:
            start = start.start_over()
        elif ahead_ms > 0:  # a new leader's clock is slightly behind; the next check is later
            return Plan(checkpoint=checkpoint, is_complete=False)

        new = self._advance_progress(start.progress, body, outage)
        messages = self._list_news(start, new, body)
        if self._is_reminder_due(new):
            new = replace(new, reminded_at=new.since)
            messages += self._list_reminders(new)

        # The machine that reports a miss may be another than the one that saw the outage.
        has_new_outage = new.outages != start.progress.outages
        if messages or has_new_outage:
            return Plan(checkpoint=checkpoint, messages=messages, progress=new, is_urgent=True)
        return self._plan_renewal(start, new, body)

    # What is true now

    def _advance_progress(
        self, old: Progress, body: JobChangesBody, outage: RecentOutage | None
    ) -> Progress:
        """Return the progress after the changes in ``body`` have been delivered."""
        now_ms = body.until_ms
        # A new problem must page, even if the count was fetched just after its end.
        problems = max(self._count_problems(body), count_new_problems(body))
        outages = old.outages
        if outage is not None:
            outages = add_outage(outages, outage, now_ms)
        return Progress(
            since=now_ms,
            reminded_at=_find_reminder_base(old, body),
            problems=problems,
            alarms=update_alarms(old.alarms, body, problems, old.since_ms),
            outages=outages,
        )

    def _count_problems(self, body: JobChangesBody) -> int:
        """Return how many jobs have more than a warning."""
        if body.warnings is not msgspec.UNSET:
            return body.problems - body.warnings
        if not body.problems:
            return 0
        # A node of 0.5.0 tells problems from warnings only in its list of jobs.
        listed = self.fetch_counts().problems or 0
        return min(body.problems, listed)

    # What to deliver

    def _list_news(
        self, start: StartingPoint, new: Progress, body: JobChangesBody
    ) -> list[Message]:
        """Return the message about what has happened since ``start``, if anything has."""
        old = start.progress
        if any(body.counts.values()):
            message = describe_changes(body, self.scope, new.outages)
        elif start.is_starting_over or _has_ended_silently(old, new, body):
            message = describe_silent_end(body, self.scope, old.problems)
        elif self._is_first_check_of_empty_scope(old):
            return [describe_empty_scope(self.scope)]
        else:
            return []
        if start.is_starting_over:
            message = replace(message, note=_START_OVER_NOTE)
        incidents = list_incidents(message.topic, old.alarms, new.alarms, body)
        return [replace(message, incidents=incidents)]

    def _is_first_check_of_empty_scope(self, old: Progress) -> bool:
        return old.since is None and not self.fetch_counts().scheduled

    def _is_reminder_due(self, progress: Progress) -> bool:
        if self.remind_s is None or progress.reminded_at is None:
            return False
        return progress.since_ms - progress.reminded_at >= self.remind_s * 1_000

    def _list_reminders(self, progress: Progress) -> list[Message]:
        """Return the message that repeats all present problems and warnings, if any is left."""
        present = self.fetch_changes(None)
        if not present.changes:
            return []
        message = describe_changes(present, self.scope, progress.outages)
        title = f"Reminder: {message.title}"
        incidents = list_reminded_incidents(message.topic, progress.alarms)
        return [replace(message, event="reminder", title=title, incidents=incidents)]

    # What to save without news

    def _plan_renewal(self, start: StartingPoint, new: Progress, body: JobChangesBody) -> Plan:
        """Decide whether a check without news takes the lock, only to renew the checkpoint."""
        read_only = Plan(checkpoint=start.checkpoint)
        renewal = Plan(checkpoint=start.checkpoint, progress=new)
        if not start.is_unsaved and self._is_saved_recently(start.saved, new):
            return read_only
        if self._is_stale_by_next_check(start.saved, body.until_ms):
            return replace(renewal, is_urgent=True)
        if start.is_unsaved:  # other notifiers would repeat what this one has delivered
            return renewal
        # The node retains few failures. Asked at 10:09 what has changed since 10:00, it would no
        # longer know that a job of every minute was failing at 10:00, and report it again.
        if body.problems:
            return renewal
        return read_only

    def _is_saved_recently(self, saved: Progress, new: Progress) -> bool:
        """Return whether another notifier has saved the same state within this interval.

        Under cron, a save at 10:00:01 is recent at 10:00:20, but not at 10:01:00.
        """
        if replace(new, since=saved.since) != saved:
            return False
        age_s = (new.since_ms - saved.since_ms) / 1_000
        return age_s < _RECENT_SAVE_FRACTION * min(self.interval_s, SAVE_INTERVAL_S)

    def _is_stale_by_next_check(self, saved: Progress, now_ms: int) -> bool:
        """Under cron, a save at 10:00 is renewed at 10:09, because 10:10 might be too late."""
        next_check_ms = now_ms + self.interval_s * 1_000
        return next_check_ms - saved.since_ms >= SAVE_INTERVAL_S * 1_000


def _find_reminder_base(old: Progress, body: JobChangesBody) -> int | None:
    """Return the time from which ``--remind`` counts; None if there is nothing to remind of."""
    if not body.problems:
        return None
    return old.reminded_at or body.until_ms


def _has_ended_silently(old: Progress, new: Progress, body: JobChangesBody) -> bool:
    """Return whether the last problem or the last warning is gone, as when its job is retired."""
    had_problem_or_warning = bool(old.reminded_at)
    if had_problem_or_warning and not body.problems:
        return True
    return bool(old.problems) and not new.problems
