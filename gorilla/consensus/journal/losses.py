"""Detection of lost data: a member whose disk lost what it had made durable gives no votes.

Every frame of a journal has a number, one more than the frame before it, and nothing that Raft
does takes frames back: neither another leader, nor a snapshot, nor a restart. So a journal that
ends at a lower number than it once had has lost frames that were synced, and with them entries that
the member had acknowledged, or a vote that it had given. A small file beside the journal remembers
the number. The other members remember it too, because a disk that is set back as a whole takes
the file back with it. They hear it with the messages of elections, appends and their answers.

The member itself compares, always with its present journal. A late or repeated message can only
name a number that the journal had, so there is no false alarm.
"""

import logging
import struct
import zlib
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from gorilla.consensus.disk import write_atomically
from gorilla.consensus.journal.errors import CorruptJournalError
from gorilla.consensus.ports import AppendFile, Disk, Readable
from gorilla.consensus.remedies import START_LATER

log = logging.getLogger(__name__)

LOSSES_FILE: Final = "losses.json"
MARKS_FILE: Final = "synced.marks"
FORMAT: Final = 1

_LIFE_SHIFT: Final = 48
"""A stamp is the life of a journal, then the number of a frame: it only ever grows."""

_MARK: Final = struct.Struct("<QI")
_MARKS_BYTES_MAX: Final = 64 * 1024


class Losses(msgspec.Struct, frozen=True, kw_only=True):
    """The known losses of a data directory, over its whole life."""

    format: int = FORMAT
    life: int = 0
    """Incremented when synced frames are found missing, and when all that counts is there again:
    it is odd in between."""
    had: int = 0
    """The last frame there was before the newest loss; 0 when that is not known."""
    kept: int = 0
    """The last frame that was left."""

    @property
    def count(self) -> int:
        """Number of times that synced frames were found missing."""
        return (self.life + 1) // 2


def load_losses(disk: Readable) -> Losses:
    """Read the record of earlier losses on ``disk``.

    Raises:
        CorruptJournalError: The record is damaged, or of a later format.
        OSError: The disk fails.

    """
    if LOSSES_FILE not in disk.names():
        return Losses()
    try:
        losses = msgspec.json.decode(disk.read(LOSSES_FILE), type=Losses)
    except (msgspec.MsgspecError, ValueError) as error:
        raise CorruptJournalError(LOSSES_FILE, 0, str(error)) from error
    if losses.format != FORMAT:
        problem = f"it has format {losses.format}, but this program knows format {FORMAT}"
        raise CorruptJournalError(LOSSES_FILE, 0, problem, START_LATER)
    return losses


def is_lossy(life: int) -> bool:
    """Return whether a member in this life lacks something that it had made durable."""
    return life % 2 == 1


def life_of(stamp: int) -> int:
    """Return the life of the journal that a stamp belongs to."""
    return stamp >> _LIFE_SHIFT


def last_mark(disk: Readable, node: str) -> int:
    """Return the highest stamp in the marks of ``node``, 0 when there are none."""
    if MARKS_FILE not in disk.names():
        return 0
    data, seed = disk.read(MARKS_FILE), _seed(node)
    whole = len(data) - len(data) % _MARK.size
    found = _MARK.iter_unpack(data[:whole])
    return max((stamp for stamp, check in found if check == _check(stamp, seed)), default=0)


def frames_missing(losses: Losses, mark: int, frame: int) -> int:
    """Return how many frames a mark proves beyond ``frame``, the last one that is there."""
    return max(0, mark - (losses.life << _LIFE_SHIFT | frame))


class SyncedFrames:
    """The number of the last synced frame of this member and of the others, as far as known."""

    def __init__(self, disk: Disk | None = None, node: str = "") -> None:
        """Remember on ``disk``; without one, only as long as the process lives.

        Raises:
            CorruptJournalError: The record of losses can't be read.
            OSError: The disk fails.

        """
        self._disk = disk
        self._node = node
        self._seed = _seed(node)
        self._marks: AppendFile | None = None
        self._marked = 0
        self._marks_where = disk
        """None where no marks can be written."""
        self._others: dict[str, int] = {}
        self.losses = Losses() if disk is None else load_losses(disk)
        self.frame = 0
        """The last frame of this member's journal that is durable."""
        self.stamp = self.losses.life << _LIFE_SHIFT
        """The stamp of this member: how far its journal is durable."""

    # -- called by the journal

    def opened(self, frame: int) -> None:
        """Note that the journal was read back and ends with ``frame``.

        The marks stay as they are until the first turn: the start may yet be refused.
        """
        self.synced(frame)
        if self._disk is not None:
            self._compare(last_mark(self._disk, self._node))

    def synced(self, frame: int) -> None:
        """Note that ``frame`` is durable."""
        self.frame = frame
        self.stamp = self.losses.life << _LIFE_SHIFT | frame

    def mark(self) -> None:
        """Write down how far the journal is durable. The mark itself is not synced.

        Called after the promises of a turn are sent, so nobody waits for it. A mark that is lost
        or old only proves less.
        """
        if self._marks_where is None or self.frame == self._marked:
            return
        self._marked = self.frame
        try:
            if self._marks is None or self._marks.size() >= _MARKS_BYTES_MAX:
                self._marks = self._begin_marks(self._marks_where)
            self._marks.write(_MARK.pack(self.stamp, _check(self.stamp, self._seed)))
        except OSError as error:
            self._marks_where = None
            self._close_marks()
            log.warning(
                "%s can't be written, and this is not tried again before the next start: %s",
                MARKS_FILE,
                error,
            )

    # -- exchanged between members

    @property
    def is_lossy(self) -> bool:
        """Whether this member lacks something that it had made durable: it gives no votes."""
        return is_lossy(self.losses.life)

    def losses_of(self, member: str) -> int:
        """Return how often the disk of another member lost frames, as far as known."""
        return (self.life_of(member) + 1) // 2

    def life_of(self, member: str) -> int:
        """Return the newest life that another member is known to have had."""
        return life_of(self._others.get(member, 0))

    def stamps(self) -> dict[str, int]:
        """Return the stamps of all members, as far as known."""
        return {**self._others, self._node: self.stamp}

    def hear(self, stamps: Mapping[str, int], members: Collection[str]) -> None:
        """Take the stamps that another member remembers; only those of ``members`` are kept."""
        others = self._others
        for member, stamp in stamps.items():
            if member == self._node:
                self._compare(stamp)
            elif member in members and stamp > others.get(member, 0):
                others[member] = stamp

    def heard(self, member: str, stamp: int) -> int | None:
        """Take a member's own stamp; returns its life, None if a later life is known."""
        known = self._others.get(member, 0)
        if stamp > known:
            self._others[member] = stamp
        life = stamp >> _LIFE_SHIFT
        return life if life >= known >> _LIFE_SHIFT else None

    def keep(self, members: Collection[str]) -> None:
        """Forget all but these: the others are no longer members."""
        for member in self._others.keys() - set(members):
            del self._others[member]

    def relearned(self) -> None:
        """Record, durably, that this member has everything again that counts."""
        self._save(msgspec.structs.replace(self.losses, life=self.losses.life + 1))

    # -- inside

    def _compare(self, stamp: int) -> None:
        """Record a loss, durably, if ``stamp`` is beyond the end of this member's journal."""
        if stamp <= self.stamp:
            return
        life, had = life_of(stamp), stamp & ((1 << _LIFE_SHIFT) - 1)
        self._save(Losses(life=life + 1 + life % 2, had=had, kept=self.frame))
        log.error(
            "the disk has lost data that it had confirmed: the journal of this member once ended "
            "with frame %d, but now ends with frame %d. The member gets the missing data from the "
            "others and does not vote until then. Check the machine's log for errors of this disk "
            "(docs/operations/disk-trouble.md)",
            had,
            self.frame,
        )

    def _save(self, losses: Losses) -> None:
        self.losses = losses
        self.synced(self.frame)
        disk = self._disk
        if disk is None:
            return
        write_atomically(disk, LOSSES_FILE, [msgspec.json.encode(losses) + b"\n"])

    def _begin_marks(self, disk: Disk) -> AppendFile:
        self._close_marks()
        if MARKS_FILE in disk.names():
            disk.remove(MARKS_FILE)
        return disk.append(MARKS_FILE)

    def close(self) -> None:
        """Write the last mark, if there was a turn."""
        if self._marks is not None:
            self.mark()
        self._close_marks()

    def _close_marks(self) -> None:
        marks, self._marks = self._marks, None
        if marks is not None:
            marks.close()


def _seed(node: str) -> int:
    return zlib.crc32(node.encode())


def _check(stamp: int, seed: int) -> int:
    return zlib.crc32(stamp.to_bytes(8, "little"), seed)
