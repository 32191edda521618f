"""The C programs of this package: compiled when they are needed, and their shared files."""

import enum
import mmap
import struct
import subprocess
from pathlib import Path

from tests.support import needs

HERE = Path(__file__).parent


def compiled(name: str, directory: Path) -> Path:
    """Compile ``name`` (``switch``, ``shim`` or ``without_ipv6``) into ``directory``."""
    compiler = needs.program("cc")
    target = directory / name
    as_library = ["-shared", "-fPIC"] if name == "shim" else []
    command = [compiler, "-O2", *as_library, "-o", str(target), str(HERE / f"{name}.c"), "-ldl"]
    subprocess.run(command, check=True, timeout=60)
    return target


class SharedFile:
    """A small mapped file of numbers that another process reads and writes too."""

    def __init__(self, path: Path, size: int) -> None:
        """Create it, full of zeros."""
        path.write_bytes(bytes(size))
        self.path = path
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), size)

    def get(self, form: str, at: int) -> tuple[int, ...]:
        return struct.unpack_from(form, self._map, at)

    def put(self, form: str, at: int, *values: int) -> None:
        struct.pack_into(form, self._map, at, *values)


class DiskFault(enum.IntEnum):
    """The disk fault that shim.c injects into a node."""

    NOTHING = 0
    SYNCS = 1
    WRITES = 2
    """Writes fail as on a read-only file system."""
    WRITES_BROKEN = 3
    """Writes fail as on a broken disk."""
    HASTE = 4
    """Syncs are slow; :meth:`Shim.slow_down` says how slow."""


class Shim:
    """Controls shim.c, which offsets one node's wall clock and injects its disk faults."""

    def __init__(self, path: Path) -> None:
        """Create the shared file, with no clock offset and no fault."""
        self._file = SharedFile(path, 48)
        self.path = path

    def move(self, seconds: float) -> None:
        """Set the offset of the node's wall clock from the machine's."""
        self._file.put("q", 0, int(seconds * 1e9))

    @property
    def reads(self) -> int:
        return self._file.get("q", 16)[0]

    @property
    def seen_s(self) -> float:
        """The offset that the process saw at its last read of the clock."""
        return self._file.get("q", 8)[0] / 1e9

    def refuse(self, what: DiskFault) -> None:
        self._file.put("q", 24, what)

    def slow_down(self, sync_s: float) -> None:
        """Let every sync take this much longer."""
        self._file.put("q", 40, int(sync_s * 1e6))
        self.refuse(DiskFault.HASTE)

    @property
    def refused(self) -> int:
        """How often a call was refused, or took long."""
        return self._file.get("q", 32)[0]
