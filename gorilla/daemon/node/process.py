"""The node process: builds its components, runs them, and stops them in reverse order."""

import asyncio
import importlib.metadata
import logging
import os
import random
import secrets
import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import uvloop
from prometheus_client import CollectorRegistry

from gorilla.api.app import Api
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.capacity import (
    count_files_needed,
    plan_capacity,
    raise_file_limit,
    read_file_limit,
)
from gorilla.api.http.server import HttpServer, ListenError
from gorilla.config import ClusterConfig, MemberConfig
from gorilla.consensus.disk import DirectoryDisk, DiskInUseError
from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.formation.node import (
    FormationError,
    FormationOptions,
    form_or_join_cluster,
    resolve_initial_members,
)
from gorilla.consensus.gate import ConsensusGate, MembershipGate
from gorilla.consensus.identity import DirectoryIdentity, IdentityError, load_or_create
from gorilla.consensus.journal import CorruptJournalError, Journal, JournalFailedError
from gorilla.consensus.membership.requests import ClusterChangeService
from gorilla.consensus.peers.handshake import require_secret_unless_loopback
from gorilla.consensus.peers.network import PeerNetwork
from gorilla.consensus.ports import BlockingWorkRunner
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.library import FailStopError, LibraryMismatchError, check_library
from gorilla.consensus.raft.membership import RemovedError
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.remedies import describe_disk_error, is_disk_full
from gorilla.consensus.snapshots.format import CorruptSnapshotError, SnapshotError
from gorilla.consensus.snapshots.store import SnapshotFailedError
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.daemon.node.access import warn_about_access_settings
from gorilla.daemon.node.local_operator import LocalOperatorVerifier
from gorilla.daemon.node.metrics import (
    BackgroundErrorHandler,
    MetricSources,
    RaftMetrics,
    register_metrics,
)
from gorilla.daemon.node.reversion_file import load_reversion_record, save_reversion_record
from gorilla.daemon.node.services import NodeServices
from gorilla.daemon.node.startup import (
    StartupAbortedError,
    StartupReadProgress,
    find_reason_not_to_form_cluster,
    gc_paused_then_frozen,
    log_progress,
    open_journal,
    open_snapshots,
)
from gorilla.daemon.node.tls import peer_options
from gorilla.dashboard import dashboard_page
from gorilla.domain.versions import ClusterVersionError
from gorilla.logs import NodeLogContext, set_up_logging
from gorilla.service.background import run_with_restarts
from gorilla.service.membership import MembershipService
from gorilla.service.ports import Clock, Member, Role
from gorilla.service.replication.entry_failure import EntryFailedError
from gorilla.service.snapshots.reversion import ReversionDetector
from gorilla.service.time import SystemClock
from gorilla.text.extras import DISTRIBUTION_NAME

log = logging.getLogger("gorilla.daemon.node")
_fail_stop_log = logging.getLogger("gorilla.daemon.fail_stop")

BALANCER_DRAIN_S: Final = 0.6
"""How long a stopping node keeps serving after ``/_ready`` turns 503: long enough for two health
checks by a load balancer."""

LEADERSHIP_TRANSFER_TIMEOUT_S: Final = 1.0
"""Timeout of a stopping leader's attempt to transfer leadership."""

FINAL_RESPONSES_S_MIN: Final = 0.5
"""Minimum time for sending pending responses at shutdown, however close the deadline is."""

STARTUP_FAILURES: Final = (
    CorruptJournalError,
    DiskInUseError,
    FailStopError,
    FormationError,
    IdentityError,
    JournalFailedError,
    LibraryMismatchError,
    ListenError,
    OSError,
    SnapshotError,
    ValueError,
)
"""Failures that an operator can fix; they are reported in one line, without a traceback."""


def run_node(config: ClusterConfig, node_name: str, notes: Sequence[str] = ()) -> int:
    """Run a node until SIGTERM or SIGINT, and return the exit code of the process.

    Args:
        config: The whole configuration.
        node_name: The name of the member to run.
        notes: Notes on the settings, which are logged.

    Raises:
        CommandError: The node can't start or continue; the message says what to do.

    """
    node_log = set_up_logging(config.log.level, config.log.format, node_name)
    for note in notes:
        log.warning("%s", note)
    raise_file_limit()
    _warn_if_files_lower_connections(config.http.max_connections)
    try:
        check_library()
        return uvloop.run(
            NodeProcess(config, config.member(node_name), SystemClock(), node_log).run()
        )
    except RemovedError as error:
        raise CommandError(str(error), ExitCode.REMOVED) from error
    except STARTUP_FAILURES as error:
        raise CommandError(_describe_startup_failure(error, config.data_dir(node_name))) from error


def _warn_if_files_lower_connections(max_connections: int) -> None:
    files = read_file_limit()
    lowered = plan_capacity(max_connections, files).waits_max
    if lowered < max_connections:
        log.warning(
            "the limit of %d open files lowers http.max_connections from %d to %d: raise the hard "
            "limit to %d (LimitNOFILE in systemd, --ulimit nofile in Docker, or ulimit -Hn)",
            files,
            max_connections,
            lowered,
            count_files_needed(max_connections),
        )


def _describe_startup_failure(error: Exception, directory: Path) -> str:
    """Describe why the node can't start, with the full path of the offending file."""
    if isinstance(error, CorruptJournalError | CorruptSnapshotError):
        return f"{directory}/{error}"
    if isinstance(error, OSError) and error.filename is not None:
        return describe_disk_error(error)
    return str(error)


class NodeProcess:
    def __init__(
        self, config: ClusterConfig, member: MemberConfig, clock: Clock, node_log: NodeLogContext
    ) -> None:
        self._config = config
        self._member = member
        self._version = importlib.metadata.version(DISTRIBUTION_NAME)
        self._clock = clock
        self._registry = CollectorRegistry()
        self._raft_counts = RaftMetrics()
        self._errors = BackgroundErrorHandler(self._clock.monotonic)
        self._log = node_log
        self._stop = asyncio.Event()

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._errors)
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        loop.add_signal_handler(signal.SIGUSR1, self._log.toggle_debug)
        require_secret_unless_loopback(self._config.cluster.secret, self._member.peer_bind.host)
        with self._open_disk() as disk:
            await self._run_with_disk(disk)
        log.info("stopped")
        return ExitCode.DONE

    def _open_disk(self) -> DirectoryDisk:
        directory = self._config.data_dir(self._member.name)
        try:
            return DirectoryDisk(directory)
        except OSError as error:
            why = f"{describe_disk_error(error)}{_suggest_other_data_directory(directory, error)}"
            raise CommandError(f"the data directory can't be used: {why}") from error

    async def _run_with_disk(self, disk: DirectoryDisk) -> None:
        identity = load_or_create(disk, self._member.name)
        journal: Journal | None = None
        me = _member_from_config(self._member, identity.node_id)
        gate, membership_gate = ConsensusGate(me), MembershipGate()
        read_progress = StartupReadProgress(disk, self._stop.is_set)
        gate.set_startup_progress(identity.cluster_id or "", read_progress.percent)
        membership = MembershipService(membership_gate, asyncio.get_running_loop())
        operator = LocalOperatorVerifier(self._member.name, disk, self._clock.wall_ms)
        services = NodeServices(
            self._config, self._member.name, gate, self._clock, self._version, fail_stop, [operator]
        )
        network = self._build_peer_network(me, identity)
        server = await self._start_http_server(services, membership)
        sources = MetricSources(
            name=self._member.name,
            version=self._version,
            clock=self._clock,
            consensus=gate,
            services=services,
            raft=self._raft_counts,
            errors=self._errors,
            connections=lambda: server.connection_count,
            journal_bytes=lambda: 0 if journal is None else journal.bytes_on_disk,
            free_bytes=disk.free_bytes,
            denied_paths=disk.denied_paths,
            named_jobs_max=self._config.http.metrics_named_jobs,
            named_identities_max=self._config.http.metrics_named_identities,
        )
        register_metrics(self._registry, sources)
        start_log = log_progress(services.cluster.describe_startup_progress)
        try:
            # The journal is created before the cluster is formed, so a member without a journal has
            # lost it.
            journal = await asyncio.to_thread(
                open_journal, read_progress, self._config, identity, self._raft_counts.syncs.observe
            )
            await network.start()
            identity = await self._form_cluster(identity, disk, network, services, gate)
            if self._stop.is_set():
                return
            gate.set_startup_progress(identity.cluster_id or "", read_progress.percent)
            driver, changes = await self._start_consensus(
                identity, read_progress, journal, services, network
            )
            # Create the key only after validation, so that a rejected data directory is left
            # unchanged.
            operator.ensure_key()
            gate.open(driver)
            membership_gate.open(changes)
            background = self._start_background_tasks(services, changes)
            await self._stop.wait()
            membership.stop()
            await self._shut_down_gracefully(services, driver, server, background)
            await driver.stop_and_wait(self._config.node.stop_deadline_s)
        except StartupAbortedError:
            log.info("stopping before all data was read")
        finally:
            start_log.stop()
            services.feed.close_all_streams()
            # This does nothing after a graceful shutdown.
            await server.close(self._config.node.stop_deadline_s)
            await services.close()
            await network.close()
            if journal is not None:
                journal.close()

    # -- parts

    def _start_background_tasks(
        self, services: NodeServices, changes: ClusterChangeService
    ) -> asyncio.Future[list[None]]:
        tasks = services.background_tasks() | {"handover of a drained leader": changes.run}
        return asyncio.gather(
            *(run_with_restarts(name, partial(run, self._stop)) for name, run in tasks.items())
        )

    def _build_peer_network(self, me: Member, identity: DirectoryIdentity) -> PeerNetwork:
        configured, secret = self._configured_members(), self._config.cluster.secret
        options = peer_options(self._config, self._member, self._version)
        return PeerNetwork(me, identity.cluster_id, secret, lambda: configured, options=options)

    def _configured_members(self) -> tuple[Member, ...]:
        return tuple(_member_from_config(member, "") for member in self._config.members)

    async def _form_cluster(
        self,
        identity: DirectoryIdentity,
        disk: DirectoryDisk,
        network: PeerNetwork,
        services: NodeServices,
        gate: ConsensusGate,
    ) -> DirectoryIdentity:
        options = FormationOptions(
            progress=gate.set_awaited_members,
            objection=partial(
                find_reason_not_to_form_cluster, self._config, services.archive, disk, self._clock
            ),
        )
        forming = asyncio.ensure_future(
            form_or_join_cluster(
                identity, disk, self._configured_members(), network, options=options
            )
        )
        stopped = asyncio.ensure_future(self._stop.wait())
        await asyncio.wait((forming, stopped), return_when=asyncio.FIRST_COMPLETED)
        stopped.cancel()
        if forming.done():
            return forming.result()
        forming.cancel()
        return identity

    async def _start_consensus(
        self,
        identity: DirectoryIdentity,
        read_progress: StartupReadProgress,
        journal: Journal,
        services: NodeServices,
        network: PeerNetwork,
    ) -> tuple[EngineDriver, ClusterChangeService]:
        assert identity.cluster_id is not None
        self._log.term = journal.getCurrentTerm()
        if identity.level is not None:
            services.replica.first_version = identity.level
        with gc_paused_then_frozen():
            store, found = await asyncio.to_thread(
                open_snapshots, read_progress, identity, services.replica
            )

        def on_role(role: Role, term: int) -> None:
            self._log.term = term
            if role is Role.CANDIDATE:
                self._raft_counts.elections += 1

        def build(offload: BlockingWorkRunner) -> Engine:
            assert identity.cluster_id is not None
            return Engine(
                me=identity.node_id,
                members=resolve_initial_members(identity, self._configured_members()),
                joining=_member_from_config(self._member, identity.node_id)
                if identity.joining
                else None,
                cluster_id=identity.cluster_id,
                settings=_engine_settings(self._config),
                replica=services.replica,
                journal=journal,
                snapshots=store,
                wire=network,
                monotonic=self._clock.monotonic,
                random=random.Random(secrets.randbits(64)),  # noqa: S311  election timeouts
                offload=offload,
                found=found,
                on_role=on_role,
            )

        driver = EngineDriver(
            build,
            on_change=services.on_cluster_change,
            on_failure=fail_stop,
            heard_s=network.seconds_since_heard,
        )
        engine = driver.engine
        network.follow_membership(lambda: engine.membership.members, engine.membership.is_removed)
        changes = ClusterChangeService(
            driver,
            network,
            random.Random(secrets.randbits(64)),  # noqa: S311  numbers, not secrets
            services.upgrade,
            on_drain=services.cluster.set_drained,
        )
        if services.archive is not None:
            detector = self._build_reversion_detector(read_progress.disk, engine, journal)
            services.snapshot_writer.guard_with(detector)
        network.attach(driver)
        driver.start()
        return driver, changes

    def _build_reversion_detector(
        self, disk: DirectoryDisk, engine: Engine, journal: Journal
    ) -> ReversionDetector:
        def read_journal_end() -> int | None:
            is_sole = [member.id for member in engine.membership.members] == [engine.me.id]
            return journal.last_index if is_sole else None

        record, save = load_reversion_record(disk), partial(save_reversion_record, disk)
        return ReversionDetector(record, save, read_journal_end, self._clock.wall_ms())

    async def _start_http_server(
        self, services: NodeServices, membership: MembershipService
    ) -> HttpServer:
        api = Api(
            ApiDependencies(
                node=self._member.name,
                version=self._version,
                locks=services.locks,
                overviews=services.overviews,
                history=services.history,
                commands=services.commands,
                sessions=services.sessions,
                reads=services.reads,
                access=services.access,
                audit=services.audit,
                tokens=services.tokens,
                cluster=services.cluster,
                registry=self._registry,
                dashboard=dashboard_page(has_actions=self._config.http.page_actions),
                snapshots=services.snapshots,
                membership=membership,
                feed=services.feed,
                limits=services.http_limits,
            )
        )
        bind = self._member.http_bind
        server = api.create_server(
            None if services.spans is None else services.spans.wrap_handler(api)
        )
        await server.listen(bind.host, bind.port, services.tls)
        log.info("serving %s, as %s of the cluster", self._member.http, self._member.name)
        warn_about_access_settings(services.access, bind, services.cluster)
        return server

    async def _shut_down_gracefully(
        self,
        services: NodeServices,
        driver: EngineDriver,
        server: HttpServer,
        background: asyncio.Future[list[None]],
    ) -> None:
        """Shut down gracefully: drain requests and transfer leadership, so that no client fails."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._config.node.stop_deadline_s
        log.info("stopping: /_ready returns 503 from now on")
        services.cluster.start_draining()
        server.ask_clients_to_reconnect()
        # The balancer needs a moment to notice; until then, requests are served as usual.
        await asyncio.sleep(BALANCER_DRAIN_S)  # noqa: TID251 - the time is the condition
        services.feed.close_all_streams()
        await driver.transfer_leadership(
            min(deadline_s, loop.time() + LEADERSHIP_TRANSFER_TIMEOUT_S)
        )
        server.stop_listening()
        services.locks.waits.drain()
        await services.proposals.drain(max(0.0, deadline_s - loop.time()))
        # Consensus keeps running, because pending reads need it.
        await server.close(max(FINAL_RESPONSES_S_MIN, deadline_s - loop.time()))
        await asyncio.wait((background,), timeout=max(0.1, deadline_s - loop.time()))
        background.cancel()


def _suggest_other_data_directory(directory: Path, error: OSError) -> str:
    """Suggest another data directory, unless the disk is full or this directory may hold data."""
    if is_disk_full(error) or _may_have_data(directory):
        return ""
    return (
        ", or set node.data_dir (GORILLA_NODE_DATA_DIR) to a directory that the node can write to"
    )


def _may_have_data(directory: Path) -> bool:
    try:
        return any(directory.iterdir())
    except FileNotFoundError:
        return False
    except OSError:
        return True


def _member_from_config(member: MemberConfig, member_id: str) -> Member:
    return Member(id=member_id, name=member.name, peer=member.peer, http=member.http)


def _engine_settings(config: ClusterConfig) -> EngineSettings:
    timing = config.consensus
    return EngineSettings(
        heartbeat_s=timing.heartbeat_interval_ms / 1000,
        election_s_min=timing.election_timeout_ms_min / 1000,
        election_s_max=timing.election_timeout_ms_max / 1000,
        fallback_s=timing.leader_fallback_ms / 1000,
        compact_entries=config.journal.compact_entries,
    )


def fail_stop(error: BaseException) -> None:
    """Exit the process immediately: continuing could violate a guarantee (docs/adr/0004)."""
    code = ExitCode.STOPPED_ITSELF
    if isinstance(error, JournalFailedError | SnapshotFailedError | CorruptSnapshotError):
        # The disk is at fault, not the program: a traceback helps nobody.
        _fail_stop_log.critical("this node stops itself: %s", error)
    elif isinstance(error, OSError) and error.filename is not None:
        _fail_stop_log.critical("this node stops itself: %s", describe_disk_error(error))
    elif isinstance(error, RemovedError):
        _fail_stop_log.critical("this node stops for good: %s", error)
        code = ExitCode.REMOVED
    elif isinstance(error, ClusterVersionError):
        _fail_stop_log.critical("this node stops itself: %s", error)
    elif isinstance(error, EntryFailedError):
        _fail_stop_log.critical("please report this bug", exc_info=error.__cause__)
        _fail_stop_log.critical(
            "this node stops itself: %s. If a majority stops at this entry again after a restart, "
            "use `gorillad restore --from DIRECTORY --stop-at-failing-entry` "
            "(docs/operations/backup-and-restore.md#when-an-entry-stops-every-node)",
            error,
        )
    else:
        _fail_stop_log.critical("this node stops itself: %s", error, exc_info=error)
    logging.shutdown()
    os._exit(code)
