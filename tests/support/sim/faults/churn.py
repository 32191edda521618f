"""Faults that change the membership: nodes join, leave, move, or lose their disks."""

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.support.sim.faults.operator import Operator
    from tests.support.sim.world import World

MEMBERS_MAX = 5


def grow(world: "World", rng: random.Random) -> Iterator[float]:
    """Let a new node join."""
    operator = _idle_operator(world)
    if operator is not None and len(world.members()) < MEMBERS_MAX and operator.add(rng):
        yield 0.0


def shrink(world: "World", rng: random.Random) -> Iterator[float]:
    """Remove any member, the leader included."""
    operator, free = _idle_operator(world), _unaffected_members(world)
    if operator is None or len(free) < 2 or _has_lost_voter(world):
        return
    if operator.remove(rng, rng.choice(free)):
        yield 0.0


def resize(world: "World", rng: random.Random) -> Iterator[float]:
    """Add or remove one member, following the profile's cluster sizes."""
    count, path = len(world.members()), world.sizes
    if count == path[0]:
        path.append(path.pop(0))
    change = grow if count < path[0] else shrink
    yield from change(world, rng)


def replace(world: "World", rng: random.Random) -> Iterator[float]:
    """Let a new node take the place of any member."""
    operator, free = _idle_operator(world), _unaffected_members(world)
    if operator is None or len(free) < 2 or _has_lost_voter(world):
        return
    if operator.replace(rng, rng.choice(free)):
        yield 0.0


def lose(world: "World", rng: random.Random) -> Iterator[float]:
    """Destroy a member's disk, and replace the member with a new node."""
    members = world.members()
    if len(members) < 3 or any(operator.is_busy for operator in world.operators):
        return
    operator, lost = world.operators[0], rng.choice(members)
    if operator.replace(rng, lost):
        operator.replaces_the_lost = True
        node = world.nodes[lost]
        if node.is_up:
            world.kill(node, "its disk is lost")
        world.retire(node, "lost")
        yield 0.0


def move(world: "World", rng: random.Random) -> Iterator[float]:
    """Give a member another address."""
    operator, free = _idle_operator(world), _unaffected_members(world)
    if operator is not None and free and operator.move(rng, rng.choice(free)):
        yield 0.0


def take_back(world: "World", rng: random.Random) -> Iterator[float]:
    """Try to add a removed member again, which must always be refused."""
    operator = _idle_operator(world)
    if operator is not None and operator.take_back(rng):
        yield 0.0


def transfer_to(world: "World", rng: random.Random) -> Iterator[float]:
    """Transfer leadership to a random member, and abort the transfer after a while."""
    leaders = [node for node in world.leaders() if not node.is_paused]
    if not leaders:
        return
    leader = rng.choice(leaders)
    others = [one for one in leader.voters_now() if one != leader.id]
    if others:
        leader.ask_membership("begin_transfer", rng.choice(others))
        world.scheduler.after(rng.uniform(0.3, 1.5), leader.ask_membership, "end_transfer")
        yield 0.0


def _idle_operator(world: "World") -> "Operator | None":
    return next((one for one in world.operators if not one.is_busy), None)


def _has_lost_voter(world: "World") -> bool:
    """Return whether a lost member is still a voter; no other member may be removed then."""
    return any(one.is_busy and one.replaces_the_lost for one in world.operators)


def _unaffected_members(world: "World") -> list[str]:
    """Return the members that no change in flight affects."""
    busy = {one for operator in world.operators if operator.is_busy for one in operator.touched}
    return [one for one in world.members() if one not in busy]
