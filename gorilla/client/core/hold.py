"""The hold objects that programs receive, from grant to release; shared by both clients."""

import enum
import inspect
import os
import time
import warnings
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, TypeVar
from weakref import finalize, ref

from msgspec import UNSET, Raw, Struct, UnsetType, json
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.calls.call import FAILURE_PARAMETER
from gorilla.client.calls.options import SUCCEEDED, ReleaseOptions, build_release_query
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S, JobCoroutine, LockKeys
from gorilla.client.core.exits import describe_exception, find_exit_code
from gorilla.client.core.extension import (
    RELEASE_TIMEOUT_S,
    GroupCallBuilder,
    HoldCallBuilder,
    HoldExtender,
)
from gorilla.client.core.keeper import LeaseKeeper, ScheduledHold
from gorilla.client.core.lease import Hold, LeaseState
from gorilla.client.core.owners import ActiveHoldRegistry
from gorilla.client.core.ports import WrongEventLoop
from gorilla.client.errors import (
    ClosedError,
    ForkedError,
    GorillaError,
    LockLost,
    LossReason,
    Unavailable,
)
from gorilla.client.log import log
from gorilla.text.quantities import convert_timedelta, format_duration
from gorilla.wire.bodies import LockBody, ReleaseRequestBody
from gorilla.wire.names import to_nfc
from gorilla.wire.schedules import describe_label

if TYPE_CHECKING:
    from gorilla.wire.sessions import SessionStateBody

T = TypeVar("T")

MUTEX_WAIT_S: Final = 2.0
"""Seconds that a call waits for an extension in flight, on top of one attempt's timeout (after
which an unanswered extension is retried at another node)."""

_LOSS_REASONS_NEEDING_RELEASE: Final = frozenset(
    {LossReason.EXPIRED, LossReason.LIFETIME, LossReason.NOT_FOUND, LossReason.CLOSED}
)
"""Loss reasons after which the cluster may still regard some locks of the hold as held, so the
client still sends a release."""

OnLost = Callable[[LockLost], object]
OnExtended = Callable[[Any], object]
"""The type of the ``on_extended`` callback, which receives the held lock or group. ``Any`` lets
programs annotate the argument with either client's class."""
HoldRegistry = ActiveHoldRegistry["HoldBase"]


class HoldCallbacks(Struct, frozen=True):
    on_lost: OnLost | None = None
    on_extended: OnExtended | None = None
    cancel_on_lost: bool = False
    sends_failure_message: bool = False


class HoldSpec(Protocol):
    """The parts of a lock or session request that the resulting hold needs."""

    @property
    def extends(self) -> bool:
        """Whether the hold is extended in the background."""

    @property
    def label(self) -> str | None:
        """The run-once label (``once_for``) or the schedule of the request, if any."""


class Checkpoint(Struct, frozen=True):
    """A holder's local copy of a lock's checkpoint; without a checkpoint, all fields are None."""

    json: str | None = None
    value: Any = None
    saved_by: str | None = None
    saved_at: str | None = None
    label: str | None = None


def _decode_checkpoint(
    raw: Raw | UnsetType, saved_by: str | UnsetType, saved_at: str | UnsetType, label: str | None
) -> Checkpoint:
    if raw is UNSET or (value := json.decode(raw)) is None:
        return Checkpoint()
    return Checkpoint(bytes(raw).decode(), value, saved_by or None, saved_at or None, label)


class EndReason(enum.Enum):
    """The reasons for which a client stops extending a hold."""

    RELEASED = enum.auto()
    """The hold is released normally; the caller sends the release to the cluster, if needed."""
    INTERRUPTED = enum.auto()
    """The release was interrupted; a cleanup retries it."""
    COLLECTED = enum.auto()
    """The block's ``__exit__`` was garbage-collected; a cleanup releases the hold. That can happen
    at any moment, so no mutex is taken: the current thread may already hold it."""
    CLOSED = enum.auto()
    """The client was closed without time to release the hold, which is lost and will expire."""


class HoldView:
    """The read-only members that held locks, groups and sessions have in common.

    The tokens and the remaining time raise :class:`LockLost` once the hold is lost, and
    :class:`ForkedError` in any process other than the one that acquired it.
    """

    _zone: tzinfo | None = None
    """The time zone of the schedule, or None for this machine's zone."""

    def __init__(self, extension: HoldExtender, owner: str) -> None:
        self._extension = extension
        self._kind: HoldCallBuilder[Any] = extension.kind
        self._hold: Hold = extension.hold
        self._requester = extension.requester
        self._pid = os.getpid()
        self._label: str | None = None
        self._granted = extension.granted
        self._checkpoints: dict[str, Checkpoint] = {}
        self.owner = owner
        """The owner name under which the lock or session is held."""
        self._pinned_in: ref[set[object]] | None = None
        """A reference to the hold table's set that keeps this object alive until the program first
        uses it. The reference is weak, to avoid a cycle."""

    @property
    def resource(self) -> str:
        """The name of what is held.

        For a lock, this is the lock's name. For a group, it lists the names of all its locks. For a
        session, it is ``session NUMBER``.
        """
        return self._hold.resource

    @property
    def lost(self) -> LockLost | None:
        """The error that explains why the lock or session was lost, or None if it is not lost.

        Reading this property never raises an exception.
        """
        return self._hold.look(self._requester.now_s())

    @property
    def trouble(self) -> Exception | None:
        """The error of a recent failed extension, or None if nothing is wrong.

        Reading this property never raises an exception.
        """
        return self._hold.trouble

    def check(self) -> None:
        """Raise an error unless the lock or session is guaranteed to be held at this moment.

        Raises:
            LockLost: The lock is lost, or was released.

        """
        if self._pinned_in is not None:
            self._drop_table_reference()
        self._check()

    def _drop_table_reference(self) -> None:
        """Drop the hold table's strong reference; the program must now keep the hold alive."""
        pinned_in, self._pinned_in = self._pinned_in, None
        pinned = None if pinned_in is None else pinned_in()
        if pinned is not None:
            pinned.discard(self)

    def _check(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedError
        self._hold.check(self._requester.now_s())

    def _checkpoint(self, lock: LockBody) -> Checkpoint:
        known = self._checkpoints.get(lock.resource)
        if known is None:
            read = _decode_checkpoint(
                lock.checkpoint,
                lock.checkpoint_saved_by,
                lock.checkpoint_saved_at,
                lock.checkpoint_label or None,
            )
            known = self._checkpoints.setdefault(lock.resource, read)
        return known

    def remaining(self) -> float:
        """Return for how many more seconds the lock or session is guaranteed to be held.

        The client measures this on its own clock. It counts the lease from the moment when it sent
        the last successful request, not from when the response arrived.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.remaining_s(self._requester.now_s())

    @override
    def __repr__(self) -> str:
        """Show the name, owner and state, but not the secret."""
        standing = self._hold.standing
        left = f", {format_duration(self._hold.remaining_s(self._requester.now_s()))} left"
        end = left if standing is LeaseState.HELD and self.lost is None else ""
        return f"<{type(self).__name__} {self.resource!r} of {self.owner!r}: {standing.value}{end}>"

    @override
    def __reduce__(self) -> NoReturn:
        """Raise ``TypeError``: a copy would not be notified when the lock is lost."""
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: pass its resource and "
            "fencing_token instead, and hold the lock in one process"
        )


class HeldLockView(HoldView):
    """The read-only members of a held lock: its tokens, label and checkpoint."""

    @property
    def fencing_token(self) -> int:
        """The number of this grant, which is greater than that of every earlier grant.

        Send it with your writes to the system that the lock protects, such as a database. That
        system can then reject a former holder, whose number is below the highest that it has seen.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.fencing_token

    @property
    def token(self) -> str:
        """The secret that identifies the holder to the cluster; every extension replaces it.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.secret

    @property
    def granted_at(self) -> str:
        """When the lock (for a group, its first lock) was granted, by the cluster's clock (UTC)."""
        return self._kind.locks[0].created_at

    @property
    def release_requested(self) -> ReleaseRequestBody | None:
        """Somebody else's request that you release the lock, or None if there is no request.

        The client learns of a new request only when it extends the lock.
        """
        requests = (lock.release_requested for lock in self._kind.locks)
        return next((request for request in requests if request is not UNSET), None)

    @property
    def label(self) -> str | None:
        """The label of the work that is to be done once, or None if the lock has no label.

        It is the value of ``once_for``, or is derived from ``schedule`` or ``once_per``.
        """
        return self._label

    @property
    def once_for(self) -> str | None:
        """An alias of ``label``."""
        return self._label

    @property
    def due_at(self) -> datetime | None:
        """The due time that this run is for, in the job's time zone; None without a schedule."""
        due_ms = self._granted[0].due_at_ms
        if due_ms is UNSET:
            return None
        return datetime.fromtimestamp(due_ms / 1_000, UTC).astimezone(self._zone)

    @property
    def checkpoint_is_current(self) -> bool:
        """Whether the checkpoint was saved by a run for the same due time or label as this run."""
        return self._label is not None and self._checkpoint(self._granted[0]).label == self._label

    @property
    def checkpoint(self) -> Any:  # noqa: ANN401  whatever the program saved
        """The value that this or an earlier holder saved last; None if there is no checkpoint."""
        return self._checkpoint(self._granted[0]).value

    @property
    def checkpoint_json(self) -> str | None:
        """The checkpoint as JSON text, with its numbers exactly as they were saved."""
        return self._checkpoint(self._granted[0]).json

    @property
    def checkpoint_saved_by(self) -> str | None:
        """The owner that saved the checkpoint."""
        return self._checkpoint(self._granted[0]).saved_by

    @property
    def checkpoint_saved_at(self) -> str | None:
        """When the checkpoint was saved, on the cluster's clock (UTC)."""
        return self._checkpoint(self._granted[0]).saved_at


class HeldGroupView(HeldLockView):
    """The read-only members of a held group of locks."""

    @property
    def locks(self) -> tuple[LockBody, ...]:
        """The locks of the group, as the last response described them.

        Raises:
            LockLost: The group is lost.

        """
        self.check()
        return self._kind.locks

    @property
    def fencing_tokens(self) -> dict[str, int]:
        """The fencing token of each lock, by lock name.

        Raises:
            LockLost: The group is lost.

        """
        return {lock.resource: lock.fencing_token for lock in self.locks}

    @property
    def checkpoints(self) -> dict[str, Any]:
        """The checkpoint of each lock, by lock name; None for a lock without a checkpoint.

        The property ``checkpoint`` returns only the checkpoint of the group's first lock.
        """
        return {lock.resource: self._checkpoint(lock).value for lock in self._granted}


class HoldBase(HoldView):
    """A hold's operations as coroutines; each client's subclass adds the public methods.

    Attributes:
        _frame: The ``id`` of the frame with the hold's ``with`` statement; 0 if there is none.
        _has_open_block: Whether the hold is for a block or decorator that has not released it yet.
        _caller: The number of the thread or task that acquired the hold.
        _released_by: Set if the end of its session or client released the hold for the program.
        _after_release: Set if the end of its session waits for the hold's block.

    """

    def __init__(
        self,
        extension: HoldExtender,
        wanted: HoldSpec,
        owner: str,
        keeper: LeaseKeeper,
        registered: HoldRegistry,
        wishes: HoldCallbacks,
        keys: LockKeys = frozenset(),
    ) -> None:
        """Wrap a grant; ``keys`` are the registry keys under which its locks are reserved."""
        super().__init__(extension, owner)
        self._keeper = keeper
        self._registry = registered
        self._callbacks = wishes
        self._keys = keys
        self._label = wanted.label and (self._granted[0].once_for or wanted.label)
        self._sequence = 0
        self._frame = 0
        self._has_open_block = False
        self._caller = 0
        self._released_by: LossReason | None = None
        self._after_release: Callable[[], JobCoroutine] | None = None
        self._is_releasing = False
        self._first_loss: dict[None, object] = {}
        self._finalizer: finalize[..., HoldBase] | None = None
        reports_loss = wishes.on_lost is not None or wishes.cancel_on_lost
        is_timed = reports_loss or (wanted.extends and not self._is_kept_alive_by_session)
        self._kept = ScheduledHold(
            extension,
            ref(self),
            extends=wanted.extends,
            is_timed=is_timed,
            reports_extensions=wishes.on_extended is not None or self._hold.is_session,
        )

    @property
    def _is_lost_or_released(self) -> bool:
        """Whether the hold is lost or released; never raises."""
        return self.lost is not None or not self._hold.is_held

    @property
    def _needs_no_release(self) -> bool:
        """Whether the hold is lost or released, and no failed release remains to be retried."""
        return self._is_lost_or_released and not self._extension.has_failed_release

    @property
    def _is_kept_alive_by_session(self) -> bool:
        """Whether the hold has no timeout of its own, and is kept alive by session heartbeats."""
        return self._hold.timeout_s == inf

    @property
    def _is_exclusive(self) -> bool:
        return all(lock.mode is UNSET and lock.limit is UNSET for lock in self._granted)

    # Starting the hold

    async def _register_and_schedule(self) -> None:
        """Register the hold with the client, and schedule its background extensions.

        Raises:
            ClosedError: The client is being closed.
            RuntimeError: No thread can be started.

        """
        self._registry.add(self._keys, self)
        if self._kept.is_timed and not self._is_kept_alive_by_session:
            # Stop extending a hold that the program drops without releasing it.
            self._finalizer = finalize(
                self, _abandon_collected_hold, self._keeper, self._kept, self._pid
            )
            self._finalizer.atexit = False
        self._keeper.add(self._kept)

    def _mark_delivered_to_caller(self) -> None:
        """Allow background extensions from now on, since the program has received the hold."""
        self._extension.outcome = None  # the work may begin
        self._kept.is_handed_over = True

    def _stop_extending(self) -> None:
        """Stop background extensions: the hold is about to be released, or left to expire."""
        self._kept.is_handed_over = False

    # Operations that the program calls

    async def _extend_now(self, duration: float | timedelta | None) -> None:
        """Extend the hold now; ``duration`` also applies to all later extensions."""
        timeout_s = convert_timedelta(duration)
        self._check()
        if self._is_kept_alive_by_session:
            return
        extension, deadline_s = self._extension, self._requester.settings.deadline_s
        async with self._hold_request_mutex():
            if timeout_s is None:
                timeout_s = self._hold.timeout_s
            elif 0 < timeout_s < inf:  # the cluster would refuse other values, now and later
                self._hold.timeout_s = timeout_s
            await extension.resend_unconfirmed(deadline_s)
            is_extended = await extension.send(extension.next_call(timeout_s), deadline_s)
            while extension.group_timeout_s_min:
                is_extended = await extension.send(extension.next_call(timeout_s), deadline_s)
            self._hold.limit_lifetime(self._hold.ends_s)  # the program may extend beyond the limit
        if is_extended and self._hold.is_held:
            await self._after_extension()

    async def _save_checkpoint(self, value: object, resource: str | None) -> None:
        """Save the checkpoint of ``resource``, or of the first lock if ``resource`` is None."""
        from gorilla.client.calls import results  # noqa: PLC0415  few programs use checkpoints

        raw, names = results.encode_checkpoint(value), [lock.resource for lock in self._granted]
        wanted = to_nfc(names[0] if resource is None else str(resource))
        if wanted not in map(to_nfc, names):
            raise ValueError(f"resource: must be one of {', '.join(map(repr, names))}")
        extension, hold, now_s = self._extension, self._hold, self._requester.now_s
        if self._kept.extends and self._kept.is_timed and hold.next_extension_s() <= now_s():
            # Back-to-back saves would starve the keeper's extensions.
            await self._extend_if_due()
        async with self._hold_request_mutex():
            await extension.resend_unconfirmed(self._requester.settings.deadline_s)
            self._check()
            lock = next(one for one in self._kind.locks if to_nfc(one.resource) == wanted)
            # Derive the sequence number from the clock, so that it also increases if another
            # program had the same hold before.
            self._sequence = max(self._sequence + 1, time.time_ns() // 1_000)
            saved = await extension.save(
                results.save_checkpoint(lock.resource, lock.token, raw, self._sequence)
            )
            self._checkpoints[lock.resource] = _decode_checkpoint(
                raw, saved.saved_by, saved.saved_at, self._label
            )

    async def _extend_if_due(self) -> None:
        extension, hold = self._extension, self._hold
        async with self._hold_request_mutex():
            now_s = self._requester.now_s()
            if hold.next_extension_s() > now_s:
                return
            call = extension.next_call(hold.extension_timeout_s(now_s))
            is_extended = await extension.send(call, self._requester.settings.deadline_s)
        if is_extended and hold.is_held:
            await self._after_extension()

    async def _fetch_status(self) -> "LockBody | SessionStateBody":
        """Fetch the current state of the hold from the cluster."""
        async with self._hold_request_mutex():
            return await self._extension.status()

    @asynccontextmanager
    async def _hold_request_mutex(self) -> AsyncIterator[None]:
        """Serialise the hold's requests; if one finds the lock lost, notify the program at once."""
        self._check()
        extension, caller = self._extension, object()
        until_s = self._requester.now_s() + self._requester.settings.attempt_s + MUTEX_WAIT_S
        try:
            if not await extension.acquire_mutex(caller, until_s):
                raise Unavailable("an extension or a save is in flight, and gets no response")
            self._check()
            yield
        except LockLost:
            extension.release_mutex(caller)
            self._registry.remove(self._keys, self)
            if self._kept.is_timed:
                self._report_loss_or_reschedule()
            elif (lost := self.lost) is not None:
                await self._notify_lost(lost)
            raise
        finally:
            extension.release_mutex(caller)

    # Notifications to the program

    def _held_locks(self) -> "list[HoldBase]":
        """Return the locks that are held in this hold; only a session has any."""
        return []

    @property
    def _has_lock_in_block(self) -> bool:
        return any(held._has_open_block for held in self._held_locks())

    def _report_loss_or_reschedule(self) -> None:
        """Report the hold's loss if it is lost; otherwise have the keeper re-check it at once."""
        if (lost := self.lost) is not None:
            self._keeper.report_loss(self._kept, lost)
        elif self._kept.is_timed:
            self._keeper.update(self._kept)

    def _confirm_lease_from_session(self, left_s: Mapping[int, float], sent_s: float) -> None:
        """Confirm the lease from the session's lock timeouts; report a loss if the lock is gone."""
        self._extension.confirm_by_session(left_s, sent_s)
        if self.lost is not None:
            self._report_loss_or_reschedule()

    def _mark_lost_if_revoked(self, endpoint: str, fencing_tokens: set[int]) -> None:
        """For tests: mark the hold as lost if ``endpoint`` revoked one of its fencing tokens."""
        is_meant = any(lock.fencing_token in fencing_tokens for lock in self._kind.locks)
        if (
            is_meant
            and not self._is_lost_or_released
            and endpoint in self._requester.settings.endpoints
        ):
            self._hold.lose(LossReason.NOT_FOUND)
            self._report_loss_or_reschedule()

    async def _after_extension(self) -> None:
        await self._run_callback("on_extended", self._callbacks.on_extended, self)

    async def _notify_lost(self, error: LockLost) -> None:
        """Notify the program of the loss, exactly once even if several threads call this."""
        caller = object()
        if self._first_loss.setdefault(None, caller) is not caller:
            return
        await self._propagate_loss(error)
        log.warning("%s", error)
        self._registry.remove(self._keys, self)
        await self._run_callback("on_lost", self._callbacks.on_lost, error)

    async def _propagate_loss(self, error: LockLost) -> None:
        """Hook that propagates the loss to dependents, before the program is notified."""

    async def _run_callback(
        self, name: str, callback: Callable[[T], object] | None, argument: T
    ) -> None:
        if callback is None:
            return
        try:
            result = callback(argument)
            if inspect.isawaitable(result):
                await result
        except Exception:
            log.exception("%s failed for %s", name, self.resource)

    # Releasing the hold

    def _stop_and_unregister(self, end_reason: EndReason) -> HoldExtender:
        """Stop extending the hold and unregister it; return the object that can release it."""
        if end_reason is EndReason.CLOSED:
            self._hold.lose(LossReason.CLOSED)
        self._hold.released()
        self._has_open_block = False
        self._keeper.remove(self._kept)
        if end_reason is EndReason.COLLECTED:
            self._registry.cleanup.start_from_finalizer(
                self._release_with_short_deadline, self._keys
            )
            return self._extension
        if self._finalizer is not None:
            self._finalizer.detach()
        if self._pinned_in is not None:
            self._drop_table_reference()
        self._keeper.cancel_jobs(self._kept)
        self._registry.remove(self._keys, self)
        if end_reason is EndReason.INTERRUPTED:
            self._registry.cleanup.start(self._release_with_short_deadline(), self._keys)
        return self._extension

    async def _abandon(self, reason: LossReason) -> None:
        """Mark the hold as lost and notify the program, but let it stay held in the cluster."""
        error = self._hold.lose(reason)
        if error is None:
            return  # its block has just ended
        try:
            self._keeper.report_loss(self._kept, error)
        except RuntimeError:  # no thread can be started at exit
            await self._notify_lost(error)
        self._keeper.remove(self._kept)
        self._registry.remove(self._keys, self)

    def _defer_cancellation_of_caller(self) -> Callable[[], None] | None:
        """Hook that keeps a loss from cancelling the calling task, until the result is called."""
        return None

    async def _release_with_short_deadline(self) -> None:
        try:
            await self._release_in_cluster(CLEANUP_TIMEOUT_S)
        except GorillaError:
            if self._after_release is None:
                raise
        if self._after_release is not None:
            await self._after_release()

    async def _release_in_cluster(self, deadline_s: float, *, checks: bool = False) -> None:
        """Send the release; over a new connection if the client is closed before or meanwhile."""
        extension = self._extension
        try:
            await extension.release(deadline_s, checks=checks)
        except ClosedError:
            if self._registry.reconnect is None:
                raise
            async with self._registry.reconnect() as extension.requester:
                await extension.release(deadline_s, checks=checks)

    def _set_outcome(self, options: ReleaseOptions, checkpoint: object = UNSET) -> Exception | None:
        """Store the outcome and checkpoint for the release to send, unless the hold has ended.

        The retry of a failed release sends the same values, unless new values are given.

        Returns:
            The error for an argument that is invalid or comes too late, if any. If raised here, it
            would count as an interruption.

        """
        try:
            outcome, raw = build_release_query(options), None
            if self._label is None and FAILURE_PARAMETER in outcome:
                del outcome[FAILURE_PARAMETER]  # only a job's runs keep the text
            if checkpoint is not UNSET:
                from gorilla.client.calls import results  # noqa: PLC0415  few use checkpoints

                if isinstance(self._kind, GroupCallBuilder):
                    return ValueError("checkpoint: for several locks, call save_checkpoint() first")
                raw = results.encode_checkpoint(checkpoint)
        except (TypeError, ValueError) as invalid:
            return invalid
        if self._released_by is not None and (outcome or raw is not None):
            return LockLost(self.resource, self._hold.fencing_token, self._released_by)
        is_corrected = self._extension.has_failed_release and (options or raw is not None)
        if is_corrected or not self._is_lost_or_released:
            self._extension.outcome, self._extension.checkpoint = outcome, raw
        return None

    async def _release_hold(self, *, failed: bool = False, joins: bool = False) -> None:  # noqa: ARG002
        """Release the hold; ``failed`` reports that the work failed. ``joins`` is ignored.

        Raises:
            LockLost: The lock was already lost.
            GorillaError: The release failed, or its outcome is unknown; it can be retried.

        """
        if os.getpid() != self._pid:
            raise ForkedError
        extension, cleanup = self._extension, self._registry.cleanup
        if failed and not self._is_lost_or_released:
            self._set_outcome({"failed": True})
        if not self._hold.is_held:
            await cleanup.wait(self._keys)  # a cleanup may be retrying an interrupted release
        was_held, deadline_s = not self._is_lost_or_released, self._release_deadline_s()
        try:
            if was_held:
                self._is_releasing = True
            self._stop_and_unregister(EndReason.RELEASED)
            if was_held or extension.has_failed_release:
                await self._release_in_cluster(deadline_s, checks=True)
            elif self._may_remain_in_cluster():
                await self._release_with_short_deadline()
        except GorillaError:
            if self._hold.error is None:
                raise
        finally:
            if was_held:
                self._is_releasing = False
                self._registry.remove(self._keys, self)
            await self._keeper.join_callbacks(self._kept)
        if self._hold.error is not None and self._hold.error.reason is not self._released_by:
            raise self._hold.error

    def _may_remain_in_cluster(self) -> bool:
        """Return whether the cluster may still have all or part of this lost hold."""
        lost, session = self._hold.error, self._hold.session
        if lost is None or self._extension.is_gone:
            return False
        is_session_open = session is not None and (session.is_held or self._after_release)
        return lost.reason in _LOSS_REASONS_NEEDING_RELEASE or bool(is_session_open)

    def _release_deadline_s(self) -> float:
        """Return the release's time limit; longer if a failed release means redoing the work."""
        extension = self._extension
        if extension.checkpoint is None and not (self._label and extension.has_succeeded):
            return RELEASE_TIMEOUT_S
        left_s = self._hold.remaining_s(self._requester.now_s())
        return max(RELEASE_TIMEOUT_S, min(self._requester.settings.deadline_s, left_s))

    async def _end_block(self, error: BaseException | None) -> None:
        """Release the hold at the end of its block; ``error`` is the block's exception, if any.

        Raises:
            LockLost: The lock was lost meanwhile, and ``error`` is None or an exit with code 0.

        """
        if os.getpid() != self._pid:
            # This is a forked child's copy; the hold belongs to the parent.
            if error is None:
                raise ForkedError
            return
        if error is not None:
            error = self._record_failed_outcome(error)
        if error is None and self._label is not None:
            self._record_successful_run()
        try:
            await self._release_hold()
        except LockLost as found:
            if error is None:
                raise
            if found is not error:
                error.add_note(f"{found}")
        except GorillaError as trouble:
            self._warn_of_failed_release(trouble)

    def _record_successful_run(self) -> None:
        if not self._is_lost_or_released:
            self._set_outcome({"outcome": SUCCEEDED})
        elif self.lost is None and not self._extension.outcome:
            log.warning(
                "%s was released inside its block without an outcome, so %s may run again: "
                "release it with outcome='succeeded', or leave that to the block",
                self.resource,
                describe_label(self._label or ""),
            )

    def _warn_of_failed_release(self, trouble: GorillaError) -> None:
        label = self._label if self._extension.has_succeeded else None
        rerun = f", and {describe_label(label)} may run again" if label else ""
        if self._is_kept_alive_by_session:
            consequence = (
                f"it does not expire while its session lasts{rerun}. The client repeats the "
                "release only with reuse=False, or if the session's id was never read. Otherwise "
                "call its release() again, or end the session"
            )
        else:
            left_s = max(0.0, self._hold.expires_s - self._requester.now_s())
            consequence = f"it expires in about {format_duration(left_s)}{rerun}"
        log.warning("%s could not be released (%s); %s", self.resource, trouble, consequence)

    def _record_failed_outcome(self, error: BaseException) -> BaseException | None:
        """Record ``error`` as the work's failure and return it; None for an exit with code 0."""
        code = find_exit_code(error)
        if code == 0:
            return None
        if not self._is_lost_or_released:
            with_message = self._callbacks.sends_failure_message
            failure = self._label and describe_exception(error, with_message=with_message)
            self._set_outcome({"failed": True, "exit_code": code, "failure": failure})
        return error

    def _retry_interrupted_release(self, error: BaseException) -> None:
        """Retry the release if ``error`` is an interruption rather than a client error."""
        if not isinstance(error, GorillaError | WrongEventLoop) and os.getpid() == self._pid:
            self._is_releasing = False  # the interruption may have come just before its reset
            self._stop_and_unregister(EndReason.INTERRUPTED)

    def _release_from_finalizer(self) -> None:
        """Release the hold in the background if it is still held; safe to call in a finalizer."""
        if self._hold.is_held and os.getpid() == self._pid:
            self._stop_and_unregister(EndReason.COLLECTED)

    def _warn_deprecated_member(self, name: str) -> None:
        """Warn the caller of the deprecated member ``name``."""
        warnings.warn(
            f"{type(self).__name__}.{name} is internal: use the members in "
            "docs/reference/client.md, such as release() of a lock or end() of a session",
            DeprecationWarning,
            stacklevel=3,
        )

    if not TYPE_CHECKING:  # with ``__getattr__``, a type checker would accept any name

        def __getattr__(self, name: str) -> object:
            """Resolve the internal member names of 0.3.0 and earlier, with a warning."""
            former = _FORMER_MEMBERS.get(name)
            if former is None:
                return object.__getattribute__(self, name)
            member = former(self)
            self._warn_deprecated_member(name)
            return member


_FORMER_MEMBERS: Final[dict[str, Callable[[HoldBase], object]]] = {
    "adopt": attrgetter("_add_lock"),
    "after_extension": attrgetter("_after_extension"),
    "begin": attrgetter("_register_and_schedule"),
    "cancels": attrgetter("_cancel_on_loss"),
    "compare": attrgetter("_confirm_lease_from_session"),
    "conclude": attrgetter("_set_outcome"),
    "discard": lambda held: partial(held._stop_and_unregister, EndReason.RELEASED),
    "drop": lambda held: partial(held._stop_and_unregister, EndReason.CLOSED),
    "end_as": attrgetter("_stop_and_unregister"),
    "end_block": attrgetter("_end_block"),
    "extend_no_more": attrgetter("_stop_extending"),
    "finish": attrgetter("_end_block"),
    "forsake": attrgetter("_release_from_finalizer"),
    "frame": attrgetter("_frame"),
    "hand_over": attrgetter("_mark_delivered_to_caller"),
    "interrupted": attrgetter("_retry_interrupted_release"),
    "is_kept_by_session": attrgetter("_is_kept_alive_by_session"),
    "is_over": attrgetter("_is_lost_or_released"),
    "lengthen": attrgetter("_extend_now"),
    "let_go": attrgetter("_release_hold"),
    "look_up": attrgetter("_fetch_status"),
    "name": attrgetter("resource"),
    "note_ended": attrgetter("_mark_lost_if_revoked"),
    "nudge": attrgetter("_report_loss_or_reschedule"),
    "pass_on": attrgetter("_propagate_loss"),
    "pinned_in": attrgetter("_pinned_in"),
    "save": attrgetter("_save_checkpoint"),
    "tell_lost": attrgetter("_notify_lost"),
}


def _abandon_collected_hold(keeper: LeaseKeeper, scheduled_hold: ScheduledHold, pid: int) -> None:
    if os.getpid() != pid:
        return  # a forked child's copy: the parent extends the hold
    keeper.remove(scheduled_hold)
    hold = scheduled_hold.extension.hold
    if hold.is_held and (hold.session is None or hold.session.is_held):
        message = f"{hold.resource!r} was not released: it is no longer extended, and expires"
        log.warning("%s (the program has no reference to it any more)", message)
        warnings.warn(message, ResourceWarning, stacklevel=2)


keep_old_names(__name__)
