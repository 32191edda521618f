"""The router, which finds the handler of a request. Paths are used as sent, without normalising.

The path is split before it is decoded. So a percent-encoded slash stays part of a name, and ``..``
is a name like any other.
"""

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import itemgetter
from typing import Final
from urllib.parse import unquote_to_bytes

import msgspec

from gorilla.api.declaration import Route
from gorilla.wire.fields import FieldRuleError, validate_printable
from gorilla.wire.problems import (
    PROBLEMS,
    FieldError,
    InvalidFieldsError,
    ProblemCode,
    ProblemError,
)

QUERY_PARAMETERS_MAX: Final = 32

ESCAPE_SLASH_HINT: Final = (
    "Percent-encode a lock's name exactly once: /api/v1/locks/team%2Fdeploy is the path of the "
    "lock 'team/deploy'. Some HTTP libraries encode that again, to team%252Fdeploy, which is "
    "another lock: check that the response's resource is your name."
)
"""The hint in the error for a path that may contain a lock name with an unescaped slash."""

_TRAILING_SLASH_HINT: Final = (
    "Leave out the / at its end, or add the name or token that is missing there."
)
_DOUBLED_PREFIX_HINT: Final = (
    "It contains /api/v1 twice: remove it from the address that the client was given."
)
_MISSING_PREFIX_HINT: Final = "The paths of the API begin with /api/v1/."
_RESOURCE_PLACEHOLDER: Final = "{resource}"
_INVALID_PERCENT_ESCAPE_REGEX: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


Segments = Sequence[str]
_SegmentSelector = Callable[[Segments], Segments]


class _PathTemplateGroup(msgspec.Struct):
    """The path templates with the same number of segments and the same parameter positions."""

    pick_literals: _SegmentSelector
    pick_parameters: _SegmentSelector
    templates: dict[Segments, dict[str, Route]]
    """Maps a template's literal segments to its routes by method."""


class Router:
    def __init__(self, routes: Sequence[Route]) -> None:
        """Index the routes; no two may have the same method and template."""
        self.routes = tuple(routes)
        self._templates: dict[str, dict[str, Route]] = {}
        for route in routes:
            methods = self._templates.setdefault(route.template, {})
            assert route.method not in methods
            methods[route.method] = route
            if route.method == "GET":
                # The server omits the body; the rest of the response is the same.
                methods["HEAD"] = route
        self._routes_ending_in_name = {
            template.removesuffix(_RESOURCE_PLACEHOLDER): methods
            for template, methods in self._templates.items()
            if template.endswith(_RESOURCE_PLACEHOLDER)
        }
        self._shapes = _group_templates(self._templates)

    def find(self, method: str, path: str) -> tuple[Route, Segments]:
        """Find a route, and its path parameters as they were sent (still percent-encoded).

        Raises:
            ProblemError: ``not_found``, or ``method_not_allowed``.

        """
        segments = path.split("/")
        for shape in self._shapes.get(len(segments), ()):
            literals = shape.pick_literals(segments)
            if literals in shape.templates:
                methods = shape.templates[literals]
                if method not in methods:
                    raise self._method_not_allowed_problem(method, path, ", ".join(sorted(methods)))
                return methods[method], shape.pick_parameters(segments)
        raise self._not_found_problem(path)

    def _method_not_allowed_problem(self, method: str, path: str, allow: str) -> ProblemError:
        hint = ESCAPE_SLASH_HINT if method in self._routes_if_slash_escaped(path) else ""
        hint = _TRAILING_SLASH_HINT if path.endswith("/") else hint
        detail = f"This path does not serve {method}; it serves {allow}. {hint}".rstrip()
        return ProblemError(ProblemCode.METHOD_NOT_ALLOWED, detail, headers=(("Allow", allow),))

    def _not_found_problem(self, path: str) -> ProblemError:
        detail = PROBLEMS[ProblemCode.NOT_FOUND].detail
        if path.endswith("/") and path.startswith("/api/v1/"):
            detail = f"{detail} {_TRAILING_SLASH_HINT}"
        elif self._routes_if_slash_escaped(path):
            detail = f"{detail} {ESCAPE_SLASH_HINT}"
        elif path.startswith("/api/v1/api/v1/"):
            detail = f"{detail} {_DOUBLED_PREFIX_HINT}"
        elif not path.startswith("/api/"):
            detail = f"{detail} {_MISSING_PREFIX_HINT}"
        return ProblemError(ProblemCode.NOT_FOUND, detail)

    def _routes_if_slash_escaped(self, path: str) -> dict[str, Route]:
        """Return the routes that ``path`` would match if its lock name's slashes were escaped."""
        for before, methods in self._routes_ending_in_name.items():
            if path.startswith(before) and "/" in path[len(before) :]:
                return methods
        return {}


def _group_templates(templates: dict[str, dict[str, Route]]) -> dict[int, list[_PathTemplateGroup]]:
    """Group the templates into shapes, by segment count and in matching order."""
    shapes: dict[tuple[bool, ...], _PathTemplateGroup] = {}
    for template, methods in templates.items():
        segments = template.split("/")
        form = tuple(segment.startswith("{") for segment in segments)
        literals = _make_segment_selector(
            [at for at, is_parameter in enumerate(form) if not is_parameter]
        )
        parameters = _make_segment_selector(
            [at for at, is_parameter in enumerate(form) if is_parameter]
        )
        shape = shapes.setdefault(form, _PathTemplateGroup(literals, parameters, {}))
        shape.templates[literals(segments)] = methods
    by_length: dict[int, list[_PathTemplateGroup]] = {}
    # A template with a literal segment comes before one with a parameter in its place.
    for form in sorted(shapes, key=sum):
        by_length.setdefault(len(form), []).append(shapes[form])
    return by_length


def _make_segment_selector(indexes: list[int]) -> _SegmentSelector:
    """Return a function that selects the path segments at the indexes ``indexes``."""
    if len(indexes) > 1:
        return itemgetter(*indexes)
    return itemgetter(slice(indexes[0], indexes[0] + 1) if indexes else slice(0))


def split_target(target: str) -> tuple[str, str]:
    """Split a request target into path and query, both as they were sent.

    Raises:
        ProblemError: The target is not a path (``*`` or an authority), or has a fragment.

    """
    if "#" in target:
        raise ProblemError(
            ProblemCode.INVALID_REQUEST, "A request target must not have a fragment."
        )
    if target[:1] != "/":
        target = _strip_authority(target)
    path, _, query = target.partition("?")
    return path, query


def _strip_authority(target: str) -> str:
    """Convert an absolute-form target, which every server must accept, to origin form."""
    scheme, separator, rest = target.partition("://")
    if not separator or scheme.lower() not in {"http", "https"}:
        detail = f"{PROBLEMS[ProblemCode.NOT_FOUND].detail} {_MISSING_PREFIX_HINT}"
        raise ProblemError(ProblemCode.NOT_FOUND, detail)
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
    return _decode_escapes(text)


@lru_cache(maxsize=1_024)  # a name is decoded for the handler and the fingerprint of each request
def _decode_escapes(text: str) -> str:
    if _INVALID_PERCENT_ESCAPE_REGEX.search(text):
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
            values.setdefault(validate_printable(decode_percent(name)), []).append(
                decode_percent(value)
            )
        except FieldRuleError as error:
            raise InvalidFieldsError([FieldError("query", str(error))]) from error
    return values
