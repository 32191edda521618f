"""The limits for HTTP clients; sizes of fields are in ``gorilla.wire.fields``."""

from typing import Final

import msgspec

LINE_BYTES_MAX: Final = 8 * 1024
"""Longest request line."""

HEADER_BYTES_MAX: Final = 16 * 1024
"""All headers of a request together. One may take all of it: browsers send every cookie of a host,
and a login in front of the nodes adds up to 12 kB."""

HEADERS_MAX: Final = 100

PLAIN_BYTES_MAX: Final = 4_096
"""Longest head that is read without aiohttp, and longest request that is refused unread."""

UNREAD_BYTES_MAX: Final = 64 * 1024
"""Data that waits here for a client, from which it counts as a slow reader."""

REFUSALS_MAX: Final = 1_024
"""Connections beyond the bound that get a refusal, as many as may come in one turn of the event
loop; further ones are cut without an answer."""


class HttpLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of a node's HTTP server; times are in seconds."""

    connections_max: int = 10_000
    """Connections at once; further ones get a 503."""
    head_s_max: float = 10.0
    """Time limit for a request's headers, from the connection or their first byte on."""
    body_s_max: float = 10.0
    """Time limit for a body to arrive, from the end of the headers on."""
    reader_s_max: float = 10.0
    """Time for which a client may leave an answer unread."""
    keep_alive_s: float = 75.0
    """Time for which a connection may be idle between two requests."""
    linger_s: float = 2.0
    """Time for which the rest of a refused body is read and dropped, so that the answer arrives."""
    sweep_s: float = 1.0
    """Interval between two checks of all connections."""
    watchers_max: int = 2_000
    """Event streams at once; one more gets a 503."""
    heartbeat_s: float = 10.0
    """Time without an event after which a stream sends a heartbeat."""
    unserved_s_max: float = 3.0
    """Time for which a node that is not ready keeps its event streams: longer than a failover
    takes."""
