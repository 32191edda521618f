"""The node's state as the snapshot keeper sees it (``service.snapshots.SnapshotSource``)."""

from hashlib import blake2b

from gorilla.service.ports import Consensus, Role
from gorilla.service.replication.replica import LockReplica
from gorilla.service.snapshots.keeper import Captured


class ReplicaSource:
    """Captures the state of the replica; consensus knows whether this node leads."""

    def __init__(self, node: str, consensus: Consensus, replica: LockReplica) -> None:
        """Capture the state of the node with this name."""
        self._node = node
        self._consensus = consensus
        self._replica = replica

    def cluster_id(self) -> str:
        """Return the cluster's id, or an empty string before the cluster is formed."""
        return self._consensus.view().cluster_id

    def chain(self) -> str:
        """Return a mark that changes with every lock and access token, but not with time alone.

        Every change of a lock is an event; a change of a token is none.
        """
        table = self._replica.table
        secrets = b"".join(token.digest for token in table.access)
        tokens = blake2b(secrets, digest_size=8).hexdigest() if secrets else ""
        return f"{table.event_counter:016x}{tokens}"

    def leads(self) -> bool:
        """Return whether this node leads now."""
        return self._consensus.view().role is Role.LEADER

    def capture(self) -> Captured:
        """Freeze the state as of the last applied entry."""
        table = self._replica.table
        return Captured(
            cluster_id=self.cluster_id(),
            node=self._node,
            term=table.term,
            applied_index=self._replica.applied_index,
            now_ms=table.now_ms,
            lock_count=table.held,
            fencing_counter=table.fencing_counter,
            chain=self.chain(),
            state=self._replica.freeze(),
        )
