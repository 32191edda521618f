"""A slow leader can give up its leadership, whatever else it has to write."""

from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster


def test_a_transfer_finishes_although_locks_expire_faster_than_entries_commit():
    cluster = EngineCluster()
    leader = cluster.elect()
    for number in range(1, 41):
        assert cluster.acquire(leader, number, lock=f"l{number}", ttl_ms=1_000 + 100 * number)
    cluster.run(1.5)
    successor = cluster.followers()[0]
    cluster.run(0.6, step=0.2)  # from now on, a lock expires before each acknowledgement

    leader.engine.membership.begin_transfer(successor.name)
    leader.engine.request_housekeeping()
    cluster.run(2, step=0.2)

    assert successor.role is Role.LEADER
