"""The event feed, which streams events to all watchers of a node.

Watchers have no tasks of their own. An event wakes one callback, which makes a round over the
watchers and writes to each the events that it has not received yet. A round occupies the event loop
for a few milliseconds at a time, and for half of the time at most. Events that arrive during a
round go out together in the next one.
"""

import asyncio
from collections import deque
from functools import partial
from typing import Final

import msgspec

from gorilla.api.events.frames import (
    HEARTBEAT_FRAME,
    EventFilter,
    FrameEncoder,
    history_gap_frame,
    position_frame,
    unknown_event_id_frame,
)
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.streams import StreamEndReason, StreamResponse
from gorilla.service.background import RecurringTimer
from gorilla.service.errors import OverloadedError
from gorilla.service.events import EventService, StreamStart

ITERATION_BUDGET_S: Final = 0.002
"""Time budget for writing to watchers in one iteration of the event loop."""

SEND_ROUND_PAUSE_S_MAX: Final = 0.1
"""Longest pause between two rounds of sending events to the watchers."""

CHUNK_EVENTS_MAX: Final = 256
"""Maximum number of events examined for one watcher before the next watcher is served."""

CACHED_CHUNKS_MAX: Final = 64
"""Maximum number of encoded event chunks cached during one round of sending, for reuse by other
watchers at the same position."""

RECONNECT_DELAY_MS_MIN: Final = 1_000
RECONNECT_DELAY_STEP_MS: Final = 373
RECONNECT_DELAY_SPREAD_MS: Final = 1_000
"""The range over which the watchers' reconnection delays are spread, so that the clients of a
stopped node don't all reconnect at once."""


class EventChunk(msgspec.Struct, frozen=True):
    """The encoded frames for a consecutive range of events, after filtering."""

    data: bytes
    last_sent: int
    """Number of the last event in ``data``, or 0 if no event passed the filter."""
    end: int
    """Number of the last event examined."""


class Watcher:
    """A client's event stream, with its filter and its position in the event log."""

    __slots__ = (
        "event_filter",
        "full_since_s",
        "heartbeat_due",
        "is_due",
        "last_sent",
        "position",
        "stream",
        "written_s",
    )

    def __init__(self, stream: StreamResponse, event_filter: EventFilter, position: int) -> None:
        """Create a watcher that receives the events after the event number ``position``."""
        self.stream = stream
        self.event_filter = event_filter
        self.position = position
        self.last_sent = position
        self.written_s = 0.0
        self.full_since_s: float | None = None
        self.is_due = False
        self.heartbeat_due = False


class EventStreamCounters(msgspec.Struct):
    """Counts of opened and ended event streams, and of bytes sent, since the node started."""

    opened: int = 0
    sent_bytes: int = 0
    ended: dict[StreamEndReason, int] = msgspec.field(
        default_factory=lambda: dict.fromkeys(StreamEndReason, 0)
    )


class EventFeed:
    """Sends new events to all watchers (open event streams) of this node."""

    def __init__(self, events: EventService, limits: HttpLimits) -> None:
        self.events = events
        self.counts = EventStreamCounters()
        self.watcher_count = 0
        """The number of open event streams; every wait reads it."""
        self._source = events.source
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._frames = FrameEncoder()
        self._watchers: dict[StreamResponse, Watcher] = {}
        self._due: deque[Watcher] = deque()
        self._chunks: dict[tuple[EventFilter, int], EventChunk] = {}
        self._is_round_running = False
        self._is_round_scheduled = False
        self._round_s = 0.0
        self._next_round_s = 0.0
        self._last_round_event_number = 0
        self._unready_since_s: float | None = None
        self._round_task = RecurringTimer(
            self._loop, "event feed", self._continue_send_round, 0, lambda: self._is_round_running
        )
        self._sweeping = RecurringTimer(
            self._loop,
            "sweep of watchers",
            self._sweep_watchers,
            limits.sweep_s,
            lambda: self._watchers,
        )

    def require_capacity(self) -> None:
        """Refuse a new watcher if the node has reached its limit.

        Raises:
            OverloadedError: The limit is reached.

        """
        if len(self._watchers) >= self._limits.watchers_max:
            raise OverloadedError(
                f"this node has reached its limit of {self._limits.watchers_max} watchers "
                "(http.max_watchers)"
            )

    def start_stream(
        self, stream: StreamResponse, event_filter: EventFilter, start: StreamStart
    ) -> None:
        """Start a stream; its first frame gives the start position, or reports missed events."""
        first, number = self._source.first_number, start.number
        if start.unknown is not None:
            opening = unknown_event_id_frame(start.unknown, number)
        elif number + 1 < first:
            opening = history_gap_frame(number, first)
            number = first - 1
        else:
            opening = position_frame(number)
        self.add_watcher(stream, event_filter, number, opening)

    def add_watcher(
        self, stream: StreamResponse, event_filter: EventFilter, position: int, first_frame: bytes
    ) -> None:
        """Add an open stream to the feed.

        Args:
            stream: The stream.
            event_filter: The filter of its events.
            position: The number of the event before the first one to send.
            first_frame: The first frame to send.

        """
        watcher = self._watchers[stream] = Watcher(stream, event_filter, position)
        self.watcher_count = len(self._watchers)
        self.counts.opened += 1
        retry_ms = (
            RECONNECT_DELAY_MS_MIN
            + self.counts.opened * RECONNECT_DELAY_STEP_MS % RECONNECT_DELAY_SPREAD_MS
        )
        self._write(watcher, b"retry: %d\n\n%b" % (retry_ms, first_frame))
        stream.on_writable(partial(self._schedule_watcher, watcher))
        self._schedule_watcher(watcher)
        self._sweeping.start()

    def remove(self, stream: StreamResponse, reason: StreamEndReason) -> None:
        """Remove a stream that has ended."""
        del self._watchers[stream]
        self.watcher_count = len(self._watchers)
        self.counts.ended[reason] += 1
        if not self._watchers:
            self._sweeping.stop()
            self._unready_since_s = None

    def close_all_streams(self) -> None:
        """Close all streams, so that their readers reconnect to another node."""
        for stream in list(self._watchers):
            stream.end(StreamEndReason.STOPPED)

    # Rounds of sending events to the watchers

    def _schedule_watcher(self, watcher: Watcher) -> None:
        self._enqueue_watcher(watcher)
        if not self._is_round_running:
            self._start_sending()

    def _enqueue_watcher(self, watcher: Watcher) -> None:
        if not watcher.is_due:
            watcher.is_due = True
            self._due.append(watcher)

    def _start_sending(self) -> None:
        self._is_round_running = True
        self._round_s = self._loop.time()
        self._last_round_event_number = self._source.last_number
        self._round_task.start()

    def _begin_send_round(self) -> None:
        """Start a round, which sends every watcher its pending events."""
        self._is_round_scheduled = False
        for watcher in self._watchers.values():
            self._enqueue_watcher(watcher)
        if not self._is_round_running:
            self._start_sending()

    def _continue_send_round(self) -> None:
        until_s = self._loop.time() + ITERATION_BUDGET_S
        while self._due:
            watcher = self._due.popleft()
            watcher.is_due = False
            if watcher.stream.is_open:
                self._send_pending_events(watcher)
            if self._loop.time() >= until_s:
                return
        self._is_round_running = False
        self._chunks.clear()
        now_s = self._loop.time()
        self._next_round_s = now_s + min(SEND_ROUND_PAUSE_S_MAX, now_s - self._round_s)
        self._schedule_send_round()

    def _schedule_send_round(self) -> None:
        """Schedule the next round of sending: soon if events are pending, else on a new event."""
        if self._is_round_scheduled or not self._watchers:
            return
        if self._source.last_number > self._last_round_event_number:
            self._loop.call_at(self._next_round_s, self._begin_send_round)
        else:
            self._source.wait_for_next_event().add_done_callback(self._on_event)
        self._is_round_scheduled = True

    def _on_event(self, _wakeup: asyncio.Future[None]) -> None:
        self._loop.call_at(self._next_round_s, self._begin_send_round)

    def _send_pending_events(self, watcher: Watcher) -> None:
        if watcher.stream.is_full:
            return
        last = self._source.last_number
        if watcher.position < last:
            if watcher.position + 1 < self._source.first_number:
                watcher.stream.end(StreamEndReason.BEHIND)
                return
            chunk = self._next_chunk(watcher.event_filter, watcher.position)
            watcher.position = chunk.end
            if chunk.last_sent:
                watcher.last_sent = chunk.last_sent
                self._write(watcher, chunk.data)
            if chunk.end < last:
                self._enqueue_watcher(watcher)
                return
        if watcher.heartbeat_due:
            self._send_heartbeat(watcher)

    def _next_chunk(self, event_filter: EventFilter, position: int) -> EventChunk:
        key = (event_filter, position)
        chunk = self._chunks.get(key)
        if chunk is None:
            events = self._source.after(position, CHUNK_EVENTS_MAX)
            data, last_sent = self._frames.encode_matching(events, event_filter)
            chunk = EventChunk(data, last_sent, events[-1].number)
            if len(self._chunks) >= CACHED_CHUNKS_MAX:
                self._chunks.clear()
            self._chunks[key] = chunk
        return chunk

    def _send_heartbeat(self, watcher: Watcher) -> None:
        """Send a heartbeat; if events were filtered out, advance the reader's last event id."""
        watcher.heartbeat_due = False
        if watcher.last_sent < watcher.position:
            watcher.last_sent = watcher.position
            self._write(watcher, HEARTBEAT_FRAME + position_frame(watcher.position))
        else:
            self._write(watcher, HEARTBEAT_FRAME)

    def _write(self, watcher: Watcher, data: bytes) -> None:
        watcher.stream.send(data)
        watcher.written_s = self._loop.time()
        watcher.heartbeat_due = False
        self.counts.sent_bytes += len(data)

    # The periodic check of all watchers

    def _sweep_watchers(self) -> None:
        """Drop slow watchers, schedule heartbeats, and close all streams if unready too long."""
        now_s = self._loop.time()
        if self._is_unready_too_long(now_s):
            self.close_all_streams()
            return
        for watcher in self._watchers.values():
            self._check_watcher(watcher, now_s)
        if self._due and not self._is_round_running:
            self._start_sending()

    def _check_watcher(self, watcher: Watcher, now_s: float) -> None:
        if not watcher.stream.is_full:
            watcher.full_since_s = None
            if now_s - watcher.written_s >= self._limits.heartbeat_s:
                watcher.heartbeat_due = True
                self._enqueue_watcher(watcher)
        elif watcher.full_since_s is None:
            watcher.full_since_s = now_s
        elif (
            now_s - watcher.full_since_s >= self._limits.reader_s_max
            or watcher.position + 1 < self._source.first_number
        ):
            watcher.stream.end(StreamEndReason.SLOW)

    def _is_unready_too_long(self, now_s: float) -> bool:
        """Return whether this node has been unready for so long that its streams must be closed."""
        if self.events.can_serve:
            self._unready_since_s = None
            return False
        if self._unready_since_s is None:
            self._unready_since_s = now_s
        return now_s - self._unready_since_s >= self._limits.unserved_s_max
