"""The durable storage of PySyncObj's log. Nothing is acknowledged before it is on disk.

PySyncObj adds and drops entries freely within an engine iteration. :meth:`Journal.sync` makes all
changes durable at once, before any message or response that depends on them leaves the process.
This closes PySyncObj's hazards H2 to H9, H23, H37, H47 and H50.
"""

from collections.abc import Callable
from typing import Final, NoReturn, overload

from pysyncobj.journal import Journal as LibraryJournal

from gorilla.consensus.journal.errors import (
    CorruptJournalError,
    JournalFailedError,
    JournalInvariantError,
)
from gorilla.consensus.journal.log import Log
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.journal.records import (
    FRAME_BYTES_MAX,
    Compact,
    JournalEntry,
    Record,
    Reset,
    SetTerm,
    Truncate,
    encode_commit,
    encode_entry,
    encode_record,
)
from gorilla.consensus.journal.recovery import RecoveryReport, recover
from gorilla.consensus.journal.segments import SegmentWriter
from gorilla.consensus.ports import Disk
from gorilla.consensus.remedies import describe_disk_error


class Journal(LibraryJournal):
    """One member's durable Raft state: log entries, term, vote and last known commit index.

    The *view* is the list of entries that PySyncObj sees; positions count from its first. Once
    the journal is closed or has failed, every method but ``close`` raises JournalFailedError.

    Attributes:
        before_forget: Called before entries are dropped in favour of a snapshot, which must be
            durable by then.
        log: The in-memory log. Read-only; it stays readable after a failure.
        recovered: Report of the recovery that ran when the journal was opened.
        frames: Tracks the last synced frame, and any synced data that the disk lost.
        retain_bytes: Maximum bytes of commands that stay in the view behind a snapshot.
    """

    def __init__(
        self,
        log: Log,
        segments: SegmentWriter,
        recovered: RecoveryReport,
        *,
        retain_entries: int,
        retain_bytes: int,
    ) -> None:
        """Use :meth:`open`."""
        self.log: Final = log
        self._entries: Final = log.entries
        self._segments: Final = segments
        self._retain_entries: Final = retain_entries
        self.retain_bytes: Final = retain_bytes
        self._pending = bytearray()
        """The encoded records that the next sync will write as one frame."""
        self._commit_written = log.commit
        self._durable_index = log.last_index
        self._failure: str | None = None
        self.recovered: Final = recovered
        self.frames: Final = segments.frames
        self.before_forget: Callable[[], None] | None = None

    @classmethod
    def open(
        cls,
        disk: Disk,
        *,
        node: str,
        retain_entries: int,
        retain_bytes: int,
        segment_bytes: int,
        must_exist: bool = False,
        on_sync: Callable[[float], None] | None = None,
        frames: DataLossDetector | None = None,
    ) -> "Journal":
        """Open and recover the journal on ``disk``, or create an empty one.

        Args:
            disk: The data directory.
            node: Id of this member; another member's journal is rejected.
            retain_entries: Number of entries kept although a snapshot covers them, so that a
                slightly lagging follower needs no snapshot.
            retain_bytes: Maximum total size of the commands in those entries.
            segment_bytes: Size above which a segment file is rotated.
            must_exist: Whether the node is already a member, so that a missing journal is data
                loss.
            on_sync: Called with the duration of each sync (seconds).
            frames: Tracks the last synced frame.

        Raises:
            CorruptJournalError: The journal is damaged; the error gives the location and the
                remedy.
            JournalFailedError: The disk refused a write or a sync.
        """
        segments = SegmentWriter(disk, node, segment_bytes, on_sync, frames)
        try:
            found = recover(disk, node, must_exist=must_exist)
            if found.number:
                segments.resume(found.number, found.sequence, found.closed, found.close_sequence)
            else:
                segments.create()
        except OSError as error:
            segments.close()
            raise JournalFailedError(
                f"the journal can't be opened: {describe_disk_error(error)}"
            ) from error
        return cls(
            found.log,
            segments,
            found.report,
            retain_entries=retain_entries,
            retain_bytes=retain_bytes,
        )

    # -- called by PySyncObj: the view

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry to the log."""
        if self._failure is not None:
            self._raise_unusable()
        record = encode_entry(command, idx, term)
        if self._pending and len(self._pending) + len(record) > FRAME_BYTES_MAX - 4096:
            self.sync()  # keeps the frame below its size limit
        if len(command) > FRAME_BYTES_MAX // 2:
            raise JournalInvariantError(f"a command of {len(command)} bytes is too large")
        self.log.add(command, idx, term)
        self._pending += record

    def clear(self) -> None:
        """Drop all entries, because a snapshot replaces them."""
        self._run_before_compaction_hook()
        self.log.reset()
        self._durable_index = 0
        self._queue_record(Reset())
        self._commit_written = self.log.commit  # on replay, a reset clears the commit index too

    def deleteEntriesFrom(self, position: int) -> None:
        """Drop the conflicting entries from ``position`` on; the first entry must stay."""
        if position >= len(self):
            return
        if position < 1:
            raise JournalInvariantError("the first entry of the log can't be dropped")
        first = self._entries[position][1]
        self.log.truncate(first)
        self._durable_index = min(self._durable_index, first - 1)
        self._queue_record(Truncate(first))
        self._commit_written = min(self._commit_written, first - 1)

    def deleteEntriesTo(self, position: int) -> None:
        """Drop the entries before ``position``, which a snapshot covers, except a retained tail."""
        if position >= len(self):
            raise JournalInvariantError(f"position {position} is beyond the log")
        keep_from = self._find_first_retained(position)
        if keep_from > 0:
            self._run_before_compaction_hook()
            self._drop_entries_below(self._entries[keep_from][1])

    @overload
    def __getitem__(self, item: int) -> JournalEntry: ...
    @overload
    def __getitem__(self, item: slice) -> list[JournalEntry]: ...
    def __getitem__(self, item: int | slice) -> JournalEntry | list[JournalEntry]:
        """Return the entry at a position, or the entries in a slice."""
        if self._failure is not None:
            self._raise_unusable()
        return self._entries[item]

    def __len__(self) -> int:
        if self._failure is not None:
            self._raise_unusable()
        return len(self._entries)

    def close(self) -> None:
        """Sync and close the journal; if it has failed, close it without syncing."""
        try:
            if self._failure is None:
                self.sync()
                self._segments.remove_padding()
        finally:
            self._failure = self._failure or "it is closed"
            self._segments.close()

    _destroy = close  # PySyncObj's name for it

    # -- called by PySyncObj: term, vote, commit index

    def setRaftCommitIndex(self, index: int) -> None:
        """Record the commit index. It is written with the next sync, but does not cause one."""
        if self._failure is not None:
            self._raise_unusable()
        if index != self.log.commit:
            self.log.set_commit(index)

    def getRaftCommitIndex(self) -> int:
        """Return the recorded commit index, but at least 1, as PySyncObj requires."""
        return max(1, self._usable_log.commit)

    def setCurrentTerm(self, term: int, vote: str | None) -> None:
        """Record a new term, or a vote in the current term.

        Raises:
            JournalInvariantError: The term would decrease, or its vote would change.
        """
        if self._usable_log.set_term(term, vote):
            self._queue_record(SetTerm(term, vote))

    def getCurrentTerm(self) -> int:
        """Return the current term, or 0 before the first election."""
        return self._usable_log.term

    def getVotedForNodeId(self) -> str | None:
        """Return the id of the member that this node voted for in the current term."""
        return self._usable_log.vote

    def onOneSecondTimer(self) -> None:
        """Queue a changed commit index for the next sync, to speed up catch-up after a restart."""
        self._check_usable()
        self._queue_commit_record()

    # -- called by Gorilla

    @property
    def dirty(self) -> bool:
        """Whether there are changes that have not been synced."""
        self._check_usable()
        return bool(self._pending)

    @property
    def durable_index(self) -> int:
        """Index of the last entry that is synced to disk; 0 if there is none."""
        self._check_usable()
        return self._durable_index

    @property
    def first_index(self) -> int:
        """Index of the first entry; 0 when there is none."""
        return self._usable_log.first_index

    @property
    def last_index(self) -> int:
        """Index of the last entry; 0 when there is none."""
        return self._usable_log.last_index

    @property
    def last_term(self) -> int:
        """Term of the last entry; 0 when there is none."""
        return self._usable_log.last_term

    @property
    def bytes_in_memory(self) -> int:
        """Total size of the commands in the in-memory log (bytes)."""
        return self._usable_log.bytes_in_memory

    @property
    def bytes_on_disk(self) -> int:
        """Total size of all segment files, without the padding (bytes)."""
        self._check_usable()
        return self._segments.size

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, or None if the log doesn't hold it."""
        return self._usable_log.term_at(index)

    def entries_from(self, index: int) -> list[JournalEntry]:
        """Return the entries from ``index`` on.

        Raises:
            IndexError: Some of the entries were compacted away.
        """
        position = index - self.first_index
        if position < 0 and self._entries:
            raise IndexError(f"entry {index} is forgotten, the log starts at {self.first_index}")
        return self._entries[max(0, position) :]

    def sync(self) -> None:
        """Make all pending changes durable with a single write and a single fdatasync.

        Raises:
            JournalFailedError: The write or sync failed. Nothing since the last sync may be
                acknowledged, and the journal is unusable.
        """
        if self._failure is not None:
            self._raise_unusable()
        if not self._pending:
            return
        self._queue_commit_record()
        segments, log = self._segments, self.log
        try:
            segments.append(self._pending)
            self._pending = bytearray()
            self._durable_index = log.last_index
            if segments.is_full:
                segments.rotate(log.log_state())
            if segments.closed:
                segments.remove_below(log.first_index)
        except OSError as error:
            self._failure = f"writing failed: {error}"
            raise JournalFailedError(
                f"the journal can't be written: {describe_disk_error(error)}"
            ) from error

    def sync_totals(self) -> tuple[int, float]:
        """Return the number of syncs since the journal was opened, and their duration (seconds)."""
        return self._segments.sync_count, self._segments.sync_time_s

    def align_with_snapshot(self, prev: JournalEntry, last: JournalEntry) -> None:
        """At start-up, make the log begin exactly with the snapshot's last two entries.

        Later entries are kept if they follow these two. A log that is older or conflicts is
        replaced, because a snapshot holds only committed entries. Without this alignment,
        PySyncObj would drop the whole log.

        Raises:
            CorruptJournalError: The log starts after the snapshot, or has a different command at
                the same index and term: a file is missing or damaged.
        """
        self._require_matching_snapshot((prev, last))
        position = prev[1] - self.first_index
        if self.log.has_consecutive_entries(prev, last):
            if position > 0:
                self._run_before_compaction_hook()
                self._drop_entries_below(prev[1])
        else:
            self.clear()
            self.add(*prev)
            self.add(*last)
        if self.log.commit < last[1]:
            self.log.set_commit(last[1])
        if self.log.term < last[2]:
            # This happens only if power was lost between writing a snapshot and its term. No vote
            # was cast in that term.
            self.setCurrentTerm(last[2], None)

    def require_complete_log(self) -> None:
        """Check at start-up that a member without a snapshot has its whole log.

        Raises:
            CorruptJournalError: The log starts after entry 1, so a snapshot is missing.
        """
        self._require_matching_snapshot(None)

    # -- internals

    @property
    def _usable_log(self) -> Log:
        """The log. Raises JournalFailedError if the journal is closed or has failed."""
        self._check_usable()
        return self.log

    def _check_usable(self) -> None:
        if self._failure is not None:
            self._raise_unusable()

    def _raise_unusable(self) -> NoReturn:
        raise JournalFailedError(f"the journal can't be used: {self._failure}")

    def _require_matching_snapshot(
        self, snapshot: tuple[JournalEntry, JournalEntry] | None
    ) -> None:
        problem = self._usable_log.find_snapshot_mismatch(snapshot)
        if problem is not None:
            raise CorruptJournalError(self._segments.oldest_file_name, 0, problem)

    def _queue_record(self, record: Record) -> None:
        self._pending += encode_record(record)

    def _queue_commit_record(self) -> None:
        if self.log.commit != self._commit_written:
            self._commit_written = self.log.commit
            self._pending += encode_commit(self._commit_written)

    def _run_before_compaction_hook(self) -> None:
        self._check_usable()
        if self.before_forget is not None:
            self.before_forget()

    def _drop_entries_below(self, first: int) -> None:
        self.log.compact(first)
        self._queue_record(Compact(first))

    def _find_first_retained(self, position: int) -> int:
        """Return the position of the first entry to retain before ``position``."""
        start, held = position, 0
        lowest = max(0, position - self._retain_entries)
        while start > lowest:
            held += len(self._entries[start - 1][0])
            if held > self.retain_bytes:
                break
            start -= 1
        return start
