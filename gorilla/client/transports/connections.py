"""Connections of the blocking transport, and a pool of idle ones for each endpoint.

``http.client`` writes the requests and parses the answers. Connecting, deadlines and reuse are done
here: it has a timeout for each read, but none for an answer that drips.
"""

import contextlib
import io
import os
import socket
import ssl
from collections import deque
from collections.abc import Mapping
from http import HTTPStatus
from http.client import HTTPS_PORT, HTTPConnection, HTTPResponse
from typing import Final
from weakref import finalize

from typing_extensions import Buffer, override

from gorilla import keep_old_names
from gorilla.client.core import clock
from gorilla.client.core.ports import CONNECT_S_MAX
from gorilla.client.transports.common import KEPT_S, EndpointUrl, socket_options
from gorilla.client.transports.dns import Resolver, connect

CONNECTIONS_KEPT: Final = 256
"""Idle connections that are kept for each endpoint."""

_EARLY_BYTES: Final = 4 * 1024


class _DeadlineSocket:
    """The socket as ``http.client`` sees it: all steps together end at ``until_s``."""

    def __init__(self, raw: socket.socket) -> None:
        self.raw = raw
        self.until_s = 0.0
        self.unsent = b""
        self.unread = b""
        self.is_reusable = True

    def arm(self, at_most_s: float = float("inf")) -> socket.socket:
        """Return the real socket, with the time that is left as its timeout."""
        self.raw.settimeout(min(at_most_s, _left_s(self.until_s)))
        return self.raw

    def sendall(self, data: bytes) -> None:
        # Head and body come apart; in one packet they wake the node only once.
        self.unsent += data

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Reader(self))

    def close(self) -> None:
        # Called as soon as an answer says that it is the last one: its body is yet to be read.
        self.is_reusable = False


class _Reader(io.RawIOBase):
    def __init__(self, source: _DeadlineSocket) -> None:
        self._source = source

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Buffer, /) -> int:
        source = self._source
        if not source.unread:
            return source.arm().recv_into(buffer)
        view = memoryview(buffer)
        piece, source.unread = source.unread[: len(view)], source.unread[len(view) :]
        view[: len(piece)] = piece
        return len(piece)


class _Response(HTTPResponse):
    """Skips all interim answers, as a proxy may send them; ``http.client`` skips only 100."""

    @override
    def begin(self) -> None:
        super().begin()
        while self.status < HTTPStatus.OK:
            self.headers = None  # type: ignore[assignment]  # as before it began
            super().begin()


class Connection:
    """One connection. One thread at a time uses it; any may :meth:`shut_down` it."""

    def __init__(self, raw: socket.socket, url: EndpointUrl, tls: ssl.SSLContext | None) -> None:
        self.tls = tls
        self._socket = _DeadlineSocket(raw)
        self._pid = os.getpid()
        self._idle_since_s = 0.0
        self._http = HTTPConnection(url.host.rstrip("."), url.port)
        self._http.sock = self._socket
        self._http.response_class = _Response
        self._http.auto_open = False
        self._http.set_debuglevel(0)  # whatever the program sets for all: paths have tokens
        if tls is not None:
            self._http.default_port = HTTPS_PORT
        # A program may drop a stream without closing it.
        self._dropped = finalize(self, raw.close)
        self._dropped.atexit = False

    def set_deadline(self, until_s: float) -> None:
        """Set when all further steps must be over, on the client's own clock."""
        self._socket.until_s = until_s

    def prepare(
        self, method: str, target: str, body: bytes | None, headers: Mapping[str, str]
    ) -> None:
        """Do all for a request that can fail without a byte being sent."""
        self._http.request(method, target, body, headers)
        self._socket.arm()

    def send(self) -> None:
        """Send the request that was prepared."""
        data, self._socket.unsent = self._socket.unsent, b""
        # A node may refuse a large body, and hang up, before all is sent: its answer is still read.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            self._socket.raw.sendall(data)

    def is_answered_within(self, seconds: float) -> bool:
        """Wait for the answer to begin, or the connection to end; return whether it did."""
        try:
            self._socket.unread = self._socket.arm(seconds).recv(_EARLY_BYTES)
        except TimeoutError as error:
            if error.errno is not None:  # the kernel gave the connection up
                raise
            return False
        return True

    def response(self) -> HTTPResponse:
        """Read the head of the answer."""
        return self._http.getresponse()

    def rest(self) -> bool:
        """Begin to be idle, after an answer was read to its end; return whether it may be kept."""
        self._idle_since_s = clock.now_s()
        return self._socket.is_reusable and not self._socket.unread

    def is_stale(self) -> bool:
        """Return whether it has been idle too long, or the other side has closed or written."""
        if clock.now_s() - self._idle_since_s > KEPT_S:
            return True
        raw = self._socket.raw
        try:
            raw.settimeout(0)
            raw.recv(1)
        except OSError as error:
            return not isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return True

    def shut_down(self) -> None:
        """End it for the node, and for the thread that waits for it; not in a child process.

        Closing it is not enough for the node while a child has a copy of the socket.
        """
        if os.getpid() != self._pid:
            return
        with contextlib.suppress(OSError):
            # Not the method of the TLS socket, which would change the socket under its reader.
            socket.socket.shutdown(self._socket.raw, socket.SHUT_RDWR)

    def close(self) -> None:
        self._dropped.detach()
        self._socket.raw.close()


class Pool:
    """The idle connections to one endpoint, last in, first out.

    It has no lock, which an exception out of a signal handler could leave locked.
    """

    def __init__(self, url: EndpointUrl, resolver: Resolver) -> None:
        self.url = url
        self._resolver = resolver
        self._idle: deque[Connection] = deque()
        self._is_closed = False
        finalize(self, _close_all, self._idle)  # also when the program ends

    def take(self, tls: ssl.SSLContext | None, until_s: float) -> Connection:
        """Return an idle connection that was made with ``tls``, or else a new one.

        Raises:
            OSError: There is none, or none in time.

        """
        while (connection := _pop(self._idle)) is not None:
            if connection.tls is tls and not connection.is_stale():
                return connection
            connection.close()
        return self._connect(tls, until_s)

    def put(self, connection: Connection) -> None:
        """Take back a connection whose answer was read to its end."""
        if not connection.rest() or len(self._idle) >= CONNECTIONS_KEPT:
            connection.close()
            return
        self._idle.append(connection)
        if self._is_closed:
            self.close()

    def close(self) -> None:
        """Close the idle connections, and the others when they are put back."""
        self._is_closed = True
        _close_all(self._idle)

    def _connect(self, tls: ssl.SSLContext | None, until_s: float) -> Connection:
        url = self.url
        timeout_s = min(CONNECT_S_MAX, _left_s(until_s))
        raw = connect(self._resolver, url.host, url.port, socket_options(), timeout_s)
        try:
            if tls is not None:
                raw.settimeout(min(CONNECT_S_MAX, _left_s(until_s)))
                name = url.host.rstrip(".").partition("%")[0]  # as certificates have it
                raw = tls.wrap_socket(raw, server_hostname=name, do_handshake_on_connect=False)
                raw.do_handshake()
            return Connection(raw, url, tls)
        except BaseException:
            raw.close()
            raise


def _pop(idle: deque[Connection]) -> Connection | None:
    try:
        return idle.pop()
    except IndexError:
        return None


def _close_all(idle: deque[Connection]) -> None:
    while (connection := _pop(idle)) is not None:
        connection.close()


def _left_s(until_s: float) -> float:
    left_s = until_s - clock.now_s()
    if left_s <= 0:
        raise TimeoutError("the attempt took too long")
    return left_s


keep_old_names(__name__)
