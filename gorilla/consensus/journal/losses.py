"""Detects when a disk has lost synced journal data; the affected member then stops voting.

Journal frames are numbered consecutively, and the number never decreases: not with a new leader, a
snapshot or a restart. So a journal that ends at a lower number than it once reached has lost synced
frames, and with them acknowledged entries or a vote. The member writes the number to a small
*marks* file beside the journal. The other members remember it too, because rolling back the whole
disk also rolls back that file. They learn it, as a *stamp*, from election messages, appends and
acknowledgements.

Only the member itself compares stamps, and always against its current journal. A late or duplicate
message can only carry a number that the journal once reached, so there are no false alarms.
"""

import logging
import struct
import zlib
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from gorilla.consensus.disk import write_atomically
from gorilla.consensus.file_shortage import FileShortage
from gorilla.consensus.journal.errors import CorruptJournalError
from gorilla.consensus.ports import AppendFile, Disk, ReadableDisk
from gorilla.consensus.remedies import NEWER_RELEASE_ADVICE

log = logging.getLogger(__name__)

LOSSES_FILE: Final = "losses.json"
SYNC_MARKS_FILE: Final = "synced.marks"
FORMAT_VERSION: Final = 1

_INCARNATION_SHIFT: Final = 48
"""Bit offset in a stamp of the incarnation (``DataLossRecord.life``). The frame number fills
the lower bits, so a stamp only ever grows."""

_SYNC_MARK_STRUCT: Final = struct.Struct("<QI")
_MARKS_FILE_BYTES_MAX: Final = 64 * 1024
_MARKS_RETRY_FRAMES: Final = 100
"""Frames after which a failed mark is tried again. A node outlives a short lack of space if its
frames fit into the journal's padding."""


class DataLossRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored record of how often this node's disk has lost synced journal data."""

    format: int = FORMAT_VERSION
    life: int = 0
    """The journal's incarnation number. Incremented when synced frames are found missing, and again
    when the member has recovered, so it is odd while data is missing."""
    had: int = 0
    """Number of the last synced frame before the latest loss; 0 if unknown."""
    kept: int = 0
    """Number of the last frame that survived the latest loss."""

    @property
    def count(self) -> int:
        """Number of times that the disk was found to have lost synced journal data."""
        return (self.life + 1) // 2


def load_losses(disk: ReadableDisk) -> DataLossRecord:
    """Read the record of how often ``disk`` has lost synced journal data.

    Raises:
        CorruptJournalError: The record is damaged or has a newer format.
        OSError: A disk operation failed.

    """
    if LOSSES_FILE not in disk.names():
        return DataLossRecord()
    try:
        losses = msgspec.json.decode(disk.read(LOSSES_FILE), type=DataLossRecord)
    except (msgspec.MsgspecError, ValueError) as error:
        raise CorruptJournalError(LOSSES_FILE, 0, str(error)) from error
    if losses.format != FORMAT_VERSION:
        problem = f"it has format {losses.format}, but this program knows format {FORMAT_VERSION}"
        raise CorruptJournalError(LOSSES_FILE, 0, problem, NEWER_RELEASE_ADVICE)
    return losses


def is_missing_data(incarnation: int) -> bool:
    """Return whether a journal with this incarnation number has lost data and not yet recovered."""
    return incarnation % 2 == 1


def extract_incarnation(synced_position: int) -> int:
    """Return the journal's incarnation number, the upper bits of a synced position (stamp)."""
    return synced_position >> _INCARNATION_SHIFT


def read_last_synced_position(disk: ReadableDisk, node: str) -> int:
    """Return the last synced journal position that ``node`` recorded in its marks file, or 0."""
    if SYNC_MARKS_FILE not in disk.names():
        return 0
    data, seed = disk.read(SYNC_MARKS_FILE), _checksum_seed(node)
    whole = len(data) - len(data) % _SYNC_MARK_STRUCT.size
    found = _SYNC_MARK_STRUCT.iter_unpack(data[:whole])
    return max(
        (stamp for stamp, check in found if check == _position_checksum(stamp, seed)), default=0
    )


def count_missing_frames(losses: DataLossRecord, synced_position: int, last_frame: int) -> int:
    """Return how many frames were synced after ``last_frame``, according to ``synced_position``."""
    return max(0, synced_position - (losses.life << _INCARNATION_SHIFT | last_frame))


class DataLossDetector:
    """Tracks the last synced journal frame of every member, to detect lost data."""

    def __init__(self, disk: Disk | None = None, node: str = "") -> None:
        """Persist the state on ``disk``, or only in memory if it is None.

        Raises:
            CorruptJournalError: The record of losses can't be read.
            OSError: A disk operation failed.

        """
        self._disk = disk
        self._node = node
        self._checksum_seed = _checksum_seed(node)
        self._marks: AppendFile | None = None
        self._next_marked = 1
        """The lowest frame number for which a mark is written."""
        self._has_mark_failed = False
        self._shortage = FileShortage(log, "voting again after the loss of data")
        self._others: dict[str, int] = {}
        self.losses = DataLossRecord() if disk is None else load_losses(disk)
        self.frame = 0
        """Number of the last synced frame of this member's journal."""
        self.stamp = self.losses.life << _INCARNATION_SHIFT
        """This member's durability stamp: its journal's incarnation and last synced frame."""

    # -- called by the journal

    def record_opened(self, frame: int) -> None:
        """Record that the recovered journal ends with ``frame``, and check for lost frames.

        The marks file is not changed until the first engine iteration, because start-up may still
        fail.
        """
        self.record_synced(frame)
        if self._disk is not None:
            self._check_for_loss(read_last_synced_position(self._disk, self._node))

    def record_synced(self, frame: int) -> None:
        """Record that the journal is synced up to frame number ``frame``."""
        self.frame = frame
        self.stamp = self.losses.life << _INCARNATION_SHIFT | frame

    def write_sync_mark(self) -> None:
        """Append the last synced journal position (stamp) to the marks file, without syncing.

        This is called after an iteration's acknowledgements are sent, so it delays no request. A
        lost or stale mark only makes the detection less sensitive.
        """
        if self._disk is None or self.frame < self._next_marked:
            return
        self._next_marked = self.frame + 1
        try:
            if self._marks is None or self._marks.size() >= _MARKS_FILE_BYTES_MAX:
                self._marks = self._start_marks_file(self._disk)
            self._marks.write(
                _SYNC_MARK_STRUCT.pack(
                    self.stamp, _position_checksum(self.stamp, self._checksum_seed)
                )
            )
        except OSError as error:
            self._next_marked = self.frame + _MARKS_RETRY_FRAMES
            self._close_marks_file()
            if not self._has_mark_failed:
                log.warning(
                    "%s can't be written, and is tried again later: %s", SYNC_MARKS_FILE, error
                )
            self._has_mark_failed = True

    # -- exchanged between members

    @property
    def is_missing_data(self) -> bool:
        """Whether this member is missing data that it had synced, and so must not vote."""
        return is_missing_data(self.losses.life)

    def count_losses(self, member: str) -> int:
        """Return how often another member's disk is known to have lost synced journal data."""
        return (self.known_incarnation(member) + 1) // 2

    def known_incarnation(self, member: str) -> int:
        """Return the latest known incarnation number of another member's journal."""
        return extract_incarnation(self._others.get(member, 0))

    def synced_positions(self) -> dict[str, int]:
        """Return the latest known synced journal position (stamp) of every member, by id."""
        return {**self._others, self._node: self.stamp}

    def merge_synced_positions(self, stamps: Mapping[str, int], members: Collection[str]) -> None:
        """Merge the synced journal positions that a peer reports, and check ours for data loss."""
        others = self._others
        for member, stamp in stamps.items():
            if member == self._node:
                self._check_for_loss(stamp)
            elif member in members and stamp > others.get(member, 0):
                others[member] = stamp

    def record_synced_position(self, member: str, position: int) -> int | None:
        """Record a member's synced position; return its incarnation number, or None if stale."""
        known = self._others.get(member, 0)
        if position > known:
            self._others[member] = position
        life = position >> _INCARNATION_SHIFT
        return life if life >= known >> _INCARNATION_SHIFT else None

    def retain_members(self, members: Collection[str]) -> None:
        """Discard the synced journal positions of all nodes that are not in ``members``."""
        for member in self._others.keys() - set(members):
            del self._others[member]

    def mark_recovered(self) -> bool:
        """Durably record that this member has recovered the data that its disk lost.

        Returns False if no file could be opened. The member then still counts as missing data.
        """
        try:
            self._save(msgspec.structs.replace(self.losses, life=self.losses.life + 1))
        except OSError as error:
            self._shortage.tolerate(error)
            return False
        return True

    # -- internals

    def _check_for_loss(self, stamp: int) -> None:
        """Durably record a data loss if the position ``stamp`` is beyond this journal's end."""
        if stamp <= self.stamp:
            return
        life, had = extract_incarnation(stamp), stamp & ((1 << _INCARNATION_SHIFT) - 1)
        self._save(DataLossRecord(life=life + 1 + life % 2, had=had, kept=self.frame))
        log.error(
            "the disk has lost data that it had confirmed: the journal of this member once ended "
            "with frame %d, but now ends with frame %d. The member gets the missing data from the "
            "others and does not vote until then. Check the machine's log for errors of this disk "
            "(docs/operations/disk-trouble.md)",
            had,
            self.frame,
        )

    def _save(self, losses: DataLossRecord) -> None:
        if self._disk is not None:
            write_atomically(self._disk, LOSSES_FILE, [msgspec.json.encode(losses) + b"\n"])
        self.losses = losses
        self.record_synced(self.frame)

    def _start_marks_file(self, disk: Disk) -> AppendFile:
        self._close_marks_file()
        if SYNC_MARKS_FILE in disk.names():
            disk.remove(SYNC_MARKS_FILE)
        return disk.append(SYNC_MARKS_FILE)

    def close(self) -> None:
        """If the marks file is open, append the last synced position to it and close it."""
        if self._marks is not None:
            self.write_sync_mark()
        self._close_marks_file()

    def _close_marks_file(self) -> None:
        marks, self._marks = self._marks, None
        if marks is not None:
            marks.close()


def _checksum_seed(node: str) -> int:
    return zlib.crc32(node.encode())


def _position_checksum(position: int, seed: int) -> int:
    return zlib.crc32(position.to_bytes(8, "little"), seed)
