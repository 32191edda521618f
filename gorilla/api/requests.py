"""A call as handlers see it: parameters, query and body, with their limits."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TypeVar

from typing_extensions import override

from gorilla.api.http.request import Request
from gorilla.api.router import Route, decode_percent, parse_query, split_target
from gorilla.service.access.rights import ANYBODY
from gorilla.service.replication.keys import Key
from gorilla.wire.astray import beside_query
from gorilla.wire.fields import (
    Body,
    Errors,
    FieldRuleError,
    Query,
    name_of,
    printable,
)
from gorilla.wire.idempotency import HEADER, fingerprint_of, key_of
from gorilla.wire.problems import FieldError, InvalidFieldsError

T = TypeVar("T")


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


class RequestCall(Call):
    """The call of a single HTTP request."""

    __slots__ = ("_request",)

    def __init__(self, request: Request, parameters: tuple[str, ...], query: str) -> None:
        super().__init__(parameters, query, request.request_id)
        self._request = request

    @override
    def admit(self, *, waits: bool) -> None:
        self._request.admit(waits=waits)

    @override
    def is_gone(self) -> bool:
        return self._request.is_gone()

    @override
    def transport(self) -> asyncio.Transport | None:
        return self._request.transport

    @override
    def address(self) -> str:
        return self._request.address()

    @override
    def hung_up(self) -> asyncio.Future[None]:
        return self._request.hung_up()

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
        path = split_target(self._request.target)[0]
        return self._key_of(key, self._request.method, path, body)

    @override
    async def _content(self) -> bytes:
        body = self._request.body
        return await self._request.read() if body is None else body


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


def check_key(request: Request, route: Route) -> None:
    """Refuse an idempotency key if the call does not support it: a repeat would not be safe."""
    if HEADER in request.headers and route.writes and not route.takes_key:
        message = f"is not supported by this call: {route.instead_of_key}"
        raise InvalidFieldsError([FieldError(HEADER, message)])
