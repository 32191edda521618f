"""HTTP/1.1 over simulated sockets, with persistent connections."""

import asyncio
import re
from collections import defaultdict

from typing_extensions import override

from gorilla.client.core.ports import HttpResponse
from gorilla.client.transports import http1
from tests.support.virtual.nodes import HTTP_PORT

_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class HttpConnection(asyncio.Protocol):
    """A connection to a node, for one request at a time."""

    def __init__(self) -> None:
        self._transport: asyncio.WriteTransport | None = None
        self._received = b""
        self._response: asyncio.Future[bytes] | None = None

    @property
    def is_open(self) -> bool:
        """Whether a request can be sent."""
        return self._transport is not None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.WriteTransport)
        self._transport = transport

    @override
    def data_received(self, data: bytes) -> None:
        self._received += data
        head, separator, body = self._received.partition(b"\r\n\r\n")
        length = _CONTENT_LENGTH.search(head)
        is_complete = separator and len(body) >= (int(length[1]) if length else 0)
        if is_complete and self._response is not None and not self._response.done():
            self._response.set_result(self._received)
            self._received = b""

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._response is not None and not self._response.done():
            self._response.set_exception(ConnectionResetError("the node closed the connection"))

    def close(self) -> None:
        """Close the connection, if it is open."""
        if self._transport is not None:
            self._transport.close()
            self._transport = None

    async def exchange(self, request: bytes) -> HttpResponse:
        """Send a request and return the response; a cancelled call closes the connection.

        Raises:
            ConnectionError: The connection broke, so the outcome is unknown.

        """
        if self._transport is None:
            raise ConnectionResetError("the node closed the connection")
        self._response = asyncio.get_running_loop().create_future()
        self._transport.write(request)
        try:
            response = http1.Response(bytes, await self._response)
        except asyncio.CancelledError:
            self.close()
            raise
        body = response.read()
        if not response.leaves_connection_usable:
            self.close()
        return HttpResponse(response.status, response.headers, body)


class ConnectionPool:
    """The idle connections of a client or a balancer, by node."""

    def __init__(self) -> None:
        self._idle: defaultdict[str, list[HttpConnection]] = defaultdict(list)

    async def connect(self, node: str) -> HttpConnection:
        """Return an idle connection to a node, or a new connection.

        Raises:
            ConnectionError: The node is not listening.

        """
        idle = self._idle[node]
        while idle:
            if (connection := idle.pop()).is_open:
                return connection
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(HttpConnection, node, HTTP_PORT))[1]

    async def exchange(self, node: str, connection: HttpConnection, request: bytes) -> HttpResponse:
        """Send a request on a connection of :meth:`connect`, and retain the connection."""
        response = await connection.exchange(request)
        self._idle[node].append(connection)
        return response
