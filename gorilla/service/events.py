"""The events of the lock table on this node, for watchers and for the history.

The log of them is bounded in number and in memory. A node that was away or got a snapshot starts
from the events that the state itself remembers (``limits.EVENTS_REMEMBERED_MAX``).
"""

import asyncio
import logging
from array import array
from collections.abc import Sequence
from typing import Final, cast

import msgspec

from gorilla.domain.commands import NoteMembers
from gorilla.domain.events import Event
from gorilla.domain.limits import MEMBERS_NOTED_MAX
from gorilla.service.background import is_set_within
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import DrainingError, GorillaError, NoLeaderError, StartingError
from gorilla.service.ports import Consensus, EventSource, Role
from gorilla.service.replication.proposals import Proposals
from gorilla.service.replication.replica import LockReplica

_log = logging.getLogger("gorilla.service.member_events")

EVENTS_KEPT_MAX: Final = 65_536
"""Events kept: some seconds at full load, hours at an ordinary one."""

BYTES_KEPT_MAX: Final = 32 * 1024 * 1024
"""Estimated memory of the events kept."""

_FIXED_BYTES: Final = 600
"""Memory of an event beside its encoded fields: the objects, its numbers, its place here."""

_encode: Final = msgspec.msgpack.Encoder().encode

CONFIRM_S_MAX: Final = 5.0
"""Time limit for the leader's answer about an event id that this node does not know."""

MEMBERS_CHECK_S: Final = 1.0
PROPOSE_S_MAX: Final = 5.0


class EventLog:
    """A ring of events (an :class:`~gorilla.service.ports.EventSource`), fed by the replica."""

    def __init__(
        self,
        replica: LockReplica,
        *,
        events_max: int = EVENTS_KEPT_MAX,
        bytes_max: int = BYTES_KEPT_MAX,
    ) -> None:
        """Keep ``events_max`` events in about ``bytes_max`` bytes, and the newest in any case."""
        self._replica = replica
        self._bytes_max = bytes_max
        # An event stands at its number modulo the length: the numbers have no holes.
        self._ring: list[Event | None] = [None] * events_max
        self._sizes = array("L", bytes(events_max * array("L").itemsize))
        self._length = events_max
        self._bytes = 0
        self._first = 1
        self._last = 0
        self._waiting: asyncio.Future[None] | None = None
        self._reload()
        replica.watch(self._applied, self._reload)

    @property
    def first_number(self) -> int:
        return self._first

    @property
    def last_number(self) -> int:
        return self._last

    @property
    def bytes_kept(self) -> int:
        """Estimated memory of the events kept."""
        return self._bytes

    def after(self, number: int, limit: int) -> Sequence[Event]:
        start = max(number + 1, self._first)
        count = min(self._last + 1 - start, limit)
        if count <= 0:
            return ()
        low = start % len(self._ring)
        found = self._ring[low : low + count]
        found += self._ring[: count - len(found)]
        return cast("list[Event]", found)

    def wakeup(self) -> asyncio.Future[None]:
        if self._waiting is None or self._waiting.done():
            self._waiting = asyncio.get_running_loop().create_future()
        return self._waiting

    def _reload(self) -> None:
        """Add the events that a new state remembers; older ones stay if no number is missing."""
        table = self._replica.table
        self._applied(0, [event for event in table.recent_events if event.number > self._last])
        if table.event_counter != self._last:
            self._begin_at(table.event_counter + 1)
            self._wake()

    def _applied(self, _index: int, events: Sequence[Event]) -> None:
        """Add the events that follow the last one, or a hole after it."""
        if not events:
            return
        if events[0].number != self._last + 1:
            self._begin_at(events[0].number)
        # Encoding them together is far cheaper than asking each field for its size.
        count = events[-1].number - self._last
        size = _FIXED_BYTES + len(_encode(events)) // count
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
            self._drop_before(self._last, self._bytes_max)
        if self._waiting is not None:
            self._wake()

    def _drop_before(self, number: int, bytes_left: int = 0) -> None:
        """Drop the events before ``number``, until no more than ``bytes_left`` are kept."""
        while self._first < number and self._bytes > bytes_left:
            slot = self._first % self._length
            self._ring[slot] = None
            self._bytes -= self._sizes[slot]
            self._first += 1

    def _begin_at(self, number: int) -> None:
        """Drop all events; the next one is ``number``."""
        self._drop_before(self._last + 1)
        self._first = number
        self._last = number - 1

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting.done():
            waiting.set_result(None)


class StreamStart(msgspec.Struct, frozen=True):
    number: int
    """The event before the first one to send. This node has applied it."""
    unknown: int | None = None
    """The requested number, if the cluster never had an event with it."""


class EventService:
    """Decides where a watcher starts, and whether this node may serve it."""

    def __init__(self, source: EventSource, consensus: Consensus, cluster: ClusterService) -> None:
        self.source = source
        self._consensus = consensus
        self._cluster = cluster

    @property
    def is_served(self) -> bool:
        """Whether this node may serve events: if it is cut off, its watchers would get none."""
        return self._cluster.readiness().ready

    async def start(self, after: int | None) -> StreamStart:
        """Return the start after the event ``after``, or (None) after the latest one.

        A number beyond the last event here is no error, as the node that gave it may have been
        ahead of this one. The leader decides: once this node has applied all that was committed
        when the leader was asked, a number that is still unknown does not belong to this cluster.

        Raises:
            NotServedError: This node can't serve events now; another one may.

        """
        self._require_served()
        if after is None:
            return StreamStart(self.source.last_number)
        if after > self.source.last_number:
            await self._consensus.read_point(asyncio.get_running_loop().time() + CONFIRM_S_MAX)
        last = self.source.last_number
        return StreamStart(after) if after <= last else StreamStart(last, unknown=after)

    def _require_served(self) -> None:
        readiness = self._cluster.readiness()
        if readiness.ready:
            return
        failed = {check.name: check.detail for check in readiness.checks if not check.ok}
        if "not_draining" in failed:
            raise DrainingError(f"{failed['not_draining']}: watch events at another one")
        if "leader_known" in failed:
            raise NoLeaderError(failed["leader_known"])
        raise StartingError("; ".join(failed.values()))


class MemberRecorder:
    """The task that makes an event of each change of the members.

    Consensus changes the members without a lock command. So the leader compares the roster with the
    one last recorded in the lock table and records a new one, which is an event like any other.
    """

    def __init__(self, consensus: Consensus, replica: LockReplica, proposals: Proposals) -> None:
        self._consensus = consensus
        self._replica = replica
        self._proposals = proposals

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            try:
                await self.step()
            except GorillaError as error:
                # Nothing depends on it, and it is tried again in a second.
                _log.debug("the members could not be recorded: %s", error)
            await is_set_within(stop, MEMBERS_CHECK_S)

    async def step(self) -> None:
        """Record the members if this node leads and they are not the recorded ones.

        Raises:
            GorillaError: It could not be recorded, or may not have been.

        """
        view = self._consensus.view()
        if view.role is not Role.LEADER or not self._replica.is_leading:
            return
        everyone = (view.me, *(one.member for one in view.progress))
        names = tuple(sorted({member.name for member in everyone}))[:MEMBERS_NOTED_MAX]
        if names == self._replica.table.members:
            return
        deadline_s = asyncio.get_running_loop().time() + PROPOSE_S_MAX
        await self._proposals.submit(NoteMembers(view.applied_index, names), deadline_s)
