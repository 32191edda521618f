"""A node, its history in memory, and the writer between the two."""

import asyncio

from gorilla.service.history.records import Retention
from gorilla.service.history.writer import HistoryWriter
from tests.support.service.history import MemoryHistory
from tests.support.service.history_events import EventMaker, HistoryNode
from tests.support.service.node import LoopClock

KEEP = Retention(days=36_500, rows=1_000_000)
"""Retains everything: the tests' events are years old by the database's clock."""


class WriterHarness:
    """A node, its history and their writer; create it on a running event loop."""

    def __init__(self, history: MemoryHistory | None = None, maker: EventMaker | None = None):
        self.history = history or MemoryHistory()
        self.maker = maker or EventMaker()
        self.node = HistoryNode(self.maker)
        self.clock = LoopClock(asyncio.get_running_loop())
        self.writer = HistoryWriter(
            self.history, self.node, self.node, self.clock, keep=KEEP, jitter=lambda: 1.0
        )

    def slow_down(self) -> None:
        """Make each append to the history take a second."""
        append = self.history.append

        async def slow(*given):
            await asyncio.sleep(1)
            return await append(*given)

        self.history.append = slow

    async def settle(self) -> None:
        """Run the writer until it has no work left."""
        for _ in range(1_000):
            failed = self.writer.health().failed_total
            has_more = await self.writer.try_step()
            health = self.writer.health()
            assert health.failed_total == failed, health.last_error
            if not has_more and health.behind in {None, 0}:
                return
        raise AssertionError("the writer found no end")

    @property
    def tokens(self) -> list[int]:
        return sorted(hold.fencing_token for hold in self.history.holds.values())
