"""The history in a run: a writer on every node, one shared database, and its readers.

The writer's intervals are shortened roughly in proportion, so that a run of seconds covers what
normally takes hours.
"""

import asyncio
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from gorilla.daemon.node.replica_sources import ReplicaHistorySource
from gorilla.service.history import (
    queries as history_reading,
    writer as history,
    writer_order as history_turns,
)
from gorilla.service.history.queries import HistoryService
from gorilla.service.history.records import Retention
from gorilla.service.history.writer import HistoryWriter
from tests.support.sim.clients.history_readers import HistoryClient
from tests.support.sim.nodes.database import Connections, Database
from tests.support.sim.patching import both, replaced

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.nodes.parts import Process
    from tests.support.sim.world import World

KEEP = Retention(days=30, rows=1_000_000)
BATCH_MAX = 20
COMPLETE_S_MAX = 10.0
"""How long after everything else the history may take to be complete."""
HISTORIANS = 2


class Recording:
    """The history database of a run, and the clients that query it."""

    def __init__(self, world: "World") -> None:
        self.is_on = world.profile.is_recorded
        self.database = Database(world.scheduler, world.history.recorded, world.happens)
        self.historians = [
            HistoryClient(world, f"historian-{number}") for number in range(HISTORIANS * self.is_on)
        ]
        self._world = world

    @staticmethod
    def shortened_intervals() -> AbstractContextManager[None]:
        """Return a context in which the history writers' intervals are shortened."""
        return both(
            replaced(
                history,
                BATCH_DELAY_S=0.05,
                POLL_INTERVAL_S=0.2,
                STEP_TIMEOUT_S=8.0,
                RECONCILED_HOLDS_PER_STEP_MAX=2,
            ),
            replaced(history, RETRY_S_MIN=0.05, RETRY_S_MAX=1.5),
            replaced(history_turns, TAKEOVER_DELAY_S=0.4),
            replaced(history_reading, QUERY_TIMEOUT_S=1.0),
        )

    def hang(self, for_s: float) -> None:
        """Make the database hang during the fault-free period."""
        if self.is_on:
            now = self._world.scheduler.now
            self._world.history.recorded.hung = (now, now + for_s)
            self.database.troubles.hung = now + for_s

    def finish(self) -> None:
        """Wait, up to a timeout, until the history is complete, and record its final rows."""
        if not self.is_on:
            return
        world, rows, left = self._world, self.database.rows, self._world.history.recorded
        self.database.mend()
        end = world.scheduler.now + COMPLETE_S_MAX
        while world.scheduler.now < end and not self._is_complete():
            world.scheduler.run(world.scheduler.now + 0.1, lambda: bool(world.history.mishaps))
        left.is_over = True
        left.state = next(iter(rows.states.values()), None)
        left.holds, left.waits = list(rows.holds.values()), list(rows.waits.values())
        left.gaps = list(rows.gaps)

    def _is_complete(self) -> bool:
        processes = [one.process for one in self._world.nodes.values() if one.process]
        applied = max((one.events.last_number for one in processes), default=0)
        state = next(iter(self.database.rows.states.values()), None)
        if state is None or state.number < applied or state.unsettled_ms is not None:
            return False
        # The checkers compare the state of this instant.
        return self._world.has_converged()


def record(node: "SimNode", process: "Process") -> HistoryService:
    """Start a process's history writer, and return its history service."""
    connections = Connections(node, process.events, node.machine.recording.database)
    source = ReplicaHistorySource(process.driver, process.replica)
    clock, jitter = node.machine.clock, node.scheduler.random(f"history {node.id}/{node.life}")
    writer = HistoryWriter(
        connections,
        process.events,
        source,
        clock,
        keep=KEEP,
        batch_max=BATCH_MAX,
        jitter=jitter.random,
    )
    node.run_task(writer.run(asyncio.Event()))
    return HistoryService(connections, process.events, source)
