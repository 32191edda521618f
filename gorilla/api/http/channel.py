"""The byte stream of one connection, with flow control in both directions and no HTTP logic."""

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, Final, cast

from typing_extensions import override

from gorilla.api.http.limits import HttpLimits

if TYPE_CHECKING:
    from collections.abc import Callable

BUFFER_BYTES_MAX: Final = 64 * 1024
"""Size of the receive buffer above which reading from the socket pauses."""

WRITE_CHUNK_BYTES: Final = 32 * 1024
"""Longer bodies are written in chunks of this size."""


class ByteChannel(asyncio.Protocol):
    """A connection that one task at a time reads from and writes to."""

    __slots__ = (
        "_hung_up",
        "_is_reading_paused",
        "_waiter",
        "buffer",
        "is_closed",
        "is_full",
        "limits",
        "loop",
        "on_writable",
        "read_s",
        "transport",
    )

    def __init__(self, limits: HttpLimits) -> None:
        self.limits = limits
        self.loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        """The connection's transport, or None once the connection is lost."""
        self.buffer = bytearray()
        """Received bytes; a reader deletes what it has consumed."""
        self.read_s = 0.0
        """When the last bytes arrived (loop time)."""
        self.is_closed = False
        """Whether this side has closed the connection. TLS may still deliver bytes after that."""
        self.is_full = False
        """Whether the write buffer is above its high-water mark, so that writing should pause."""
        self.on_writable: Callable[[], None] | None = None
        """Called when the write buffer has drained and writing may resume."""
        self._is_reading_paused = False
        self._waiter: asyncio.Future[None] | None = None
        self._hung_up: asyncio.Future[None] | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Cast without a check: uvloop's transports do not subclass asyncio's.
        self.transport = cast("asyncio.Transport", transport)
        connected = transport.get_extra_info("socket")
        if connected is not None:
            with contextlib.suppress(OSError):  # the socket may be closed already
                connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = self.on_writable = None
        if self._hung_up is not None and not self._hung_up.done():
            self._hung_up.set_result(None)
        self.wake_waiting_task()

    @override
    def data_received(self, data: bytes) -> None:
        if self.is_closed:
            return
        self.read_s = self.loop.time()
        self.buffer += data
        if len(self.buffer) > BUFFER_BYTES_MAX:
            self.pause_reading()
        self.wake_waiting_task()

    @override
    def pause_writing(self) -> None:
        self.is_full = True

    @override
    def resume_writing(self) -> None:
        self.is_full = False
        self.wake_waiting_task()
        if self.on_writable is not None:
            self.on_writable()

    def is_disconnected(self) -> bool:
        """Return whether the connection is lost or closing."""
        return self.transport is None or self.transport.is_closing()

    def disconnect_future(self) -> asyncio.Future[None]:
        """Return a future that is done when the connection is lost.

        A half-close by the client counts as a disconnect. While reading is paused, a lost
        connection goes unnoticed.
        """
        if self._hung_up is None:
            self._hung_up = self.loop.create_future()
            if self.is_disconnected():
                self._hung_up.set_result(None)
        return self._hung_up

    async def wait_for_data(self) -> None:
        """Wait until the buffer may have grown, or until :meth:`wake_waiting_task`.

        Raises:
            ConnectionResetError: The connection is lost.

        """
        self._resume_reading()
        await self._wait_until_woken()

    def pause_reading(self) -> None:
        if not self._is_reading_paused and not self.is_disconnected():
            assert self.transport is not None
            self._is_reading_paused = True
            self.transport.pause_reading()

    def resume_reading_if_room(self) -> None:
        """Resume reading if the buffer has room; call it after consuming, to notice disconnects."""
        if len(self.buffer) <= BUFFER_BYTES_MAX:
            self._resume_reading()

    def wake_waiting_task(self) -> None:
        """Wake the task that is waiting to read or write, so that it rechecks its condition."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def write(self, data: bytes | memoryview) -> None:
        """Send data, unless the client has disconnected."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    async def drain(self, remaining_data: bytes = b"") -> None:
        """Write ``remaining_data`` with flow control, and wait until the write buffer has drained.

        Raises:
            ConnectionResetError: The client disconnected, or read too slowly and was disconnected.

        """
        unsent = memoryview(remaining_data)
        try:
            async with asyncio.timeout(self.limits.reader_s_max):
                while unsent or self.is_full:
                    if self.is_full or self.is_disconnected():
                        await self._wait_until_woken()
                    else:
                        self.write(unsent[:WRITE_CHUNK_BYTES])
                        unsent = unsent[WRITE_CHUNK_BYTES:]
        except TimeoutError as error:
            self.abort()
            raise ConnectionResetError("the client does not read its response") from error

    def close(self) -> None:
        """Close the connection after flushing the write buffer."""
        self.is_closed = True
        if self.transport is not None and not self.transport.is_closing():
            self.transport.close()

    def abort(self) -> None:
        """Close the connection immediately, discarding unsent data."""
        self.is_closed = True
        if self.transport is not None:
            self.transport.abort()

    async def _wait_until_woken(self) -> None:
        if self.is_disconnected():
            raise ConnectionResetError("the client is gone")
        self._waiter = self.loop.create_future()
        await self._waiter

    def _resume_reading(self) -> None:
        if self._is_reading_paused and not self.is_disconnected():
            assert self.transport is not None
            self._is_reading_paused = False
            self.transport.resume_reading()
