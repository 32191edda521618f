"""However nodes lag behind, and whatever spelling is asked for: a lock has one holder.

Seen to fail when a spelling that was found free is kept, when a lease of that kind is given to its
owner again, and when the spellings in use are not asked for first.
"""

import asyncio
import random

import pytest

from gorilla.domain.outcomes import Granted, Lease
from gorilla.domain.table import LockTable
from gorilla.service.locks.service import LockService
from gorilla.service.replication.moments import ReadPoints
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import Submitter
from gorilla.service.settings import LockSettings
from tests.support.selection import sized
from tests.support.service.node import Node, on_virtual_time, turns
from tests.support.service.old_names import APART, COMPOSED, OldNode

OWNERS = ("ann", "bob", "cid")
STEPS = 60


class Behind:
    """A node that sees the state of a while ago."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._replica = LockReplica(node.clock, lambda *_: None, lambda _: None, "behind")
        commands = Submitter(node.proposals, self._replica, node.loop, LockSettings())
        moments = ReadPoints(node.consensus, self._replica, node.loop, LockSettings())
        self.locks = LockService(commands, moments)
        self.catch_up()

    def catch_up(self) -> None:
        state = LockTable.load(self._node.replica.table.freeze().chunks())
        self._replica.adopt(self._node.consensus.index, state)


class Town:
    """Owners who ask any node for the lock, under any spelling, and know what they were given."""

    def __init__(self, node: Node, seed: int) -> None:
        self.random = random.Random(seed)
        self.node = node
        self.nodes = [Behind(node), Behind(node)]
        self.told: dict[str, Lease] = {}

    async def ask(self, owner: str) -> None:
        locks = self.random.choice([self.node.locks, *(one.locks for one in self.nodes)])
        name = self.random.choice((COMPOSED, APART))
        await turns(self.random.randrange(4))
        outcome = await locks.acquire(lock=name, holder=owner, ttl_ms=3_600_000)
        if isinstance(outcome, Granted):
            self.told[owner] = outcome.lease
            held = {one.holder for one in self.told.values() if self.is_held(one)}
            assert held <= {owner}, f"{owner} was given what {held - {owner}} has"

    def is_held(self, lease: Lease) -> bool:
        return self.node.replica.table.find(lease.lock, lease.secret) is not None

    async def step(self) -> None:
        """Let several ask at once, or whoever has it let go."""
        if self.told and self.random.random() < 0.5:
            owner, lease = self.told.popitem()
            await self.node.locks.release(self.random.choice((COMPOSED, APART)), lease.secret)
            assert not self.is_held(lease), f"{owner} could not let go"
        asking = self.random.choices(OWNERS, k=self.random.randrange(1, 5))
        await asyncio.gather(*map(self.ask, asking))
        for one in self.nodes:
            if self.random.random() < 0.3:
                one.catch_up()


@pytest.mark.parametrize("seed", range(sized(10, 40)))
@on_virtual_time
async def test_a_lock_has_one_holder_whatever_its_name_is_written_like(seed: int):
    node = Node()
    OldNode(node).holds(APART)
    town = Town(node, seed)
    town.told["ann"] = node.replica.table.holders(APART)[0]

    for _ in range(STEPS):
        await town.step()
