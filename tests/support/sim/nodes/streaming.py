"""Event streams without HTTP: a node's feed at one end, delayed bytes at the other.

The feed, the event service and the frames are real. This module does the API's part: it looks up
the start position, sends the response head, opens the stream and closes it.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from gorilla.api.events.feed import EventFeed
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.streams import StreamEndReason
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import NotServedError
from gorilla.service.events import EventService, MembershipRecorder, StreamStart
from tests.support.sim.record.watch_history import EventLogSample, Watch

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.nodes.parts import Process
    from tests.support.sim.world import World

LIMITS = HttpLimits(heartbeat_s=0.8, sweep_s=0.2, unserved_s_max=0.7, reader_s_max=0.8)
FULL_BYTES = 3_000
"""Unread bytes at which a stream counts as full, until they fall to a quarter of this."""
HEAD_S_MAX = 0.01
"""Longest time to send the response head, after which the stream is open."""


class EventEndpoint:
    """A node's event feed and member recorder, assembled as the daemon does."""

    def __init__(self, process: "Process", node: "SimNode") -> None:
        self.cluster = ClusterService(process.driver, process.replica, node.machine.clock, "1")
        service = EventService(process.events, process.driver, self.cluster)
        self.feed = EventFeed(service, LIMITS)
        noting = MembershipRecorder(process.driver, process.replica, process.proposals)
        node.run_task(noting.run(asyncio.Event()))


def sample_event_log(node: "SimNode", *, with_events: bool = False) -> EventLogSample | None:
    """Return a sample of a node's event log; None if the node is down."""
    process = node.process
    if process is None:
        return None
    log, most = process.events, node.machine.events_kept
    return EventLogSample(
        at=node.scheduler.now,
        node=node.id,
        life=node.life,
        index=process.replica.applied_index,
        first=log.first_number,
        last=log.last_number,
        kept_max=most,
        events=tuple(log.after(0, 2 * most)) if with_events else (),
    )


class Stream:
    """A watcher's connection, which the node's feed sees as a streaming response."""

    def __init__(self, world: "World", node: "SimNode", watch: Watch) -> None:
        self.watch = watch
        self.is_closed = False
        """Whether the watcher has disconnected, or knows that the node closed the stream."""
        self.arrived = bytearray()
        """The bytes that the watcher has yet to read."""
        self._world = world
        self._node = node
        self._rng = world.scheduler.random(f"{watch.watcher} {watch.number}")
        self._feed: EventFeed | None = None
        self._why: StreamEndReason | None = None
        self._unread = 0
        self._is_full = False
        self._is_gone = False
        """Whether the node has noticed that the watcher disconnected."""
        self._room: Callable[[], None] | None = None
        self._next_at = 0.0
        world.scheduler.after(world.client_latency(), self._on_request)

    # The node's side

    def _on_request(self) -> None:
        if not self._node.is_up:
            self._close()
            return
        self.watch.life = self._node.life
        self._node.post(0.0, self._begin)

    def _begin(self) -> None:
        process = self._node.process
        if process is not None and process.edge is not None:
            self.watch.asked = sample_event_log(self._node)
            self._node.run_task(self._serve(process.edge.feed))

    async def _serve(self, feed: EventFeed) -> None:
        try:
            feed.require_capacity()
            start = await feed.events.start(self.watch.after)
        except NotServedError as error:
            self._world.happens(f"watch: {type(error).__name__}")
            self._later(self._close)
            return
        self._node.post(self._rng.uniform(0.0, HEAD_S_MAX), self._open, feed, start)

    def _open(self, feed: EventFeed, start: StreamStart) -> None:
        if self._is_gone:
            return
        self._feed = feed
        self.watch.opened = sample_event_log(self._node)
        feed.start_stream(self, self.watch.wanted, start)  # type: ignore[arg-type]  # all that it needs

    @property
    def is_open(self) -> bool:
        """Whether something may be written."""
        return self._feed is not None and self._why is None

    @property
    def is_full(self) -> bool:
        """Whether the reader has left too much unread."""
        return self._is_full

    def on_writable(self, callback: Callable[[], None]) -> None:
        """Call back whenever a reader that was full has read most of it."""
        self._room = callback

    def send(self, data: bytes) -> None:
        """Send data, which arrives after all earlier data."""
        self._unread += len(data)
        self._is_full = self._unread >= FULL_BYTES
        self._later(self._arrive, data)

    def end(self, why: StreamEndReason) -> None:
        """Close the stream, if it is open."""
        if not self.is_open:
            return
        self._why, self.watch.ended_at = why, self._world.scheduler.now
        self._world.happens(f"watch: ended, {why}")
        assert self._feed is not None
        asyncio.get_running_loop().call_soon(self._feed.remove, self, why)
        if why is StreamEndReason.SLOW:
            self._world.scheduler.after(self._world.client_latency(), self._reset)
        else:
            self._later(self._close)

    def _has_room(self) -> None:
        if self.is_open and self._room is not None:
            self._room()

    # In transit

    def _later(self, call: Callable[..., None], *args: object) -> None:
        """Schedule a call on the watcher's side, after everything that was sent before."""
        now = self._world.scheduler.now
        self._next_at = max(self._next_at, now + self._world.client_latency())
        self._world.scheduler.after(self._next_at - now, call, *args)

    def _arrive(self, data: bytes) -> None:
        if not self.is_closed:
            self.arrived += data

    def _close(self) -> None:
        self.is_closed = True

    def _reset(self) -> None:
        """Lose some of what the reader has not read yet, and the rest of the stream."""
        if not self.is_closed:
            del self.arrived[self._rng.randint(0, len(self.arrived)) :]
            self.is_closed = True

    # The reader's side

    def read(self, most: int) -> bytes:
        """Read up to ``most`` of the bytes that have arrived."""
        if not self._is_alive():
            self.watch.ended_at = min(self.watch.ended_at, self._world.scheduler.now)
            self._reset()
        data = bytes(self.arrived[:most])
        del self.arrived[:most]
        self._unread -= len(data)
        if self._is_full and self._unread <= FULL_BYTES // 4:
            self._is_full = False
            self._post(self._has_room)
        return data

    def leave(self) -> None:
        """Disconnect; the node notices after a delay."""
        self.is_closed = True
        self._world.scheduler.after(self._world.client_latency(), self._post, self._on_disconnect)

    def _on_disconnect(self) -> None:
        self._is_gone = True
        self.end(StreamEndReason.GONE)

    def _is_alive(self) -> bool:
        """Return whether the process that serves this stream, or will, is still running."""
        return self._node.is_up and self.watch.life in {0, self._node.life}

    def _post(self, call: Callable[..., None], *args: object) -> None:
        if self._node.is_up and self.watch.life == self._node.life:
            self._node.post(0.0, call, *args)
