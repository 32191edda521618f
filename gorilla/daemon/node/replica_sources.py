"""Adapters that present a node's state to the history writer and the snapshot writer."""

from collections.abc import Sequence
from hashlib import blake2b

from gorilla.domain.outcomes import Lease
from gorilla.service.history.writer_order import WriterRank, compute_writer_rank
from gorilla.service.ports import Consensus, Role
from gorilla.service.replication.replica import LockReplica
from gorilla.service.snapshots.writer import CapturedState


class ReplicaHistorySource:
    """A ``HistorySource`` backed by the node's replica and consensus."""

    def __init__(self, consensus: Consensus, replica: LockReplica) -> None:
        self._consensus = consensus
        self._replica = replica

    def cluster_id(self) -> str:
        return self._consensus.view().cluster_id

    def writer_rank(self) -> WriterRank | None:
        return compute_writer_rank(self._consensus.view(), self._replica.table.cluster_version)

    def fencing_counter(self) -> int:
        return self._replica.table.fencing_counter

    def leases(self, after: str, limit: int) -> Sequence[Lease]:
        return self._replica.table.leases(after=after, limit=limit)

    def lease(self, resource: str, fencing_token: int) -> Lease | None:
        holders = self._replica.table.holders(resource)
        return next((one for one in holders if one.fencing_token == fencing_token), None)

    def session_ttl_ms(self, number: int) -> int | None:
        return self._replica.table.session_ttl_ms(number)

    def last_entry_wall_ms(self) -> int:
        table = self._replica.table
        return max(0, table.now_ms + table.wall_offset_ms)


class ReplicaSnapshotSource:
    """The snapshot writer's source: captures the replica's state, and reports leadership."""

    def __init__(self, node: str, consensus: Consensus, replica: LockReplica) -> None:
        self._node = node
        self._consensus = consensus
        self._replica = replica

    def cluster_id(self) -> str:
        return self._consensus.view().cluster_id

    def state_fingerprint(self) -> str:
        """Return a fingerprint that changes with any lock or access token, but not with time.

        The event counter covers locks. Token changes emit no event, so the tokens are hashed.
        """
        table = self._replica.table
        secrets = b"".join(token.digest for token in table.access)
        tokens = blake2b(secrets, digest_size=8).hexdigest() if secrets else ""
        return f"{table.event_counter:016x}{tokens}"

    def is_leader(self) -> bool:
        return self._consensus.view().role is Role.LEADER

    def capture(self) -> CapturedState:
        table = self._replica.table
        return CapturedState(
            cluster_id=self.cluster_id(),
            node=self._node,
            term=table.term,
            applied_index=self._replica.applied_index,
            now_ms=table.now_ms,
            lock_count=table.lease_count,
            fencing_counter=table.fencing_counter,
            chain=self.state_fingerprint(),
            state=self._replica.freeze(),
        )
