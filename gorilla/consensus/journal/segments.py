"""The journal's segment files: the active one, and closed ones that hold retained entries.

A rotation follows this order, so that a crash between any two steps is distinguishable from damage:

1. the next segment's file gets its header and is synced, then the directory is;
2. the old segment gets a closing frame and is synced: from now on, a missing successor is known
   to be missing;
3. frames go to the new segment.

A segment is removed when all its entries are below the first retained entry of the durable log.

The active segment is *padded*: zeros follow its last frame, so that most syncs don't change the
file's size, which would cost a commit of the file system's own journal. Recovery, also that of
releases that don't pad, cuts the zeros like a torn frame. It would refuse them in two places:

- After a torn header. So padding begins with a segment's first frame, when the header is durable.
- Before a successor without a header. So padding ends at the segment's size limit, and the frame
  that causes a rotation has overwritten all of it.
"""

import contextlib
import logging
import re
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from gorilla.consensus.file_shortage import FileShortage
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.journal.records import (
    FORMAT_VERSION,
    FRAME_MAGIC,
    HEADER_MAGIC,
    Close,
    Header,
    LogState,
    encode_frame,
    encode_header,
    encode_record,
    frame_checksum_seed,
)
from gorilla.consensus.ports import AppendFile, Disk, ReadableDisk

_log = logging.getLogger(__name__)

_FILE_NAME_PATTERN: Final = re.compile(r"journal-(\d{16})\.log")

_PADDING_BYTES_MAX: Final = 32 * 1024


def segment_name(number: int) -> str:
    return f"journal-{number:016d}.log"


def segment_numbers(disk: ReadableDisk) -> list[int]:
    """Return the numbers of the segments in a directory, ascending."""
    matches = (_FILE_NAME_PATTERN.fullmatch(name) for name in disk.names())
    return sorted(int(match[1]) for match in matches if match)


class ClosedSegment(NamedTuple):
    """A complete segment, which is no longer written to."""

    number: int
    last_index: int
    """The log's last index when the segment was closed; an upper bound for its entries."""
    size: int
    """File size in bytes."""


class SegmentWriter:
    """Writes frames to the journal's segment files, syncing each frame before the next."""

    def __init__(
        self,
        disk: Disk,
        node: str,
        segment_bytes: int,
        on_sync: Callable[[float], None] | None = None,
        frames: DataLossDetector | None = None,
    ) -> None:
        """Set up the writer; call :meth:`create` or :meth:`resume` before using it.

        Args:
            disk: The data directory.
            node: Id of this member, written into every segment.
            segment_bytes: Size above which a segment is rotated.
            on_sync: Called with the duration of each frame's sync (seconds).
            frames: Notified of each synced frame; defaults to a tracker that writes nothing to
                disk.
        """
        self.frames: Final = frames or DataLossDetector(node=node)
        self._disk = disk
        self._on_sync = on_sync
        self._node = node
        self._seed = frame_checksum_seed(node)
        self._segment_bytes = segment_bytes
        self._padding_step = min(_PADDING_BYTES_MAX, segment_bytes // 2 + 1)
        self._padded_to = 0
        """Offset up to which the active segment is padded, unless the disk was short of space."""
        self.closed: list[ClosedSegment] = []
        """The segments before the active one, oldest first."""
        self.is_full = False
        """Whether the active segment has reached its size limit and should be rotated."""
        self.sync_count = 0
        self.sync_time_s = 0.0
        """The total duration of the syncs that ``sync_count`` counts."""
        self._number = 0
        self._sequence = 0
        self._active: AppendFile | None = None
        self._shortage = FileShortage(_log, "starting the journal's next file")

    def create(self) -> None:
        """Create the first segment of a new journal."""
        self._start_segment(self._disk.append(segment_name(1)), 1, 1, LogState(0, 0, 0, None, 0))
        self.frames.record_opened(self._sequence)

    def resume(
        self, number: int, sequence: int, closed: list[ClosedSegment], close_sequence: int | None
    ) -> None:
        """Reopen the last segment for writing after recovery.

        Data that a killed process wrote may not be durable yet, so the segment is synced first.

        Args:
            number: The segment to write to.
            sequence: The sequence number of that segment's last frame.
            closed: The segments before it, oldest first.
            close_sequence: Sequence of the closing frame that the last of ``closed`` lacks,
                because the crash came before it; None when it has one.
        """
        self._number, self._sequence, self.closed = number, sequence, closed
        self._active = self._disk.append(segment_name(number))
        self._active.sync()
        self._disk.sync_directory()
        if close_sequence is not None:
            self._write_closing_frame(
                self._disk.append(segment_name(closed[-1].number)), close_sequence
            )
        self.frames.record_opened(sequence)

    @property
    def oldest_file_name(self) -> str:
        """Name of the oldest segment file."""
        return segment_name(self.closed[0].number if self.closed else self._number)

    @property
    def size(self) -> int:
        """Total size of all segment files, without the padding (bytes)."""
        return sum(segment.size for segment in self.closed) + self._file.size()

    @property
    def _file(self) -> AppendFile:
        assert self._active is not None, "the journal's files are not open"
        return self._active

    def append(self, payload: bytes | bytearray) -> None:
        """Write one frame and make it durable."""
        active = self._file
        active.write(encode_frame(FRAME_MAGIC, self._sequence + 1, payload, self._seed))
        size = active.size()
        if size > self._padded_to:
            self._padded_to = min(size + -size % self._padding_step, self._segment_bytes)
            active.pad(self._padded_to)
        started_s = time.perf_counter()
        active.sync()
        self._sequence += 1
        self.frames.record_synced(self._sequence)
        self.is_full = size > self._segment_bytes
        took_s = time.perf_counter() - started_s
        self.sync_count += 1
        self.sync_time_s += took_s
        if self._on_sync is not None:
            self._on_sync(took_s)

    def rotate(self, log_state: LogState) -> None:
        """Close the active segment and start the next from the durable state ``log_state``.

        If no file can be opened, the active segment grows beyond its limit, and stays full.
        """
        old, old_number, sequence = self._file, self._number, self._sequence + 1
        try:
            new = self._disk.append(segment_name(old_number + 1))
        except OSError as error:
            self._shortage.tolerate(error)
            return
        self._start_segment(new, old_number + 1, sequence, log_state)
        size = self._write_closing_frame(old, sequence)
        self.closed.append(ClosedSegment(old_number, log_state.last, size))

    def remove_below(self, first_index: int) -> None:
        """Remove the closed segments whose entries are all below ``first_index``.

        The directory needs no sync: recovery uses the newest consecutive run of segments, and again
        removes any that a power loss brought back.
        """
        while self.closed and self.closed[0].last_index < first_index:
            self._disk.remove(segment_name(self.closed[0].number))
            del self.closed[0]

    def remove_padding(self) -> None:
        """Cut the padding before a clean stop. If that fails, the next start cuts it."""
        size = self._file.size()
        if size < self._padded_to:
            with contextlib.suppress(OSError):
                self._disk.truncate(segment_name(self._number), size)

    def close(self) -> None:
        """Close the active file without syncing; a second call does nothing."""
        if self._active is not None:
            self._active.close()
            self._active = None
            self.frames.close()

    def _start_segment(
        self, active: AppendFile, number: int, sequence: int, log_state: LogState
    ) -> None:
        header = Header(FORMAT_VERSION, number, log_state, self._node)
        active.write(encode_frame(HEADER_MAGIC, sequence, encode_header(header)))
        active.sync()
        self._disk.sync_directory()
        self._active, self._number, self._sequence = active, number, sequence
        self._padded_to = 0

    def _write_closing_frame(self, file: AppendFile, sequence: int) -> int:
        """Write a segment's closing frame, sync and close the file, and return its size."""
        file.write(encode_frame(FRAME_MAGIC, sequence, encode_record(Close()), self._seed))
        file.sync()
        size = file.size()
        file.close()
        return size
