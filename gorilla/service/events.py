"""The events of the lock table on this node, for watchers and for the history.

The event log is bounded by count and by memory. A node that was down or installed a snapshot starts
from the events stored in the replicated state (``limits.EVENTS_REMEMBERED_MAX``).
"""

import asyncio
import logging
from array import array
from collections.abc import Sequence
from typing import Final, cast

import msgspec

from gorilla.domain.commands import RecordMembers
from gorilla.domain.events import Event
from gorilla.domain.limits import RECORDED_MEMBERS_MAX
from gorilla.service.background import wait_for_event
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import DrainingError, GorillaError, NoLeaderError, StartingError
from gorilla.service.ports import Consensus, EventSource, Role
from gorilla.service.replication.proposals import Proposals
from gorilla.service.replication.replica import LockReplica

_log = logging.getLogger("gorilla.service.member_events")

RETAINED_EVENTS_MAX: Final = 65_536
"""Maximum number of events retained: a few seconds of events at full load, and hours at ordinary
load."""

RETAINED_BYTES_MAX: Final = 32 * 1024 * 1024
"""Maximum estimated memory of the retained events."""

_EVENT_OVERHEAD_BYTES: Final = 600
"""Memory overhead of an event beyond its encoded fields: objects, integers and its ring slot."""

_encode: Final = msgspec.msgpack.Encoder().encode

READ_BARRIER_TIMEOUT_S: Final = 5.0
"""Timeout for catching up with the leader when a watcher asks for an unknown event id."""

MEMBERS_CHECK_INTERVAL_S: Final = 1.0
PROPOSE_TIMEOUT_S: Final = 5.0


class EventLog:
    """A ring buffer of applied events (an :class:`~gorilla.service.ports.EventSource`)."""

    def __init__(
        self,
        replica: LockReplica,
        *,
        events_max: int = RETAINED_EVENTS_MAX,
        bytes_max: int = RETAINED_BYTES_MAX,
    ) -> None:
        """Retain up to ``events_max`` events in about ``bytes_max`` bytes, but at least one."""
        self._replica = replica
        self._bytes_max = bytes_max
        # Event numbers are consecutive, so an event's slot is its number modulo the length.
        self._ring: list[Event | None] = [None] * events_max
        self._sizes = array("L", bytes(events_max * array("L").itemsize))
        self._length = events_max
        self._bytes = 0
        self._first = 1
        self._last = 0
        self._waiting: asyncio.Future[None] | None = None
        self._reload()
        replica.subscribe_to_events(self._on_applied, self._reload)

    @property
    def first_number(self) -> int:
        return self._first

    @property
    def last_number(self) -> int:
        return self._last

    @property
    def retained_bytes(self) -> int:
        """Estimated memory of the retained events."""
        return self._bytes

    def after(self, event_number: int, limit: int) -> Sequence[Event]:
        start = max(event_number + 1, self._first)
        count = min(self._last + 1 - start, limit)
        if count <= 0:
            return ()
        low = start % len(self._ring)
        found = self._ring[low : low + count]
        found += self._ring[: count - len(found)]
        return cast("list[Event]", found)

    def wait_for_next_event(self) -> asyncio.Future[None]:
        if self._waiting is None or self._waiting.done():
            self._waiting = asyncio.get_running_loop().create_future()
        return self._waiting

    def _reload(self) -> None:
        """Add the recent events of a newly loaded state; drop older ones if there is a gap."""
        table = self._replica.table
        self._on_applied(0, [event for event in table.recent_events if event.number > self._last])
        if table.event_counter != self._last:
            self._reset_to(table.event_counter + 1)
            self._wake_watchers()

    def _on_applied(self, _index: int, events: Sequence[Event]) -> None:
        """Append newly applied events; if numbers were skipped, drop the older events first."""
        if not events:
            return
        if events[0].number != self._last + 1:
            self._reset_to(events[0].number)
        # Encoding the whole batch is far cheaper than measuring each field.
        count = events[-1].number - self._last
        size = _EVENT_OVERHEAD_BYTES + len(_encode(events)) // count
        ring, sizes, length = self._ring, self._sizes, self._length
        for event in events:
            slot = event.number % length
            if ring[slot] is not None:
                self._bytes -= sizes[slot]
                self._first += 1
            ring[slot], sizes[slot] = event, size
            self._bytes += size
        self._last = events[-1].number
        if self._bytes > self._bytes_max:
            self._drop_events_before(self._last, self._bytes_max)
        if self._waiting is not None:
            self._wake_watchers()

    def _drop_events_before(self, event_number: int, bytes_max: int = 0) -> None:
        """Drop events before ``event_number``, oldest first, until at most ``bytes_max`` remain."""
        while self._first < event_number and self._bytes > bytes_max:
            slot = self._first % self._length
            self._ring[slot] = None
            self._bytes -= self._sizes[slot]
            self._first += 1

    def _reset_to(self, event_number: int) -> None:
        """Drop all events, and expect the next event to have ``event_number``."""
        self._drop_events_before(self._last + 1)
        self._first = event_number
        self._last = event_number - 1

    def _wake_watchers(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting.done():
            waiting.set_result(None)


class StreamStart(msgspec.Struct, frozen=True):
    number: int
    """Number of the event that precedes the first one to send; this node has applied it."""
    unknown: int | None = None
    """The requested event number, if the cluster has never had an event with that number."""


class EventService:
    """Chooses where a watcher's event stream starts, and whether this node can serve it."""

    def __init__(self, source: EventSource, consensus: Consensus, cluster: ClusterService) -> None:
        self.source = source
        self._consensus = consensus
        self._cluster = cluster

    @property
    def can_serve(self) -> bool:
        """Whether this node is ready to stream events; a partitioned node would send none."""
        return self._cluster.readiness().ready

    async def start(self, after: int | None) -> StreamStart:
        """Return where a stream starts: after event ``after``, or after the latest if it is None.

        A number beyond this node's last event is not an error, because it may come from a node that
        is further ahead. After a linearizable read barrier, a number that is still unknown does not
        belong to this cluster.

        Raises:
            NotServedError: This node can't serve events now; another one may.

        """
        self._require_ready()
        if after is None:
            return StreamStart(self.source.last_number)
        if after > self.source.last_number:
            await self._consensus.read_point(
                asyncio.get_running_loop().time() + READ_BARRIER_TIMEOUT_S
            )
        last = self.source.last_number
        return StreamStart(after) if after <= last else StreamStart(last, unknown=after)

    def _require_ready(self) -> None:
        readiness = self._cluster.readiness()
        if readiness.ready:
            return
        failed = {check.name: check.detail for check in readiness.checks if not check.ok}
        if "not_draining" in failed:
            raise DrainingError(f"{failed['not_draining']}: watch events at another one")
        if "leader_known" in failed:
            raise NoLeaderError(failed["leader_known"])
        raise StartingError("; ".join(failed.values()))


class MembershipRecorder:
    """Background task that turns each membership change into an event.

    Consensus changes the membership without a lock command. So the leader compares the membership
    with the one last recorded in the lock table and proposes the new one, which produces an
    ordinary event.
    """

    def __init__(self, consensus: Consensus, replica: LockReplica, proposals: Proposals) -> None:
        self._consensus = consensus
        self._replica = replica
        self._proposals = proposals

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            try:
                await self.record_if_changed()
            except GorillaError as error:
                # Nothing depends on this record, and the next step retries in a second.
                _log.debug("the members could not be recorded: %s", error)
            await wait_for_event(stop, MEMBERS_CHECK_INTERVAL_S)

    async def record_if_changed(self) -> None:
        """On the leader, record the membership if it differs from the recorded one.

        Raises:
            GorillaError: The proposal failed, or its outcome is unknown.

        """
        view = self._consensus.view()
        if view.role is not Role.LEADER or not self._replica.is_leading:
            return
        everyone = (view.me, *(one.member for one in view.progress))
        names = tuple(sorted({member.name for member in everyone}))[:RECORDED_MEMBERS_MAX]
        if names == self._replica.table.members:
            return
        deadline_s = asyncio.get_running_loop().time() + PROPOSE_TIMEOUT_S
        await self._proposals.submit(RecordMembers(view.applied_index, names), deadline_s)
