"""The history of one node: its writer, its queries, and their view of the node."""

import asyncio
from collections.abc import Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec

from gorilla.config import ClusterConfig
from gorilla.domain.outcomes import Lease
from gorilla.service.audit.archive import AuditArchive
from gorilla.service.audit.records import AuditStore
from gorilla.service.history.queries import NOT_CONFIGURED, SWITCHED_OFF, HistoryService
from gorilla.service.history.records import Retention
from gorilla.service.history.turns import WriterRank, rank_of
from gorilla.service.history.writer import HistoryWriter
from gorilla.service.ports import Clock, Consensus, EventSource, Role
from gorilla.service.replication.replica import LockReplica
from gorilla.service.snapshots.writer import CapturedState

if TYPE_CHECKING:
    from gorilla.storage.history import PostgresHistory


class ReplicaHistorySource:
    """The node's state as the history sees it: the replica and consensus (a ``HistorySource``)."""

    def __init__(self, consensus: Consensus, replica: LockReplica) -> None:
        """Read from ``consensus`` and ``replica``."""
        self._consensus = consensus
        self._replica = replica

    def cluster_id(self) -> str:
        """Return the cluster's id, or an empty string before the cluster is formed."""
        return self._consensus.view().cluster_id

    def writer_rank(self) -> WriterRank | None:
        return rank_of(self._consensus.view(), self._replica.table.cluster_version)

    def fencing_counter(self) -> int:
        """Return the largest fencing token granted so far."""
        return self._replica.table.fencing_counter

    def leases(self, after: str, limit: int) -> Sequence[Lease]:
        """Return about ``limit`` leases of locks whose names come after ``after``, in order."""
        return self._replica.table.leases(after=after, limit=limit)

    def lease(self, resource: str, fencing_token: int) -> Lease | None:
        """Return the lease with this fencing token, or None if it is no longer held."""
        holders = self._replica.table.holders(resource)
        return next((one for one in holders if one.fencing_token == fencing_token), None)

    def stamped_wall_ms(self) -> int:
        """Return the wall time of the last applied entry, as stamped by its leader."""
        table = self._replica.table
        return max(0, table.now_ms + table.wall_offset_ms)


class NodeHistory(msgspec.Struct, frozen=True):
    """The parts of a node that write and read the history, and the audit trail beside it."""

    writer: HistoryWriter
    service: HistoryService
    audit: AuditArchive
    store: "PostgresHistory | None"

    async def run(self, stop: asyncio.Event) -> None:
        """Write the history and the audit trail until ``stop`` is set."""
        await asyncio.gather(self.writer.run(stop), self.audit.run(stop))

    async def close(self) -> None:
        """Close the connections to the database."""
        if self.store is not None:
            await self.store.close()


def build_history(
    config: ClusterConfig,
    consensus: Consensus,
    replica: LockReplica,
    events: EventSource,
    clock: Clock,
    node: str,
) -> NodeHistory:
    """Build the history as configured; without a database, its parts do nothing."""
    store = _store(config)
    source = ReplicaHistorySource(consensus, replica)
    keep = Retention(days=config.history.keep_days, rows=config.history.keep_rows)
    why_none = NOT_CONFIGURED if config.history.enabled else SWITCHED_OFF
    audit = None if store is None else _audit_store(store, source)
    return NodeHistory(
        writer=HistoryWriter(store, events, source, clock, keep=keep),
        service=HistoryService(store, events, source, why_none=why_none),
        audit=AuditArchive(audit, node, source.cluster_id, clock),
        store=store,
    )


def _store(config: ClusterConfig) -> "PostgresHistory | None":
    if not config.database.url or not config.history.enabled:
        return None
    # Imported only here: SQLAlchemy takes half of a node's start time.
    from gorilla.storage.history import PostgresHistory  # noqa: PLC0415

    return PostgresHistory(config.database.url.reveal())


def _audit_store(store: "PostgresHistory", source: ReplicaHistorySource) -> AuditStore:
    from gorilla.storage.audit import PostgresAudit  # noqa: PLC0415  as above

    return PostgresAudit(store, source.fencing_counter)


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

    def capture(self) -> CapturedState:
        """Freeze the state as of the last applied entry."""
        table = self._replica.table
        return CapturedState(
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
