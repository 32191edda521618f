"""Zeros after the last frame: they spare syncs a change of size, and hide no damage."""

import errno
import itertools
from collections.abc import Iterator

import pytest

from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.journal import CorruptJournalError, JournalFailedError
from gorilla.consensus.journal.recovery import read_journal
from gorilla.consensus.journal.segments import segment_name
from tests.support.consensus.journals import (
    FIRST,
    NODE,
    SMALL,
    disk_with,
    entry,
    frame_starts,
    held,
    open_journal,
    power_loss,
    synced,
    without_padding,
)
from tests.support.consensus.simdisk import SimDisk

SEGMENT_BYTES = 500
SECTOR_BYTES = 16


def versions_of_a_segment(entries: int = 7) -> list[bytes]:
    """Return the first segment when it is new, and after the sync of each entry."""
    disk = SimDisk()
    journal = open_journal(disk, segment_bytes=SEGMENT_BYTES)
    versions = [disk.read(FIRST)]
    for index in range(1, entries + 1):
        synced(journal, index)
        versions.append(disk.read(FIRST))
    return versions


def interrupted_writes(before: bytes, after: bytes) -> Iterator[bytes]:
    """Yield what a power loss can leave of the sync that turns ``before`` into ``after``."""
    start, end = frame_starts(after)[-2:]
    old = before.ljust(len(after), b"\0")
    contents = [after[:at] + old[at:] for at in range(start, end + 1)]
    contents += [old[:at] + after[at:] for at in range(start, end)]
    sectors = range(start - start % SECTOR_BYTES, end, SECTOR_BYTES)
    for sources in itertools.product((old, after), repeat=len(sectors)):
        data = bytearray(old)
        for at, source in zip(sectors, sources, strict=True):
            data[at : at + SECTOR_BYTES] = source[at : at + SECTOR_BYTES]
        contents.append(bytes(data))
    # The size reaches the disk independently of the contents.
    yield from {data[:size] for data in contents for size in (len(before), len(after))}
    for size in range(len(before), len(after)):
        yield from (old[:size], after[:size])


def test_few_syncs_change_the_size_of_the_file_and_a_clean_stop_leaves_no_padding(tmp_path):
    with DirectoryDisk(tmp_path) as disk:
        journal = open_journal(disk)
        sizes = set()
        for index in range(1, 41):
            journal.add(*entry(index, size=1_000))
            journal.sync()
            sizes.add(len(disk.read(FIRST)))
        frames = without_padding(disk.read(FIRST))
        journal.close()

        assert sizes == {32 * 1024, 64 * 1024}
        assert disk.read(FIRST) == frames


@pytest.mark.parametrize(
    ("index", "grows"),
    [(1, True), (2, False), (4, True)],
    ids=["first padding", "within the padding", "across its end"],
)
def test_power_loss_at_any_byte_keeps_the_synced_frames_and_nothing_of_a_torn_one(index, grows):
    before, after = versions_of_a_segment(index)[-2:]
    assert (len(after) > len(before)) == grows

    for seed, data in enumerate(interrupted_writes(before, after)):
        is_whole = data.startswith(without_padding(after))
        disk = disk_with({FIRST: data})

        journal = open_journal(disk, must_exist=True)

        assert held(journal) == [*range(1, index + is_whole)], data
        # A piece that stayed on the disk could be completed by a later torn write.
        power_loss(disk, seed)
        assert disk.read(FIRST) == without_padding(after if is_whole else before), data


def test_zeros_in_place_of_any_bytes_before_an_intact_frame_are_refused():
    data = versions_of_a_segment(4)[-1]
    last = frame_starts(data)[-2]

    for start, end in itertools.chain(
        ((at, last) for at in range(last)), ((at, at + 1) for at in range(last) if data[at])
    ):
        disk = disk_with({FIRST: data[:start] + bytes(end - start) + data[end:]})
        with pytest.raises(CorruptJournalError, match="is damaged"):
            open_journal(disk)


@pytest.mark.parametrize("torn", [b"", b"\0\0torn"])
def test_recovery_reports_a_torn_frame_but_not_the_padding(torn, caplog):
    data = versions_of_a_segment(2)[-1]
    disk = disk_with({FIRST: (without_padding(data) + torn).ljust(len(data), b"\0")})

    report = open_journal(disk).recovered

    assert (report.bytes_cut, report.cut_file) == ((6, FIRST) if torn else (0, None))
    assert caplog.messages == ([f"{FIRST}: cutting a torn frame of 6 bytes"] if torn else [])


def test_a_segment_has_no_padding_when_its_successor_is_created():
    """Every release refuses zeros before a successor without a header, which a crash can leave."""
    for size in range(8, 2 * SMALL, 7):
        disk, seen = SimDisk(), []
        journal = open_journal(disk, segment_bytes=SMALL)
        disk.on_op = lambda what, disk=disk, seen=seen: (
            seen.append(disk.read(FIRST)) if what == f"create {segment_name(2)} before" else None
        )
        for index in range(1, 6):
            journal.add(*entry(index, size=size))
            journal.sync()

        assert seen == [without_padding(seen[0])], size


def test_zeros_in_place_of_a_closing_frame_do_not_excuse_an_emptied_successor():
    disk = SimDisk()
    synced(open_journal(disk, segment_bytes=SMALL), *range(1, 7))
    start, end = frame_starts(disk.read(FIRST))[-2:]
    disk.damage(FIRST, start, bytes(end - start))
    disk.truncate(segment_name(2), 0)

    with pytest.raises(CorruptJournalError, match="has no header"):
        open_journal(disk)


class OvertakenReader:
    """A directory whose first read sees ``first``, and whose later reads see ``then``."""

    def __init__(self, first: bytes, then: bytes) -> None:
        self._contents = itertools.chain([first], itertools.repeat(then))

    def names(self) -> list[str]:
        return [FIRST]

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        return disk_with({FIRST: next(self._contents)}).read(name, offset, size)


def test_a_reader_that_a_running_node_overtakes_at_any_byte_finds_no_damage():
    versions = versions_of_a_segment()
    before, after = versions[1].ljust(len(versions[-1]), b"\0"), versions[-1]

    for at in range(frame_starts(after)[-2]):
        disk = OvertakenReader(before[:at] + after[at:], after)

        assert read_journal(disk, NODE, must_exist=True).log.last_index == 7, at


def test_frames_that_fit_are_written_although_their_padding_does_not():
    disk = SimDisk()
    journal = open_journal(disk, segment_bytes=SEGMENT_BYTES)
    disk.fail_at("pad", 1, errno.ENOSPC)

    synced(journal, *range(1, 13))

    power_loss(disk, 0)
    assert held(open_journal(disk)) == [*range(1, 13)]


def test_a_failed_journal_is_not_touched_when_it_is_closed():
    disk, seen = SimDisk(), []
    journal = open_journal(disk)
    disk.fail_at("sync", 1)
    with pytest.raises(JournalFailedError):
        synced(journal, 1)
    disk.on_op = seen.append

    journal.close()

    assert seen == []
