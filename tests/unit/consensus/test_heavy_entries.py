"""Each step applies a bounded amount of work, however heavy the offered batches are."""

from gorilla.domain import codec
from gorilla.domain.commands import AcquireAll, Batch
from gorilla.domain.limits import ENTRY_WEIGHT_MAX
from tests.support.consensus.engines import EngineCluster

GROUPS = 100
LOCKS = 64


def heavy_batch(node):
    """Return one batch of many groups, as a node of 0.3.0 sends it."""
    commands = tuple(
        (n, AcquireAll(tuple(f"{n}/{lock}" for lock in range(LOCKS)), "job", 600_000, f"s{n}"))
        for n in range(1, GROUPS + 1)
    )
    return codec.encode_batch(Batch(f"origin-{node.name}", 0, opens=True, commands=commands))


def without_acknowledgements():
    """Return a cluster whose leader has got a heavy batch from a follower, and commits nothing."""
    cluster = EngineCluster()
    leader, follower = cluster.elect(), cluster.followers()[0]
    cluster.filter = lambda _from, _to, message: message["type"] != "next_node_idx"
    assert follower.engine.submit_batch(7, heavy_batch(follower))
    cluster.run(0.3)
    return cluster, leader, follower


def test_a_large_forwarded_batch_is_applied_in_bounded_steps():
    cluster, leader, follower = without_acknowledgements()
    assert leader.journal.last_index == leader.applied + 2
    cluster.filter = lambda *_: True

    steps = []
    for _ in range(100):
        cluster.clock.now += 0.005
        for node in cluster.nodes.values():
            before = node.replica.table.lease_count
            node.engine.run_iteration()
            steps.append(node.replica.table.lease_count - before)
        cluster.deliver()

    assert max(steps) <= 2 * ENTRY_WEIGHT_MAX
    assert sorted(follower.outcomes) == list(range(1, GROUPS + 1))
    assert {node.replica.table.lease_count for node in cluster.nodes.values()} == {GROUPS * LOCKS}


def test_a_batch_that_is_partly_in_the_log_is_not_refused():
    cluster, leader, follower = without_acknowledgements()
    assert cluster.acquire(follower, 8)
    cluster.deliver()

    for _ in range(100):
        cluster.clock.now += 0.02
        leader.run_until_idle()
        cluster.deliver()

    assert follower.refused == [8]


def test_a_malformed_batch_is_dropped_without_delaying_other_batches():
    cluster = EngineCluster()
    leader = cluster.elect()

    assert leader.engine.submit_batch(1, b"nonsense")
    assert cluster.acquire(leader, 2)
    cluster.settle()

    assert (leader.replica.batches_refused, list(leader.outcomes)) == (1, [2])
