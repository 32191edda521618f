"""Admits the requests that occupy a connection for long: waits and event streams.

They share one limit, below that of all connections. So a crowd of them leaves room for the holders'
extensions, and for the release that the crowd waits for.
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

TIMEOUTS_PER_CHUNK: Final = 100
"""How many waits that timed out get their responses between two pauses of 20 ms."""


class WaitingRoom:
    """Counts this node's waits and streams, and refuses those that don't fit.

    A place that the node keeps between two requests counts as a wait.
    """

    def __init__(self, deps: ApiDependencies) -> None:
        self._locks = deps.locks
        self._feed = deps.feed
        self._limits = deps.limits
        self._proposals = deps.commands.proposals
        self._timeouts = ThrottledQueue(
            deps.commands.loop, "responses to timeouts", _resolve, lambda: TIMEOUTS_PER_CHUNK
        )

    def admit_wait(self, call: ApiCall, parsed: ParsedAcquire) -> None:
        """Admit an acquire that may wait.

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
        taken = self._locks.waits.place_count + (
            0 if self._feed is None else self._feed.watcher_count
        )
        if taken < self._limits.waits_max or self._keeps_place(parsed):
            return
        if not self._has_priority(parsed):
            raise self._refusal("wait", NEW_WAIT_RETRY_AFTER_S)
        if taken >= self._limits.priority_waits_max:
            raise self._refusal("wait")

    def admit_stream(self) -> None:
        """Admit an event stream.

        Raises:
            OverloadedError: The node has too many streams.
            NoRoomError: The node has too many waits and streams.

        """
        assert self._feed is not None
        self._feed.require_capacity()
        if self._locks.waits.place_count + self._feed.watcher_count >= self._limits.waits_max:
            raise self._refusal("event stream", NEW_WAIT_RETRY_AFTER_S)

    async def pace_refusal(self, outcome: object) -> None:
        """Delay the response to a wait that timed out, if very many do so at once.

        The waiters of a failed node all resume together, so their long polls also end together.
        Handling them and their next requests in one iteration could cost the cluster its leader.
        """
        if isinstance(outcome, WaitEnded) and outcome.why is WaitEndReason.TIMEOUT:
            due: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._timeouts.add(due)
            await due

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


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
