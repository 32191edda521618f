"""Connections of the blocking transport, and a pool of idle ones for each endpoint."""

import _socket
import contextlib
import os
import socket
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final
from weakref import finalize

from gorilla import keep_old_names
from gorilla.client.core import clock
from gorilla.client.core.ports import CONNECT_TIMEOUT_S
from gorilla.client.transports.common import (
    IDLE_TIMEOUT_S,
    READ_CHUNK_BYTES,
    EndpointUrl,
    socket_options,
)
from gorilla.client.transports.dns import Fallback, Resolver, connect
from gorilla.client.transports.http1 import Response, encode_request, format_host_header

if TYPE_CHECKING:
    from ssl import SSLContext

IDLE_CONNECTIONS_MAX: Final = 256
"""Maximum number of idle connections in each endpoint's pool."""


class Connection:
    """An HTTP connection, used by one thread at a time; any thread may call :meth:`shut_down`."""

    def __init__(self, raw: socket.socket, url: EndpointUrl, tls: "SSLContext | None") -> None:
        self.tls = tls
        self.address = _peer_address(raw)
        self.is_reusable = True
        self._socket = raw
        self._host = format_host_header(url)
        self._pid = os.getpid()
        self._until_s = 0.0
        self._idle_since_s = 0.0
        self._unread = b""
        # Close the socket on garbage collection, since a program may drop a stream without closing
        # it.
        self._dropped = finalize(self, raw.close)
        self._dropped.atexit = False

    def set_deadline(self, until_s: float) -> None:
        """Set the deadline for all further socket operations, on the client's own clock."""
        self._until_s = until_s

    def prepare(
        self, method: str, target: str, body: bytes | None, headers: Mapping[str, str]
    ) -> bytes:
        """Encode a request and set the timeout: the steps that can fail before any byte is sent."""
        self._socket.settimeout(_time_until_deadline_s(self._until_s))
        return encode_request(method, target, self._host, headers, body)

    def send(self, request: bytes) -> None:
        try:
            self._socket.sendall(request)
        except (BrokenPipeError, ConnectionResetError):
            return  # a node may reject a large body and disconnect; still read its response

    def responds_within(self, seconds: float) -> bool:
        """Return whether the response begins, or the connection closes, within ``seconds``."""
        self._socket.settimeout(min(seconds, _time_until_deadline_s(self._until_s)))
        try:
            self._unread = self._socket.recv(READ_CHUNK_BYTES)
        except TimeoutError as error:
            if error.errno is not None:  # the kernel dropped the connection
                raise
            return False
        return True

    def response(self) -> Response:
        """Read the head of the response."""
        received, self._unread = self._unread, b""
        return Response(self._receive, received)

    def _receive(self) -> bytes:
        self._socket.settimeout(_time_until_deadline_s(self._until_s))
        return self._socket.recv(READ_CHUNK_BYTES)

    def mark_idle(self) -> None:
        """Record that the connection is idle from now on."""
        self._idle_since_s = clock.now_s()

    def is_stale(self) -> bool:
        """Return whether the connection was idle too long, or the peer closed it or sent data."""
        if clock.now_s() - self._idle_since_s > IDLE_TIMEOUT_S:
            return True
        try:
            self._socket.settimeout(0)
            self._socket.recv(1)
        except BlockingIOError:
            return False
        except OSError as error:
            return self.tls is None or not _is_ssl_want_read(error)
        return True

    def shut_down(self) -> None:
        """Shut down the socket, which also wakes a blocked reader; does nothing in a forked child.

        After a mere close, the node would not see a disconnect while a child has a copy of the
        socket.
        """
        if os.getpid() != self._pid:
            return
        with contextlib.suppress(OSError):
            if issubclass(type(self._socket), _socket.socket):
                # Bypass the TLS socket's method, which would alter the socket while another thread
                # reads it.
                _socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
            else:  # eventlet and gevent wrap the real socket
                self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._dropped.detach()
        self._socket.close()


class ConnectionPool:
    """The idle connections to one endpoint, last in, first out.

    The pool has no mutex, which an exception from a signal handler could leave locked.
    """

    def __init__(self, url: EndpointUrl, resolver: Resolver) -> None:
        self.url = url
        self._resolver = resolver
        self._idle: deque[Connection] = deque()
        self._is_closed = False
        finalize(self, _close_all, self._idle)  # also when the program ends

    def take(
        self, tls: "SSLContext | None", until_s: float, *, is_for_hold: bool = False
    ) -> Connection:
        """Return an idle connection that uses ``tls``, or else open a new connection.

        With ``is_for_hold``, a new connection may go to the host's last address in a DNS outage.

        Raises:
            OSError: Connecting failed or timed out.

        """
        while (connection := _pop_idle_connection(self._idle)) is not None:
            if connection.tls is tls and not connection.is_stale():
                return connection
            connection.close()
        return self._connect(tls, until_s, Fallback() if is_for_hold else None)

    def put(self, connection: Connection) -> None:
        """Return a connection to the pool, after its response was read completely."""
        connection.mark_idle()
        if not connection.is_reusable or len(self._idle) >= IDLE_CONNECTIONS_MAX:
            connection.close()
            return
        self._idle.append(connection)
        if self._is_closed:
            self.close()

    def demote_address(self, address: object) -> None:
        """Prefer the host's other addresses from now on, because ``address`` does not serve."""
        self._resolver.demote(address)
        self.close_idle()  # they usually lead to the same address

    def close_idle(self) -> None:
        _close_all(self._idle)

    def close(self) -> None:
        """Close the idle connections, and the others when they are put back."""
        self._is_closed = True
        _close_all(self._idle)

    def _connect(
        self, tls: "SSLContext | None", until_s: float, fallback: Fallback | None
    ) -> Connection:
        url = self.url
        timeout_s = min(CONNECT_TIMEOUT_S, _time_until_deadline_s(until_s))
        raw = connect(self._resolver, url.host, url.port, socket_options(), timeout_s, fallback)
        address = _peer_address(raw)
        try:
            if tls is not None:
                raw.settimeout(min(CONNECT_TIMEOUT_S, _time_until_deadline_s(until_s)))
                name = url.host.rstrip(".").partition("%")[0]  # the form that certificates use
                raw = tls.wrap_socket(raw, server_hostname=name, do_handshake_on_connect=False)
                raw.do_handshake()
            connection = Connection(raw, url, tls)
            connection.is_reusable = fallback is None or not fallback.is_used
        except BaseException:
            raw.close()
            self._resolver.demote(address)  # a frozen node accepts connections, but no handshake
            raise
        return connection


def _peer_address(raw: socket.socket) -> object:
    """Return the peer's IP address and port; None if the peer has already disconnected."""
    with contextlib.suppress(OSError):
        return raw.getpeername()[:2]
    return None


def _is_ssl_want_read(error: OSError) -> bool:
    from ssl import SSLWantReadError  # noqa: PLC0415  only with TLS

    return isinstance(error, SSLWantReadError)


def _pop_idle_connection(idle: deque[Connection]) -> Connection | None:
    try:
        return idle.pop()
    except IndexError:
        return None


def _close_all(idle: deque[Connection]) -> None:
    while (connection := _pop_idle_connection(idle)) is not None:
        connection.close()


def _time_until_deadline_s(until_s: float) -> float:
    left_s = until_s - clock.now_s()
    if left_s <= 0:
        raise TimeoutError("the attempt took too long")
    return left_s


keep_old_names(__name__)
