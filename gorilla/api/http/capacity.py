"""How many connections a node takes, given ``http.max_connections`` and its limit of open files.

The limits are nested, so that each kind of client finds room when the kinds before it are full::

    new waits and streams < waits that must not be refused < all connections < sockets < files
"""

import contextlib
import resource
from typing import Final, NamedTuple

RESERVED_FILES: Final = 128
"""Open files that clients can't take: for the journal, snapshots, peers and the database."""

STEADY_FILES: Final = 64
"""A generous count of the files that a node has open all the time, outside that reserve."""

FILES_MAX: Final = 2**18
"""The highest limit of open files that a node asks for; it suffices for any setting."""

SHORT_REQUEST_CONNECTIONS_MIN: Final = 64
"""The least room that waits and streams leave to other requests, if the files allow it."""

_MACOS_FILES_MAX: Final = 10_240
"""macOS reports no hard limit, but may refuse more than this."""


class Capacity(NamedTuple):
    """The limits of the same names in :class:`~gorilla.api.http.limits.HttpLimits`."""

    waits_max: int
    priority_waits_max: int
    connections_max: int
    descriptors_max: int


def plan_capacity(max_connections: int, files: int) -> Capacity:
    """Add room on top of ``max_connections``, and lower each limit to its share of ``files``."""
    descriptors = max(files - RESERVED_FILES, files // 2)
    sockets = max(descriptors - STEADY_FILES, descriptors // 2)
    # When one of three full nodes dies, each of the others gets half of its waiters.
    priority_waits = max_connections + max_connections // 2
    connections = priority_waits + max(max_connections // 4, SHORT_REQUEST_CONNECTIONS_MIN)
    return Capacity(
        waits_max=min(max_connections, sockets * 27 // 32),
        priority_waits_max=min(priority_waits, sockets * 28 // 32),
        connections_max=min(connections, sockets * 31 // 32),
        descriptors_max=descriptors,
    )


def count_files_needed(max_connections: int) -> int:
    """Return a limit of open files under which :func:`plan_capacity` lowers nothing."""
    return 2 * (max_connections + RESERVED_FILES)


def read_file_limit() -> int:
    """Return how many files this process may open, at most ``FILES_MAX``."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return FILES_MAX if soft == resource.RLIM_INFINITY else min(soft, FILES_MAX)


def raise_file_limit() -> None:
    """Raise this process's soft limit of open files towards the hard limit.

    Shells keep the soft limit at 1,024 for programs that call ``select``. A node does not call it,
    and starts no other programs.
    """
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (_MACOS_FILES_MAX, FILES_MAX):
        allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if allowed > read_file_limit():
            with contextlib.suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
