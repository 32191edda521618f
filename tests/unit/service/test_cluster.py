"""The status and readiness that a node reports."""

import asyncio
from datetime import UTC, datetime

import msgspec

from gorilla.consensus.gate import ConsensusGate
from gorilla.domain.outcomes import Granted
from gorilla.service.cluster import ClusterService, Readiness
from gorilla.service.history.writer import HistoryHealth
from gorilla.service.snapshots.writer import SnapshotHealth
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, acquired, member, on_virtual_time, waiting


def failing(readiness: Readiness) -> list[str]:
    return [check.name for check in readiness.checks if not check.ok]


@on_virtual_time
async def test_a_leader_that_has_caught_up_is_ready():
    node = Node()

    readiness = node.cluster.readiness()

    assert readiness.ready
    assert readiness.is_leader
    assert [check.name for check in readiness.checks] == [
        "leader_known",
        "caught_up",
        "not_draining",
    ]


@on_virtual_time
async def test_follower_of_a_known_leader_is_ready_but_not_leader():
    node = Node()

    node.consensus.elect(member("gorilla-2"))

    assert node.cluster.readiness().ready
    assert not node.cluster.readiness().is_leader


@on_virtual_time
async def test_without_a_leader_a_node_is_not_ready_and_says_so():
    node = Node()

    node.consensus.lose_leader()

    assert failing(node.cluster.readiness()) == ["leader_known"]
    assert not node.cluster.readiness().ready
    assert not node.cluster.readiness().is_leader


@on_virtual_time
async def test_a_node_that_has_not_caught_up_is_not_ready():
    node = Node()

    node.consensus.caught_up = False

    assert failing(node.cluster.readiness()) == ["caught_up"]


@on_virtual_time
async def test_node_recovering_lost_disk_data_is_not_ready():
    node = Node()
    whole = node.consensus.view

    node.consensus.view = lambda: msgspec.structs.replace(whole(), relearning=True)

    readiness = node.cluster.readiness()
    assert failing(readiness) == ["disk_whole"]
    assert not readiness.ready
    assert "its disk lost" in readiness.checks[-1].detail.replace("this node's", "its")


@on_virtual_time
async def test_a_draining_node_is_not_ready_and_still_serves():
    node = Node()

    node.cluster.start_draining()
    outcome = await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000)

    assert failing(node.cluster.readiness()) == ["not_draining"]
    assert not node.cluster.readiness().ready
    assert isinstance(outcome, Granted)


@on_virtual_time
async def test_status_reflects_the_replicated_state():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=60_000)
    granted = await request_lock(node.locks, lock="other", holder="ann", ttl_ms=60_000)
    assert isinstance(granted, Granted)
    await node.locks.release("other", granted.lease.secret)
    await asyncio.sleep(1)

    status = node.cluster.view()

    assert (status.held, status.fencing_counter, status.applied_index) == (1, 2, 3)
    assert status.chain == node.replica.table.chain.hex()
    assert status.version == "1.2.3"
    assert 0.99 < status.uptime < 1.1
    view = node.consensus.view()
    assert (status.node, status.term, status.role) == (view.me.name, view.term, "leader")


@on_virtual_time
async def test_status_includes_the_cluster_name_and_the_snapshot_alarm():
    node = Node()
    health = SnapshotHealth(configured=True, failing_since=datetime(2025, 5, 4, tzinfo=UTC))
    cluster = ClusterService(
        node.consensus, node.replica, node.clock, "1.2.3", name="night", snapshots=lambda: health
    )

    status = cluster.view()

    assert (status.name, status.snapshots.configured) == ("night", True)
    assert status.snapshots.failing_since == "2025-05-04T00:00:00"


@on_virtual_time
async def test_status_includes_waiter_and_session_counts_and_the_history_alarm():
    node = Node()
    health = HistoryHealth(
        configured=True, behind=7, failing_since=datetime(2025, 5, 4, tzinfo=UTC)
    )
    cluster = ClusterService(
        node.consensus, node.replica, node.clock, "1.2.3", history=lambda: health
    )
    await acquired(node, "a")
    call = await waiting(node, "b")
    await node.sessions.open(holder="a", ttl_ms=10_000)

    status = cluster.view()

    assert (status.held, status.waiting, status.sessions) == (1, 1, 1)
    assert (status.history.configured, status.history.behind) == (True, 7)
    assert status.history.failing_since == "2025-05-04T00:00:00"
    call.cancel()


@on_virtual_time
async def test_node_without_a_cluster_is_not_ready_and_points_to_its_log():
    node = Node()
    gate = ConsensusGate(member("gorilla-4"))

    readiness = ClusterService(gate, node.replica, node.clock, "1.2.3").readiness()

    assert failing(readiness) == ["in_cluster"]
    assert "its log says what it is waiting for" in readiness.checks[0].detail
