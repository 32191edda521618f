"""The two parsers of a request's head: a regular expression for plain ones, aiohttp for others.

A *plain* head is one for locks, sessions, a batch or a monitoring route that has arrived in full
and uses no unusual feature. It needs neither aiohttp's parser nor its tasks, which take five times
as long as the system needs for HTTP.

Every other request goes to an aiohttp handler of its own, which never gets a byte beyond the
request's end. So neither parser can start in the middle of the other's input, and the connection's
next request may be plain again. Only this file uses aiohttp.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import chain
from typing import Any, Final, cast

import msgspec
from aiohttp import HttpVersion10, HttpVersion11, web
from aiohttp.http import HttpProcessingError
from multidict import CIMultiDict, CIMultiDictProxy
from typing_extensions import override

from gorilla.api.http.channel import ByteChannel
from gorilla.api.http.limits import (
    FAST_PATH_REQUEST_BYTES_MAX,
    HEADER_BYTES_MAX,
    HEADERS_MAX,
    LINE_BYTES_MAX,
)
from gorilla.api.http.responses import BrokenRequestError
from gorilla.wire.fields import BODY_BYTES_MAX
from gorilla.wire.idempotency import IDEMPOTENCY_KEY_HEADER

HEAD_END: Final = b"\r\n\r\n"

INVALID_CODING_MESSAGE: Final = "The body's transfer coding is invalid."
_HEADERS_TOO_LARGE_MESSAGE: Final = (
    f"The headers together exceed {HEADER_BYTES_MAX} bytes. In a browser, delete cookies."
)

Headers = CIMultiDictProxy[str] | CIMultiDict[str]


class RequestHead(msgspec.Struct, gc=False):
    """The request line and the headers of a request."""

    method: str
    target: str
    """The request target, undecoded."""
    headers: Headers
    size: int
    """The size of the request line and headers in bytes; they are still in the buffer."""
    body_size: int | None
    """The size of the body in bytes, or None if the body is chunked."""
    request_id: str | None
    """The request id that the client sent, if any."""
    keep_alive: bool = True
    is_http_1_0: bool = False
    error: str | None = None
    """Why the request is rejected although it could be parsed; None if it is acceptable."""


# Simple request heads, which are parsed here.

_FAST_PATH_HEAD_REGEX: Final = re.compile(
    rb"(GET|POST|PUT|DELETE) "
    rb"(/(?:api/v1/(?:locks|sessions|batch|cluster)|_health|_ready)[!-~]*) HTTP/1\.1"
    rb"((?:\r\n[^\r]+)+)\r\n\r\n"
)
_FAST_PATH_HEADERS_REGEX: Final = re.compile(rb"(?:\r\n[\w!#$%&'*+.^`|~-]+:[\t -~]*)+")
_split_at_key_header: Final = re.compile(rb"\r\n[Ii]dempotency-[Kk]ey: ([!-~]+)(?![^\r])").split
"""Proxies such as HAProxy send the names of headers in lower case."""
_HEADER_LINE_REGEX: Final = re.compile(r"\r\n([^:]+):[ \t]*((?:[^\r]*[!-~])?)")
_SLOW_PATH_HEADERS: Final = {
    "transfer-encoding",
    "content-encoding",
    "expect",
    "upgrade",
    "te",
    "trailer",
}
_FAST_PATH_MEDIA_TYPES: Final = {"application/json", "application/json; charset=utf-8"}
_FAST_PATH_METHODS: Final = {method.encode(): method for method in ("GET", "POST", "PUT", "DELETE")}


def parse_fast_path_head(buffer: bytes | bytearray) -> RequestHead | None:
    """Parse a simple request head at the start of ``buffer``; return None if it needs aiohttp."""
    found = _FAST_PATH_HEAD_REGEX.match(buffer, 0, FAST_PATH_REQUEST_BYTES_MAX)
    if found is None:
        return None
    # Every write has its own idempotency key, so the other headers are cached without it.
    parts = _split_at_key_header(found[3], 1)
    key = parts.pop(1) if parts[1:] else None
    if (plain := _parse_fast_path_headers(*parts)) is None:
        return None
    headers, body_size, request_id = plain
    if key is not None:
        headers = headers.copy()
        headers[IDEMPOTENCY_KEY_HEADER] = key.decode()
    target = found[2].decode()
    return RequestHead(
        _FAST_PATH_METHODS[found[1]], target, headers, found.end(), body_size, request_id
    )


@lru_cache(maxsize=1_024)
def _parse_fast_path_headers(*lines_around_key: bytes) -> tuple[Headers, int, str | None] | None:
    """Return the headers, body size and request id, or None if the headers need aiohttp.

    The result is cached, as most requests of a client have the same headers. An idempotency key
    between two parts gets an empty value.
    """
    lines = b"\r\nIdempotency-Key:".join(lines_around_key)
    if not _FAST_PATH_HEADERS_REGEX.fullmatch(lines):
        return None
    pairs = _HEADER_LINE_REGEX.findall(lines.decode())
    headers = CIMultiDict(pairs)
    names = set(map(str.lower, headers))
    length = headers.get("Content-Length", "0")
    is_plain = (
        length.isdigit()
        and int(length) <= BODY_BYTES_MAX
        and "host" in names
        and len(pairs) == len(names) <= HEADERS_MAX
        and names.isdisjoint(_SLOW_PATH_HEADERS)
        and headers.get("Connection", "keep-alive").lower() == "keep-alive"
        and headers.get("Content-Type", "application/json").lower() in _FAST_PATH_MEDIA_TYPES
    )
    return (
        (CIMultiDictProxy(headers), int(length), extract_request_id(headers)) if is_plain else None
    )


# Other request heads, which aiohttp parses.

_BARE_LINE_FEED: Final = re.compile(rb"[^\r]\n")
_HEAD_IGNORED_BY_AIOHTTP: Final = re.compile(rb"PRI |[^ ]+ *\r\n")
"""Matches the request heads that aiohttp neither delivers nor rejects: the HTTP/2 preface, and a
request line without a target."""

_PARSE_S_MAX: Final = 10.0
"""Timeout for aiohttp to parse a complete head. It is needed because certain host names in a
request target kill aiohttp's task."""


def parser_factory() -> Callable[[], asyncio.Protocol]:
    """Return a factory for the aiohttp protocols that :class:`AiohttpRequestParser` drives."""
    return web.Server(
        _deliver_to_parser,
        handler_cancellation=True,
        logger=_aiohttp_log,
        access_log=None,
        max_line_size=LINE_BYTES_MAX,
        max_field_size=HEADER_BYTES_MAX,
        max_headers=HEADERS_MAX,
        # A compressed body is refused as a media type; nothing is ever inflated.
        auto_decompress=False,
    )


class AiohttpRequestParser(asyncio.Transport):
    """Parses one request with aiohttp, by acting as the transport of an aiohttp protocol.

    aiohttp is never given a response to send. So if it writes or closes, it has rejected the
    request.
    """

    def __init__(self, protocol: asyncio.Protocol, channel: ByteChannel) -> None:
        super().__init__({})
        self._protocol = protocol
        self._channel = channel
        self._parsed: asyncio.Future[web.BaseRequest | None] = channel.loop.create_future()
        self._is_released = False
        protocol.connection_made(self)

    async def read_head(self, deadline_s: float) -> RequestHead:
        """Read the head at the beginning of the channel's buffer, by ``deadline_s`` (loop time).

        Raises:
            BrokenRequestError: The head is malformed, too large or too slow.
            ConnectionResetError: The client has disconnected.

        """
        try:
            async with asyncio.timeout_at(deadline_s):
                size = await self._feed_head()
        except TimeoutError as error:
            detail = f"The headers did not arrive within {self._channel.limits.head_s_max:g} s."
            raise BrokenRequestError(detail) from error
        # aiohttp needs several loop iterations. A probe that has half-closed would count as
        # disconnected by then, and get no response.
        self._channel.pause_reading()
        try:
            async with asyncio.timeout(_PARSE_S_MAX):
                request = await self._parsed
            if request is None:
                raise self._malformed_error(size)
            length = request.content_length or 0
        except (TimeoutError, ValueError) as error:  # the latter: a huge Content-Length
            raise self._malformed_error(size) from error
        is_chunked = "Transfer-Encoding" in request.headers
        if is_chunked and (request.content.is_eof() or "Content-Length" in request.headers):
            raise self._malformed_error(size)  # the end of the body would be ambiguous
        if not is_chunked:
            self.stop_aiohttp_handler()
        return RequestHead(
            request.method,
            request.raw_path,
            request.headers,
            size,
            None if is_chunked else length,
            extract_request_id(request.headers),
            request.keep_alive,
            request.version < HttpVersion11,
            _find_head_error(request),
        )

    def decode_chunks(self, chunks: bytes, content_size: int, *, is_last: bool) -> bytes:
        """Decode the next part of a chunked body, which must contain data or be the final part.

        aiohttp may fail silently, and then buffers all further input. Only the missing content or
        end of body reveals that.

        Raises:
            BrokenRequestError: The part is invalid, or aiohttp disagrees about its size or its end.

        """
        request = self._parsed.result()
        assert request is not None
        pieces = []
        try:
            self._protocol.data_received(chunks)
            while piece := request.content.read_nowait():
                pieces.append(piece)
        except (web.RequestPayloadError, HttpProcessingError) as error:
            raise BrokenRequestError(INVALID_CODING_MESSAGE) from error
        content = b"".join(pieces)
        if len(content) != content_size or request.content.is_eof() != is_last:
            raise BrokenRequestError(INVALID_CODING_MESSAGE)
        return content

    def stop_aiohttp_handler(self) -> None:
        """Stop aiohttp's handler and its tasks."""
        if not self._is_released:
            self._is_released = True
            self._protocol.connection_lost(None)

    def set_parse_result(self, request: web.BaseRequest | None) -> None:
        """Deliver aiohttp's parsed request, or None if aiohttp rejected it."""
        if not self._parsed.done():
            self._parsed.set_result(request)
            self._channel.wake_waiting_task()

    async def _feed_head(self) -> int:
        """Feed the head to aiohttp as it arrives, so garbage is rejected early; return its size."""
        buffer, fed = self._channel.buffer, 0
        while not self._parsed.done():
            end = buffer.find(HEAD_END, max(0, fed - len(HEAD_END)))
            size = len(buffer) if end < 0 else end + len(HEAD_END)
            # With other line ends, aiohttp might see the end of the head elsewhere.
            if _BARE_LINE_FEED.search(buffer, max(0, fed - 1), size):
                break
            if end >= 0 and _HEAD_IGNORED_BY_AIOHTTP.match(buffer):
                break
            self._protocol.data_received(bytes(buffer[fed:size]))
            fed = size
            if end >= 0:
                return size
            if size > LINE_BYTES_MAX + HEADER_BYTES_MAX:
                raise self._malformed_error(size, _HEADERS_TOO_LARGE_MESSAGE)
            await self._channel.wait_for_data()
        raise self._malformed_error(fed)

    def _malformed_error(
        self, size: int, detail: str = "This is not a well-formed HTTP/1.1 request."
    ) -> BrokenRequestError:
        line, _, headers = self._channel.buffer[:size].partition(b"\r\n")
        if len(line) > LINE_BYTES_MAX:
            detail = f"The request line exceeds {LINE_BYTES_MAX} bytes."
        elif len(headers) > HEADER_BYTES_MAX:
            detail = _HEADERS_TOO_LARGE_MESSAGE
        return BrokenRequestError(detail)

    @override
    def write(self, data: Any) -> None:
        self.set_parse_result(None)

    @override
    def close(self) -> None:
        self.set_parse_result(None)

    @override
    def is_closing(self) -> bool:
        return self._is_released

    @override
    def pause_reading(self) -> None:
        """Do nothing: everything that is fed to aiohttp is consumed immediately."""

    @override
    def resume_reading(self) -> None:
        """Do nothing, as reading never pauses."""


async def _deliver_to_parser(request: web.BaseRequest) -> web.StreamResponse:
    """Hand a request to its parser, and block aiohttp's handler until it is released."""
    if request.transport is not None:
        cast("AiohttpRequestParser", request.transport).set_parse_result(request)
    never: asyncio.Future[web.StreamResponse] = asyncio.get_running_loop().create_future()
    return await never


def _find_head_error(request: web.BaseRequest) -> str | None:
    if request.version < HttpVersion10:
        return "HTTP before 1.0 is not supported."
    # aiohttp limits each header, but not their sum.
    if sum(map(len, chain.from_iterable(request.raw_headers))) > HEADER_BYTES_MAX:
        return _HEADERS_TOO_LARGE_MESSAGE
    return None


def _is_server_error(record: logging.LogRecord) -> bool:
    """Log filter that drops malformed-request errors, with which any client could flood the log."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


_aiohttp_log: Final = logging.getLogger(__name__)
_aiohttp_log.addFilter(_is_server_error)


# Request ids.

_REQUEST_ID_CHARS_MAX: Final = 128

_TRACEPARENT_REGEX: Final = re.compile(
    r"(?!ff|00.{53}.)"  # the invalid version ff, and version 00 with extra fields
    r"[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-[0-9a-f]{2}(?:-.*)?"
)


def extract_request_id(headers: Mapping[str, str]) -> str | None:
    """Return the client's own request id, or else ``TRACE-SPAN`` of its W3C ``traceparent``."""
    given = headers.get("X-Request-Id")
    if given and len(given) <= _REQUEST_ID_CHARS_MAX and given.isascii() and given.isprintable():
        return given
    found = (
        _TRACEPARENT_REGEX.fullmatch(headers["traceparent"]) if "traceparent" in headers else None
    )
    return None if found is None else f"{found[1]}-{found[2]}"
