"""A node with an in-memory history that is written on demand."""

import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any

from gorilla.daemon.node.replica_sources import ReplicaHistorySource
from gorilla.domain.events import Event
from gorilla.service.access.authentication import AccessMode
from gorilla.service.history.queries import HistoryService
from gorilla.service.history.records import HistoryStart, WriterTerm, fold_events
from gorilla.service.history.writer import HistoryWriter
from tests.support.api.server import ApiResponse, RunningApi, running_api
from tests.support.service.history import MemoryHistory
from tests.support.service.history_events import WALL_MS
from tests.support.service.history_setting import KEEP
from tests.support.service.node import Node


class HistoryApi:
    """A running API with an in-memory history."""

    def __init__(self, api: RunningApi, history: MemoryHistory, writer: HistoryWriter) -> None:
        self.api = api
        self.history = history
        self.writer = writer

    async def write(self) -> None:
        """Write all pending events to the history."""
        while await self.writer.step() or self.writer.health().behind:
            continue

    async def fill(self, events: Sequence[Event]) -> None:
        """Fill the history with synthetic events, starting from the first."""
        claim = WriterTerm("cluster", 0)
        whole = HistoryStart(number=0, at_ms=WALL_MS, is_whole=True, fencing_floor=0)
        await self.history.begin(claim, whole)
        await self.history.append(claim, 0, fold_events(events))

    async def ask(self, query: str = "") -> ApiResponse:
        return await self.api.ask("GET", f"/api/v1/history{query}")

    async def entries(self, query: str = "") -> list[dict[str, Any]]:
        answered = await self.ask(query)
        assert answered.status == 200, answered
        found: list[dict[str, Any]] = answered.json["entries"]
        return found


def build_history(node: Node, history: MemoryHistory) -> tuple[HistoryWriter, HistoryService]:
    """Return the history writer and the query service for an in-memory node."""
    source = ReplicaHistorySource(node.consensus, node.replica)
    writer = HistoryWriter(history, node.event_log, source, node.clock, keep=KEEP)
    return writer, HistoryService(history, node.event_log, source)


@contextlib.asynccontextmanager
async def running_history_api(*, has_access_routes: bool = False) -> AsyncIterator[HistoryApi]:
    """Serve the API of a new leader node with an in-memory history."""
    node, history = Node(), MemoryHistory()
    writer, service = build_history(node, history)
    access = {"access": node.access(AccessMode.OPEN), "tokens": node.tokens}
    async with running_api(node, history=service, **access if has_access_routes else {}) as api:
        yield HistoryApi(api, history, writer)
