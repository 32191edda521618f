"""The history's record types, how they are derived from events, and their store's interface.

There is one row for each *hold*, from its grant to its end, and one for each *wait* that ended
without a grant. Rows are derived from the lock table's events, which are numbered consecutively. So
to resume writing, the history needs only its *cursor*: the number of the last event written.
"""

from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import Final, Literal, Protocol

import msgspec

from gorilla.domain.events import (
    Acquired,
    AcquiredJob,
    AcquiredWithLabel,
    CheckpointDeleted,
    CheckpointSaved,
    Event,
    Expired,
    Extended,
    ForceReleasedEvent,
    GapLifted,
    LabelForgotten,
    LeftEvent,
    MembersChanged,
    QueuedEvent,
    ReleaseAsked,
    ReleasedEvent,
    ReleasedWithFailure,
    ReleasedWithOutcome,
    WaitEndReason,
)
from gorilla.domain.holders import HOLDER_PART_SEPARATOR, split_holder
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import Lease

GAPS_PER_QUERY_MAX = 100
"""Maximum number of gaps in one query result."""

SESSION_ENDED_REASON: Final = "its session was ended"
SESSION_EXPIRED_REASON: Final = "its session ran out"
GAP_WAIVED_REASON: Final = "lifted the gap of its policy"

_UNRECORDED_WAIT_REASONS: Final = (WaitEndReason.GOT_ANOTHER, WaitEndReason.ALREADY_DONE)
"""The end reasons of waits that get no history record, because the waiter was granted another lock
or another owner did the work."""

_HoldEndEvent = ReleasedEvent | Expired | ForceReleasedEvent


WorkOutcome = Literal["succeeded", "failed"]


class EndedBy(StrEnum):
    RELEASED = "released"
    EXPIRED = "expired"
    FORCED = "forced"
    SESSION = "session"
    """The hold's session was closed or expired."""
    UNKNOWN = "unknown"
    """The hold ended during a gap in the history, so how and when is unknown."""


class Hold(msgspec.Struct, kw_only=True, omit_defaults=True):
    """One hold of a lock, or the part of it seen in a batch of events. Times are wall times."""

    cluster_id: str = ""
    """The id of the cluster that granted the hold; the store fills it in."""
    fencing_token: int
    resource: str
    owner: str
    identity: str | None = None
    granted_ms: int
    """The time of the grant or, if the grant event was missed, the earliest time at which the hold
    is known to have existed."""
    is_grant_known: bool
    """Whether the grant event was recorded. If so, ``granted_ms`` is exact, and ``slots``,
    ``session``, ``waited_ms`` and ``reason`` are set."""
    slots: int | None = None
    """The maximum number of holders: 1 for an exclusive lock, more for a counted lock, and 0 for a
    shared lock."""
    session: int | None = None
    """The number of the hold's session; 0 if it has none."""
    waited_ms: int | None = None
    reason: str | None = None
    until_ms: int | None = None
    """When the lease expires, as of its last event; None if it expires with its session."""
    extensions: int | None = None
    """Number of extensions; None if unknown because some may have been missed."""
    ended_ms: int | None = None
    """The time at which the hold ended, or None while the lock is held. If the end event was
    missed, this is the latest possible time."""
    ended_by: EndedBy | None = None
    end_reason: str | None = None
    """Why the release was forced, how the session ended, or for a released hold its ``failure``."""
    forced_by: str | None = None
    held_ms: int | None = None
    """The duration of the hold, in cluster time."""
    last_seen_ms: int | None = None
    """If the end was missed, the last time at which the lock is known to have been held."""
    outcome: WorkOutcome | None = None
    """The outcome of the work under the lock. The holder reports it, together with ``exit_code``
    and ``signal``."""
    exit_code: int | None = None
    signal: str | None = None
    once_for: str | None = None
    checkpoint_ms: int | None = None
    """When the holder last saved a checkpoint."""
    timeout_ms: int | None = None
    """The longest timeout among the grant and its extensions. For a grant without a timeout of its
    own, the ttl of its session."""
    period_s: int | None = None
    """The period in seconds from which the run label ``once_for`` was derived."""
    due_ms: int | None = None
    """The scheduled due time from which the run label ``once_for`` was derived. ``time_zone`` and
    ``grace_ms`` describe the same schedule."""
    time_zone: str | None = None
    grace_ms: int | None = None

    @property
    def failure(self) -> str:
        """Why the work failed, as the holder reported it; empty if it did not."""
        return (self.end_reason or "") if self.ended_by is EndedBy.RELEASED else ""

    def sort_key(self) -> tuple[int, int]:
        """Return the hold's sort key in the history; newer holds have larger keys."""
        return self.granted_ms, self.fencing_token


class EndedWait(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A wait that ended without a grant."""

    cluster_id: str = ""
    """The id of the cluster in which the wait took place; the store fills it in."""
    number: int
    """The number of the event that ended the wait."""
    resource: str
    owner: str
    ticket: int
    began_ms: int
    ended_ms: int
    waited_ms: int
    why: WaitEndReason

    def sort_key(self) -> tuple[int, int]:
        """Return the wait's sort key in the history; newer waits have larger keys."""
        return self.began_ms, self.number


class HistoryChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to the history that result from a batch of consecutive events."""

    last_number: int
    last_ms: int
    """Wall time of the last event."""
    holds: tuple[Hold, ...]
    """At most one hold per fencing token."""
    waits: tuple[EndedWait, ...]


class WriterTerm(msgspec.Struct, frozen=True):
    """A history writer's cluster and Raft term; a write in a later term fences it off."""

    cluster_id: str
    term: int


class HistoryState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a cluster's history: its first and last events, and its last write."""

    number: int
    """Number of the last event that is in the history or in one of its gaps."""
    at_ms: int
    """Wall time of the last event."""
    term: int
    """The term of the last write."""
    began_number: int
    """Number of the first event that the history can contain."""
    began_ms: int | None
    """When the history began; None if it starts with the cluster's first event."""
    predecessor: str | None = None
    """The cluster that this one was restored from, if the database has its history."""
    unsettled_ms: int | None = None
    """After a gap, the wall time of the last event before it; None once the holds have been
    reconciled with the lock table. Until then, later events may be added, and holds that ended
    during the gap may appear open."""
    hold_count: int = 0
    wait_count: int = 0
    written_ms: int = 0
    """The time of the last write by the database's clock; a change shows that a node has written.
    While a write is in progress, :meth:`HistoryStore.state` reports the current time."""


class HistoryStart(msgspec.Struct, frozen=True, kw_only=True):
    number: int
    """Number of the event that precedes the history's first event."""
    at_ms: int
    is_whole: bool
    """Whether the history begins with the cluster's first event."""
    fencing_floor: int
    """The cluster's fencing counter, which identifies the restore that created the cluster."""


class HistoryGap(msgspec.Struct, frozen=True, kw_only=True):
    """Events missing from the history, because they were dropped before they could be written.

    The times are the wall times of the last event before the gap and the first event after it.
    """

    first_number: int
    last_number: int
    from_ms: int
    to_ms: int


class HistoryEntryKind(StrEnum):
    HOLD = "hold"
    WAIT = "wait"


class HistoryQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A query of the history. Times are wall time (milliseconds); results are newest first."""

    kind: HistoryEntryKind = HistoryEntryKind.HOLD
    resource: str | None = None
    owner: str | None = None
    prefix: str = ""
    seen: tuple[str, ...] | None = None
    """The lock prefixes that the caller may see, or None if it may see all locks. Only locks under
    these prefixes match."""
    from_ms: int | None = None
    """Match only records that lasted at least until this time."""
    to_ms: int | None = None
    """Match only records that began at or before this time."""
    began_from_ms: int | None = None
    """Match only records that began at or after this time."""
    at_ms: int | None = None
    """Match only records that had begun and not yet ended at this time."""
    is_ended: bool | None = None
    ended_by: EndedBy | None = None
    outcome: WorkOutcome | None = None
    limit: int = 100
    before: tuple[int, int] | None = None
    """Pagination cursor: match only records with a smaller sort key."""


class HistoryPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of query results, with the state and the gaps of the history."""

    state: HistoryState | None
    """The state of the history, or None if nothing has been written. It is read before the rows, so
    the rows are complete up to this state."""
    entries: tuple[Hold, ...] | tuple[EndedWait, ...]
    has_more: bool
    gaps: tuple[HistoryGap, ...]
    """The gaps within the query's time range, newest first; at most ``GAPS_PER_QUERY_MAX``."""
    began_ms: int | None
    """The time since which the history is complete, including across restores: when it was enabled,
    or up to when it was pruned. None if it is complete from the first event."""
    missing_migration: str | None = None
    """A description of the data that is not recorded because a migration is missing."""


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """Retention limits of the history. Open holds are never pruned."""

    days: float
    rows: int
    """Maximum number of holds and waits together, per cluster."""


class HistoryStore(Protocol):
    """The store of the history. Every method is bounded in time and raises ``ArchiveError``.

    All nodes may call it concurrently, even a node that does not know yet that its term is over.
    Each write is atomic, and does nothing if there has been a write in a later term. The returned
    state is the history's current position, whichever node wrote it.
    """

    async def state(self, cluster_id: str) -> HistoryState | None:
        """Return the state of a cluster's history; None when it has not begun."""
        ...

    async def begin(self, writer: WriterTerm, start: HistoryStart) -> HistoryState:
        """Create the history of a cluster, unless it already exists.

        A history that lacks the first events starts *unsettled*: its holds must be reconciled with
        the lock table.
        """
        ...

    async def append(self, writer: WriterTerm, after: int, changes: HistoryChanges) -> HistoryState:
        """Apply ``changes`` exactly once: only if the history ends at event ``after``."""
        ...

    async def record_gap(self, writer: WriterTerm, gap: HistoryGap) -> HistoryState:
        """Record a gap after the last event, and mark the holds as needing reconciliation."""
        ...

    async def open_holds(
        self, cluster_id: str, after: int, limit: int
    ) -> Sequence[tuple[int, str]]:
        """Return (fencing token, resource) of the open holds above token ``after``, in order."""
        ...

    async def reconcile_holds(
        self,
        writer: WriterTerm,
        after: int,
        *,
        seen: Sequence[Hold] = (),
        lost: Sequence[int] = (),
        now_ms: int = 0,
        is_done: bool = False,
    ) -> HistoryState:
        """Reconcile a batch of holds with the lock table after a gap.

        Args:
            writer: The first call fences off all writers of earlier terms.
            after: The expected last event of the history; on a mismatch, nothing is done.
            seen: Holds that the lock table still has. Their extension count becomes unknown.
            lost: Fencing tokens that are no longer held; open holds among them end as ``unknown``.
            now_ms: Wall time of the comparison: the latest time at which the lost ones can have
                ended.
            is_done: Whether all holds have been compared.

        """
        ...

    async def prune(self, writer: WriterTerm, keep: Retention, rows_max: int) -> int:
        """Delete up to ``rows_max`` of the oldest rows that exceed the retention limits ``keep``.

        Expired rows of the cluster's lost predecessors are deleted as well, and so are the rows of
        clusters that have written nothing during the retention period.

        Returns:
            The number of deleted rows; less than ``rows_max`` means that pruning is complete.
            A step that only counted rows, and has more to count, also returns ``rows_max``.

        """
        ...

    async def find(self, cluster_id: str, query: HistoryQuery) -> HistoryPage:
        """Query the history of a cluster and of the clusters that it was restored from."""
        ...


# From events to records


def fold_events(
    events: Sequence[Event], session_ttl_ms: Callable[[int], int | None] = lambda _number: None
) -> HistoryChanges:
    """Fold one or more consecutive events into changes to the history.

    Events have only the number of a session; ``session_ttl_ms`` returns its ttl, if that is known.
    """
    holds: dict[int, Hold] = {}
    waits: list[EndedWait] = []
    for event in events:
        match event:
            case Acquired():
                holds[event.fencing_token] = _hold_from_grant(event, session_ttl_ms)
            case Extended():
                _apply_extension(_find_or_add_hold(holds, event, event.wall_ms), event)
            case ReleasedEvent() | Expired() | ForceReleasedEvent():
                hold = holds.get(event.fencing_token)
                if hold is None or not hold.is_grant_known:
                    hold = _find_or_add_hold(holds, event, max(0, event.wall_ms - event.held_ms))
                _apply_end(hold, event)
            case LeftEvent():
                if event.why not in _UNRECORDED_WAIT_REASONS:
                    waits.append(_wait_from_event(event))
            case GapLifted():
                holds[event.fencing_token] = _hold_from_gap_waived_event(event)
            case CheckpointSaved():
                _find_or_add_hold(holds, event, event.wall_ms).checkpoint_ms = event.wall_ms
            case (
                QueuedEvent()
                | ReleaseAsked()
                | MembersChanged()
                | CheckpointDeleted()
                | LabelForgotten()
            ):
                continue
    return HistoryChanges(
        last_number=events[-1].number,
        last_ms=events[-1].wall_ms,
        holds=tuple(holds.values()),
        waits=tuple(waits),
    )


def hold_from_lease(lease: Lease) -> Hold:
    """Return the history record for a live lease, with the fields that the lease provides."""
    owner, identity = split_holder(_replace_nulls(lease.holder))
    return Hold(
        fencing_token=lease.fencing_token,
        resource=_replace_nulls(lease.lock),
        owner=owner,
        granted_ms=lease.created_wall_ms,
        is_grant_known=True,
        slots=lease.slots,
        session=lease.session,
        waited_ms=lease.waited_ms,
        reason=_replace_nulls(lease.reason),
        until_ms=None if lease.expires_at_ms == NEVER_MS else lease.expires_wall_ms,
        timeout_ms=lease.ttl_ms or None,
        identity=identity or None,
    )


def _replace_nulls(text: str) -> str:
    """Return ``text`` with null characters replaced, as PostgreSQL can't store them."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}") if "\0" in text else text


def _hold_from_grant(event: Acquired, session_ttl_ms: Callable[[int], int | None]) -> Hold:
    lock, holder, reason = event.lock, event.holder, event.reason
    if "\0" in lock + holder + reason:
        lock, holder, reason = map(_replace_nulls, (lock, holder, reason))
    owner, identity = split_holder(holder) if HOLDER_PART_SEPARATOR in holder else (holder, "")
    hold = Hold(
        fencing_token=event.fencing_token,
        resource=lock,
        owner=owner,
        granted_ms=event.wall_ms,
        is_grant_known=True,
        identity=identity or None,
        slots=event.slots,
        session=event.session,
        waited_ms=event.waited_ms,
        reason=reason,
        until_ms=_lease_expiry_ms(event),
        extensions=0,
        once_for=_replace_nulls(event.label) if type(event) is AcquiredWithLabel else None,
        timeout_ms=event.ttl_ms or session_ttl_ms(event.session),
    )
    if type(event) is AcquiredJob:
        hold.once_for = _replace_nulls(event.label)
        hold.period_s, hold.due_ms = event.period_s or None, event.due_wall_ms or None
        hold.time_zone, hold.grace_ms = event.zone or None, event.grace_ms or None
    return hold


def _hold_from_gap_waived_event(event: GapLifted) -> Hold:
    """Return a zero-length hold recording that an operator waived the gap between grants."""
    owner = _replace_nulls(event.holder)
    return Hold(
        fencing_token=event.fencing_token,
        resource=_replace_nulls(event.lock),
        owner=owner,
        granted_ms=event.wall_ms,
        is_grant_known=True,
        slots=1,
        session=0,
        waited_ms=0,
        reason=GAP_WAIVED_REASON,
        extensions=0,
        ended_ms=event.wall_ms,
        ended_by=EndedBy.FORCED,
        end_reason=_replace_nulls(event.reason),
        forced_by=owner,
        held_ms=0,
    )


def _apply_extension(hold: Hold, event: Extended) -> None:
    hold.extensions = (hold.extensions or 0) + 1
    hold.until_ms = _lease_expiry_ms(event)
    if event.ttl_ms > (hold.timeout_ms or 0):
        hold.timeout_ms = event.ttl_ms


def _apply_end(hold: Hold, event: _HoldEndEvent) -> None:
    # Two leaders' wall clocks may differ, but a hold must not end before it began.
    hold.ended_ms = max(event.wall_ms, hold.granted_ms)
    hold.held_ms = event.held_ms
    if isinstance(event, ReleasedWithOutcome):
        hold.outcome = "succeeded" if event.succeeded else "failed"
        hold.exit_code, hold.signal = event.exit_code, _replace_nulls(event.signal) or None
        hold.once_for = _replace_nulls(event.label) or None
        if isinstance(event, ReleasedWithFailure):
            hold.end_reason = _replace_nulls(event.failure)
    match event:
        case ReleasedEvent() if not event.session:
            hold.ended_by = EndedBy.RELEASED
        case ReleasedEvent():
            hold.ended_by, hold.end_reason = EndedBy.SESSION, SESSION_ENDED_REASON
        case Expired() if not event.session:
            hold.ended_by = EndedBy.EXPIRED
        case Expired():
            hold.ended_by, hold.end_reason = EndedBy.SESSION, SESSION_EXPIRED_REASON
        case ForceReleasedEvent():
            hold.ended_by = EndedBy.FORCED
            hold.end_reason, hold.forced_by = _replace_nulls(event.reason), _replace_nulls(event.by)


def _find_or_add_hold(
    holds: dict[int, Hold], event: Extended | CheckpointSaved | _HoldEndEvent, granted_ms: int
) -> Hold:
    """Return the event's hold, creating a partial one if its grant was in an earlier batch."""
    hold = holds.get(event.fencing_token)
    if hold is None:
        owner, identity = split_holder(_replace_nulls(event.holder))
        hold = holds[event.fencing_token] = Hold(
            fencing_token=event.fencing_token,
            resource=_replace_nulls(event.lock),
            owner=owner,
            granted_ms=granted_ms,
            is_grant_known=False,
            extensions=0,
            identity=identity or None,
        )
    elif not hold.is_grant_known:
        hold.granted_ms = min(hold.granted_ms, granted_ms)
    return hold


def _wait_from_event(event: LeftEvent) -> EndedWait:
    return EndedWait(
        number=event.number,
        resource=_replace_nulls(event.lock),
        owner=split_holder(_replace_nulls(event.holder))[0],
        ticket=event.ticket,
        began_ms=max(0, event.wall_ms - event.waited_ms),
        ended_ms=event.wall_ms,
        waited_ms=event.waited_ms,
        why=event.why,
    )


def _lease_expiry_ms(event: Acquired | Extended) -> int | None:
    return event.wall_ms + event.ttl_ms if event.ttl_ms else None
