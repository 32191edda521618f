"""Faults with several steps, for sequences of events that random faults rarely produce.

A schedule is a generator: it performs a step and yields the seconds until the next step.
"""

import random
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from tests.support.sim.faults import churn, draining, limping, links, lying, upgrades
from tests.support.sim.nodes import database

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.world import World

STEP_S = 0.02
"""How often a schedule polls the condition that it waits for."""


def late_acks(world: "World", _rng: random.Random) -> Iterator[float]:
    """Delay a follower's acknowledgements until its leader is re-elected with a different log.

    The leader and one follower are cut off with a log tail that no other node gets, and the
    follower's replies are held. The others elect a leader whose log replaces both tails. Then only
    the first leader can win, and as soon as it does, it receives the follower's old
    acknowledgements.
    """
    leaders = world.leaders()
    if len(leaders) != 1 or len(world.nodes) < 5 or not all(map(_runs, world.nodes.values())):
        return
    old, network = leaders[0], world.network
    follower, *others = (node for node in world.nodes.values() if node is not old)
    network.block(follower.id, old.id)
    for node in others:
        _cut(world, old, node)
    yield from _until(world, lambda: any(node in others for node in world.leaders()), 4.0)
    yield 0.1
    for node in others:
        network.unblock(old.id, node.id)
        network.unblock(node.id, old.id)
    yield 0.25
    for successor in [node for node in world.leaders() if node is not old]:
        successor.pause()
        world.scheduler.after(3.5, successor.resume)
    ends = [follower, *others]
    for at, one in enumerate(ends):
        for two in ends[at + 1 :]:
            _cut(world, one, two)
    yield from _until(world, lambda: old in world.leaders(), 3.0)
    network.block(old.id, follower.id)
    network.unblock(follower.id, old.id)
    yield 0.4
    world.scheduler.note("HEAL")
    network.heal()


def _runs(node: "SimNode") -> bool:
    return node.is_up and not node.is_paused


def _cut(world: "World", one: "SimNode", two: "SimNode") -> None:
    world.network.block(one.id, two.id)
    world.network.block(two.id, one.id)


def _until(world: "World", condition: Callable[[], bool], within_s: float) -> Iterator[float]:
    end = world.scheduler.now + within_s
    while world.scheduler.now < end and not condition():
        yield STEP_S


def compact(world: "World", rng: random.Random) -> Iterator[float]:
    """Make a random node take a snapshot now, whether or not one is due."""
    up = [node for node in world.nodes.values() if _runs(node)]
    if up:
        rng.choice(up).compact()
        yield 0.0


Schedule = Callable[["World", random.Random], Iterator[float]]

SCHEDULES: dict[str, Schedule] = {
    "late_acks": late_acks,
    "compact": compact,
    "bridge": links.bridge,
    "ring": links.ring,
    "flapping": links.flapping,
    "storm": links.storm,
    "limp_disk": limping.limp_disk,
    "limp_link": limping.limp_link,
    "lie": lying.lie,
    "member_add": churn.grow,
    "member_remove": churn.shrink,
    "member_resize": churn.resize,
    "member_replace": churn.replace,
    "member_lose": churn.lose,
    "member_move": churn.move,
    "member_return": churn.take_back,
    "transfer_to": churn.transfer_to,
    "drain": draining.drain,
    "stop": draining.stop,
    "upgrade": upgrades.upgrade,
    "roll_back": upgrades.roll_back,
    "finalise": upgrades.finalise,
    "raise_version": upgrades.raise_version,
    "database_away": database.away,
    "database_hung": database.hung,
    "database_slow": database.slow,
    "database_cut": database.cut,
    "database_old_writer": database.old_writer,
}
