"""A disk fault that loses the end of a journal although it was synced."""

import random
from typing import TYPE_CHECKING

from typing_extensions import override

from gorilla.consensus.journal import CorruptJournalError
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.journal.records import HEADER_MAGIC, decode_frame
from gorilla.consensus.journal.recovery import read_journal
from gorilla.consensus.journal.segments import segment_name, segment_numbers
from tests.support.consensus.simdisk import SimDisk

if TYPE_CHECKING:
    from tests.support.sim.nodes.parts import Machine

CUT_BYTES_MAX = 1_500


class ObservedFrames(DataLossDetector):
    """The real ``DataLossDetector``, which also records any falsely detected loss as an error."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine
        disk = machine.disk
        super().__init__(disk.files if machine.profile.forgets else disk.marks, machine.member_id)

    @override
    def _check_for_loss(self, stamp: int) -> None:
        life = self.losses.life
        super()._check_for_loss(stamp)
        if self.losses.life != life and not self._machine.has_forgotten:
            self._machine.history.mishaps.append(
                f"{self._machine.member_id} takes its disk for one that lost something"
            )

    @override
    def mark_recovered(self) -> bool:
        is_recorded = super().mark_recovered()
        if is_recorded:
            self._machine.has_forgotten = False
        return is_recorded


def truncate_journal(machine: "Machine", rng: random.Random) -> bool:
    """Drop the last frames of a stopped machine's journal; return whether that was possible.

    The file either gets shorter, or keeps its size and has zeros in their place. The journal is
    left alone if the node would refuse to start, or would lose no frame.
    """
    files = machine.disk.files
    name = segment_name(segment_numbers(files)[-1])
    data = files.read(name)
    header = decode_frame(HEADER_MAGIC, data, 0)
    end = len(data.rstrip(b"\0"))
    if header is None or header.end >= end:
        return False
    at = rng.randrange(max(header.end, end - CUT_BYTES_MAX), end)
    if not _loses_frames(files, machine.member_id, {name: data[:at]}):
        return False
    if rng.random() < 0.5:
        files.truncate(name, at)
    else:
        files.damage(name, at, bytes(end - at))
    machine.has_forgotten = True
    # The node can't remember its votes now; the other checkers show that no harm results.
    votes = machine.history.votes
    votes[:] = [vote for vote in votes if vote.node != machine.member_id]
    return True


def _loses_frames(files: SimDisk, node: str, changed: dict[str, bytes]) -> bool:
    copy = SimDisk()
    for name in files.names():
        copy.append(name).write(changed.get(name, files.read(name)))
    try:
        kept = read_journal(copy, node, must_exist=True)
    except CorruptJournalError:
        return False
    return kept.sequence < read_journal(files, node, must_exist=True).sequence
