"""A single connection to another node. A closed link is never reopened.

Messages are sent in frames. A frame has the body's length and its CRC-32 (four bytes each,
big-endian), then the body: one message in MessagePack. The checksum detects corruption and foreign
protocols, not forgery.
"""

import asyncio
import contextlib
import socket
import struct
import zlib
from collections.abc import Iterator, Sequence
from typing import Any, Final, Protocol, cast

import msgspec
from typing_extensions import override

from gorilla.consensus.peers.handshake import (
    DialerHandshake,
    Handshake,
    HandshakeError,
    HandshakeSuccess,
    LinkRefused,
    PeerInfo,
)
from gorilla.consensus.ports import Message

UNAUTHENTICATED_FRAME_BYTES_MAX: Final = 4 * 1024
"""Maximum size of a frame body from a peer that has not authenticated yet."""

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum size of any frame body."""

_FRAME_HEADER_STRUCT: Final = struct.Struct(">II")

_NO_LINGER: Final = struct.pack("ii", 1, 0)
"""The value of ``SO_LINGER`` with which closing a socket resets its connection."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(dict[str, Any])


class FrameError(Exception):
    """A frame is invalid or too large. If it was received, the connection is unusable."""


def encode_frame(message: Message) -> bytes:
    """Encode one message as a frame. Tuples in the message are decoded as lists.

    Raises:
        FrameError: The encoded message would exceed :data:`FRAME_BYTES_MAX`.

    """
    body = _encoder.encode(message)
    length = len(body)
    if length > FRAME_BYTES_MAX:
        raise FrameError(f"a message of {length} bytes exceeds the {FRAME_BYTES_MAX} of a frame")
    return _FRAME_HEADER_STRUCT.pack(length, zlib.crc32(body)) + body


class FrameDecoder:
    """Turns chunks of a byte stream into messages.

    An oversized frame is rejected as soon as its header arrives, without waiting for the body. The
    limit may be raised between two messages of one chunk: :meth:`messages` checks it for each
    message.
    """

    def __init__(self, bytes_max: int = UNAUTHENTICATED_FRAME_BYTES_MAX) -> None:
        """Set the initial size limit of a frame body (bytes)."""
        self.bytes_max = bytes_max
        self._buffer = bytearray()

    @property
    def pending_bytes(self) -> int:
        """Number of buffered bytes that belong to an incomplete frame."""
        return len(self._buffer)

    def messages(self, data: bytes) -> Iterator[Message]:
        """Feed the next bytes of the stream, and yield the messages that they complete.

        The caller must exhaust the iterator or discard the decoder.

        Raises:
            FrameError: A frame is too long, damaged, or not a message. The decoder is then
                unusable.

        """
        buffer = self._buffer
        buffer += data
        start, size = 0, len(buffer)
        while size - start >= _FRAME_HEADER_STRUCT.size:
            length, checksum = _FRAME_HEADER_STRUCT.unpack_from(buffer, start)
            if length > self.bytes_max:
                raise FrameError(f"a frame of {length} bytes exceeds the bound of {self.bytes_max}")
            end = start + _FRAME_HEADER_STRUCT.size + length
            if size < end:
                break
            body, start = buffer[start + _FRAME_HEADER_STRUCT.size : end], end
            if zlib.crc32(body) != checksum:
                raise FrameError("a frame is damaged: its checksum does not match")
            try:
                message = _decoder.decode(body)
            except (msgspec.MsgspecError, ValueError, RecursionError) as error:
                raise FrameError(f"a frame does not hold a message: {error}") from error
            yield message
        del buffer[:start]


PING: Final[Message] = {"type": "peer.ping"}
_PING_FRAME: Final = encode_frame(PING)

CLOSE_TIMEOUT_S: Final = 1.0
"""Maximum time for a closing link to send its buffered data (seconds)."""


class LinkOwner(Protocol):
    """Receives the events of a link. All calls come from the event loop."""

    def opened(self, link: "Link") -> None:
        """Handle a new connection, whose peer is not authenticated yet."""
        ...

    def established(self, link: "Link") -> None:
        """Handle a completed handshake: both sides are authenticated."""
        ...

    def received(self, link: "Link", message: Message) -> None:
        """Handle a message received on an established link."""
        ...

    def refused(self, link: "Link", refused: LinkRefused) -> None:
        """Handle a handshake that either side refused; the link then closes."""
        ...

    def closed(self, link: "Link", why: str) -> None:
        """Handle the end of a link. This is the last event, sent exactly once after ``opened``."""
        ...


class Link(asyncio.Protocol):
    """One connection to a peer, including its handshake, message framing and heartbeats."""

    def __init__(
        self,
        owner: LinkOwner,
        handshake: Handshake,
        dialled: str | None = None,
        *,
        handshake_s: float,
        unsent_bytes_max: int,
    ) -> None:
        """Create a link that is not connected yet.

        Args:
            owner: Receives the link's events.
            handshake: This node's side of the handshake.
            dialled: Name of the member that this node dialled; None for an accepted connection.
            handshake_s: Timeout of the whole handshake, counted from the connection.
            unsent_bytes_max: Size of the send backlog at which the link is aborted.

        """
        self.dialled = dialled
        self.info: PeerInfo | None = None
        """The authenticated peer, or None until the link is established."""
        self.formation = False
        """Whether either side said that it belongs to no cluster yet; set with ``info``."""
        self.remote = "?"
        self.certificate_names: frozenset[str] | None = None
        """Names in the certificate of the other side; None without TLS."""
        self.refused: LinkRefused | None = None
        """The refusal, if either side refused the other."""
        self.is_closed = False
        self.why = ""
        self._loop = asyncio.get_running_loop()
        self.settled: asyncio.Future[None] = self._loop.create_future()
        """Resolves when the handshake has succeeded or failed."""
        self.gone: asyncio.Future[None] = self._loop.create_future()
        """Resolves when the connection is fully closed."""
        self.heard_at = 0.0
        """Event loop time at which data was last received (seconds)."""
        self._owner = owner
        self._handshake = handshake
        self._handshake_s = handshake_s
        self._unsent_bytes_max = unsent_bytes_max
        self._decoder = FrameDecoder()
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._outbox = bytearray()
        self._silent_beats = 0
        self._sent_since_beat = False

    # asyncio's side.

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports don't inherit from asyncio's classes.
        self._transport = cast("asyncio.Transport", transport)
        self.remote = _format_remote_address(self._transport)
        self.heard_at = self._loop.time()
        _set_socket_option(self._transport, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._deadline = self._loop.call_later(self._handshake_s, self._time_out)
        self._owner.opened(self)
        if not self.is_closed and isinstance(self._handshake, DialerHandshake):
            self._write([self._handshake.start()])

    @override
    def data_received(self, data: bytes) -> None:
        if self.is_closed:
            return
        self._silent_beats = 0
        self.heard_at = self._loop.time()
        try:
            for message in self._decoder.messages(data):
                if self.info is None:
                    self._advance_handshake(message)
                elif message != PING:
                    self._owner.received(self, message)
                if self.is_closed:
                    return  # type: ignore[unreachable]  # the message may have closed it
        except (FrameError, HandshakeError) as error:
            self.close(str(error))

    @override
    def eof_received(self) -> bool:
        """Have asyncio close the transport, because a half-open connection is useless."""
        return False

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Close the link, unless this side has already closed it."""
        self.close(f"connection lost: {exc}" if exc else "closed by the other side")
        _resolve_future(self.gone)

    # The owner's side.

    def set_transport(self, transport: asyncio.Transport) -> None:
        """Send all further data through ``transport``, which wraps the connection in TLS."""
        self._transport = transport

    def refuse(self, refused: LinkRefused) -> None:
        """Report that one side refused the other, and close the link."""
        self.refused = refused
        self._owner.refused(self, refused)
        self.close(refused.refusal.text)

    def send(self, message: Message) -> None:
        """Queue a message for the next :meth:`flush`.

        Raises:
            FrameError: The message is too large for a frame; nothing is sent.

        """
        self._outbox += encode_frame(message)

    def flush(self) -> None:
        """Write all queued messages at once; abort the link if its send backlog is too large."""
        if self.is_closed or not self._outbox:
            return
        assert self._transport is not None
        data, self._outbox = bytes(self._outbox), bytearray()
        unsent = len(data) + self._transport.get_write_buffer_size()
        if unsent > self._unsent_bytes_max:
            self.close(f"it is too slow: {unsent} bytes are waiting to be sent", abort=True)
            return
        self._sent_since_beat = True
        self._transport.write(data)

    def heartbeat(self, beats_max: int) -> None:
        """Send a ping if idle; close the link after ``beats_max`` heartbeats with no input.

        Heartbeats are counted rather than seconds, so that a node does not mistake its own pause
        for silence of its peers.
        """
        if self.is_closed or self.info is None:
            return
        self._silent_beats += 1
        if self._silent_beats > beats_max:
            self.close("it was silent for too long", abort=True)
            return
        assert self._transport is not None
        if not self._sent_since_beat:
            self._transport.write(_PING_FRAME)
        self._sent_since_beat = False

    def close(self, why: str, *, abort: bool = False) -> None:
        """Close the link. Unless ``abort`` is set, written data gets a short time to drain."""
        if self.is_closed:
            return
        self.is_closed = True
        self.why = why
        self._outbox.clear()
        self._cancel_deadline()
        if self._transport is not None:
            _close_transport(self._transport, abort=abort)
            self._owner.closed(self, why)
        _resolve_future(self.settled)

    def reset(self, why: str) -> None:
        """Abort the link, and have the kernel discard its backlog instead of sending it first."""
        if self._transport is not None:
            _set_socket_option(self._transport, socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self.close(why, abort=True)

    # Internals.

    def _advance_handshake(self, message: Message) -> None:
        answers = self._handshake.receive(message)
        self._write(answers)
        outcome = self._handshake.outcome
        if isinstance(outcome, HandshakeSuccess):
            self._cancel_deadline()
            self._decoder.bytes_max = FRAME_BYTES_MAX
            self.info = outcome.info
            self.formation = None in (self._handshake.me.cluster_id, outcome.info.cluster_id)
            self._owner.established(self)
            _resolve_future(self.settled)
        elif outcome is not None:
            self.refuse(outcome)

    def _write(self, messages: Sequence[Message]) -> None:
        assert self._transport is not None
        for message in messages:
            self._transport.write(encode_frame(message))

    def _time_out(self) -> None:
        self.close("the handshake took too long", abort=True)

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


def _resolve_future(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _close_transport(transport: asyncio.Transport, *, abort: bool) -> None:
    if abort or transport.get_write_buffer_size() == 0:
        transport.abort()
        return
    transport.close()
    asyncio.get_running_loop().call_later(CLOSE_TIMEOUT_S, transport.abort)


def _set_socket_option(
    transport: asyncio.Transport, level: int, option: int, value: int | bytes
) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):  # the connection may already be closed
            sock.setsockopt(level, option, value)


def _format_remote_address(transport: asyncio.Transport) -> str:
    peer = transport.get_extra_info("peername")
    return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "?"
