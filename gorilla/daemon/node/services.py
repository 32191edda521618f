"""The use cases of one node, built on consensus that may not be open yet."""

import asyncio
import contextlib
import uuid
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from gorilla.api.events.feed import EventFeed
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.tls import Tls
from gorilla.config import ClusterConfig
from gorilla.daemon.node.access import access_control, trusted_issuers
from gorilla.daemon.node.storage import NodeHistory, ReplicaSource, build_history
from gorilla.daemon.node.tls import NodeCertificate, certificate_of, name_check
from gorilla.daemon.node.tracing import start_tracing
from gorilla.service.access.authentication import AccessControl, Verifier
from gorilla.service.access.tokens import TokenService
from gorilla.service.audit.incidents import IncidentWatch
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import NotServedError
from gorilla.service.events import EventLog, EventService, MemberRecorder
from gorilla.service.locks.overviews import OverviewService
from gorilla.service.locks.policies import PolicyService
from gorilla.service.locks.repairs import RepairService
from gorilla.service.locks.service import LockService
from gorilla.service.locks.sessions import SessionService
from gorilla.service.ports import Clock, Consensus
from gorilla.service.replication.moments import ReadPoints
from gorilla.service.replication.proposals import ProposalLimits, Proposals
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import Submitter
from gorilla.service.replication.upgrade import UpgradeFinaliser
from gorilla.service.settings import LockSettings
from gorilla.service.snapshots.archive import StoredSnapshot
from gorilla.service.snapshots.writer import SnapshotWriter

if TYPE_CHECKING:
    from gorilla.api.app import Api
    from gorilla.daemon.node.spans import Spans
    from gorilla.identity.issuers import TrustedIssuers
    from gorilla.storage.snapshots import PostgresSnapshots


class FailStopLoop:
    """The event loop as the proposals see it: an exception in a callback ends the node.

    The loop itself would only log it, and the node would run on without answering anything.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, fail: Callable[[BaseException], None]
    ) -> None:
        """Schedule on ``loop``; report exceptions to ``fail``."""
        self._loop = loop
        self._fail = fail
        self.time = loop.time

    def call_soon(self, callback: Callable[[], object], /) -> asyncio.Handle:
        """Call ``callback`` in the next turn of the loop."""
        return self._loop.call_soon(self._run, callback)

    def call_at(self, when: float, callback: Callable[[], object], /) -> asyncio.TimerHandle:
        """Call ``callback`` when loop time has reached ``when`` (seconds)."""
        return self._loop.call_at(when, self._run, callback)

    def _run(self, callback: Callable[[], object]) -> None:
        try:
            callback()
        except Exception as error:
            self._fail(error)


class ArchiveOperations:
    """The operations on snapshots that the API offers."""

    def __init__(
        self, archive: "PostgresSnapshots", keeper: SnapshotWriter, moments: ReadPoints
    ) -> None:
        """List from ``archive``; store through ``keeper`` after ``moments`` confirm the state."""
        self._archive = archive
        self._moments = moments
        self._keeper = keeper

    async def list(self, limit: int) -> Sequence[StoredSnapshot]:
        """Return up to ``limit`` snapshots, the last stored first."""
        return await self._archive.list(limit)

    async def take(self) -> StoredSnapshot:
        """Store the current state and return the new snapshot."""
        with contextlib.suppress(NotServedError):
            # It has all that was acknowledged before; without a leader, what this node has.
            await self._moments.confirmed_ms()
        return await self._keeper.take()


class Services(msgspec.Struct, frozen=True):
    """The use cases of one node."""

    replica: LockReplica
    proposals: Proposals
    locks: LockService
    overviews: OverviewService
    repairs: RepairService
    sessions: SessionService
    policies: PolicyService
    access: AccessControl
    issuers: "TrustedIssuers | None"
    tokens: TokenService
    cluster: ClusterService
    certificate: NodeCertificate | None
    events: EventLog
    feed: EventFeed
    history: NodeHistory
    keeper: SnapshotWriter
    upgrading: UpgradeFinaliser
    noting: MemberRecorder
    watch: IncidentWatch
    archive: "PostgresSnapshots | None"
    snapshots: ArchiveOperations | None
    spans: "Spans | None"

    def follow_cluster(self) -> None:
        """Take note of a change of the leader, the term or a connection to a member."""
        self.proposals.poke()
        self.watch.look()

    async def follow_issuers(self, stop: asyncio.Event) -> None:
        """Keep the keys of identity providers up to date until ``stop`` is set."""
        if self.issuers is not None:
            await self.issuers.run(stop)

    @property
    def tls(self) -> Tls | None:
        """TLS for clients; None without it."""
        return None if self.certificate is None else self.certificate.tls

    def traced(self, api: "Api") -> "Api":
        """Return ``api``, with spans of its requests if they are asked for."""
        if self.spans is not None:
            self.spans.follow(api)
        return api

    async def close(self) -> None:
        """End all pending requests, and close the connections to the database."""
        if self.certificate is not None:
            self.certificate.stop()
        self.proposals.close()
        await self.history.close()
        if self.archive is not None:
            await self.archive.close()
        if self.spans is not None:
            await self.spans.close()


def build_services(
    config: ClusterConfig,
    node: str,
    consensus: Consensus,
    clock: Clock,
    version: str,
    fail: Callable[[BaseException], None],
    *,
    verifiers: Sequence[Verifier] = (),
    is_public: bool = False,
) -> Services:
    """Build the use cases of ``node`` on ``consensus``; ``fail`` ends a node that can't go on."""
    loop = asyncio.get_running_loop()
    spans = start_tracing(node, version, lambda: consensus.view().term)
    proposals, replica = _lock_table(config, consensus, clock, FailStopLoop(loop, fail), spans)
    settings = lock_settings(config)
    commands = Submitter(proposals, replica, loop, settings)
    moments = ReadPoints(consensus, replica, loop, settings)
    archive = _archive(config)
    keeper = _keeper(config, archive, ReplicaSource(node, consensus, replica), clock)
    events = EventLog(replica)
    issuers = trusted_issuers(config, clock)
    history = build_history(config, consensus, replica, events, clock, node)
    trail = history.audit.trail
    access = access_control(
        config,
        proposals,
        replica,
        moments,
        clock,
        issuers,
        trail.refusals,
        verifiers,
        is_public=is_public,
    )
    certificate = certificate_of(config.tls, clock, name_check(config, node))
    cluster = ClusterService(
        consensus,
        replica,
        clock,
        version,
        name=config.cluster.name,
        snapshots=keeper.health,
        history=history.writer.health,
        certificate=lambda: None if certificate is None else certificate.health(),
    )
    locks = LockService(commands, moments)
    return Services(
        replica=replica,
        proposals=proposals,
        locks=locks,
        overviews=OverviewService(locks, moments, events, loop),
        repairs=RepairService(commands, moments),
        sessions=SessionService(commands, moments),
        policies=PolicyService(commands, moments),
        access=access,
        issuers=issuers,
        tokens=TokenService(commands, moments),
        cluster=cluster,
        certificate=certificate,
        events=events,
        feed=EventFeed(EventService(events, consensus, cluster), http_limits(config)),
        history=history,
        keeper=keeper,
        noting=MemberRecorder(consensus, replica, proposals),
        watch=IncidentWatch(consensus, trail.incidents, clock),
        upgrading=UpgradeFinaliser(consensus, replica, config.cluster.finalise_level),
        archive=archive,
        snapshots=None if archive is None else ArchiveOperations(archive, keeper, moments),
        spans=spans,
    )


def _lock_table(
    config: ClusterConfig,
    consensus: Consensus,
    clock: Clock,
    loop: FailStopLoop,
    spans: "Spans | None",
) -> tuple[Proposals, LockReplica]:
    """Build this node's copy of the lock table, and the way to change it."""
    origin = uuid.uuid4().hex
    limits = ProposalLimits(
        pending_max=config.locks.pending_max, leader_grace_s=config.locks.leader_grace_s
    )
    make_proposals = Proposals if spans is None else spans.proposals
    make_replica = LockReplica if spans is None else spans.replica
    proposals = make_proposals(consensus, loop, origin, limits)
    return proposals, make_replica(clock, proposals.resolve, proposals.refused, origin)


def _keeper(
    config: ClusterConfig, archive: "PostgresSnapshots | None", source: ReplicaSource, clock: Clock
) -> SnapshotWriter:
    return SnapshotWriter(
        archive,
        source,
        clock,
        name=config.cluster.name,
        interval_s=config.snapshots.interval_s,
        keep_count=config.snapshots.keep_count,
        keep_days=config.snapshots.keep_days,
    )


def lock_settings(config: ClusterConfig) -> LockSettings:
    """Return the limits of locks from the configuration."""
    return LockSettings(
        max_timeout_ms=max(1, round(config.locks.max_timeout_s * 1000)),
        max_wait_ms=round(config.locks.max_wait_s * 1000),
        request_deadline_s=config.locks.request_deadline_s,
        leader_grace_s=config.locks.leader_grace_s,
    )


def http_limits(config: ClusterConfig) -> HttpLimits:
    """Return the limits of HTTP clients from the configuration."""
    http = config.http
    return HttpLimits(
        connections_max=http.max_connections,
        head_s_max=http.slow_client_s,
        body_s_max=http.slow_client_s,
        reader_s_max=http.slow_client_s,
        keep_alive_s=http.keepalive_s,
        watchers_max=http.max_watchers,
    )


def _archive(config: ClusterConfig) -> "PostgresSnapshots | None":
    if not config.database.url:
        return None
    # Imported only here: SQLAlchemy takes half of a node's start time.
    from gorilla.storage.snapshots import PostgresSnapshots  # noqa: PLC0415

    return PostgresSnapshots(config.database.url.reveal())
