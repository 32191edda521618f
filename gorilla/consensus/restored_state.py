"""Writes and loads the genesis: the initial state of a cluster restored from a snapshot.

``gorillad restore`` writes it to one member's empty directory, and formation copies it to the
others. On a formed node's first start, the genesis becomes its local snapshot at log index 3,
preceded by an entry 2 that is identical on every such node. The log therefore starts after entry 1,
the only entry of an empty log, so a node that is added later can't catch up without receiving the
snapshot.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from gorilla.consensus.codec import NO_OP_ENTRY_TYPE, LogEntry
from gorilla.consensus.disk import DirectoryDisk, DiskInUseError, write_atomically
from gorilla.consensus.identity import (
    GENESIS_FILE,
    DirectoryIdentity,
    IdentityError,
    load,
    load_or_create,
)
from gorilla.consensus.ports import Disk
from gorilla.consensus.raft.membership import encode_members
from gorilla.consensus.snapshots.format import SnapshotMeta
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.service.snapshots.packing import FORMAT_VERSION, PackingError, pack_chunks, unpack

GENESIS_INDEX: Final = 3
_MAGIC: Final = b"gorilla genesis 1\n"
_READ_CHUNK_BYTES: Final = 1024 * 1024


def write_genesis(data_dir: Path, name: str, chunks: Iterable[bytes]) -> None:
    """Prepare an empty data directory to form a new cluster with this state.

    The first listed member may be running, as long as it has not formed a cluster: it checks for
    the state before forming. Any other member checks only at start-up.

    Args:
        data_dir: Directory of a member.
        name: Name of that member.
        chunks: The state, as returned by ``FrozenState.chunks``.

    Raises:
        IdentityError: The directory has been used already.
        OSError: A disk operation failed.

    """
    try:
        disk = DirectoryDisk(data_dir)
    except DiskInUseError:
        disk, is_running = DirectoryDisk(data_dir, beside_node=True), True
    else:
        is_running = False
    used = IdentityError(f"{data_dir} has already been used: restore into an empty directory")
    with disk:
        identity = load(disk) if is_running else load_or_create(disk, name)
        if identity.formed or identity.promised_to or GENESIS_FILE in disk.names():
            raise used
        write_genesis_file(disk, chunks)
        identity = load(disk)
        if (
            identity.formed and identity.genesis is None
        ):  # the running node formed a cluster meanwhile
            disk.remove(GENESIS_FILE)
            raise used


def write_genesis_file(disk: Disk, chunks: Iterable[bytes]) -> None:
    """Atomically write the genesis file, a new cluster's initial state. This blocks.

    Raises:
        OSError: A disk operation failed.

    """
    write_atomically(disk, GENESIS_FILE, [_MAGIC, *pack_chunks(chunks).pieces])


def create_snapshot_from_genesis(
    disk: Disk, store: SnapshotStore, identity: DirectoryIdentity
) -> bool:
    """Create the first local snapshot from the restored state, if needed; return whether it did.

    It is safe to interrupt: the log does not exist until the snapshot is published.

    Raises:
        IdentityError: The genesis that the cluster was formed with can't be read.
        OSError: A disk operation failed.

    """
    assert identity.cluster_id is not None
    if identity.genesis is None or store.latest() is not None:
        return False
    writer = store.begin(_build_genesis_metadata(identity))
    try:
        for chunk in _read_chunks(disk):
            writer.write(chunk)
        writer.commit_file()
    except PackingError as error:
        writer.abort()
        raise IdentityError(f"{GENESIS_FILE} can't be read: {error}; restore again") from error
    except OSError:
        writer.abort()
        raise
    writer.publish()
    return True


def _build_genesis_metadata(identity: DirectoryIdentity) -> SnapshotMeta:
    no_op = bytes((NO_OP_ENTRY_TYPE,))
    previous: LogEntry = (no_op, GENESIS_INDEX - 1, 0)
    last: LogEntry = (no_op, GENESIS_INDEX, 0)
    return SnapshotMeta(
        index=GENESIS_INDEX,
        term=0,
        last=last,
        previous=previous,
        members=encode_members(identity.members),
        cluster_id=identity.cluster_id or "",
    )


def _read_chunks(disk: Disk) -> Iterable[bytes]:
    if disk.read(GENESIS_FILE, 0, len(_MAGIC)) != _MAGIC:
        raise PackingError("it has another format")
    return unpack(FORMAT_VERSION, _read_raw_chunks(disk))


def _read_raw_chunks(disk: Disk) -> Iterable[bytes]:
    offset = len(_MAGIC)
    while piece := disk.read(GENESIS_FILE, offset, _READ_CHUNK_BYTES):
        offset += len(piece)
        yield piece
