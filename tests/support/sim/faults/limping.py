"""Faults that make a node limp for some seconds: it works, but its disk or its link is slow."""

import math
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.support.sim.machine.bottleneck import Direction
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.world import World

LIMP_S = (3.0, 12.0)
SYNC_S = (0.05, 3.0)
BYTES_PER_S = (200.0, 10_000.0)
"""From nearly dead to about what the clients of a run need."""


def limp_disk(world: "World", rng: random.Random) -> Iterator[float]:
    """Stall a node at each of its syncs."""
    if (node := _choose_victim(world, rng)) is not None:
        disk = node.machine.disk
        disk.stall_s = draw_by_magnitude(rng, *SYNC_S)
        world.scheduler.note("SLOW DISK", node.id, f"{disk.stall_s:.2f} s")
        yield rng.uniform(*LIMP_S)
        world.scheduler.note("REPAIRED DISK", node.id)
        disk.stall_s = 0.0


def limp_link(world: "World", rng: random.Random) -> Iterator[float]:
    """Limit the bytes per second that a node receives or sends."""
    if (node := _choose_victim(world, rng)) is not None:
        direction: Direction = "in" if rng.random() < 0.5 else "out"
        bytes_per_s = draw_by_magnitude(rng, *BYTES_PER_S)
        bottleneck = world.network.throttle(node.id, direction, bytes_per_s)
        world.scheduler.note("SLOW LINK", node.id, direction, f"{bytes_per_s:.0f} bytes/s")
        yield rng.uniform(*LIMP_S)
        world.scheduler.note("REPAIRED LINK", node.id)
        world.network.unthrottle(bottleneck)


def _choose_victim(world: "World", rng: random.Random) -> "SimNode | None":
    """Return a leader half of the time, and otherwise a follower."""
    leaders = world.leaders()
    followers = [node for node in world.nodes.values() if node.is_up and node not in leaders]
    candidates = leaders if rng.random() < 0.5 else followers
    return rng.choice(candidates) if candidates else None


def draw_by_magnitude(rng: random.Random, low: float, high: float) -> float:
    """Return a random number whose order of magnitude is evenly distributed."""
    return math.exp(rng.uniform(math.log(low), math.log(high)))
