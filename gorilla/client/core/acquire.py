"""Acquires a lock, optionally waiting for it, and undoes the acquisition if it is interrupted.

An exception from a signal handler (Ctrl-C, the time limit of a job queue) or a cancellation may
arrive after the grant, but before the program receives the hold. Nobody would release the lock
then. So at every moment, an acquisition records how to undo the requests that it has sent.
"""

from contextlib import suppress
from functools import partial
from math import inf, isfinite
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import asdict, replace

from gorilla import keep_old_names
from gorilla.client.calls import Call, groups, locks
from gorilla.client.core.background_undo import BackgroundUndo
from gorilla.client.core.cleanup import (
    CLEANUP_TIMEOUT_S,
    UNRESOLVED_ACQUIRE_S,
    JobCoroutine,
    LockKeys,
    RemoteHolds,
    Urgency,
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
from gorilla.client.core.lease import Hold, LeaseState, RemoteHold
from gorilla.client.core.retry import CallResult, Requester
from gorilla.client.core.wait import (
    LEAVE_QUEUE,
    NO_WAIT,
    LongPoll,
    LongPolls,
    leave_queue,
    refuse_endless_wait,
    release_unwanted_grant,
    send_long_poll,
    unmark_wait,
    with_long_poll,
    with_probe_lease,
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
    LockLost,
    LossReason,
    ModeConflict,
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
from gorilla.wire.names import to_nfc

if TYPE_CHECKING:
    from collections.abc import Callable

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

GRANT_RESTARTS_MAX: Final = 8
GRANT_RESTART_DELAY_S: Final = 0.05
"""How often an acquire requests its lock again after an unusable grant, and how many seconds longer
it pauses each time: the cluster briefly returns a lease that can't be extended any more."""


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

    def call(self, owner: str, instance: str, poll: LongPoll = NO_WAIT) -> Call[Any]:
        """Build the acquire call; ``instance`` identifies the requesting thread or task."""
        body = with_long_poll(replace(self.body, owner=owner), poll)
        if self.is_group:
            several = AcquireAllBody(resources=self.resources, **asdict(body))
            return groups.acquire(several, instance=instance, start=self.recurrence)
        if self.is_any:
            fields = {name: value for name, value in asdict(body).items() if value is not UNSET}
            any_one = AcquireAnyBody(resources=self.resources, **fields)
            return locks.acquire_any(any_one, instance=instance)
        call = locks.acquire(self.resources[0], body, instance=instance, start=self.recurrence)
        # Without an undo, only hanging up stops a cancelled call, and a batch would not hang up.
        return call if self.is_private else call.alone()


class PendingAcquisition:
    """An acquisition of a lock or session that is in progress, and how to undo it.

    Attributes:
        identity: The generated owner name of ``caller``, the acquiring thread or task.
        earlier_identity: The caller's identity before this acquisition began.
        keys: The locks that the acquisition has reserved in the registry.
        undo: Creates the cleanup for the steps so far; None if there is nothing to undo.
        leave_to_keeper: Has the keeper look for a grant; None if every request got its response.
        held: The hold that the program is about to get.

    """

    __slots__ = (
        "_is_for_block",
        "caller",
        "earlier_identity",
        "held",
        "identity",
        "keys",
        "leave_to_keeper",
        "registry",
        "requester",
        "undo",
    )

    def __init__(
        self, requester: Requester, registry: HoldRegistry, *, is_for_block: bool = False
    ) -> None:
        self.requester = requester
        self.registry = registry
        self.caller = registry.owners.caller()
        self.earlier_identity = self.caller.identity
        self.identity = registry.owners.choose_identity(self.caller, requester.now_s())
        self._is_for_block = is_for_block
        self.keys: LockKeys = frozenset()
        self.undo: Callable[[], JobCoroutine] | None = None
        self.leave_to_keeper: Callable[[], None] | None = None
        self.held: HoldBase | None = None

    async def register(self, held: HoldBase) -> None:
        """Register the hold that the program is about to get.

        Raises:
            ClosedError: The client is being closed.
            LockLost: The lock's session has just ended.

        """
        self.held = held
        if self._is_for_block and self.registry.is_closing:
            raise ClosedError  # the block would begin with a lost hold
        held._has_open_block, held._caller = self._is_for_block, self.caller.number
        # In this order, so that a session ending in another thread sees the block or prevents it.
        if held._hold.session is not None and not held._hold.session.is_held:
            held._check()
        await held._register_and_schedule()

    def abort(self, error: BaseException) -> None:
        """Abandon the acquisition, and undo its effects: at once after an interruption."""
        if self.held is not None:
            self.held._stop_and_unregister(EndReason.RELEASED)
        try:
            if self.undo is not None and is_interruption(error):
                self.registry.cleanup.start(self._undo_now(self.undo), self.keys)
            else:
                self._undo_in_background()
        finally:
            # ``close()`` waits for this reservation to end, so that the locks it releases are not
            # granted to this acquisition.
            self.registry.unreserve(self.keys, self)
            self.undo = None  # a reference cycle, which would keep the call's slot in use

    async def _undo_now(self, undo: "Callable[[], JobCoroutine]") -> None:
        try:
            await undo()
        finally:
            # Only now: a probe of either could acquire the lock that the other has just released.
            self._undo_in_background()

    def _undo_in_background(self) -> None:
        leave_to_keeper, self.leave_to_keeper = self.leave_to_keeper, None
        # A caller with a fixed identity retries, or looks for its grant itself.
        if leave_to_keeper is not None and not self.caller.is_identity_fixed:
            leave_to_keeper()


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
        self._remote_holds = acquisition.registry.remote_holds
        self._spec = spec
        self._owner = owner
        is_owner_generated = not spec.body.owner and spec.session is None
        self._is_owner_new = is_owner_generated and owner != acquisition.earlier_identity
        self._instance = instance
        self._reserve_more = reserve_more
        self._accepts_reuse = spec.accepts_reuse
        self._removed_leftovers = 0
        self._replaced_waits = 0
        self._unanswered_calls = 0
        self._first_sent_s = inf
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
                extension = await self._slices.retry_through_outages(
                    self._wait, self._spec.resources[0]
                )
        except Conflict as error:
            if start is not None:
                warn_if_start_is_doubtful(self._requester, start, error)
            raise
        if start is not None:
            warn_if_start_is_doubtful(self._requester, start, extension.granted[0])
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
        self._removed_leftovers = self._replaced_waits = restarts = 0
        while True:
            if self._reserve_more is not None:
                self._spec = replace(self._spec, resources=self._reserve_more())
            try:
                result = await self._send_long_poll(NO_WAIT if at_once else self._slices.next())
            except (Conflict, InvalidRequest) as error:
                if await self._recover_from_refusal(error):
                    continue
                raise
            if (extension := await self._take_grant(result)) is not None:
                return extension
            if restarts >= GRANT_RESTARTS_MAX:
                lock = make_hold_call_builder(result.value).locks[0]
                raise LockLost(lock.resource, lock.fencing_token, LossReason.NOT_FOUND)
            await self._requester.pause(restarts * GRANT_RESTART_DELAY_S)
            restarts += 1

    async def _recover_from_refusal(self, error: RequestRefused) -> bool:
        """Return whether to request the lock again, after removing what has caused ``error``."""
        if isinstance(error, ModeConflict | Deadlock):
            self._removed_leftovers += 1
            if not self._spec.is_private or self._removed_leftovers > RESOURCES_MAX:
                return False
            if isinstance(error, ModeConflict):
                return await self._release_conflicting_hold(error)
            return await self._break_deadlock_with_stale_hold(error)
        if self._slices.continues_after(error):
            return True
        # Only a late request of an earlier call can replace the wait of a private holder.
        self._replaced_waits += 1
        is_late = self._spec.is_private and isinstance(error, WaitReplaced)
        return is_late and self._replaced_waits <= WAIT_RESTARTS_MAX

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
            was_sent = self._acquisition.undo is not None
            if was_sent and not (is_refused or isinstance(error, Unavailable)):
                if not is_interruption(error):
                    self._count_unanswered_call()
                self._record_unresolved_acquire()
            raise

    def _count_unanswered_call(self) -> None:
        self._unanswered_calls += 1

    def _record_unresolved_acquire(self) -> None:
        acquisition, spec, now_s = self._acquisition, self._spec, self._requester.now_s()
        remote = RemoteHold(
            until_s=now_s + (spec.timeout_s or inf) + UNRESOLVED_ACQUIRE_S,
            session=None if spec.session is None else spec.session.remote,
            requested_by=acquisition.identity,
            has_label=spec.label is not None,
        )
        acquisition.caller.add_remote_hold(remote, acquisition.identity, now_s)
        self._remote_holds.add_unresolved(acquisition.keys, remote, now_s)
        acquisition.leave_to_keeper = self._add_leftovers

    def _add_leftovers(self, urgency: Urgency = Urgency.URGENT) -> None:
        """Have the keeper release each lock that the requests may have got, or may still get."""
        registry, spec = self._acquisition.registry, self._spec
        if not spec.is_private or registry.is_forked:
            return
        for key in self._acquisition.keys:
            single = self._single_lock_spec(key[0], spec.body.mode, spec.body.limit)
            undo = BackgroundUndo(
                self._requester,
                registry,
                key,
                single,
                self._owner,
                partial(self._build_grant_probe_call, single),
                has_label=bool(spec.label) or self._remote_holds.has_unresolved_label([key]),
                urgency=urgency,
                first_sent_s=self._first_sent_s,
            )
            registry.keeper.add_leftover(key, undo, urgency)

    def _on_send(self, call: Call[Any]) -> None:
        """Record how to undo the request that is about to be sent."""
        if self._acquisition.registry.is_closing:
            raise ClosedError
        session = self._spec.session
        if session and session.standing is LeaseState.RELEASED and not session.remote.is_settled:
            session.check(self._requester.now_s())  # the cluster does not know of the end yet
        now_s = self._requester.now_s()
        if now_s < self._first_sent_s:  # noqa: PLR1730  ``min`` would add a call to every acquire
            self._first_sent_s = now_s
        self._acquisition.undo = partial(self._undo_acquire, call, now_s)

    async def _undo_acquire(self, call: Call[Any], sent_s: float) -> None:
        """Leave the queue, and release any grant of ``call`` that no other program may be using."""
        poll = LEAVE_QUEUE if self._slices.may_have_kept_place else NO_WAIT
        if not self._spec.is_private:
            if poll is LEAVE_QUEUE:
                await leave_queue(self._requester, self._build_grant_probe_call(self._spec, poll))
            return
        self._acquisition.leave_to_keeper = self._add_leftovers  # a probe may get no response too
        calls, pause_s = [self._build_grant_probe_call(self._spec, poll)], 0.0
        if not call.wait_s:
            calls.insert(0, call)
        elif self._requester.now_s() - sent_s < ASSUME_QUEUED_AFTER_S:
            calls.append(self._build_grant_probe_call(self._spec))
            pause_s = GRANT_PROBE_INTERVAL_S
        requester, release = self._requester, self._release_unwanted_grant
        undo = partial(undo_interrupted_call, on_no_response=self._count_unanswered_call)
        batch_end = requester.io.find_batch_end(call)
        if batch_end is not None:
            del calls[1:]  # the probe has another key, so the batch could get the lock after it
        is_undone = await undo(requester, calls, release, pause_s)
        if not is_undone and batch_end is not None:
            # The node has not seen the caller leave, so it may grant the lock after an outage.
            await batch_end.wait(requester.settings.attempt_s)
            is_undone = await undo(requester, calls, release)
        if not is_undone:
            return
        self._remote_holds.resolve(self._acquisition.keys)
        if not self._unanswered_calls:
            # After a response to the call's own key, a late copy only gets that response again.
            is_final = calls[0] is call and call.key is not None
            add_routine = partial(self._add_leftovers, Urgency.ROUTINE)
            self._acquisition.leave_to_keeper = None if is_final else add_routine

    def _build_grant_probe_call(self, spec: LockSpec, poll: LongPoll = NO_WAIT) -> Call[Any]:
        """Return a call that gets the owner's existing grant, or the lock if it is free.

        The call waits a moment at most, because it would obstruct other waiters.
        """
        probe = replace(spec, body=with_probe_lease(spec.body))
        return unmark_wait(probe.call(self._owner, self._instance, poll))

    async def _release_unwanted_grant(
        self, body: GroupBody | LockBody, deadline_s: float = CLEANUP_TIMEOUT_S
    ) -> None:
        """Release a grant; run-once work that never began must cost no attempt."""
        kind = make_hold_call_builder(body)
        earlier = self._find_earlier_hold(kind)
        has_label = self._spec.label or self._remote_holds.has_unresolved_label(
            self._acquisition.keys
        )
        await release_unwanted_grant(
            self._requester, kind, deadline_s, returns_attempt=bool(has_label) and earlier is None
        )

    def _find_earlier_hold(self, kind: HoldCallBuilder[Any]) -> RemoteHold | None:
        """Return the program's earlier hold, if it has had this grant before."""
        [(_, holder), *_] = self._acquisition.keys
        remote_holds = (
            self._remote_holds.find_grant((to_nfc(lock.resource), holder), lock.fencing_token)
            for lock in kind.locks
        )
        return next(filter(None, remote_holds), None)

    async def _release_conflicting_hold(self, error: ModeConflict) -> bool:
        """Release the owner's leftover hold; return False if other owners cause the conflict."""
        conflict = error.conflict
        if conflict is None or conflict.why == "slots":
            return False
        # Re-acquiring the hold in its own mode yields the token.
        left = self._single_lock_spec(conflict.resource, conflict.mode, conflict.limit)
        with suppress(RequestRefused):
            await undo_interrupted_call(
                self._requester, [self._build_grant_probe_call(left)], self._release_unwanted_grant
            )
        return True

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
        if link is None or link.held_by != self._owner:
            return False
        [(_, holder), *_] = acquisition.keys
        [key] = lock_keys([link.waits_for], holder)
        keys = frozenset({key}) - acquisition.keys
        try:
            acquisition.registry.reserve(keys, acquisition)
            return await self._remove_stale_hold_or_wait(
                link.waits_for, is_in_doubt=self._remote_holds.is_unresolved(key)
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
        try:
            lock: LockBody = await self._requester.value(
                self._build_grant_probe_call(left, LEAVE_QUEUE)
            )
        except WaitTimeout:
            return True
        earlier = self._find_earlier_hold(make_hold_call_builder(lock))
        is_unused = is_in_doubt if earlier is None else earlier.is_given_up
        if is_unused:
            await self._release_unwanted_grant(lock)
        return is_unused

    async def _take_grant(self, result: CallResult[Any]) -> HoldExtender | None:
        """Make a grant ready for work; return None if the lock must be requested again."""
        body: GroupBody | LockBody = result.value
        # Older nodes don't report whether a grant is new.
        is_new = self._is_owner_new if body.repeated is UNSET else not body.repeated
        if not is_new and self._is_leftover(body):
            await self._release_leftover(body)
            return None
        extension = self._make_extender(result)
        try:
            if not (is_new or await self._replace_secrets(extension)):
                return None
            await self._confirm_lease(extension)
        except BaseException:
            if not extension.is_gone:
                self._record_unresolved_acquire()
            raise
        self._warn_of_surprises(body)
        acquisition, remote, sent_s = self._acquisition, extension.hold.remote, result.sent_s
        keys = acquisition.keys
        if self._spec.is_any:
            self._remote_holds.resolve(keys)
            keys = frozenset(key for key in keys if key[0] == to_nfc(extension.hold.resource))
        acquisition.caller.add_remote_hold(remote, acquisition.identity, sent_s)
        self._remote_holds.add_grant(keys, remote, sent_s)
        # From now on, the hold's own release is responsible for these locks.
        keeper, spec = acquisition.registry.keeper, self._spec
        extension.on_failed_release = partial(keeper.repeat_release, lambda: spec.is_private)
        acquisition.leave_to_keeper = None
        if keeper.leftovers.by_key:
            keeper.leftovers.discard(keys)
        return extension

    def _is_leftover(self, body: GroupBody | LockBody) -> bool:
        """Return whether a repeated grant belongs to other work of this client.

        Writes of an earlier hold may still be in flight, so new work needs a new fencing token.
        And unrelated work must not mark the label of an earlier request as done.
        """
        spec = self._spec
        may_inherit_label = body.repeated is True and spec.label is None and spec.is_private
        if may_inherit_label and self._remote_holds.has_unresolved_label(self._acquisition.keys):
            return True
        return self._find_earlier_hold(make_hold_call_builder(body)) is not None

    async def _release_leftover(self, body: GroupBody | LockBody) -> None:
        try:
            await self._release_unwanted_grant(body, RELEASE_TIMEOUT_S)
        except Unavailable as error:
            # The request has renewed the leftover's lease, so something was done.
            detail = f"an earlier hold was granted again, and could not be released: {error}"
            raise OutcomeUnknown(detail, error.refusal) from error

    def _make_extender(self, result: CallResult[Any]) -> HoldExtender:
        """Return the object that extends a grant, and record how to undo the grant."""
        spec, kind = self._spec, make_hold_call_builder(result.value)
        granted, timeout_s = kind.locks, spec.timeout_s
        hold = Hold(
            resource=", ".join([lock.resource for lock in granted]),
            secret=kind.secrets[0],
            fencing_token=max([lock.fencing_token for lock in granted]),
            timeout_s=inf if timeout_s is None else timeout_s,
            sent_s=result.sent_s,
            expires_s=result.sent_s + kind.left_s,
            session=spec.session,
        )
        extension = HoldExtender(self._requester, hold, kind)
        if result.value.repeated is False or spec.is_private:
            if spec.label is not None:
                extension.outcome = {"started": False}  # until the program receives the hold
            # Not a method: the reference cycle would keep a forgotten hold alive.
            self._acquisition.undo = partial(
                _undo_grant, extension, self._remote_holds, self._acquisition.keys
            )
        else:
            self._acquisition.undo = None  # other programs may be using the grant
        return extension

    async def _replace_secrets(self, extension: HoldExtender) -> bool:
        """Protect a repeated grant from earlier releases; return False if it has already ended."""
        try:
            await extension.replace_secrets()
        except LockLost:
            return False
        except (Unavailable, OutcomeUnknown, RequestRefused) as error:
            self._raise_unconfirmed(extension.hold, "its token could not be replaced", error)
        return True

    async def _confirm_lease(self, extension: HoldExtender) -> None:
        """Establish how long a grant is guaranteed to last."""
        spec, hold, now_s = self._spec, extension.hold, self._requester.now_s
        timeout_s, left_s = hold.timeout_s, extension.kind.left_s
        if timeout_s != inf:
            short_grants = self._acquisition.registry.short_grants
            short_grants.check(hold.resource, timeout_s, left_s, extension.granted)
        # The session may have been extended since the grant, before this lock was registered with
        # it.
        is_behind = timeout_s == inf and not hold.ends_with_session
        if is_behind or now_s() - hold.sent_s > SLOW_GRANT_LEASE_FRACTION * left_s:
            await extension.refresh()
        if spec.max_lifetime_s is not None:
            hold.limit_lifetime(now_s() + spec.max_lifetime_s)
        if (lost := hold.look(now_s())) is None:
            return
        if isinstance(hold.trouble, Unavailable) and (not spec.session or spec.session.is_held):
            self._raise_unconfirmed(hold, "no node confirmed for how long", hold.trouble)
        # The lock was granted, but its lease ended before the response arrived.
        if spec.is_private:
            with suppress(GorillaError):  # raise the loss instead
                await extension.release()
        raise lost

    def _raise_unconfirmed(
        self, hold: Hold, problem: str, cause: Unavailable | OutcomeUnknown | RequestRefused
    ) -> NoReturn:
        self._accepts_reuse = True  # the next request gets this grant again
        detail = f"{hold.resource!r} was granted, but {problem}: {cause}"
        raise OutcomeUnknown(detail, cause.refusal) from cause

    def _warn_of_surprises(self, body: GroupBody | LockBody) -> None:
        spec = self._spec
        # A generated owner name is unique to this client, but other programs may know a session's
        # id.
        is_shared_owner = spec.body.owner or spec.session is not None
        if is_shared_owner and spec.body.reuse is UNSET and not self._accepts_reuse:
            warn_if_already_held(body)
        if spec.recurrence is not None and not spec.recurrence.is_plain_label:
            warn_if_earlier_period_failed(body)


async def _undo_grant(extension: HoldExtender, remote_holds: RemoteHolds, keys: LockKeys) -> None:
    """Release a grant that the program has not received."""
    await extension.release(CLEANUP_TIMEOUT_S)
    remote_holds.resolve(keys)


keep_old_names(__name__)
