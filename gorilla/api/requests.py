"""A call as handlers see it: parameters, query and body, with their limits."""

import asyncio
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Final, Generic, Protocol, TypeVar, cast

from aiohttp import HttpVersion10, HttpVersion11, web
from aiohttp.http_exceptions import HttpProcessingError
from multidict import CIMultiDictProxy
from typing_extensions import override

from gorilla.api.http.limits import HEADER_BYTES_MAX, HttpLimits
from gorilla.api.router import Route, decode_percent, parse_query, split_target
from gorilla.service.access.rights import ANYBODY
from gorilla.service.replication.keys import Key
from gorilla.wire.astray import beside_query
from gorilla.wire.fields import (
    BODY_BYTES_MAX,
    Body,
    Errors,
    FieldRuleError,
    Query,
    name_of,
    printable,
)
from gorilla.wire.idempotency import HEADER, fingerprint_of, key_of
from gorilla.wire.problems import FieldError, InvalidFieldsError, ProblemCode, ProblemError

if TYPE_CHECKING:
    from gorilla.api.http.connection import Connection
    from gorilla.api.http.plain import PlainRequest

_REQUEST_ID_CHARS_MAX: Final = 128

_TRACE_PARENT: Final = re.compile(
    r"(?!ff|00.{53}.)"  # no version, and version 0 with more than it has
    r"[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-[0-9a-f]{2}(?:-.*)?"
)

T = TypeVar("T")
R = TypeVar("R", bound="web.BaseRequest | PlainRequest")


class BrokenBodyError(ProblemError):
    """The body can't be read to its end, so the connection can't be used again."""


class Admit(Protocol):
    """The check that handlers of new acquires make before they do anything."""

    def __call__(self, *, waits: bool) -> None:
        """Raise an ``OverloadedError`` if the node can't answer another acquire in time."""
        ...


class Call(ABC):
    """A call on its way through a handler: its parameters, query, key and body."""

    __slots__ = ("_parameters", "_query", "_read_body", "caller", "errors", "request_id")

    def __init__(self, parameters: tuple[str, ...], query: str, request_id: str) -> None:
        """Take the parts of a call whose route was found.

        Args:
            parameters: Path parameters, still percent-encoded.
            query: Query, still percent-encoded.
            request_id: Id of the request that it came with.

        """
        self._parameters = parameters
        self._query = query
        self._read_body: Callable[[bytes, Errors], Body] = beside_query(query) if query else Body
        self.request_id = request_id
        self.errors = Errors()
        self.caller = ANYBODY
        """The sender; anybody while access is open."""

    @abstractmethod
    def admit(self, *, waits: bool) -> None:
        """Admit a new acquire; its handler calls this before it does anything.

        Raises:
            OverloadedError: The node can't answer another one in time.

        """

    @abstractmethod
    def hung_up(self) -> asyncio.Future[None]:
        """Return a future that is done when the client's connection is lost, the same each time.

        The handler itself is never cancelled. Wait for the future with ``asyncio.wait``, which does
        not cancel it, and for no longer than the call lasts.
        """

    @abstractmethod
    def header(self, name: str, rule: Callable[[str], T], default: T) -> T:
        """Read an optional header; a fault is recorded, and gives the default."""

    @abstractmethod
    def key(self, body: Body | None = None) -> Key | None:
        """Return the client's idempotency key, with a fingerprint of this request.

        A fault is recorded, so call this before the errors are raised. ``body`` is the body that
        was read, if there is one.
        """

    @abstractmethod
    def address(self) -> str:
        """Return the address that the request came from; empty if it is not known."""

    @abstractmethod
    async def _content(self) -> bytes:
        """Read the body; without one it is empty."""

    @abstractmethod
    def is_gone(self) -> bool:
        """Return whether the client's connection is already lost."""

    def transport(self) -> asyncio.Transport | None:
        """Return the connection of its own; None if it is lost, or if there is none."""
        return None

    def resource(self) -> str:
        """Return the resource in the path; a fault is recorded, and the result is empty."""
        return self.errors.check("resource", _resource_of, self._parameters[0]) or ""

    def named_lock(self) -> str | None:
        """Return the resource in the path, or None if it is invalid; this records nothing."""
        try:
            return _resource_of(self._parameters[0])
        except FieldRuleError:
            return None

    def token(self) -> str:
        """Return the token in the path; a fault is recorded, and the result is empty."""
        return self.errors.check("token", _token_of, self._parameters[1]) or ""

    def member(self) -> str:
        """Return the member id or name in the path; a fault is recorded, and gives an empty one."""
        return self.errors.check("id", _resource_of, self._parameters[0]) or ""

    def secret(self, name: str) -> str:
        """Return the secret in the path's first parameter; faults as in :meth:`token`."""
        return self.errors.check(name, _token_of, self._parameters[0]) or ""

    def query(self) -> Query:
        """Return the query's parameters; a handler that also reads a body must call this first."""
        self._read_body = Body
        return Query(parse_query(self._query), self.errors)

    async def body(self) -> Body:
        """Read the body.

        Raises:
            ProblemError: It is too large, too slow, of another media type, or not an object.

        """
        return self._read_body(await self._content(), self.errors)

    async def optional_body(self) -> Body:
        """Read the body; without one it has no fields.

        Raises:
            ProblemError: As :meth:`body` does.

        """
        return self._read_body(await self._content() or b"{}", self.errors)

    def _key_of(self, key: str, method: str, path: str, body: Body | None) -> Key:
        """Return a key with the fingerprint of this request."""
        content = b"" if body is None else body.content
        told = fingerprint_of(
            method,
            _segments_of(path),
            parse_query(self._query),
            content,
            self.caller.holder_identity,
        )
        return Key(key, told)


class RequestCall(Call, ABC, Generic[R]):
    """The call of a single HTTP request."""

    __slots__ = ("_admit", "_hung_up", "_limits", "_request")

    def __init__(
        self,
        request: R,
        parameters: tuple[str, ...],
        query: str,
        request_id: str,
        limits: HttpLimits,
        admit: "Admit",
    ) -> None:
        """Take a request whose route was found.

        Args:
            request: The request; its body may not have arrived yet.
            parameters: Path parameters, still percent-encoded.
            query: Query, still percent-encoded.
            request_id: Id for its answer.
            limits: The limits for clients.
            admit: See :class:`Admit`.

        """
        super().__init__(parameters, query, request_id)
        self._request = request
        self._admit = admit
        self._limits = limits
        self._hung_up: asyncio.Future[None] | None = None

    @override
    def admit(self, *, waits: bool) -> None:
        self._admit(waits=waits)

    @override
    def is_gone(self) -> bool:
        transport = self._request.transport
        return transport is None or transport.is_closing()

    @override
    def transport(self) -> asyncio.Transport | None:
        return self._request.transport

    @override
    def address(self) -> str:
        transport = self._request.transport
        peer = None if transport is None else transport.get_extra_info("peername")
        return str(peer[0]) if isinstance(peer, tuple) else ""

    @override
    def hung_up(self) -> asyncio.Future[None]:
        if self._hung_up is None:
            self._hung_up = cast("Connection", self._request.protocol).hang_up()
        return self._hung_up

    @override
    def header(self, name: str, rule: Callable[[str], T], default: T) -> T:
        given = self._request.headers.getall(name, ())
        if len(given) > 1:
            self.errors.add(name, "is given more than once")
        if len(given) != 1:
            return default
        value = self.errors.check(name, rule, given[0])
        return default if value is None else value

    @override
    def key(self, body: Body | None = None) -> Key | None:
        key = self.header(HEADER, key_of, None)
        if key is None:
            return None
        path = split_target(self._request.raw_path)[0]
        return self._key_of(key, self._request.method, path, body)


class StreamedCall(RequestCall[web.BaseRequest]):
    """The call of a request that aiohttp parsed."""

    __slots__ = ()

    @override
    async def _content(self) -> bytes:
        return await _read(self._request, self._limits.body_s_max)


def _resource_of(text: str) -> str:
    return name_of(decode_percent(text))


def _token_of(text: str) -> str:
    return printable(decode_percent(text))


def _segments_of(path: str) -> list[str]:
    """Return the decoded segments of a path; a segment that can't be decoded stays as it is."""
    segments = []
    for segment in path.split("/"):
        try:
            segments.append(decode_percent(segment))
        except FieldRuleError:
            segments.append(segment)
    return segments


def check_key(request: "web.BaseRequest | PlainRequest", route: Route) -> None:
    """Refuse an idempotency key if the call does not support it: a repeat would not be safe."""
    if HEADER in request.headers and route.writes and not route.takes_key:
        message = f"is not supported by this call: {route.instead_of_key}"
        raise InvalidFieldsError([FieldError(HEADER, message)])


def request_id_of(headers: Mapping[str, str]) -> str | None:
    """Return the client's own request id if it sent a usable one, or None."""
    given = headers.get("X-Request-Id")
    if given and len(given) <= _REQUEST_ID_CHARS_MAX and given.isascii() and given.isprintable():
        return given
    return None


def request_id_of_trace(headers: Mapping[str, str]) -> str | None:
    """Return the request id for a part of a trace, ``TRACE-SPAN``, or None.

    This is for clients that send a ``traceparent`` (W3C Trace Context) and no id of their own.
    """
    found = _TRACE_PARENT.fullmatch(headers.get("traceparent", ""))
    return None if found is None or request_id_of(headers) else f"{found[1]}-{found[2]}"


def check_head(request: web.BaseRequest) -> None:
    """Refuse headers that are too large in sum (the parser limits each), and HTTP before 1.0."""
    if request.version < HttpVersion10:
        raise BrokenBodyError(ProblemCode.INVALID_REQUEST, "HTTP before 1.0 is not supported.")
    if sum(map(len, chain.from_iterable(request.raw_headers))) > HEADER_BYTES_MAX:
        detail = f"The headers together exceed {HEADER_BYTES_MAX} bytes."
        raise BrokenBodyError(ProblemCode.INVALID_REQUEST, detail)


async def _read(request: web.BaseRequest, time_s_max: float) -> bytes:
    if not request.body_exists:
        return b""
    length = request.headers.get("Content-Length")
    if length is not None and int(length) > BODY_BYTES_MAX:
        raise BrokenBodyError(ProblemCode.BODY_TOO_LARGE)
    _check_media_type(request.headers)
    content = request.content
    if not content.is_eof() or content.exception() is not None:
        return await _read_rest(request, time_s_max)
    body = content.read_nowait(-1)
    if len(body) > BODY_BYTES_MAX:
        raise BrokenBodyError(ProblemCode.BODY_TOO_LARGE)
    return body


async def _read_rest(request: web.BaseRequest, time_s_max: float) -> bytes:
    """Read a body that has not arrived completely yet."""
    if request.headers.get("Expect", "").lower() == "100-continue":
        _say_continue(request)
    pieces = bytearray()
    try:
        if request.transport is None:
            raise ConnectionResetError
        async with asyncio.timeout(time_s_max):
            while piece := await request.content.readany():
                pieces += piece
                if len(pieces) > BODY_BYTES_MAX:
                    raise BrokenBodyError(ProblemCode.BODY_TOO_LARGE)
    except TimeoutError as error:
        detail = f"The body did not arrive within {time_s_max:g} s."
        raise BrokenBodyError(ProblemCode.INVALID_REQUEST, detail) from error
    except (web.RequestPayloadError, HttpProcessingError) as error:
        detail = "The body's transfer coding is invalid."
        raise BrokenBodyError(ProblemCode.INVALID_REQUEST, detail) from error
    except ConnectionError as error:
        # Nobody will read this answer, but it keeps a client's fault out of the error log.
        detail = "The connection ended before the body did."
        raise BrokenBodyError(ProblemCode.INVALID_REQUEST, detail) from error
    return bytes(pieces)


def _say_continue(request: web.BaseRequest) -> None:
    transport = request.transport
    if transport is not None and request.version >= HttpVersion11:
        transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")


def _check_media_type(headers: CIMultiDictProxy[str]) -> None:
    """Refuse a body that is declared as other than JSON in UTF-8; without a type it is accepted."""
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
