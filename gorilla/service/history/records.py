"""The records of the history, and the port of the store that keeps them.

There is one row for each *hold*, from its grant to its end, and one for each *wait* that ended
without a grant. They are made of the events of the lock table, whose numbers have no holes. So the
history needs only its *cursor* to go on: the number of the last event that is in it.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Protocol

import msgspec

from gorilla.domain.events import WaitEndReason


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


class Changes(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to the history from a run of events without a hole."""

    last_number: int
    last_ms: int
    """Wall time of the last event."""
    count: int
    """Number of events."""
    holds: tuple[HoldChange, ...]
    """At most one for each fencing token."""
    waits: tuple[WaitEnd, ...]


class Claim(msgspec.Struct, frozen=True):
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


class Beginning(msgspec.Struct, frozen=True, kw_only=True):
    """The beginning of a cluster's history."""

    number: int
    """The event before the first one that the history has."""
    at_ms: int
    is_whole: bool
    """Whether the history begins with the cluster's first event."""
    fencing_floor: int
    """The fencing counter that the cluster started with after a restore; 0: it was not restored."""


class Gap(msgspec.Struct, frozen=True, kw_only=True):
    """Events missing from the history, because they were dropped before they could be written.

    Times are the wall times of the last event before it and the first one after it.
    """

    first_number: int
    last_number: int
    from_ms: int
    to_ms: int


class Kind(StrEnum):
    """The kind of record that a query asks for."""

    HOLD = "hold"
    WAIT = "wait"


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """A query of the history. Times are wall time (milliseconds); answers have the newest first."""

    kind: Kind = Kind.HOLD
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
    """Only records after this place: :meth:`HeldOnce.place` or :meth:`WaitedOnce.place`."""


class HeldOnce(msgspec.Struct, frozen=True, kw_only=True):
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


class WaitedOnce(msgspec.Struct, frozen=True, kw_only=True):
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


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a query, with the state and the gaps of the history."""

    state: HistoryState | None
    """Read before the rows, so they are complete up to it; None: nothing was ever written."""
    entries: tuple[HeldOnce, ...] | tuple[WaitedOnce, ...]
    has_more: bool
    gaps: tuple[Gap, ...]
    """The gaps in the time of the query, the latest first, at most ``GAPS_MAX``."""
    began_ms: int | None
    """When the history of this cluster, or the earliest that it was restored from, began."""


GAPS_MAX = 100
"""Gaps in one answer."""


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

    async def begin(self, claim: Claim, beginning: Beginning) -> HistoryState:
        """Begin the history of a cluster, unless it has begun.

        One that is not whole is *unsettled*: its holds must be compared with the lock table.
        """
        ...

    async def append(self, claim: Claim, after: int, changes: Changes) -> HistoryState:
        """Apply changes if ``after`` is the last event in the history, so each applies once."""
        ...

    async def skip(self, claim: Claim, gap: Gap) -> HistoryState:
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
        claim: Claim,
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

    async def prune(self, claim: Claim, keep: Retention, rows_max: int) -> int:
        """Delete at most ``rows_max`` of the oldest rows that are beyond ``keep``.

        Rows of clusters that have written nothing for as long are deleted as well.

        Returns:
            The number of deleted rows; if it is below ``rows_max``, no more are to be deleted.

        """
        ...

    async def find(self, cluster_id: str, question: Question) -> Found:
        """Answer a query from the history of a cluster and of those it was restored from."""
        ...
