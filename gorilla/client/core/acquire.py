"""Acquires a lock, optionally waiting for it, and undoes the acquisition if it is interrupted.

An exception from a signal handler (Ctrl-C, the time limit of a job queue) or a cancellation may
arrive after the grant, but before the program receives the hold. Nobody would release the lock
then. So at every moment, an acquisition records how to undo the requests that it has sent.
"""

from contextlib import suppress
from functools import partial
from math import inf, isfinite
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import asdict, replace

from gorilla import keep_old_names
from gorilla.client.calls import Call, groups, locks
from gorilla.client.core.cleanup import (
    CLEANUP_TIMEOUT_S,
    JobCoroutine,
    LockKeys,
    is_interruption,
    lock_keys,
    undo_interrupted_call,
)
from gorilla.client.core.extension import (
    RELEASE_TIMEOUT_S,
    HoldCallBuilder,
    HoldExtender,
    make_hold_call_builder,
)
from gorilla.client.core.grant_warnings import (
    warn_if_already_held,
    warn_if_earlier_period_failed,
    warn_if_start_is_doubtful,
)
from gorilla.client.core.hold import EndReason, HoldBase, HoldRegistry
from gorilla.client.core.lease import Hold
from gorilla.client.core.retry import LOCK_WAIT_S_MIN, CallResult, Requester
from gorilla.client.core.wait import (
    NO_WAIT,
    LongPoll,
    LongPolls,
    refuse_endless_wait,
    send_long_poll,
    with_long_poll,
)
from gorilla.client.errors import (
    AlreadyHeld,
    ClosedError,
    Conflict,
    CoolingDown,
    Deadlock,
    GorillaError,
    InvalidRequest,
    LockHeld,
    LossReason,
    ModeConflict,
    NotFound,
    OutcomeUnknown,
    RequestRefused,
    SessionNotFound,
    Unavailable,
    WaitReplaced,
    WaitTimeout,
)
from gorilla.client.outer_holds import may_be_held_by_enclosing_process
from gorilla.wire.bodies import LockBody
from gorilla.wire.fields import validate_name_text
from gorilla.wire.lock_requests import (
    EXCLUSIVE,
    RESOURCES_MAX,
    SCHEDULE_OPTIONS,
    SHARED,
    AcquireAllBody,
    AcquireAnyBody,
    AcquireBody,
    GroupBody,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from gorilla.client.calls.call import Query
    from gorilla.client.recurrence import Recurrence

SLOW_GRANT_LEASE_FRACTION: Final = 0.1
"""If acquiring took longer than this fraction of the lease, the client asks the cluster again how
much of the lease remains."""

WAIT_RESTARTS_MAX: Final = 8
"""Maximum number of times that a wait for a lock is restarted after a delayed request from an
earlier call has displaced it from the queue."""

ASSUME_QUEUED_AFTER_S: Final = 1.0
"""A request without a response for this many seconds is assumed to be queued at the cluster."""

GRANT_PROBE_INTERVAL_S: Final = 0.5
"""Seconds between the two requests that check whether an interrupted acquire was granted. The delay
gives an acquire that is still in flight time to take effect."""

GRANT_PROBE_LEASE_S_MAX: Final = 5.0
"""Maximum lease, in seconds, requested by a probe: a repeated acquire that finds out whether an
interrupted acquire was granted."""


class LockSpec(Struct, frozen=True, kw_only=True):
    """A request for one or several locks, and how to hold them.

    Attributes:
        body: The request body, except for the wait. Without an owner, the owner name of the thread,
            task or session is used.
        is_group: Whether the locks are acquired as a group, even if there is only one.
        is_any: Whether any one of the locks is acquired.
        recurrence: Recomputes the label or start time of ``body`` for each acquire.
        wait_s: How many seconds to wait, or None to wait indefinitely.
        extends: Whether to extend the hold in the background.
        max_lifetime_s: Maximum total time for which the hold is extended (seconds).
        accepts_reuse: Whether to take over an existing hold of the owner without a warning.

    """

    resources: tuple[str, ...]
    body: AcquireBody
    is_group: bool = False
    is_any: bool = False
    recurrence: "Recurrence | None" = None
    wait_s: float | None = 0.0
    session: Hold | None = None
    extends: bool = True
    max_lifetime_s: float | None = None
    accepts_reuse: bool = False

    def __post_init__(self) -> None:
        if not 1 <= len(self.resources) <= RESOURCES_MAX:
            raise ValueError(f"resources: must be 1 to {RESOURCES_MAX} names")
        if self.body.once_for is not UNSET:
            try:
                validate_name_text(self.body.once_for)
            except ValueError as error:
                raise ValueError(f"once_for: {error}") from None
        timeout_s = self.timeout_s
        if timeout_s is None and self.session is None:
            raise ValueError(
                "timeout: is missing; it says how long a lock is held after each extension"
            )
        for name, seconds in (("max_lifetime", self.max_lifetime_s), ("timeout", timeout_s)):
            if seconds is not None and not (isfinite(seconds) and seconds > 0):
                raise ValueError(f"{name}: must be more than 0 seconds")
        if self.wait_s is not None and not (isfinite(self.wait_s) and self.wait_s >= 0):
            raise ValueError("wait: must be 0 or more seconds, or None to wait without a limit")

    @property
    def timeout_s(self) -> float | None:
        """The requested timeout; None if the lock is to last as long as its session."""
        return None if self.body.timeout is UNSET else cast("float", self.body.timeout)

    @property
    def label(self) -> str | None:
        """The run-once label, or the schedule from which the node derives that label."""
        return self.body.once_for or self.body.schedule or None

    @property
    def mode(self) -> str:
        return SHARED if self.body.mode == SHARED else EXCLUSIVE

    @property
    def is_exclusive(self) -> bool:
        """Whether only one owner at a time can hold the lock."""
        return self.mode == EXCLUSIVE and self.body.limit in {UNSET, 1}

    @property
    def is_private(self) -> bool:
        """Whether the holder identity is private, so that no other program can share the grant."""
        if self.body.reuse is False:
            return True
        return not self.body.owner if self.session is None else not self.session.is_disclosed

    def call(
        self, owner: str, instance: str, poll: LongPoll = NO_WAIT, timeout_s_max: float = inf
    ) -> Call[Any]:
        """Build the acquire call; ``instance`` identifies the requesting thread or task."""
        timeout_s = self.timeout_s
        timeout = UNSET if timeout_s is None else min(timeout_s, timeout_s_max)
        body = with_long_poll(replace(self.body, owner=owner, timeout=timeout), poll)
        if self.is_group:
            several = AcquireAllBody(resources=self.resources, **asdict(body))
            return groups.acquire(several, instance=instance, start=self.recurrence)
        if self.is_any:
            fields = {name: value for name, value in asdict(body).items() if value is not UNSET}
            any_one = AcquireAnyBody(resources=self.resources, **fields)
            return locks.acquire_any(any_one, instance=instance)
        return locks.acquire(self.resources[0], body, instance=instance, start=self.recurrence)


class PendingAcquisition:
    """An acquisition of a lock or session that is in progress, and how to undo it.

    Attributes:
        keys: The locks that the acquisition has reserved in the registry.
        undo: Creates the cleanup for the steps so far; None if there is nothing to undo.
        held: The hold that the program is about to get.

    """

    __slots__ = ("held", "keys", "registry", "requester", "undo")

    def __init__(self, requester: Requester, registry: HoldRegistry) -> None:
        self.requester = requester
        self.registry = registry
        self.keys: LockKeys = frozenset()
        self.undo: Callable[[], JobCoroutine] | None = None
        self.held: HoldBase | None = None

    def abort(self, error: BaseException) -> None:
        """Abandon the acquisition; after an interruption, also undo its effects."""
        if self.held is not None:
            self.held._stop_and_unregister(EndReason.RELEASED)
        try:
            if self.undo is not None and is_interruption(error):
                self.registry.cleanup.start(self.undo(), self.keys)
        finally:
            # ``close()`` waits for this reservation to end, so that the locks it releases are not
            # granted to this acquisition.
            self.registry.unreserve(self.keys, self)
            self.undo = None  # a reference cycle, which would keep the call's slot in use


class LockAcquirer:
    """Requests a lock under one owner name, until the lock is granted or the wait times out."""

    def __init__(
        self,
        acquisition: PendingAcquisition,
        spec: LockSpec,
        owner: str,
        instance: str,
        reserve_more: "Callable[[], tuple[str, ...]] | None" = None,
    ) -> None:
        """``reserve_more`` returns the current candidate locks, if that set can still grow."""
        self._acquisition = acquisition
        self._requester = acquisition.requester
        self._cleanup = acquisition.registry.cleanup
        self._spec = spec
        self._owner = owner
        self._instance = instance
        self._reserve_more = reserve_more
        self._accepts_reuse = spec.accepts_reuse
        self._slices = LongPolls(self._requester, spec.wait_s, is_polling=reserve_more is not None)

    async def acquire(self) -> HoldExtender:
        """Acquire the lock, and return the object that extends and releases it.

        Raises:
            HeldOutside: The lock is held until this program ends, so a wait would never succeed.
            GorillaError: The lock was not acquired. After :class:`OutcomeUnknown` it may be held
                until its timeout; a retry by the same owner gets the same lock.

        """
        start = self._spec.recurrence
        if start is not None:
            self._slices.coordinate_with_other_starts(self._spec.resources[0], start)
        try:
            if self._spec.wait_s == 0:
                extension = await self._request_lock()
            else:
                extension = await self._slices.retry_through_outages(self._wait)
        except Conflict as error:
            if start is not None:
                warn_if_start_is_doubtful(self._requester, start, error)
            raise
        if start is not None:
            warn_if_start_is_doubtful(self._requester, start, extension.kind.body)
        return extension

    async def _wait(self) -> HoldExtender:
        spec = self._spec
        if may_be_held_by_enclosing_process(spec.resources):
            with suppress(LockHeld, CoolingDown):
                return await self._request_lock(at_once=True)
            await refuse_endless_wait(
                self._requester, spec.resources, spec.mode, is_any=spec.is_any
            )
        return await self._request_lock()

    async def _request_lock(self, *, at_once: bool = False) -> HoldExtender:
        """Request the lock, removing any leftover hold or wait of this client that blocks it."""
        slices, replaced, cleared = self._slices, 0, 0
        while True:
            if self._reserve_more is not None:
                self._spec = replace(self._spec, resources=self._reserve_more())
            try:
                result = await self._send_long_poll(NO_WAIT if at_once else slices.next())
                if await self._accept_grant(result.value):
                    return await self._confirm_grant(result)
            except ModeConflict as error:
                cleared += 1
                conflict = error.conflict
                is_own = self._spec.is_private and conflict is not None and conflict.why != "slots"
                if not is_own or cleared > RESOURCES_MAX:
                    raise
                await self._release_conflicting_hold(error)
            except Deadlock as error:
                cleared += 1
                if cleared > RESOURCES_MAX or not await self._break_deadlock_with_stale_hold(error):
                    raise
            except (WaitTimeout, WaitReplaced, InvalidRequest) as error:
                if not slices.continues_after(error):
                    replaced += 1
                    is_late = self._spec.is_private and isinstance(error, WaitReplaced)
                    if not is_late or replaced > WAIT_RESTARTS_MAX:
                        raise

    async def _send_long_poll(self, poll: LongPoll) -> CallResult[GroupBody | LockBody]:
        session = self._spec.session
        call = self._spec.call(self._owner, self._instance, poll)
        try:
            return await send_long_poll(self._requester, poll, call, self._on_send)
        except SessionNotFound as error:
            lost = None if session is None else session.lose(LossReason.NOT_FOUND)
            if lost is None:
                raise
            raise lost from error
        except BaseException as error:
            is_refused = isinstance(error, RequestRefused) and not error.refusal.lost
            if not (is_refused or isinstance(error, Unavailable)):
                self._record_uncertain_acquire()
            raise

    def _record_uncertain_acquire(self) -> None:
        self._cleanup.uncertain_acquires.add(
            self._acquisition.keys, has_label=self._spec.label is not None
        )

    def _on_send(self, call: Call[Any]) -> None:
        """Record how to undo the request that is about to be sent."""
        if self._acquisition.registry.is_closing:
            raise ClosedError
        self._acquisition.undo = partial(self._undo_acquire, call, self._requester.now_s())

    async def _undo_acquire(self, call: Call[Any], sent_s: float) -> None:
        """Release any lock that ``call`` was granted, unless other programs may be using it."""
        if not self._spec.is_private:
            return
        calls, pause_s = [self._build_grant_probe_call(self._spec)], 0.0
        if not call.wait_s:
            calls.insert(0, call)
        elif self._requester.now_s() - sent_s < ASSUME_QUEUED_AFTER_S:
            calls.append(self._build_grant_probe_call(self._spec))
            pause_s = GRANT_PROBE_INTERVAL_S
        await undo_interrupted_call(self._requester, calls, self._release_unwanted_grant, pause_s)

    def _build_grant_probe_call(self, spec: LockSpec) -> Call[Any]:
        """Return a call that gets the owner's existing grant, or the lock if it is free.

        The call does not wait, because it would obstruct other waiters.
        """
        return spec.call(self._owner, self._instance, NO_WAIT, GRANT_PROBE_LEASE_S_MAX)

    async def _release_unwanted_grant(self, body: GroupBody | LockBody) -> None:
        kind = make_hold_call_builder(body)
        try:
            await self._requester.request(
                kind.release(self._build_cleanup_query(kind)),
                deadline_s=CLEANUP_TIMEOUT_S,
                attempt_s=CLEANUP_TIMEOUT_S / 2,
            )
        except BaseException:
            self._cleanup.uncertain.add(kind.secrets)
            raise

    def _build_cleanup_query(self, kind: HoldCallBuilder[Any]) -> "Query | None":
        """Return the query of a cleanup: run-once work that never began must cost no attempt."""
        lock, cleanup = kind.locks[0], self._cleanup
        has_label = self._spec.label or cleanup.uncertain_acquires.has_label(self._acquisition.keys)
        if not has_label or cleanup.seen.may_be_old(lock.resource, self._owner, lock.fencing_token):
            return None
        return {"started": False}

    async def _release_conflicting_hold(self, error: ModeConflict) -> None:
        """Release the owner's leftover hold; re-acquiring it in its mode yields the token."""
        conflict = error.conflict
        assert conflict is not None
        left = self._single_lock_spec(conflict.resource, conflict.mode, conflict.limit)
        with suppress(RequestRefused):
            await undo_interrupted_call(
                self._requester, [self._build_grant_probe_call(left)], self._release_unwanted_grant
            )

    def _single_lock_spec(
        self, resource: str, mode: str | UnsetType, limit: int | UnsetType
    ) -> LockSpec:
        """Return a spec that requests one lock as the same holder, to get its existing lease."""
        mode = UNSET if mode == EXCLUSIVE else mode
        no_job = dict.fromkeys(("once_for", "schedule", *SCHEDULE_OPTIONS), UNSET)
        body = replace(self._spec.body, mode=mode, limit=limit, **no_job)
        return replace(
            self._spec,
            resources=(resource,),
            body=body,
            is_group=False,
            is_any=False,
            recurrence=None,
        )

    async def _break_deadlock_with_stale_hold(self, error: Deadlock) -> bool:
        """Remove the owner's leftover hold or wait in a deadlock cycle, unless it may be in use.

        A request without a response, or a failed release, causes such leftovers.

        Returns:
            Whether the leftover is gone.

        """
        acquisition, link = self._acquisition, error.cycle[-1] if error.cycle else None
        if link is None or link.held_by != self._owner or not self._spec.is_private:
            return False
        [(_, holder), *_] = acquisition.keys
        [key] = lock_keys([link.waits_for], holder)
        keys = frozenset({key}) - acquisition.keys
        try:
            acquisition.registry.reserve(keys, acquisition)
            return await self._remove_stale_hold_or_wait(
                link.waits_for, is_in_doubt=key in self._cleanup.uncertain_acquires
            )
        except (AlreadyHeld, RequestRefused):
            return False
        finally:
            acquisition.registry.unreserve(keys, acquisition)

    async def _remove_stale_hold_or_wait(self, resource: str, *, is_in_doubt: bool) -> bool:
        """Remove this holder's leftover wait or hold of a lock; return whether it is gone.

        ``is_in_doubt`` says that a request of the holder for the lock got no response.
        """
        state = await self._requester.value(locks.show(resource))
        left = self._single_lock_spec(
            resource, state.mode, UNSET if state.limit == 1 else state.limit
        )
        # A request with a wait replaces an earlier wait of the same holder, and then times out.
        probe = left.call(
            self._owner, self._instance, LongPoll(LOCK_WAIT_S_MIN), GRANT_PROBE_LEASE_S_MAX
        )
        try:
            lock: LockBody = await self._requester.value(probe)
        except WaitTimeout:
            return True
        is_known = self._cleanup.seen.may_be_old(lock.resource, self._owner, lock.fencing_token)
        if (is_known or not is_in_doubt) and lock.token not in self._cleanup.uncertain:
            return False
        await self._release_unwanted_grant(lock)
        return True

    async def _accept_grant(self, body: GroupBody | LockBody) -> bool:
        """Return whether the grant is usable; release it if it is left over from an earlier hold.

        The cluster reports whether a grant is new. If it is not new, or an older cluster does not
        report that, only this client knows whether it has held the grant before.
        """
        spec, kind = self._spec, make_hold_call_builder(body)
        # An earlier grant may carry a run-once label. Reusing that grant would mark the label as
        # done when this unrelated work succeeds.
        may_inherit = body.repeated is True and spec.label is None and spec.is_private
        has_label = may_inherit and self._cleanup.uncertain_acquires.has_label(
            self._acquisition.keys
        )
        if has_label or (body.repeated is not False and self._is_previously_held_grant(kind)):
            with suppress(NotFound):
                release = kind.release(self._build_cleanup_query(kind))
                await self._requester.request(release, deadline_s=RELEASE_TIMEOUT_S)
            self._cleanup.uncertain.discard(kind.secrets)
            return False
        # A generated owner name is unique to this client, but other programs may know a session's
        # id.
        is_shared_owner = spec.body.owner or spec.session is not None
        if is_shared_owner and spec.body.reuse is UNSET and not self._accepts_reuse:
            warn_if_already_held(body)
        if spec.recurrence is not None:
            warn_if_earlier_period_failed(body)
        return True

    def _is_previously_held_grant(self, kind: HoldCallBuilder[Any]) -> bool:
        """Return whether this client has held this grant before, or may still be releasing it."""
        seen, uncertain = self._cleanup.seen, self._cleanup.uncertain
        is_old = any(seen.is_old(x.resource, self._owner, x.fencing_token) for x in kind.locks)
        return is_old or any(secret in uncertain for secret in kind.secrets)

    async def _confirm_grant(self, result: CallResult[Any]) -> HoldExtender:
        """Establish how long a grant is guaranteed to last, and return its ``HoldExtender``."""
        spec, kind, now_s = self._spec, make_hold_call_builder(result.value), self._requester.now_s
        timeout_s, uncertain, left_s = spec.timeout_s, self._cleanup.uncertain, kind.left_s
        granted = kind.locks
        hold = Hold(
            resource=", ".join([lock.resource for lock in granted]),
            secret=kind.secrets[0],
            fencing_token=max([lock.fencing_token for lock in granted]),
            timeout_s=inf if timeout_s is None else timeout_s,
            sent_s=result.sent_s,
            expires_s=result.sent_s + left_s,
            session=spec.session,
        )
        extension = HoldExtender(self._requester, hold, kind)
        if spec.is_private or result.value.repeated is False:
            if spec.label is not None:
                extension.outcome = {"started": False}  # until the program receives the hold
            self._acquisition.undo = partial(extension.release, uncertain, CLEANUP_TIMEOUT_S)
        else:
            self._acquisition.undo = None  # other programs may be using the grant
        if timeout_s is not None:
            short_grants = self._acquisition.registry.short_grants
            short_grants.check(hold.resource, timeout_s, left_s, granted)
        # The session may have been extended since the grant, before this lock was registered with
        # it.
        is_behind = timeout_s is None and not hold.ends_with_session
        if is_behind or now_s() - hold.sent_s > SLOW_GRANT_LEASE_FRACTION * left_s:
            await extension.refresh()
        if spec.max_lifetime_s is not None:
            hold.ends_s = now_s() + spec.max_lifetime_s
        if (lost := hold.look(now_s())) is not None:
            if isinstance(hold.trouble, Unavailable) and (not spec.session or spec.session.is_held):
                self._record_uncertain_acquire()
                self._accepts_reuse = True  # the next request gets this grant again
                detail = f"{hold.resource!r} was granted, but no node confirmed for how long"
                raise OutcomeUnknown(f"{detail}: {hold.trouble}", hold.trouble.refusal)
            # The lock was granted, but its lease ended before the response arrived.
            if spec.is_private:
                with suppress(GorillaError):  # raise the loss instead
                    await extension.release(uncertain)
            raise lost
        for lock in granted:
            self._cleanup.seen.add(lock.resource, self._owner, lock.fencing_token, extension)
        return extension


keep_old_names(__name__)
