"""One API call: extracts the handler's arguments from the request, and builds the response."""

from collections.abc import Callable
from typing import Any, Final, Protocol, TypeVar

import msgspec

from gorilla.api.declaration import ArgumentSource, Route
from gorilla.api.fingerprints import fingerprint_request
from gorilla.api.http.request import Request
from gorilla.api.http.responses import Response, encode_json
from gorilla.api.parameters import AGE_HEADER, PATH_PARAMETERS
from gorilla.api.problems import refusal_problem
from gorilla.api.router import Segments, decode_percent, parse_query
from gorilla.api.visibility import hide_invisible_locks
from gorilla.domain.outcomes import Replayed
from gorilla.service.access.rights import UNRESTRICTED_CALLER
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.fields import FieldRuleError, JsonBodyParser, QueryParser, ValidationErrors
from gorilla.wire.idempotency import (
    IDEMPOTENCY_KEY_HEADER,
    REPLAYED_HEADER,
    validate_idempotency_key,
)
from gorilla.wire.misplaced_query import body_parser_for_query
from gorilla.wire.problems import InvalidFieldsError, ProblemError

T = TypeVar("T")

HandlerResult = Response | msgspec.Struct | None

_REPLAYED_HEADERS: Final = ((REPLAYED_HEADER, "true"),)
_NO_CONTENT_RESPONSE: Final = Response(204)

# Looking up an enum member costs as much as a function call.
_SOURCE_PATH: Final = ArgumentSource.PATH
_SOURCE_QUERY: Final = ArgumentSource.QUERY
_SOURCE_IDEMPOTENCY_KEY: Final = ArgumentSource.KEY


class HandlerGate(Protocol):
    """Runs a call's handler only while the caller's credential is valid."""

    def is_valid(self, route: Route) -> bool: ...

    async def run_handler(self, call: "ApiCall", arguments: list[object]) -> HandlerResult: ...


class ApiCall:
    """A request together with its matched route.

    The methods that parse part of the request add validation errors to ``errors``, and return a
    default.

    Attributes:
        segments: The parameters of the path, still percent-encoded.
        query_text: The query string, still percent-encoded.
        headers: The request headers; an operation of a batch has none.
        caller: The authenticated caller; ``UNRESTRICTED_CALLER`` while access is open.
        gate: Runs the handler if access is enforced for this call; otherwise None.
        buffered_body: The body if it has arrived in full, or else None.
        content: The body, once it has been read.
        replayed: Whether the outcome is that of an earlier request with the same key.
        closes_connection: Whether to close the connection after a successful response with a body.
        audit_note: What the handler of an audited call adds to its record; only such calls have it.

    """

    __slots__ = (
        "_body",
        "_is_escaped",
        "_path",
        "_query",
        "_response_headers",
        "audit_note",
        "buffered_body",
        "caller",
        "closes_connection",
        "content",
        "errors",
        "gate",
        "headers",
        "query_text",
        "replayed",
        "request",
        "route",
        "segments",
    )

    audit_note: str

    def __init__(
        self, request: Request, route: Route, path: str, segments: Segments, query: str
    ) -> None:
        self.request = request
        self.route = route
        self.headers = request.headers
        self._path = path
        self._is_escaped = "%" in path or not path.isascii()
        self.segments = segments
        self.query_text = query
        self.errors = ValidationErrors()
        self.caller = UNRESTRICTED_CALLER
        self.gate: HandlerGate | None = None
        self.buffered_body = request.body
        self.content = b""
        self.replayed = self.closes_connection = False
        self._query: QueryParser | None = None
        self._body: JsonBodyParser | None = None
        self._response_headers: tuple[tuple[str, str], ...] = ()

    async def respond(self) -> Response:
        """Validate the request, run the handler, and hide the locks that the caller may not see.

        Raises:
            InvalidFieldsError: With all validation errors; the handler was not run.

        """
        route = self.route
        try:
            arguments = await self._parse_arguments()
            result: HandlerResult = await (
                route.handler(self, *arguments)
                if self.gate is None
                else self.gate.run_handler(self, arguments)
            )
        except ProblemError as problem:
            if self.replayed:
                problem.headers += _REPLAYED_HEADERS
            raise
        headers = _REPLAYED_HEADERS if self.replayed else self._response_headers
        if result is None:
            return Response(204, headers=headers) if headers else _NO_CONTENT_RESPONSE
        if not isinstance(result, msgspec.Struct):
            return result
        if self.caller is not UNRESTRICTED_CALLER and (may_see := self.caller.may_see) is not None:
            result = hide_invisible_locks(result, may_see)
        return Response(
            route.success.status, encode_json(result), headers=headers, close=self.closes_connection
        )

    async def _parse_arguments(self) -> list[object]:
        route = self.route
        values: list[object] = []
        for argument in route.arguments:
            source, name = argument.source, argument.name
            value: object
            if argument.read is not None:
                value = await argument.read(self)
            elif source is _SOURCE_PATH:
                value = self.parse_path_parameter(name)
            elif source is _SOURCE_QUERY:
                value = self.parse_query_parameter(name)
            else:
                if self._query is not None:
                    self.report_unknown_query_parameters()
                if route.body is not None and self._body is None:
                    await self.body()  # the key's fingerprint needs the body, too
                if source is _SOURCE_IDEMPOTENCY_KEY:
                    value = self.parse_idempotency_key()
                else:
                    value = self.parse_body_field(
                        name, argument.default, is_required=argument.is_required
                    )
            values.append(value)
        if self._query is not None:
            self.report_unknown_query_parameters()
        if self._body is not None:
            self._body.finish()
        elif self.errors:
            raise InvalidFieldsError(self.errors)
        return values

    # Methods for argument readers

    def parse_path_parameter(self, name: str) -> str:
        parameter, segment = (
            PATH_PARAMETERS[name],
            self.segments[self.route.path_parameter_indexes[name]],
        )
        try:
            return parameter.rule(decode_percent(segment) if self._is_escaped else segment)
        except FieldRuleError as error:
            self.errors.add(parameter.reported_as or name, str(error))
            return ""

    def query(self) -> QueryParser:
        if self._query is None:
            self._query = QueryParser(parse_query(self.query_text), self.errors)
        return self._query

    def parse_query_parameter(self, name: str) -> Any:  # noqa: ANN401  whatever its rule returns
        """Parse and consume a declared query parameter."""
        declared = self.route.query[name]
        if declared.required:
            value = self.query().required(name, declared.rule)
            return declared.default if value is None else value
        if not self.query_text:
            return declared.default
        return self.query().optional(name, declared.rule, declared.default)

    def report_unknown_query_parameters(self) -> None:
        """Record unconsumed query parameters as unknown, unless the route ignores them."""
        if self.route.strict_query:
            self.query().report_unknown_parameters()
            self._query = QueryParser({}, self.errors)

    def parse_header(self, name: str, rule: Callable[[str], T], default: T) -> T:
        given = self.headers.getall(name, ())
        if not given:
            return default
        if given[1:]:
            self.errors.add(name, "is given more than once")
            return default
        try:
            value = rule(given[0])
        except FieldRuleError as error:
            self.errors.add(name, str(error))
            return default
        return default if value is None else value

    async def body(self) -> JsonBodyParser:
        """Read the body on first use, and return it split into fields.

        Raises:
            ProblemError: The body is too large, too slow, of another media type, or not an object.

        """
        if self._body is None:
            route = self.route
            self.content = (
                await self.request.read() if self.buffered_body is None else self.buffered_body
            )
            # A route without parameters ignores the query, except for body fields in it.
            read: Callable[[bytes, ValidationErrors], JsonBodyParser] = JsonBodyParser
            if self.query_text and not route.query:
                path_ends_with_lock = route.template.endswith("{resource}")
                read = body_parser_for_query(
                    self.query_text, path_ends_with_lock=path_ends_with_lock
                )
            content = self.content if route.body_required else self.content or b"{}"
            self._body = read(content, self.errors)
        return self._body

    def parse_body_field(self, name: str, default: T, *, is_required: bool = False) -> T:
        """Parse and consume a body field with its declared rule; the body must have been read."""
        assert self._body is not None
        rule = self.route.rules[name]
        if not is_required:
            return self._body.optional(name, rule, default)
        value = self._body.required(name, rule)
        return default if value is None else value

    def parse_idempotency_key(self) -> IdempotencyKey | None:
        """Return the idempotency key and request fingerprint, or None; read the body first."""
        if IDEMPOTENCY_KEY_HEADER not in self.headers:
            return None
        key = self.parse_header(IDEMPOTENCY_KEY_HEADER, validate_idempotency_key, None)
        return None if key is None else self._add_fingerprint(key)

    def _add_fingerprint(self, key: str) -> IdempotencyKey:
        segments, content = self._path.split("/"), b""
        if self._is_escaped:
            segments = [
                one if "%" not in one and one.isascii() else decode_segment_if_valid(one)
                for one in segments
            ]
        if self.route.body is not None:
            content = (self.buffered_body or b"") if self._body is None else self._body.content
        fingerprint = fingerprint_request(
            self.route.method,
            segments,
            parse_query(self.query_text) if self.query_text else {},
            content,
            self.caller.holder_identity,
        )
        return IdempotencyKey(key, fingerprint)

    # Methods for handlers

    def admit_acquire(self, *, may_wait: bool) -> None:
        """Apply admission control to a new acquire, before any work is done for it.

        Raises:
            OverloadedError: The node can't serve another acquire in time.

        """
        self.request.admit_acquire(may_wait=may_wait)

    def has_lost_credential(self) -> bool:
        """Return whether access is enforced, and the caller's credential is no longer valid."""
        return self.gate is not None and not self.gate.is_valid(self.route)

    def unwrap_replayed(self, outcome: object) -> object:
        """Strip the ``Replayed`` wrapper from an outcome, and mark the response as replayed."""
        if type(outcome) is Replayed:
            self.replayed = True
            return outcome.outcome
        return outcome

    def expect_outcome(self, outcome: object, expected_type: type[T]) -> T:
        """Return a command's outcome if it has the expected type, or else raise it as a problem."""
        if isinstance(outcome, expected_type):
            return outcome
        outcome = self.unwrap_replayed(outcome)
        if isinstance(outcome, expected_type):
            return outcome
        raise refusal_problem(outcome)

    def set_age_header(self, age_ms: int | None, *, stale: bool) -> None:
        if stale:
            self._response_headers = ((AGE_HEADER, str(age_ms or 0)),)


def decode_segment_if_valid(segment: str) -> str:
    """Percent-decode a path segment, or return it unchanged if it is invalid."""
    try:
        return decode_percent(segment)
    except FieldRuleError:
        return segment
