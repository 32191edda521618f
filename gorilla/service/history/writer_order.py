"""Chooses the node that writes the history: followers in name order, and the leader last.

Safety does not depend on the order, because the database admits one writer at a time. The order
moves the work off the leader, and lets a node that still has the next events write before one that
would have to record a gap.
"""

from typing import Final

import msgspec

from gorilla.domain.versions import SHARED_HISTORY_LEVEL
from gorilla.service.history.records import HistoryState
from gorilla.service.ports import Clock, ConsensusView, EventSource, Role

HIGHER_PRIORITY_WRITERS_MAX: Final = 2
"""Maximum number of higher-priority nodes that a writer waits for before it takes over."""

TAKEOVER_DELAY_S: Final = 2.0
"""How long a node waits per higher-priority writer before it takes over a stalled history."""


class WriterRank(msgspec.Struct, frozen=True, kw_only=True):
    """A node's rank among the history writers; it takes over if those ahead of it don't write."""

    term: int
    """The node's current term, as leader or follower."""
    ahead: int = 0
    """Number of nodes with priority over this one."""
    ahead_with_gap: int = 0
    """Replaces ``ahead`` when this node has dropped unwritten events, so that nodes which may still
    have them write first."""


def compute_writer_rank(view: ConsensusView, cluster_version: int) -> WriterRank | None:
    """Return a node's rank among the history writers, or None if it must not write now.

    Nodes may disagree for a while. Then either two write, which is safe, or none does until the
    next in order times out and takes over.

    Args:
        cluster_version: Below ``SHARED_HISTORY_LEVEL`` only the leader writes, because the leader
            may run a release that does not expect other writers.

    """
    is_leader, leader = view.role is Role.LEADER, view.leader
    if not view.caught_up:
        return None
    if cluster_version < SHARED_HISTORY_LEVEL:
        return WriterRank(term=view.term) if is_leader else None
    if not is_leader and (leader is None or view.role is not Role.FOLLOWER):
        return None
    others = [peer.member for peer in view.progress if peer.connected]
    before = [
        peer
        for peer in others
        if is_leader or (leader is not None and peer.id != leader.id and peer.name < view.me.name)
    ]
    return WriterRank(
        term=view.term,
        ahead=min(HIGHER_PRIORITY_WRITERS_MAX, len(before)),
        ahead_with_gap=HIGHER_PRIORITY_WRITERS_MAX + 1 if others else 0,
    )


class WriterTakeoverPolicy:
    """Decides whether this node writes the history, or leaves that to a higher-priority node.

    A node that took over continues to write until another node does, which it checks before each
    write.
    """

    def __init__(self, events: EventSource, clock: Clock) -> None:
        self._events = events
        self._clock = clock
        self._number = self._written_ms = -1
        self._progress_s = clock.monotonic()
        """When the history last advanced or was found up to date."""
        self._wrote_last = False
        self._may_take_over = False

    def is_idle(self, state: HistoryState | None) -> bool:
        """Return whether the history in ``state`` needs no write from this node."""
        if state is None:
            return False
        if self._events.last_number == state.number:
            return state.unsettled_ms is None
        # The history already has events that this node has yet to apply.
        return self._events.last_number < state.number

    def restart_takeover_timer(self) -> None:
        """Record that there was nothing to write, which restarts the takeover timer."""
        self._progress_s = self._clock.monotonic()

    def record_read(self, rank: WriterRank, state: HistoryState | None) -> None:
        """Record the history's state after a read; ``state`` is None if it has not begun."""
        number, written_ms = (0, 0) if state is None else (state.number, state.written_ms)
        if number != self._number:
            self._wrote_last = False
        if written_ms != self._written_ms or self.is_idle(state):
            self.restart_takeover_timer()
        self._number, self._written_ms = number, written_ms
        ahead = rank.ahead_with_gap if self.has_dropped_event_after(number) else rank.ahead
        is_overdue = self._clock.monotonic() - self._progress_s >= ahead * TAKEOVER_DELAY_S
        self._may_take_over = not self.is_idle(state) and (self._wrote_last or is_overdue)

    def record_write(self, state: HistoryState) -> None:
        self.restart_takeover_timer()
        self._number, self._written_ms = state.number, state.written_ms
        self._wrote_last, self._may_take_over = True, False

    def may_write_events(self, rank: WriterRank, after_event: int) -> bool:
        """Return whether this node may write the events after ``after_event``."""
        is_able = self._wrote_last or not self.has_dropped_event_after(after_event)
        return self._may_take_over or (rank.ahead == 0 and is_able)

    def is_writer(self, rank: WriterRank) -> bool:
        """Return whether this node considers itself the current history writer."""
        return rank.ahead == 0 or self._wrote_last

    def has_dropped_event_after(self, event_number: int) -> bool:
        """Return whether this node has dropped the event right after ``event_number``."""
        return self._events.first_number > event_number + 1
