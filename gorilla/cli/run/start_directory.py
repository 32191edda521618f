"""Shares the starts that wait for a cluster among one user's processes on this machine.

Each waiting start is an empty file that its process keeps locked, in a private directory. Both
exist only during an outage. A file that nobody locks is left from a killed process, and is removed.
Without the directory, a start sees no other starts, and waits as if it were the only one.
"""

# ruff: noqa: PLC0415  most starts find no directory, and need no hash

import contextlib
import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from typing_extensions import override

from gorilla.client import Client
from gorilla.client.core.limits import WaitingStart, WaitingStarts
from gorilla.client.core.start_queue import QueuedStart
from gorilla.client.recurrence import Recurrence

_JOB_DIGEST_BYTES: Final = 12


def queue_start(
    client: Client,
    warn: Callable[[str], object],
    resource: str,
    start: Recurrence,
    wait_s: float | None,
) -> QueuedStart:
    """Let ``client`` see this machine's waiting starts, and return a place among them.

    The place is for retries outside the client; the client's own waits take their own.
    """
    requester = client._requester  # noqa: SLF001  not for programs
    requester.waiting_starts = StartDirectory(" ".join(sorted(client.settings.endpoints)), warn)
    return QueuedStart(requester, resource, start, inf if wait_s is None else wait_s)


class StartDirectory(WaitingStarts):
    """The waiting starts of all processes that use the same cluster."""

    def __init__(self, cluster: str, warn: Callable[[str], object]) -> None:
        super().__init__()
        # Cron sets no XDG_RUNTIME_DIR, and a home directory may be shared between machines.
        self._path = f"{os.environ.get('TMPDIR') or '/tmp'}/gorilla-starts-{os.geteuid()}"  # noqa: S108  checked when opened
        self._cluster = cluster
        self._warn: Callable[[str], object] | None = warn
        self._files: dict[WaitingStart, tuple[str, int]] = {}

    @override
    def add(self, start: WaitingStart) -> None:
        if start in self._files and os.fstat(self._files[start][1]).st_nlink:
            return
        self.discard(start)  # another process may remove a file before it is locked
        name = (
            f"{self._digest(start.job)}_{start.started_wall_s}_{start.wait_s}_{os.urandom(4).hex()}"
        )
        try:
            with contextlib.suppress(FileExistsError):
                os.mkdir(self._path, stat.S_IRWXU)  # noqa: PTH102  pathlib is slow to load
            with self._open_directory() as directory:
                for other in os.listdir(directory):  # noqa: PTH208  a descriptor
                    _check_or_remove_file(directory, other)
                file = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
                self._files[start] = name, file
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self.discard(start)
            # These two come from a race with another process; the next call tries again.
            is_race = isinstance(error, FileNotFoundError | BlockingIOError)
            if self._warn is not None and not is_race:
                self._warn(
                    f"the starts of this job can't see each other while the cluster is away: "
                    f"{self._path}: {error.strerror}. Set TMPDIR to a directory of your own."
                )
                self._warn = None

    @override
    def discard(self, start: WaitingStart) -> None:
        if (found := self._files.pop(start, None)) is None:
            return
        name, file = found
        os.close(file)
        with contextlib.suppress(OSError), self._open_directory() as directory:
            os.unlink(name, dir_fd=directory)
            os.rmdir(self._path)  # noqa: PTH106  only if this was the last start

    @override
    def count(self, job: str, is_wanted: Callable[[WaitingStart], bool]) -> int:
        found = 0
        with contextlib.suppress(OSError), self._open_directory() as directory:
            digest = self._digest(job)
            for name in os.listdir(directory):  # noqa: PTH208  a descriptor
                with contextlib.suppress(ValueError):  # not one of our files
                    of_job, started, wait, _ = name.split("_")
                    other = WaitingStart(job, float(started), float(wait))
                    if of_job == digest and is_wanted(other):
                        found += _check_or_remove_file(directory, name)
        return found

    def _digest(self, job: str) -> str:
        from hashlib import blake2b

        text = f"{self._cluster} {job}".encode(errors="replace")
        return blake2b(text, digest_size=_JOB_DIGEST_BYTES).hexdigest()

    @contextlib.contextmanager
    def _open_directory(self) -> Iterator[int]:
        """Open the directory; raise OSError if another user could put files there."""
        directory = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            status = os.fstat(directory)
            if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                raise PermissionError(0, "Another user can write to it")
            yield directory
        finally:
            os.close(directory)


def _check_or_remove_file(directory: int, name: str) -> bool:
    """Return whether a process has the file locked; otherwise remove the file."""
    try:
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            os.unlink(name, dir_fd=directory)
        finally:
            os.close(file)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
