"""Answers: a status, a body and headers, written to the connection in one piece.

aiohttp's own ``Response`` builds a header map for every answer. HTTP is most of the cost of a lock
call, so here the constant header lines are prepared bytes, and the others are added after them.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from functools import partial
from http import HTTPStatus
from typing import Final

import msgspec
from aiohttp import HttpVersion11, web
from aiohttp.abc import AbstractStreamWriter
from typing_extensions import override

JSON: Final = "application/json"
PROBLEM_JSON: Final = "application/problem+json"

_STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}

PIECE_BYTES: Final = 32 * 1024
"""Longer bodies are sent in pieces of this size."""

encode_json = msgspec.json.Encoder().encode


class Stamp:
    """The header lines that every answer of a node carries."""

    __slots__ = ("_constant", "_date", "_date_s")

    def __init__(self, node: str) -> None:
        """Take the node's name, which must fit a header."""
        assert node.isascii()
        assert node.isprintable()
        self._constant = (
            f"X-Gorilla-Node: {node}\r\n"
            # Answers contain tokens and a state that soon changes, so no cache may keep them.
            "Cache-Control: no-store\r\n"
            "X-Content-Type-Options: nosniff\r\n"
        ).encode()
        self._date_s = -1
        self._date = b""

    def lines(self, request_id: str) -> bytes:
        """Return the lines for one answer."""
        second = int(time.monotonic())
        if second != self._date_s:
            self._date_s = second
            self._date = f"Date: {formatdate(usegmt=True)}\r\n".encode()
        return b"%b%bX-Request-Id: %b\r\n" % (self._constant, self._date, request_id.encode())

    def end_connections(self) -> None:
        """Ask each client, from now on, to close its connection after the answer."""
        self._constant += b"Connection: close\r\n"


class Answer(web.StreamResponse):
    """An answer whose body is complete."""

    source: msgspec.Struct | None = None
    """The body of the contract that was encoded, if it is one."""

    def __init__(
        self,
        status: int = 200,
        body: bytes = b"",
        media_type: str = JSON,
        *,
        headers: tuple[tuple[str, str], ...] = (),
        close: bool = False,
    ) -> None:
        """Take the parts of the answer.

        Args:
            status: HTTP status; 204 has no body.
            body: The bytes to send; an answer to HEAD leaves them out.
            media_type: Value of the Content-Type header.
            headers: More headers; ASCII without line breaks.
            close: Whether the connection ends with this answer.

        """
        super().__init__(status=status)
        self.content = body
        self._media_type = media_type
        self._more = headers
        self._close = close
        self._stamp_lines = b""
        self._reader_s_max = 0.0
        self._asked_by: web.BaseRequest | None = None

    def stamp(self, lines: bytes, reader_s_max: float) -> None:
        """Add the node's header lines (see :class:`Stamp`) and the time limit of the reader.

        Args:
            lines: From :meth:`Stamp.lines`.
            reader_s_max: Time for which the client may leave the answer unread (seconds).

        """
        self._stamp_lines = lines
        self._reader_s_max = reader_s_max

    def add_header(self, name: str, value: str) -> None:
        """Add a header."""
        self._more = (*self._more, (name, value))

    @property
    def is_last(self) -> bool:
        """Whether the connection ends with this answer."""
        return self._close

    @property
    def reader_s_max(self) -> float:
        """Time for which the client may leave the answer unread (seconds)."""
        return self._reader_s_max

    @property
    def more_headers(self) -> tuple[tuple[str, str], ...]:
        """The headers that are specific to this answer."""
        return self._more

    def encoded(self, *, keep_alive: str, with_body: bool) -> bytes:
        """Return the bytes of the whole answer.

        Args:
            keep_alive: The Connection header's line, or nothing.
            with_body: False for an answer to HEAD.

        """
        parts = [_STATUS_LINES[self.status], self._stamp_lines]
        if self.status != HTTPStatus.NO_CONTENT:
            length = len(self.content)
            parts.append(
                f"Content-Type: {self._media_type}\r\nContent-Length: {length}\r\n".encode()
            )
        if keep_alive or self._more:
            lines = "".join([f"{name}: {value}\r\n" for name, value in self._more])
            parts.append((lines + keep_alive).encode("ascii"))
        parts.append(b"\r\n")
        if with_body:
            parts.append(self.content)
        return b"".join(parts)

    @override
    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Record the request; the head is sent together with the body."""
        self._asked_by = request
        self._keep_alive = request.keep_alive and not self._close
        return request.writer

    @override
    async def write_eof(self, data: bytes = b"") -> None:
        """Send the answer, and wait until a slow reader has taken most of it.

        Raises:
            ConnectionResetError: The client is gone, or did not read for too long.

        """
        request = self._asked_by
        assert request is not None
        self._eof_sent = True
        transport = request.transport
        if transport is None or transport.is_closing():
            raise ConnectionResetError("the client is gone")
        line, has_body = self._connection_line(request), self._has_body()
        if has_body and len(self.content) > PIECE_BYTES:
            transport.write(self.encoded(keep_alive=line, with_body=False))
            await wait_for_reader(
                partial(self._send_pieces, request, transport), transport, self._reader_s_max
            )
            return
        transport.write(self.encoded(keep_alive=line, with_body=has_body))
        if request.protocol.writing_paused:
            await wait_for_reader(request.writer.drain, transport, self._reader_s_max)

    async def _send_pieces(self, request: web.BaseRequest, transport: asyncio.Transport) -> None:
        """Send a long body as fast as it is read: many unread ones would fill the memory."""
        content = memoryview(self.content)
        for start in range(0, len(content), PIECE_BYTES):
            transport.write(content[start : start + PIECE_BYTES])
            if request.protocol.writing_paused:
                await request.writer.drain()

    def _connection_line(self, request: web.BaseRequest) -> str:
        if not self._keep_alive:
            return "Connection: close\r\n"
        return "" if request.version >= HttpVersion11 else "Connection: keep-alive\r\n"

    def _has_body(self) -> bool:
        assert self._asked_by is not None
        return self._asked_by.method != "HEAD" and self.status != HTTPStatus.NO_CONTENT


async def wait_for_reader(
    drain: Callable[[], Awaitable[None]], transport: asyncio.Transport, reader_s_max: float
) -> None:
    """Wait until a slow reader has taken most of what was written: until ``drain`` returns.

    Raises:
        ConnectionResetError: It did not within ``reader_s_max`` seconds; the connection is cut.

    """
    try:
        async with asyncio.timeout(reader_s_max):
            await drain()
    except TimeoutError as error:
        transport.abort()
        raise ConnectionResetError("the client does not read its answer") from error


def answer_json(
    body: msgspec.Struct, status: int = 200, headers: tuple[tuple[str, str], ...] = ()
) -> Answer:
    """Return an answer with a JSON body of the contract."""
    answer = Answer(status, encode_json(body), headers=headers)
    answer.source = body
    return answer


def no_content(headers: tuple[tuple[str, str], ...] = ()) -> Answer:
    """Return an answer for success without a body."""
    return Answer(204, headers=headers)
