"""Finds and releases the grant that an acquire without a response may have left behind."""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Final, Protocol, TypeVar

from msgspec import UNSET

from gorilla.client.calls import Call, locks
from gorilla.client.core.cleanup import LEFTOVER_DELAY_S, UNRESOLVED_ACQUIRE_S, Urgency
from gorilla.client.core.extension import make_hold_call_builder
from gorilla.client.core.hold import HoldRegistry
from gorilla.client.core.lease import Hold
from gorilla.client.core.retry import CallResult, Requester
from gorilla.client.errors import Conflict, NotFound
from gorilla.wire.bodies import HeldLockBody, LockBody, WaiterBody
from gorilla.wire.lock_requests import EXCLUSIVE, AcquireBody
from gorilla.wire.names import to_nfc

T = TypeVar("T")

PROBED_LEASE_S_MIN: Final = 1.0
"""A lease with fewer seconds left gets no probe in the background: the probe could arrive after its
end, and acquire the lock."""

HOLD_AGE_TOLERANCE_S: Final = 1.0
"""By how much the age of a hold, which comes from the cluster's wall times, may be too high."""


class _UndoSpec(Protocol):
    """The parts of a ``LockSpec`` that its undo needs."""

    @property
    def body(self) -> AcquireBody: ...

    @property
    def session(self) -> Hold | None: ...

    @property
    def timeout_s(self) -> float | None: ...

    @property
    def mode(self) -> str: ...

    @property
    def is_private(self) -> bool: ...


class _UndoSuspendedError(Exception):
    """The program is requesting the lock as the same holder, or has got it."""


class BackgroundUndo:
    """Releases the grant of one lock that an acquire without a response may have got.

    A probe is a real acquire, which could start a policy's gap. So the lock is read first, and
    probed only if its owner is listed. The request may also arrive late, so the reads go on, ever
    more rarely. A retry by the program has the same identity, and takes the grant over.
    """

    def __init__(
        self,
        requester: Requester,
        registry: HoldRegistry,
        key: tuple[str, str],
        spec: _UndoSpec,
        owner: str,
        build_probe: Callable[[], Call[LockBody]],
        *,
        has_label: bool,
        urgency: Urgency,
        first_sent_s: float,
    ) -> None:
        self._requester = requester
        self._first_sent_s = first_sent_s
        self._registry = registry
        self._key = key
        self._spec = spec
        self._owner = to_nfc(owner)
        self._build_probe = build_probe
        self._has_label = has_label
        self._urgency_without_grant = min(urgency, Urgency.RECHECK)
        self._last_arrival_s = requester.now_s() + UNRESOLVED_ACQUIRE_S
        self._pause_s = LEFTOVER_DELAY_S
        self._probe: Call[LockBody] | None = None
        """Resent under its key until the release, so that a late copy acquires nothing."""
        self._probed_token = 0

    async def __call__(self) -> float | None:
        """Make one attempt; return the seconds until the next, or None if this is the last."""
        spec, now_s = self._spec, self._requester.now_s()
        has_expired = now_s >= self._last_arrival_s + (spec.timeout_s or inf)
        if has_expired or (spec.session is not None and not spec.session.remote.is_open(now_s)):
            return None
        pause_s, self._pause_s = self._pause_s, LEFTOVER_DELAY_S  # a failure restarts the pauses
        try:
            is_queued = await self._release_if_granted()
        except _UndoSuspendedError:
            return LEFTOVER_DELAY_S if spec.is_private else None  # the retry may fail too
        if now_s >= self._last_arrival_s:
            return None
        self._pause_s = LEFTOVER_DELAY_S if is_queued else 2 * pause_s
        return min(pause_s, self._last_arrival_s - now_s)

    async def _release_if_granted(self) -> bool:
        """Read the lock, and release the owner's grant; return whether the owner is a waiter."""
        resource, attempt_s = self._key[0], self._requester.settings.attempt_s
        state = await self._request(locks.show(resource), attempt_s)
        own = [holder for holder in state.value.holders if self._is_new_grant(holder)]
        leftovers = self._registry.keeper.leftovers
        if own:
            leftovers.set_urgency(self._key, Urgency.URGENT)
            newest = max(own, key=lambda holder: holder.fencing_token)
            left_s = state.sent_s + newest.timeout - self._requester.now_s()
            if self._spec.timeout_s is None:  # heartbeats extend it
                left_s = inf
            if left_s >= PROBED_LEASE_S_MIN:
                await self._probe_and_release(min(attempt_s, left_s / 2))
                self._probed_token = newest.fencing_token
        self._probe = None
        if leftovers.has(self._key, self):
            leftovers.set_urgency(self._key, self._urgency_without_grant)
        return any(map(self._is_of_owner, state.value.waiters))

    def _is_of_owner(self, party: HeldLockBody | WaiterBody) -> bool:
        number = UNSET if self._spec.session is None else self._spec.session.session_number
        return to_nfc(party.owner) == self._owner and party.session == number

    def _is_safe_to_probe(self, holder: HeldLockBody) -> bool:
        """Return whether a hold justifies a probe.

        If the hold is another program's with the same owner name, and is not exclusive, the probe
        takes a free slot for a moment. So such a hold must be newer than the request, and causes
        only one probe.
        """
        spec = self._spec
        is_name_shared = spec.session.is_disclosed if spec.session else bool(spec.body.owner)
        may_be_foreign = spec.body.reuse is False and is_name_shared
        is_exclusive = holder.mode is UNSET and holder.limit is UNSET
        if (holder.mode or EXCLUSIVE) != spec.mode:
            return False
        if is_exclusive or not may_be_foreign:
            return True
        return not self._probed_token and not self._predates_request(holder)

    def _predates_request(self, holder: HeldLockBody) -> bool:
        if holder.created_at_ms is UNSET or holder.expire_at_ms is UNSET:
            return False
        held_s = (holder.expire_at_ms - holder.created_at_ms) / 1_000 - holder.timeout
        return held_s > self._requester.now_s() - self._first_sent_s + HOLD_AGE_TOLERANCE_S

    def _is_new_grant(self, holder: HeldLockBody) -> bool:
        """Return whether a hold may be the grant; one that the program had has its own release."""
        token = holder.fencing_token
        was_delivered = self._registry.remote_holds.find_grant(self._key, token) is not None
        is_new = token > self._probed_token and not was_delivered
        return is_new and self._is_of_owner(holder) and self._is_safe_to_probe(holder)

    async def _probe_and_release(self, deadline_s: float) -> None:
        self._probe = self._probe or self._build_probe()
        # With reuse off, the listed owner may be another program; then the probe is refused.
        with suppress(Conflict, NotFound):
            grant = await self._request(self._probe, deadline_s)
            outcome = {"started": False} if self._has_label else None
            release = make_hold_call_builder(grant.value).release(outcome)
            await self._request(release, self._requester.settings.attempt_s)

    async def _request(self, call: Call[T], deadline_s: float) -> CallResult[T]:
        return await self._requester.request(
            call.alone(), deadline_s=deadline_s, on_send=self._yield_to_program
        )

    def _yield_to_program(self, _call: Call[Any]) -> None:
        """Prevent a request once a retry has begun, or another program may share the grant.

        A request that has just passed can't end the retry's hold, which gets a new secret.
        """
        registry = self._registry
        # In this order, because a retry discards the leftover before its reservation ends.
        is_taken = registry.is_in_use(self._key) or not registry.keeper.leftovers.has(
            self._key, self
        )
        if is_taken or not self._spec.is_private:
            raise _UndoSuspendedError
