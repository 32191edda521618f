"""Progress reporting while a node reads its data, and aborting that."""

import pytest

from gorilla.consensus.disk import DirectoryDisk
from gorilla.daemon.node.startup import StartupAbortedError, StartupReadProgress

MIB = 1024 * 1024


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "journal-1.log").write_bytes(bytes(4 * MIB))
    (tmp_path / "snapshot-1.snap").write_bytes(bytes(3 * MIB))
    with DirectoryDisk(tmp_path) as disk:
        yield disk


def test_startup_progress_is_based_on_bytes_read_and_counts_snapshot_bytes_twice(disk):
    reading = StartupReadProgress(disk, lambda: False)
    assert reading.percent() == 0

    with reading:
        disk.read("journal-1.log", 0, MIB)
        assert reading.percent() == 10
        disk.read("journal-1.log", MIB)
        disk.read("snapshot-1.snap")
        assert reading.percent() == 70
        disk.read("snapshot-1.snap")

    assert reading.percent() == 99, "until it is decoded"


def test_reads_after_the_progress_context_exits_are_not_counted(disk):
    reading = StartupReadProgress(disk, lambda: True)
    with reading:
        pass

    assert disk.read("journal-1.log") == bytes(4 * MIB)
    assert reading.percent() == 0


def test_stop_signal_aborts_reading(disk):
    stops = iter((False, False, True))
    reading = StartupReadProgress(disk, lambda: next(stops))

    with pytest.raises(StartupAbortedError), reading:
        disk.read("journal-1.log")

    assert reading.percent() == 20


def test_progress_of_an_empty_directory_is_zero(tmp_path):
    with DirectoryDisk(tmp_path) as empty:
        assert StartupReadProgress(empty, lambda: False).percent() == 0
