"""Reads the state of a lost cluster from a surviving member's data directory, read-only."""

import fnmatch
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from gorilla.consensus.codec import PAYLOAD_PREFIX
from gorilla.consensus.identity import IDENTITY_FILE, IdentityError, load
from gorilla.consensus.journal import CorruptJournalError
from gorilla.consensus.journal.log import Log
from gorilla.consensus.journal.recovery import read_journal
from gorilla.consensus.snapshots.format import CorruptSnapshotError, Reader
from gorilla.consensus.snapshots.store import read_state_chunks
from gorilla.daemon.commands.doctor import ReadOnlyDirectory
from gorilla.daemon.failures import CommandError
from gorilla.domain.codec import FormatError, decode_entry
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FEATURE_LEVEL, require_support
from gorilla.service.replication.entry_failure import EntryFailedError, raise_entry_failure
from gorilla.service.snapshots.archive import SURVIVING_MEMBER_SNAPSHOT_ID, StoredSnapshot
from gorilla.service.snapshots.restore import VerifiedSnapshot, longest_ttl_ms
from gorilla.text.quantities import format_count

_AUDIT_TIMESTAMP_LAG_MS: Final = 1_000
"""Approximate upper bound on the delay between an audited action's log entry and its response. The
audit trail records the time of the response."""

_ALTERNATIVES_HINT: Final = (
    "Use another member's directory, or leave out --from to restore a snapshot"
)


def read_surviving_member_state(
    directory: Path, *, stop_at_failing_entry: bool = False
) -> VerifiedSnapshot:
    """Return the state that results from replaying a stopped member's journal on its snapshot.

    Raises:
        CommandError: The directory has no state, is damaged, or has an entry that fails.
        OSError: The directory can't be read.

    """
    disk = ReadOnlyDirectory(directory)
    try:
        identity = load(disk) if directory.is_dir() and IDENTITY_FILE in disk.names() else None
        if identity is None or identity.cluster_id is None:
            raise CommandError(
                f"{directory} is not the data directory of a member. {_ALTERNATIVES_HINT}"
            )
        log = read_journal(disk, identity.node_id, must_exist=True).log
        table, index, lost = _replay_applicable_entries(disk, log, may_stop=stop_at_failing_entry)
    except (IdentityError, CorruptJournalError, CorruptSnapshotError, FormatError) as error:
        problem = getattr(error, "problem", error)  # omit the remedy: it assumes a live cluster
        raise CommandError(f"{directory} can't be read: {problem}. {_ALTERNATIVES_HINT}") from error
    if table.is_new:
        raise CommandError(f"{identity.name} had not received any state yet. {_ALTERNATIVES_HINT}")
    taken_ms = table.now_ms + table.wall_offset_ms + _AUDIT_TIMESTAMP_LAG_MS
    meta = StoredSnapshot(
        id=SURVIVING_MEMBER_SNAPSHOT_ID,
        cluster_id=identity.cluster_id,
        node=identity.name,
        taken_at=datetime.fromtimestamp(taken_ms / 1_000, UTC),
        term=table.term,
        applied_index=index,
        cluster_now_ms=table.now_ms,
        lock_count=table.lease_count,
        fencing_counter=table.fencing_counter,
        chain=table.chain.hex(),
        format_version=0,
        digest="",
        size_bytes=0,
    )
    return VerifiedSnapshot(
        meta=meta, table=table, longest_ttl_ms=longest_ttl_ms(table), lost_entries=lost
    )


def _replay_applicable_entries(
    disk: ReadOnlyDirectory, log: Log, *, may_stop: bool
) -> tuple[LockTable, int, int]:
    """Return the state, the index of its last entry, and the number of entries left out."""
    try:
        return *_replay_log_on_snapshot(disk, log, log.last_index), 0
    except EntryFailedError as error:
        lost = log.last_index - error.index + 1
        if not may_stop:
            raise CommandError(
                f"{error}. To restore the state before that entry, and lose "
                f"{format_count(lost, 'entry', 'entries')}, add --stop-at-failing-entry"
            ) from error
    # The failed entry may have changed a part of the table, so begin again.
    return *_replay_log_on_snapshot(disk, log, log.last_index - lost), lost


def _replay_log_on_snapshot(disk: ReadOnlyDirectory, log: Log, last: int) -> tuple[LockTable, int]:
    """Return the state after entry ``last`` or a later snapshot, and the index of that state.

    Entries beyond the commit index count too. The lost majority may have committed them; if not,
    their callers received an indefinite outcome.
    """
    table, index, pair = LockTable(), 0, None
    if name := max(fnmatch.filter(disk.names(), "snapshot-*.snap"), default=None):
        reader = partial(Reader, name, partial(disk.read, name))
        meta, _ = reader().verify_all()
        table, index = LockTable.load(read_state_chunks(reader())), meta.index
        pair = (meta.previous, meta.last)
    if problem := log.find_snapshot_mismatch(pair):
        raise FormatError(problem)
    if pair is not None and not log.has_consecutive_entries(*pair):
        return table, index  # the snapshot came from a leader, and replaces the journal
    for command, at, _ in log.entries:
        if index < at <= last and command.startswith(PAYLOAD_PREFIX):
            entry = decode_entry(command[len(PAYLOAD_PREFIX) :])
            require_support(entry.raises_to or 1, FEATURE_LEVEL)
            try:
                table.apply(entry)
            except Exception as error:
                raise_entry_failure(at, error)
    return table, max(index, last)
