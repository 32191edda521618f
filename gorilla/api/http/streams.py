"""Streaming responses: data is sent immediately, until either side closes the stream."""

import asyncio
import socket
from collections.abc import Callable
from enum import StrEnum
from typing import Final

from gorilla.api.http.channel import ByteChannel
from gorilla.api.http.limits import SEND_BUFFER_BYTES_MAX
from gorilla.api.http.parsing import RequestHead
from gorilla.api.http.responses import CLOSE_HEADER, Response

EVENT_STREAM_MEDIA_TYPE: Final = "text/event-stream"

UNACKNOWLEDGED_S_MAX: Final = 30
"""How long sent data may stay unacknowledged by TCP. This detects machines that vanish without
closing the connection."""


class StreamEndReason(StrEnum):
    """The reason why a stream ended."""

    GONE = "gone"
    """The client closed the stream."""
    SLOW = "slow"
    """The client left too much data unread for too long."""
    BEHIND = "behind"
    """The events that the client needs next are no longer retained."""
    STOPPED = "stopped"
    """This node no longer serves the stream; another node may."""


class StreamResponse(Response):
    """A streaming response: chunked for HTTP/1.1, until the connection closes for HTTP/1.0."""

    def __init__(
        self,
        media_type: str,
        opened: Callable[["StreamResponse"], None],
        closed: Callable[["StreamResponse", StreamEndReason], None],
    ) -> None:
        """Create the stream, which is open between the two callbacks.

        Args:
            media_type: Value of the Content-Type header.
            opened: Called once the head is sent; never for HEAD, or if the client has disconnected.
            closed: Called once after that, with the reason.

        """
        # nginx would hold events back to fill a buffer.
        super().__init__(200, b"", media_type, headers=(("X-Accel-Buffering", "no"),), close=True)
        self._opened = opened
        self._closed = closed
        self._ended: asyncio.Future[StreamEndReason] | None = None
        self._channel: ByteChannel | None = None
        self._is_chunked = True

    @property
    def is_open(self) -> bool:
        """Whether data may be written."""
        return self._ended is not None and not self._ended.done()

    @property
    def is_full(self) -> bool:
        """Whether the send buffer is full of unread data, so that writing should pause."""
        return self._channel is not None and self._channel.is_full

    def on_writable(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` whenever a slow reader has read most of the unread data."""
        assert self._channel is not None
        self._channel.on_writable = callback

    def send(self, data: bytes) -> None:
        """Write data. The stream must be open."""
        assert self._channel is not None
        transport = self._channel.transport
        if transport is None or transport.is_closing():
            self.end(StreamEndReason.GONE)
        elif self._is_chunked:
            transport.write(b"%x\r\n%b\r\n" % (len(data), data))
        else:
            transport.write(data)

    def end(self, reason: StreamEndReason) -> None:
        """Close the stream for the given reason, if it is open."""
        if self._ended is not None and not self._ended.done():
            self._ended.set_result(reason)

    async def run(self, channel: ByteChannel, request: RequestHead, common_headers: str) -> None:
        """Send the head with the ``common_headers`` lines, and wait until the stream has ended.

        Raises:
            ConnectionResetError: The client has disconnected, or did not read for too long.

        """
        self._is_chunked = not request.is_http_1_0
        coding = "Transfer-Encoding: chunked\r\n" if self._is_chunked else ""
        more = "".join(f"{name}: {value}\r\n" for name, value in self.more_headers)
        own = f"Content-Type: {self.media_type}\r\n{coding}{more}"
        channel.write(f"HTTP/1.1 200 OK\r\n{common_headers}{own}{CLOSE_HEADER}\r\n".encode())
        if request.method == "HEAD" or channel.transport is None or channel.is_disconnected():
            return
        _limit_buffers(channel.transport)
        self._channel = channel
        self._ended = ended = channel.loop.create_future()
        channel.disconnect_future().add_done_callback(lambda _: self.end(StreamEndReason.GONE))
        reason = StreamEndReason.STOPPED
        self._opened(self)
        try:
            reason = await ended
        finally:
            channel.on_writable = None
            self._closed(self, reason)
        if reason in {StreamEndReason.GONE, StreamEndReason.SLOW}:
            channel.abort()
            raise ConnectionResetError("the client is gone, or does not read")
        if self._is_chunked:
            channel.write(b"0\r\n\r\n")
        await channel.drain()


def _limit_buffers(transport: asyncio.Transport) -> None:
    """Limit the send buffers, so that slow or vanished clients are detected early."""
    transport.set_write_buffer_limits(high=SEND_BUFFER_BYTES_MAX)
    connected = transport.get_extra_info("socket")
    if connected is None or connected.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES_MAX)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        connected.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_S_MAX * 1_000
        )
