"""Admits the requests that occupy a connection for long: waits and event streams.

They share one limit, below that of all connections. So a crowd of them leaves room for the holders'
extensions, and for the release that the crowd waits for.

A crowd must not take all of the node's time either. An extension needs several iterations of the
event loop, so each iteration starts and ends only a chunk of the waits. This matters most after a
node has failed: its waiters all resume together, and their long polls then end together.
"""

import asyncio
from typing import Final

from gorilla.api.acquires import ParsedAcquire
from gorilla.api.calls import ApiCall
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.responses import NoRoomError
from gorilla.domain.events import WaitEndReason
from gorilla.domain.state.waiters import Waiter
from gorilla.service.errors import OverloadedError
from gorilla.service.locks.names import stored_name
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.pacing import ThrottledQueue

NEW_WAIT_RETRY_AFTER_S: Final = 3.0
"""When a refused newcomer should try again. Each try costs the node a new connection."""

CROWD_WAITS_MIN: Final = 256
"""Number of waits and streams at a node from which it paces further waits."""

WAITS_PER_CHUNK: Final = 32
"""How many waits of one kind start, or time out, between two pauses."""

CHUNK_PAUSE_S: Final = 0.005

PACING_S_MAX: Final = 2.0
"""Longest delay of a wait. Clients allow 3 s beyond a poll, and a place is kept for 5 s."""


class WaitingRoom:
    """Counts this node's waits and streams, paces the waits, and refuses what doesn't fit.

    A place that the node keeps between two requests counts as a wait.
    """

    def __init__(self, deps: ApiDependencies) -> None:
        self._locks = deps.locks
        self._feed = deps.feed
        self._limits = deps.limits
        self._proposals = deps.commands.proposals
        self._loop = deps.commands.loop
        self._new_waits = self._create_queue("new waits")
        self._resumed_waits = self._create_queue("resumed waits")
        self._timeouts = self._create_queue("responses to timeouts")
        self._delayed_count = 0
        """Admitted waits that have not started yet."""

    def admit_wait(self, call: ApiCall, parsed: ParsedAcquire) -> bool:
        """Admit an acquire that may wait; return whether it must pass :meth:`pace_wait`.

        Refusing a waiter that has a place stalls its lock, because nobody else may use its turn. So
        such a waiter is not shed under overload, and needs no room if this node keeps its place.

        Raises:
            OverloadedError: The node can't serve another acquire in time.
            NoRoomError: The node has too many waits and streams.

        """
        try:
            call.admit_acquire(may_wait=True)
        except OverloadedError:
            would_take_room_of_holders = self._proposals.pending >= self._proposals.admission.most
            if would_take_room_of_holders or not self._find_own_waits(parsed):
                raise
        streams = 0 if self._feed is None else self._feed.watcher_count
        taken = self._locks.waits.place_count + self._delayed_count + streams
        if taken >= self._limits.waits_max and not self._keeps_place(parsed):
            if not self._has_priority(parsed):
                raise self._refusal("wait", NEW_WAIT_RETRY_AFTER_S)
            if taken >= self._limits.priority_waits_max:
                raise self._refusal("wait")
        return taken >= CROWD_WAITS_MIN

    def admit_stream(self) -> None:
        """Admit an event stream.

        Raises:
            OverloadedError: The node has too many streams.
            NoRoomError: The node has too many waits and streams.

        """
        assert self._feed is not None
        self._feed.require_capacity()
        taken = self._locks.waits.place_count + self._delayed_count + self._feed.watcher_count
        if taken >= self._limits.waits_max:
            raise self._refusal("event stream", NEW_WAIT_RETRY_AFTER_S)

    async def pace_wait(self, parsed: ParsedAcquire) -> None:
        """Delay a wait while very many arrive at once, and deduct the delay from its time.

        Raises:
            OverloadedError: A new wait did not get to start in time; nothing was done.

        """
        has_place = bool(self._find_own_waits(parsed))
        began_s = self._loop.time()
        self._delayed_count += 1
        try:
            is_due = await _pass_queue(self._resumed_waits if has_place else self._new_waits)
        finally:
            self._delayed_count -= 1
        if not (is_due or has_place):
            raise OverloadedError("too many waits arrive at this node at once; nothing was done")
        parsed.wait_ms = max(1, parsed.wait_ms - int((self._loop.time() - began_s) * 1_000))

    async def pace_refusal(self, outcome: object) -> None:
        """Delay the response to a wait that timed out, while very many do so at once."""
        if isinstance(outcome, WaitEnded) and outcome.why is WaitEndReason.TIMEOUT:
            await _pass_queue(self._timeouts)

    def _create_queue(self, name: str) -> ThrottledQueue[asyncio.Future[None]]:
        return ThrottledQueue(self._loop, name, _resolve, lambda: WAITS_PER_CHUNK, CHUNK_PAUSE_S)

    def _keeps_place(self, parsed: ParsedAcquire) -> bool:
        return any(
            self._locks.waits.keeps_place(wait.secret) for wait in self._find_own_waits(parsed)
        )

    def _has_priority(self, parsed: ParsedAcquire) -> bool:
        """Return whether the request would not just join the end of a queue.

        It may resume a wait from another node, repeat an acquire whose response was lost, or ask
        for a lock that nobody waits for.
        """
        table = self._locks.replica.table
        locks = self._stored_names(parsed)
        are_unqueued = [not table.waiters.queue(lock) for lock in locks]
        return (
            (any(are_unqueued) if parsed.is_any else all(are_unqueued))
            or bool(self._find_own_waits(parsed))
            or self._locks.count_locks_not_held(parsed.holder, locks) < len(locks)
        )

    def _find_own_waits(self, parsed: ParsedAcquire) -> list[Waiter]:
        table = self._locks.replica.table
        session = table.session(parsed.session)
        party = (parsed.holder, 0 if session is None else session.number)
        return table.waiters.party_waits_at(party, self._stored_names(parsed))

    def _stored_names(self, parsed: ParsedAcquire) -> tuple[str, ...]:
        return tuple(stored_name(self._locks.replica.table, lock) for lock in parsed.locks)

    def _refusal(self, noun: str, retry_after_s: float | None = None) -> NoRoomError:
        detail = (
            f"this node has no room for another {noun}: its limit is {self._limits.waits_max} "
            "waits and event streams (http.max_connections); nothing was done"
        )
        return NoRoomError(detail, retry_after_s)


async def _pass_queue(queue: ThrottledQueue[asyncio.Future[None]]) -> bool:
    """Wait for a place in a chunk; return False if that takes longer than ``PACING_S_MAX``."""
    due: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    handle = queue.add(due)
    try:
        if not due.done():
            await asyncio.wait([due], timeout=PACING_S_MAX)
    finally:
        queue.discard(handle)
    return due.done()


def _resolve(future: asyncio.Future[None]) -> None:
    future.set_result(None)
