"""The record of the history database in a run: its writes, its reads and its final rows."""

import contextvars
from dataclasses import dataclass, field

from gorilla.service.history.queries import HistoryResult
from gorilla.service.history.records import EndedWait, HistoryGap, HistoryQuery, HistoryState, Hold


@dataclass(slots=True, frozen=True)
class Write:
    """A transaction that the database committed, whether it changed anything or not."""

    at: float
    """True seconds."""
    node: str
    name: str
    """The name of the store's method."""
    term: int
    """The term that the writing node claimed."""
    first_kept: int
    """Number of the oldest event that the node had when it asked for this."""
    last_applied: int
    """Number of the last event that the node had applied then."""
    span: tuple[int, int]
    """Numbers of the first and last event that it was to add, or to skip."""
    before: HistoryState | None
    after: HistoryState
    is_changed: bool
    """Whether any row or the history's position changed."""
    shown: frozenset[int]
    """Fencing tokens of the holds that have not ended afterwards."""
    looked_at: int | None = None
    """For a write that settles holds: the history's last event at the time of the lookup."""


@dataclass(slots=True, kw_only=True)
class HistoryRead:
    """A history query and its response."""

    question: HistoryQuery
    node: str
    number: int = 0
    """Number of the last event that the node had applied when it queried the database."""
    term: int = 0
    """Term of the last entry that the node had applied then."""
    told: HistoryResult | None = None
    """None: no response."""

    def __str__(self) -> str:
        asked = self.question
        return f"{asked.kind} of {asked.resource} at {asked.at_ms}, asked at {self.node}"


current_read: contextvars.ContextVar[HistoryRead | None] = contextvars.ContextVar("reading")
"""The history query that the running task serves."""


@dataclass(slots=True)
class DatabaseRecord:
    """The history database's writes, reads and final rows."""

    writes: list[Write] = field(default_factory=list)
    readings: list[HistoryRead] = field(default_factory=list)
    is_over: bool = False
    """Whether the following fields hold the final rows, long after the last fault."""
    state: HistoryState | None = None
    holds: list[Hold] = field(default_factory=list)
    waits: list[EndedWait] = field(default_factory=list)
    gaps: list[HistoryGap] = field(default_factory=list)
    hung: tuple[float, float] | None = None
    """The interval (true seconds) in which the database hung without any other fault."""
