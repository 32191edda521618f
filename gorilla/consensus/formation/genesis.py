"""The genesis file, ``genesis.snap``: the initial state of a cluster restored from a snapshot.

The file is complete and durable before the identity records that this node is a member.
"""

import hashlib

from gorilla.consensus.disk import AtomicFile
from gorilla.consensus.formation.messages import CHUNK_BYTES
from gorilla.consensus.identity import GENESIS_FILE, GenesisRef
from gorilla.consensus.ports import Disk


class GenesisFile:
    """The file with a restored cluster's initial state, received and served in chunks."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._arriving: AtomicFile | None = None

    def append_chunk(self, offset: int, data: bytes) -> None:
        """Append a received chunk; ``offset`` 0 starts a new file."""
        if offset == 0:
            self.close()
            self._arriving = AtomicFile(self._disk, GENESIS_FILE)
        assert self._arriving is not None
        assert self._arriving.part.size() == offset
        self._arriving.part.write(data)

    def finish(self) -> None:
        """Durably commit the received chunks as the genesis file."""
        file, self._arriving = self._arriving, None
        assert file is not None
        file.commit()

    def close(self) -> None:
        if self._arriving is not None:
            self._arriving.part.close()
            self._arriving = None

    def read(self, offset: int, size: int = CHUNK_BYTES) -> bytes:
        return self._disk.read(GENESIS_FILE, offset, size)


def describe_genesis(disk: Disk) -> GenesisRef | None:
    """Return the genesis file's size and digest, or None. Blocks while reading the whole file."""
    if GENESIS_FILE not in disk.names():
        return None
    digest, size = hashlib.sha256(), 0
    while piece := disk.read(GENESIS_FILE, size, CHUNK_BYTES):
        digest.update(piece)
        size += len(piece)
    return GenesisRef(size=size, sha256=digest.hexdigest())
