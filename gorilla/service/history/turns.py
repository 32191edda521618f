"""The turns of the nodes at writing the history, as far as one node can tell."""

from typing import Final

from gorilla.service.history.node import Duty
from gorilla.service.history.records import HistoryState
from gorilla.service.ports import Clock, EventSource

TURN_S: Final = 2.0
"""Time for which a node waits for each node that comes first, while nobody writes."""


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

    def looked(self, duty: Duty, state: HistoryState | None) -> None:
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

    def has_come(self, duty: Duty, number: int) -> bool:
        """Return whether this node may write the events after ``number``."""
        is_able = self._is_writing or not self._is_forgotten(number)
        return self._is_free or (duty.place == 0 and is_able)

    def is_writer(self, duty: Duty) -> bool:
        """Return whether this node is the one that writes, as far as it knows."""
        return duty.place == 0 or self._is_writing

    def _is_forgotten(self, number: int) -> bool:
        """Whether this node has dropped the event that comes right after ``number``."""
        return self._events.first_number > number + 1
