"""Storage of local snapshots, each holding the state as of a log index and written atomically.

A file is written under a temporary name, synced, verified if it came from a peer, and only then
renamed. So a file with a snapshot's name is complete, unless it was damaged later. Older snapshots
are removed once a newer one is durable. There is no fallback from a damaged snapshot to an older
one, because the log that follows the older one may be gone.
"""

import contextlib
import logging
import re
from collections.abc import Iterator
from typing import Final

from gorilla.consensus.disk import PARTIAL_FILE_SUFFIX
from gorilla.consensus.ports import AppendFile, Disk
from gorilla.consensus.remedies import NEWER_RELEASE_ADVICE
from gorilla.consensus.snapshots.format import (
    CHUNK_BYTES_MAX,
    KIND_CHUNK,
    BoundaryEntry,
    CorruptSnapshotError,
    Encoder,
    Reader,
    SnapshotError,
    SnapshotMeta,
)
from gorilla.domain.codec import UnknownVersionError
from gorilla.domain.versions import ClusterVersionError

__all__ = [
    "CHUNK_BYTES_MAX",
    "SNAPSHOT_BYTES_MAX",
    "BoundaryEntry",
    "CorruptSnapshotError",
    "Snapshot",
    "SnapshotError",
    "SnapshotFailedError",
    "SnapshotGoneError",
    "SnapshotMeta",
    "SnapshotReceiver",
    "SnapshotStore",
    "SnapshotTooLargeError",
    "SnapshotWriter",
    "StaleSnapshotError",
    "read_state_chunks",
    "undecodable_snapshot_error",
]

log = logging.getLogger("gorilla.consensus.snapshots")

SNAPSHOT_BYTES_MAX: Final = 8 * 1024 * 1024 * 1024
"""Default size limit of a snapshot file."""

_FILE_NAME_PATTERN: Final = re.compile(r"snapshot-(\d{16})\.snap")


class SnapshotTooLargeError(SnapshotError):
    """The snapshot would exceed the store's limit."""


class SnapshotFailedError(SnapshotError):
    """A disk error, not a lack of space or files, prevented a snapshot; the process must stop."""


class SnapshotGoneError(SnapshotError):
    """The snapshot file was replaced by a newer snapshot while it was being read."""


class StaleSnapshotError(SnapshotError):
    """The snapshot to be published is older than the current local snapshot."""


class Snapshot:
    """A verified snapshot file. It can be read until a newer one is published."""

    def __init__(self, disk: Disk, name: str, meta: SnapshotMeta, size: int) -> None:
        self._disk = disk
        self.name: Final = name
        self.meta: Final = meta
        self.size: Final = size

    def read(self, offset: int, size: int) -> bytes:
        """Read raw bytes of the file, to send them to a follower.

        Raises:
            SnapshotGoneError: A newer snapshot has replaced this one.
        """
        try:
            return self._disk.read(self.name, offset, size)
        except FileNotFoundError as error:
            raise SnapshotGoneError(f"{self.name} was replaced by a newer snapshot") from error

    def chunks(self) -> Iterator[bytes]:
        """Yield the snapshot's state, in the chunks in which it was written.

        Raises:
            CorruptSnapshotError: The file was damaged since it was verified.
            SnapshotGoneError: A newer snapshot has replaced this one.
        """
        return read_state_chunks(Reader(self.name, self.read))


class SnapshotStore:
    """The snapshots in a data directory: at most one published, and up to two in progress."""

    def __init__(self, disk: Disk, *, bytes_max: int = SNAPSHOT_BYTES_MAX) -> None:
        """Open the store, and remove the unfinished files of an interrupted run.

        Args:
            disk: The data directory.
            bytes_max: Largest snapshot file, written or received.
        """
        self._disk = disk
        self.bytes_max: Final = bytes_max
        self._latest: Snapshot | None = None
        self._parts = 0
        for name in disk.names():
            if name.startswith("snapshot-") and name.endswith(PARTIAL_FILE_SUFFIX):
                log.info("removing the unfinished snapshot %s", name)
                disk.remove(name)
        # A rename seen now may not be durable yet, and the journal is going to rely on it.
        disk.sync_directory()

    def latest(self) -> Snapshot | None:
        """Return the newest snapshot, or None. The file is verified on first use.

        Raises:
            CorruptSnapshotError: The snapshot is damaged, so the member can't start.
        """
        if self._latest is None:
            names = self._names()
            if names:
                self._latest = self._open_verified(names[-1])
                self._remove(names[:-1])
        return self._latest

    def begin(self, meta: SnapshotMeta) -> "SnapshotWriter":
        """Start writing a snapshot; it takes effect only when it is published."""
        part = self._next_temporary_name()
        file = self._disk.append(part)
        try:
            return SnapshotWriter(self, part, file, meta)
        except OSError:
            file.close()
            self.discard(part)
            raise

    def receive(self, total_size: int) -> "SnapshotReceiver":
        """Start receiving a file of ``total_size`` bytes.

        Raises:
            SnapshotTooLargeError: The file would exceed the size limit.
        """
        self.check_size(total_size)
        part = self._next_temporary_name()
        return SnapshotReceiver(self, part, self._disk.append(part), total_size)

    def check_size(self, size: int) -> None:
        """Raise an error if a snapshot file of ``size`` bytes would exceed the store's limit.

        Raises:
            SnapshotTooLargeError: ``size`` exceeds ``bytes_max``.
        """
        if size > self.bytes_max:
            raise SnapshotTooLargeError(
                f"a snapshot of {size} bytes exceeds the limit of {self.bytes_max}"
            )

    def publish(self, part: str, meta: SnapshotMeta, size: int) -> Snapshot:
        """Durably make a complete, synced file the newest snapshot, and remove the older ones.

        Only the first step opens a file, so a lack of files changes nothing.

        Raises:
            StaleSnapshotError: A newer snapshot exists.
        """
        older = self._names()
        name = f"snapshot-{meta.index:016d}.snap"
        if older and older[-1] > name:
            raise StaleSnapshotError(f"snapshot {meta.index} is older than {older[-1]}")
        self._disk.rename(part, name)
        self._disk.sync_directory()
        self._latest = snapshot = Snapshot(self._disk, name, meta, size)
        self._remove([other for other in older if other != name])
        return snapshot

    def verify(self, name: str, size: int) -> SnapshotMeta:
        """Verify every byte of a snapshot file of ``size`` bytes, and return its metadata.

        Raises:
            CorruptSnapshotError: The file is damaged.
        """
        reader = Reader(name, lambda offset, size: self._disk.read(name, offset, size))
        return reader.verify(size)

    def chunks(self, name: str) -> Iterator[bytes]:
        """Yield the decompressed state chunks of the snapshot file ``name``."""
        return read_state_chunks(
            Reader(name, lambda offset, size: self._disk.read(name, offset, size))
        )

    def discard(self, part: str) -> None:
        """Remove an unfinished snapshot file, if it still exists."""
        with contextlib.suppress(FileNotFoundError):
            self._disk.remove(part)

    def _open_verified(self, name: str) -> Snapshot:
        file = self._disk.append(name)
        size = file.size()
        file.close()
        meta = self.verify(name, size)
        if name != f"snapshot-{meta.index:016d}.snap":
            raise CorruptSnapshotError(name, 0, f"the file contains snapshot {meta.index}")
        return Snapshot(self._disk, name, meta, size)

    def _names(self) -> list[str]:
        return [name for name in self._disk.names() if _FILE_NAME_PATTERN.fullmatch(name)]

    def _remove(self, names: list[str]) -> None:
        for name in names:
            self._disk.remove(name)

    def _next_temporary_name(self) -> str:
        # Names are never reused: an aborted file may still be syncing in a worker thread.
        self._parts += 1
        return f"snapshot-{self._parts}{PARTIAL_FILE_SUFFIX}"


class SnapshotWriter:
    """A snapshot being written. After an OSError from any method, call :meth:`abort`."""

    def __init__(
        self, store: SnapshotStore, part: str, file: AppendFile, meta: SnapshotMeta
    ) -> None:
        """Create the snapshot file under the temporary name ``part``."""
        self._store = store
        self._part = part
        self._file = file
        self._meta = meta
        self._encoder = Encoder(meta)
        self._size: int | None = None
        """Size of the finished file."""
        self.unsynced = 0
        """Bytes of state since the last :meth:`sync`."""
        file.write(self._encoder.start())

    def write(self, chunk: bytes) -> None:
        """Append a chunk of state of at most ``CHUNK_BYTES_MAX`` bytes.

        Raises:
            SnapshotTooLargeError: The file would exceed the store's limit.
        """
        data = self._encoder.chunk(chunk)
        self._store.check_size(self._file.size() + len(data))
        self._file.write(data)
        self.unsynced += len(data)

    def sync(self) -> None:
        """Sync the data written so far. This blocks, and may run in a worker thread."""
        self._file.sync()
        self.unsynced = 0

    def commit_file(self) -> None:
        """Finish the file and sync it. This blocks, and may run in a worker thread."""
        self._file.write(self._encoder.end())
        self._file.sync()
        self._size = self._file.size()
        self._file.close()

    def publish(self) -> Snapshot:
        """Durably make this file the newest snapshot, and remove the older ones.

        Raises:
            StaleSnapshotError: A newer snapshot was published in the meantime.
        """
        assert self._size is not None, "commit_file() comes before publish()"
        return self._store.publish(self._part, self._meta, self._size)

    def abort(self) -> None:
        self._file.close()
        self._store.discard(self._part)


class SnapshotReceiver:
    """A snapshot file that is being received from another member."""

    def __init__(self, store: SnapshotStore, part: str, file: AppendFile, total_size: int) -> None:
        """Prepare to receive ``total_size`` bytes into a file with the temporary name ``part``."""
        self._store = store
        self._part = part
        self._file = file
        self._total_size = total_size
        self._meta: SnapshotMeta | None = None
        self.received = 0
        """Number of bytes received so far, which is the offset of the next chunk."""

    def write(self, offset: int, data: bytes) -> None:
        """Append the next chunk of the snapshot file.

        Raises:
            ValueError: The chunk is out of order, or extends beyond the announced size.
        """
        if offset != self.received or offset + len(data) > self._total_size:
            raise ValueError(
                f"bytes {offset} to {offset + len(data)} of a snapshot of {self._total_size} "
                f"came after {self.received}"
            )
        self._file.write(data)
        self.received += len(data)

    def verify(self) -> SnapshotMeta:
        """Check that the file is complete and intact. This blocks, and may run in a thread.

        Raises:
            CorruptSnapshotError: The file is incomplete or damaged, and has been discarded.
        """
        try:
            self._require_complete_file()
            self._file.sync()
            self._file.close()
            self._meta = self._store.verify(self._part, self._total_size)
        except Exception:
            self.abort()
            raise
        return self._meta

    def chunks(self) -> Iterator[bytes]:
        """Yield the state in the verified file, before it is published.

        Raises:
            CorruptSnapshotError: The file was damaged since it was verified.
        """
        return self._store.chunks(self._part)

    def _require_complete_file(self) -> None:
        if self.received != self._total_size:
            raise CorruptSnapshotError(
                self._part, self.received, f"{self._total_size} bytes were announced"
            )

    def publish(self) -> Snapshot:
        """Make the verified file the newest snapshot, durably.

        Raises:
            StaleSnapshotError: The current snapshot is newer; this file has been discarded.
        """
        assert self._meta is not None, "verify comes first"
        try:
            return self._store.publish(self._part, self._meta, self._total_size)
        except Exception:
            self.abort()
            raise

    def abort(self) -> None:
        self._file.close()
        self._store.discard(self._part)


def read_state_chunks(reader: Reader) -> Iterator[bytes]:
    for section in reader.sections():
        if section.kind == KIND_CHUNK:
            yield reader.inflate(section)


def undecodable_snapshot_error(name: str, error: Exception) -> CorruptSnapshotError:
    """Build the error for a snapshot with valid checksums whose state can't be decoded."""
    problem = f"its checksums are correct, but its contents can't be read: {error}"
    if isinstance(error, UnknownVersionError | ClusterVersionError):
        return CorruptSnapshotError(name, 0, problem, NEWER_RELEASE_ADVICE)
    return CorruptSnapshotError(name, 0, problem)
