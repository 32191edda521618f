"""Connections beyond the bound: each gets a refusal and is closed."""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from typing_extensions import override

from gorilla.service.errors import OverloadedError

if TYPE_CHECKING:
    from gorilla.api.http.connection import HttpServer

_PROBE: Final = b"GET /_health "


class Excess(asyncio.Protocol):
    """A connection beyond the bound of a node: its first request is refused, and it is closed.

    Further data is read and dropped for a moment: closing with unread bytes would reset the
    connection, and the client might lose its answer.
    """

    def __init__(self, server: "HttpServer") -> None:
        """Take the server, which has no room for it."""
        self._server = server
        self._transport: asyncio.Transport | None = None
        self._is_told = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the first request, unless too many such connections wait."""
        # Cast, not checked: the transports of uvloop are no subclass of asyncio's.
        self._transport = cast("asyncio.Transport", transport)
        if not self._server.admit_refused(self):
            self._transport.abort()

    @override
    def data_received(self, data: bytes) -> None:
        """Refuse the first request."""
        if self._is_told or self._transport is None or self._transport.is_closing():
            return
        self._is_told = True
        self._transport.write(self._answer_to(data))
        if self._transport.can_write_eof():
            self._transport.write_eof()
        else:
            self._transport.close()  # TLS ends only as a whole; it drops what still arrives

    def _answer_to(self, data: bytes) -> bytes:
        if data.startswith(_PROBE):
            # The health is still answered: a node must not be restarted because it has many
            # clients.
            return self._server.health()
        error = OverloadedError("this node has reached its limit of connections")
        return self._server.refusal(error)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Remove the connection from the server's list."""
        self._transport = None
        self._server.forget_refused(self)

    def cut(self) -> None:
        """Cut the connection."""
        if self._transport is not None:
            self._transport.abort()
