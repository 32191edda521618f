"""The base class of faults, which start, confirm that they took effect, and heal."""

import asyncio
import random
import time
from collections.abc import Callable

from tests.support.chaos.environment import Environment
from tests.support.chaos.machine import FOREIGN_MAX
from tests.support.chaos.readiness import Expected

LEADER_S_MAX = 3.0
FOLLOWER_GAP_S_MAX = 0.5
RESTART_S_MAX = 10.0
"""Finds a restart that is stuck. A healthy one takes up to 6 s on a slow processor."""
STARTS_PER_PROCESSOR = 1.5
"""The load for which ``RESTART_S_MAX`` holds: three nodes that start on two processors."""


def restart_bound_s(nodes: int, processors: int) -> float:
    """Return the time limit after ``nodes`` start at once; their startup is CPU-bound."""
    return RESTART_S_MAX * max(1, nodes / processors / STARTS_PER_PROCESSOR)


class Nemesis:
    """One fault. ``proof`` is called before ``heal``; None makes the round undecided."""

    name = ""
    nodes_min = 3
    hold_s = 4.0
    gap_s_max: float | None = None
    """The longest allowed gap in service through the balancer; None for no bound."""
    first_s_max: float | None = None
    """The longest allowed time from the fault to the first success; None for no bound."""
    counts_from_heal = False
    """Whether both bounds count from the end of the fault, which left no majority."""
    foreign_max = FOREIGN_MAX
    """The largest share of foreign processor use at which the bounds are judged."""
    faults = 1
    """How many individual faults were injected."""
    needs_database = False
    spares_majority = True
    """Whether a majority stays healthy and connected, so that every holder must keep its lock."""

    def __init__(self, environment: Environment, rng: random.Random) -> None:
        """Prepare the fault; every round creates a new instance."""
        self.environment = environment
        self.nodes = environment.nodes
        self.network = environment.network
        self.rng = rng
        self.acted_at = 0.0
        """When the fault took effect; ``healed_at`` is when :meth:`heal` began."""
        self.healed_at = 0.0
        self.without_majority: list[str] = []
        """Nodes that may answer nothing but 503 and 504 while it lasts."""
        self.is_cut_off = False
        """Whether they neither hear nor reach a majority, and so soon know that they have none."""
        self.expected = Expected()
        self.broken_promises: list[str] = []
        """What the fault's own requests found wrong, other than a lost lock."""
        self.exceeded_bounds: list[str] = []
        """What the fault waited for in vain; a busy machine excuses that."""

    async def prepare(self) -> None:
        """Bring the cluster into the state that the fault needs, before the load begins."""

    async def restore(self) -> None:
        """Undo :meth:`prepare`, after the round was judged."""

    async def start(self) -> None:
        raise AssertionError(f"{type(self).__name__} does not start")

    async def proof(self) -> str | None:
        """Return evidence that the fault took effect, or None if there is none."""
        raise AssertionError(f"{type(self).__name__} proves nothing")

    async def heal(self) -> None:
        raise AssertionError(f"{type(self).__name__} does not heal")

    def mark_injected(self) -> None:
        """Record that the fault takes effect now."""
        self.acted_at = time.monotonic()

    async def follower(self) -> str:
        """Any node that does not lead."""
        return self.rng.choice(self.nodes.others(await self.environment.leader()))


async def comes_true(condition: Callable[[], bool], within_s: float) -> bool:
    """Wait for a condition; False when it did not come true in time."""
    deadline = time.monotonic() + within_s
    while time.monotonic() < deadline:
        if condition():
            return True
        await asyncio.sleep(0.02)
    return condition()
