"""A leader with deferred commit notifications neither busy-loops nor delays reads."""

import pytest

from gorilla.consensus.raft.leader import COMMIT_NOTIFICATION_DELAY_S_MAX
from tests.support.consensus.engines import EngineCluster, fill


def count_iterations(cluster, leader, seconds):
    """Count the iterations that the leader schedules in ``seconds``, with no responses."""
    iterations, end = 0, cluster.clock.now + seconds
    while cluster.clock.now < end:
        iterations += 1
        leader.run_until_idle()
        leader.post.sent.clear()
        cluster.clock.now += leader.due_in_s
    return iterations


def commit_without_notifying(cluster, leader, follower):
    """Commit an entry without notifying anybody; ``follower`` has not even received it."""
    (other,) = [one for one in cluster.followers() if one is not follower]
    cluster.acquire(leader, 1)
    for node, to in ((leader, other), (other, leader)):
        node.run_until_idle()
        box, node.post.sent = node.post.sent, []
        for peer, message in box:
            if peer == to.name:
                to.engine.received(node.name, message)
    leader.run_until_idle()
    assert (
        leader.engine._leading.notifier.due_s
        < cluster.clock.now + 2 * COMMIT_NOTIFICATION_DELAY_S_MAX
    )


@pytest.mark.parametrize("how", ["parked", "removed"])
def test_delayed_commit_notification_for_an_inactive_follower_causes_no_busy_loop(how):
    cluster = EngineCluster()
    leader = cluster.elect()
    cluster.settle()
    follower = cluster.followers()[0]
    commit_without_notifying(cluster, leader, follower)
    leading = leader.engine._leading
    node = leader.engine._voters.get_node(follower.name)

    if how == "parked":
        leading.shipper.start_transfer = lambda _: True
        leading.switch_to_snapshot(node)
    else:
        leading.forget(node)
        leader.engine._transport.unlinked(node)

    assert count_iterations(cluster, leader, 0.3) < 20


def test_read_is_not_delayed_while_many_leases_expire_in_chunks():
    cluster = EngineCluster(1)
    leader = cluster.elect()
    leader.replica.raise_cluster_version(2)
    cluster.settle()
    fill(cluster, leader, 3_000, 500)
    cluster.clock.now += 700
    began = cluster.clock.now
    seen = []

    leader.engine.request_read(
        lambda _: seen.append(cluster.clock.now - began), leader.engine.now() + 5
    )
    for _ in range(200):
        if not leader.engine.run_iteration():
            cluster.clock.now += leader.due_in_s
        if seen:
            break

    assert leader.replica.table.lease_count == 0
    assert seen[0] < 0.02
