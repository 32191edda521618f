"""Repairs of locks from outside: ending leases, asking for a release, checking tokens.

It also has the operations on locks that were granted together: release and renew all of them.
"""

import msgspec

from gorilla.domain.commands import (
    AskRelease,
    Force,
    ForceOne,
    LiftGap,
    Plain,
    ReleaseAll,
    ReleaseFailed,
    RenewAll,
)
from gorilla.domain.outcomes import (
    Done,
    Full,
    Held,
    KeyConflict,
    NotFound,
    NotHolder,
    ReleasedAll,
    ReleaseRequested,
    RenewedAll,
    Replayed,
    Revoked,
    TtlTooShort,
)
from gorilla.service.locks.names import stored_name
from gorilla.service.locks.service import can_tell_failures
from gorilla.service.replication.keys import Key
from gorilla.service.replication.moments import ReadPoints, left_ms, replayed_now
from gorilla.service.replication.proposals import IsGone
from gorilla.service.replication.submission import Submitter, may_be_secret

KeyRefusal = KeyConflict | Full
"""The refusals that any command with an idempotency key may get because of the key."""


class NumberCheck(msgspec.Struct, frozen=True):
    """The result of the check of a fencing token, as of one moment."""

    is_current: bool
    """Whether it belongs to a present holder."""
    is_held: bool
    largest: int | None
    """The largest token ever granted for the lock; None when none is remembered."""
    age_ms: int | None = None
    """For a stale read, the approximate age of the state; None for a linearizable one."""


class RepairService:
    """The service for these operations. Raises as the lock service does."""

    def __init__(self, commands: Submitter, moments: ReadPoints) -> None:
        """Submit through ``commands``; read at the points that ``moments`` confirms."""
        self._commands = commands
        self._moments = moments
        self._replica = commands.replica
        self._loop = commands.loop
        self._settings = commands.settings
        self._make_secret = commands.make_secret

    async def force(
        self,
        lock: str,
        *,
        reason: str,
        by: str = "",
        fencing_token: int | None = None,
        key: Key | None = None,
    ) -> Revoked | Held | Replayed | KeyRefusal:
        """End every lease of ``lock``, whoever holds it; ``reason`` and ``by`` are recorded.

        With a ``fencing_token``, only the lease with that token ends. If there is none, nothing is
        done, and :class:`Held` names the present holder, if the lock has one.

        Raises:
            UpgradeUnfinishedError: A fencing token needs a later cluster version.

        """
        lock = stored_name(self._replica.table, lock)
        command: Plain = Force(lock, reason, by)
        if fencing_token is not None:
            command = ForceOne(lock, fencing_token, reason, by)
        outcome = await self._commands.submit_if_known(command, key)
        assert isinstance(outcome, Revoked | Held | Replayed | KeyRefusal)
        return outcome

    async def lift_gap(
        self, lock: str, *, by: str, reason: str, key: Key | None = None
    ) -> Done | NotFound | Replayed | KeyRefusal:
        """Lift the gap of ``lock``: it can be granted again before its policy's least time is over.

        Raises:
            UpgradeUnfinishedError: This needs a later cluster version.

        """
        lock = stored_name(self._replica.table, lock)
        outcome = await self._commands.submit_if_known(LiftGap(lock, by, reason), key)
        assert isinstance(outcome, Done | NotFound | Replayed | KeyRefusal)
        return outcome

    async def ask_release(
        self, lock: str, *, by: str, reason: str = "", key: Key | None = None
    ) -> ReleaseRequested | Replayed | KeyRefusal:
        """Ask the holders of ``lock`` to release it; they see it when they next look, or extend."""
        lock = stored_name(self._replica.table, lock)
        outcome = await self._commands.submit_if_known(AskRelease(lock, by, reason), key)
        assert isinstance(outcome, ReleaseRequested | Replayed | KeyRefusal)
        return outcome

    async def check(self, lock: str, fencing_token: int, *, stale: bool = False) -> NumberCheck:
        """Check whether ``fencing_token`` belongs to a present holder of ``lock``."""
        _, age_ms = await self._moments.moment(stale=stale)
        lock = stored_name(self._replica.table, lock)
        holders = self._replica.table.holders(lock)
        return NumberCheck(
            any(lease.fencing_token == fencing_token for lease in holders),
            bool(holders),
            self._replica.table.largest_fencing_token(lock),
            age_ms,
        )

    async def locks_of(self, secret: str) -> tuple[str, ...]:
        """Return the locks that are left of those that were granted together under ``secret``."""
        if not self._replica.table.group(secret):
            # They may have been granted at another node a moment ago.
            await self._moments.confirmed_ms()
        return tuple(lease.lock for lease in self._replica.table.group(secret))

    async def release_all(
        self, secret: str, *, failed: bool = False, key: Key | None = None
    ) -> ReleasedAll | NotFound | Replayed | KeyRefusal:
        """End the remaining leases of those that were granted together under ``secret``.

        ``failed`` is as in :meth:`LockService.release`.
        """
        if not may_be_secret(secret):
            return NotFound()
        command: Plain = ReleaseAll(secret)
        if failed and can_tell_failures(self._replica):
            command = ReleaseFailed("", secret)
        outcome = await self._commands.submit_if_known(command, key)
        assert isinstance(outcome, ReleasedAll | NotFound | Replayed | KeyRefusal)
        return outcome

    async def renew_all(
        self,
        secret: str,
        *,
        ttl_ms: int,
        holder: str | None = None,
        key: Key | None = None,
        is_gone: IsGone | None = None,
    ) -> RenewedAll | NotFound | NotHolder | TtlTooShort | Replayed | KeyRefusal:
        """Renew the remaining leases of such a group for ``ttl_ms`` from now; all of them, or none.

        They get new secrets. ``is_gone`` is as in :meth:`LockService.renew`.
        """
        if not may_be_secret(secret):
            return NotFound()
        asked_s = self._loop.time()
        capped_ms = min(ttl_ms, self._settings.max_timeout_ms)
        command = RenewAll(secret, self._make_secret(), capped_ms, holder)
        outcome = await self._commands.submit_if_known(command, key, is_gone)
        if isinstance(outcome, RenewedAll):
            left = left_ms(outcome.remaining_ms, self._loop.time() - asked_s)
            return RenewedAll(outcome.leases, left)
        if isinstance(outcome, Replayed):
            return replayed_now(outcome, self._loop.time() - asked_s)
        assert isinstance(
            outcome, NotFound | NotHolder | TtlTooShort | Replayed | KeyConflict | Full
        )
        return outcome
