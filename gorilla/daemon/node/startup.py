"""Node startup: reads the node's data, and decides whether empty nodes may form a cluster.

The data is read in a thread, because loading many locks takes a long time.
"""

import asyncio
import contextlib
import gc
import logging
from collections.abc import Callable, Iterator
from typing import Final

from gorilla.config import ClusterConfig
from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.formation.actions import AwaitedMember
from gorilla.consensus.identity import DirectoryIdentity
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.raft.compaction import LocalSnapshotContents, read_local_snapshot
from gorilla.consensus.restored_state import create_snapshot_from_genesis, write_genesis_file
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.service.background import RecurringTimer
from gorilla.service.errors import ArchiveError
from gorilla.service.ports import Clock, Replica, UnformedReason
from gorilla.service.snapshots.archive import (
    SnapshotArchive,
    describe_cluster,
    find_clusters_by_name,
)
from gorilla.service.snapshots.restore import build_empty_state

log = logging.getLogger("gorilla.daemon.startup")

PROGRESS_LOG_INTERVAL_S: Final = 5.0
"""Interval between progress log lines during a slow start."""


class StartupAbortedError(Exception):
    """The node received a stop signal while it was reading its data."""


class StartupReadProgress:
    """A context manager that counts the bytes read at startup, and aborts if the node stops."""

    def __init__(self, disk: DirectoryDisk, is_stopped: Callable[[], bool]) -> None:
        self.disk: Final = disk
        self._is_stopped = is_stopped
        self._done = 0
        # A snapshot is read twice: once to verify it, and once to load it.
        self._total = sum(
            (disk.directory / name).stat().st_size * (1 + name.startswith("snapshot-"))
            for name in disk.names()
        )

    def __enter__(self) -> None:
        self.disk.on_read = self._count_bytes_read

    def __exit__(self, *_: object) -> None:
        self.disk.on_read = lambda _size: None

    def percent(self) -> int:
        """Return the percentage read so far, 99 at most."""
        return min(99, 100 * self._done // max(1, self._total))

    def _count_bytes_read(self, size: int) -> None:
        if self._is_stopped():
            raise StartupAbortedError
        self._done += size


def log_progress(describe_progress: Callable[[], str | None]) -> RecurringTimer:
    """Log the result of ``describe_progress`` every few seconds, until it returns None."""

    def step() -> None:
        if (progress := describe_progress()) is not None:
            log.info("starting: %s", progress)

    logger = RecurringTimer(
        asyncio.get_running_loop(),
        "progress of the start",
        step,
        PROGRESS_LOG_INTERVAL_S,
        describe_progress,
    )
    logger.start()
    return logger


def open_journal(
    read_progress: StartupReadProgress,
    config: ClusterConfig,
    identity: DirectoryIdentity,
    on_sync: Callable[[float], None],
) -> Journal:
    """Read the journal; ``on_sync`` receives the duration of each later sync (seconds).

    Raises:
        StartupAbortedError: The node is stopping.

    """
    sizes = config.journal
    with read_progress:
        journal = Journal.open(
            read_progress.disk,
            node=identity.node_id,
            retain_entries=sizes.retain_entries,
            retain_bytes=sizes.retain_mib * 1024 * 1024,
            segment_bytes=sizes.segment_mib * 1024 * 1024,
            must_exist=identity.formed,
            on_sync=on_sync,
            frames=DataLossDetector(read_progress.disk, identity.node_id),
        )
    if journal.recovered.bytes_cut:
        log.warning("the unfinished end of the journal was cut off: %s", journal.recovered)
    return journal


def open_snapshots(
    read_progress: StartupReadProgress, identity: DirectoryIdentity, replica: Replica
) -> tuple[SnapshotStore, LocalSnapshotContents | None]:
    """Read a member's local snapshot; ``replica`` decodes it and is not changed.

    Raises:
        StartupAbortedError: The node is stopping.

    """
    assert identity.cluster_id is not None
    with read_progress:
        store = SnapshotStore(read_progress.disk)
        if create_snapshot_from_genesis(read_progress.disk, store, identity):
            log.info("the cluster starts from a restored snapshot")
        return store, read_local_snapshot(store, identity.cluster_id, replica)


@contextlib.contextmanager
def gc_paused_then_frozen() -> Iterator[None]:
    """Pause garbage collection during the block, then freeze all existing objects.

    These objects are long-lived, and scanning them all would stall requests for too long.
    """
    gc.collect()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


async def find_reason_not_to_form_cluster(
    config: ClusterConfig, archive: SnapshotArchive | None, disk: DirectoryDisk, clock: Clock
) -> AwaitedMember | None:
    """Return why the first member must not form an empty cluster, or None if it may.

    If the cluster is ``disposable`` and had a predecessor, this writes an initial state to
    ``disk``.
    """
    if archive is None:
        return None
    name, node = config.cluster.name, config.members[0].name
    try:
        earlier = find_clusters_by_name(await archive.clusters(), name)
        if earlier and config.cluster.disposable:
            anew = await build_empty_state(
                archive, name, hold_ms=0, node=node, wall_ms=clock.wall_ms(), is_automatic=True
            )
            await asyncio.to_thread(write_genesis_file, disk, anew.genesis)
            log.warning("cluster.disposable: beginning anew, without the locks of earlier clusters")
            return None
    except ArchiveError as error:
        return AwaitedMember(
            "the database",
            f"the first start must ask the database whether this cluster existed before [{error}]. "
            "It is asked again. To start without it, unset database.url (GORILLA_DATABASE_URL) "
            "here; fencing tokens then begin at 1, and holders of an earlier cluster get rivals",
            "it is waiting for the database, which must say whether this cluster existed before; "
            "its log has the error",
        )
    if not earlier:
        return None
    more = f"; and {len(earlier) - 1} more" if earlier[1:] else ""
    other = (
        "If that is another cluster, give each its own cluster.name"
        if earlier[0].name
        else "Its name is not recorded: if it is another cluster, begin anew"
    )
    return AwaitedMember(
        "the operator",
        f"all data directories are empty, but the database knows an earlier cluster "
        f"[{describe_cluster(earlier[0])}{more}], whose holders may still be at work. Bring the "
        f"directories back, or run one of these here, with the same configuration: `gorillad "
        f"restore --node {node}` to get its locks back, `gorillad begin-anew --node {node}` to do "
        f"without them. {other}",
        "all data directories are empty, but the database knows an earlier cluster: run "
        f"`gorillad restore` or `gorillad begin-anew` on {node}",
        UnformedReason.RESTORE_NEEDED,
    )
