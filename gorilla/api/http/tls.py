"""The entrance of a node with TLS, where HTTP and HTTPS share one port.

The first byte of a connection tells them apart. It is only looked at: whoever speaks HTTP goes the
way that all connections go without TLS. A handshake costs as much as ten requests or more, most of
it when it begins. So only a few begin in each turn of the event loop. Otherwise a crowd of clients
that connect again would make a turn so long that the other nodes miss this one.
"""

import asyncio
import logging
import re
import socket
import ssl
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import msgspec
from typing_extensions import override

from gorilla.api.http.excess import Excess
from gorilla.api.http.listener import is_gone
from gorilla.api.requests import BrokenBodyError
from gorilla.service.background import Recurring
from gorilla.tls.files import CertificateFiles
from gorilla.wire.problems import ProblemCode

if TYPE_CHECKING:
    from gorilla.api.http.connection import HttpServer

log = logging.getLogger(__name__)

HANDSHAKE_S_MAX: Final = 10.0
FAREWELL_S_MAX: Final = 2.0
"""Time that a client has to confirm the end of its connection."""

UNREAD_BYTES_MAX: Final = 64 * 1024
"""Data that may wait for a client that doesn't read, before its answer is sent more slowly."""

BEGUN_MAX: Final = 4
"""Handshakes that begin in one turn of the event loop."""

TELL_EVERY_S: Final = 60.0
"""Interval between two log lines about failed handshakes."""

_TLS: Final = b"\x16"
"""The first byte of a handshake. No HTTP request begins with it."""

_HOST: Final = re.compile(rb"\r\nhost:[ \t]*([\w.:\[\]-]{1,255})[ \t]*\r\n", re.IGNORECASE)

Admit = Callable[[socket.socket], object]


class TlsCounts(msgspec.Struct):
    """What happened since the start."""

    plain: int = 0
    """Connections without TLS."""
    failed: int = 0
    """Handshakes that failed."""


class Tls(msgspec.Struct, frozen=True):
    """TLS of a server."""

    files: CertificateFiles
    is_required: bool = False
    """Whether clients without TLS are refused."""
    counts: TlsCounts = msgspec.field(default_factory=TlsCounts)


class Entrance:
    """The connections that have not shown yet what they speak, and those with a handshake."""

    def __init__(self, server: "HttpServer", tls: Tls) -> None:
        """Let clients in to ``server``."""
        self._server = server
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._here: set[socket.socket] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._queue: deque[asyncio.Future[None]] = deque()
        self._beginning = Recurring(
            self._loop, "TLS handshakes", self._let_begin, 0, lambda: self._queue
        )
        self._told_count = 0
        self._told_s = float("-inf")

    def __len__(self) -> int:
        """Return the number of connections here."""
        return len(self._here)

    def take(self, connected: socket.socket, admit: Admit) -> None:
        """Take a new connection; ``admit`` takes those that speak HTTP."""
        if self._server.is_packed():
            connected.close()
            return
        self._here.add(connected)
        receiving = self._loop.create_task(self._receive(connected, admit))
        self._tasks.add(receiving)
        receiving.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        """End the connections that are still here."""
        for receiving in self._tasks:
            receiving.cancel()

    async def _receive(self, connected: socket.socket, admit: Admit) -> None:
        """Lead a connection to where its first byte belongs; without any, end it."""
        leave = partial(self._here.discard, connected)
        is_led = False
        try:
            first = _first_byte(connected)
            if first is None:
                await self._hear(connected)
                first = _first_byte(connected)
            if first == _TLS:
                is_led = await self._greet(connected, leave)
            elif first:
                self._tls.counts.plain += 1
                if self._tls.is_required:
                    refuse = partial(_Unsecured, self._server)
                    await self._loop.connect_accepted_socket(refuse, connected)
                else:
                    leave()  # it counts elsewhere from now on
                    admit(connected)
                is_led = True
        except OSError as error:
            log.debug("a new connection is lost: %s", error)
        finally:
            leave()
            if not is_led:
                connected.close()

    async def _hear(self, connected: socket.socket) -> None:
        """Wait for the first byte, for as long as for the headers of a request."""
        heard = self._loop.create_future()
        self._loop.add_reader(connected, _finish, heard)
        try:
            await asyncio.wait((heard,), timeout=self._server.limits.head_s_max)
        finally:
            self._loop.remove_reader(connected)

    async def _greet(self, connected: socket.socket, leave: Callable[[], None]) -> bool:
        """Do a handshake, and have the connection served; return whether that was done."""
        address = _address_of(connected)
        await self._turn()
        try:
            if is_gone(connected.fileno()):
                return False
            await self._loop.connect_accepted_socket(
                partial(_Arrival, self._server, leave),
                connected,
                ssl=self._tls.files.server,
                ssl_handshake_timeout=HANDSHAKE_S_MAX,
                ssl_shutdown_timeout=FAREWELL_S_MAX,
            )
        except OSError as error:
            self._note_failure(address, error)
            return False
        return True

    async def _turn(self) -> None:
        """Wait for a turn of the event loop in which another handshake may begin."""
        turn = self._loop.create_future()
        self._queue.append(turn)
        self._beginning.start()
        await turn

    def _let_begin(self) -> None:
        for _ in range(min(BEGUN_MAX, len(self._queue))):
            _finish(self._queue.popleft())

    def _note_failure(self, address: str, error: OSError) -> None:
        """Count a failed handshake, and log one a minute: a client may try again for ever."""
        counts = self._tls.counts
        counts.failed += 1
        now_s = self._loop.time()
        if now_s - self._told_s < TELL_EVERY_S:
            return
        more = counts.failed - self._told_count - 1
        self._told_s, self._told_count = now_s, counts.failed
        others = f" (and {more} others since the last line)" if more else ""
        log.warning("a TLS handshake with %s failed%s: %s", address, others, _reason_of(error))


class _Arrival(asyncio.Protocol):
    """The protocol of a connection until its handshake is done, and it gets one of the server."""

    def __init__(self, server: "HttpServer", leave: Callable[[], None]) -> None:
        self._server = server
        self._leave = leave

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._leave()  # it counts as a connection of the server from now on
        # The default for TLS is eight times as much.
        cast("asyncio.Transport", transport).set_write_buffer_limits(high=UNREAD_BYTES_MAX)
        protocol = self._server()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)


class _Unsecured(Excess):
    """A connection without TLS where it is required: its first request is refused."""

    @override
    def _answer_to(self, data: bytes) -> bytes:
        host = _HOST.search(data)
        address = "" if host is None else host[1].decode("ascii")
        detail = f"This port needs TLS: use https://{address}"
        return self._server.refusal(BrokenBodyError(ProblemCode.INVALID_REQUEST, detail))


def _first_byte(connected: socket.socket) -> bytes | None:
    """Return the first byte that has arrived, without taking it; None if there is none yet."""
    try:
        return connected.recv(1, socket.MSG_PEEK)
    except (BlockingIOError, InterruptedError):
        return None
    except OSError:
        return b""


def _finish(waiting: "asyncio.Future[None]") -> None:
    if not waiting.done():
        waiting.set_result(None)


def _address_of(connected: socket.socket) -> str:
    try:
        return str(connected.getpeername()[0])
    except OSError:
        return "a client that has gone"


def _reason_of(error: OSError) -> str:
    if isinstance(error, ssl.SSLError) and error.reason:
        why = getattr(error, "verify_message", "")
        return error.reason.lower().replace("_", " ") + (f": {why}" if why else "")
    return str(error) or type(error).__name__
