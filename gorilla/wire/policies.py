"""Request and response bodies for policies, and parsers for their fields."""

from typing import Annotated, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.bodies import (
    HOLDERS_MAX,
    NO_CONTROL_CHARACTERS,
    Seconds,
    WireBody,
)
from gorilla.wire.fields import (
    NAME_CHARS_MAX,
    FieldRuleError,
    ParsedBy,
    parse_json_bool,
    parse_timeout_ms,
    validate_each,
    validate_name_text,
)
from gorilla.wire.lock_requests import RequestedSeconds, parse_holder_limit

OWNERS_MAX: Final = 64
"""Maximum number of owners that one policy may list."""

LOCK_DELAY_S_MAX: Final = 3_600


def parse_lock_delay_ms(raw: bytes) -> int:
    """Parse a lock delay. One that is too long is rejected, since capping it would be unsafe."""
    delay_ms = parse_timeout_ms(raw)
    if delay_ms > LOCK_DELAY_S_MAX * 1_000:
        raise FieldRuleError(f"must be at most {LOCK_DELAY_S_MAX} seconds")
    return delay_ms


def parse_policy_owners(raw: bytes) -> tuple[str, ...]:
    """Parse the list of owners that may acquire the locks of a policy."""
    try:
        names = msgspec.json.decode(raw, type=tuple[str, ...])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise FieldRuleError("must be a list of strings") from error
    if not 1 <= len(names) <= OWNERS_MAX:
        raise FieldRuleError(f"must be 1 to {OWNERS_MAX} owners")
    validate_each(names, validate_owner_pattern)
    return names


def validate_owner_pattern(text: str) -> str:
    """Validate an owner name, or an owner prefix followed by ``*``."""
    if "*" in text[:-1]:
        raise FieldRuleError("may have a * only as its last character")
    return validate_name_text(text)


Prefix = Annotated[
    str,
    Meta(
        max_length=NAME_CHARS_MAX,
        pattern=NO_CONTROL_CHARACTERS,
        description="The prefix of the locks' names; empty: all locks.",
    ),
]
OwnerOrPrefix = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=NAME_CHARS_MAX,
        pattern=r"^[^*\u0000-\u001f\u007f-\u009f]*\*?$",
    ),
]
Owners = Annotated[
    tuple[OwnerOrPrefix, ...],
    Meta(
        min_length=1,
        max_length=OWNERS_MAX,
        description="Owners that may acquire the locks: names, or prefixes of names followed by *.",
        examples=[["deploy-*", "anna"]],
    ),
    ParsedBy(parse_policy_owners),
]
HolderLimit = Annotated[
    int,
    Meta(
        ge=1,
        le=HOLDERS_MAX,
        description="The maximum number of holders of a lock, whatever limit they request.",
    ),
    ParsedBy(parse_holder_limit),
]
CountedLimit = Annotated[
    int,
    Meta(
        ge=1,
        le=HOLDERS_MAX,
        description="The limit of the counted locks. It replaces the limit of every request that "
        "has a limit of 2 or more, and must not be above maxHolders.",
    ),
    ParsedBy(parse_holder_limit),
]


class SetPolicyBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The rules of a policy. An omitted rule does not apply."""

    max_timeout: RequestedSeconds | UnsetType = UNSET
    """The maximum timeout in seconds; a longer timeout is lowered to this value."""
    max_lifetime: RequestedSeconds | UnsetType = UNSET
    """The maximum duration of a hold in seconds, including all extensions."""
    max_wait: RequestedSeconds | UnsetType = UNSET
    """The maximum wait in seconds; a longer wait is lowered to this value."""
    max_holders: HolderLimit | UnsetType = UNSET
    min_gap: RequestedSeconds | UnsetType = UNSET
    """The shortest time from one grant of a lock to the next (seconds)."""
    failed_runs_count: Annotated[bool, ParsedBy(parse_json_bool)] | UnsetType = UNSET
    """Whether a hold that was released with outcome failed also starts the minGap delay; true by
    default. Allowed only with minGap."""
    owners: Owners | UnsetType = UNSET
    reuse: Annotated[bool, ParsedBy(parse_json_bool)] | UnsetType = UNSET
    """Whether an owner that acquires a lock again gets its existing hold. If false, every request
    is treated as if it had reuse false. Default: true."""
    lock_delay: (
        Annotated[
            Annotated[int, Meta(ge=1, le=LOCK_DELAY_S_MAX)]
            | Annotated[float, Meta(gt=0, le=LOCK_DELAY_S_MAX)]
            | Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,2}(\.[0-9]{1,3})?$")],
            ParsedBy(parse_lock_delay_ms),
        ]
        | UnsetType
    ) = UNSET
    """How long the next grant is delayed after a hold has expired or was force-released (seconds).
    A normal release causes no delay."""
    limit: CountedLimit | UnsetType = UNSET


class PolicyBody(WireBody, frozen=True, kw_only=True):
    """The rules of all locks with this prefix, unless a policy with a longer prefix applies."""

    prefix: Prefix
    max_timeout: Seconds | UnsetType = UNSET
    max_lifetime: Seconds | UnsetType = UNSET
    max_wait: Seconds | UnsetType = UNSET
    max_holders: HolderLimit | UnsetType = UNSET
    min_gap: Seconds | UnsetType = UNSET
    failed_runs_count: bool | UnsetType = UNSET
    """Whether failed runs also start the minGap delay; absent means true."""
    owners: Owners | UnsetType = UNSET
    reuse: bool | UnsetType = UNSET
    """Whether an owner that acquires a lock again gets its existing hold; absent means true."""
    lock_delay: Seconds | UnsetType = UNSET
    limit: CountedLimit | UnsetType = UNSET


class PolicyListBody(WireBody, frozen=True, kw_only=True):
    """Policies in the order of their prefixes."""

    policies: tuple[PolicyBody, ...]


keep_old_names(__name__)
