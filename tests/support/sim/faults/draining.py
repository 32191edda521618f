"""Faults that drain or stop a node gracefully, so that its watchers move elsewhere."""

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.nodes.streaming import EventEndpoint
    from tests.support.sim.world import World

LEAVE_S = 0.3
"""How long a stopping node continues to serve after it announces the stop."""
EXIT_DELAY_S = (0.02, 0.3)
"""Range of the time between closing the streams and the exit of the process."""
DRAINED_S = (0.5, 3.0)


def drain(world: "World", rng: random.Random) -> Iterator[float]:
    """Drain a node for a while."""
    _, edge = _pick_running_node(world, rng)
    if edge is not None:
        edge.cluster.set_drained(True)
        world.scheduler.after(rng.uniform(*DRAINED_S), edge.cluster.set_drained, False)
        yield 0.0


def stop(world: "World", rng: random.Random) -> Iterator[float]:
    """Stop a node as its daemon does: announce the stop, close the streams, and exit."""
    node, edge = _pick_running_node(world, rng)
    if node is not None and edge is not None:
        edge.cluster.start_draining()
        node.post(LEAVE_S, edge.feed.close_all_streams)
        gone_s = LEAVE_S + rng.uniform(*EXIT_DELAY_S)
        world.scheduler.after(gone_s, _finish_stop, world, node, node.life, edge)
        yield 0.0


def _pick_running_node(
    world: "World", rng: random.Random
) -> "tuple[SimNode | None, EventEndpoint | None]":
    up = [node for node in world.nodes.values() if node.process is not None and not node.is_paused]
    node = rng.choice(up) if up else None
    return node, node.process.edge if node and node.process else None


def _finish_stop(world: "World", node: "SimNode", life: int, edge: "EventEndpoint") -> None:
    if node.life != life or not node.is_up:
        return
    if world.nemesis._stopped:
        edge.cluster._stopping = False  # the faults are over, so the stop is cancelled
        return
    world.kill(node, "it has stopped")
    world.nemesis.restart_later(node)
