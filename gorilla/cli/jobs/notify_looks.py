"""One look of a notifier: what has changed since the checkpoint, delivered under the lock."""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final

import msgspec

from gorilla.cli.jobs.notify_destinations import Destination
from gorilla.cli.jobs.notify_messages import Message
from gorilla.cli.jobs.notify_wording import describe_changes, describe_empty_scope
from gorilla.client import Client, HeldLock
from gorilla.client.calls.call import build_read_call, mark_required_feature
from gorilla.client.errors import CoolingDown, GorillaError, LockHeld, NotFound
from gorilla.wire.job_changes import JobChangesBody

CHANGES_MAX: Final = 50
LEASE_S: Final = 30.0
HOLD_S_MAX: Final = 180.0
"""Longer than any delivery, except to an output that nobody reads; others then take over."""

SAVE_INTERVAL_S: Final = 600
"""How often the checkpoint shows the cluster that somebody looks, even if nothing changes."""

_SCAN_S_MAX: Final = 45.0
"""Added to the timeouts, because a busy node needs seconds for thousands of changes."""

_CRON_INTERVAL_S: Final = 60
_CLOCK_SKEW_MS_MAX: Final = 2_000
_DIGEST_ROUNDS: Final = 20_000
_START_OVER_NOTE: Final = (
    "The notifier's checkpoint was unreadable, or ahead of the cluster's clock. It starts over "
    "with the present problems, and may have missed others."
)

_Milliseconds = Annotated[int, msgspec.Meta(ge=0, le=2**48)]


class _Progress(msgspec.Struct, frozen=True, rename="camel"):
    """A notifier's checkpoint.

    Attributes:
        since: Changes up to this time have been delivered; None before the first delivery.
        reminded_at: When the present problems began, or were last repeated; None without any.

    """

    since: _Milliseconds | None = None
    reminded_at: _Milliseconds | None = None


def name_lock(prefix: str, destination: Destination) -> str:
    """Name a destination's lock. Others can read the name, so the digest is short and slow."""
    secret = destination.identity.encode(errors="surrogateescape")
    digest = hashlib.pbkdf2_hmac("sha256", secret, prefix.encode(), _DIGEST_ROUNDS, 6)
    return f"{prefix}.notify/{digest.hex()}"


class Notifier(msgspec.Struct, frozen=True, kw_only=True):
    client: Client
    destination: Destination
    lock: str
    prefix: str
    page_url: str
    every_s: float | None
    remind_s: float | None

    def look(self) -> bool:
        """Deliver what is new; return whether this was the destination's first look ever.

        While all is well, most looks only read: a hold each minute would flood the history.
        """
        saved = None
        with suppress(NotFound):
            saved = self.client.checkpoints.get(self.lock).value
        messages, progress = self._plan(saved)
        if progress is None or not (held := self._try_lock()):
            return False
        try:
            if held.checkpoint != saved:
                return False  # another machine was quicker
            if saved is None and messages:
                # If checkpoints are refused, every look would deliver the same message.
                held.save_checkpoint(_Progress())
            for message in messages:
                self.destination.deliver(message)
            held.release(checkpoint=progress)
        finally:
            with suppress(GorillaError):  # the lease is short, and an earlier error matters more
                held.release()
        return saved is None

    def check_access(self) -> None:
        """Raise the error with which the cluster would refuse a look."""
        self._fetch_changes(None)
        if held := self._try_lock():
            held.release()

    def count_jobs(self) -> int:
        return self.client.jobs.page(self.prefix or None, limit=1).counts.scheduled

    def _try_lock(self) -> HeldLock | None:
        lock = self.client.lock(
            self.lock, timeout=LEASE_S, max_lifetime=HOLD_S_MAX, reason="reports changes of jobs"
        )
        try:
            return lock.acquire()
        except (LockHeld, CoolingDown):
            return None

    def _fetch_changes(self, since_ms: int | None) -> JobChangesBody:
        query = {"since": since_ms, "prefix": self.prefix or None, "limit": CHANGES_MAX}
        call = build_read_call("/api/v1/job-changes", JobChangesBody, query, wait_s=_SCAN_S_MAX)
        return self.client.jobs._send_call(mark_required_feature("the changes of jobs", call))  # noqa: SLF001  not for programs

    def _plan(self, saved: object) -> tuple[Sequence[Message], _Progress | None]:
        """Return the messages to deliver, and the checkpoint to save after them, if any."""
        old, note = _decode_progress(saved)
        body = self._fetch_changes(old.since)
        # For a time in the future, the node reports all present problems as new.
        if (ahead_ms := (old.since or 0) - body.until_ms) > _CLOCK_SKEW_MS_MAX:
            old, note = _Progress(), _START_OVER_NOTE
        elif ahead_ms > 0:
            return [], None  # a new leader's clock is slightly behind; the next look will do
        messages, now_ms = self._describe_news(old, body, note), body.until_ms
        reminded_ms = (old.reminded_at or now_ms) if body.problems else None
        if self.remind_s and reminded_ms and now_ms - reminded_ms >= self.remind_s * 1_000:
            reminded_ms = now_ms
            messages += self._describe_present()
        # The node retains few failures: from an older time, a frequent job's would seem new.
        is_due = messages or self._is_stale(old, now_ms) or body.problems
        return messages, _Progress(now_ms, reminded_ms) if is_due else None

    def _describe_news(self, old: _Progress, body: JobChangesBody, note: str) -> list[Message]:
        # A problem can end without a change, as when its job is retired.
        have_problems_ended = old.reminded_at is not None and not body.problems
        if note or any(body.counts.values()) or have_problems_ended:
            return [describe_changes(body, self.prefix, self.page_url, note=note)]
        if old.since is None and not self.count_jobs():
            return [describe_empty_scope(self.prefix)]
        return []

    def _describe_present(self) -> list[Message]:
        present = self._fetch_changes(None)
        if not present.changes:
            return []
        return [describe_changes(present, self.prefix, self.page_url, event="reminder")]

    def _is_stale(self, progress: _Progress, now_ms: int) -> bool:
        next_look_ms = now_ms + (self.every_s or _CRON_INTERVAL_S) * 1_000
        return next_look_ms - (progress.since or 0) >= SAVE_INTERVAL_S * 1_000


def _decode_progress(saved: object) -> tuple[_Progress, str]:
    """Return a checkpoint's progress, and a note if the checkpoint is unreadable."""
    try:
        return msgspec.convert({} if saved is None else saved, _Progress), ""
    except msgspec.ValidationError:
        return _Progress(), _START_OVER_NOTE
