"""The router, which finds the handler of a request. Paths are used as sent, without normalising.

The path is split before it is decoded. So a percent-encoded slash stays part of a name, and ``..``
is a name like any other.
"""

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import unquote_to_bytes

import msgspec

from gorilla.api.declaration import Route
from gorilla.wire.fields import FieldRuleError, printable
from gorilla.wire.problems import (
    PROBLEMS,
    FieldError,
    InvalidFieldsError,
    ProblemCode,
    ProblemError,
)

QUERY_PARAMETERS_MAX: Final = 32

SLASH: Final = (
    "Write a / in the name of a lock as %2F: /api/v1/locks/team%2Fdeploy is the path of the lock "
    "'team/deploy'."
)
"""The hint for a path that may contain a name with a slash."""

_TWICE: Final = "It contains /api/v1 twice: remove it from the address that the client was given."
_NAME: Final = "{resource}"
_BAD_PERCENT: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


class _RouteNode(msgspec.Struct):
    """A path template with its methods."""

    template: str
    literals: tuple[tuple[int, str], ...]
    parameters: tuple[int, ...]
    routes: dict[str, Route]
    allow: str = ""


class Router:
    def __init__(self, routes: Sequence[Route]) -> None:
        """Take all routes; no two may have the same method and template."""
        self.routes = tuple(routes)
        nodes: dict[str, _RouteNode] = {}
        for route in routes:
            node = nodes.setdefault(route.template, _node_of(route.template))
            assert route.method not in node.routes
            node.routes[route.method] = route
            if route.method == "GET":
                # The server leaves the body out; everything else of the answer is the same.
                node.routes["HEAD"] = route
        self._exact: dict[str, _RouteNode] = {}
        self._of_names = {
            template.removesuffix(_NAME): node
            for template, node in nodes.items()
            if template.endswith(_NAME)
        }
        self._by_length: dict[int, list[_RouteNode]] = {}
        for node in nodes.values():
            node.allow = ", ".join(sorted(node.routes))
            if node.parameters:
                length = len(node.literals) + len(node.parameters)
                self._by_length.setdefault(length, []).append(node)
            else:
                self._exact[node.template] = node
        for of_length in self._by_length.values():
            # A template with a literal segment comes before one with a parameter in its place.
            of_length.sort(key=lambda node: -len(node.literals))

    def find(self, method: str, path: str) -> tuple[Route, tuple[str, ...]]:
        """Find a route, and its path parameters as they were sent (still percent-encoded).

        Raises:
            ProblemError: ``not_found``, or ``method_not_allowed``.

        """
        node = self._exact.get(path)
        parameters: tuple[str, ...] = ()
        if node is None:
            node, parameters = self._match(path)
        route = node.routes.get(method)
        if route is None:
            meant = self._meant(path)
            hint = SLASH if meant is not None and method in meant.routes else ""
            detail = f"This path does not serve {method}; it serves {node.allow}. {hint}".rstrip()
            allow = (("Allow", node.allow),)
            raise ProblemError(ProblemCode.METHOD_NOT_ALLOWED, detail, headers=allow)
        return route, parameters

    def _match(self, path: str) -> tuple[_RouteNode, tuple[str, ...]]:
        segments = path.split("/")
        for node in self._by_length.get(len(segments), ()):
            for index, literal in node.literals:
                if segments[index] != literal:
                    break
            else:
                return node, tuple([segments[index] for index in node.parameters])
        detail = PROBLEMS[ProblemCode.NOT_FOUND].detail
        if self._meant(path) is not None:
            detail = f"{detail} {SLASH}"
        elif path.startswith("/api/v1/api/v1/"):
            detail = f"{detail} {_TWICE}"
        raise ProblemError(ProblemCode.NOT_FOUND, detail)

    def _meant(self, path: str) -> _RouteNode | None:
        """Return the node of a lock's path if ``path`` may be one, with a slash in the name."""
        for before, node in self._of_names.items():
            if path.startswith(before) and "/" in path[len(before) :]:
                return node
        return None


def _node_of(template: str) -> _RouteNode:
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
