"""Bugs to plant in queues, lock modes, groups, sessions and idempotency keys."""

from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from gorilla.domain.commands import SHARED, Release, ReleaseAll
from gorilla.domain.outcomes import (
    Done,
    Granted,
    GrantedAll,
    Held,
    Replayed,
    ReservedForWaiter,
    TimedOut,
    WaiterNotification,
)
from gorilla.domain.rules import acquire
from gorilla.domain.state.capacity import Capacity
from gorilla.domain.state.idempotency_keys import IdempotencyKeyStore
from gorilla.domain.state.snapshot_format import FrozenTable
from gorilla.domain.state.waiters import WaitQueues
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.table import LockTable
from gorilla.service.locks import service
from gorilla.service.locks.waits import Waits
from gorilla.service.replication import submission
from tests.support.sim.patching import both, replaced


def overtaking_in_the_queue() -> AbstractContextManager[None]:
    """Grant a free lock to a newcomer although others queue for it."""

    def blocked(*args: Any) -> Any:
        found = original(*args)
        return None if isinstance(found, ReservedForWaiter) else found

    original = acquire._find_obstacle
    return replaced(acquire, _find_obstacle=blocked)


def sharer_beside_exclusive() -> AbstractContextManager[None]:
    """Grant a shared hold despite an exclusive holder or an exclusive waiter ahead."""

    def find_obstacle(state: Any, request: Any, lock: str) -> Any:
        found = original(state, request, lock)
        is_blocked_by_party = isinstance(found, Held | ReservedForWaiter)
        return None if request.slots == SHARED and is_blocked_by_party else found

    original = acquire._find_obstacle
    return replaced(acquire, _find_obstacle=find_obstacle)


def holders_limits_ignored() -> AbstractContextManager[None]:
    """Judge a counted request by its own limit alone, although holders requested a smaller one."""

    def allowed_by_holders(self: Any, holders: Any) -> int:
        return self.holders_max if holders and holders[0].slots > 1 else original(self, holders)

    original = Capacity.allowed_by_holders
    return replaced(Capacity, allowed_by_holders=allowed_by_holders)


def claim_not_checked() -> AbstractContextManager[None]:
    """Grant every claim, and give a group its turn as soon as one of its locks is free."""
    return replaced(
        WorkingState,
        is_grantable=lambda *_: True,
        _cached_group_grantable_check=lambda _: lambda _: True,
    )


def waiters_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave the waiters out of every snapshot."""
    return frozen_without(waiters=[])


def keys_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave idempotency keys out of every snapshot."""
    return frozen_without(keys=[])


def frozen_without(**lost: Any) -> AbstractContextManager[None]:
    """Leave a part of the state out of every snapshot."""

    def freeze(self: Any) -> FrozenTable:
        return replace(original(self), **lost)

    original = LockTable.freeze
    return replaced(LockTable, freeze=freeze)


def session_end_forgets_waits() -> AbstractContextManager[None]:
    """Release a session's locks when it ends, but leave its waits queued."""

    def end_session(self: Any, *args: Any, **more: Any) -> int:
        with replaced(WaitQueues, session_waits=lambda _self, _session: []):
            return original(self, *args, **more)

    original = WorkingState.end_session
    return replaced(WorkingState, end_session=end_session)


def several_in_part() -> AbstractContextManager[None]:
    """Grant all but the last of several locks."""

    def grant(book: WorkingState, asked: Any) -> Granted | GrantedAll:
        if asked.is_group and len(asked.locks) > 1:
            asked = replace(asked, locks=asked.locks[:-1])
        return original(book, asked)

    original = acquire.grant
    return replaced(acquire, grant=grant)


def hang_up_forgotten() -> AbstractContextManager[None]:
    """Leave a waiter queued after its caller hung up, and let its node claim the lock."""

    def on_turns(self: Any, turns: Any) -> None:
        for turn in turns:
            if turn.secret not in self._calls and turn.left is None:
                self._propose_best_effort(acquire.ClaimTurn(turn.ticket, turn.secret))
        original(self, turns)

    original = Waits._on_waiter_turns
    return both(
        replaced(acquire, leave_queue=lambda _state, _command: Done()),
        replaced(Waits, _on_waiter_turns=on_turns),
    )


def place_lost_at_renewal() -> AbstractContextManager[None]:
    """Move a repeated request to the end of the queue."""
    return replaced(acquire, _is_same_wait=lambda _wait, _asked: False)


def place_given_up_at_once() -> AbstractContextManager[None]:
    """Tell a caller that its place is kept, and leave the queue."""

    def keep_place(self: Any, call: Any, _kept_ms: int) -> None:
        self._propose_best_effort(acquire.LeaveQueue(call.ticket, call.secret))

    return replaced(Waits, _reserve_queue_position=keep_place)


def key_forgotten_at_take_over() -> AbstractContextManager[None]:
    """Forget the key of a superseded wait, so that a retry counts as a new request."""

    def finish_wait(
        self: Any, key: str, fingerprint: Any, ticket: int, outcome: Any, at: int
    ) -> None:
        if isinstance(outcome, TimedOut):
            self.forget_wait(key, fingerprint, ticket, at)
        else:
            settled(self, key, fingerprint, ticket, outcome, at)

    def take_place(*args: Any, **more: Any) -> Any:
        with replaced(IdempotencyKeyStore, finish_wait=finish_wait):
            return taken(*args, **more)

    settled, taken = IdempotencyKeyStore.finish_wait, acquire._take_over_wait
    return replaced(acquire, _take_over_wait=take_place)


def place_kept_for_nobody() -> AbstractContextManager[None]:
    """Never give up the reserved place of a caller that does not return."""
    return replaced(Waits, _on_reservation_expired=lambda _self, _call: None)


def turn_not_told() -> AbstractContextManager[None]:
    """Reserve a lock for the next waiter without notifying its node."""

    def take_turns(self: Any) -> list[WaiterNotification]:
        return [turn for turn in original(self) if turn.left is not None]

    original = WorkingState.take_turns
    return replaced(WorkingState, take_turns=take_turns)


def taken_back_from_its_owner() -> AbstractContextManager[None]:
    """Release a grant whose caller hung up, even if its owner has received it since."""

    def take_back(self: Any, call: Any, outcome: Any) -> None:
        if isinstance(outcome, Granted) and outcome.is_new and not call.has_key:
            self._propose_best_effort(Release(outcome.lease.lock, outcome.lease.secret))
        elif isinstance(outcome, GrantedAll) and outcome.is_new and not call.has_key:
            self._propose_best_effort(ReleaseAll(call.secret))

    return replaced(Waits, _undo_grant=take_back)


def time_promised_again() -> AbstractContextManager[None]:
    """Replay a response without subtracting the time that has passed since the request."""

    def deduct_elapsed_time(outcome: Any, passed_s: float) -> Any:
        return outcome if isinstance(outcome, Replayed) else original(outcome, passed_s)

    original = submission.deduct_elapsed_time
    return both(
        replaced(submission, deduct_elapsed_time=deduct_elapsed_time),
        replaced(service, deduct_elapsed_time=deduct_elapsed_time),
    )


def claim_ahead_is_granted() -> AbstractContextManager[None]:
    """Grant the claim of the first waiter even if the release that it expected has not come."""

    def is_grantable(self: Any, waiter: Any) -> bool:
        first = next(iter(self.waiters.queue(waiter.locks[0])), None)
        return original(self, waiter) or (len(waiter.locks) == 1 and first == waiter.ticket)

    original = WorkingState.is_grantable
    return replaced(WorkingState, is_grantable=is_grantable)
