"""Admits the requests that occupy a connection for long: waits and event streams.

They share one limit, below that of all connections. So a crowd of them leaves room for the holders'
extensions, and for the release that the crowd waits for.
"""

from typing import Final

from gorilla.api.acquires import ParsedAcquire
from gorilla.api.calls import ApiCall
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.responses import NoRoomError
from gorilla.domain.state.waiters import Waiter
from gorilla.service.errors import OverloadedError
from gorilla.service.locks.names import stored_name

NEW_WAIT_RETRY_AFTER_S: Final = 3.0
"""When a refused newcomer should try again. Each try costs the node a new connection."""


class WaitingRoom:
    """Counts this node's waits and streams, and refuses those that don't fit.

    A place that the node keeps between two requests counts as a wait.
    """

    def __init__(self, deps: ApiDependencies) -> None:
        self._locks = deps.locks
        self._waits = deps.locks.waits
        self._feed = deps.feed
        self._limits = deps.limits

    def admit_wait(self, call: ApiCall, parsed: ParsedAcquire) -> None:
        """Admit an acquire that may wait.

        A waiter whose place this node keeps is always admitted: nobody else may use its turn.

        Raises:
            OverloadedError: The node can't serve another acquire in time.
            NoRoomError: The node has too many waits and streams.

        """
        try:
            call.admit_acquire(may_wait=True)
        except OverloadedError:
            if not self._keeps_place(parsed):
                raise
        taken = self._waits.place_count + (0 if self._feed is None else self._feed.watcher_count)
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
        if self._waits.place_count + self._feed.watcher_count >= self._limits.waits_max:
            raise self._refusal("event stream", NEW_WAIT_RETRY_AFTER_S)

    def _keeps_place(self, parsed: ParsedAcquire) -> bool:
        return any(self._waits.keeps_place(wait.secret) for wait in self._find_own_waits(parsed))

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
