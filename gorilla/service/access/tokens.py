"""The service that creates, lists, rotates and revokes access tokens.

The lock table does not know who sent a command. So a command that passed every check may still
follow the revocation of its sender's token in the log. This service checks the sender again when
the command has been applied, and gives a revoked sender no working secret:

* A secret that the node generated is not disclosed.
* A new token whose secret the sender chose is created with a placeholder that no secret matches. It
  gets its digest only after the check, so it existed before the revocation.
* A token that got a secret of the sender's choice after the revocation is revoked.
* A digest that a token has already is not submitted: behind a revocation, it would be free again.
  The exception is an expired token that is created again with its own secret.
"""

import asyncio
import logging
import secrets
from collections.abc import Callable, Coroutine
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
from gorilla.domain.versions import FORMER_SECRETS_LEVEL
from gorilla.service.access.authentication import TOKEN_PREFIX, hash_token
from gorilla.service.access.token_change import TokenChange
from gorilla.service.errors import (
    DrainingError,
    GorillaError,
    NoLeaderError,
    NotServedError,
    OutcomeUnknownError,
)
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


class TokenService:
    """Creates, lists, rotates and revokes access tokens. Raises the lock service's errors."""

    def __init__(self, commands: CommandSubmitter, reads: ReadBarrier) -> None:
        self._commands = commands
        self._reads = reads
        self._replica = commands.replica
        self._scans = ScanScheduler(commands.loop)
        self._cleanups: set[asyncio.Task[None]] = set()
        self._changes: set[TokenChange] = set()
        self._replica.watch_access(self._observe_tokens)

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
            ``Done`` if the name or the digest belongs to another token; nothing was done.

        Raises:
            SenderRevokedError: The caller's token was revoked in the meantime.

        """
        token = "" if digest is not None else new_token()
        command = CreateAccessToken(name, digest or hash_token(token), grants, by, ttl_ms)
        if not sender_digest:
            outcome = await self._submit(command)
        elif token:
            change = self._watch(sender_digest, name, unusable_digest=command.digest)
            outcome = await self._carry_out(change, self._submit(command))
        else:
            outcome = await self._create_with_chosen_secret(command, sender_digest)
        if isinstance(outcome, NotFound):
            return outcome
        if isinstance(outcome, LimitReached) or outcome == Done(changed=False):
            return outcome
        assert isinstance(outcome, Done)
        return self._look_up_new_token(name, token)

    async def rotate(
        self, name: str, *, overlap_ms: int, digest: bytes | None = None, sender_digest: bytes = b""
    ) -> NewToken | NotFound | Done:
        """Replace a token by a new one; the old one stays valid for ``overlap_ms``.

        Returns:
            ``Done`` if the digest belongs to another token; nothing was done.

        """
        token = "" if digest is not None else new_token()
        command = RotateAccessToken(name, digest or hash_token(token), overlap_ms)
        if not sender_digest:
            outcome = await self._submit(command)
        elif digest and (owner := await self._find_owner(digest, sender_digest)):
            is_over = owner.name == name and self._has_expired(owner)
            is_lost = is_over and self._replica.table.cluster_version < FORMER_SECRETS_LEVEL
            outcome = NotFound() if is_lost else Done(changed=False)
        else:
            change = self._watch(sender_digest, name, chosen_digest=digest)
            outcome = await self._carry_out(change, self._submit(command))
        if isinstance(outcome, NotFound):
            return outcome
        assert isinstance(outcome, Done)
        owner = self._replica.table.access.find(command.digest)
        if not outcome.changed and owner is not None and owner.name != name:
            return outcome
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

    async def _submit(self, command: CreateAccessToken | RotateAccessToken) -> Outcome:
        return await self._commands.submit_if_supported(command, None)

    async def _write_barrier(self) -> None:
        """Apply a command without effect, which brings the table and its wall time up to date."""
        await self._commands.submit(RecordAccessTokenUse(()), None)

    async def _find_owner(self, digest: bytes, sender_digest: bytes) -> AccessToken | None:
        """Return the token that has ``digest`` now; the table's time tells if it has expired."""
        if (owner := self._replica.table.access.find(digest)) is None:
            return None
        await self._reads.wait_for_linearizable_read()
        if owner.ends_wall_ms:
            try:
                await self._write_barrier()
            except OutcomeUnknownError as error:
                raise NoLeaderError("no leader answered in time; nothing was done") from error
        self._find_sender(sender_digest)
        return self._replica.table.access.find(digest)

    def _has_expired(self, token: AccessToken) -> bool:
        table = self._replica.table
        return token.is_expired(table.now_ms + table.wall_offset_ms)

    async def _create_with_chosen_secret(
        self, command: CreateAccessToken, sender_digest: bytes
    ) -> Outcome:
        name, digest = command.name, command.digest
        owner = await self._find_owner(digest, sender_digest)
        if owner is None:
            # A retry derives the same placeholder, and so completes an interrupted creation.
            placeholder = blake2b(digest, digest_size=DIGEST_BYTES).digest()
            change = self._watch(
                sender_digest, name, chosen_digest=digest, unusable_digest=placeholder
            )
            return await self._carry_out(
                change, self._create_with_placeholder(command, placeholder, change)
            )
        if owner.name == name and self._has_expired(owner):
            # After a placeholder, the digest would be a former one, which no rotation installs.
            change = self._watch(sender_digest, name, chosen_digest=digest)
            return await self._carry_out(change, self._submit(command))
        return Done(changed=_is_created_by(owner, command))

    async def _create_with_placeholder(
        self, command: CreateAccessToken, placeholder: bytes, change: TokenChange
    ) -> Outcome:
        started_s = self._commands.loop.time()
        outcome = await self._submit(replace(command, digest=placeholder))
        if outcome == Done():
            try:
                # A sender whose token has merely expired or been rotated may finish.
                with self._commands.proposals.permitted_while(
                    lambda _proposal: not change.is_sender_revoked
                ):
                    outcome = await self._submit(RotateAccessToken(command.name, command.digest, 0))
            except NotServedError as error:  # but the first command had an effect
                if not change.is_sender_revoked:
                    raise OutcomeUnknownError(self._commands.loop.time() - started_s) from error
        if not isinstance(outcome, Done):
            return outcome
        # A concurrent copy of the request may have done either step.
        record = self._replica.table.access.get(command.name)
        return NotFound() if record is None else Done(changed=_is_created_by(record, command))

    def _watch(
        self,
        sender_digest: bytes,
        name: str,
        *,
        chosen_digest: bytes | None = None,
        unusable_digest: bytes | None = None,
    ) -> TokenChange:
        """Begin to follow a change, which must be passed to :meth:`_carry_out` at once."""
        change = TokenChange(
            self._replica.table.access,
            self._find_sender(sender_digest),
            sender_digest,
            name,
            chosen_digest=chosen_digest,
            unusable_digest=unusable_digest,
        )
        self._changes.add(change)
        return change

    def _observe_tokens(self) -> None:
        for change in self._changes:
            change.observe(self._replica.table.access)

    async def _carry_out(
        self, change: TokenChange, submission: Coroutine[object, None, Outcome]
    ) -> Outcome:
        """Await ``submission``, and clean up if its sender was revoked or may still be."""
        try:
            outcome = await submission
        except (OutcomeUnknownError, asyncio.CancelledError):
            _ = self._start_cleanup(change)
            raise
        except Exception:
            self._changes.discard(change)
            raise
        if not change.is_sender_revoked:
            self._changes.discard(change)
            return outcome
        timeout_s = self._commands.settings.request_deadline_s
        await asyncio.wait([self._start_cleanup(change)], timeout=timeout_s)
        raise SenderRevokedError

    def _start_cleanup(self, change: TokenChange) -> asyncio.Task[None]:
        task = asyncio.create_task(self._clean_up(change))
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)
        task.add_done_callback(lambda _task: self._changes.discard(change))
        return task

    async def _clean_up(self, change: TokenChange) -> None:
        for tries in range(CLEANUP_TRIES_MAX):
            try:
                # Once a later command of this process is applied, an abandoned one can't be. And
                # after a pause, the name may belong to a token that this node doesn't know yet.
                if tries or not change.needs_removal():
                    await self._write_barrier()
                await self._remove_if_needed(change)
            except DrainingError:
                break
            except (NotServedError, OutcomeUnknownError):
                await asyncio.sleep(CLEANUP_RETRY_S)  # noqa: TID251  a pause between retries
            else:
                return
        log.warning(
            "a change of token %s was interrupted; if its sender's token has been revoked, revoke"
            " this token too",
            change.name,
        )

    async def _remove_if_needed(self, change: TokenChange) -> None:
        if change.needs_removal():
            with self._commands.proposals.permitted_while(lambda _proposal: change.needs_removal()):
                await self.revoke(change.name)
            log.warning("token %s is revoked: a revoked token had set its secret", change.name)
        elif change.is_order_unknown:
            log.warning(
                "token %s got its secret from a token that is now revoked, and a snapshot hides"
                " which came first; unless you trust that secret, revoke this token too",
                change.name,
            )

    def _find_sender(self, digest: bytes) -> AccessToken:
        record = self._replica.table.access.find(digest)
        if record is None:
            raise SenderRevokedError
        return record

    def _look_up_new_token(self, name: str, token: str) -> NewToken | NotFound:
        record = self._replica.table.access.get(name)
        # The token may have been revoked in the meantime.
        return NotFound() if record is None else NewToken(record, token)


def _is_created_by(record: AccessToken, command: CreateAccessToken) -> bool:
    wanted = command.name, command.digest, command.grants
    return (record.name, record.digest, record.grants) == wanted


def new_token() -> str:
    """Return a new token, with 144 random bits."""
    return TOKEN_PREFIX + secrets.token_urlsafe(SECRET_BYTES)
