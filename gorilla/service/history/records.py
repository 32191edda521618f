"""The records of the history, and the port of the store that keeps them.

There is one row for each *hold*, from its grant to its end, and one for each *wait* that ended
without a grant. They are made of the events of the lock table, whose numbers have no holes. So the
history needs only its *cursor* to go on: the number of the last event that is in it.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, Protocol

import msgspec

from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    Extended,
    Forced,
    GapLifted,
    LeftEvent,
    MembersChanged,
    QueuedEvent,
    ReleaseAsked,
    ReleasedEvent,
    WaitEndReason,
)
from gorilla.domain.holders import parts_of
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import Lease

GAPS_MAX = 100
"""Gaps in one answer."""

SESSION_ENDED: Final = "its session was ended"
SESSION_RAN_OUT: Final = "its session ran out"
GAP_LIFTED: Final = "lifted the gap of its policy"

_End = ReleasedEvent | Expired | Forced


class EndedBy(StrEnum):
    """The way in which a hold ended."""

    RELEASED = "released"
    EXPIRED = "expired"
    FORCED = "forced"
    SESSION = "session"
    """The session that it lived in was ended, or ran out."""
    UNKNOWN = "unknown"
    """It ended within a gap of the history, so how and when is unknown."""


class HoldChange(msgspec.Struct, kw_only=True):
    """The change that a run of events made to one hold. Times are wall time, for display."""

    fencing_token: int
    resource: str
    owner: str
    granted_ms: int
    """When it was granted; if the grant is not known, the earliest time at which it was held."""
    is_grant_known: bool
    """Whether the fields of the grant are known: the next four, and ``granted_ms`` exactly."""
    slots: int | None = None
    """As in the command: 1 exclusive, 0 shared, above 1 counted."""
    session: int | None = None
    """0: none."""
    waited_ms: int | None = None
    reason: str | None = None
    until_ms: int | None = None
    """When its lease runs out, as of the last of the events; None: with its session."""
    extensions: int = 0
    """Extensions among the events."""
    ended_ms: int | None = None
    """None: it has not ended."""
    ended_by: EndedBy | None = None
    end_reason: str | None = None
    forced_by: str | None = None
    held_ms: int | None = None
    """The time for which it was held, in cluster time."""
    identity: str | None = None
    """The identity of its holder; None: it had none."""


class WaitEnd(msgspec.Struct, frozen=True, kw_only=True):
    """A wait that ended without a grant."""

    number: int
    """Number of the event that ended it."""
    resource: str
    owner: str
    ticket: int
    began_ms: int
    ended_ms: int
    waited_ms: int
    why: WaitEndReason


class HistoryChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to the history from a run of events without a hole."""

    last_number: int
    last_ms: int
    """Wall time of the last event."""
    count: int
    """Number of events."""
    holds: tuple[HoldChange, ...]
    """At most one for each fencing token."""
    waits: tuple[WaitEnd, ...]


class WriterTerm(msgspec.Struct, frozen=True):
    """The right to write in a term. It ends once a node has written in a later term."""

    cluster_id: str
    term: int


class HistoryState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a cluster's history: how far it reaches, and where it began."""

    number: int
    """The last event that is in the history, or in one of its gaps."""
    at_ms: int
    """Wall time of that event."""
    term: int
    """The term in which it was last written."""
    began_number: int
    """The first event that it can contain."""
    began_ms: int | None
    """When it began; None: with the cluster's first event."""
    predecessor: str | None = None
    """The cluster that this one was restored from, if the database has its history."""
    unsettled_ms: int | None = None
    """Wall time of the last event before a gap, if the holds have not been compared with the lock
    table since. Until they are, later events may be added, and holds that ended in the gap may show
    as open."""
    hold_count: int = 0
    wait_count: int = 0
    written_ms: int = 0
    """Time of the last write, by the clock of the database: a new time shows a new write. While a
    write is under way, :meth:`History.state` gives the present time."""


class HistoryStart(msgspec.Struct, frozen=True, kw_only=True):
    """The beginning of a cluster's history."""

    number: int
    """The event before the first one that the history has."""
    at_ms: int
    is_whole: bool
    """Whether the history begins with the cluster's first event."""
    fencing_floor: int
    """The fencing counter that the cluster started with after a restore; 0: it was not restored."""


class HistoryGap(msgspec.Struct, frozen=True, kw_only=True):
    """Events missing from the history, because they were dropped before they could be written.

    Times are the wall times of the last event before it and the first one after it.
    """

    first_number: int
    last_number: int
    from_ms: int
    to_ms: int


class EntryKind(StrEnum):
    """The kind of record that a query asks for."""

    HOLD = "hold"
    WAIT = "wait"


class HistoryQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A query of the history. Times are wall time (milliseconds); answers have the newest first."""

    kind: EntryKind = EntryKind.HOLD
    resource: str | None = None
    owner: str | None = None
    prefix: str = ""
    seen: tuple[str, ...] | None = None
    """Only records of locks that begin with one of these; None: of all."""
    from_ms: int | None = None
    """Only records that lasted until then, or longer."""
    to_ms: int | None = None
    """Only records that began by then."""
    began_from_ms: int | None = None
    """Only records that began then, or later."""
    at_ms: int | None = None
    """Only records in progress at that instant: begun, and not ended."""
    is_ended: bool | None = None
    ended_by: EndedBy | None = None
    limit: int = 100
    before: tuple[int, int] | None = None
    """Only records after this place: :meth:`Hold.place` or :meth:`EndedWait.place`."""


class Hold(msgspec.Struct, frozen=True, kw_only=True):
    """A hold in the history; the fields are those of :class:`HoldChange`."""

    cluster_id: str
    fencing_token: int
    resource: str
    owner: str
    granted_ms: int
    is_grant_known: bool
    slots: int | None
    session: int | None
    waited_ms: int | None
    reason: str | None
    until_ms: int | None
    extensions: int | None
    """None: unknown, because some may have been missed."""
    ended_ms: int | None
    """If the end is unknown: the latest possible time of it."""
    ended_by: EndedBy | None
    end_reason: str | None
    forced_by: str | None
    held_ms: int | None
    last_seen_ms: int | None = None
    """If the end is unknown: the latest time at which it is known to have been held."""
    identity: str | None = None

    def place(self) -> tuple[int, int]:
        """Return its sort key in the history; the newest record has the largest."""
        return self.granted_ms, self.fencing_token


class EndedWait(msgspec.Struct, frozen=True, kw_only=True):
    """A wait in the history that ended without a grant."""

    cluster_id: str
    number: int
    resource: str
    owner: str
    ticket: int
    began_ms: int
    ended_ms: int
    waited_ms: int
    why: WaitEndReason

    def place(self) -> tuple[int, int]:
        """Return its sort key in the history; the newest record has the largest."""
        return self.began_ms, self.number


class HistoryPage(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a query, with the state and the gaps of the history."""

    state: HistoryState | None
    """Read before the rows, so they are complete up to it; None: nothing was ever written."""
    entries: tuple[Hold, ...] | tuple[EndedWait, ...]
    has_more: bool
    gaps: tuple[HistoryGap, ...]
    """The gaps in the time of the query, the latest first, at most ``GAPS_MAX``."""
    began_ms: int | None
    """When the history of this cluster, or the earliest that it was restored from, began."""


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """The bounds of the history. Holds that have not ended are always kept."""

    days: float
    rows: int
    """Holds and waits together, of one cluster."""


class History(Protocol):
    """The store of the history. Every method is bounded in time and raises ``ArchiveError``.

    All nodes may call at once, even one that does not know yet that its term is over. Each method
    that writes does all or nothing, and nothing if somebody has written in a later term. The state
    that it returns says how far the history is, whoever wrote it.
    """

    async def state(self, cluster_id: str) -> HistoryState | None:
        """Return the state of a cluster's history; None when it has not begun."""
        ...

    async def begin(self, claim: WriterTerm, beginning: HistoryStart) -> HistoryState:
        """Begin the history of a cluster, unless it has begun.

        One that is not whole is *unsettled*: its holds must be compared with the lock table.
        """
        ...

    async def append(self, claim: WriterTerm, after: int, changes: HistoryChanges) -> HistoryState:
        """Apply changes if ``after`` is the last event in the history, so each applies once."""
        ...

    async def skip(self, claim: WriterTerm, gap: HistoryGap) -> HistoryState:
        """Record a gap right after the last event; the history is unsettled from then on."""
        ...

    async def open_holds(
        self, cluster_id: str, after: int, limit: int
    ) -> Sequence[tuple[int, str]]:
        """Return fencing token and resource of open holds, in order of tokens.

        Args:
            cluster_id: The cluster of the holds.
            after: Return only larger tokens.
            limit: Most holds to return.

        """
        ...

    async def settle(
        self,
        claim: WriterTerm,
        after: int,
        *,
        seen: Sequence[HoldChange] = (),
        lost: Sequence[int] = (),
        now_ms: int = 0,
        is_done: bool = False,
    ) -> HistoryState:
        """Correct some of the holds after a gap.

        Args:
            claim: The right to write. The first call shuts out all writers of earlier terms.
            after: The last event in the history; if it is another one, nothing is done.
            seen: Holds that the lock table still has. Their number of extensions is unknown now.
            lost: Tokens that are no longer held. Where no end is recorded, it becomes unknown.
            now_ms: Wall time of the comparison: the latest time at which the lost ones can have
            ended.
            is_done: Whether all holds have been compared.

        """
        ...

    async def prune(self, claim: WriterTerm, keep: Retention, rows_max: int) -> int:
        """Delete at most ``rows_max`` of the oldest rows that are beyond ``keep``.

        Rows of clusters that have written nothing for as long are deleted as well.

        Returns:
            The number of deleted rows; if it is below ``rows_max``, no more are to be deleted.

        """
        ...

    async def find(self, cluster_id: str, question: HistoryQuery) -> HistoryPage:
        """Answer a query from the history of a cluster and of those it was restored from."""
        ...


def fold(events: Sequence[Event]) -> HistoryChanges:
    """Return the changes of the history that ``events`` make.

    Args:
        events: One or more, in order of their numbers.

    """
    holds: dict[int, HoldChange] = {}
    waits: list[WaitEnd] = []
    for event in events:
        match event:
            case Acquired():
                holds[event.fencing_token] = _grant(event)
            case Extended():
                _extend(_hold_of(holds, event, event.wall_ms), event)
            case ReleasedEvent() | Expired() | Forced():
                _end(_hold_of(holds, event, max(0, event.wall_ms - event.held_ms)), event)
            case LeftEvent():
                waits.append(_wait_end(event))
            case GapLifted():
                holds[event.fencing_token] = _lifted(event)
            case QueuedEvent() | ReleaseAsked() | MembersChanged():
                continue
    return HistoryChanges(
        last_number=events[-1].number,
        last_ms=events[-1].wall_ms,
        count=len(events),
        holds=tuple(holds.values()),
        waits=tuple(waits),
    )


def hold_of(lease: Lease) -> HoldChange:
    """Return the hold of a lease that is still held, as far as the lease tells."""
    owner, identity = parts_of(storable(lease.holder))
    return HoldChange(
        fencing_token=lease.fencing_token,
        resource=storable(lease.lock),
        owner=owner,
        granted_ms=lease.created_wall_ms,
        is_grant_known=True,
        slots=lease.slots,
        session=lease.session,
        waited_ms=lease.waited_ms,
        reason=storable(lease.reason),
        until_ms=None if lease.expires_at_ms == NEVER_MS else lease.expires_wall_ms,
        identity=identity or None,
    )


def storable(text: str) -> str:
    """Return ``text`` with null characters replaced, as PostgreSQL can't store them."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}") if "\0" in text else text


def _grant(event: Acquired) -> HoldChange:
    owner, identity = parts_of(storable(event.holder))
    return HoldChange(
        fencing_token=event.fencing_token,
        resource=storable(event.lock),
        owner=owner,
        granted_ms=event.wall_ms,
        is_grant_known=True,
        identity=identity or None,
        slots=event.slots,
        session=event.session,
        waited_ms=event.waited_ms,
        reason=storable(event.reason),
        until_ms=_until_ms(event),
    )


def _lifted(event: GapLifted) -> HoldChange:
    """Return the hold that records an operator's lift of a gap: one that ended at once."""
    owner = storable(event.holder)
    return HoldChange(
        fencing_token=event.fencing_token,
        resource=storable(event.lock),
        owner=owner,
        granted_ms=event.wall_ms,
        is_grant_known=True,
        slots=1,
        session=0,
        waited_ms=0,
        reason=GAP_LIFTED,
        ended_ms=event.wall_ms,
        ended_by=EndedBy.FORCED,
        end_reason=storable(event.reason),
        forced_by=owner,
        held_ms=0,
    )


def _extend(hold: HoldChange, event: Extended) -> None:
    hold.extensions += 1
    hold.until_ms = _until_ms(event)


def _end(hold: HoldChange, event: _End) -> None:
    # Two leaders' wall clocks may differ; nothing ends before it began.
    hold.ended_ms = max(event.wall_ms, hold.granted_ms)
    hold.held_ms = event.held_ms
    if isinstance(event, Forced):
        hold.ended_by = EndedBy.FORCED
        hold.end_reason, hold.forced_by = storable(event.reason), storable(event.by)
    elif event.session:
        is_release = isinstance(event, ReleasedEvent)
        hold.ended_by = EndedBy.SESSION
        hold.end_reason = SESSION_ENDED if is_release else SESSION_RAN_OUT
    else:
        is_release = isinstance(event, ReleasedEvent)
        hold.ended_by = EndedBy.RELEASED if is_release else EndedBy.EXPIRED


def _hold_of(holds: dict[int, HoldChange], event: Extended | _End, granted_ms: int) -> HoldChange:
    """Return the hold of an event; its grant may be in an earlier run of events."""
    hold = holds.get(event.fencing_token)
    if hold is None:
        owner, identity = parts_of(storable(event.holder))
        hold = holds[event.fencing_token] = HoldChange(
            fencing_token=event.fencing_token,
            resource=storable(event.lock),
            owner=owner,
            granted_ms=granted_ms,
            is_grant_known=False,
            identity=identity or None,
        )
    elif not hold.is_grant_known:
        hold.granted_ms = min(hold.granted_ms, granted_ms)
    return hold


def _wait_end(event: LeftEvent) -> WaitEnd:
    return WaitEnd(
        number=event.number,
        resource=storable(event.lock),
        owner=parts_of(storable(event.holder))[0],
        ticket=event.ticket,
        began_ms=max(0, event.wall_ms - event.waited_ms),
        ended_ms=event.wall_ms,
        waited_ms=event.waited_ms,
        why=event.why,
    )


def _until_ms(event: Acquired | Extended) -> int | None:
    return event.wall_ms + event.ttl_ms if event.ttl_ms else None
