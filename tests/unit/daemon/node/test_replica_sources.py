"""The snapshot writer's view of a node."""

import asyncio

from gorilla.daemon.node.replica_sources import ReplicaSnapshotSource
from gorilla.domain.outcomes import Granted
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, on_virtual_time


@on_virtual_time
async def test_state_digest_changes_with_a_lock_but_not_with_time_alone():
    node = Node()
    source = ReplicaSnapshotSource("n1", node.consensus, node.replica)
    granted = await request_lock(node.locks, lock="db", holder="ann", ttl_ms=60_000)
    assert isinstance(granted, Granted)
    held, written = source.state_fingerprint(), node.consensus.index
    await asyncio.sleep(20)

    later = source.state_fingerprint()
    await node.locks.renew("db", granted.lease.secret, ttl_ms=60_000)
    renewed = source.state_fingerprint()
    await asyncio.sleep(70)

    assert node.consensus.index > written, "time was written meanwhile"
    assert later == held
    assert len({held, renewed, source.state_fingerprint()}) == 3
    assert source.capture().chain == source.state_fingerprint()
