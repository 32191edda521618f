"""Path, query and header parameters, each with its parser and its entry in the API document."""

from collections.abc import Callable, Mapping
from typing import Final, Literal

import msgspec

from gorilla.wire import outer_holds, schedules
from gorilla.wire.access import TokenName
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS, Resource
from gorilla.wire.fields import (
    NAME_CHARS_MAX,
    TOKEN_CHARS_MAX,
    bounded_int,
    one_of,
    validate_name_text,
    validate_prefix_text,
    validate_printable,
)
from gorilla.wire.history import (
    CURSOR_PATTERN,
    TIME_PATTERN,
    parse_history_cursor,
    parse_timestamp_ms,
)
from gorilla.wire.membership import MemberKey, parse_query_flag

PAGE_SIZE_MAX: Final = 1_000
PAGE_SIZE_DEFAULT: Final = 100


class PathParameter(msgspec.Struct, frozen=True):
    description: str
    rule: Callable[[str], str]
    schema: Mapping[str, object]
    example: str
    reported_as: str = ""
    """The field name in validation errors, if it differs from the parameter's name."""


class RequestParameter(msgspec.Struct, frozen=True):
    """A query parameter or a request header."""

    name: str
    description: str
    rule: Callable[[str], object]
    schema: Mapping[str, object]
    default: object = None
    """The value that the handler gets if the parameter is absent."""
    required: bool = False
    place: Literal["query", "header"] = "query"
    argument: str = ""
    """The name of the handler's argument, if it differs from the parameter's name."""


def _text_schema(chars_max: int) -> dict[str, object]:
    return {
        "type": "string",
        "minLength": 1,
        "maxLength": chars_max,
        "pattern": NO_CONTROL_CHARACTERS,
    }


_PREFIX_SCHEMA: Final = {
    "type": "string",
    "maxLength": NAME_CHARS_MAX,
    "pattern": NO_CONTROL_CHARACTERS,
}


def _secret_parameter(description: str) -> PathParameter:
    schema = _text_schema(TOKEN_CHARS_MAX)
    return PathParameter(description, validate_printable, schema, "n1xQb0Jb6hT3jKp7Vv2YwE9s")


PATH_PARAMETERS: Final = {
    "resource": PathParameter(
        "The lock's name, percent-encoded as UTF-8 exactly once: a slash is sent as %2F. If your "
        "client encodes path parameters itself, pass the plain name, because %252F names another "
        "lock. Names are compared in NFC. The name of a new lock must not begin or end with white "
        "space, or contain invisible characters.",
        validate_name_text,
        msgspec.json.schema(Resource),
        "example/report",
    ),
    "token": _secret_parameter(
        "The token from the acquire or from the last extension; it is a secret."
    ),
    "group": _secret_parameter(
        "The group from the acquire of several locks, or from its last extension."
    ),
    "session": _secret_parameter("The session's id, a secret."),
    "machine": PathParameter(
        "The machine's name, as the job shows it.",
        validate_name_text,
        _text_schema(NAME_CHARS_MAX),
        "web-2",
    ),
    "name": PathParameter(
        "The token's name.",
        validate_name_text,
        msgspec.json.schema(TokenName),
        "ci-shop",
        reported_as="id",
    ),
    "id": PathParameter(
        "A member's id or its name.", validate_name_text, msgspec.json.schema(MemberKey), "n3"
    ),
}


def name_parameter(name: str, description: str, *, required: bool = False) -> RequestParameter:
    """Return a parameter for the name of a lock or an owner, or a part of one."""
    schema = {**_PREFIX_SCHEMA, "minLength": 1}
    return RequestParameter(name, description, validate_name_text, schema, required=required)


def text_parameter(name: str, description: str, *, required: bool = False) -> RequestParameter:
    return RequestParameter(
        name, description, validate_name_text, _text_schema(NAME_CHARS_MAX), "", required
    )


def prefix_parameter(
    name: str, description: str, *, default: str | None = "", required: bool = False
) -> RequestParameter:
    """Return a parameter for a name or a prefix, which may be empty."""
    return RequestParameter(
        name, description, validate_prefix_text, _PREFIX_SCHEMA, default, required
    )


def flag_parameter(name: str, description: str) -> RequestParameter:
    schema = {"type": "boolean", "default": False}
    return RequestParameter(name, description, parse_query_flag, schema, default=False)


def choice_parameter(
    name: str, description: str, choices: tuple[str, ...], default: str | None = None
) -> RequestParameter:
    schema = {"type": "string", "enum": list(choices), **({"default": default} if default else {})}
    return RequestParameter(name, description, one_of(*choices), schema, default)


def time_parameter(name: str, description: str) -> RequestParameter:
    """Return a timestamp parameter, parsed as milliseconds since 1970."""
    return RequestParameter(
        name, description, parse_timestamp_ms, {"type": "string", "pattern": TIME_PATTERN}
    )


def cursor_parameter(description: str) -> RequestParameter:
    """Return the ``cursor`` parameter for pages that come from the database."""
    return RequestParameter(
        "cursor", description, parse_history_cursor, {"type": "string", "pattern": CURSOR_PATTERN}
    )


def limit_parameter(description: str, maximum: int, default: int | None) -> RequestParameter:
    schema = {"type": "integer", "minimum": 1, "maximum": maximum}
    shown = {} if default is None else {"default": default}
    return RequestParameter(
        "limit", description, bounded_int(1, maximum), {**schema, **shown}, default
    )


def page_size_parameter(item_name: str) -> RequestParameter:
    return limit_parameter(
        f"The maximum number of {item_name} to return.", PAGE_SIZE_MAX, PAGE_SIZE_DEFAULT
    )


PREFIX_PARAMETER: Final = prefix_parameter("prefix", "Only locks whose names begin with this.")

PERIOD_HEADER_PARAMETER: Final = RequestParameter(
    schedules.PERIOD_HEADER,
    "With onceFor: the length in seconds of the period that the label names. Runs for different "
    "periods don't count for each other, although a day and a week may have the same label.",
    schedules.parse_period_header,
    {"type": "integer", "minimum": 1, "maximum": schedules.PERIOD_S_MAX},
    default=0,
    place="header",
)

UTC_OFFSET_HEADER_PARAMETER: Final = RequestParameter(
    schedules.UTC_OFFSET_HEADER,
    "With schedule: the offset of the caller's machine at startedAt, for a client that has guessed "
    "timeZone. The request is refused if that zone has another offset.",
    schedules.parse_utc_offset_minutes,
    {"type": "string", "pattern": schedules.UTC_OFFSET_PATTERN},
    default=None,
    place="header",
)

START_HEADER_PARAMETER: Final = RequestParameter(
    schedules.START_HEADER,
    "With schedule: explicit says that the start is deliberate, like a catch-up or a repeat, so it "
    "does not count as off schedule.",
    schedules.parse_start_header,
    {"type": "string", "enum": [schedules.EXPLICIT_START]},
    default="",
    place="header",
)

OUTER_HOLDS_HEADER_PARAMETER: Final = RequestParameter(
    outer_holds.OUTER_HOLDS_HEADER,
    "With wait: the holds that can't end before this request does, such as that of an enclosing "
    "gorilla run. Their holders count as waiting for it, so a deadlock through them is refused. "
    "Each is RESOURCE;FENCING_TOKEN;CREATED_AT, with the resource percent-encoded, and commas "
    "separate them. A hold that is over, or of another identity, is ignored.",
    outer_holds.parse_outer_holds,
    {
        "type": "string",
        "maxLength": outer_holds.HEADER_CHARS_MAX,
        "examples": ["accounts%2F7;41;2025-05-04T10:11:12"],
    },
    default=(),
    place="header",
)

AGE_HEADER: Final = "X-Gorilla-Age-Ms"

_CONSISTENCY_LEVELS: Final = ("linearizable", "stale")
_validate_consistency = one_of(*_CONSISTENCY_LEVELS)

CONSISTENCY_PARAMETER: Final = RequestParameter(
    "consistency",
    "linearizable: the current state, confirmed by a majority. stale: an immediate read of the "
    f"node's local state; the header {AGE_HEADER} gives its approximate age.",
    lambda text: _validate_consistency(text) == "stale",
    {"type": "string", "enum": list(_CONSISTENCY_LEVELS), "default": "linearizable"},
    default=False,
    argument="stale",
)
