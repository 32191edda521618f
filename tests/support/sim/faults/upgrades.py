"""Rolling upgrades and rollbacks: nodes restart with a newer or an older release.

The newer release adds the renewal command, which the older one does not know. The command may be
written once the cluster version was raised, and the version is raised only when the operator allows
it.
"""

import functools
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from gorilla.domain.commands import Renew
from gorilla.domain.versions import COMMAND_LEVELS, FEATURE_LEVEL, FIRST_LEVEL, batch_level
from gorilla.service.replication import replica
from tests.support.sim.patching import replaced

if TYPE_CHECKING:
    from tests.support.sim.world import World

NEW_LEVEL = FIRST_LEVEL + 1
ENTRIES_BEFORE_RAISE = 40


def patch_command_levels(*, is_upgraded: bool) -> AbstractContextManager[None]:
    """Make renewals a command of the later release, in a run that has two."""
    if not is_upgraded:
        return nullcontext()
    levels = {**COMMAND_LEVELS, Renew: NEW_LEVEL}
    return replaced(
        replica,
        batch_level=functools.partial(batch_level, levels=levels),
        is_plain_batch=lambda _: False,  # the real one assumes that every release knows renewals
    )


def upgrade(world: "World", rng: random.Random) -> Iterator[float]:
    """Restart a node with the later release."""
    yield from _restart(world, rng, NEW_LEVEL)


def roll_back(world: "World", rng: random.Random) -> Iterator[float]:
    """Restart a node with the older release; it stops if the cluster version is too new."""
    yield from _restart(world, rng, FIRST_LEVEL)


def _restart(world: "World", rng: random.Random, level: int) -> Iterator[float]:
    nodes = [node for node in world.nodes.values() if node.is_up and node.machine.level != level]
    if nodes:
        node = rng.choice(nodes)
        node.machine.level = level
        node.machine.was_upgraded |= level == NEW_LEVEL
        world.kill(node, f"restart with feature level {level}")
        yield rng.uniform(0.05, 0.5)
        if not node.is_up and node.id in world.nodes:
            node.start()


def finalise(world: "World", rng: random.Random) -> Iterator[float]:
    """Allow the later version on every node, from its next start on; restart some of them."""
    for node in list(world.nodes.values()):
        node.machine.allowed_level = NEW_LEVEL
        if node.is_up and rng.random() < 0.5:
            world.kill(node, "restart to finalise an upgrade")
            world.nemesis.restart_later(node)
    yield 0.0


def raise_version(world: "World", _rng: random.Random) -> Iterator[float]:
    """Finalise an upgrade while all nodes keep running, as soon as a leader can."""
    while not any(one.cluster_version == FEATURE_LEVEL for one in world.history.effects[-1:]):
        # Requests under the earlier version come first, or there would be nothing to find later.
        for node in world.leaders() if len(world.history.effects) > ENTRIES_BEFORE_RAISE else ():
            assert node.process is not None
            node.post(0.0, node.process.finalise)
        yield 0.1
