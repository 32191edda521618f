"""The limits for HTTP clients; sizes of fields are in ``gorilla.wire.fields``."""

from typing import Final

import msgspec

LINE_BYTES_MAX: Final = 8 * 1024
"""Longest request line."""

HEADER_BYTES_MAX: Final = 16 * 1024
"""Maximum total size of a request's headers. A single header may use all of it: browsers send every
cookie of a host, and a login proxy in front of the nodes adds up to 12 kB."""

HEADERS_MAX: Final = 100

FAST_PATH_REQUEST_BYTES_MAX: Final = 4_096
"""Size limit for the fast paths: a request head parsed without aiohttp, or a whole request shed
without parsing."""

SEND_BUFFER_BYTES_MAX: Final = 64 * 1024
"""Amount of unsent data above which a client counts as a slow reader."""

REFUSED_CONNECTIONS_MAX: Final = 1_024
"""Maximum number of excess connections that are sent a response; further ones are just
closed. It equals the number of connections that can be accepted in one event loop iteration."""


class HttpLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of a node's HTTP server; times are in seconds."""

    connections_max: int = 10_000
    """Maximum number of simultaneous connections; further ones get a 503."""
    waits_max: int = 10_000
    """Number of waits and event streams from which new ones get a 503."""
    priority_waits_max: int = 10_000
    """The same for waits that have priority, such as those that resume from another node."""
    descriptors_max: int = 2**31
    """The sockets of clients get only file descriptors below this number."""
    head_s_max: float = 10.0
    """Timeout for receiving a request's headers, counted from connecting or from their first
    byte."""
    body_s_max: float = 10.0
    """Timeout for a request's body, counted from the end of the headers."""
    reader_s_max: float = 10.0
    """Timeout for a client to read a response."""
    keep_alive_s: float = 75.0
    """Idle timeout of a connection between two requests."""
    linger_s: float = 2.0
    """How long the rest of a rejected body is read and discarded, so that the client still receives
    the response."""
    sweep_s: float = 1.0
    """Interval between two checks of all connections."""
    watchers_max: int = 2_000
    """Maximum number of simultaneous event streams; further ones get a 503."""
    heartbeat_s: float = 10.0
    """Time without an event after which a stream sends a heartbeat."""
    unserved_s_max: float = 3.0
    """How long a node keeps its event streams open while it is not ready. This is longer than a
    failover takes."""
