"""Access tokens in the replicated state, and the commands that change them.

The state keeps the SHA-256 of a token and never the token itself. Nothing else in the table depends
on tokens: the node that takes a request checks them, so a check is a look-up in its memory.
"""

from collections.abc import Iterable, Iterator
from enum import IntFlag
from typing import Final

from gorilla.domain.structs import Record

DIGEST_BYTES: Final = 32


class Right(IntFlag):
    """A right. The numbers are part of the log."""

    LOOK = 1
    """See locks, their holders, waiters, events and history."""
    LOCK = 2
    """Take, extend, release and wait for locks."""
    BREAK = 4
    """Force locks away, ask for their release, end gaps."""
    OPERATE = 8
    """Change policies, members, snapshots and tokens."""


def rights_of(names: Iterable[str]) -> int:
    """Return the sum of the rights with these names, which are in lower case."""
    rights = Right(0)
    for name in names:
        rights |= Right[name.upper()]
    return int(rights)


class AccessGrant(Record, frozen=True):
    """Some rights to the locks under some prefixes."""

    rights: int
    """The sum of :class:`Right`."""
    prefixes: tuple[str, ...]
    """Beginnings of lock names; an empty one means all locks."""
    owners: tuple[str, ...] = ()
    """The owners as which locks may be taken: names, or prefixes of names that end in ``*``; empty:
    any."""


class AccessToken(Record, frozen=True, gc=True):
    """The record of a token. Replaced, never changed. Times are wall times; 0: never."""

    name: str
    """The identity of whoever shows the token."""
    digest: bytes
    """SHA-256 of the token."""
    grants: tuple[AccessGrant, ...]
    by: str
    """The identity that created it."""
    created_wall_ms: int
    ttl_ms: int = 0
    """The time for which a new token is valid; 0: for ever."""
    ends_wall_ms: int = 0
    old_digest: bytes = b""
    """SHA-256 of the token before the last rotation, which is valid until ``old_ends_wall_ms``."""
    old_ends_wall_ms: int = 0
    used_wall_ms: int = 0
    """About the time of its last use."""
    former: tuple[tuple[bytes, int], ...] = ()
    """SHA-256 and end of earlier secrets, the latest last. They are good only for the grace period,
    whatever a node's clock says. Empty before cluster version 3."""

    def is_over(self, wall_ms: int) -> bool:
        """Return whether it has ended by ``wall_ms``."""
        return 0 < self.ends_wall_ms <= wall_ms


class CreateAccessToken(Record, frozen=True, tag=22):
    """Add a token. A name is free again once its token has ended."""

    name: str
    digest: bytes
    grants: tuple[AccessGrant, ...]
    by: str
    ttl_ms: int = 0


class RotateAccessToken(Record, frozen=True, tag=23):
    """Replace a token by a new one with the same name, rights and lifetime."""

    name: str
    digest: bytes
    overlap_ms: int
    """The time for which the old one is still valid."""


class RevokeAccessToken(Record, frozen=True, tag=24):
    """End a token, and the one before its last rotation."""

    name: str


class NoteAccessTokens(Record, frozen=True, tag=25):
    names: tuple[str, ...]


AccessCommand = CreateAccessToken | RotateAccessToken | RevokeAccessToken | NoteAccessTokens


class AccessTokens:
    """The tokens by name.

    Attributes:
        changes: Number of changes to what tokens may do since this object was made, so that a
            reader knows whether its copy is up to date.

    """

    def __init__(self, tokens: Iterable[AccessToken] = ()) -> None:
        """Take tokens of different names."""
        self._tokens: dict[str, AccessToken] = {}
        self._names: dict[bytes, str] = {}
        self.changes = 0
        for token in tokens:
            self.set(token)

    def __len__(self) -> int:
        """Return the number of tokens, including those that have ended."""
        return len(self._tokens)

    def __iter__(self) -> Iterator[AccessToken]:
        """Yield the tokens in order of their names."""
        return (self._tokens[name] for name in sorted(self._tokens))

    def get(self, name: str) -> AccessToken | None:
        return self._tokens.get(name)

    def find(self, digest: bytes) -> AccessToken | None:
        """Return the token with this present or former digest, or None."""
        name = self._names.get(digest)
        return None if name is None else self._tokens[name]

    def set(self, token: AccessToken) -> None:
        if token.name in self._tokens:
            self.drop(token.name)
        self._tokens[token.name] = token
        for digest in _digests(token):
            self._names[digest] = token.name
        self.changes += 1

    def drop(self, name: str) -> None:
        """Remove the token of this name, which must exist."""
        for digest in _digests(self._tokens.pop(name)):
            self._names.pop(digest, None)
        self.changes += 1

    def note(self, token: AccessToken) -> None:
        """Replace a token by one that may do the same."""
        self._tokens[token.name] = token

    def first_over(self, wall_ms: int) -> AccessToken | None:
        """Return the token that ended first, or None if none has ended."""
        over = (token for token in self._tokens.values() if token.is_over(wall_ms))
        return min(over, key=lambda token: (token.ends_wall_ms, token.name), default=None)


def _digests(token: AccessToken) -> tuple[bytes, ...]:
    return tuple(filter(None, (token.digest, token.old_digest, *dict(token.former))))
