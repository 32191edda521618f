"""The service that creates, lists, rotates and revokes access tokens."""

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
from gorilla.domain.outcomes import Done, LimitReached, NotFound, Outcome
from gorilla.service.access.authentication import TOKEN_PREFIX, hash_token
from gorilla.service.pacing import ScanScheduler
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.submission import SECRET_BYTES, CommandSubmitter

TOKENS_PER_LISTING_STEP: Final = 25
"""Number of tokens that a listing formats between two pauses: about a millisecond of work."""

T = TypeVar("T")


class NewToken(msgspec.Struct, frozen=True):
    """A newly created or rotated access token: its record and its secret."""

    record: AccessToken
    token: str
    """The secret; empty if the caller generated it and sent only its digest."""


class TokenService:
    """Creates, lists, rotates and revokes access tokens. Raises the lock service's errors."""

    def __init__(self, commands: CommandSubmitter, reads: ReadBarrier) -> None:
        self._commands = commands
        self._reads = reads
        self._replica = commands.replica
        self._scans = ScanScheduler(commands.loop)

    async def create(
        self,
        name: str,
        grants: tuple[AccessGrant, ...],
        *,
        by: str,
        ttl_ms: int = 0,
        digest: bytes | None = None,
    ) -> NewToken | NotFound | Done | LimitReached:
        """Create a token.

        Args:
            name: The token's name, which is also the identity of its bearer.
            grants: Its rights.
            by: The identity that creates it.
            ttl_ms: The token's lifetime, or 0 if it never expires.
            digest: SHA-256 of a secret that the caller generated, or None to generate a secret
                here.

        Returns:
            ``Done`` if the name belongs to another token; nothing was done.

        """
        token = "" if digest is not None else new_token()
        digest = digest or hash_token(token)
        outcome = await self._commands.submit_if_supported(
            CreateAccessToken(name, digest, grants, by, ttl_ms), None
        )
        if isinstance(outcome, LimitReached) or outcome == Done(changed=False):
            return outcome
        assert isinstance(outcome, Done)
        return self._look_up_new_token(name, token)

    async def rotate(
        self, name: str, *, overlap_ms: int, digest: bytes | None = None
    ) -> NewToken | NotFound:
        """Replace a token by a new one; the old one stays valid for ``overlap_ms``."""
        token = "" if digest is not None else new_token()
        digest = digest or hash_token(token)
        outcome = await self._commands.submit_if_supported(
            RotateAccessToken(name, digest, overlap_ms), None
        )
        if isinstance(outcome, NotFound):
            return outcome
        assert isinstance(outcome, Done)
        return self._look_up_new_token(name, token)

    async def revoke(self, name: str) -> Outcome:
        """Revoke a token; this node rejects it at once, other nodes when they apply the entry."""
        return await self._commands.submit_if_supported(RevokeAccessToken(name), None)

    async def list(self) -> tuple[AccessToken, ...]:
        """Return all tokens in order of their names."""
        await self._reads.wait_for_linearizable_read()
        return tuple(self._replica.table.access)

    async def page(
        self, to_item: Callable[[AccessToken], T | None], after: str, limit: int
    ) -> tuple[tuple[T, ...], bool]:
        """Return a page of tokens sorted by name, and whether more follow.

        Args:
            to_item: Returns the form in which a token is shown, or None to leave it out.
            after: Only tokens whose names come after this one.
            limit: Maximum number of tokens to return.

        """
        left = iter([token for token in await self.list() if token.name > after])
        found: list[T] = []

        def step() -> bool:
            some = tuple(islice(left, TOKENS_PER_LISTING_STEP))
            found.extend(one for one in map(to_item, some) if one is not None)
            return len(some) < TOKENS_PER_LISTING_STEP or len(found) > limit

        await self._scans.run_steps(step)
        return tuple(found[:limit]), len(found) > limit

    async def find(self, name: str) -> AccessToken | None:
        """Return the token of this name, or None."""
        await self._reads.wait_for_linearizable_read()
        return self._replica.table.access.get(name)

    def _look_up_new_token(self, name: str, token: str) -> NewToken | NotFound:
        record = self._replica.table.access.get(name)
        # The token may have been revoked in the meantime.
        return NotFound() if record is None else NewToken(record, token)


def new_token() -> str:
    """Return a new token, with 144 random bits."""
    return TOKEN_PREFIX + secrets.token_urlsafe(SECRET_BYTES)
