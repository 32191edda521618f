"""Request and response bodies for membership changes, and parsers for their fields."""

import re
from collections.abc import Callable
from typing import Annotated, Final

from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS, WireBody
from gorilla.wire.fields import (
    NAME_CHARS_MAX,
    FieldRuleError,
    ParsedBy,
    one_of,
    parse_json_string,
    validate_name_text,
)

CHANGE_S_DEFAULT: Final = 30.0
CHANGE_S_MIN: Final = 1.0
CHANGE_S_MAX: Final = 300.0
"""The longest time that a caller may wait for a membership change (seconds)."""

MEMBER_NAME_PATTERN: Final = r"^[A-Za-z0-9]([A-Za-z0-9_-]{0,61}[A-Za-z0-9])?$"

_PORT_PATTERN: Final = (
    r"([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
)
_IPV4_OCTET: Final = r"([1-9]?[0-9]|1[0-9]{2}|2[0-4][0-9]|25[0-5])"
_IPV4: Final = rf"([1-9][0-9]?|1[0-9]{{2}}|2[0-4][0-9]|25[0-5])(\.{_IPV4_OCTET}){{3}}"
_DNS_LABEL: Final = r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}"
_LAST_DNS_LABEL: Final = r"([A-Za-z][A-Za-z0-9_-]{0,62}|[0-9]{1,31}[A-Za-z][A-Za-z0-9_-]{0,31})"
_HOST_PATTERN: Final = rf"({_DNS_LABEL}\.)*{_LAST_DNS_LABEL}|{_IPV4}"
_IPV6_GROUP: Final = r"[1-9A-Fa-f][0-9A-Fa-f]{0,3}"
_IPV6: Final = rf"\[({_IPV6_GROUP}:){{7}}{_IPV6_GROUP}\]"
_SHORT_IPV6: Final = rf"\[({_IPV6_GROUP}:){{1,6}}:({_IPV6_GROUP})?\]"
_ADDRESS_PATTERN: Final = rf"^({_HOST_PATTERN}|{_IPV6}|{_SHORT_IPV6}):{_PORT_PATTERN}$"
_ADDRESS_CHARS_MAX: Final = 255
"""The maximum length of an address in the API document. The document allows only clearly valid
addresses, while nodes accept every address that is valid in a configuration."""

_MEMBER_NAME_REGEX: Final = re.compile(MEMBER_NAME_PATTERN)
_SECONDS_REGEX: Final = re.compile(r"[0-9]{1,3}(\.[0-9]{1,20})?")

_validate_true_or_false = one_of("true", "false")


def parse_member_name(raw: bytes) -> str:
    """Parse the name of a new member."""
    text = parse_json_string(raw)
    if not _MEMBER_NAME_REGEX.fullmatch(text):
        raise FieldRuleError(
            "must be 1 to 63 letters, digits, - and _, with a letter or digit first and last"
        )
    return text


def parse_member_key(raw: bytes) -> str | None:
    """Parse a member's id or name; return None for null."""
    return None if raw == b"null" else validate_name_text(parse_json_string(raw))


def parse_query_flag(text: str) -> bool:
    """Parse a boolean query parameter: ``true`` or ``false``."""
    return _validate_true_or_false(text) == "true"


def seconds_rule(low: float, high: float) -> Callable[[str], float]:
    """Return a rule that parses a number of seconds from ``low`` to ``high``, inclusive."""

    def rule(text: str) -> float:
        if _SECONDS_REGEX.fullmatch(text) and low <= float(text) <= high:
            return float(text)
        raise FieldRuleError(f"must be a number of seconds from {low:g} to {high:g}")

    return rule


MemberName = Annotated[
    str,
    Meta(
        pattern=MEMBER_NAME_PATTERN,
        description="1 to 63 letters, digits, - and _; it must begin and end with a letter or "
        "digit.",
    ),
    ParsedBy(parse_member_name),
]
MemberKey = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=NAME_CHARS_MAX,
        pattern=NO_CONTROL_CHARACTERS,
        description="A member's id or its name.",
    ),
    ParsedBy(parse_member_key),
]
HostPort = Annotated[
    str,
    Meta(
        pattern=_ADDRESS_PATTERN,
        max_length=_ADDRESS_CHARS_MAX,
        description="host:port at which others reach it; an IPv6 host in brackets.",
        examples=["10.0.0.7:4100", "[fd00::7]:4100"],
    ),
]


class AddMemberBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to add a node to the cluster."""

    name: MemberName
    peer: HostPort
    """The address at which the other members reach the new member, as host:port."""
    http: HostPort
    """The address of the new member's REST API, as host:port."""
    replaces: MemberKey | UnsetType | None = UNSET
    """The id or name of the member that the new node replaces."""


class MoveMemberBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to change one or both of a member's addresses; an omitted one is unchanged."""

    peer: HostPort | UnsetType = UNSET
    http: HostPort | UnsetType = UNSET


class TransferBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to transfer leadership."""

    to: MemberKey | UnsetType | None = UNSET
    """Id or name of the next leader; default: the most suitable member."""


class RosterMemberBody(WireBody, frozen=True, kw_only=True):
    """A member of the cluster."""

    id: str
    name: str
    http: str
    """The address of the member's REST API."""
    peer: str
    """The address at which the other members reach this member."""


class ChangeReportBody(WireBody, frozen=True, kw_only=True):
    """The result of a cluster change; for a dry run, what the change would do."""

    done: bool
    """Whether the change was made; false for a dry run."""
    steps: tuple[str, ...]
    """Human-readable descriptions of the steps, in order."""
    members: tuple[RosterMemberBody, ...]
    """The members after the change, by name."""
    quorum: Annotated[int, Meta(ge=1)]
    """How many members must be up."""
    tolerates: Annotated[int, Meta(ge=0)]
    """How many members may be down at once."""


keep_old_names(__name__)
