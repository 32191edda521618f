"""A request as the API sees it, and the reading of its body."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from gorilla.api.http.channel import ByteChannel
from gorilla.api.http.limits import HEADER_BYTES_MAX, LINE_BYTES_MAX
from gorilla.api.http.parsing import (
    INVALID_CODING_MESSAGE,
    AiohttpRequestParser,
    Headers,
    RequestHead,
)
from gorilla.api.http.responses import BrokenRequestError, Response
from gorilla.api.http.shedding import LoadShedder
from gorilla.wire.fields import BODY_BYTES_MAX
from gorilla.wire.problems import ProblemCode, ProblemError

_CHUNK_SIZE_LINE_REGEX: Final = re.compile(rb"([0-9A-Fa-f]+)(?:;[^\r\n]*)?\r\n")
_CHUNK_END_REGEX: Final = re.compile(rb"\r\n")
_TRAILER_LINE_REGEX: Final = re.compile(rb"([^\r\n]*)\r\n")


class Request(msgspec.Struct):
    """A request whose head has arrived."""

    method: str
    target: str
    """Path and query, as they were sent."""
    headers: Headers
    request_id: str
    """The id that the client sent, or a generated one."""
    body: bytes | None
    """The body, or None if it still has to be fetched with :meth:`read`."""
    _reader: "BodyReader | None"
    _channel: ByteChannel
    _shedding: LoadShedder

    async def read(self, *, allow_non_json: bool = False) -> bytes:
        """Return the body, which may be empty. With ``allow_non_json``, it need not be JSON.

        Raises:
            ProblemError: The body is too large, too slow, malformed, or not declared as JSON.

        """
        if self.body is None:
            assert self._reader is not None
            self.body = await self._reader.read(allow_non_json=allow_non_json)
        return self.body

    def admit_acquire(self, *, may_wait: bool) -> None:
        """Apply admission control to a new acquire; its handler calls this before any work.

        Raises:
            OverloadedError: The node can't serve another acquire in time.

        """
        self._shedding.require_capacity(self._channel, may_wait=may_wait)

    def disconnect_future(self) -> asyncio.Future[None]:
        """Return a future, the same on every call, that completes when the client disconnects.

        The handler itself is never cancelled. Wait for the future with ``asyncio.wait``, which does
        not cancel it, and for no longer than the request lasts.
        """
        return self._channel.disconnect_future()

    def is_disconnected(self) -> bool:
        """Return whether the client's connection is already lost."""
        transport = self._channel.transport
        return transport is None or transport.is_closing()

    @property
    def transport(self) -> asyncio.Transport | None:
        """The client's connection; None once it is lost."""
        return self._channel.transport

    def address(self) -> str:
        """Return the client's IP address, or an empty string if it is unknown."""
        transport = self._channel.transport
        peer = None if transport is None else transport.get_extra_info("peername")
        return str(peer[0]) if isinstance(peer, tuple) else ""


Handler = Callable[[Request], Awaitable[Response]]
"""A request handler, which must return a response for every request and never raise."""


class BodyReader:
    """Consumes a request body from the channel's buffer, and leaves the following bytes there.

    For a chunked body, it only finds the end. aiohttp decodes the chunks, and must find the same
    end.
    """

    def __init__(
        self, head: RequestHead, channel: ByteChannel, parser: AiohttpRequestParser | None
    ) -> None:
        self._head = head
        self._channel = channel
        self._parser = parser
        self._left = head.body_size or 0
        """Remaining bytes of the body, or of the current chunk."""
        self._next_line = _CHUNK_SIZE_LINE_REGEX if head.body_size is None else None
        """The pattern of the next framing line of a chunked body; None at the end of the body."""
        self._undecoded = bytearray()
        """Chunk framing lines that are held back until body content follows them."""
        self._is_broken = False

    def _is_complete(self) -> bool:
        """Return whether the whole body has been consumed from the buffer."""
        return not (self._left or self._next_line or self._is_broken)

    async def read(self, *, allow_non_json: bool = False) -> bytes:
        """Read and return the whole body, as :meth:`Request.read` describes."""
        head, channel = self._head, self._channel
        if (head.body_size or 0) > BODY_BYTES_MAX:
            raise BrokenRequestError(code=ProblemCode.BODY_TOO_LARGE)
        if not allow_non_json:
            _check_media_type(head.headers)
        body = bytearray(self._consume_buffered_content())
        if not self._is_complete():
            if head.headers.get("Expect", "").lower() == "100-continue" and not head.is_http_1_0:
                channel.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            time_s_max = channel.limits.body_s_max
            try:
                async with asyncio.timeout(time_s_max):
                    while not self._is_complete() and len(body) <= BODY_BYTES_MAX:
                        await channel.wait_for_data()
                        body += self._consume_buffered_content()
            except TimeoutError as error:
                detail = f"The body did not arrive within {time_s_max:g} s."
                raise BrokenRequestError(detail) from error
            except ConnectionError as error:
                # The response is never read, but it keeps a client's failure out of the error log.
                raise BrokenRequestError("The connection ended before the body did.") from error
        if len(body) > BODY_BYTES_MAX:
            raise BrokenRequestError(code=ProblemCode.BODY_TOO_LARGE)
        return bytes(body)

    async def discard(self) -> bool:
        """Discard the rest of the body, with a timeout; return whether the connection is reusable.

        Closing with unread bytes would reset the connection, and the client might lose the
        response.
        """
        if self._is_broken:
            return False
        try:
            if not self._is_complete():
                self._consume_buffered_content()
            async with asyncio.timeout(self._channel.limits.linger_s):
                while not self._is_complete():
                    await self._channel.wait_for_data()
                    self._consume_buffered_content()
        except (TimeoutError, BrokenRequestError):
            return False
        return True

    def _consume_buffered_content(self) -> bytes:
        """Consume and return the body content that has arrived so far."""
        buffer = self._channel.buffer
        try:
            size, content_size = self._scan_buffer(buffer)
            data = bytes(buffer[:size])
            del buffer[:size]
            self._channel.resume_reading_if_room()
            return (
                self._decode_chunked_data(data, content_size)
                if self._head.body_size is None
                else data
            )
        except BrokenRequestError:
            self._is_broken = True
            raise

    def _decode_chunked_data(self, data: bytes, content_size: int) -> bytes:
        assert self._parser is not None
        self._undecoded += data
        is_last = self._is_complete()
        if content_size or is_last:
            chunks, self._undecoded = bytes(self._undecoded), bytearray()
            return self._parser.decode_chunks(chunks, content_size, is_last=is_last)
        if len(self._undecoded) > HEADER_BYTES_MAX:
            raise BrokenRequestError(INVALID_CODING_MESSAGE)
        return b""

    def _scan_buffer(self, buffer: bytearray) -> tuple[int, int]:
        """Scan the buffered part of the body; return its size with and without chunk framing."""
        size = content_size = 0
        while True:
            data_size = min(self._left, len(buffer) - size)
            size += data_size
            content_size += data_size
            self._left -= data_size
            if self._left or self._next_line is None:
                return size, content_size
            end = buffer.find(b"\n", size, size + LINE_BYTES_MAX) + 1
            if not end and len(buffer) - size < LINE_BYTES_MAX:
                return size, content_size
            line = self._next_line.fullmatch(buffer, size, end)
            if line is None:
                raise BrokenRequestError(INVALID_CODING_MESSAGE)
            size = end
            if self._next_line is _CHUNK_SIZE_LINE_REGEX:
                self._left = int(line[1], 16)
                self._next_line = _CHUNK_END_REGEX if self._left else _TRAILER_LINE_REGEX
            elif self._next_line is _CHUNK_END_REGEX:
                self._next_line = _CHUNK_SIZE_LINE_REGEX
            elif not line[1]:
                self._next_line = None


def _check_media_type(headers: Headers) -> None:
    """Reject a body whose Content-Type, if it has one, is not JSON in UTF-8."""
    given = headers.get("Content-Type")
    if given is not None and given != "application/json":
        media_type, *parameters = (part.strip().lower() for part in given.split(";"))
        if not _is_json(media_type) or not all(map(_is_utf8, parameters)):
            raise ProblemError(ProblemCode.UNSUPPORTED_MEDIA_TYPE)
    if headers.get("Content-Encoding", "identity").lower() != "identity":
        raise ProblemError(ProblemCode.UNSUPPORTED_MEDIA_TYPE)


def _is_json(media_type: str) -> bool:
    return media_type == "application/json" or (
        media_type.startswith("application/") and media_type.endswith("+json")
    )


def _is_utf8(parameter: str) -> bool:
    name, _, value = parameter.partition("=")
    return name.strip() != "charset" or value.strip().strip('"') in {"utf-8", "utf8"}
