"""The listener, which accepts sockets and hands them to the connections that serve them.

It accepts all pending sockets in every iteration of the event loop. uvloop accepts only one per
iteration. When iterations are long, clients then time out in the backlog while the node is idle,
and the node would later serve a queue of clients that have disconnected.

An overloaded node *parks* new sockets: their acquires are refused on the raw socket, which costs
next to nothing. The socket stays open, as reconnecting costs most of all. A socket that brings any
other request, or an acquire when there is capacity, is opened with its request unread. Health
checks are also served here: a monitor that restarts unresponsive nodes must not wait behind a burst
of clients.
"""

import asyncio
import contextlib
import errno
import logging
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

from gorilla.api.http.connection import ConnectionRegistry
from gorilla.api.http.limits import FAST_PATH_REQUEST_BYTES_MAX
from gorilla.api.http.shedding import has_hung_up
from gorilla.api.http.tls import ServerTlsConfig, TlsAcceptor
from gorilla.service.background import RecurringTimer

log = logging.getLogger("gorilla.api.listener")

BACKLOG: Final = 4_096
"""Length of the kernel's accept queue; the system may allow less. When it is full, further clients
can't connect for a second or more, even if the node has time for them."""

ACCEPTS_PER_ITERATION_MAX: Final = 1_024
"""Maximum number of connections accepted in one iteration of the event loop."""

CONNECTIONS_OPENED_PER_ITERATION_MAX: Final = 128
"""Maximum number of connections opened in one iteration; more would block the loop too long."""

OPEN_OLDEST_SOCKET_EVERY_NTH: Final = 4
"""Every Nth pending connection to be opened is the oldest one, so that none starves; otherwise the
newest is opened first."""

DISCONNECT_CHECK_ABOVE_PENDING_SOCKETS: Final = 8
"""Number of pending connections above which each is checked for a client disconnect before it is
opened."""

ACCEPT_PAUSE_S: Final = 0.01
"""Pause in accepting when the process lacks the resources for another connection. It is short,
because a holder may be waiting in the backlog behind thousands of clients that will be refused."""

PAUSE_LOG_INTERVAL_S: Final = 60.0
"""Interval between two log lines about such pauses."""

PARKED_SOCKET_IDLE_S_MAX: Final = 5.0
"""Idle time after which a parked socket (accepted under overload, but not yet served) is turned
into an ordinary connection."""


class SocketListener:
    """Listens on all addresses of a host."""

    def __init__(
        self, connections: ConnectionRegistry, bound: asyncio.Server, tls: ServerTlsConfig | None
    ) -> None:
        """Accept connections on the sockets of a server that does not accept them itself.

        Raises:
            OSError: The address is in use.

        """
        self._connections = connections
        self._shedding = connections.shedding
        self._bound = bound
        self._loop = asyncio.get_running_loop()
        self._tls = (
            None if tls is None else TlsAcceptor(connections, tls, self._open_or_defer_connection)
        )
        self._pause_logged_s = float("-inf")
        self._accepted: deque[socket.socket] = deque()
        self._parked: set[_ParkedSocket] = set()
        self._opening: set[asyncio.Task[None]] = set()
        self._dispatching = RecurringTimer(
            self._loop,
            "opening connections",
            self._open_accepted_sockets,
            0,
            lambda: self._accepted,
        )
        self._sweeping = RecurringTimer(
            self._loop,
            "sweep of new connections",
            self._open_idle_sockets,
            connections.limits.sweep_s,
            lambda: self._parked,
        )
        # The sockets are duplicated, because the event loop manages the server's own.
        self._sockets = [socket.socket(fileno=os.dup(one.fileno())) for one in bound.sockets]
        self.port: int = self._sockets[0].getsockname()[1]
        for server_socket in self._sockets:
            server_socket.setblocking(False)  # noqa: FBT003  the library's own signature
            server_socket.listen(BACKLOG)
            self._loop.add_reader(server_socket, self._accept_pending_sockets, server_socket)

    def stop_accepting(self) -> None:
        """Stop accepting connections; existing ones stay open."""
        for server_socket in self._sockets:
            self._loop.remove_reader(server_socket)
            server_socket.close()
        self._sockets.clear()
        self._bound.close()

    def close(self) -> None:
        """Close the accepted sockets that have not become connections yet."""
        self._sweeping.stop()
        for parked in list(self._parked):
            self._close_parked_socket(parked)
        if self._tls is not None:
            self._tls.close()
        while self._accepted:
            self._accepted.pop().close()

    def _accept_pending_sockets(self, server_socket: socket.socket) -> None:
        """Move the kernel's backlog into our own queue, so that the newest can be served first."""
        for _ in range(ACCEPTS_PER_ITERATION_MAX):
            try:
                self._require_unreserved_descriptor(server_socket)
                client_socket, _address = server_socket.accept()
            except (BlockingIOError, InterruptedError, ConnectionError):
                break
            except OSError as error:
                self._pause_accepting(server_socket, error)
                break
            client_socket.setblocking(False)  # noqa: FBT003  the library's own signature
            self._accepted.append(client_socket)
        self._dispatching.start_now()

    def _require_unreserved_descriptor(self, server_socket: socket.socket) -> None:
        """Raise ``OSError`` if the next socket would take a file that the node needs itself.

        The kernel hands out the lowest free descriptor. So this one rule keeps the highest ones
        free, in whatever state the clients' sockets are.
        """
        lowest_free = os.dup(server_socket.fileno())
        os.close(lowest_free)
        if lowest_free >= self._connections.limits.descriptors_max:
            raise OSError(errno.EMFILE, "the remaining open files are reserved for the node")

    def _pause_accepting(self, server_socket: socket.socket, error: OSError) -> None:
        """Stop accepting for a moment: trying again at once would keep the node busy."""
        if self._loop.time() - self._pause_logged_s >= PAUSE_LOG_INTERVAL_S:
            self._pause_logged_s = self._loop.time()
            log.warning("can't accept more connections at the moment: %s", error.strerror or error)
        self._loop.remove_reader(server_socket)
        self._loop.call_later(ACCEPT_PAUSE_S, self._resume_accepting, server_socket)

    def _resume_accepting(self, server_socket: socket.socket) -> None:
        if server_socket in self._sockets:
            self._loop.add_reader(server_socket, self._accept_pending_sockets, server_socket)

    def _open_accepted_sockets(self) -> None:
        """Open the newest connections first, as their clients are furthest from timing out.

        Some of the oldest are opened in between, so that none starves.
        """
        accepted, taken, opened, gone = self._accepted, 0, 0, 0
        is_burst = len(accepted) > DISCONNECT_CHECK_ABOVE_PENDING_SOCKETS
        while accepted and opened < CONNECTIONS_OPENED_PER_ITERATION_MAX:
            taken += 1
            client_socket = (
                accepted.pop() if taken % OPEN_OLDEST_SOCKET_EVERY_NTH else accepted.popleft()
            )
            if is_burst and has_hung_up(client_socket.fileno()):
                client_socket.close()
                gone += 1
            elif self._tls is not None:
                self._tls.accept_socket(client_socket)
                opened += 1
            else:
                opened += self._open_or_defer_connection(client_socket)
        if gone:
            self._shedding.admission.record_disconnects_before_read(self._loop.time(), gone)

    def _open_or_defer_connection(self, client_socket: socket.socket) -> bool:
        """Open a non-TLS socket and return True; under overload, defer opening (park it)."""
        connections = self._connections
        # A parked socket is never closed to make room.
        if connections.is_crowded or not self._shedding.admission.is_limiting:
            self._open_connection(client_socket)
            return True
        parked = _ParkedSocket(client_socket, self._loop.time(), self._close_parked_socket)
        self._parked.add(parked)
        connections.unopened.add(client_socket)
        self._sweeping.start()
        self._loop.add_reader(client_socket, self._handle_parked_request, parked)
        self._handle_parked_request(parked)  # the request has usually arrived by now
        return False

    def _open_connection(self, client_socket: socket.socket, *, is_reserved: bool = False) -> None:
        protocol = self._connections.new_protocol(is_reserved=is_reserved)
        opening = self._loop.create_task(self._attach_protocol(client_socket, protocol))
        self._opening.add(opening)
        opening.add_done_callback(self._opening.discard)

    async def _attach_protocol(
        self, client_socket: socket.socket, protocol: asyncio.Protocol
    ) -> None:
        try:
            await self._loop.connect_accepted_socket(lambda: protocol, client_socket)
        except OSError as error:
            protocol.connection_lost(error)
            client_socket.close()

    # Parked sockets.

    def _handle_parked_request(self, parked_socket: "_ParkedSocket") -> None:
        """Reply directly on a socket parked under overload, or open a connection to serve it."""
        shedding = self._shedding
        try:
            data = parked_socket.socket.recv(FAST_PATH_REQUEST_BYTES_MAX + 1, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            data = b""
        if not data:
            if parked_socket.delayed is not None:
                shedding.admission.record_hang_up(self._loop.time())
            self._close_parked_socket(parked_socket)
        elif parked_socket.delayed is not None:
            # The client pipelined another request, and responses must stay in order.
            parked_socket.write(parked_socket.delayed)
            self._open_parked_socket(parked_socket)
        elif shedding.is_health_probe(data):
            parked_socket.discard_peeked_request(data)
            parked_socket.write(shedding.encode_health_response())
        elif shedding.reserve_capacity():
            self._open_parked_socket(parked_socket, is_reserved=True)
        elif (refusal := shedding.encode_overload_response(data)) is not None:
            parked_socket.discard_peeked_request(data)
            shedding.send_or_delay_refusal(parked_socket, refusal)
        else:
            self._open_parked_socket(parked_socket)

    def _open_idle_sockets(self) -> None:
        idle_since_s = self._loop.time() - PARKED_SOCKET_IDLE_S_MAX
        for parked in list(self._parked):
            if parked.delayed is None and max(parked.since_s, parked.refused_s) < idle_since_s:
                self._open_parked_socket(parked)

    def _open_parked_socket(
        self, parked_socket: "_ParkedSocket", *, is_reserved: bool = False
    ) -> None:
        if self._untrack_parked_socket(parked_socket):
            self._open_connection(parked_socket.socket, is_reserved=is_reserved)

    def _close_parked_socket(self, parked_socket: "_ParkedSocket") -> None:
        if self._untrack_parked_socket(parked_socket):
            parked_socket.socket.close()

    def _untrack_parked_socket(self, parked_socket: "_ParkedSocket") -> bool:
        """Stop tracking a parked socket; return False if it was no longer parked."""
        if parked_socket not in self._parked:
            return False
        parked_socket.delayed = None
        self._parked.remove(parked_socket)
        self._connections.unopened.remove(parked_socket.socket)
        self._loop.remove_reader(parked_socket.socket)
        return True


class _ParkedSocket:
    __slots__ = ("_close", "delayed", "refused_s", "since_s", "socket")

    def __init__(
        self, client_socket: socket.socket, now_s: float, close: Callable[["_ParkedSocket"], None]
    ) -> None:
        self.socket = client_socket
        self.since_s = now_s
        self.refused_s = float("-inf")
        self.delayed: bytes | None = None
        self._close = close

    def discard_peeked_request(self, request: bytes) -> None:
        """Read and discard a request that has so far only been peeked at."""
        with contextlib.suppress(OSError):
            # If the client disconnects at this moment, sending the response fails and shows it.
            self.socket.recv(len(request))

    def write(self, data: bytes) -> None:
        """Send a response; close the socket if its send buffer is full of unread responses."""
        try:
            is_sent = self.socket.send(data) == len(data)
        except OSError:
            is_sent = False
        if not is_sent:
            self._close(self)
