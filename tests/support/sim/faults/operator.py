"""A simulated operator who adds, removes, replaces and moves members, one change at a time.

It does what the planner and the leader's actor do: it sends each step to the leader, adds a new
node as a learner before it votes, transfers leadership before it removes the leader, and retries a
step that had no effect.
"""

import functools
import random
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec

from gorilla.consensus.raft.membership import MembershipChangeRefusedError
from gorilla.service.ports import Member

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.nodes.parts import Process
    from tests.support.sim.world import World

LOOK_EVERY_S = 0.05
HAND_OVER_S_MAX = 1.5
"""How long a leadership transfer may take; no command is accepted meanwhile."""


@dataclass(slots=True)
class Change:
    """A membership change in flight, and its progress."""

    kind: str
    """``add``, ``rem`` or ``set``."""
    member: Member
    rng: random.Random
    behind_max: int
    """How far a learner may lag behind the log when it becomes a voter."""
    is_forced: bool
    """Whether it is made although not enough members are up."""
    next: list["Change"] = field(default_factory=list)
    """The changes that follow this one."""
    handing: tuple[str, float] | None = None
    """The leader that was asked to hand over, and its deadline (true seconds)."""


class Operator:
    """Carries out the membership changes that the nemesis requests."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._change: Change | None = None
        self.touched: frozenset[str] = frozenset()
        """Ids of the members that the change in flight affects."""
        self.replaces_the_lost = False
        """Whether the change replaces a lost member, which remains a voter until it is done."""

    @property
    def is_busy(self) -> bool:
        """Whether a change is in flight."""
        return self._change is not None

    @property
    def status(self) -> str:
        """A description of the unfinished change, or an empty string."""
        change = self._change
        return "" if change is None else f"{change.kind} {change.member.id} is never done"

    # Requests of the nemesis; each returns whether the change was started

    def add(self, rng: random.Random, like: Member | None = None) -> bool:
        """Let a new node join, with the name and addresses of ``like`` or its own."""
        return not self.is_busy and self._begin(self._adding(rng, like))

    def remove(self, rng: random.Random, victim: str, *, is_forced: bool = False) -> bool:
        """Remove a member permanently."""
        node = self._world.nodes.get(victim)
        if self.is_busy or node is None or len(self._world.members()) < 2:
            return False
        return self._begin(self._make_change("rem", node.machine.member, rng, is_forced=is_forced))

    def replace(self, rng: random.Random, victim: str) -> bool:
        """Add a learner, remove a member, and promote the learner in its place."""
        node = self._world.nodes.get(victim)
        if self.is_busy or node is None or len(self._world.members()) < 2:
            return False
        old = node.machine.member
        adding = self._adding(rng, old)
        leaving = self._make_change("rem", old, rng, is_forced=True)
        leaving.next = [_copy_change(adding)]
        learning = _copy_change(adding)
        learning.kind, learning.next = "learn", [leaving]
        return self._begin(learning)

    def take_back(self, rng: random.Random) -> bool:
        """Try to add a removed node under its old identity, which must be refused."""
        gone = [one.machine.member for one in self._world.retired]
        leaders = self._world.leaders()
        if self.is_busy or not gone or not leaders:
            return False
        node = rng.choice(leaders)
        node.post(0.0, self._take_back, node, rng.choice(gone))
        return True

    def _take_back(self, node: "SimNode", member: Member) -> None:
        membership = node.process.engine.membership if node.process is not None else None
        if (
            membership is None
            or not membership.is_serving_leader
            or member.id not in self._world.removed()
        ):
            return
        if member.id in {one.id for one in membership.members}:
            return  # a stale leader that still sees it as a member
        for ask in (membership.add_learner, functools.partial(membership.change, "add")):
            try:
                ask(member)
            except MembershipChangeRefusedError:
                self._count("removed one refused")
            else:
                self._world.history.mishaps.append(f"{node.id} takes {member.id} back")

    def move(self, rng: random.Random, victim: str) -> bool:
        """Give a member another address."""
        node = self._world.nodes.get(victim)
        if self.is_busy or node is None:
            return False
        machine = node.machine
        peer = f"{machine.member.name}:{rng.randint(1_000, 9_999)}"
        machine.member = msgspec.structs.replace(machine.member, peer=peer)
        return self._begin(self._make_change("set", machine.member, rng))

    def _adding(self, rng: random.Random, like: Member | None) -> Change:
        member = self._world.make_member(like)
        return self._make_change("add", member, rng)

    def _make_change(
        self, kind: str, member: Member, rng: random.Random, *, is_forced: bool = False
    ) -> Change:
        behind_max = rng.choice((0, 3, 1_000))
        return Change(kind, member, rng, behind_max, is_forced or rng.random() < 0.3)

    def _begin(self, change: Change) -> bool:
        self._change = change
        about = [change, *change.next]
        self.touched = frozenset(one.member.id for one in about)
        self.replaces_the_lost = False
        self._world.scheduler.note("CHANGE", change.kind, change.member.id)
        self._world.scheduler.after(0.0, self._look, change)
        return True

    # The change in flight

    def _look(self, change: Change) -> None:
        """Send the change's next step to a node that believes it is the leader, and repeat."""
        if self._change is not change:
            return
        leaders = [node for node in self._world.leaders() if not node.is_paused]
        if leaders:
            node = change.rng.choice(leaders)
            node.post(0.0, self._ask, change, node)
        self._world.scheduler.after(LOOK_EVERY_S, self._look, change)

    def _ask(self, change: Change, node: "SimNode") -> None:
        process = node.process
        if (
            self._change is not change
            or process is None
            or not process.engine.membership.is_serving_leader
        ):
            return
        steps: dict[str, Callable[[Change, SimNode, Process], bool]] = {
            "add": self._add,
            "learn": self._learn,
            "rem": self._remove,
            "set": self._move,
        }
        try:
            is_done = steps[change.kind](change, node, process)
        except MembershipChangeRefusedError as refusal:
            self._world.scheduler.note("refused", node.id, refusal)
            self._count("refused")
            return
        process.driver.wake()
        if is_done:
            self._done(change)

    def _done(self, change: Change) -> None:
        self._world.scheduler.note("CHANGED", change.kind, change.member.id)
        self._count(change.kind)
        self._change = None
        if change.next:
            self._change = change.next[0]
            self._world.scheduler.after(0.0, self._look, self._change)

    def _give_up(self, change: Change) -> None:
        """Abandon the removal of the last member."""
        self._count("given up")
        for left in change.next:
            if left.kind == "add":
                self._world.retire(self._world.nodes[left.member.id], "not needed")
        self._change = None

    def _count(self, kind: str) -> None:
        self._world.happens(f"change: {kind}")

    def _learn(self, change: Change, node: "SimNode", process: "Process") -> bool:
        """Add the new node as a learner, and return whether it has caught up."""
        del node
        membership, member = process.engine.membership, change.member
        if member.id not in membership.learners:
            if membership.is_changing:
                raise MembershipChangeRefusedError("another change is under way")
            membership.add_learner(member)
            self._world.invite(member, membership.members)
            return False
        return membership.has_caught_up(member.id, change.behind_max)

    def _add(self, change: Change, node: "SimNode", process: "Process") -> bool:
        """Add the new node as a learner and then as a voter; return whether that is done."""
        membership, member = process.engine.membership, change.member
        if membership.is_change_in_effect("add", member):
            return True
        if member.id not in process.voters() and self._learn(change, node, process):
            membership.change("add", member)
        return False

    def _remove(self, change: Change, node: "SimNode", process: "Process") -> bool:
        membership, member = process.engine.membership, change.member
        if member.id in process.committed_membership().removed:
            return True
        if member.id == node.id:
            self._hand_over(change, node, process)
        elif member.id in process.voters() and self._may_remove(change, process):
            membership.change("rem", member)
        return False

    def _move(self, change: Change, node: "SimNode", process: "Process") -> bool:
        del node
        membership, member = process.engine.membership, change.member
        if membership.is_change_in_effect("set", member) or member.id not in process.voters():
            return True
        if not membership.is_changing:
            membership.change("set", member)
        return False

    def _may_remove(self, change: Change, process: "Process") -> bool:
        staying = [one for one in process.voters() if one != change.member.id]
        linked = {peer for peer in staying if peer in process.engine._links}
        return change.is_forced or 2 * (len(linked) + 1) > len(staying)

    def _hand_over(self, change: Change, node: "SimNode", process: "Process") -> None:
        """Transfer leadership to another member, and abort the transfer if it takes too long."""
        now = self._world.scheduler.now
        if change.handing is not None and change.handing[0] == node.id:
            if now > change.handing[1]:
                process.engine.membership.end_transfer()
                change.handing = None
            return
        others = [one for one in process.voters() if one != node.id]
        if not others:
            self._give_up(change)
            return
        process.engine.membership.begin_transfer(change.rng.choice(others))
        change.handing = (node.id, now + HAND_OVER_S_MAX)
        self._count("handed over")


def _copy_change(change: Change) -> Change:
    """Return a copy of ``change`` without its progress."""
    return Change(
        change.kind, change.member, change.rng, change.behind_max, is_forced=change.is_forced
    )
