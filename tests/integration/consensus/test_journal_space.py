"""The journal's padding on a real file system that runs out of space."""

import subprocess
import sys

import pytest

from tests.support.machine.namespaces import with_mounts
from tests.support.tree import ROOT

KIB = 1024
FRAME_BYTES = 1_000 + 41

WRITER = """
import resource, sys
from pathlib import Path
from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.journal import JournalFailedError
from tests.support.consensus.journals import FIRST, entry, open_journal

directory, file_bytes_max = Path(sys.argv[1]), int(sys.argv[2])
resource.setrlimit(resource.RLIMIT_FSIZE, (file_bytes_max, file_bytes_max))
disk = DirectoryDisk(directory)
journal = open_journal(disk, segment_bytes=1 << 30)
room = min(file_bytes_max, disk.free_bytes() + (directory / FIRST).stat().st_blocks * 512)
try:
    while True:
        journal.add(*entry(journal.last_index + 1, size=1_000))
        journal.sync()
        synced, size = journal.last_index, journal.bytes_on_disk
        if (directory / FIRST).stat().st_size > size:
            free_beside_padding = disk.free_bytes()
except JournalFailedError:
    print(room - size, free_beside_padding, synced - open_journal(disk).last_index)
"""


@pytest.mark.parametrize("file_bytes_max", [50 * KIB, 1 << 30], ids=["size limit", "full disk"])
def test_padding_takes_no_space_that_a_frame_or_another_file_needs(tmp_path, file_bytes_max):
    small_disk = with_mounts(f"set -e; mount -t tmpfs -o size=1500k tmpfs '{tmp_path}'")
    command = [*small_disk, sys.executable, "-c", WRITER, str(tmp_path), str(file_bytes_max)]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, timeout=60, check=False)

    assert done.returncode == 0, done.stderr
    unused, free_beside_padding, lost = map(int, done.stdout.split())
    assert 0 <= unused < FRAME_BYTES
    assert free_beside_padding > 900 * KIB
    assert lost == 0
