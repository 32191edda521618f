"""TLS for clients: HTTP and HTTPS share one port.

The first byte of a connection distinguishes them. It is only peeked at, so plain HTTP takes the
same path as on a node without TLS. A handshake costs as much as ten requests or more, mostly at its
start. So only a few start in each iteration of the event loop. Otherwise a burst of reconnecting
clients would block the loop for so long that the other nodes consider this one down.
"""

import asyncio
import logging
import re
import socket
import ssl
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, cast

import msgspec
from typing_extensions import override

from gorilla.api.http.connection import ConnectionRegistry, RefusedConnection
from gorilla.api.http.limits import REFUSED_CONNECTIONS_MAX, SEND_BUFFER_BYTES_MAX
from gorilla.api.http.responses import BrokenRequestError
from gorilla.api.http.shedding import has_hung_up
from gorilla.service.background import RecurringTimer
from gorilla.tls.files import TLS_FIRST_BYTE, CertificateFiles, is_client_still_trusted

log = logging.getLogger("gorilla.api.entrance")

HANDSHAKE_S_MAX: Final = 10.0
SHUTDOWN_S_MAX: Final = 2.0
"""Time that a client has to acknowledge the TLS shutdown."""

HANDSHAKES_PER_ITERATION_MAX: Final = 4
"""Maximum number of handshakes started in one iteration of the event loop."""

FAILURE_LOG_INTERVAL_S: Final = 60.0
"""Interval between two log lines about failed handshakes."""

_HOST_HEADER_REGEX: Final = re.compile(
    rb"\r\nhost:[ \t]*([\w.:\[\]-]{1,255})[ \t]*\r\n", re.IGNORECASE
)


class TlsCounts(msgspec.Struct):
    """Counters of plain connections and failed handshakes since the node started."""

    plain: int = 0
    """Connections without TLS."""
    failed: int = 0
    """Handshakes that failed."""
    file_checks: int = 0
    """Number of times the certificate files were checked for changes."""


class ServerTlsConfig(msgspec.Struct, frozen=True):
    """The TLS configuration of an HTTP server, and its counters."""

    files: CertificateFiles
    is_required: bool = False
    """Whether clients without TLS are refused."""
    counts: TlsCounts = msgspec.field(default_factory=TlsCounts)


class TlsAcceptor:
    """Detects whether new sockets speak TLS or plain HTTP, and paces their handshakes."""

    def __init__(
        self,
        connections: ConnectionRegistry,
        tls: ServerTlsConfig,
        without_tls: Callable[[socket.socket], object],
    ) -> None:
        """Pass the sockets that speak HTTP to ``without_tls``, unless TLS is required."""
        self._connections = connections
        self._tls = tls
        self._without_tls = without_tls
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        self._queue: deque[asyncio.Future[None]] = deque()
        self._pacing = RecurringTimer(
            self._loop, "TLS handshakes", self._start_handshakes, 0, lambda: self._queue
        )
        self._logged_count = 0
        self._logged_s = float("-inf")
        tls.files.on_ca_removed = self._close_distrusted_connections

    def accept_socket(self, client_socket: socket.socket) -> None:
        connections = self._connections
        if connections.count >= connections.limits.connections_max + REFUSED_CONNECTIONS_MAX:
            client_socket.close()
            return
        connections.unopened.add(client_socket)
        task = self._loop.create_task(self._detect_protocol(client_socket))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        """Close the sockets that are still in protocol detection or in their handshake."""
        for task in self._tasks:
            task.cancel()

    def _close_distrusted_connections(self) -> None:
        """Close the connections of clients whose CA was removed, with their waits and streams."""
        for connection in list(self._connections.open):
            transport = connection.transport
            tls = None if transport is None else transport.get_extra_info("ssl_object")
            if tls is not None and not is_client_still_trusted(tls):
                connection.abort()

    async def _detect_protocol(self, client_socket: socket.socket) -> None:
        """Route a socket to TLS or plain HTTP by its first byte; close it if none arrives."""
        is_connected = is_plain = False
        try:
            first = await self._wait_for_first_byte(client_socket)
            if first == TLS_FIRST_BYTE:
                is_connected = await self._do_handshake(client_socket)
            elif first is not None:
                self._tls.counts.plain += 1
                is_plain = not self._tls.is_required
                if not is_plain:
                    refused = RefusedConnection(self._connections, self._tls_required_response)
                    await self._loop.connect_accepted_socket(lambda: refused, client_socket)
                    is_connected = True
        except OSError as error:
            log.debug("a new connection is lost: %s", error)
        finally:
            self._connections.unopened.discard(client_socket)
            if is_plain:
                self._without_tls(client_socket)
            elif not is_connected:
                client_socket.close()

    async def _wait_for_first_byte(self, client_socket: socket.socket) -> int | None:
        """Peek at the first byte, waiting at most as long as the header timeout."""
        first = _peek_first_byte(client_socket)
        if first is None:
            readable = self._loop.create_future()
            self._loop.add_reader(client_socket, _resolve_future_if_pending, readable)
            try:
                await asyncio.wait((readable,), timeout=self._connections.limits.head_s_max)
            finally:
                self._loop.remove_reader(client_socket)
            first = _peek_first_byte(client_socket)
        return first[0] if first else None

    async def _do_handshake(self, client_socket: socket.socket) -> bool:
        """Wait for a free handshake slot, do the handshake and start serving; return success."""
        address = _peer_address(client_socket)
        slot = self._loop.create_future()
        self._queue.append(slot)
        self._pacing.start()
        await slot
        try:
            if has_hung_up(client_socket.fileno()):
                return False
            await self._loop.connect_accepted_socket(
                partial(_HandshakeProtocol, self._connections, client_socket),
                client_socket,
                ssl=self._tls.files.server,
                ssl_handshake_timeout=HANDSHAKE_S_MAX,
                ssl_shutdown_timeout=SHUTDOWN_S_MAX,
            )
        except OSError as error:
            self._log_failure(address, error)
            return False
        return True

    def _start_handshakes(self) -> None:
        for _ in range(min(HANDSHAKES_PER_ITERATION_MAX, len(self._queue))):
            _resolve_future_if_pending(self._queue.popleft())

    def _tls_required_response(self, request: bytes) -> bytes:
        host = _HOST_HEADER_REGEX.search(request)
        address = "" if host is None else host[1].decode("ascii")
        error = BrokenRequestError(f"This port needs TLS: use https://{address}")
        return self._connections.headers.encode_refusal(error)

    def _log_failure(self, address: str, error: OSError) -> None:
        """Count a failed handshake, and log at most one a minute: a client may retry for ever."""
        counts = self._tls.counts
        counts.failed += 1
        now_s = self._loop.time()
        if now_s - self._logged_s < FAILURE_LOG_INTERVAL_S:
            return
        more = counts.failed - self._logged_count - 1
        self._logged_s, self._logged_count = now_s, counts.failed
        others = f" (and {more} others since the last line)" if more else ""
        log.warning(
            "a TLS handshake with %s failed%s: %s", address, others, _describe_failure(error)
        )


class _HandshakeProtocol(asyncio.Protocol):
    """A placeholder protocol that hands over to the server's protocol after the TLS handshake."""

    def __init__(self, connections: ConnectionRegistry, client_socket: socket.socket) -> None:
        self._connections = connections
        self._socket = client_socket

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._connections.unopened.discard(self._socket)
        # The default limit for TLS transports is eight times as high.
        cast("asyncio.Transport", transport).set_write_buffer_limits(high=SEND_BUFFER_BYTES_MAX)
        protocol = self._connections.new_protocol()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)


def _peek_first_byte(client_socket: socket.socket) -> bytes | None:
    """Return the first byte without consuming it; None if none has arrived yet."""
    try:
        return client_socket.recv(1, socket.MSG_PEEK)
    except (BlockingIOError, InterruptedError):
        return None
    except OSError:
        return b""


def _resolve_future_if_pending(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)


def _peer_address(client_socket: socket.socket) -> str:
    try:
        return str(client_socket.getpeername()[0])
    except OSError:
        return "a client that has gone"


def _describe_failure(error: OSError) -> str:
    if isinstance(error, ssl.SSLError) and error.reason:
        why = getattr(error, "verify_message", "")
        return error.reason.lower().replace("_", " ") + (f": {why}" if why else "")
    return str(error) or type(error).__name__
