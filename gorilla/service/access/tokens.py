"""The service that creates, lists, rotates and revokes access tokens.

The lock table does not know who sent a command. So a command that passed every check may still
follow the revocation of its sender's token in the log. This service checks the sender again when
the command has been applied, and gives a revoked sender no working secret:

* A secret that the node generated is not disclosed.
* A new token whose secret the sender chose is created with a placeholder that no secret matches. It
  gets its digest only after the check, so it existed before the revocation.
* An existing token that got a secret of the sender's choice is revoked.
"""

import asyncio
import logging
import secrets
from collections.abc import Callable
from hashlib import blake2b
from itertools import islice
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from gorilla.domain.access import (
    DIGEST_BYTES,
    AccessGrant,
    AccessToken,
    CreateAccessToken,
    RecordAccessTokenUse,
    RevokeAccessToken,
    RotateAccessToken,
)
from gorilla.domain.outcomes import Done, LimitReached, NotFound, Outcome
from gorilla.service.access.authentication import TOKEN_PREFIX, hash_token
from gorilla.service.errors import DrainingError, GorillaError, NotServedError, OutcomeUnknownError
from gorilla.service.pacing import ScanScheduler
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.submission import SECRET_BYTES, CommandSubmitter

log = logging.getLogger(__name__)

CLEANUP_TRIES_MAX: Final = 100
CLEANUP_RETRY_S: Final = 1.0
"""Pause between two tries to find out and undo what a revoked sender's command did."""

TOKENS_PER_LISTING_STEP: Final = 25
"""Number of tokens that a listing formats between two pauses: about a millisecond of work."""

T = TypeVar("T")


class NewToken(msgspec.Struct, frozen=True):
    """A newly created or rotated access token: its record and its secret."""

    record: AccessToken
    token: str
    """The secret; empty if the caller generated it and sent only its digest."""


class SenderRevokedError(GorillaError):
    """The sender's token was revoked while its command was in flight; the sender got no secret.

    Unlike an ``AccessError``, it may follow a change, so the audit trail records the action.
    """

    def __init__(self) -> None:
        super().__init__("Your token was revoked during this request, so you get no new secret.")


class _Sender(msgspec.Struct, frozen=True):
    """The access token with which a request was authenticated."""

    digest: bytes
    record: AccessToken


class TokenService:
    """Creates, lists, rotates and revokes access tokens. Raises the lock service's errors."""

    def __init__(self, commands: CommandSubmitter, reads: ReadBarrier) -> None:
        self._commands = commands
        self._reads = reads
        self._replica = commands.replica
        self._scans = ScanScheduler(commands.loop)
        self._cleanups: set[asyncio.Task[None]] = set()

    async def create(
        self,
        name: str,
        grants: tuple[AccessGrant, ...],
        *,
        by: str,
        ttl_ms: int = 0,
        digest: bytes | None = None,
        sender_digest: bytes = b"",
    ) -> NewToken | NotFound | Done | LimitReached:
        """Create a token.

        Args:
            name: The token's name, which is also the identity of its bearer.
            grants: Its rights.
            by: The identity that creates it.
            ttl_ms: The token's lifetime, or 0 if it never expires.
            digest: SHA-256 of a secret that the caller generated, or None to generate a secret
                here.
            sender_digest: The digest of the caller's own secret, if that can be revoked.

        Returns:
            ``Done`` if the name belongs to another token; nothing was done.

        Raises:
            SenderRevokedError: The caller's token was revoked in the meantime.

        """
        token = "" if digest is not None else new_token()
        command = CreateAccessToken(name, digest or hash_token(token), grants, by, ttl_ms)
        sender = self._find_sender(sender_digest)
        if sender and digest and self._replica.table.access.find(digest) is None:
            outcome = await self._create_with_placeholder(command, sender)
        else:
            outcome = await self._submit_as(sender, command)
        if isinstance(outcome, NotFound):
            return outcome
        if isinstance(outcome, LimitReached) or outcome == Done(changed=False):
            return outcome
        assert isinstance(outcome, Done)
        return self._look_up_new_token(name, token)

    async def rotate(
        self, name: str, *, overlap_ms: int, digest: bytes | None = None, sender_digest: bytes = b""
    ) -> NewToken | NotFound:
        """Replace a token by a new one; the old one stays valid for ``overlap_ms``."""
        token = "" if digest is not None else new_token()
        command = RotateAccessToken(name, digest or hash_token(token), overlap_ms)
        sender = self._find_sender(sender_digest)
        outcome = await self._submit_as(sender, command, needs_removal=not token)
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

    async def _create_with_placeholder(
        self, command: CreateAccessToken, sender: _Sender
    ) -> Outcome:
        started_s = self._commands.loop.time()
        # A retry derives the same placeholder, and so completes an interrupted creation.
        placeholder = blake2b(command.digest, digest_size=DIGEST_BYTES).digest()
        outcome = await self._submit_as(sender, replace(command, digest=placeholder))
        if outcome == Done():
            rotation = RotateAccessToken(command.name, command.digest, 0)
            try:
                with self._commands.proposals.permitted_while(None):
                    outcome = await self._submit_as(sender, rotation)
            except NotServedError as error:  # but the first command had an effect
                raise OutcomeUnknownError(self._commands.loop.time() - started_s) from error
        if not isinstance(outcome, Done):
            return outcome
        # A concurrent copy of the request may have done either step.
        record = self._replica.table.access.get(command.name)
        if record is None:
            return NotFound()
        return Done(changed=(record.digest, record.grants) == (command.digest, command.grants))

    async def _submit_as(
        self,
        sender: _Sender | None,
        command: CreateAccessToken | RotateAccessToken,
        *,
        needs_removal: bool = True,
    ) -> Outcome:
        """Submit a command, and check that ``sender`` was not revoked before it was applied.

        Args:
            needs_removal: Whether the command's token must go if the sender was revoked.

        """
        if sender is None:
            return await self._commands.submit_if_supported(command, None)
        earlier = self._replica.table.access.get(command.name)
        try:
            outcome = await self._commands.submit_if_supported(command, None)
        except OutcomeUnknownError:
            if needs_removal:
                _ = self._start_cleanup(sender, command, earlier)
            raise
        if not self._is_revoked(sender):
            return outcome
        if needs_removal and self._has_taken_effect(command, earlier):
            await asyncio.wait(
                [self._start_cleanup(sender, command, earlier)],
                timeout=self._commands.settings.request_deadline_s,
            )
        raise SenderRevokedError

    def _start_cleanup(
        self,
        sender: _Sender,
        command: CreateAccessToken | RotateAccessToken,
        earlier: AccessToken | None,
    ) -> asyncio.Task[None]:
        """Revoke the token of ``command`` in the background, if a revoked sender has changed it."""

        def is_tainted() -> bool:
            return self._is_revoked(sender) and self._has_taken_effect(command, earlier)

        task = asyncio.create_task(self._revoke_if(command.name, is_tainted))
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)
        return task

    async def _revoke_if(self, name: str, is_tainted: Callable[[], bool]) -> None:
        for _ in range(CLEANUP_TRIES_MAX):
            try:
                if not is_tainted():
                    # Once a later command of this process is applied, an abandoned one can't be.
                    await self._commands.submit(RecordAccessTokenUse(()), None)
                if is_tainted():
                    await self.revoke(name)
                    log.warning("token %s is revoked: a revoked token had set its secret", name)
            except DrainingError:
                break
            except (NotServedError, OutcomeUnknownError):
                await asyncio.sleep(CLEANUP_RETRY_S)  # noqa: TID251  a pause between retries
            else:
                return
        log.warning(
            "a change of token %s was interrupted; if its sender's token has been revoked, revoke"
            " this token too",
            name,
        )

    def _find_sender(self, digest: bytes) -> _Sender | None:
        if not digest:
            return None
        record = self._replica.table.access.find(digest)
        if record is None:
            raise SenderRevokedError
        return _Sender(digest, record)

    def _is_revoked(self, sender: _Sender) -> bool:
        tokens = self._replica.table.access
        # At cluster version 2, a rotation also makes the table forget a digest.
        record = tokens.get(sender.record.name)
        is_same_token = record is not None and (
            record.created_wall_ms == sender.record.created_wall_ms
        )
        return not is_same_token and tokens.find(sender.digest) is None

    def _has_taken_effect(
        self, command: CreateAccessToken | RotateAccessToken, earlier: AccessToken | None
    ) -> bool:
        """Return whether the token has the command's secret, and not just from an earlier copy."""
        record = self._replica.table.access.get(command.name)
        if record is None or command.digest not in {record.digest, record.old_digest}:
            return False
        return (
            earlier is None
            or earlier.created_wall_ms != record.created_wall_ms
            or command.digest not in {earlier.digest, earlier.old_digest}
        )

    def _look_up_new_token(self, name: str, token: str) -> NewToken | NotFound:
        record = self._replica.table.access.get(name)
        # The token may have been revoked in the meantime.
        return NotFound() if record is None else NewToken(record, token)


def new_token() -> str:
    """Return a new token, with 144 random bits."""
    return TOKEN_PREFIX + secrets.token_urlsafe(SECRET_BYTES)
