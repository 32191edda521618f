"""Plain requests, which are read without aiohttp.

A request that arrives in one piece and has nothing unusual about it needs no parser, no stream and
no task of a connection: these take five times as long as the system needs for HTTP. Requests that
are not plain, or not well-formed, are left to aiohttp.
"""

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from aiohttp import HttpVersion, HttpVersion11
from multidict import CIMultiDict, CIMultiDictProxy
from typing_extensions import override

from gorilla.api.http.limits import HEADERS_MAX, PLAIN_BYTES_MAX
from gorilla.api.requests import RequestCall, request_id_of_trace

if TYPE_CHECKING:
    import asyncio

    from gorilla.api.http.connection import Connection

BODY_S_MAX: Final = 0.5
"""Time within which the body of a plain request may follow its headers."""

_HEAD: Final = re.compile(
    rb"(GET|POST|PUT|DELETE) (/api/v1/(?:locks|sessions|batch)[!-~]*) HTTP/1\.1\r\n"
    rb"((?:[\w!#$%&'*+.^`|~-]+:[\t -~]*\r\n)+)\r\n"
)
Headers = CIMultiDictProxy[str]

_UNUSUAL: Final = (
    "Transfer-Encoding",
    "Content-Encoding",
    "Expect",
    "Upgrade",
    "TE",
    "Trailer",
)
_MEDIA_TYPES: Final = {"application/json", "application/json; charset=utf-8"}


class BodyMissingError(Exception):
    """The body of a request has not arrived completely yet."""


class PlainRequest:
    """A request that has arrived in full; what it shares with aiohttp's has the same names."""

    __slots__ = ("body", "headers", "method", "protocol", "raw_path")

    version: HttpVersion = HttpVersion11

    def __init__(
        self,
        method: str,
        raw_path: str,
        headers: Headers,
        body: bytes,
        protocol: "Connection",
    ) -> None:
        """Take the parts of a request that came by ``protocol``."""
        self.method = method
        self.raw_path = raw_path
        self.headers = headers
        self.body = body
        self.protocol = protocol

    @property
    def transport(self) -> "asyncio.Transport | None":
        """The transport for its answer; None when the client is gone."""
        return self.protocol.transport


class PlainCall(RequestCall[PlainRequest]):
    """The call of a plain request."""

    __slots__ = ()

    @override
    async def _content(self) -> bytes:
        return self._request.body


def read_plain(data: bytes, protocol: "Connection") -> PlainRequest | None:
    """Read a plain request from ``data``; return None if it must be left to aiohttp.

    Args:
        data: All data since the end of the last request.
        protocol: The connection that it came by.

    Raises:
        BodyMissingError: The head is plain, and the rest of the body is missing: many clients
            send the body separately.

    """
    found = _HEAD.match(data) if len(data) <= PLAIN_BYTES_MAX else None
    if found is None:
        return None
    method, target, lines = found.groups()
    headers, length = _headers_of(lines)
    body = data[found.end() :]
    if headers is None or length < len(body):
        return None
    if length > len(body):
        raise BodyMissingError
    return PlainRequest(method.decode("ascii"), target.decode("ascii"), headers, body, protocol)


@lru_cache(maxsize=1_024)
def _headers_of(lines: bytes) -> tuple[Headers | None, int]:
    """Return the headers (None if they are not plain) and the length of the body.

    The result is cached, as most requests of a client have the same headers.
    """
    headers = CIMultiDict[str]()
    for line in lines.decode("ascii").split("\r\n")[:-1]:
        name, _, value = line.partition(":")
        if name in headers:
            return None, 0
        headers[name] = value.strip(" \t")
    length = headers.get("Content-Length", "0")
    if not (length.isdigit() and int(length) <= PLAIN_BYTES_MAX and _is_plain(headers)):
        return None, 0
    if "traceparent" in headers and (traced := request_id_of_trace(headers)) is not None:
        headers["X-Request-Id"] = traced  # here, where other requests have no work with it
    return CIMultiDictProxy(headers), int(length)


def _is_plain(headers: CIMultiDict[str]) -> bool:
    return (
        "Host" in headers
        and len(headers) <= HEADERS_MAX
        and headers.get("Connection", "keep-alive").lower() == "keep-alive"
        and headers.get("Content-Type", "application/json").lower() in _MEDIA_TYPES
        and not any(name in headers for name in _UNUSUAL)
    )
