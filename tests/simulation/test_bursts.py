"""One release can give many waiters for many locks their turn; other requests overtake them."""

from gorilla.service.replication.heavy_requests import IN_FLIGHT_WEIGHT_MAX
from tests.support.virtual.callers import Caller, leader
from tests.support.virtual.nodes import VirtualCluster

LOCKS = [f"table-{number}" for number in range(64)]
READERS = 40


def test_an_unrelated_acquire_is_not_queued_behind_a_burst_of_woken_shared_waiters():
    with VirtualCluster(("n1", "n2", "n3"), lambda *_: 0.001) as cluster:

        def connect(owner):
            caller = Caller(cluster.machine(owner), owner)
            cluster.result(caller.machine, caller.connect(leader(cluster)))
            return caller

        def begin_reading(reader):
            body = {"resources": LOCKS, "owner": reader.owner, "mode": "shared"}
            body |= {"timeout": 60, "wait": 30}
            return reader.machine.begin(reader.ask("POST", "/api/v1/locks", body))

        writer, other = connect("writer"), connect("other")
        token = cluster.result(writer.machine, writer.acquire(LOCKS[0]))[1]["token"]
        readers = [begin_reading(connect(f"reader-{number}")) for number in range(READERS)]
        cluster.scheduler.run(cluster.scheduler.now + 1)

        cluster.result(writer.machine, writer.release(LOCKS[0], token))
        _, unrelated = cluster.result(other.machine, other.acquire("unrelated"))
        cluster.scheduler.run(cluster.scheduler.now + 1)

        assert unrelated["fencingToken"] <= 2 * IN_FLIGHT_WEIGHT_MAX < READERS * len(LOCKS)
        assert [reader.result()[0] for reader in readers] == [200] * READERS
