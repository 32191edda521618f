"""At a lock with short holds, the next waiter's claim is written in the entry of the release."""

import asyncio

import pytest

from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.ports import EARLY_BATCH_DELAY_S_MAX
from tests.support.virtual.callers import Caller, leader
from tests.support.virtual.nodes import VirtualCluster

NODES = ("n1", "n2", "n3")


class Queue:
    """Ann has just got the lock after a short hold, and bob has claimed ahead."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.leader = leader(cluster)
        self.follower, self.third = (name for name in NODES if name != self.leader)
        first, self.ann = self.caller("first", self.leader), self.caller("ann", self.leader)
        self.bob = self.caller("bob", self.follower)
        self.bob.key = "the-key-of-bob-0123456789"
        token = self.do(first, first.acquire("hot"))[1]["token"]
        granted = self.ann.machine.begin(self.ann.acquire("hot", wait=60))
        self.wait(0.002)
        self.bobs = self.bob.machine.begin(self.bob.acquire("hot", wait=60))
        self.wait(0.003)
        self.do(first, first.release("hot", token))
        self.wait(0.005)
        self.token = granted.result()[1]["token"]
        assert self.services(self.follower).proposals.pending == 1  # the claim

    def caller(self, owner, node):
        caller = Caller(self.cluster.machine(f"{owner} at {node}"), owner)
        self.do(caller, caller.connect(node))
        return caller

    def do(self, caller, work):
        return self.cluster.result(caller.machine, work)

    def wait(self, seconds):
        self.cluster.scheduler.run(self.cluster.scheduler.now + seconds)

    def services(self, node):
        return self.cluster.nodes[node].services

    def driver(self, node):
        return self.services(node).proposals._consensus._inner

    def engine(self, node):
        return self.driver(node).engine

    @property
    def replica(self):
        return self.services(self.leader).replica

    def release(self, caller=None):
        caller = caller or self.ann
        assert self.do(caller, caller.release("hot", self.token))[0] == 204

    @property
    def index(self):
        return self.replica.applied_index

    @property
    def holder(self):
        lease = self.replica.table.lease("hot")
        return lease and lease.holder


@pytest.fixture
def queue():
    with VirtualCluster(NODES, lambda *_: 0.0001) as cluster:
        yield Queue(cluster)


def test_a_release_and_the_next_waiters_grant_are_committed_in_one_log_entry(queue):
    before = queue.index

    queue.release()

    assert (queue.holder, queue.index) == ("bob", before + 1)


def test_waiter_stays_queued_when_its_advance_claim_on_the_lock_expires(queue):
    queue.wait(EARLY_BATCH_DELAY_S_MAX)
    assert queue.services(queue.follower).proposals.pending == 0
    assert (queue.holder, queue.bobs.done()) == ("ann", False)

    queue.release()
    queue.wait(0.01)

    assert queue.bobs.result()[0] == 200


def test_an_acquire_deferred_to_the_next_log_entry_is_not_overtaken_by_a_later_acquire(queue):
    for owner in ("early", "late"):  # the grant is no longer recent when the second one comes
        caller = queue.caller(owner, queue.third)
        caller.machine.begin(caller.acquire("hot", wait=60))
        queue.wait(0.016)

    waiters = queue.replica.table.waiters.queue("hot").values()
    assert [waiter.holder for waiter in waiters] == ["bob", "early", "late"]


def test_a_waiter_that_disconnects_while_the_leader_defers_its_claim_gets_no_lock(queue):
    queue.bob.hang_up()
    queue.wait(0.003)

    queue.release()
    queue.wait(0.1)

    assert (queue.holder, len(queue.replica.table.waiters)) == (None, 0)
    assert isinstance(queue.bobs.exception(), ConnectionError)


def test_waiter_gets_the_lock_soon_after_its_node_reconnects_to_the_leader(queue):
    follower = queue.engine(queue.follower).me.id
    queue.engine(queue.leader).disconnected(follower)
    queue.engine(queue.leader).connected(follower, level=FEATURE_LEVEL)

    queue.release()
    queue.wait(0.2)

    assert queue.bobs.result()[0] == 200


@pytest.mark.parametrize("how", ["hands over", "is deposed"])
def test_an_outgoing_leader_appends_or_refuses_a_waiters_deferred_lock_claim(queue, how):
    engine, counts = queue.engine(queue.leader), queue.services(queue.follower).proposals.counts
    resolved = counts.resolved
    if how == "hands over":
        engine.begin_step_down()
    else:
        later = {"type": "stale", "term": engine.view().term + 1}
        engine.received(queue.engine(queue.third).me.id, later)
    queue.cluster.nodes[queue.leader].machine.post(0, queue.driver(queue.leader).wake)
    queue.wait(0.005)

    expected = (1, 0) if how == "hands over" else (0, 1)
    assert (counts.resolved - resolved, counts.refused) == expected
    assert not engine._leading._held


def test_waiter_on_a_crashed_follower_is_not_granted_the_released_lock(queue):
    queue.cluster.nodes[queue.follower].machine.kill()
    queue.wait(0.001)

    queue.release()
    queue.wait(0.1)

    assert queue.holder is None
    assert isinstance(queue.bobs.exception(), ConnectionError)


def test_grant_response_lost_in_a_node_crash_is_replayed_by_its_idempotency_key(queue):
    follower = queue.cluster.nodes[queue.follower].machine
    follower.block(1)
    queue.release()
    follower.kill()
    queue.wait(0.01)
    assert queue.holder == "bob"
    assert isinstance(queue.bobs.exception(), ConnectionError)
    again, began = queue.caller("bob", queue.third), queue.cluster.scheduler.now
    again.key = queue.bob.key

    status, lease = queue.do(again, again.acquire("hot", wait=60))

    assert status == 200
    assert queue.cluster.scheduler.now - began < 0.01
    assert queue.do(queue.ann, queue.ann.release("hot", lease["token"]))[0] == 204


def test_waiters_claim_lost_in_a_leader_crash_is_resent_to_the_next_leader(queue):
    queue.cluster.nodes[queue.leader].machine.kill()
    queue.wait(2)

    queue.release(queue.caller("ann", queue.third))
    queue.wait(0.1)

    assert queue.bobs.result()[0] == 200


@pytest.mark.parametrize(("hold_s", "entries_max"), [(0, 1.3), (0.005, 1.3), (0.03, 3.05)])
def test_contending_clients_with_idempotency_keys_get_the_lock_in_fifo_order(hold_s, entries_max):
    order = []

    async def work(caller):
        for number in range(6):
            caller.key = f"{caller.owner}-acquires-for-time-{number}"
            _, lease = await caller.acquire("hot", wait=60)
            order.append(caller.owner)
            await asyncio.sleep(hold_s)
            caller.key = f"{caller.owner}-releases-for-time-{number}"
            assert (await caller.release("hot", f"{lease['token']}?outcome=succeeded"))[0] == 204

    with VirtualCluster(NODES, lambda *_: 0.0001) as cluster:
        callers = [Caller(cluster.machine(f"m{n}"), f"worker-{n}") for n in range(6)]
        for caller, node in zip(callers, NODES * 2, strict=True):
            cluster.result(caller.machine, caller.connect(node))
        replica = cluster.nodes["n1"].services.replica
        before = replica.applied_index
        tasks = [caller.machine.begin(work(caller)) for caller in callers]
        cluster.scheduler.run(cluster.scheduler.now + 60, lambda: all(x.done() for x in tasks))

        assert [task.result() for task in tasks] == [None] * 6
        assert (replica.applied_index - before) / len(order) <= entries_max
    assert order == order[:6] * 6
