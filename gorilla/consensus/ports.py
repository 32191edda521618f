"""Protocols for the disk and network that consensus uses; the simulation implements them too."""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

Message = dict[str, Any]
"""A peer message: a dict with a ``type`` key and values that msgpack can encode."""

SendMessage = Callable[[str, Message], None]
"""Queues a message for the peer with this id."""


class AppendFile(Protocol):
    """A file that only grows. What was written is durable after :meth:`sync`, not before."""

    def write(self, data: bytes) -> None: ...

    def pad(self, end: int) -> None:
        """Write zeros from :meth:`size` to offset ``end``; fewer or none if space is short.

        Later writes replace the zeros. Readers see them, and so does whoever opens the file again.
        """
        ...

    def sync(self) -> None:
        """Make everything written so far durable (fdatasync). An error is never retried."""
        ...

    def size(self) -> int:
        """Return the number of bytes written so far, synced or not, without the padding."""
        ...

    def close(self) -> None:
        """Close the file without syncing it."""
        ...


class ReadableDisk(Protocol):
    """A read-only directory. File names are plain names without a path."""

    def names(self) -> list[str]:
        """Return the sorted names of the files in the directory."""
        ...

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Read ``size`` bytes from ``offset``; a negative size reads to the end of the file."""
        ...


class Disk(ReadableDisk, Protocol):
    """A readable and writable directory."""

    def append(self, name: str) -> AppendFile:
        """Open a file for appending, or create it; a new file needs :meth:`sync_directory`."""
        ...

    def truncate(self, name: str, size: int) -> None:
        """Truncate a file, durably."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing ``new``. The change is durable after :meth:`sync_directory`."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file; durable after :meth:`sync_directory`."""
        ...

    def sync_directory(self) -> None:
        """Make creations, renames and removals durable. This needs no further open file."""
        ...


class PeerTransport(Protocol):
    """The transport for messages to other nodes, with at most one current connection to each."""

    def send(self, peer: str, message: Message) -> None:
        """Send to the member with this id, or drop it silently when there is no connection."""
        ...

    def flush(self) -> None:
        """Write the queued messages to the sockets."""
        ...

    def reset(self, peer: str) -> None:
        """Break the connection to a member at once, and discard what has not been delivered."""
        ...


class BlockingWorkRunner(Protocol):
    """Runs blocking work off the event loop; the simulation runs it in a later iteration."""

    def __call__(
        self, work: Callable[[], None], done: Callable[[BaseException | None], None]
    ) -> None:
        """Run ``work``; then call ``done`` on the loop with the exception raised, or None."""
        ...


Chunks = Iterable[bytes]
