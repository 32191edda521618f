"""One connection to another node: from its first byte to its end, and never revived.

Messages travel in frames. A frame is four bytes of length, four bytes of CRC-32 (both big-endian,
both of the body), then the body: one message in MessagePack. The checksum finds accidents and
strangers, not forgers.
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
    Established,
    Handshake,
    HandshakeError,
    LinkRefused,
    PeerInfo,
)
from gorilla.consensus.ports import Message

STRANGER_BYTES_MAX: Final = 4 * 1024
"""Largest body that is read before the other side has proved who it is."""

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest body of any frame."""

_HEADER: Final = struct.Struct(">II")

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(dict[str, Any])


class FrameError(Exception):
    """The stream carries something that is not a frame of ours: the connection is of no use."""


def encode_frame(message: Message) -> bytes:
    """Return the frame of one message (tuples in it arrive as lists).

    Raises:
        FrameError: Its body would exceed :data:`FRAME_BYTES_MAX`.

    """
    body = _encoder.encode(message)
    length = len(body)
    if length > FRAME_BYTES_MAX:
        raise FrameError(f"a message of {length} bytes exceeds the {FRAME_BYTES_MAX} of a frame")
    return _HEADER.pack(length, zlib.crc32(body)) + body


class FrameDecoder:
    """Turns chunks of a byte stream into messages.

    A length beyond the bound is refused on sight, before anything of the body is kept. The bound
    may rise between two messages of one chunk: :meth:`messages` looks at it for each.
    """

    def __init__(self, bytes_max: int = STRANGER_BYTES_MAX) -> None:
        """Begin with a bound on the body (bytes)."""
        self.bytes_max = bytes_max
        self._buffer = bytearray()

    @property
    def pending_bytes(self) -> int:
        """Bytes kept of a frame that is not complete yet."""
        return len(self._buffer)

    def messages(self, data: bytes) -> Iterator[Message]:
        """Take the next ``data`` (bytes) of the stream and yield the messages that it completes.

        Exhaust the iterator, or drop the decoder with it.

        Raises:
            FrameError: Too long, damaged, or not a message. The decoder is of no use any more.

        """
        buffer = self._buffer
        buffer += data
        start, size = 0, len(buffer)
        while size - start >= _HEADER.size:
            length, checksum = _HEADER.unpack_from(buffer, start)
            if length > self.bytes_max:
                raise FrameError(f"a frame of {length} bytes exceeds the bound of {self.bytes_max}")
            end = start + _HEADER.size + length
            if size < end:
                break
            body, start = buffer[start + _HEADER.size : end], end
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

CLOSE_S_MAX: Final = 1.0
"""Maximum time for a closing link to send what was written (seconds)."""


class LinkOwner(Protocol):
    """The owner of a link, which is told of its events. All calls come from the event loop."""

    def opened(self, link: "Link") -> None:
        """The connection is there; nothing is known of the other side."""
        ...

    def established(self, link: "Link") -> None:
        """Both sides know each other."""
        ...

    def received(self, link: "Link", message: Message) -> None:
        """A message came over an established link."""
        ...

    def refused(self, link: "Link", refused: LinkRefused) -> None:
        """The handshake ended in a refusal, by this side or the other; the link closes."""
        ...

    def closed(self, link: "Link", why: str) -> None:
        """It is over: nothing is delivered after this. Called exactly once if ``opened`` was."""
        ...


class Link(asyncio.Protocol):
    """A connection, its handshake, its frames and its heartbeat."""

    def __init__(
        self,
        owner: LinkOwner,
        handshake: Handshake,
        dialled: str | None = None,
        *,
        handshake_s: float,
        unsent_bytes_max: int,
    ) -> None:
        """Wait for the connection.

        Args:
            owner: Told of everything.
            handshake: This side of it.
            dialled: Name of the member that this side called; None when it was called.
            handshake_s: Deadline for all of the handshake, from the connection on.
            unsent_bytes_max: Bytes waiting to be sent at which the link is cut.

        """
        self.dialled = dialled
        self.info: PeerInfo | None = None
        """Set once the link is established."""
        self.formation = False
        """Whether either side said that it belongs to no cluster yet; set with ``info``."""
        self.remote = "?"
        self.certificate_names: frozenset[str] | None = None
        """Names in the certificate of the other side; None without TLS."""
        self.refused: LinkRefused | None = None
        """Set if one side refused the other."""
        self.is_closed = False
        self.why = ""
        self._loop = asyncio.get_running_loop()
        self.settled: asyncio.Future[None] = self._loop.create_future()
        """Resolves when the handshake has ended, one way or the other."""
        self.gone: asyncio.Future[None] = self._loop.create_future()
        """Resolves when nothing of the connection is left."""
        self.heard_at = 0.0
        """Event loop time (seconds) of the last byte."""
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
        # uvloop's transports are none of asyncio's classes.
        self._transport = cast("asyncio.Transport", transport)
        self.remote = _remote(self._transport)
        self.heard_at = self._loop.time()
        _send_at_once(self._transport)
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
                    self._shake_hands(message)
                elif message != PING:
                    self._owner.received(self, message)
                if self.is_closed:
                    return  # type: ignore[unreachable]  # the message may have closed it
        except (FrameError, HandshakeError) as error:
            self.close(str(error))

    @override
    def eof_received(self) -> bool:
        """Close: a half-open connection is of no use."""
        return False

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end if this side did not cause it."""
        self.close(f"connection lost: {exc}" if exc else "closed by the other side")
        _resolve(self.gone)

    # The owner's side.

    def write_to(self, transport: asyncio.Transport) -> None:
        """Write to this transport from now on: it adds TLS to the connection."""
        self._transport = transport

    def refuse(self, refused: LinkRefused) -> None:
        """End the link because one side refuses the other."""
        self.refused = refused
        self._owner.refused(self, refused)
        self.close(refused.refusal.text)

    def send(self, message: Message) -> None:
        """Keep a message for the next :meth:`flush`.

        Raises:
            FrameError: It is too big for a frame; nothing is sent.

        """
        self._outbox += encode_frame(message)

    def flush(self) -> None:
        """Write everything that was sent in one piece; cut a link that is too slow."""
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
        """Send a heartbeat, and expect one: ``beats_max`` beats without a byte end the link.

        Beats are counted rather than seconds, so that a node that was itself paused does not take
        that for silence of the others.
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
        """End the link; what was written still goes out, for a moment, unless ``abort``."""
        if self.is_closed:
            return
        self.is_closed = True
        self.why = why
        self._outbox.clear()
        self._cancel_deadline()
        if self._transport is not None:
            _close_transport(self._transport, abort=abort)
            self._owner.closed(self, why)
        _resolve(self.settled)

    # Inside.

    def _shake_hands(self, message: Message) -> None:
        answers = self._handshake.receive(message)
        self._write(answers)
        outcome = self._handshake.outcome
        if isinstance(outcome, Established):
            self._cancel_deadline()
            self._decoder.bytes_max = FRAME_BYTES_MAX
            self.info = outcome.info
            self.formation = None in (self._handshake.me.cluster_id, outcome.info.cluster_id)
            self._owner.established(self)
            _resolve(self.settled)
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


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _close_transport(transport: asyncio.Transport, *, abort: bool) -> None:
    if abort or transport.get_write_buffer_size() == 0:
        transport.abort()
        return
    transport.close()
    asyncio.get_running_loop().call_later(CLOSE_S_MAX, transport.abort)


def _send_at_once(transport: asyncio.Transport) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):  # it may be gone already
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _remote(transport: asyncio.Transport) -> str:
    peer = transport.get_extra_info("peername")
    return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "?"
