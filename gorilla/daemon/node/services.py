"""Builds a node's services from its configuration; consensus may not have started yet."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

from gorilla.api.events.feed import EventFeed
from gorilla.api.http.capacity import plan_capacity, read_file_limit
from gorilla.api.http.limits import HttpLimits
from gorilla.config import ClusterConfig
from gorilla.daemon.node.access import build_access_control, build_trusted_issuers
from gorilla.daemon.node.replica_sources import ReplicaHistorySource, ReplicaSnapshotSource
from gorilla.daemon.node.tls import load_node_certificate, make_member_name_check
from gorilla.daemon.node.tracing import start_tracing
from gorilla.service.access.authentication import CredentialVerifier
from gorilla.service.access.tokens import TokenService
from gorilla.service.audit.archive import AuditArchive
from gorilla.service.audit.incidents import IncidentDetector
from gorilla.service.audit.records import AuditStore
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import NotServedError, StartingError
from gorilla.service.events import EventLog, EventService, MembershipRecorder
from gorilla.service.history.queries import (
    HISTORY_DISABLED_MESSAGE,
    NOT_CONFIGURED_MESSAGE,
    HistoryService,
)
from gorilla.service.history.records import Retention
from gorilla.service.history.writer import HistoryWriter
from gorilla.service.locks.concerns import ConcernMonitor, ConcernSettings
from gorilla.service.locks.overviews import OverviewService
from gorilla.service.locks.service import LockService
from gorilla.service.locks.sessions import SessionService
from gorilla.service.ports import Clock, Consensus
from gorilla.service.replication.proposals import ProposalLimits, Proposals
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import CommandSubmitter
from gorilla.service.replication.upgrade import UpgradeFinaliser
from gorilla.service.settings import LockSettings
from gorilla.service.snapshots.archive import StoredSnapshot
from gorilla.service.snapshots.writer import SnapshotWriter
from gorilla.values.lists import split_items
from gorilla.wire.names import ELECTION_LOCK_PREFIX, to_nfc

if TYPE_CHECKING:
    from gorilla.storage.history import PostgresHistory
    from gorilla.storage.snapshots import PostgresSnapshots


class NodeServices:
    """The services of one node, and their background tasks."""

    def __init__(
        self,
        config: ClusterConfig,
        node: str,
        consensus: Consensus,
        clock: Clock,
        version: str,
        fail: Callable[[BaseException], None],
        verifiers: Sequence[CredentialVerifier] = (),
    ) -> None:
        """Build the services of the member ``node``.

        ``fail`` stops the node after a fatal error. ``verifiers`` are tried after the configured
        ones.
        """
        loop = asyncio.get_running_loop()
        self._consensus = consensus
        self.spans = start_tracing(node, version, lambda: consensus.view().term)

        # The lock table, with its write and read paths.
        origin = uuid.uuid4().hex
        limits = ProposalLimits(
            pending_max=config.locks.pending_max, leader_grace_s=config.locks.leader_grace_s
        )
        make_proposals = Proposals if self.spans is None else self.spans.make_traced_proposals
        make_replica = LockReplica if self.spans is None else self.spans.make_traced_replica
        self.proposals = proposals = make_proposals(
            consensus, FailStopLoop(loop, fail), origin, limits
        )
        # Holders that an access rule identified retain their identity if the mode is set back to
        # open.
        has_rules = bool(config.rules.token or config.rules.issuer or config.rules.certificate)
        self.replica = replica = make_replica(
            clock,
            proposals.resolve,
            proposals.on_batch_refused,
            origin,
            expects_identities=has_rules,
        )
        settings = _lock_settings(config)
        self.commands = commands = CommandSubmitter(proposals, replica, loop, settings)
        self.reads = reads = ReadBarrier(consensus, replica, loop, settings)
        self.events = EventLog(replica)

        # Storage in PostgreSQL. Without a database, these components do nothing.
        self.archive = archive = _make_snapshot_archive(config)
        self.snapshot_writer = SnapshotWriter(
            archive,
            ReplicaSnapshotSource(node, consensus, replica),
            clock,
            name=config.cluster.name,
            interval_s=config.snapshots.interval_s,
            keep_count=config.snapshots.keep_count,
            keep_days=config.snapshots.keep_days,
        )
        self.snapshots = (
            None
            if archive is None
            else SnapshotOperationsAdapter(archive, self.snapshot_writer, reads)
        )
        self._history_store = store = _history_store(config)
        source = ReplicaHistorySource(consensus, replica)
        keep = Retention(days=config.history.keep_days, rows=config.history.keep_rows)
        why_none = NOT_CONFIGURED_MESSAGE if config.history.enabled else HISTORY_DISABLED_MESSAGE
        self.history_writer = HistoryWriter(store, self.events, source, clock, keep=keep)
        self.history = HistoryService(store, self.events, source, why_none=why_none)
        audit_store = None if store is None else _audit_store(store, source)
        self.audit = AuditArchive(audit_store, node, source.cluster_id, clock)

        # Access control and TLS.
        self._issuers = build_trusted_issuers(config, clock)
        self.access = build_access_control(
            config,
            proposals,
            replica,
            reads,
            clock,
            self._issuers,
            self.audit.trail.refusals,
            verifiers,
            is_public=not config.member(node).http_bind.is_loopback,
        )
        self.certificate = certificate = load_node_certificate(
            config.tls, clock, make_member_name_check(config, node)
        )
        self.tls = None if certificate is None else certificate.tls

        # The services behind the API.
        self.cluster = ClusterService(
            consensus,
            replica,
            clock,
            version,
            name=config.cluster.name,
            snapshots=self.snapshot_writer.health,
            history=self.history_writer.health,
            certificate=lambda: None if certificate is None else certificate.health(),
        )
        self.locks = LockService(commands, reads)
        concerns = ConcernMonitor(
            self.locks, consensus, loop, _lock_concern_settings(config), self.history
        )
        self.overviews = OverviewService(self.locks, reads, self.events, loop, concerns)
        self.sessions = SessionService(commands, reads)
        self.tokens = TokenService(commands, reads)
        self.max_connections = config.http.max_connections
        self.http_limits = http_limits(config)
        self.feed = EventFeed(EventService(self.events, consensus, self.cluster), self.http_limits)

        # Watchers of the cluster's state.
        self._members = MembershipRecorder(consensus, replica, proposals)
        self._incidents = IncidentDetector(consensus, self.audit.trail.incidents, clock)
        self.upgrade = UpgradeFinaliser(consensus, replica, config.cluster.finalise_level)

    def background_tasks(self) -> dict[str, Callable[[asyncio.Event], Awaitable[None]]]:
        """Return the background tasks by their names in logs and metrics.

        Each task runs until the event that it is given is set.
        """
        return {
            "snapshots": self.snapshot_writer.run,
            "history": self._write_history,
            "check of the cluster version": self.upgrade.run,
            "record of the members": self._members.run,
            "search for locks that need a look": self.overviews.run,
            **({} if self._issuers is None else {"keys of issuers": self._issuers.run}),
        }

    async def _write_history(self, stop: asyncio.Event) -> None:
        await asyncio.gather(self.history_writer.run(stop), self.audit.run(stop))

    def on_cluster_change(self) -> None:
        """Handle a change of the leader, the term, a peer connection or this node's lagging."""
        self.proposals.retry_now()
        self.locks.waits.set_lagging(is_lagging=self._consensus.view().pace.is_lagging)
        self._incidents.check_for_changes()

    async def close(self) -> None:
        """Fail all pending requests, and close the database connections."""
        if self.certificate is not None:
            self.certificate.stop()
        self.proposals.close()
        for part in (self._history_store, self.archive, self.spans):
            if part is not None:
                await part.close()


class FailStopLoop:
    """An event loop wrapper for proposals: an exception in a callback stops the node.

    The plain loop would only log the exception, and the node would run on without responding.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, fail: Callable[[BaseException], None]
    ) -> None:
        self._loop = loop
        self._fail = fail
        self.time = loop.time

    def call_soon(self, callback: Callable[[], object], /) -> asyncio.Handle:
        return self._loop.call_soon(self._run, callback)

    def call_at(self, when: float, callback: Callable[[], object], /) -> asyncio.TimerHandle:
        return self._loop.call_at(when, self._run, callback)

    def _run(self, callback: Callable[[], object]) -> None:
        try:
            callback()
        except Exception as error:
            self._fail(error)


class SnapshotOperationsAdapter:
    def __init__(
        self, archive: "PostgresSnapshots", writer: SnapshotWriter, reads: ReadBarrier
    ) -> None:
        self._archive = archive
        self._reads = reads
        self._writer = writer

    async def list(self, limit: int) -> Sequence[StoredSnapshot]:
        return await self._archive.list(limit)

    async def take(self) -> StoredSnapshot:
        """Store the current state and return the new snapshot."""
        try:
            await self._reads.wait_for_linearizable_read()  # includes all acknowledged writes
        except StartingError:
            raise  # the journal is not read yet, so a revert would go unnoticed
        except NotServedError:
            pass  # without a leader, use the local state
        return await self._writer.take()


def _lock_settings(config: ClusterConfig) -> LockSettings:
    return LockSettings(
        max_timeout_ms=max(1, round(config.locks.max_timeout_s * 1000)),
        max_wait_ms=round(config.locks.max_wait_s * 1000),
        request_deadline_s=config.locks.request_deadline_s,
        leader_grace_s=config.locks.leader_grace_s,
    )


def _lock_concern_settings(config: ClusterConfig) -> ConcernSettings:
    leaders = map(to_nfc, split_items(config.locks.leader_prefixes))
    return ConcernSettings(
        after_ms=round(config.locks.concern_after_s * 1000),
        leader_prefixes=(ELECTION_LOCK_PREFIX, *leaders),
        alerts_from_prometheus=config.jobs.alerts_from_prometheus,
    )


def http_limits(config: ClusterConfig) -> HttpLimits:
    http = config.http
    return HttpLimits(
        **plan_capacity(http.max_connections, read_file_limit())._asdict(),
        head_s_max=http.slow_client_s,
        body_s_max=http.slow_client_s,
        reader_s_max=http.slow_client_s,
        keep_alive_s=http.keepalive_s,
        watchers_max=http.max_watchers,
    )


# The stores are imported lazily: importing SQLAlchemy takes half of a node's startup time.


def _make_snapshot_archive(config: ClusterConfig) -> "PostgresSnapshots | None":
    if not config.database.url:
        return None
    from gorilla.storage.snapshots import PostgresSnapshots  # noqa: PLC0415

    return PostgresSnapshots(config.database.url.reveal())


def _history_store(config: ClusterConfig) -> "PostgresHistory | None":
    if not config.database.url or not config.history.enabled:
        return None
    from gorilla.storage.history import PostgresHistory  # noqa: PLC0415

    return PostgresHistory(config.database.url.reveal(), config.history.keep_rows)


def _audit_store(store: "PostgresHistory", source: ReplicaHistorySource) -> AuditStore:
    from gorilla.storage.audit import PostgresAudit  # noqa: PLC0415

    return PostgresAudit(store, source.fencing_counter)
