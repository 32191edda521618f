"""Bugs to plant in how events are produced, stored on nodes and delivered to watchers."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from gorilla.api.events.feed import EventFeed
from gorilla.domain.events import Event, Extended
from gorilla.domain.state.working_state import WorkingState
from gorilla.service.events import EventLog, EventService, MembershipRecorder, StreamStart
from tests.support.sim.patching import both, replaced
from tests.support.sim.planted.queues import frozen_without


def extension_not_told() -> AbstractContextManager[None]:
    """Emit no event for an extension."""

    def begin(self: Any, *given: Any) -> None:
        def record(event: Event) -> None:
            if isinstance(event, Extended):
                self.event_counter -= 1
            else:
                self.events.append(event)

        original(self, *given)
        self.record = record

    original = WorkingState.__init__
    return replaced(WorkingState, __init__=begin)


def end_in_a_session_told_twice() -> AbstractContextManager[None]:
    """Emit two end events for a hold that ends with its session."""

    def record_lease_end(self: Any, lease: Any, *, expired: bool, session: int = 0) -> None:
        original(self, lease, expired=expired, session=session)
        if session:
            original(self, lease, expired=expired)

    original = WorkingState.record_lease_end
    return replaced(WorkingState, record_lease_end=record_lease_end)


def members_not_noted() -> AbstractContextManager[None]:
    """Emit no event for a membership change."""

    async def step(_self: Any) -> None:
        pass

    return replaced(MembershipRecorder, record_if_changed=step)


def events_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave the latest events out of every snapshot."""
    return frozen_without(events=[])


def state_not_taken_over() -> AbstractContextManager[None]:
    """Ignore the events in a snapshot that is installed after the start."""

    def reload(self: Any) -> None:
        if not self._last:
            original(self)

    original = EventLog._reload
    return replaced(EventLog, _reload=reload)


def events_numbered_by_node() -> AbstractContextManager[None]:
    """Count events from the start of each process on."""

    def applied(self: Any, index: int, events: Sequence[Event]) -> None:
        numbered = enumerate(events, self._last + 1)
        original(self, index, [replace(event, number=number) for number, event in numbered])

    def reload(_self: Any) -> None:
        pass

    original = EventLog._on_applied
    return replaced(EventLog, _on_applied=applied, _reload=reload)


def ring_off_by_one() -> AbstractContextManager[None]:
    """Skip the first slot of the ring buffer when a read wraps around."""

    def after(self: Any, number: int, limit: int) -> Sequence[Event]:
        found = original(self, number, limit)
        return [one for one in found if one.number % len(self._ring)] or found

    original = EventLog.after
    return replaced(EventLog, after=after)


def leader_not_asked() -> AbstractContextManager[None]:
    """Treat an event number that this node has not reached as one that was never issued."""

    async def start(self: Any, after: int | None) -> StreamStart:
        last = self.source.last_number
        if after is None or after <= last:
            return await original(self, after)
        self._require_ready()
        return StreamStart(last, unknown=after)

    original = EventService.start
    return replaced(EventService, start=start)


def gap_not_told() -> AbstractContextManager[None]:
    """Start a stream at the oldest stored event, without reporting the gap."""

    def begin(self: Any, stream: Any, wanted: Any, start: StreamStart) -> None:
        first = max(start.number, self._source.first_number - 1)
        original(self, stream, wanted, StreamStart(first, start.unknown))

    original = EventFeed.start_stream
    return replaced(EventFeed, start_stream=begin)


def unknown_not_told() -> AbstractContextManager[None]:
    """Start from now when an unknown event number is requested, without reporting that."""

    def begin(self: Any, stream: Any, wanted: Any, start: StreamStart) -> None:
        original(self, stream, wanted, StreamStart(start.number))

    original = EventFeed.start_stream
    return replaced(EventFeed, start_stream=begin)


def hole_in_a_stream() -> AbstractContextManager[None]:
    """Silently skip ahead when a watcher's next event has been dropped."""

    def feed(self: Any, watcher: Any) -> None:
        if not watcher.stream.is_full:
            watcher.position = max(watcher.position, self._source.first_number - 1)
        original(self, watcher)

    original = EventFeed._send_pending_events
    return replaced(EventFeed, _send_pending_events=feed)


def rest_of_a_piece_lost() -> AbstractContextManager[None]:
    """Treat a watcher as caught up after each chunk of events."""

    def piece(self: Any, *args: Any) -> Any:
        return replace(original(self, *args), end=self._source.last_number)

    original = EventFeed._next_chunk
    return replaced(EventFeed, _next_chunk=piece)


def slow_readers_passed_over() -> AbstractContextManager[None]:
    """Drop the events that happen while a watcher's stream is full."""

    def feed(self: Any, watcher: Any) -> None:
        if watcher.stream.is_full:
            watcher.position = self._source.last_number
        original(self, watcher)

    original = EventFeed._send_pending_events
    return replaced(EventFeed, _send_pending_events=feed)


def news_not_told() -> AbstractContextManager[None]:
    """Never wake the feed for new events."""
    return replaced(EventLog, _wake_watchers=lambda _self: None)


def streams_kept_while_cut_off() -> AbstractContextManager[None]:
    """Leave the streams open on a node that is cut off from the cluster."""
    return replaced(EventFeed, _is_unready_too_long=lambda _self, _now_s: False)


def served_while_cut_off() -> AbstractContextManager[None]:
    """Accept new streams, and leave them open, on a node that is not ready."""
    return both(
        streams_kept_while_cut_off(), replaced(EventService, _require_ready=lambda _self: None)
    )
