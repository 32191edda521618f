"""The lock service: commands go through the Raft log, reads use the node's own state.

Refusals are return values; a request that can't be served raises (:mod:`~gorilla.service.errors`).
"""

import asyncio
import contextlib
from collections.abc import Awaitable
from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    AcquireCommand,
    AcquireV3,
    AcquireV4,
    AcquireV5,
    AcquireV6,
    ExplainedFailure,
    Release,
    ReleaseAfterFailure,
    ReleaseAll,
    ReleaseUnstarted,
    ReleaseWithFailure,
    ReleaseWithOutcome,
    Renew,
    RenewAll,
    RenewAndLeaveGroup,
    SaveCheckpoint,
    SaveCheckpointWithFailure,
    WorkOutcome,
    is_for_group,
    requested_locks,
)
from gorilla.domain.holders import INSTANCE_CHARS, with_instance
from gorilla.domain.outcomes import (
    InRestoreHoldOff,
    NotFound,
    Outcome,
    SessionNotFound,
)
from gorilla.domain.restore import reuse_delay_ms
from gorilla.domain.versions import (
    ANY_LOCK_LEVEL,
    FAILURE_TEXTS_LEVEL,
    GAP_LIFT_AND_FORCE_ONE_LEVEL,
    JOB_PROVENANCE_LEVEL,
    JOBS_LEVEL,
    KEPT_GROUP_SECRETS_LEVEL,
    LEAVE_GROUP_LEVEL,
    OWNER_INSTANCES_LEVEL,
    START_TERMS_LEVEL,
    WORK_RESULTS_LEVEL,
)
from gorilla.service.access.rights import resolve_holder_name
from gorilla.service.errors import (
    DrainingError,
    GorillaError,
    NotServedError,
    UpgradeUnfinishedError,
)
from gorilla.service.jobs.clock import LeaderClock
from gorilla.service.locks.acquire_requests import AcquireRequest, build_acquire_command
from gorilla.service.locks.names import (
    PROBE_LEASE_PREFIX,
    make_probe_lease_release,
    name_for_new_leases,
    spellings_to_try,
    stored_name,
    stored_name_for_secret,
)
from gorilla.service.locks.reads import (
    LockReader,
)
from gorilla.service.locks.waits import WaitEnded, Waits, make_undo_command
from gorilla.service.replication.proposals import IsCallerGone
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.submission import (
    CommandSubmitter,
    IdempotencyKey,
    deduct_elapsed_time,
    has_secret_length,
)
from gorilla.wire.idempotency import extract_key_instance
from gorilla.wire.names import unicode_spellings


class FencingCheck(msgspec.Struct, frozen=True):
    """The result of checking whether a fencing token is still current."""

    is_current: bool
    """Whether the token belongs to a current holder."""
    is_held: bool
    largest: int | None
    """The largest token ever granted for the lock; None if the table has no record of one."""
    age_ms: int | None = None
    """For a stale read, the approximate age of the state; None for a linearizable one."""


class UnstartedWork(msgspec.Struct, frozen=True):
    """A holder's report that its work never began, perhaps with an outcome that says why."""

    ending: WorkOutcome | None


class LockService(LockReader):
    """Acquires, extends and releases locks and groups. Each operation has a single deadline."""

    def __init__(self, commands: CommandSubmitter, reads: ReadBarrier) -> None:
        super().__init__(reads, commands.replica)
        self._commands = commands
        self.proposals = commands.proposals
        self._loop = commands.loop
        self._settings = commands.settings
        self._make_secret = commands.make_secret
        self.job_clock = LeaderClock(commands)
        self.waits = Waits(
            self.proposals, self.replica, self._loop, self._settings.request_deadline_s
        )

    async def catch_up(self) -> None:
        """Wait until this node's table has all that was committed. Raises as :meth:`status`."""
        await self._reads.wait_for_linearizable_read()

    async def resolve_holder(
        self, owner: str, identity: str, locks: tuple[str, ...], session: str
    ) -> str:
        """Return the holder name for ``owner``'s acquires; see :func:`resolve_holder_name`."""
        if session and self.replica.table.session(session) is None:
            # The session may have been opened at another node a moment ago.
            await self._reads.wait_for_linearizable_read()
        return resolve_holder_name(self.replica.table, owner, identity, locks, session)

    def allows_reacquire(self, locks: tuple[str, ...]) -> bool:
        """Return whether the policies let an owner reacquire ``locks`` while it holds them."""
        table = self.replica.table
        if not table.policy_index.forbid_reuse:
            return True
        return all(table.policy_of(name_for_new_leases(table, lock)).reuse for lock in locks)

    async def make_unique_owner(self, owner: str, key: IdempotencyKey | None) -> str:
        """Return ``owner`` with a suffix that is unique to this request and its retries.

        Raises:
            UpgradeUnfinishedError: The cluster version does not support owner instances.
            NotServedError: No leader confirmed the cluster version.

        """
        await self._require_cluster_version(OWNER_INSTANCES_LEVEL)
        name = self._make_secret() if key is None else extract_key_instance(key.key)
        digest = blake2b(name.encode(), digest_size=INSTANCE_CHARS // 2)
        return with_instance(owner, digest.hexdigest())

    async def _has_cluster_version(self, level: int) -> bool:
        """Return whether the cluster version is at least ``level``; this node may lag behind."""
        if self.replica.table.cluster_version < level:
            await self._reads.wait_for_linearizable_read()
        return self.replica.table.cluster_version >= level

    async def _require_cluster_version(self, level: int) -> None:
        if not await self._has_cluster_version(level):
            raise UpgradeUnfinishedError(level, self.replica.table.cluster_version)

    async def is_repeated_request(self, key: IdempotencyKey | None) -> bool:
        """Return whether any node has already applied this request. Raises as :meth:`status`."""
        if key is None:
            return False
        if not self.replica.table.is_repeated_request(key.key, key.fingerprint):
            await self._reads.wait_for_linearizable_read()  # this node may lag behind
        return self.replica.table.is_repeated_request(key.key, key.fingerprint)

    def has_queue_position(self, holder: str, session: str, locks: tuple[str, ...]) -> bool:
        """Return whether the holder has a wait that a new wait for ``locks`` would take over."""
        known = self.replica.table.session(session)
        party = (holder, 0 if known is None else known.number)
        waits = self.replica.table.waiters.party_waits_at(party, locks)
        return any(set(wait.locks) <= set(locks) for wait in waits)

    def count_locks_not_held(self, holder: str, locks: tuple[str, ...]) -> int:
        """Return how many of ``locks`` the holder does not hold yet."""
        held = self.replica.table.holders
        return sum(all(lease.holder != holder for lease in held(lock)) for lock in locks)

    async def acquire(
        self,
        request: AcquireRequest,
        hung_up: asyncio.Future[None] | None = None,
        is_gone: IsCallerGone | None = None,
    ) -> Outcome | WaitEnded:
        """Grant a request, or return the reason why not.

        A holder that already has the lock gets the same lease again, with the later of the two
        expiry times.

        Args:
            request: The locks, the holder and the options.
            hung_up: Resolved when the caller disconnects; the request then leaves the queue at
                once.
            is_gone: Returns whether the caller has disconnected; an unsent command is then dropped.

        Raises:
            NotServedError: Nothing was done, and nothing will be.
            OutcomeUnknownError: The lock may have been granted. The same holder can safely retry.
            UpgradeUnfinishedError: The cluster version lacks an option that can't be left out.

        """
        if self.waits.refusal is not None:  # not ``require_accepting``: this is the hot path
            raise DrainingError(self.waits.refusal)
        secret = self._make_secret()
        ttl_ms = min(request.ttl_ms, self._settings.max_timeout_ms)
        wait_ms = self._queue_time_ms(request.wait_ms, request.keep_ms) if request.wait_ms else 0
        if request.session and not has_secret_length(request.session):
            return SessionNotFound()
        has_outer = request.outer and self.replica.table.cluster_version >= ANY_LOCK_LEVEL
        kind: type[AcquireAll | AcquireV3] | None = AcquireAll if request.is_group else None
        if request.is_any or request.once_for or has_outer:
            kind = await self._choose_versioned_kind(request)
        command: AcquireCommand
        if kind is None:  # a plain acquire is built here, to save the hot path a call
            names = request.locks[0]
            command = Acquire(
                lock=names,
                holder=request.holder,
                ttl_ms=ttl_ms,
                secret=secret,
                metadata=request.metadata,
                slots=request.slots,
                wait_ms=wait_ms,
                session=request.session,
                reason=request.reason,
            )
        else:
            names = "".join(request.locks)
            command = build_acquire_command(
                kind, request, secret=secret, ttl_ms=ttl_ms, wait_ms=wait_ms
            )
        if self.replica.table.was_restored and (
            delay_ms := await self._restored_lease_reuse_delay_ms(command)
        ):
            return InRestoreHoldOff(delay_ms)
        acquire = self._acquire if names.isascii() else self._acquire_under_unicode_forms
        return await acquire(command, request.keep_ms, request.key, hung_up, is_gone)

    async def _choose_versioned_kind(self, request: AcquireRequest) -> type[AcquireV3]:
        """Return the oldest kind of command, from cluster version 3 on, that expresses a request.

        Raises:
            UpgradeUnfinishedError: The cluster version lacks an option that can't be left out.

        """
        for level in request.required_levels():
            await self._require_cluster_version(level)
        has_period = request.period_s and await self._has_cluster_version(JOBS_LEVEL)
        # A lagging node drops the provenance: waiting for the version could fail the start.
        version = self.replica.table.cluster_version
        if request.provenance is not None and version >= JOB_PROVENANCE_LEVEL:
            return AcquireV6
        if request.start_terms is not None and version >= START_TERMS_LEVEL:
            return AcquireV5
        return AcquireV4 if request.due is not None or has_period else AcquireV3

    async def _restored_lease_reuse_delay_ms(self, command: AcquireCommand) -> int:
        """Return how long to refuse an acquire that would reuse a lease from a restore, or 0."""
        # A lagging replica is safe to read: no lease becomes a restored lease later.
        names = [name for lock in requested_locks(command) for name in unicode_spellings(lock)]
        request = (names, command.holder, command.session)
        if not reuse_delay_ms(self.replica.table, *request, self.replica.table.now_ms):
            return 0
        now_ms = await self._reads.wait_for_linearizable_read()
        return reuse_delay_ms(self.replica.table, *request, now_ms)

    def _queue_time_ms(self, wait_ms: int, keep_ms: int) -> int:
        """Return the total queue time: the capped wait plus the position's reservation time."""
        capped_ms = min(wait_ms, self._settings.max_wait_ms, limits.WAIT_MS_MAX - keep_ms)
        return capped_ms + keep_ms if capped_ms else 0

    def _acquire(
        self,
        command: AcquireCommand,
        keep_ms: int,
        key: IdempotencyKey | None,
        hung_up: asyncio.Future[None] | None,
        is_gone: IsCallerGone | None,
    ) -> Awaitable[Outcome | WaitEnded]:
        if command.wait_ms:
            return self._acquire_with_wait(command, keep_ms, key, hung_up)
        return self._commands.submit(command, key, is_gone)

    async def _acquire_with_wait(
        self,
        command: AcquireCommand,
        keep_ms: int,
        key: IdempotencyKey | None,
        hung_up: asyncio.Future[None] | None,
    ) -> Outcome | WaitEnded:
        result = await self.waits.acquire(command, key, hung_up, keep_ms)
        return deduct_elapsed_time(result.outcome, self._loop.time() - result.sent_s)

    async def _acquire_under_unicode_forms(
        self,
        command: AcquireCommand,
        keep_ms: int,
        key: IdempotencyKey | None,
        hung_up: asyncio.Future[None] | None,
        is_gone: IsCallerGone | None,
    ) -> Outcome | WaitEnded:
        """Like :meth:`_acquire`, for locks that may be in use under another Unicode spelling.

        The other spellings are requested first. The holder of such a spelling gets its lease again;
        other callers are refused or join its queue. A new grant under another spelling is released
        at once, and the lock is then acquired under its current name. So no caller gets a new lease
        under another spelling, and a spelling that is free on this node stays free.
        """
        table, locks = self.replica.table, requested_locks(command)
        if not is_for_group(command):
            # A probe lease on one lock would not show that the others are free in every spelling.
            locks = (
                tuple(lock for lock in locks if not spellings_to_try(table, (lock,))[1:])
                or locks[:1]
            )
        *others, granted = spellings_to_try(table, locks)
        ends_s = self._loop.time() + command.wait_ms / 1_000
        for names in others:
            passing = _with_lock_names(command, names, PROBE_LEASE_PREFIX + self._make_secret())
            outcome = await self._acquire(
                _without_job_record(passing), keep_ms, None, hung_up, is_gone
            )
            release = make_probe_lease_release(outcome)
            if release is None:
                return outcome
            deadline_s = self._loop.time() + self._settings.request_deadline_s
            with contextlib.suppress(NotServedError):  # the lease then expires by itself
                self.proposals.propose(release, deadline_s, lambda _: None)
            if command.wait_ms:
                rest_ms = round((ends_s - self._loop.time()) * 1_000)
                command = replace(command, wait_ms=max(rest_ms, keep_ms + 1))
        command = _with_lock_names(command, granted, command.secret)
        return await self._acquire(command, keep_ms, key, hung_up, is_gone)

    async def undo_undelivered_grant(self, outcome: object, key: IdempotencyKey | None) -> None:
        """Undo a grant whose response was not delivered, unless the lease may be in use."""
        if (command := make_undo_command(outcome, has_key=key is not None)) is not None:
            # After an error, the lease expires by itself.
            with contextlib.suppress(GorillaError), self.proposals.permitted_while(None):
                await self._commands.submit(command, None)

    async def release(
        self, lock: str, secret: str, *, failed: bool = False, key: IdempotencyKey | None = None
    ) -> Outcome:
        """Release the lease of ``lock`` that has this secret. Raises as :meth:`acquire`.

        ``failed`` means that the work under the lock failed; some policies then don't count the
        hold.
        """
        if not has_secret_length(secret):
            return NotFound()
        if not lock.isascii():
            lock = stored_name_for_secret(self.replica.table, lock, secret)
        counts_as_failed = failed and self._can_record_failures()
        command = (ReleaseAfterFailure if counts_as_failed else Release)(lock, secret)
        return await self._commands.submit(command, key)

    async def finish(
        self,
        lock: str,
        secret: str,
        ending: WorkOutcome | UnstartedWork,
        *,
        key: IdempotencyKey | None = None,
    ) -> Outcome:
        """Release a lock, or a group if ``lock`` is empty, and record the outcome of the work.

        Below cluster version 3 no hold has a label, and only a failure is recorded.
        """
        if not has_secret_length(secret):
            return NotFound()
        reported = ending.ending if isinstance(ending, UnstartedWork) else ending
        if isinstance(reported, ExplainedFailure):
            if self.replica.table.cluster_version < FAILURE_TEXTS_LEVEL:
                return await self.finish(lock, secret, reported.without_text(), key=key)
            lock = lock and stored_name_for_secret(self.replica.table, lock, secret)
            command = ReleaseWithFailure(lock, secret, reported, has_started=reported is ending)
            return await self._commands.submit(command, key)
        if isinstance(ending, UnstartedWork):
            return await self._release_unstarted(lock, secret, ending.ending, key)
        # A node that lags behind must not drop a success: the work would be done again.
        is_known = self.replica.table.cluster_version >= WORK_RESULTS_LEVEL
        if is_known or (ending.succeeded and await self._has_cluster_version(WORK_RESULTS_LEVEL)):
            lock = lock and stored_name_for_secret(self.replica.table, lock, secret)
            return await self._commands.submit(ReleaseWithOutcome(lock, secret, ending), key)
        if lock:
            return await self.release(lock, secret, failed=not ending.succeeded, key=key)
        return await self.release_all(secret, failed=not ending.succeeded, key=key)

    async def _release_unstarted(
        self, lock: str, secret: str, ending: WorkOutcome | None, key: IdempotencyKey | None
    ) -> Outcome:
        """Like :meth:`finish`; below cluster version 5, the run will count as an attempt."""
        if self.replica.table.cluster_version >= START_TERMS_LEVEL:
            lock = lock and stored_name_for_secret(self.replica.table, lock, secret)
            return await self._commands.submit(ReleaseUnstarted(lock, secret, ending), key)
        if ending is not None:
            return await self.finish(lock, secret, ending, key=key)
        if lock:
            return await self.release(lock, secret, key=key)
        return await self.release_all(secret, key=key)

    async def save_checkpoint(
        self, command: SaveCheckpoint, key: IdempotencyKey | None = None
    ) -> Outcome:
        """Save a checkpoint. Raises as :meth:`acquire` and :meth:`make_unique_owner`."""
        await self._require_cluster_version(WORK_RESULTS_LEVEL)
        if not has_secret_length(command.secret):
            return NotFound()
        lock = stored_name_for_secret(self.replica.table, command.lock, command.secret)
        if isinstance(ending := command.ending, ExplainedFailure):
            if self.replica.table.cluster_version >= FAILURE_TEXTS_LEVEL:
                command = SaveCheckpointWithFailure(*msgspec.structs.astuple(command))
            else:
                command = replace(command, ending=ending.without_text())
        return await self._commands.submit(replace(command, lock=lock), key)

    async def renew(
        self,
        lock: str,
        secret: str,
        *,
        ttl_ms: int,
        holder: str | None = None,
        keeps_secret: bool = False,
        leaves_group: bool = False,
        key: IdempotencyKey | None = None,
        is_gone: IsCallerGone | None = None,
    ) -> Outcome:
        """Renew the lease that has this secret for ``ttl_ms`` from now.

        Args:
            lock: The lock's name.
            secret: The lease's current secret, which the renewal replaces.
            ttl_ms: As in :class:`AcquireRequest`.
            holder: When given, the lease must be this holder's.
            keeps_secret: Whether the secret stays instead, so that the renewal can be repeated.
            leaves_group: Whether the lease also leaves its group, if it has one.
            key: The idempotency key, if there is one.
            is_gone: As in :meth:`acquire`; if nothing is done, the old secret stays valid.

        Raises:
            NotServedError: Nothing was done, and nothing will be.
            OutcomeUnknownError: The lease may have been renewed, under a secret that is lost.
            UpgradeUnfinishedError: The cluster version does not support ``leaves_group``.

        """
        if leaves_group:
            await self._require_cluster_version(LEAVE_GROUP_LEVEL)
        if not has_secret_length(secret):
            return NotFound()
        if not lock.isascii():
            lock = stored_name_for_secret(self.replica.table, lock, secret)
        capped_ms = min(ttl_ms, self._settings.max_timeout_ms)
        command = (RenewAndLeaveGroup if leaves_group else Renew)(
            lock, secret, secret if keeps_secret else self._make_secret(), capped_ms, holder
        )
        return await self._commands.submit(command, key, is_gone)

    async def release_all(
        self, group: str, *, failed: bool = False, key: IdempotencyKey | None = None
    ) -> Outcome:
        """Like :meth:`release`, for the remaining leases of a group."""
        if not has_secret_length(group):
            return NotFound()
        counts_as_failed = failed and self._can_record_failures()
        command = ReleaseAfterFailure("", group) if counts_as_failed else ReleaseAll(group)
        return await self._commands.submit_if_supported(command, key)

    async def renew_all(
        self,
        group: str,
        *,
        ttl_ms: int,
        holder: str | None = None,
        keeps_secret: bool = False,
        key: IdempotencyKey | None = None,
        is_gone: IsCallerGone | None = None,
    ) -> Outcome:
        """Like :meth:`renew`, for the remaining leases of a group; renews all of them or none."""
        if not has_secret_length(group):
            return NotFound()
        capped_ms = min(ttl_ms, self._settings.max_timeout_ms)
        if keeps_secret:
            await self._require_cluster_version(KEPT_GROUP_SECRETS_LEVEL)
        command = RenewAll(group, group if keeps_secret else self._make_secret(), capped_ms, holder)
        return await self._commands.submit_if_supported(command, key, is_gone)

    async def group_locks(self, group: str) -> tuple[str, ...]:
        """Return the locks that a group still holds."""
        if not self.replica.table.group_leases(group):
            # They may have been granted at another node a moment ago.
            await self._reads.wait_for_linearizable_read()
        return tuple(lease.lock for lease in self.replica.table.group_leases(group))

    async def check_fencing_token(
        self, lock: str, fencing_token: int, *, stale: bool = False
    ) -> FencingCheck:
        _, age_ms = await self._reads.read_time(stale=stale)
        table = self.replica.table
        lock = stored_name(table, lock)
        holders = table.holders(lock)
        return FencingCheck(
            any(lease.fencing_token == fencing_token for lease in holders),
            bool(holders),
            table.largest_fencing_token(lock),
            age_ms,
        )

    def _can_record_failures(self) -> bool:
        """Return whether the cluster version can record failed work (older ones need not)."""
        return self.replica.table.cluster_version >= GAP_LIFT_AND_FORCE_ONE_LEVEL


def _without_job_record(probe: AcquireCommand) -> AcquireCommand:
    """Drop what would register a job that never runs under another spelling of its lock."""
    if isinstance(probe, AcquireV6):
        probe = replace(probe, provenance=replace(probe.provenance, description=None))
    return replace(probe, due=None) if isinstance(probe, AcquireV4) else probe


def _with_lock_names(
    command: AcquireCommand, names: tuple[str, ...], secret: str
) -> AcquireCommand:
    """Return a copy of ``command`` with the lock names ``names`` and the secret ``secret``."""
    if isinstance(command, Acquire):
        return replace(command, lock=names[0], secret=secret)
    return replace(command, locks=names, secret=secret)
