"""The router, which finds the handler of a request. Paths are used as sent, without normalising.

The path is split before it is decoded. So a percent-encoded slash stays part of a name, and ``..``
is a name like any other.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import unquote_to_bytes

import msgspec

from gorilla.wire.fields import FieldRuleError, printable
from gorilla.wire.problems import (
    PROBLEMS,
    FieldError,
    InvalidFieldsError,
    ProblemCode,
    ProblemError,
)

if TYPE_CHECKING:
    from gorilla.api.http.answers import Answer
    from gorilla.api.requests import Call

Handler = Callable[["Call"], Awaitable["Answer"]]

QUERY_PARAMETERS_MAX: Final = 32

SLASH: Final = (
    "Write a / in the name of a lock as %2F: /api/v1/locks/team%2Fdeploy is the path of the lock "
    "'team/deploy'."
)
"""The hint for a path that may contain a name with a slash."""

NO_LOCK_TOKEN: Final = (
    "To release your own lock, end the path with the token from the acquire: DELETE "  # noqa: S105
    "/api/v1/locks/NAME/TOKEN. Without it, this call ends the hold of whoever has the lock now."
)
"""The hint for a forced release that may be a release whose token was left out."""

_TWICE: Final = "It contains /api/v1 twice: remove it from the address that the client was given."
_NAME: Final = "{resource}"
_BAD_PERCENT: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


class Parameter(msgspec.Struct, frozen=True, kw_only=True):
    """A parameter of the query, or a header, as the API document shows it."""

    name: str
    place: Literal["query", "header"] = "query"
    description: str
    schema: dict[str, object]
    examples: tuple[object, ...] = ()
    required: bool = False


class Follow(msgspec.Struct, frozen=True, kw_only=True):
    """A link from an answer to a call that it makes possible, with the parameters for it."""

    operation_id: str
    parameters: dict[str, str]
    """Runtime expressions of OpenAPI, like ``$response.body#/id``."""


class Success(msgspec.Struct, frozen=True, kw_only=True):
    """An answer that is not a problem, as the API document shows it."""

    status: int
    description: str
    body: type[msgspec.Struct] | None = None
    """Type of the JSON body; without one, ``media_type`` describes the body, if there is any."""
    media_type: str | None = None
    headers: tuple[tuple[str, str], ...] = ()
    """Names and descriptions of headers that only this answer has."""
    follows: tuple[Follow, ...] = ()
    """Links to the calls that are possible next."""
    parts: tuple[type[msgspec.Struct], ...] = ()
    """Types of the events in a stream."""


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """A call of the API: its method and path, its handler, and its description for the document."""

    method: str
    template: str
    """A path; a segment in braces is a parameter."""
    operation_id: str
    handler: Handler
    summary: str
    description: str
    tag: str
    success: Success
    problems: tuple[ProblemCode, ...] = ()
    """Problems that it may answer with, beyond those of every call."""
    body: type[msgspec.Struct] | None = None
    body_required: bool = True
    """Whether a body is required, if the call takes one."""
    body_fields_min: int = 0
    """Least number of the body's optional fields that must be present."""
    body_rules: dict[str, object] = {}
    """Additions to the body's JSON schema that its type can't express."""
    takes_key: bool = False
    """Whether an Idempotency-Key makes it safe to repeat."""
    instead_of_key: str = "check the outcome instead"
    """Advice for clients that send a key to a call that takes none."""
    is_operation: bool = False
    """Whether it is served in a batch; its answer must be small and immediate."""
    while_starting: bool = False
    """Whether a node serves it before it has applied its own log."""
    only_reads: bool = False
    """Whether it changes nothing, although its method may."""
    query: tuple[Parameter, ...] = ()
    example: dict[str, object] | None = None
    """An example of the request body."""

    @property
    def writes(self) -> bool:
        """Whether it changes anything."""
        return self.method != "GET" and not self.only_reads


class _RouteNode(msgspec.Struct):
    """A path template with its methods."""

    template: str
    literals: tuple[tuple[int, str], ...]
    parameters: tuple[int, ...]
    routes: dict[str, Route]
    allow: str = ""


class Router:
    """The table of routes by method and path."""

    def __init__(self, routes: Sequence[Route]) -> None:
        """Take all routes; no two may have the same method and template."""
        self.routes = tuple(routes)
        places: dict[str, _RouteNode] = {}
        for route in routes:
            place = places.setdefault(route.template, _place_of(route.template))
            assert route.method not in place.routes
            place.routes[route.method] = route
            if route.method == "GET":
                # The server leaves the body out; everything else of the answer is the same.
                place.routes["HEAD"] = route
        self._exact: dict[str, _RouteNode] = {}
        self._of_names = {
            template.removesuffix(_NAME): place
            for template, place in places.items()
            if template.endswith(_NAME)
        }
        self._by_length: dict[int, list[_RouteNode]] = {}
        for place in places.values():
            place.allow = ", ".join(sorted(place.routes))
            if place.parameters:
                length = len(place.literals) + len(place.parameters)
                self._by_length.setdefault(length, []).append(place)
            else:
                self._exact[place.template] = place
        for of_length in self._by_length.values():
            # A template with a literal segment comes before one with a parameter in its place.
            of_length.sort(key=lambda place: -len(place.literals))

    def find(self, method: str, path: str) -> tuple[Route, tuple[str, ...]]:
        """Find a route, and its path parameters as they were sent (still percent-encoded).

        Raises:
            ProblemError: ``not_found``, or ``method_not_allowed``.

        """
        place = self._exact.get(path)
        parameters: tuple[str, ...] = ()
        if place is None:
            place, parameters = self._match(path)
        route = place.routes.get(method)
        if route is None:
            meant = self._meant(path)
            hint = SLASH if meant is not None and method in meant.routes else ""
            detail = f"This path does not serve {method}; it serves {place.allow}. {hint}".rstrip()
            allow = (("Allow", place.allow),)
            raise ProblemError(ProblemCode.METHOD_NOT_ALLOWED, detail, headers=allow)
        return route, parameters

    def _match(self, path: str) -> tuple[_RouteNode, tuple[str, ...]]:
        segments = path.split("/")
        for place in self._by_length.get(len(segments), ()):
            for index, literal in place.literals:
                if segments[index] != literal:
                    break
            else:
                return place, tuple([segments[index] for index in place.parameters])
        detail = PROBLEMS[ProblemCode.NOT_FOUND].detail
        if self._meant(path) is not None:
            detail = f"{detail} {SLASH}"
        elif path.startswith("/api/v1/api/v1/"):
            detail = f"{detail} {_TWICE}"
        raise ProblemError(ProblemCode.NOT_FOUND, detail)

    def _meant(self, path: str) -> _RouteNode | None:
        """Return the node of a lock's path if ``path`` may be one, with a slash in the name."""
        for before, place in self._of_names.items():
            if path.startswith(before) and "/" in path[len(before) :]:
                return place
        return None


def _place_of(template: str) -> _RouteNode:
    segments = template.split("/")
    literals = tuple((i, s) for i, s in enumerate(segments) if not s.startswith("{"))
    parameters = tuple(i for i, s in enumerate(segments) if s.startswith("{"))
    return _RouteNode(template, literals, parameters, {})


def split_target(target: str) -> tuple[str, str]:
    """Split a request target into path and query, both as they were sent.

    Raises:
        ProblemError: The target is not a path (``*`` or an authority), or has a fragment.

    """
    if "#" in target:
        raise ProblemError(
            ProblemCode.INVALID_REQUEST, "A request target must not have a fragment."
        )
    if not target.startswith("/"):
        target = _without_authority(target)
    path, _, query = target.partition("?")
    return path, query


def _without_authority(target: str) -> str:
    """Turn the absolute form, which every server must accept, into the usual one."""
    scheme, separator, rest = target.partition("://")
    if not separator or scheme.lower() not in {"http", "https"}:
        raise ProblemError(ProblemCode.NOT_FOUND)
    authority = re.split(r"[/?]", rest, maxsplit=1)[0]
    after = rest[len(authority) :]
    return after if after.startswith("/") else f"/{after}"


def decode_percent(text: str) -> str:
    """Decode a path segment or a part of a query.

    Raises:
        FieldRuleError: An invalid percent sequence, or bytes that are not UTF-8.

    """
    if text.isascii() and "%" not in text:
        return text
    if _BAD_PERCENT.search(text):
        raise FieldRuleError("has an invalid percent sequence")
    try:
        # aiohttp passes bytes that are not UTF-8 as lone surrogates; here they are detected.
        return unquote_to_bytes(text.encode("utf-8", "surrogateescape")).decode()
    except UnicodeError as error:
        raise FieldRuleError("is not UTF-8") from error


def parse_query(query: str) -> dict[str, list[str]]:
    """Decode a query into its parameters, each with all its values.

    Raises:
        InvalidFieldsError: A part can't be decoded, or there are too many parameters.

    """
    values: dict[str, list[str]] = {}
    pairs = [pair for pair in query.split("&") if pair]
    if len(pairs) > QUERY_PARAMETERS_MAX:
        message = f"has more than {QUERY_PARAMETERS_MAX} parameters"
        raise InvalidFieldsError([FieldError("query", message)])
    for pair in pairs:
        name, _, value = pair.replace("+", " ").partition("=")
        try:
            values.setdefault(printable(decode_percent(name)), []).append(decode_percent(value))
        except FieldRuleError as error:
            raise InvalidFieldsError([FieldError("query", str(error))]) from error
    return values
