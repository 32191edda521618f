"""Simulated slow disks and slow links behave as real ones do."""

import pytest

from tests.support.sim.machine.bottleneck import PACKET_BYTES, Bottleneck
from tests.support.sim.machine.scheduler import Scheduler
from tests.support.virtual.callers import Caller
from tests.support.virtual.limping import LimpingCluster


def test_a_bottleneck_limits_the_rate_and_lets_a_small_write_pass_another_connections_backlog():
    scheduler, arrivals = Scheduler(1), {}
    bottleneck = Bottleneck(scheduler, bytes_per_s=PACKET_BYTES)

    def send(connection, name, packets):
        def record(_packet, is_last):
            if is_last:
                arrivals[name] = scheduler.now

        bottleneck.send(connection, bytes(packets * PACKET_BYTES), record)

    send("bulk", "first", 5)
    send("bulk", "second", 1)
    send("other", "small", 1)
    scheduler.run(60)

    assert arrivals == {"small": 2, "first": 6, "second": 7}


def test_a_slow_leaders_entry_leaves_before_its_sync_and_its_response_after_it():
    with LimpingCluster() as cluster:
        leader, follower = cluster.nodes[cluster.leader], cluster.nodes[cluster.followers[0]]
        caller = Caller(cluster.outside, "ann")
        cluster.result(cluster.outside, caller.connect(cluster.leader))
        began, follower_syncs = cluster.now, follower.disk.syncs

        cluster.slow_disk(cluster.leader, 0.4)
        acquiring = cluster.outside.begin(caller.acquire("door"))
        cluster.wait(0.1)
        assert follower.disk.syncs > follower_syncs
        cluster.scheduler.run(began + 5, acquiring.done)

        assert cluster.now - began == pytest.approx(0.4, abs=0.02)
        assert leader._raft_counts.syncs.sum_s >= 0.4
