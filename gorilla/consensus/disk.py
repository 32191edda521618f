"""The data directory on a real disk, and atomic writes to any disk."""

import contextlib
import errno
import fcntl
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from gorilla.consensus.ports import AppendFile, Disk

LOCK_FILE_NAME: Final = "lock"
PARTIAL_FILE_SUFFIX: Final = ".part"
"""Suffix of a file that is still being written, or that a crash left unfinished."""

_READ_CHUNK_BYTES: Final = 1024 * 1024

_PADDING_FREE_BYTES_MIN: Final = 1024 * 1024
"""Free space below which no file is padded, so that zeros never take the last of a disk."""

_NO_SPACE_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})

_FLUSH_UNSUPPORTED_ERRNOS: Final = frozenset({errno.EINVAL, errno.ENOTSUP, errno.ENOTTY})
"""Errors from a file system that can't flush a drive cache, such as a network file system."""

SyncFunction = Callable[[int], object]


class AtomicFile:
    """A file that atomically replaces its previous version once it is complete and durable."""

    def __init__(self, disk: Disk, name: str) -> None:
        self._disk, self._name = disk, name
        if name + PARTIAL_FILE_SUFFIX in disk.names():
            disk.remove(name + PARTIAL_FILE_SUFFIX)
        self.part = disk.append(name + PARTIAL_FILE_SUFFIX)

    def commit(self) -> None:
        """Sync and close the file, then durably rename it to its final name."""
        try:
            self.part.sync()
        finally:
            self.part.close()
        self._disk.rename(self._name + PARTIAL_FILE_SUFFIX, self._name)
        self._disk.sync_directory()


def write_atomically(disk: Disk, name: str, pieces: Iterable[bytes]) -> None:
    file = AtomicFile(disk, name)
    try:
        for piece in pieces:
            file.part.write(piece)
    except BaseException:
        file.part.close()
        raise
    file.commit()


def with_drive_flush(
    sync: SyncFunction,
    flush: int | None = getattr(fcntl, "F_FULLFSYNC", None),
    call_fcntl: Callable[[int, int], object] = fcntl.fcntl,
) -> SyncFunction:
    """Wrap ``sync`` so that it also flushes the drive's cache where the platform needs that.

    On macOS, ``sync`` only reaches the drive's cache, which a power loss empties.

    Args:
        sync: The system call that syncs a file descriptor.
        flush: The ``fcntl`` command that flushes the drive; None where none exists or is needed.
        call_fcntl: The ``fcntl`` function; tests replace it.

    """
    if flush is None:
        return sync

    def flush_or_sync(fd: int) -> None:
        try:
            call_fcntl(fd, flush)
        except OSError as error:
            if error.errno not in _FLUSH_UNSUPPORTED_ERRNOS:
                raise
            sync(fd)

    return flush_or_sync


_sync: Final = with_drive_flush(os.fsync)
_datasync: Final = with_drive_flush(getattr(os, "fdatasync", os.fsync))


class DiskInUseError(Exception):
    """Another process is using the data directory; sharing it would corrupt the journal."""


@contextlib.contextmanager
def _errors_with_context(path: Path, operation: str) -> Iterator[None]:
    """Add the path and the operation to an OSError from a call on a file descriptor."""
    try:
        yield
    except OSError as error:
        if error.filename is None:
            raise _add_error_context(error, path, operation) from error
        raise


def _add_error_context(error: OSError, path: Path, operation: str) -> OSError:
    why = os.strerror(error.errno) if error.errno else str(error)
    return OSError(error.errno, f"{why} ({operation})", str(path))


def _open_or_create(path: Path, flags: int) -> int:
    flags |= os.O_CREAT | os.O_CLOEXEC
    try:
        # Exclusive, so that root never gives away a file to which a link points.
        fd = os.open(path, flags | os.O_EXCL, 0o600)
    except FileExistsError:
        return os.open(path, flags, 0o600)
    _inherit_owner(fd, path.parent)
    return fd


def _create_directory(directory: Path) -> None:
    missing = [path for path in (directory, *directory.parents) if not os.path.lexists(path)]
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in reversed(missing):
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        _inherit_owner(fd, path.parent)
        os.close(fd)


def _inherit_owner(fd: int, directory: Path) -> None:
    """Give what root has created to the owner of its directory, who normally runs the node."""
    if os.geteuid() == 0:
        # A container may lack the capability. The file is then still usable by its creator.
        with contextlib.suppress(OSError):
            status = directory.stat()
            if status.st_uid != 0:
                os.fchown(fd, status.st_uid, status.st_gid)


class _DirectoryFile:
    def __init__(self, path: Path) -> None:
        self._path = path
        # Not O_APPEND, which would write after the padding.
        self._fd = _open_or_create(path, os.O_WRONLY)
        self._size = os.lseek(self._fd, 0, os.SEEK_END)

    def write(self, data: bytes) -> None:
        start = self._size
        try:
            self._size += os.write(self._fd, data)
            while self._size - start < len(data):
                self._size += os.write(self._fd, memoryview(data)[self._size - start :])
        except OSError as error:
            operation = f"writing {len(data)} bytes at byte {start}"
            raise _add_error_context(error, self._path, operation) from error

    def pad(self, end: int) -> None:
        try:
            if _count_free_bytes(self._fd) >= _PADDING_FREE_BYTES_MIN:
                # Not fallocate: the first write to each of its blocks still changes metadata.
                os.pwrite(self._fd, bytes(max(0, end - self._size)), self._size)
        except OSError as error:
            if error.errno not in _NO_SPACE_ERRNOS:
                operation = f"writing {end - self._size} bytes at byte {self._size}"
                raise _add_error_context(error, self._path, operation) from error

    def sync(self) -> None:
        if self._fd < 0:
            raise _bad_descriptor_error()
        try:
            _datasync(self._fd)
        except OSError as error:
            operation = f"syncing all up to byte {self._size}"
            raise _add_error_context(error, self._path, operation) from error

    def size(self) -> int:
        if self._fd < 0:
            raise _bad_descriptor_error()
        return self._size

    def close(self) -> None:
        """Close the file; a second call does nothing."""
        # A closed descriptor may be reassigned to another file, so it must not be used again.
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)


def count_denied_paths(directory: Path) -> int:
    """Count the data directory and those of its files that this process can't read and write.

    The kernel decides, so root, groups and access control lists count. Subdirectories such as
    ``lost+found`` are not the node's.
    """
    try:
        with os.scandir(directory) as entries:
            files = [entry.path for entry in entries if entry.is_file(follow_symlinks=False)]
    except PermissionError:
        return 1
    # The node may remove a file at any time.
    denied = sum(not os.access(file, os.R_OK | os.W_OK) and os.path.lexists(file) for file in files)
    return denied + (not os.access(directory, os.W_OK | os.X_OK))


def _count_free_bytes(file: Path | int) -> int:
    space = os.statvfs(file)
    return space.f_bavail * space.f_frsize


def _bad_descriptor_error() -> OSError:
    return OSError(errno.EBADF, os.strerror(errno.EBADF))


class DirectoryDisk:
    """A ``Disk`` backed by a directory that this process locks for exclusive use.

    Files are created with mode 0600, the directory with 0700; what root creates belongs to the
    owner of the directory above. The file ``lock`` stays locked until :meth:`close` is called or
    the process exits for any reason.
    """

    def __init__(self, directory: Path, *, beside_node: bool = False) -> None:
        """Lock the directory; create it if missing.

        Args:
            directory: The data directory.
            beside_node: Open the directory while a running node holds its lock, to add a file. This
                only excludes other processes that open it the same way.

        Raises:
            DiskInUseError: Another process has locked the directory.
            OSError: The directory can't be created or read.
        """
        self.directory: Final = directory
        self.on_read: Callable[[int], None] = lambda _size: None
        """Called in the reading thread with the size of each chunk read (bytes)."""
        _create_directory(directory)
        lock = _lock_against_other_commands if beside_node else _lock_directory
        self._lock_fd, self._directory_fd = lock(directory), -1
        try:
            # It stays open, so that a lack of files can't prevent the sync that follows a rename.
            self._directory_fd = _open_directory(directory)
            if not beside_node:
                self._drop_page_cache()
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        """Unlock the directory; a second call does nothing."""
        descriptors = (self._directory_fd, self._lock_fd)
        self._directory_fd = self._lock_fd = -1
        for fd in descriptors:
            if fd >= 0:
                os.close(fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def names(self) -> list[str]:
        """Return the sorted file names, excluding the lock file."""
        with os.scandir(self.directory) as entries:
            return sorted(
                entry.name
                for entry in entries
                if entry.name != LOCK_FILE_NAME and entry.is_file(follow_symlinks=False)
            )

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Read up to ``size`` bytes from ``offset``; a negative size reads to the end."""
        path = self._path(name)
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return b"".join(self._read_chunks(fd, path, offset, size))
        finally:
            os.close(fd)

    def append(self, name: str) -> AppendFile:
        return _DirectoryFile(self._path(name))

    def truncate(self, name: str, size: int) -> None:
        path = self._path(name)
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            with _errors_with_context(path, f"cutting it at byte {size}"):
                os.ftruncate(fd, min(size, os.fstat(fd).st_size))
                _sync(fd)
        finally:
            os.close(fd)

    def rename(self, old: str, new: str) -> None:
        self._path(old).replace(self._path(new))

    def remove(self, name: str) -> None:
        self._path(name).unlink()

    def sync_directory(self) -> None:
        with _errors_with_context(self.directory, "syncing the directory"):
            if self._directory_fd < 0:
                raise _bad_descriptor_error()
            _sync(self._directory_fd)

    def free_bytes(self) -> int:
        """Return the free disk space available to this process."""
        return _count_free_bytes(self.directory)

    def denied_paths(self) -> int:
        """Return how many of the directory and its files this process can no longer use."""
        return count_denied_paths(self.directory)

    def _path(self, name: str) -> Path:
        validate_file_name(name)
        return self.directory / name

    def _read_chunks(self, fd: int, path: Path, offset: int, size: int) -> Iterator[bytes]:
        left = max(0, os.fstat(fd).st_size - offset)
        left = left if size < 0 else min(size, left)
        while left > 0:
            with _errors_with_context(path, f"reading at byte {offset}"):
                piece = os.pread(fd, min(left, _READ_CHUNK_BYTES), offset)
            if not piece:
                return
            self.on_read(len(piece))
            yield piece
            offset += len(piece)
            left -= len(piece)

    def _drop_page_cache(self) -> None:
        """Make sure that files are read from the disk itself, not from the cache.

        An earlier process may have died after a failed sync. The kernel then caches pages that it
        considers clean, although they never reached the disk. Syncing each file and dropping its
        cached pages forces later reads to go to the disk.
        """
        if not hasattr(os, "posix_fadvise"):
            return
        for name in self.names():
            fd = os.open(self._path(name), os.O_RDONLY | os.O_CLOEXEC)
            try:
                with _errors_with_context(self._path(name), "syncing existing data"):
                    _sync(fd)
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)  # type: ignore[attr-defined,unused-ignore]
            finally:
                os.close(fd)


def validate_file_name(name: str) -> None:
    """Check that ``name`` is a plain file name and not the lock file.

    Raises:
        ValueError: The name is invalid. This is a bug in the caller: names are never user input.
    """
    if name in ("", ".", "..", LOCK_FILE_NAME) or "/" in name or "\0" in name:
        raise ValueError(f"{name!r} is not a plain file name")


def is_in_use(directory: Path) -> bool:
    """Return whether a running node has locked the directory. Works on a read-only directory.

    Raises:
        OSError: The lock file can't be read.
    """
    try:
        with (directory / LOCK_FILE_NAME).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except (FileNotFoundError, NotADirectoryError):
        return False
    return False


def _lock_directory(directory: Path) -> int:
    path = directory / LOCK_FILE_NAME
    fd = _open_or_create(path, os.O_RDWR)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        owner = os.pread(fd, 32, 0).decode(errors="replace").strip() or "unknown"
        os.close(fd)
        if error.errno not in (errno.EAGAIN, errno.EACCES):
            raise
        raise DiskInUseError(
            f"the data directory {directory} is in use by another process (pid {owner}): stop that "
            "process first, or give this node its own data directory"
        ) from error
    with _errors_with_context(path, "writing to it"):
        os.ftruncate(fd, 0)
        os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
    # The directory itself has to survive a power loss before anything in it can.
    _sync_directory(directory)
    _sync_directory(directory.absolute().parent)
    return fd


def _lock_against_other_commands(directory: Path) -> int:
    fd = _open_directory(directory)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(fd)
        raise DiskInUseError(f"another command is preparing {directory} right now") from error
    return fd


def _open_directory(directory: Path) -> int:
    return os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


def _sync_directory(directory: Path) -> None:
    fd = _open_directory(directory)
    try:
        with _errors_with_context(directory, "syncing the directory"):
            _sync(fd)
    finally:
        os.close(fd)
