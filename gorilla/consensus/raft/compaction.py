"""Log compaction: writes local snapshots incrementally, without forking.

The state is frozen with shallow copies, encoded in small steps across engine iterations, and synced
before the log drops any entry. :class:`Compactor` replaces PySyncObj's serializer, which loses
entries if the process is killed (H2, H10, H21, H38).
"""

import logging
from collections.abc import Callable
from typing import Any, Final

import msgspec
from pysyncobj.config import SERIALIZER_STATE
from pysyncobj.node import Node

from gorilla.consensus.codec import LogEntry, MemberNode
from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import BlockingWorkRunner
from gorilla.consensus.raft.library import FailStopError
from gorilla.consensus.raft.membership import (
    Membership,
    MembershipLog,
    decode_membership,
    encode_membership,
)
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.remedies import describe_disk_error, is_disk_full, is_out_of_files
from gorilla.consensus.snapshots.format import SnapshotMeta
from gorilla.consensus.snapshots.store import (
    SnapshotFailedError,
    SnapshotStore,
    SnapshotWriter,
    undecodable_snapshot_error,
)
from gorilla.domain.codec import FormatError
from gorilla.domain.versions import ClusterVersionError
from gorilla.service.ports import FrozenState, Member, Replica

log = logging.getLogger("gorilla.consensus.compaction")

SNAPSHOT_SYNC_INTERVAL_BYTES: Final = 1024 * 1024
"""A snapshot is synced whenever this many bytes have been written. The journal shares the disk: one
sync of a whole large snapshot would delay the journal's syncs, and so all requests, by tenths of a
second."""

DISK_FULL_RETRY_DELAY_S: Final = 10.0
"""Delay before retrying a snapshot that failed for lack of space or of files (seconds)."""


class SnapshotPosition(msgspec.Struct, frozen=True):
    """The last two log entries that a snapshot covers, and the members at that point."""

    last: LogEntry
    previous: LogEntry
    members: tuple[Member, ...]


class LocalSnapshotContents(msgspec.Struct, frozen=True):
    """The contents of the local snapshot, as read when a node starts."""

    meta: SnapshotMeta
    membership: Membership
    state: object
    """The decoded state machine, to be passed to ``Replica.install_state``."""


def read_local_snapshot(
    store: SnapshotStore, cluster_id: str, replica: Replica
) -> LocalSnapshotContents | None:
    """Read and decode the local snapshot, if any. This can be slow, so keep it off the loop.

    Raises:
        CorruptSnapshotError: The snapshot is damaged, or this release can't decode it.
        FailStopError: The snapshot is of another cluster than ``cluster_id`` (H16).

    """
    snapshot = store.latest()
    if snapshot is None:
        return None
    meta = snapshot.meta
    if meta.cluster_id != cluster_id:
        raise FailStopError(
            f"the local snapshot belongs to cluster {meta.cluster_id}, not to this one"
        )
    try:
        return LocalSnapshotContents(
            meta, decode_membership(meta.members), replica.decode(snapshot.chunks())
        )
    except ClusterVersionError:
        raise
    except (FormatError, msgspec.MsgspecError) as error:
        raise undecodable_snapshot_error(snapshot.name, error) from error


def load_local_snapshot(
    snapshot: LocalSnapshotContents | None,
    replica: Replica,
    journal: Journal,
    membership: MembershipLog,
) -> SnapshotPosition | None:
    """Load the result of :func:`read_local_snapshot` into replica, journal and membership.

    Raises:
        CorruptJournalError: The journal doesn't match the snapshot, or needs one that is missing
            (H2, H22).

    """
    if snapshot is None:
        journal.require_complete_log()
        return None
    meta = snapshot.meta
    replica.install_state(meta.index, snapshot.state)
    journal.align_with_snapshot(meta.previous, meta.last)
    membership.replace(snapshot.membership, meta.index)
    return SnapshotPosition(meta.last, meta.previous, snapshot.membership.members)


class _SnapshotJob:
    def __init__(self, writer: SnapshotWriter, state: FrozenState, index: int) -> None:
        self.writer = writer
        self.state: FrozenState | None = state
        self.steps = state.steps()
        self.index = index
        self.commands = 0
        """Number of commands applied between the previous snapshot and the start of this one."""
        self.is_syncing = False
        self.is_cancelled = False
        self.outcome: int | None = None

    def finish(self) -> None:
        """Sync the snapshot file and free the state. Both are slow, so this runs in a thread."""
        self.state = None
        self.writer.commit_file()


class Compactor:
    """Writes local snapshots for log compaction, replacing PySyncObj's serializer."""

    def __init__(
        self,
        store: SnapshotStore,
        offload: BlockingWorkRunner,
        *,
        journal: Journal,
        settings: EngineSettings,
        cluster_id: str,
        freeze: Callable[[], FrozenState],
        membership: MembershipLog,
        monotonic: Callable[[], float],
    ) -> None:
        """Write snapshots to ``store``; ``freeze`` and ``membership`` supply their contents."""
        self._store = store
        self._offload = offload
        self._journal = journal
        self._settings = settings
        self._cluster_id = cluster_id
        self._freeze = freeze
        self._membership = membership
        self._monotonic = monotonic
        self._job: _SnapshotJob | None = None
        self._position: int | None = None
        self._not_before = float("-inf")
        self._prepared: SnapshotPosition | None = None
        self.snapshot_index = 0
        self.replays_to = 0
        """The commit index at start-up. No snapshot is taken until the log is replayed up to it."""
        self.commands = 0
        """Commands applied since the newest snapshot: a restart applies them again."""
        self.failures = 0

    def is_due(self, applied: int) -> bool:
        """Return whether a snapshot up to the log index ``applied`` should be taken now."""
        settings = self._settings
        # What the journal retains behind a snapshot doesn't count towards the next one.
        fresh_bytes = self._journal.log.bytes_in_memory - self._journal.retain_bytes
        since = applied - self.snapshot_index
        is_long = since >= settings.compact_entries or (
            since > 1
            and (
                self.commands >= settings.compact_commands or fresh_bytes >= settings.compact_bytes
            )
        )
        return is_long and applied >= self.replays_to and self.may_start_snapshot()

    def may_start_snapshot(self) -> bool:
        """Return whether a snapshot may start: none is running and no retry delay is pending."""
        return self._job is None and self._monotonic() >= self._not_before

    def write_next_chunk(self) -> bool:
        """Encode and write the next snapshot chunk; return whether more work is ready."""
        job = self._job
        if job is None or job.is_syncing or job.outcome is not None:
            return False
        chunk = next(job.steps, b"")
        if chunk is None:
            return True
        work, done = job.finish, self._on_final_sync
        try:
            if chunk:
                job.writer.write(chunk)
                if job.writer.unsynced < SNAPSHOT_SYNC_INTERVAL_BYTES:
                    return True
                work, done = job.writer.sync, self._on_partial_sync
        except OSError as error:
            self._fail(job, error)
            return False
        job.is_syncing = True
        self._offload(work, lambda error: done(job, error))
        return not job.is_syncing

    def cancel(self) -> None:
        """Cancel the snapshot in progress, because a newer one was installed from the leader."""
        job, self._job = self._job, None
        if job is not None:
            job.is_cancelled = True
            if not job.is_syncing:
                job.writer.abort()

    def _on_partial_sync(self, job: _SnapshotJob, error: BaseException | None) -> None:
        job.is_syncing = False
        if job.is_cancelled:
            job.writer.abort()
        elif isinstance(error, OSError):
            self._fail(job, error)
        elif error is not None:
            raise error

    def _on_final_sync(self, job: _SnapshotJob, error: BaseException | None) -> None:
        if job.is_cancelled:
            job.writer.abort()
            return
        if isinstance(error, OSError):
            self._fail(job, error)
            return
        if error is not None:
            raise error
        try:
            job.writer.publish()
        except OSError as failure:
            if not is_out_of_files(failure):  # the rename may or may not be durable
                raise _snapshot_failed_error(job.index, failure) from failure
            self._fail(job, failure)
            return
        self.snapshot_index = job.index
        self.commands -= job.commands
        job.outcome = SERIALIZER_STATE.SUCCESS

    def _fail(self, job: _SnapshotJob, error: OSError) -> None:
        self._postpone(job.index, error)
        job.writer.abort()
        job.outcome = SERIALIZER_STATE.FAILED

    def _postpone(self, index: int, error: OSError) -> None:
        """Retry the snapshot later if space or files are lacking; raise any other disk error.

        Nothing is lost: the journal still has every entry, and stops the node if it runs out of
        space too.
        """
        if not (is_disk_full(error) or is_out_of_files(error)):
            raise _snapshot_failed_error(index, error) from error
        log.warning("no snapshot could be taken of entry %d: %s", index, describe_disk_error(error))
        self.failures += 1
        self._not_before = self._monotonic() + DISK_FULL_RETRY_DELAY_S

    # -- called by PySyncObj

    def set_loaded_position(self, position: SnapshotPosition) -> None:
        """Set the result of the next :meth:`deserialize`; the replica already holds that state."""
        self._prepared = position
        self.snapshot_index = position.last[1]
        self.commands = 0

    def checkSerializing(self) -> tuple[int, int | None]:
        """Return the state of the snapshot in progress, and the log position that it covers."""
        if self._job is None:
            return SERIALIZER_STATE.NOT_SERIALIZING, None
        outcome = self._job.outcome
        if outcome is None:
            return SERIALIZER_STATE.SERIALIZING, self._position
        self._job = None
        return outcome, self._position

    def serialize(self, data: tuple[Any, LogEntry, LogEntry, set[Node]], position: int) -> None:
        """Start a snapshot as of the last applied entry."""
        _, last, previous, _ = data
        meta = SnapshotMeta(
            index=last[1],
            term=last[2],
            last=last,
            previous=previous,
            members=encode_membership(self._membership.rebase(last[1])),
            cluster_id=self._cluster_id,
        )
        self._position = position
        try:
            writer = self._store.begin(meta)
        except OSError as error:
            self._postpone(last[1], error)
            return
        self._job = _SnapshotJob(writer, self._freeze(), last[1])
        self._job.commands = self.commands

    def deserialize(self) -> tuple[None, LogEntry, LogEntry, list[Node]]:
        """Return the position set by :meth:`set_loaded_position`, in PySyncObj's format."""
        prepared = self._prepared
        assert prepared is not None, "a snapshot is prepared before the library loads it"
        members: list[Node] = [MemberNode(member) for member in prepared.members]
        return None, prepared.last, prepared.previous, members

    def getTransmissionData(self, peer: Node) -> None:  # noqa: ARG002  PySyncObj's signature
        """Return None, because the ``shipping`` module sends snapshots instead of PySyncObj."""
        return

    def cancelTransmisstion(self, peer: Node) -> None:
        """Do nothing, because the ``shipping`` module cancels its own transfers."""


def _snapshot_failed_error(index: int, error: OSError) -> SnapshotFailedError:
    return SnapshotFailedError(
        f"the snapshot of entry {index} can't be written: {describe_disk_error(error)}"
    )
