"""Aligning the journal with its snapshot, and the journal's behaviour after a disk failure."""

import errno

import pytest

from gorilla.consensus.journal import CorruptJournalError, Journal, JournalFailedError
from tests.support.consensus.journals import add, entry, held, open_journal, power_loss, synced
from tests.support.consensus.simdisk import SimDisk


@pytest.fixture
def disk():
    return SimDisk()


@pytest.fixture
def journal(disk):
    return open_journal(disk)


def reopened(disk: SimDisk, **settings) -> Journal:
    """Reopen the journal after a power loss, so that only durable data remains."""
    power_loss(disk, 1)
    return open_journal(disk, must_exist=True, **settings)


# -- alignment with the snapshot


def aligned(disk: SimDisk, indexes: range, snapshot: int, term: int = 1, base: int = 1) -> Journal:
    """A journal of ``indexes``, closed and opened again with a snapshot as of ``snapshot``."""
    journal = open_journal(disk)
    add(journal, *indexes)
    journal.setRaftCommitIndex(base)
    journal.setCurrentTerm(1, "n1")
    journal.sync()
    again = reopened(disk)
    again.align_with_snapshot(entry(snapshot - 1, term), entry(snapshot, term))
    return again


def test_align_keeps_the_entries_after_the_snapshot(disk):
    journal = aligned(disk, range(1, 11), snapshot=6)

    assert held(journal) == [5, 6, 7, 8, 9, 10]
    journal.sync()
    assert held(reopened(disk)) == [5, 6, 7, 8, 9, 10]


def test_align_changes_nothing_if_the_log_already_starts_at_the_snapshot(disk):
    journal = aligned(disk, range(5, 9), snapshot=6, base=6)

    assert held(journal) == [5, 6, 7, 8]
    assert not journal.dirty


@pytest.mark.parametrize("indexes", [range(0), range(1, 5), range(1, 6)], ids=str)
def test_align_replaces_a_log_that_is_older(disk, indexes):
    journal = aligned(disk, indexes, snapshot=6)

    assert journal[:] == [entry(5), entry(6)]
    journal.sync()
    assert journal.durable_index == 6
    assert reopened(disk)[:] == [entry(5), entry(6)]


def test_align_replaces_a_log_that_conflicts(disk):
    journal = aligned(disk, range(1, 20), snapshot=6, term=2)

    assert journal[:] == [entry(5, 2), entry(6, 2)]
    assert journal.durable_index == 0


def test_align_raises_the_commit_index_and_term_to_those_of_the_snapshot(disk):
    journal = aligned(disk, range(1, 4), snapshot=6, term=3)

    assert journal.getRaftCommitIndex() == 6
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (3, None)


def test_align_refuses_a_log_that_starts_after_the_snapshot(disk):
    with pytest.raises(
        CorruptJournalError, match="starts at entry 9, the snapshot ends with entry 6"
    ):
        aligned(disk, range(9, 12), snapshot=6)


def test_align_refuses_a_different_command_at_the_same_index_and_term(disk):
    journal = open_journal(disk)
    add(journal, 1, 2, 3)

    with pytest.raises(CorruptJournalError, match="differs"):
        journal.align_with_snapshot(entry(1), (b"something else", 2, 1))


def test_compacted_log_without_a_snapshot_is_refused(journal):
    journal.require_complete_log()
    add(journal, 1, 2, 3)
    journal.require_complete_log()
    journal.deleteEntriesTo(1)

    with pytest.raises(CorruptJournalError, match="starts at entry 2, there is no snapshot"):
        journal.require_complete_log()


# -- failure

USES = {
    "add": lambda j: j.add(b"", 3, 1),
    "clear": lambda j: j.clear(),
    "deleteEntriesFrom": lambda j: j.deleteEntriesFrom(1),
    "deleteEntriesTo": lambda j: j.deleteEntriesTo(1),
    "item": lambda j: j[0],
    "slice": lambda j: j[0:],
    "len": len,
    "set commit": lambda j: j.setRaftCommitIndex(1),
    "get commit": lambda j: j.getRaftCommitIndex(),
    "set term": lambda j: j.setCurrentTerm(9, None),
    "get term": lambda j: j.getCurrentTerm(),
    "get vote": lambda j: j.getVotedForNodeId(),
    "timer": lambda j: j.onOneSecondTimer(),
    "sync": lambda j: j.sync(),
    "dirty": lambda j: j.dirty,
    "durable_index": lambda j: j.durable_index,
    "first_index": lambda j: j.first_index,
    "last_index": lambda j: j.last_index,
    "last_term": lambda j: j.last_term,
    "term_at": lambda j: j.term_at(1),
    "entries_from": lambda j: j.entries_from(1),
    "bytes_in_memory": lambda j: j.bytes_in_memory,
    "bytes_on_disk": lambda j: j.bytes_on_disk,
    "align_with_snapshot": lambda j: j.align_with_snapshot(entry(1), entry(2)),
    "require_complete_log": lambda j: j.require_complete_log(),
}


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO], ids=["full", "broken"])
@pytest.mark.parametrize("operation", ["write", "sync"])
def test_every_journal_method_raises_after_a_failed_write(disk, journal, operation, code):
    synced(journal, 1)
    add(journal, 2)
    disk.fail_at(operation, 1, code)

    with pytest.raises(JournalFailedError):
        journal.sync()

    for use in USES.values():
        with pytest.raises(JournalFailedError, match="writing failed"):
            use(journal)
    journal.close()
    assert held(open_journal(disk)) in ([1], [1, 2])


@pytest.mark.parametrize("operation", ["write", "sync", "sync_directory"])
@pytest.mark.parametrize("nth", range(1, 9))
def test_failed_rotation_stops_the_journal_and_loses_no_synced_entry(disk, operation, nth):
    journal = open_journal(disk, segment_bytes=250)
    disk.fail_at(operation, nth, errno.ENOSPC)

    with pytest.raises(JournalFailedError, match="No space left"):
        synced(journal, *range(1, 1000))

    attempted = entry_count_attempted(journal)
    again = held(reopened(disk, segment_bytes=250))
    assert again in ([*range(1, attempted)], [*range(1, attempted + 1)])


def entry_count_attempted(journal: Journal) -> int:
    return len(journal._entries)


@pytest.mark.parametrize("operation", ["write", "sync", "sync_directory"])
def test_disk_error_while_opening_raises_journal_failed_error(disk, operation):
    disk.fail_at(operation, 1, errno.EIO)

    with pytest.raises(JournalFailedError, match="can't be opened"):
        open_journal(disk)
