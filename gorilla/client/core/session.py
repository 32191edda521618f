"""Opens a session, and tracks the locks that are held in it; shared by both clients."""

import threading
from abc import abstractmethod
from contextlib import nullcontext
from functools import partial
from math import isfinite
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakSet

from msgspec import UNSET, Struct
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.calls import sessions
from gorilla.client.core.acquire import PendingAcquisition
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S, undo_interrupted_call
from gorilla.client.core.extension import (
    ATTEMPTS_PER_LEASE,
    DEADLINE_S_MIN,
    HoldExtender,
    SessionCallBuilder,
    lock_timeouts,
)
from gorilla.client.core.hold import EndReason, HoldBase, HoldCallbacks, HoldRegistry, OnLost
from gorilla.client.core.holder import HoldContextManagerBase
from gorilla.client.core.keeper import LeaseKeeper
from gorilla.client.core.lease import Hold
from gorilla.client.core.owners import OwnerNameGenerator
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import RuntimeProvider
from gorilla.client.core.shutdown import release_locks_of_session
from gorilla.client.errors import (
    GorillaError,
    LockLost,
    LossReason,
    OutcomeUnknown,
    make_type_error,
)

if TYPE_CHECKING:
    from gorilla.wire.sessions import SessionBody

_LOCKS_BEFORE_SWEEP_MIN: Final = 16


class SessionSpec(Struct, frozen=True, kw_only=True):
    """A request for a session; the owner defaults to that of the thread or task."""

    ttl_s: float
    owner: str | None = None
    metadata: object = None
    extends: bool = True
    label: None = None

    def __post_init__(self) -> None:
        if not isinstance(self.ttl_s, int | float):
            raise make_type_error("ttl", "a number of seconds or a timedelta", self.ttl_s)
        if not (isfinite(self.ttl_s) and self.ttl_s > 0):
            raise ValueError("ttl: must be more than 0 seconds")


async def open_session(
    acquisition: PendingAcquisition, spec: SessionSpec, owner: str
) -> HoldExtender:
    """Open a session.

    Raises:
        GorillaError: No session was returned. After :class:`OutcomeUnknown`, a session may exist
            until its ttl expires.

    """
    requester = acquisition.requester
    call = sessions.open(owner, spec.ttl_s, UNSET if spec.metadata is None else spec.metadata)

    async def end(opened: "SessionBody") -> None:
        await requester.request(
            sessions.end(opened.id), deadline_s=CLEANUP_TIMEOUT_S, attempt_s=CLEANUP_TIMEOUT_S / 2
        )

    async def undo() -> None:
        await undo_interrupted_call(requester, [call], end)

    acquisition.undo = undo
    result = await requester.request(call)
    body = result.value
    hold = Hold(
        resource=f"session {body.number}",
        secret=body.id,
        fencing_token=0,
        timeout_s=spec.ttl_s,
        sent_s=result.sent_s,
        expires_s=result.sent_s + body.remaining,
        is_session=True,
        session_number=body.number,
    )
    extension = HoldExtender(requester, hold, SessionCallBuilder(body))
    keeper = acquisition.registry.keeper
    extension.on_failed_release = partial(keeper.repeat_release, lambda: not hold.is_disclosed)
    acquisition.undo = partial(extension.release, CLEANUP_TIMEOUT_S)
    acquisition.caller.add_remote_hold(hold.remote, acquisition.identity, requester.now_s())
    acquisition.registry.short_grants.check("session", spec.ttl_s, body.ttl)
    return extension


class SessionBase(HoldBase):
    """An open session, with the locks that are held in it."""

    def __init__(
        self,
        extension: HoldExtender,
        wanted: SessionSpec,
        owner: str,
        keeper: LeaseKeeper,
        registered: HoldRegistry,
        wishes: HoldCallbacks,
    ) -> None:
        super().__init__(extension, wanted, owner, keeper, registered, wishes)
        self._mutex = threading.Lock()
        self._locks: WeakSet[HoldBase] = WeakSet()
        self._extenders: list[HoldExtender] = []
        """These can release its locks, even those that the program has no reference to."""
        self._sweep_at = _LOCKS_BEFORE_SWEEP_MIN

    @property
    def id(self) -> str:
        """The secret id of the session, with which a caller can use the session.

        Raises:
            SessionLost: The session has ended.

        """
        self.check()
        self._hold.is_disclosed = True
        return self._hold.secret

    @property
    def number(self) -> int:
        """The public number of the session, which other callers see."""
        body: SessionBody = self._kind.body
        return body.number

    @property
    def hold(self) -> Hold:
        """The state of the session's lease; deprecated."""
        self._warn_deprecated_member("hold")
        return self._hold

    def _add_lock(self, held: HoldBase) -> None:
        """Register ``held`` as a lock of this session."""
        with self._mutex:
            self._locks.add(held)
            self._extenders.append(held._extension)
            if len(self._extenders) > self._sweep_at:
                self._extenders = self._list_unreleased_locks()
                self._sweep_at = max(_LOCKS_BEFORE_SWEEP_MIN, 2 * len(self._extenders))

    def _list_unreleased_locks(self) -> list[HoldExtender]:
        now_s = self._requester.now_s()
        return [lock for lock in self._extenders if lock.hold.remote.is_open(now_s)]

    @override
    def _held_locks(self) -> list[HoldBase]:
        # Return a copy, because other threads may be adding locks.
        with self._mutex:
            return list(self._locks)

    @override
    async def _after_extension(self) -> None:
        """Re-read the leases of the session's locks, which a heartbeat does not confirm.

        A policy may have given a lock its own expiry, or the lock may have been force-released.
        """
        locks = [hold for hold in self._held_locks() if hold._is_kept_alive_by_session]
        if not locks:
            return
        # Give up at the next heartbeat, after which the locks are checked again.
        left_s = max(DEADLINE_S_MIN, self._hold.next_extension_s() - self._requester.now_s())
        try:
            state = await self._requester.request(
                sessions.show(self._hold.secret),
                deadline_s=left_s,
                attempt_s=left_s / ATTEMPTS_PER_LEASE,
            )
        except GorillaError as error:
            for hold in locks:
                hold._hold.trouble = error
            return
        timeouts_s = lock_timeouts(state.value)
        for hold in locks:
            hold._confirm_lease_from_session(timeouts_s, state.sent_s)

    @override
    def _stop_and_unregister(self, end_reason: EndReason) -> HoldExtender:
        if not self._is_lost_or_released:
            # These locks end with the session, as the program intends, so no loss is reported.
            for hold in self._held_locks():
                if not (hold._has_open_block or hold._is_lost_or_released):
                    hold._released_by = LossReason.SESSION
                    self._keeper.remove(hold._kept)
        return super()._stop_and_unregister(end_reason)

    @override
    async def _release_in_cluster(self, deadline_s: float, *, checks: bool = False) -> None:
        """End the session, but not under an open block, whose work may still be running.

        Such a block loses its lock instead, and the last of them ends the session.

        Raises:
            GorillaError: The cluster did not confirm the end, or the release of another lock.

        """
        unused: list[HoldExtender] = []
        if await self._leave_end_to_open_blocks():
            in_use = {
                held._extension
                for held in self._held_locks()
                if held._has_open_block or held._is_releasing
            }
            unused = [lock for lock in self._list_unreleased_locks() if lock not in in_use]
            reconnect = self._registry.reconnect
            async with reconnect() if reconnect else nullcontext(self._requester) as requester:
                await release_locks_of_session(requester, self._registry, unused, deadline_s)
        await self._end_unless_in_use(deadline_s)
        now_s = self._requester.now_s()
        unconfirmed = [lock.hold for lock in unused if lock.hold.remote.is_open(now_s)]
        if unconfirmed:
            self._extension.has_failed_release = self._hold.error is None
            raise OutcomeUnknown(f"no node confirmed the release of {unconfirmed[0].resource!r}")

    async def _leave_end_to_open_blocks(self) -> bool:
        """Make the open blocks of its locks lose them; return whether there are any."""
        blocks = [held for held in self._held_locks() if held._has_open_block]
        for held in blocks:
            held._after_release = self._end_unless_in_use
            await held._abandon(LossReason.SESSION)
        return bool(blocks)

    async def _end_unless_in_use(self, deadline_s: float = CLEANUP_TIMEOUT_S) -> None:
        if not self._has_lock_in_block:
            await super()._release_in_cluster(deadline_s)

    @override
    async def _propagate_loss(self, error: LockLost) -> None:
        for hold in self._held_locks():
            hold._report_loss_or_reschedule()


S = TypeVar("S", bound=SessionBase)


class SessionContextManagerBase(HoldContextManagerBase[S]):
    """The base class of ``Session`` and ``AsyncSession``, which opens the session."""

    def __init__(
        self,
        asker: Requester,
        owners: OwnerNameGenerator,
        registered: HoldRegistry,
        wanted: SessionSpec,
        on_lost: OnLost | None,
        runtimes: RuntimeProvider[Any] | None = None,
    ) -> None:
        # The parameter names are those of earlier releases, for compatibility.
        super().__init__(asker, owners, registered, runtimes, is_exclusive=False)
        if on_lost is not None and not callable(on_lost):
            raise make_type_error("on_lost", "a function", on_lost)
        self._spec = wanted
        self._callbacks = HoldCallbacks(on_lost)

    @abstractmethod
    def _hold_class(self) -> type[S]:
        """Return the class of the sessions that the program gets."""

    @override
    async def _acquire_and_register(self, acquisition: PendingAcquisition) -> S:
        spec, registry = self._spec, acquisition.registry
        owner = spec.owner or acquisition.identity
        extension = await open_session(acquisition, spec, owner)
        held = self._hold_class()(
            extension, spec, owner, registry.keeper, registry, self._callbacks
        )
        await acquisition.register(held)
        return held


keep_old_names(__name__)
