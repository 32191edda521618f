"""Queries of the lock history; each result states up to when it is complete."""

import asyncio
from typing import Final

import msgspec

from gorilla.service.errors import (
    ArchiveNotConfiguredError,
    OverloadedError,
    StartingError,
    StatementTimeoutError,
    StorageUnavailableError,
)
from gorilla.service.history.records import HistoryPage, HistoryQuery, HistoryStore
from gorilla.service.history.writer import HistorySource
from gorilla.service.ports import EventSource

QUERY_TIMEOUT_S: Final = 5.0
"""Timeout of a history query; a query that takes longer is too broad."""

CONCURRENT_QUERIES_MAX: Final = 2
"""Maximum number of concurrent queries, so that a connection is left for the writer."""

PENDING_QUERIES_MAX: Final = 64
"""Maximum number of queries that are queued or running."""

_SLOW_QUERY_ADVICE: Final = (
    "a query is faster if you ask for one resource or owner, or for a shorter time"
)

NOT_CONFIGURED_MESSAGE: Final = (
    "no database is configured, so there is no history: set database.url (GORILLA_DATABASE_URL)"
)
HISTORY_DISABLED_MESSAGE: Final = (
    "the history is switched off: set history.enabled (GORILLA_HISTORY_ENABLED)"
)


class HistoryCompleteness(msgspec.Struct, frozen=True, kw_only=True):
    """The point up to which the history is complete, apart from its recorded gaps."""

    number: int
    """Number of the last event in the history."""
    at_ms: int
    """The wall time up to which the history is complete."""
    behind: int
    """Number of events that the responding node has applied but the history still lacks."""


class HistoryResult(msgspec.Struct, frozen=True, kw_only=True):
    found: HistoryPage
    complete: HistoryCompleteness | None
    """The point up to which the history is complete, or None if nothing has been written yet."""


class HistoryService:
    """Read access to the history, from any node."""

    def __init__(
        self,
        history: HistoryStore | None,
        events: EventSource,
        source: HistorySource,
        *,
        why_none: str = NOT_CONFIGURED_MESSAGE,
    ) -> None:
        """Create the service; without a ``history``, queries fail with ``why_none``."""
        self._history = history
        self._events = events
        self._source = source
        self._why_none = why_none
        self._query_slots = asyncio.Semaphore(CONCURRENT_QUERIES_MAX)
        self._waiting = 0

    async def run_query(self, query: HistoryQuery) -> HistoryResult:
        """Run a history query.

        Raises:
            ArchiveError: There is no history, or the database failed or timed out.
            NotServedError: This node belongs to no cluster yet, or has too many queries.

        """
        if self._history is None:
            raise ArchiveNotConfiguredError(self._why_none)
        cluster_id = self._source.cluster_id()
        if not cluster_id:
            raise StartingError("this node belongs to no cluster yet, so it has no history")
        if self._waiting >= PENDING_QUERIES_MAX:
            raise OverloadedError("too many requests ask for the history at once")
        self._waiting += 1
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S), self._query_slots:
                # Both are read before the query: later events may or may not be in the result.
                number, at_ms = self._events.last_number, self._source.last_entry_wall_ms()
                found = await self._history.find(cluster_id, query)
        except TimeoutError as error:
            raise StorageUnavailableError(
                f"the database did not respond within {QUERY_TIMEOUT_S:.0f} s; {_SLOW_QUERY_ADVICE}"
            ) from error
        except StatementTimeoutError as error:
            raise StatementTimeoutError(f"{error}; {_SLOW_QUERY_ADVICE}") from error
        finally:
            self._waiting -= 1
        return HistoryResult(found=found, complete=_compute_completeness(found, number, at_ms))


def _compute_completeness(page: HistoryPage, number: int, at_ms: int) -> HistoryCompleteness | None:
    state = page.state
    if state is None:
        return None
    # If every event is written, the history is complete up to this node's last applied entry. But a
    # leader with a slow clock may have stamped that entry, and may still stamp later times.
    until_ms = at_ms if number == state.number else state.at_ms
    if state.unsettled_ms is not None:
        until_ms = min(until_ms, state.unsettled_ms)
    behind = max(0, number - state.number)
    return HistoryCompleteness(number=state.number, at_ms=until_ms, behind=behind)
