"""Request and response bodies for access control: callers, their rights, and access tokens."""

import contextlib
import re
from collections.abc import Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS, Milliseconds, Seconds, Timestamp, WireBody
from gorilla.wire.fields import (
    NAME_CHARS_MAX,
    FieldRuleError,
    ParsedBy,
    parse_json_string,
    parse_wait_ms,
    validate_each,
    validate_prefix_text,
)
from gorilla.wire.lock_requests import RequestedSeconds
from gorilla.wire.policies import OwnerOrPrefix, validate_owner_pattern

GRANTS_MAX: Final = 16
"""Maximum number of grants per token."""

PATTERNS_MAX: Final = 64
"""Maximum number of prefixes in one grant, and also of owners in one grant."""

TOKEN_NAME_PATTERN: Final = r"^[A-Za-z0-9][A-Za-z0-9._@/+-]{0,99}$"  # noqa: S105  of a name
DIGEST_PATTERN: Final = r"^[0-9a-f]{64}$"

EXPIRY_WARNING_S: Final = 7 * 86_400
"""How long before a token expires the warnings about it begin (seconds)."""

RIGHTS: Final = ("look", "lock", "break", "operate")

_TOKEN_NAME_REGEX: Final = re.compile(TOKEN_NAME_PATTERN)
_DIGEST_REGEX: Final = re.compile(DIGEST_PATTERN)


def validate_token_name(text: str) -> str:
    """Validate an access token's name."""
    if not _TOKEN_NAME_REGEX.fullmatch(text):
        raise FieldRuleError(
            "must have 1 to 100 letters, digits, or . _ @ / + -, and begin with a letter or digit"
        )
    return text


def parse_token_name(raw: bytes) -> str:
    """Parse an access token's name from raw JSON."""
    return validate_token_name(parse_json_string(raw))


def parse_token_digest(raw: bytes) -> bytes:
    """Parse a token's SHA-256 digest from a hexadecimal JSON string."""
    text = parse_json_string(raw).lower()
    if not _DIGEST_REGEX.fullmatch(text):
        raise FieldRuleError("must be a SHA-256 in hex: 64 characters of 0-9 and a-f")
    return bytes.fromhex(text)


RightName = Annotated[
    Literal["look", "lock", "break", "operate"],
    Meta(
        description="look: see locks, their holders, events and history. lock: acquire, extend and "
        "release locks, and wait for them. break: force or request the release of others' "
        "locks. operate: change policies, members, snapshots and tokens. Each includes look."
    ),
]
TokenName = Annotated[
    str,
    Meta(
        pattern=TOKEN_NAME_PATTERN,
        description="1 to 100 letters, digits, and . _ @ / + - after the first character.",
        examples=["ci-shop"],
    ),
    ParsedBy(parse_token_name),
]
Prefix = Annotated[str, Meta(max_length=NAME_CHARS_MAX, pattern=NO_CONTROL_CHARACTERS)]
Prefixes = Annotated[
    tuple[Prefix, ...],
    Meta(
        min_length=1,
        max_length=PATTERNS_MAX,
        description="The rights apply to locks whose names begin with one of these. An empty "
        "prefix means all locks.",
    ),
]
Owners = Annotated[
    tuple[OwnerOrPrefix, ...],
    Meta(
        min_length=1,
        max_length=PATTERNS_MAX,
        description="The owner names that may be used to acquire locks: names, or prefixes that "
        "end in *. Absent: any owner.",
    ),
]
Digest = Annotated[
    str,
    Meta(
        pattern=DIGEST_PATTERN,
        description="SHA-256 of a token that you generated, in hex, so that the token never "
        "leaves your machine. It must begin with gorilla_ and be hard to guess. Absent: the node "
        "generates one.",
    ),
    ParsedBy(parse_token_digest),
]


class GrantBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A set of rights on the locks that match the given prefixes."""

    may: Annotated[tuple[RightName, ...], Meta(min_length=1, max_length=len(RIGHTS))]
    prefixes: Prefixes = ("",)
    owners: Owners | UnsetType = UNSET


def parse_grants(raw: bytes) -> tuple[GrantBody, ...]:
    """Parse and validate a JSON list of grants."""
    try:
        grants = msgspec.json.decode(raw, type=tuple[GrantBody, ...])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            _validate_patterns(msgspec.json.decode(raw, type=tuple[_UnvalidatedGrant, ...]))
        raise FieldRuleError(f"must be a list of grants: {error}") from error
    if not 1 <= len(grants) <= GRANTS_MAX:
        raise FieldRuleError(f"must be 1 to {GRANTS_MAX} grants")
    _validate_patterns(grants)
    return grants


class _UnvalidatedGrant(msgspec.Struct, frozen=True):
    """A grant's prefixes and owners, decoded without validation."""

    prefixes: tuple[str, ...] = ()
    owners: tuple[str, ...] | UnsetType = UNSET


def _validate_patterns(grants: Sequence[GrantBody | _UnvalidatedGrant]) -> None:
    # Only the allowed number of items is checked: longer lists are rejected anyway.
    for grant in grants[:GRANTS_MAX]:
        validate_each(grant.prefixes[:PATTERNS_MAX], validate_prefix_text)
        if grant.owners is not UNSET:
            validate_each(grant.owners[:PATTERNS_MAX], validate_owner_pattern)


Grants = Annotated[
    tuple[GrantBody, ...], Meta(min_length=1, max_length=GRANTS_MAX), ParsedBy(parse_grants)
]


class CreateTokenBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request for an access token."""

    name: TokenName
    grants: Grants
    ttl: RequestedSeconds | UnsetType = UNSET
    """How many seconds the token is valid. If omitted, the token never expires."""
    digest: Digest | UnsetType = UNSET


class RotateTokenBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to replace a token."""

    overlap: Annotated[Seconds, ParsedBy(parse_wait_ms)] | UnsetType = UNSET
    """How many seconds the old token stays valid; an hour by default."""
    digest: Digest | UnsetType = UNSET


class TokenBody(WireBody, frozen=True, kw_only=True):
    """An access token. Only the response that creates it contains the secret."""

    name: TokenName
    token: str | UnsetType = UNSET
    """The secret token, which is shown only once."""
    grants: Grants
    created_by: str
    """The identity that created the token."""
    created_at: Timestamp
    created_at_ms: Milliseconds
    ttl: Seconds | UnsetType = UNSET
    """How many seconds the token is valid after its creation or rotation."""
    expire_at: Timestamp | UnsetType = UNSET
    expire_at_ms: Milliseconds | UnsetType = UNSET
    used_at: Timestamp | UnsetType = UNSET
    """When the token was last used, accurate to about an hour."""
    used_at_ms: Milliseconds | UnsetType = UNSET
    old_until: Timestamp | UnsetType = UNSET
    """When the previous secret expires, if the token was rotated."""
    old_until_ms: Milliseconds | UnsetType = UNSET
    configured_on: str | UnsetType = UNSET
    """The name of the responding member, if its configuration also defines a token with this name.
    That configured token is independent of this one, and works until it is removed from the
    configuration."""


class ConfiguredRuleBody(WireBody, frozen=True, kw_only=True):
    """A rule in a node's configuration that grants rights."""

    kind: Literal["token", "certificate", "issuer"]
    """The kind of credential that the rule applies to: a token, a certificate, or an issuer."""
    name: str
    """The name of the token, certificate or issuer that the rule applies to."""
    claims: dict[str, str | int | bool] | UnsetType = UNSET
    """The claims that the issuer's tokens must have to get these rights."""
    grants: Grants


class TokenListBody(WireBody, frozen=True, kw_only=True):
    """Access tokens in the order of their names."""

    tokens: tuple[TokenBody, ...]
    configured: tuple[ConfiguredRuleBody, ...] | UnsetType = UNSET
    """Rules in this node's configuration that also grant rights."""
    cursor: str | UnsetType = UNSET
    """The cursor for the next page, if there is one."""


class CallerBody(WireBody, frozen=True, kw_only=True):
    """The caller's identity and rights."""

    mode: Literal["open", "warn", "enforce"]
    """The access control mode. open: callers are not authenticated. warn: requests without the
    required right are served, and logged. enforce: such requests are refused."""
    identity: str | None
    """The authenticated identity; null if there is none."""
    grants: tuple[GrantBody, ...]
    """The rights that the caller currently has."""
    expire_at: Timestamp | UnsetType = UNSET
    """When this request's token or certificate expires; after a rotation, the end of the overlap.
    Absent if the credential never expires."""
    expire_at_ms: Milliseconds | UnsetType = UNSET
    expires_in: Seconds | UnsetType = UNSET
    """Seconds until expireAt, by the node's clock."""
    grace_until: Timestamp | UnsetType = UNSET
    """Until when the expired token can still extend and release its locks. Absent for a
    certificate."""
    grace_until_ms: Milliseconds | UnsetType = UNSET
    ttl: Seconds | UnsetType = UNSET
    """The whole lifetime of this request's token, if the cluster has issued it with one. Absent for
    a secret that a rotation has replaced."""


def is_expiring(left_s: float, ttl_s: float) -> bool:
    """Return whether a token expires within a week, and within a quarter of its lifetime."""
    return 0 < left_s <= min(EXPIRY_WARNING_S, ttl_s / 4)


keep_old_names(__name__)
