"""Membership changes that one leader starts and the next leader completes."""

import asyncio

import pytest

from gorilla.service.errors import ChangeRefusedError
from gorilla.service.ports import AddMember, Member, TransferLeadership
from tests.support.consensus.changing import InProcessCluster


@pytest.fixture
async def cluster():
    cluster = InProcessCluster()
    yield cluster
    cluster.close()


def add(name, **more):
    return AddMember(name=name, peer=f"{name}:1", http=f"{name}:2", **more)


async def hang(*_):
    await asyncio.get_running_loop().create_future()


class LostMember:
    """A member whose process and disk are gone; an empty directory waits under its name."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.new = Member(id="id-new", name=name, peer=f"{name}:1", http=f"{name}:2")
        cluster.newcomer(name, self.new.id)

    @classmethod
    async def of(cls, cluster):
        lost = await cluster.follower()
        cluster.stop(lost)
        return cls(cluster, lost.name)

    async def others(self):
        """Return the leader and the remaining follower."""
        leader = await self.cluster.leader()
        [other] = (node for node in self.cluster.nodes.values() if node is not leader)
        return leader, other


async def test_retried_replacement_does_not_mistake_the_old_member_for_the_new_one(cluster):
    lost = await LostMember.of(cluster)
    leader, other = await lost.others()
    leader.invite = hang

    async def lose_the_leader():
        await cluster.until(lambda: leader.engine.membership.learners)
        leader.engine.membership.begin_transfer(other.member.id)
        leader.driver.wake()
        await cluster.until(lambda: other.engine.membership.is_serving_leader)
        cluster.unlink(other, leader)
        cluster.link(other, leader)

    change = cluster.change(other, add(lost.name, replaces=lost.name))
    report, _ = await asyncio.gather(change, lose_the_leader())

    assert report.steps[-1] == f"make {lost.name} a member"
    await cluster.until(lambda: lost.new in other.engine.membership.members)
    assert len(other.engine.membership.members) == 3


def depose_before_proposing(leader, other, kind):
    """Depose the leader with a later term right before it proposes a change of this kind."""
    propose = leader.engine.membership.change

    def depose(proposed, member):
        if proposed == kind:
            leader.engine.membership.change = propose  # once
            term = leader.engine.view().term + 1
            leader.driver.received(other.member.id, {"type": "stale", "term": term})
        propose(proposed, member)

    leader.engine.membership.change = depose


async def test_next_leader_executes_the_remaining_steps(cluster):
    lost = await LostMember.of(cluster)
    leader, other = await lost.others()
    depose_before_proposing(leader, other, "add")

    report = await cluster.change(leader, add(lost.name, replaces=lost.name))

    assert report.done
    assert report.steps[0].startswith("remove ")
    assert report.steps[-1] == f"make {lost.name} a member"
    assert lost.new in leader.engine.membership.members


async def test_refusal_lists_the_steps_completed_by_an_earlier_leader(cluster):
    lost = await LostMember.of(cluster)
    leader, other = await lost.others()
    depose_before_proposing(leader, other, "add")
    for node in (leader, other):
        node.find_non_member = lambda name, node=node: (
            None if len(node.engine.membership.members) == 2 else cluster.waiting[name]
        )
    with pytest.raises(ChangeRefusedError, match=r"done before that: remove id-") as refused:
        await cluster.change(leader, add(lost.name, replaces=lost.name))
    assert refused.value.reason == "newcomer_not_up"


async def test_leader_accepts_commands_again_if_the_transfer_target_dies(cluster):
    leader = await cluster.leader()
    successor = await cluster.follower()
    send = leader.send
    leader.send = lambda to, what: what["type"] == "timeout_now" or send(to, what)
    change = asyncio.ensure_future(
        cluster.change(leader, TransferLeadership(to=successor.name), within_s=60)
    )
    await cluster.until(lambda: leader.engine._leading.successor)

    cluster.stop(successor)

    async with asyncio.timeout(1):
        with pytest.raises(ChangeRefusedError) as refused:
            await change
    assert refused.value.reason == "not_taken_over"
    await cluster.acquire(leader, 1)


async def test_a_stopping_leader_waits_until_its_successor_is_elected(cluster):
    leader = await cluster.leader()
    await cluster.acquire(leader, 1)

    await leader.driver.transfer_leadership(cluster.loop.time() + 10)

    assert leader.driver.view().leader not in (None, leader.member)
