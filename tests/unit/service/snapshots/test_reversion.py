"""A sole member that is behind its cluster's newest snapshot stores no more snapshots."""

from functools import partial

import pytest

from gorilla.consensus.disk import write_atomically
from gorilla.consensus.identity import REVERSION_FILE
from gorilla.daemon.node.reversion_file import load_reversion_record, save_reversion_record
from gorilla.service.errors import ArchiveError
from gorilla.service.snapshots.reversion import ReversionDetector
from gorilla.service.snapshots.writer import SnapshotWriter
from tests.support.consensus.simdisk import SimDisk
from tests.support.service.archive import ManualClock, MemoryArchive, NodeState


class Member(NodeState):
    def __init__(self) -> None:
        super().__init__()
        self.archive, self.disk, self.clock = MemoryArchive(), SimDisk(), ManualClock()
        self.is_sole = True

    def start(self, index: int) -> SnapshotWriter:
        self.index = index
        self.clock.now_s += 10
        writer = SnapshotWriter(self.archive, self, self.clock)
        detector = ReversionDetector(
            load_reversion_record(self.disk),
            partial(save_reversion_record, self.disk),
            lambda: self.index if self.is_sole else None,
            self.clock.wall_ms(),
        )
        writer.guard_with(detector)
        return writer


@pytest.fixture
async def member():
    made = Member()
    await made.start(50).take()
    return made


async def assert_reverted(member: Member, writer: SnapshotWriter) -> None:
    with pytest.raises(ArchiveError, match="lost changes that snapshot 1 has"):
        await writer.take()
    await writer.step()
    assert writer.health().later_snapshot == 1
    assert writer.health().failing_since
    assert len(member.archive.kept) == 1


async def test_revert_is_found_after_the_journal_has_grown_and_with_an_old_clock(member):
    member.clock.now_s -= 500
    writer = member.start(49)
    member.index = 60

    await assert_reverted(member, writer)
    assert member.start(70).health().later_snapshot == 1
    await assert_reverted(member, member.start(70))


async def test_revert_is_found_after_restarts_without_the_database(member):
    member.archive.down = "refused"
    for index in range(49, 200):
        await member.start(index).step()
    member.archive.down = None

    await assert_reverted(member, member.start(200))


async def test_revert_of_a_running_node_is_found(member):
    writer = member.start(50)
    await writer.step()
    member.index = 49

    await assert_reverted(member, writer)


@pytest.mark.parametrize(("index", "is_sole"), [(50, True), (10, False)])
async def test_ordinary_restart_and_lagging_follower_go_on_storing(member, index, is_sole):
    member.is_sole = is_sole
    writer = member.start(index)
    for member.index in (60, 70):
        await writer.step()

    assert len(member.archive.kept) == 3
    assert member.disk.names() == []


async def test_snapshot_of_an_older_release_after_an_unchecked_start_is_no_revert(member):
    member.start(50)
    member.index = 60
    await SnapshotWriter(member.archive, member, member.clock).take()

    assert (await member.start(70).take()).applied_index == 70


async def test_damaged_record_is_refused_with_its_remedy(member):
    write_atomically(member.disk, REVERSION_FILE, [b"{"])

    with pytest.raises(ValueError, match="Delete the file, unless"):
        member.start(50)
