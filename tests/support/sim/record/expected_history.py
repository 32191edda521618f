"""The holds and waits according to the Raft log: the reference for the stored history.

This is implemented from the events' definitions, independently of the history's own code.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    Extended,
    ForceReleasedEvent,
    GapLifted,
    LeftEvent,
    ReleasedEvent,
)
from tests.support.sim.record.history import History

CLOCK_TOLERANCE_MS = 1
"""How much the offset between wall time and cluster time may vary among events that one clock
stamped."""

Ended = ReleasedEvent | Expired | ForceReleasedEvent


@dataclass(slots=True)
class HoldEvents:
    """The events of one hold: its grant, its extensions and its end."""

    grant: Acquired
    extensions: list[Extended] = field(default_factory=list)
    end: Ended | None = None

    @property
    def token(self) -> int:
        """Its fencing token."""
        return self.grant.fencing_token

    @property
    def events(self) -> list[Acquired | Extended | Ended]:
        """All events of the hold, in order."""
        return [self.grant, *self.extensions, *([self.end] if self.end else [])]

    @property
    def last_for(self) -> Acquired | Extended:
        """The last grant or extension, which sets the hold's expiry."""
        return self.extensions[-1] if self.extensions else self.grant

    def is_held_at(self, number: int) -> bool:
        """Return whether the hold is open right after the event with this number."""
        return self.grant.number <= number and (self.end is None or self.end.number > number)


class ExpectedHistory:
    """All events of a run in order, also grouped by hold and by wait."""

    def __init__(self, history: History) -> None:
        term_of = {one.index: one.term for one in history.commits}
        self.events: list[Event] = []
        self.terms: list[int] = []
        """For each event, the term of the entry that caused it."""
        self.stories: dict[int, HoldEvents] = {}
        self.left: dict[int, LeftEvent] = {}
        for entry in history.effects:
            for step in entry.steps:
                for event in step.events:
                    assert event.number == len(self.events) + 1, event
                    self.events.append(event)
                    self.terms.append(term_of.get(entry.index, 0))
                    self._follow(event)

    @property
    def last(self) -> int:
        """Number of the last event."""
        return len(self.events)

    def term(self, number: int) -> int:
        """Return the term in which an event came about; 0 before the first one."""
        return self.terms[number - 1] if number else 0

    def is_at(self, number: int, wall_ms: int) -> bool:
        """Return whether the event with this number has this wall time."""
        return number > 0 and self.events[number - 1].wall_ms == wall_ms

    def held_at(self, number: int) -> frozenset[int]:
        """Return the fencing tokens of what is held right after an event."""
        return frozenset(one.token for one in self.stories.values() if one.is_held_at(number))

    def after(self, number: int) -> Iterator[Event]:
        """Yield the events after the given number."""
        yield from self.events[number:]

    def is_one_clock(self, first: int, last: int) -> bool:
        """Whether the wall times of these events are of clocks that agree."""
        those = self.events[max(0, first - 1) : last]
        offsets = [one.wall_ms - one.now_ms for one in those] or [0]
        return max(offsets) - min(offsets) <= CLOCK_TOLERANCE_MS

    def _follow(self, event: Event) -> None:
        match event:
            case Acquired():
                self.stories[event.fencing_token] = HoldEvents(event)
            case Extended():
                self.stories[event.fencing_token].extensions.append(event)
            case ReleasedEvent() | Expired() | ForceReleasedEvent():
                self.stories[event.fencing_token].end = event
            case GapLifted():
                self.stories[event.fencing_token] = _hold_for_lifted_gap(event)
            case LeftEvent() if event.why != "already_done":
                self.left[event.number] = event


def _hold_for_lifted_gap(event: GapLifted) -> HoldEvents:
    """Return the hold of zero length by which the history records a lifted gap."""
    what = (event.number, event.now_ms, event.wall_ms, event.lock, event.holder)
    grant = Acquired(*what, event.fencing_token, 0, reason="lifted the gap of its policy")
    return HoldEvents(
        grant, end=ForceReleasedEvent(*what, event.fencing_token, 0, event.reason, event.holder)
    )


class MissingRanges:
    """The ranges of events that the stored history reports as missing."""

    def __init__(self, history: History) -> None:
        recorded = history.recorded
        began = 1 if recorded.state is None else recorded.state.began_number
        before = [(1, began - 1)] if began > 1 else []
        self.spans = before + [(gap.first_number, gap.last_number) for gap in recorded.gaps]
        self._settled_at = dict.fromkeys(before, 0)
        settled_at = behind = 0
        for write in recorded.writes:
            if write.name == "record_gap" and write.is_changed and write.before is not None:
                # The event right after a gap may carry a time from before the gap.
                if write.before.unsettled_ms is None and write.before.number != behind:
                    settled_at = write.before.number
                self._settled_at[write.span], behind = settled_at, write.span[1]

    def span_of(self, number: int) -> tuple[int, int] | None:
        """Return the span that an event is in."""
        return next((one for one in self.spans if one[0] <= number <= one[1]), None)

    def settled_before(self, story: HoldEvents) -> int:
        """Return the last event before the gaps that matter for a hold, and before its grant."""
        before = map(self.settled_before_span, self.touching(story))
        return min((story.grant.number, *before))

    def settled_before_span(self, span: tuple[int, int]) -> int:
        """Return the last settled event before a gap, whose time is the gap's start."""
        return self._settled_at.get(span, 0)

    def touching(self, story: HoldEvents) -> list[tuple[int, int]]:
        """Return the gaps that overlap a hold, and so may hide some of its events."""
        return [
            (first, last)
            for first, last in self.spans
            if last >= story.grant.number and (story.end is None or first <= story.end.number)
        ]
