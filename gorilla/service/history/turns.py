"""Which node writes the history: the followers in order of their names, and the leader last.

The order is not needed for safety, as the database lets one writer in at a time. It keeps the work
off the leader, and lets a node that still has the next events write before one that would have to
record a gap.
"""

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from gorilla.domain.outcomes import Lease
from gorilla.domain.versions import SHARED_HISTORY_LEVEL
from gorilla.service.history.records import HistoryState
from gorilla.service.ports import Clock, ConsensusView, EventSource, Role

RANK_MAX: Final = 2
"""Most nodes that a node waits for before it writes, however many come first."""

TURN_S: Final = 2.0
"""Time for which a node waits for each node that comes first, while nobody writes."""


class WriterRank(msgspec.Struct, frozen=True, kw_only=True):
    """A node's place in the order of writers: it writes what those before it have left."""

    term: int
    """The term that it leads, or whose leader it follows."""
    place: int = 0
    """Number of nodes that come first."""
    place_without: int = 0
    """Its place if it has dropped events that the history lacks, as others may still have them."""


class HistorySource(Protocol):
    """The node as the history writer needs it, beside the events. No method may block."""

    def cluster_id(self) -> str:
        """Return the cluster's id; empty while it has not been formed."""
        ...

    def duty(self) -> WriterRank | None:
        """Return this node's place among the writers; None: it must not write now."""
        ...

    def fencing_counter(self) -> int:
        """Return the largest fencing token ever given."""
        ...

    def leases(self, after: str, limit: int) -> Sequence[Lease]:
        """Return about ``limit`` leases of locks whose names come after ``after``, in order."""
        ...

    def lease(self, resource: str, fencing_token: int) -> Lease | None:
        """Return the lease of that number; None when it is held no more."""
        ...

    def stamped_wall_ms(self) -> int:
        """Return the wall time of the last applied entry, as its leader stamped it."""
        ...


def rank_of(view: ConsensusView, cluster_version: int) -> WriterRank | None:
    """Return a node's place among the writers: followers in order of their names, the leader last.

    Nodes may disagree for a while. Then two write, which is safe, or none does until the next in
    order has waited long enough.

    Args:
        view: The node's view of consensus.
        cluster_version: Below ``SHARED_HISTORY_LEVEL`` only the leader writes, as a release may
            lead that does not know of other writers.

    """
    is_leader, leader = view.role is Role.LEADER, view.leader
    if not view.caught_up:
        return None
    if cluster_version < SHARED_HISTORY_LEVEL:
        return WriterRank(term=view.term) if is_leader else None
    if not is_leader and (leader is None or view.role is not Role.FOLLOWER):
        return None
    others = [one.member for one in view.progress if one.connected]
    before = [
        one
        for one in others
        if is_leader or (leader is not None and one.id != leader.id and one.name < view.me.name)
    ]
    return WriterRank(
        term=view.term,
        place=min(RANK_MAX, len(before)),
        place_without=RANK_MAX + 1 if others else 0,
    )


class Turns:
    """The turn of this node: it writes when the nodes before it don't.

    A node that had to step in goes on until another one writes, and checks for that each time.
    """

    def __init__(self, events: EventSource, clock: Clock) -> None:
        """Compare the history with ``events``, and measure waiting times with ``clock``."""
        self._events = events
        self._clock = clock
        self._number = self._written_ms = -1
        self._moved_s = clock.monotonic()
        self._is_writing = False
        self._is_free = False

    def is_idle(self, state: HistoryState | None) -> bool:
        """Return whether there is nothing to write, as far as this node knows."""
        if state is None:
            return False
        if self._events.last_number == state.number:
            return state.unsettled_ms is None
        # The history already has events that this node has yet to apply.
        return self._events.last_number < state.number

    def rested(self) -> None:
        """Record that there was nothing to write, so nobody is late."""
        self._moved_s = self._clock.monotonic()

    def looked(self, duty: WriterRank, state: HistoryState | None) -> None:
        """Record the state of the history after a read; None: it has not begun."""
        number, written_ms = (0, 0) if state is None else (state.number, state.written_ms)
        if number != self._number:
            self._is_writing = False
        if written_ms != self._written_ms or self.is_idle(state):
            self.rested()
        self._number, self._written_ms = number, written_ms
        place = duty.place_without if self._is_forgotten(number) else duty.place
        is_overdue = self._clock.monotonic() - self._moved_s >= place * TURN_S
        self._is_free = not self.is_idle(state) and (self._is_writing or is_overdue)

    def wrote(self, state: HistoryState) -> None:
        """Record the state of the history after a write by this node."""
        self.rested()
        self._number, self._written_ms = state.number, state.written_ms
        self._is_writing, self._is_free = True, False

    def has_come(self, duty: WriterRank, number: int) -> bool:
        """Return whether this node may write the events after ``number``."""
        is_able = self._is_writing or not self._is_forgotten(number)
        return self._is_free or (duty.place == 0 and is_able)

    def is_writer(self, duty: WriterRank) -> bool:
        """Return whether this node is the one that writes, as far as it knows."""
        return duty.place == 0 or self._is_writing

    def _is_forgotten(self, number: int) -> bool:
        """Whether this node has dropped the event that comes right after ``number``."""
        return self._events.first_number > number + 1
