"""The requests for an existing hold: extend, read status, save a checkpoint, and release.

An extension replaces the secret of a lock. So these requests are serialised by a mutex, and an
extension without a response is retried before any other request.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, TypeVar

from msgspec.structs import replace
from typing_extensions import override

from gorilla.client.calls import Call, groups, locks, sessions
from gorilla.client.calls.call import Query, mark_required_feature, reject_mismatched_responses
from gorilla.client.calls.options import FAILED, SUCCEEDED
from gorilla.client.core.cleanup import TEMPORARY_ERRORS
from gorilla.client.core.lease import Hold
from gorilla.client.core.retry import (
    LAST_ATTEMPT_RESERVE_S_MAX,
    CallResult,
    Requester,
    send_with_retries,
)
from gorilla.client.errors import (
    Forbidden,
    GorillaError,
    LockLost,
    LockNotFound,
    LossReason,
    NotFound,
    OutcomeUnknown,
    RequestRefused,
    TimeoutTooShort,
    Unauthenticated,
    Unavailable,
)
from gorilla.client.log import log
from gorilla.text.quantities import format_duration
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import RESOURCES_MAX, GroupBody
from gorilla.wire.problems import ProblemCode

if TYPE_CHECKING:
    import msgspec

    from gorilla.wire.sessions import SessionBody, SessionStateBody

T = TypeVar("T")

ATTEMPTS_PER_LEASE: Final = 3
"""Number of extension attempts, each at a different node, that must fit into the remaining
lease."""

DEADLINE_S_MIN: Final = 0.05

RELEASE_TIMEOUT_S: Final = 5.0
"""Time limit for the release at the end of a block (seconds)."""

_RELEASE_ATTEMPT_FRACTION: Final = 0.8
"""Share of a release's time that one attempt may take. The rest lets a release that was sent on a
dead connection try a new one."""

PENDING_EXTENSION_WAIT_S: Final = 1.0
"""Seconds that a release waits for an extension in flight before resending that extension."""

CHECKPOINT_SAVE_LEASE_FRACTION: Final = 0.75
"""Fraction of the remaining lease that saving a checkpoint may take."""

MUTEX_POLL_INTERVAL_S: Final = 0.005

ROUNDING_MARGIN_S: Final = 0.002
"""Margin for the rounding of a duration that the cluster reports (seconds)."""

_ACCESS_ERRORS: Final = (Unauthenticated, Forbidden)
"""Refusals that are caused by the caller's credential or permissions."""


class HoldCallBuilder(Protocol[T]):
    """Builds the API calls for one kind of hold: a single lock, a group, or a session."""

    body: T
    """The last response that granted or extended the hold."""
    fits_batch: bool = True

    @property
    def locks(self) -> tuple[LockBody, ...]: ...

    @property
    def secrets(self) -> tuple[str, ...]:
        """All secrets that can release the hold or part of it; the first releases it entirely."""

    @property
    def left_s(self) -> float:
        """The remaining time of the hold, according to ``body`` (seconds)."""

    def extend(self, timeout_s: float) -> Call[T]: ...

    def replace_secrets(self, timeout_s: float) -> Call[T]:
        """Return an extension after which no earlier secret can release the hold."""
        return self.extend(timeout_s)

    def replace_secrets_in_older_cluster(self, timeout_s: float) -> Call[T]:
        """Like :meth:`replace_secrets`, where a lock can't leave its group."""
        return self.extend(timeout_s)

    def release(self, outcome: Query | None = None) -> Call[None]: ...

    def status(self) -> Call[Any]:
        """Return the read call that reports the remaining time of the hold."""


class SingleLockCallBuilder(HoldCallBuilder[LockBody]):
    def __init__(self, body: LockBody) -> None:
        self.body = body

    @property
    @override
    def locks(self) -> tuple[LockBody, ...]:
        return (self.body,)

    @property
    @override
    def secrets(self) -> tuple[str, ...]:
        return (self.body.token,)

    @property
    @override
    def left_s(self) -> float:
        return self.body.timeout

    @override
    def extend(self, timeout_s: float, *, leaves_group: bool = False) -> Call[LockBody]:
        body, grant = self.body, self.body.id
        call = locks.extend(body.resource, body.token, timeout_s, leaves_group=leaves_group)
        return replace(
            call, decode=reject_mismatched_responses(call.decode, lambda lock: lock.id == grant)
        )

    @override
    def replace_secrets(self, timeout_s: float) -> Call[LockBody]:
        # The owner may hold the lock in a group, whose secret releases it too.
        call = self.extend(timeout_s, leaves_group=True)
        return mark_required_feature("how to take a lock out of its group", call)

    @override
    def replace_secrets_in_older_cluster(self, timeout_s: float) -> Call[LockBody]:
        # The group's secret has to be replaced too. Unless the lock was extended on its own, its
        # token is that secret, a dot, and a number.
        group, grant = self.body.token.rpartition(".")[0], self.body.id
        if not group:
            return self.extend(timeout_s)
        call: Call[Any] = groups.extend(group, timeout_s)

        def decode_own_lock(body: bytes) -> LockBody:
            members: Sequence[LockBody] = call.decode(body).locks
            for lock in members:
                if lock.id == grant:
                    return lock
            raise ValueError("the group does not have the lock")

        return replace(call, decode=decode_own_lock)

    @override
    def release(self, outcome: Query | None = None) -> Call[None]:
        return locks.release(self.body.resource, self.body.token, outcome=outcome)

    @override
    def status(self) -> Call[LockBody]:
        return locks.status(self.body.resource, self.body.token)


class GroupCallBuilder(HoldCallBuilder[GroupBody]):
    fits_batch = False

    def __init__(self, body: GroupBody) -> None:
        self.body = body

    @property
    @override
    def locks(self) -> tuple[LockBody, ...]:
        return self.body.locks

    @property
    @override
    def secrets(self) -> tuple[str, ...]:
        return (self.body.group, *(lock.token for lock in self.body.locks))

    @property
    @override
    def left_s(self) -> float:
        return min(lock.timeout for lock in self.body.locks)

    @override
    def extend(self, timeout_s: float) -> Call[GroupBody]:
        call, grants = groups.extend(self.body.group, timeout_s), {one.id for one in self.locks}

        def fits(group: GroupBody) -> bool:
            return bool(group.locks) and grants.issuperset(one.id for one in group.locks)

        return replace(call, decode=reject_mismatched_responses(call.decode, fits))

    @override
    def release(self, outcome: Query | None = None) -> Call[None]:
        return groups.release(self.body.group, outcome=outcome)

    @override
    def status(self) -> Call[LockBody]:
        first = min(self.body.locks, key=lambda lock: lock.timeout)
        return locks.status(first.resource, first.token)


class SessionCallBuilder(HoldCallBuilder["SessionBody"]):
    def __init__(self, body: "SessionBody") -> None:
        self.body = body

    @property
    @override
    def locks(self) -> tuple[LockBody, ...]:
        return ()

    @property
    @override
    def secrets(self) -> tuple[str, ...]:
        return (self.body.id,)

    @property
    @override
    def left_s(self) -> float:
        return self.body.remaining

    @override
    def extend(self, timeout_s: float) -> Call["SessionBody"]:
        return sessions.send_heartbeat(self.body.id)

    @override
    def release(self, outcome: Query | None = None) -> Call[None]:
        return sessions.end(self.body.id)

    @override
    def status(self) -> Call["SessionStateBody"]:
        return sessions.show(self.body.id)


def make_hold_call_builder(body: LockBody | GroupBody) -> HoldCallBuilder[Any]:
    return GroupCallBuilder(body) if isinstance(body, GroupBody) else SingleLockCallBuilder(body)


def lock_timeouts(state: "SessionStateBody") -> dict[int, float]:
    """Return the remaining time of each lock in a session (seconds), by fencing token."""
    return {lock.fencing_token: lock.timeout for lock in state.locks}


class HoldExtender:
    """Sends the requests that extend and release one hold, and applies their responses.

    Attributes:
        granted: The locks as first granted; only the grant has checkpoints, labels and warnings.
        unanswered: The extension that is in flight, or that got no response.
        outcome: The outcome of the work, which the release reports to the cluster.
        checkpoint: The checkpoint that the release saves, if any.
        group_timeout_s_min: The remaining time of a group's longest lock, if the last extension was
            refused for requesting less; otherwise 0.
        has_failed_release: Whether a release was attempted, and the cluster has not confirmed it.
        is_gone: Whether the cluster has responded to a release, so that nothing of the hold is
            left.
        on_failed_release: Has a release repeated in the background.

    """

    def __init__(self, requester: Requester, hold: Hold, kind: HoldCallBuilder[Any]) -> None:
        self.requester = requester
        self.hold = hold
        self.kind = kind
        self.granted = kind.locks
        self.unanswered: Call[Any] | None = None
        self.outcome: Query | None = None
        self.checkpoint: msgspec.Raw | None = None
        self.group_timeout_s_min = 0.0
        self.has_failed_release = False
        self.is_gone = False
        self.on_failed_release: Callable[[HoldExtender], None] | None = None
        self._size = len(self.granted)
        self._is_group_checked = False
        self._release: Call[Any] | None = None
        self._first_sent_s = 0.0
        # A mutex: a dict with at most one item, its owner. Unlike a ``Lock`` it records the owner,
        # so a call that was interrupted at any point can release it; and it works for both threads
        # and tasks.
        self._mutex: dict[None, object] = {}
        self._queue: dict[object, None] = {}
        """The program's calls that hold or wait for the mutex, in arrival order."""

    def try_acquire_mutex(self, caller: object) -> bool:
        return self._mutex.setdefault(None, caller) is caller

    async def acquire_mutex(self, caller: object, until_s: float) -> bool:
        """Acquire the request mutex in FIFO order; return False if ``until_s`` passes first.

        Without the queue, a thread that saves checkpoints in a loop would starve all other callers.
        """
        self._queue[caller] = None
        while next(iter(self._queue.copy())) is not caller or not self.try_acquire_mutex(caller):
            if self.requester.now_s() >= until_s:
                return False
            await self.requester.pause(MUTEX_POLL_INTERVAL_S)
        return True

    def release_mutex(self, caller: object) -> None:
        self._queue.pop(caller, None)
        if self._mutex.get(None) is caller:
            del self._mutex[None]

    async def wait_until_idle(self, until_s: float) -> bool:
        """Wait until the request mutex is free; return False if ``until_s`` passes first."""
        while self._mutex:
            if self.requester.now_s() >= until_s:
                return False
            await self.requester.pause(MUTEX_POLL_INTERVAL_S)
        return True

    def next_call(self, timeout_s: float) -> Call[Any]:
        """Return the extension to send: the unanswered call if there is one, or else a new call.

        Raises:
            LockLost: The lock is no longer held.

        """
        now_s, call = self.requester.now_s(), self.unanswered
        self.hold.check(now_s)
        if call is None:
            self._first_sent_s = now_s
            call = self.unanswered = self.kind.extend(max(timeout_s, self.group_timeout_s_min))
            # Check again, so that a release in another thread either sees the call or prevents it.
            self.hold.check(now_s)
        return call

    def attempt_s(self, left_s: float) -> float:
        return min(
            self.requester.settings.attempt_s, max(DEADLINE_S_MIN, left_s) / ATTEMPTS_PER_LEASE
        )

    async def send(
        self, call: Call[Any], deadline_s: float, *, is_background: bool = False
    ) -> bool:
        """Send an extension outside of a batch; return whether it extended the hold."""
        # Once the hold is lost or released, the extension serves only to learn the current token,
        # so the lease does not limit its deadline.
        until_s = self.hold.until_s if self.hold.is_held else inf
        left_s = max(DEADLINE_S_MIN, min(deadline_s, until_s - self.requester.now_s()))
        requester, attempt_s = self.requester, self.attempt_s(left_s)
        try:
            if is_background:
                # Bypass the client's concurrency limits: background extensions must not queue
                # behind other requests, and the keeper limits and batches them itself.
                result = await send_with_retries(
                    requester.io, requester.endpoints, call.alone(), left_s, attempt_s
                )
            else:
                result = await requester.request(call, deadline_s=left_s, attempt_s=attempt_s)
        except RequestRefused as error:
            return self.apply_outcome(error)
        return self.apply_outcome(result)

    def apply_outcome(self, outcome: CallResult[Any] | GorillaError) -> bool:
        """Apply the outcome of the pending extension; return whether it extended the hold.

        Raises:
            LockLost: The lock is no longer held.
            GorillaError: No node could serve, or the extension was refused; the lock may still be
                held.

        """
        hold, kind = self.hold, self.kind
        if isinstance(outcome, CallResult):
            kind.body = outcome.value
            hold.confirmed(kind.secrets[0], kind.left_s, outcome.sent_s)
            self.unanswered, self.group_timeout_s_min = None, 0.0
            if len(kind.locks) != self._size and hold.is_held:
                # One lock was force-released or taken over, so the group as a whole is lost.
                hold.lose(LossReason.NOT_FOUND)
                hold.check(self.requester.now_s())
            return True
        if isinstance(outcome, RequestRefused):
            self.unanswered = None
        if isinstance(outcome, TimeoutTooShort) and self._size > 1:
            # The refusal reports the remaining time of only one lock of the group. That confirms
            # nothing, because the other locks may expire earlier.
            named_s = (outcome.remaining_s or 0.0) + ROUNDING_MARGIN_S
            if named_s > self.group_timeout_s_min:
                self.group_timeout_s_min = named_s
                return False
        elif isinstance(outcome, TimeoutTooShort):
            # The lease is already longer than requested. The response may be a replay, so count
            # from the first request.
            hold.confirmed(hold.secret, outcome.remaining_s or 0.0, self._first_sent_s)
            return False
        if isinstance(outcome, NotFound):
            self._raise_lost(outcome)
        raise outcome

    def record_error(self, error: GorillaError) -> None:
        """Record why an extension failed; log a warning at once if access was denied."""
        hold = self.hold
        if isinstance(hold.trouble, _ACCESS_ERRORS):
            if not isinstance(error, _ACCESS_ERRORS):
                return  # nodes delay responses to bad tokens, so later attempts may time out
        elif isinstance(error, _ACCESS_ERRORS):
            left_s = hold.remaining_s(self.requester.now_s())
            log.warning(
                "%r can't be extended, and ends in %s: %s",
                hold.resource,
                format_duration(left_s),
                error,
            )
        elif isinstance(hold.trouble, OutcomeUnknown) and isinstance(error, Unavailable):
            return  # the earlier attempt may still have taken effect
        hold.trouble = error

    async def resend_unconfirmed(self, deadline_s: float) -> None:
        """Resend an extension that got no response, because it may have replaced the secret."""
        call = self.unanswered
        if call is not None:
            await self.send(call, deadline_s)

    async def replace_secrets(self) -> None:
        """Extend a grant that may not be new, so that no earlier release can end it.

        Raises:
            LockLost: The grant has ended.
            GorillaError: The secrets may not have been replaced.

        """
        try:
            await self._send_secret_replacement(self.kind.replace_secrets)
        except (RequestRefused, OutcomeUnknown) as error:
            if error.refusal is None or error.refusal.code != ProblemCode.UPGRADE_UNFINISHED:
                raise
            # Also after an unanswered attempt: both requests need the old secret and replace it, so
            # only one of them can extend this lock.
            await self._send_secret_replacement(self.kind.replace_secrets_in_older_cluster)

    async def _send_secret_replacement(self, build_call: Callable[[float], Call[Any]]) -> None:
        timeout_s = max(self.kind.left_s, 0 if self.hold.timeout_s == inf else self.hold.timeout_s)
        refusals = 0
        while True:
            call = self.unanswered = build_call(max(timeout_s, ROUNDING_MARGIN_S))
            try:
                self.apply_outcome(await self.requester.request(call))
            except TimeoutTooShort as error:
                # Each refusal reports one lock that lasts longer than the grant has shown.
                self.unanswered, refusals = None, refusals + 1
                if refusals > RESOURCES_MAX:
                    raise
                timeout_s = (error.remaining_s or timeout_s) + ROUNDING_MARGIN_S
            except RequestRefused as error:
                self.apply_outcome(error)
            else:
                return

    async def status(self) -> "LockBody | SessionStateBody":
        await self.resend_unconfirmed(self.requester.settings.deadline_s)
        call: Call[LockBody | SessionStateBody] = self.kind.status()
        try:
            return await self.requester.value(call)
        except NotFound as error:
            self._raise_lost(error)

    async def refresh(self) -> None:
        """Re-read the remaining time of a new grant from the cluster.

        Without a response, the lease counts from the acquire request, which can only underestimate
        it.
        """
        hold = self.hold
        request_briefly = partial(self.requester.request, deadline_s=max(0.1, self.kind.left_s / 3))
        try:
            if hold.session is not None and self._size > 1:
                # Read the session instead: if it expires before the locks, the grant does not show
                # which lock of the group expires first.
                state = await request_briefly(sessions.show(hold.session.secret))
                self.confirm_by_session(lock_timeouts(state.value), state.sent_s)
            else:
                status = await request_briefly(self.kind.status())
                hold.confirmed(hold.secret, status.value.timeout, status.sent_s)
        except NotFound:
            hold.lose(LossReason.NOT_FOUND)
        except GorillaError as error:
            hold.trouble = error

    def confirm_by_session(self, timeouts_s: Mapping[int, float], sent_s: float) -> None:
        """Confirm the lease from the lock timeouts that a session read at ``sent_s`` reported."""
        left_s = min(timeouts_s.get(lock.fencing_token, -inf) for lock in self.kind.locks)
        if left_s == -inf:
            self.hold.lose(LossReason.NOT_FOUND)
        else:
            self.hold.confirmed(self.hold.secret, left_s, sent_s)

    async def save(self, call: Call[T]) -> T:
        """Send a write that requires the hold; its deadline is bounded by the remaining lease.

        Raises:
            LockLost: The lock is no longer held.

        """
        requester = self.requester
        left_s = max(DEADLINE_S_MIN, self.hold.remaining_s(requester.now_s()))
        # No extension can be sent during the save, so leave part of the lease for extending
        # afterwards.
        deadline_s = min(requester.settings.deadline_s, left_s * CHECKPOINT_SAVE_LEASE_FRACTION)
        try:
            result = await requester.request(
                call, deadline_s=deadline_s, attempt_s=self.attempt_s(deadline_s)
            )
        except LockNotFound as error:
            self._raise_lost(error)
        return result.value

    @property
    def has_succeeded(self) -> bool:
        return self.outcome is not None and self.outcome.get("outcome") == SUCCEEDED

    def release_call(self) -> Call[Any]:
        """Return the release; a repetition has the same key, to get the first release's result."""
        call: Call[Any]
        if self.checkpoint is None:
            call = self.kind.release(self.outcome)
        else:
            from gorilla.client.calls import results  # noqa: PLC0415  few programs use checkpoints

            [lock] = self.kind.locks
            call = results.save_and_release(
                lock.resource, lock.token, self.checkpoint, self.outcome
            )
        earlier = self._release
        if earlier is not None and (earlier.path, earlier.body) == (call.path, call.body):
            return earlier
        call = self._release = replace(call, retries_until_deadline=True)
        return call

    def record_release(self) -> None:
        """Record that the cluster has responded to a release."""
        self.is_gone = self.hold.remote.is_settled = True
        self._release = None  # frees its slot, even if the program keeps the hold

    async def release(self, deadline_s: float = RELEASE_TIMEOUT_S, *, checks: bool = False) -> None:
        """Release whatever remains of the hold, and stop extending it.

        Args:
            deadline_s: Time limit of the release (seconds).
            checks: Whether to check first if a group has lost a lock, which is always done before
                reporting success. Such a loss is stored in ``hold.error``.

        Raises:
            LockLost: The cluster no longer had the hold.
            GorillaError: The release failed, or its outcome is unknown; it can be retried.

        """
        hold, now_s = self.hold, self.requester.now_s
        hold.released()
        hold.remote.is_given_up = True
        self.has_failed_release = False
        until_s = now_s() + deadline_s
        try:
            if self.unanswered is not None:
                await self.wait_until_idle(
                    now_s() + min(PENDING_EXTENSION_WAIT_S, deadline_s / ATTEMPTS_PER_LEASE)
                )
                await self.resend_unconfirmed(until_s - now_s())
            if self._size > 1 and (checks or self.has_succeeded) and not self._is_group_checked:
                await self._verify_group_is_intact(until_s)
            await self._send_release(until_s)
        except NotFound as error:
            self.is_gone = self.hold.remote.is_settled = True
            raise self._record_already_lost() from error
        except BaseException:
            self.has_failed_release = hold.error is None and not self.is_gone
            self.report_failed_release()
            raise

    def report_failed_release(self) -> None:
        if self.on_failed_release is not None and not self.is_gone:
            self.on_failed_release(self)

    async def repeat_release(self) -> None:
        """Send a failed release again, unless the lease has ended.

        To the program, this is as if its own request had arrived late: a repetition of its own gets
        the cluster's response to that key, and one with another outcome finds the hold gone.
        """
        remote, requester = self.hold.remote, self.requester
        if not remote.is_open(requester.now_s()):
            return
        request = partial(requester.request, deadline_s=requester.settings.attempt_s)
        with suppress(NotFound, LockLost):
            await self.resend_unconfirmed(requester.settings.attempt_s)
            if self._size > 1 and (self.hold.error is None or self.has_succeeded):
                await self._verify_group_is_intact(requester.now_s() + RELEASE_TIMEOUT_S)
            try:
                await request(self.release_call())
            except RequestRefused as error:
                if self.checkpoint is None or isinstance(error, (NotFound, *TEMPORARY_ERRORS)):
                    raise
                await request(self.kind.release(self._outcome_without_checkpoint))
        remote.is_settled = True

    @property
    def _outcome_without_checkpoint(self) -> Query | None:
        """Without its checkpoint the work is not complete, but the lock must not stay held."""
        return {"outcome": FAILED, "failed": True} if self.has_succeeded else self.outcome

    async def _verify_group_is_intact(self, until_s: float) -> None:
        """Extend a group once more to detect a lost lock, which a release would not report."""
        while not self._is_group_checked:
            timeout_s = max(self.kind.left_s, self.group_timeout_s_min, ROUNDING_MARGIN_S)
            call = self.unanswered = self.kind.extend(timeout_s)
            self._is_group_checked = await self.send(call, until_s - self.requester.now_s())
        if len(self.kind.locks) != self._size:
            self.outcome = None
            self._record_already_lost()

    def _record_already_lost(self) -> LockLost:
        """Record that the release found the hold already lost, and return the error."""
        hold = self.hold
        hold.error = hold.error or LockLost(hold.resource, hold.fencing_token, LossReason.NOT_FOUND)
        return hold.error

    async def _send_release(self, until_s: float) -> None:
        if self.is_gone:
            return  # only an interruption repeats a release that has got its response
        call = self.release_call()
        left_s = max(LAST_ATTEMPT_RESERVE_S_MAX, until_s - self.requester.now_s())
        attempt_s = min(self.requester.settings.attempt_s, _RELEASE_ATTEMPT_FRACTION * left_s)
        try:
            await self.requester.request(call, deadline_s=left_s, attempt_s=attempt_s)
            self.record_release()
        except RequestRefused as error:
            if self.checkpoint is None or isinstance(error, NotFound):
                raise
            self.checkpoint, self.outcome = None, self._outcome_without_checkpoint
            with suppress(GorillaError):  # raise the original refusal instead
                await self._send_release(
                    max(until_s, self.requester.now_s() + PENDING_EXTENSION_WAIT_S)
                )
            raise

    def _raise_lost(self, error: NotFound) -> NoReturn:
        self.hold.trouble = error
        raise (self.hold.lose(LossReason.NOT_FOUND) or error) from error
