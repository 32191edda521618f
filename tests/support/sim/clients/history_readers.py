"""Clients that query the history for the holders and failed waits at a past instant."""

from typing import TYPE_CHECKING

from gorilla.service.errors import ArchiveError, NotServedError
from gorilla.service.history.records import HistoryEntryKind, HistoryQuery
from tests.support.sim.record.recorded import HistoryRead, current_read

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.world import World

PAUSE_S = 0.2
"""Average pause between a response and the next query."""
TIMEOUT_S = 1.5
RECENT_ENTRIES_MAX = 60
"""Queries refer to the time of one of this many latest entries."""
LIMIT = 1_000


class HistoryClient:
    """A client that sends one history query at a time to a random node."""

    def __init__(self, world: "World", name: str) -> None:
        self.name = name
        self._world = world
        self._rng = world.scheduler.random(f"historian {name}")
        self._stopped = False
        self._asked = 0

    def begin(self) -> None:
        """Schedule the next query."""
        self._world.scheduler.after(self._rng.expovariate(1 / PAUSE_S), self._step)

    def stop(self) -> None:
        """Stop sending queries."""
        self._stopped = True

    def _step(self) -> None:
        if self._stopped:
            return
        self._asked += 1
        world, rng = self._world, self._rng
        reading = HistoryRead(question=self._question(), node=rng.choice(list(world.nodes)))
        world.history.recorded.readings.append(reading)
        world.scheduler.after(world.client_latency(), self._arrive, reading, self._asked)
        world.scheduler.after(TIMEOUT_S, self._schedule_next, self._asked)

    def _schedule_next(self, asked: int) -> None:
        if asked == self._asked:
            self._asked += 1
            self.begin()

    def _question(self) -> HistoryQuery:
        rng, world = self._rng, self._world
        lately = world.history.effects[-RECENT_ENTRIES_MAX:]
        times = [event.wall_ms for one in lately for step in one.steps for event in step.events]
        at_ms = rng.choice(times or [0]) + rng.choice((-1, 0, 1, 40))
        resource = rng.choice(world.resources)
        if rng.random() < 0.2:
            return HistoryQuery(
                kind=HistoryEntryKind.WAIT, resource=resource, at_ms=at_ms, limit=LIMIT
            )
        return HistoryQuery(resource=resource, at_ms=at_ms, limit=LIMIT)

    def _arrive(self, reading: HistoryRead, asked: int) -> None:
        node = self._world.nodes.get(reading.node)
        if node is not None and node.is_up:
            node.post(0.0, self._serve, node, reading, asked)

    def _serve(self, node: "SimNode", reading: HistoryRead, asked: int) -> None:
        if node.process is not None:
            node.run_task(self._run_query(node, reading, asked))

    async def _run_query(self, node: "SimNode", reading: HistoryRead, asked: int) -> None:
        process, world = node.process, self._world
        assert process is not None
        assert process.history is not None
        current_read.set(reading)
        try:
            reading.told = await process.history.run_query(reading.question)
        except (ArchiveError, NotServedError) as error:
            world.happens(f"history: asked, {type(error).__name__}")
        else:
            world.happens("history: asked and told")
        world.scheduler.after(world.client_latency(), self._schedule_next, asked)
