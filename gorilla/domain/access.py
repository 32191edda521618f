"""Access tokens in the replicated state, and the commands that change them.

The state stores the SHA-256 of a token, never the token itself. Nothing else in the table depends
on tokens: the node that handles a request checks them, with a lookup in its own memory.
"""

from collections.abc import Iterable, Iterator
from enum import IntFlag
from typing import Annotated, ClassVar, Final

from gorilla.domain import limits
from gorilla.domain.structs import (
    DurationMs,
    Identity,
    InclusiveBounds,
    Name,
    Operator,
    Prefix,
    ReplicatedStruct,
)

DIGEST_BYTES: Final = 32

TokenDigest = Annotated[bytes, InclusiveBounds(DIGEST_BYTES, DIGEST_BYTES)]


class Right(IntFlag):
    """A permission that a caller can be granted. The values are stored in the log."""

    LOOK = 1
    """See locks, their holders, waiters, events and history."""
    LOCK = 2
    """Take, extend, release and wait for locks."""
    BREAK = 4
    """Force-release locks, request their release, and lift gaps."""
    OPERATE = 8
    """Change policies, members, snapshots and tokens."""


def parse_rights(names: Iterable[str]) -> int:
    """Return the bit mask of the rights with these lower-case names."""
    rights = Right(0)
    for name in names:
        rights |= Right[name.upper()]
    return int(rights)


class AccessGrant(ReplicatedStruct, frozen=True):
    """A set of rights to the locks under the given prefixes."""

    rights: int
    """A bit mask of :class:`Right`."""
    prefixes: Annotated[tuple[Prefix, ...], InclusiveBounds(1, limits.NAMES_PER_GRANT_MAX)]
    """Prefixes of lock names; the empty prefix matches all locks."""
    owners: Annotated[tuple[Name, ...], InclusiveBounds(0, limits.NAMES_PER_GRANT_MAX)] = ()
    """The owner names under which locks may be acquired: exact names, or prefixes that end in
    ``*``. If empty, any owner is allowed."""


class AccessToken(ReplicatedStruct, frozen=True, gc=True):
    """The immutable record of an access token. Times are wall-clock times; 0 means never."""

    name: str
    """The identity of a caller that presents the token."""
    digest: bytes
    """SHA-256 of the token."""
    grants: tuple[AccessGrant, ...]
    by: str
    """The identity that created the token."""
    created_wall_ms: int
    ttl_ms: int = 0
    """Lifetime of the token from its creation or rotation, or 0 if it never expires."""
    ends_wall_ms: int = 0
    old_digest: bytes = b""
    """SHA-256 of the token's secret before the last rotation; that secret is valid until
    ``old_ends_wall_ms``."""
    old_ends_wall_ms: int = 0
    used_wall_ms: int = 0
    """Approximate time of the token's last use."""
    former: tuple[tuple[bytes, int], ...] = ()
    """SHA-256 and expiry time of earlier secrets, oldest first. They are valid only for the grace
    period, regardless of a node's clock. Empty before cluster version 3."""

    def is_expired(self, wall_ms: int) -> bool:
        """Return whether the token has expired by ``wall_ms``."""
        return 0 < self.ends_wall_ms <= wall_ms


class CreateAccessToken(ReplicatedStruct, frozen=True, tag=22):
    """Add an access token. A name can be reused once its token has expired."""

    feature_level: ClassVar[int] = 2

    name: Identity
    digest: TokenDigest
    grants: Annotated[tuple[AccessGrant, ...], InclusiveBounds(1, limits.ACCESS_GRANTS_MAX)]
    by: Operator
    ttl_ms: DurationMs = 0


class RotateAccessToken(ReplicatedStruct, frozen=True, tag=23):
    """Replace a token by a new one with the same name, rights and lifetime."""

    feature_level: ClassVar[int] = 2

    name: Identity
    digest: TokenDigest
    overlap_ms: DurationMs
    """How long the previous token remains valid."""


class RevokeAccessToken(ReplicatedStruct, frozen=True, tag=24):
    """Revoke an access token, including its secret from before the last rotation."""

    feature_level: ClassVar[int] = 2

    name: Identity


class RecordAccessTokenUse(ReplicatedStruct, frozen=True, tag=25):
    """Record that the named access tokens were used recently."""

    feature_level: ClassVar[int] = 2

    names: tuple[Name, ...]


class AccessTokens:
    """The access tokens, indexed by name and by digest.

    Attributes:
        changes: Number of changes to the tokens' permissions since this object was created, so that
            a reader can detect a stale copy.

    """

    def __init__(self, tokens: Iterable[AccessToken] = ()) -> None:
        """Index ``tokens``, whose names must be distinct."""
        self._tokens: dict[str, AccessToken] = {}
        self._names: dict[bytes, str] = {}
        self.changes = 0
        for token in tokens:
            self.set(token)

    def __len__(self) -> int:
        """Return the number of tokens, including expired ones."""
        return len(self._tokens)

    def __iter__(self) -> Iterator[AccessToken]:
        """Yield the tokens in order of their names."""
        return (self._tokens[name] for name in sorted(self._tokens))

    def get(self, name: str) -> AccessToken | None:
        return self._tokens.get(name)

    def find(self, digest: bytes) -> AccessToken | None:
        """Return the token with this current or former digest, or None."""
        name = self._names.get(digest)
        return None if name is None else self._tokens[name]

    def set(self, token: AccessToken) -> None:
        if token.name in self._tokens:
            self.drop(token.name)
        self._tokens[token.name] = token
        for digest in _all_digests(token):
            self._names[digest] = token.name
        self.changes += 1

    def drop(self, name: str) -> None:
        """Remove the token of this name, which must exist."""
        for digest in _all_digests(self._tokens.pop(name)):
            self._names.pop(digest, None)
        self.changes += 1

    def update_usage(self, token: AccessToken) -> None:
        """Store a token whose last-use time has changed, without incrementing ``changes``."""
        self._tokens[token.name] = token

    def first_expired(self, wall_ms: int) -> AccessToken | None:
        """Return the token that expired first, or None if none has expired."""
        over = (token for token in self._tokens.values() if token.is_expired(wall_ms))
        return min(over, key=lambda token: (token.ends_wall_ms, token.name), default=None)


def _all_digests(token: AccessToken) -> tuple[bytes, ...]:
    return tuple(filter(None, (token.digest, token.old_digest, *dict(token.former))))
