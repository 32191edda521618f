"""A minimal HTTP/1.1 request encoder and response parser for the blocking transport.

This is on the hot path of every lock, where ``http.client`` took more time than all the rest of the
client. A malformed response raises ``OSError``, and its connection is closed.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from gorilla.client.core.ports import RESPONSE_BODY_BYTES_MAX
from gorilla.client.transports.common import (
    DEFAULT_PORTS,
    HUNG_UP,
    RESPONSE_TOO_LARGE_MESSAGE,
    EndpointUrl,
)

HEAD_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a response head, and of a line between two chunks."""

_STATUSES_WITHOUT_BODY: Final = (204, 304)
_FINAL_STATUS_MIN: Final = 200
_STATUS_LINE: Final = re.compile(r"HTTP/1\.([01]) ([1-9][0-9][0-9])(?: |$)")
_CHUNK_SIZE_PATTERN: Final = rb"([0-9a-fA-F]{1,16})[ \t]*(?:;.*)?"
_CONTENT_LENGTH_DIGITS_MAX: Final = 18


def format_host_header(url: EndpointUrl) -> str:
    """Return the value of the ``Host`` header."""
    host = f"[{url.host.partition('%')[0]}]" if ":" in url.host else url.host.rstrip(".")
    return host if url.port == DEFAULT_PORTS[url.scheme] else f"{host}:{url.port}"


def encode_request(
    method: str, target: str, host: str, headers: Mapping[str, str], body: bytes | None
) -> bytes:
    """Encode a complete request; sent in one packet, it wakes the node only once.

    Raises:
        ValueError: A header contains a line break, or a character that can't be encoded.

    """
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", *map(": ".join, headers.items())]
    if body is not None or method in {"POST", "PUT"}:
        lines.append(f"Content-Length: {len(body or b'')}")
    head = "\r\n".join(lines).encode("latin-1")
    if not head.count(b"\n") == head.count(b"\r") == len(lines) - 1:
        raise ValueError("a header must not have a line break")
    return b"%b\r\n\r\n%b" % (head, body or b"")


class Response:
    """A response whose head has been read; interim (1xx) responses from proxies are skipped.

    Attributes:
        headers: The headers, keyed by lower-case name.

    """

    def __init__(self, receive: Callable[[], bytes], received: bytes = b"") -> None:
        """Read the head from ``received``, then from ``receive``, which returns no bytes at EOF."""
        self._receive = receive
        self._buffer = received
        version, self.status, lines = self._read_head()
        while self.status < _FINAL_STATUS_MIN:
            version, self.status, lines = self._read_head()
        headers: dict[str, str] = {}
        self.headers = headers
        for line in lines:
            name, _, value = line.partition(":")
            name, value = name.lower(), value.strip()
            headers[name] = f"{headers[name]}, {value}" if name in headers else value
        self._is_keep_alive = (
            version == "1" and "close" not in headers.get("connection", "").lower()
        )
        self._is_chunked = self._had_chunk = False
        self._left: int | None = 0
        """Bytes remaining in the body or the current chunk, or None to read until EOF."""
        if self.status in _STATUSES_WITHOUT_BODY:
            return
        if "transfer-encoding" in headers:
            if headers["transfer-encoding"].lower() != "chunked":
                raise OSError("the response has an unknown Transfer-Encoding")
            self._is_chunked = True
        elif (length := headers.get("content-length")) is None:
            self._left = None
        elif length.isdecimal() and len(length) <= _CONTENT_LENGTH_DIGITS_MAX:
            self._left = int(length)
        else:
            raise OSError("the response has an invalid Content-Length")

    @property
    def leaves_connection_usable(self) -> bool:
        """Whether the body was fully read, no bytes followed, and the peer allows keep-alive."""
        return self._is_keep_alive and self._left == 0 and not (self._is_chunked or self._buffer)

    def read(self) -> bytes:
        """Return the whole body."""
        body = bytearray()
        while piece := self.read_some():
            body += piece
            if len(body) > RESPONSE_BODY_BYTES_MAX:
                raise OSError(RESPONSE_TOO_LARGE_MESSAGE)
        return bytes(body)

    def read_some(self) -> bytes:
        """Return the next available bytes of the body; empty at its end."""
        if self._is_chunked and not self._left:
            self._left = self._next_chunk_size()
        left = self._left
        if left == 0:
            return b""
        data = self._buffer or self._receive()
        if left is None:
            self._buffer = b""
            return data
        if not data:
            raise OSError("the response was cut off")
        piece, self._buffer = data[:left], data[left:]
        self._left = left - len(piece)
        return piece

    def _read_head(self) -> tuple[str, int, list[str]]:
        """Read a response head; return the HTTP minor version, the status and the header lines."""
        self._buffer = self._buffer or self._receive()
        if not b"HTTP/".startswith(self._buffer[:5]):
            raise OSError(f"the response is not HTTP: it begins with {self._buffer[:20]!r}")
        first, *lines = self._read_until(b"\r\n\r\n", HUNG_UP).decode("latin-1").split("\r\n")
        if (found := _STATUS_LINE.match(first)) is None:
            raise OSError(f"the response is not HTTP/1: it begins with {first[:20]!r}")
        return found[1], int(found[2]), lines

    def _next_chunk_size(self) -> int:
        is_too_long = self._had_chunk and self._read_line()  # a line break ends the previous chunk
        self._had_chunk = True
        found = None if is_too_long else re.fullmatch(_CHUNK_SIZE_PATTERN, self._read_line())
        if found is None:
            raise OSError("the response has an invalid chunk")
        size = int(found[1], 16)
        if not size:
            while self._read_line():  # a trailer
                pass
            self._is_chunked = False
        return size

    def _read_line(self) -> bytes:
        return self._read_until(b"\r\n", "the response was cut off")

    def _read_until(self, end: bytes, cut_off: str) -> bytes:
        """Read up to the delimiter ``end``, consume it, and return the bytes before it."""
        start = 0
        while (at := self._buffer.find(end, start)) < 0:
            if len(self._buffer) > HEAD_BYTES_MAX:
                raise OSError(f"the response has a head of more than {HEAD_BYTES_MAX} bytes")
            start = max(0, len(self._buffer) - len(end))
            if not (more := self._receive()):
                raise OSError(cut_off)
            self._buffer += more
        before, self._buffer = self._buffer[:at], self._buffer[at + len(end) :]
        return before
