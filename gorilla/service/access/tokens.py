"""The service for access tokens: create, list, rotate, revoke."""

import secrets
from collections.abc import Callable
from itertools import islice
from typing import Final, TypeVar

import msgspec

from gorilla.domain.access import (
    AccessGrant,
    AccessToken,
    CreateAccessToken,
    RevokeAccessToken,
    RotateAccessToken,
)
from gorilla.domain.outcomes import Done, Full, NotFound, Outcome
from gorilla.service.access.authentication import TOKEN_PREFIX, digest_of
from gorilla.service.pacing import LongReads
from gorilla.service.replication.read_points import ReadPoints
from gorilla.service.replication.submission import SECRET_BYTES, Submitter

STEP_TOKENS: Final = 25
"""Tokens that are presented between two pauses: about a millisecond."""

T = TypeVar("T")


class NewToken(msgspec.Struct, frozen=True):
    """A new token."""

    record: AccessToken
    token: str
    """The token itself; empty if the caller made it, and sent its digest."""


class TokenService:
    """The operations on access tokens. Raises as the lock service does."""

    def __init__(self, commands: Submitter, reads: ReadPoints) -> None:
        """Submit through ``commands``; read at the points that ``reads`` confirms."""
        self._commands = commands
        self._reads = reads
        self._replica = commands.replica
        self._long_reads = LongReads(commands.loop)

    async def create(
        self,
        name: str,
        grants: tuple[AccessGrant, ...],
        *,
        by: str,
        ttl_ms: int = 0,
        digest: bytes | None = None,
    ) -> NewToken | NotFound | Done | Full:
        """Create a token.

        Args:
            name: Its name, which is also the identity of whoever shows it.
            grants: Its rights.
            by: The identity that creates it.
            ttl_ms: The time for which it is valid; 0: for ever.
            digest: SHA-256 of a token that the caller made; None: the token is made here.

        Returns:
            ``Done`` if the name belongs to another token; nothing was done.

        """
        token = "" if digest is not None else new_token()
        digest = digest or digest_of(token)
        outcome = await self._commands.submit_if_supported(
            CreateAccessToken(name, digest, grants, by, ttl_ms), None
        )
        if isinstance(outcome, Full) or outcome == Done(changed=False):
            return outcome
        assert isinstance(outcome, Done)
        return self._made(name, token)

    async def rotate(
        self, name: str, *, overlap_ms: int, digest: bytes | None = None
    ) -> NewToken | NotFound:
        """Replace a token by a new one; the old one stays valid for ``overlap_ms``."""
        token = "" if digest is not None else new_token()
        digest = digest or digest_of(token)
        outcome = await self._commands.submit_if_supported(
            RotateAccessToken(name, digest, overlap_ms), None
        )
        if isinstance(outcome, NotFound):
            return outcome
        assert isinstance(outcome, Done)
        return self._made(name, token)

    async def revoke(self, name: str) -> Outcome:
        """End a token. When this returns, this node refuses it; the others follow at once."""
        return await self._commands.submit_if_supported(RevokeAccessToken(name), None)

    async def list(self) -> tuple[AccessToken, ...]:
        """Return all tokens in order of their names."""
        await self._reads.confirmed_ms()
        return tuple(self._replica.table.access)

    async def page(
        self, present: Callable[[AccessToken], T | None], after: str, limit: int
    ) -> tuple[tuple[T, ...], bool]:
        """Return some tokens in order of their names, and whether more follow.

        Args:
            present: Returns the form in which a token is shown, or None to leave it out.
            after: Only tokens whose names come after this one.
            limit: The most tokens to return.

        """
        left = iter([token for token in await self.list() if token.name > after])
        found: list[T] = []

        def step() -> bool:
            some = tuple(islice(left, STEP_TOKENS))
            found.extend(one for one in map(present, some) if one is not None)
            return len(some) < STEP_TOKENS or len(found) > limit

        await self._long_reads.finish(step)
        return tuple(found[:limit]), len(found) > limit

    async def find(self, name: str) -> AccessToken | None:
        """Return the token of this name, or None."""
        await self._reads.confirmed_ms()
        return self._replica.table.access.get(name)

    def _made(self, name: str, token: str) -> NewToken | NotFound:
        record = self._replica.table.access.get(name)
        # Somebody may have revoked it in the meantime.
        return NotFound() if record is None else NewToken(record, token)


def new_token() -> str:
    """Return a new token, with 144 random bits."""
    return TOKEN_PREFIX + secrets.token_urlsafe(SECRET_BYTES)
