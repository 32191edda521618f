"""The rules for acquiring one lock, a group, or any one of several, with or without waiting."""

from collections.abc import Iterable, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import (
    EXCLUSIVE,
    SHARED,
    Acquire,
    AcquireAll,
    AcquireCommand,
    AcquireV3,
    AcquireV4,
    ClaimTurn,
    LeaveQueue,
    is_for_group,
)
from gorilla.domain.events import (
    Acquired,
    AcquiredJob,
    AcquiredWithLabel,
    HoldRecord,
    LeftEvent,
    QueuedEvent,
    WaitEndReason,
    WaitLink,
)
from gorilla.domain.holders import identity_of, instance_of, owner_of, with_instance
from gorilla.domain.lease_clock import deadline_ms, remaining_ms
from gorilla.domain.outcomes import (
    CoolingDown,
    Deadlock,
    Done,
    Granted,
    GrantedAll,
    Held,
    HoldMismatch,
    InLockDelay,
    InRestoreHoldOff,
    Lease,
    LimitReached,
    MismatchKind,
    NotHolder,
    PolicyRefused,
    PolicyRule,
    Queued,
    ReservedForWaiter,
    Session,
    SessionNotFound,
    TimedOut,
    UnreplayedOutcome,
    WaitAlreadyEnded,
    WaiterNotification,
)
from gorilla.domain.rules import pauses, results, schedules
from gorilla.domain.rules.held_locks import (
    extend_lease,
    extend_to_session,
    held_refusal,
    is_too_late_to_extend,
)
from gorilla.domain.state.blockers import BlockerFinder
from gorilla.domain.state.deadlocks import SearchTooLargeError, StepBudget
from gorilla.domain.state.policies import NO_POLICY, apply_cap, matches_owner_patterns
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import BOUNDED_APPLY_LEVEL, BOUNDED_GAPS_LEVEL

RequestKey = tuple[str, bytes]
"""Idempotency key and fingerprint of a request; both are empty if it has no key."""

NO_REQUEST_KEY: Final[RequestKey] = ("", b"")

_BLOCKERS_SHOWN_MAX: Final = 10

_BlockedRefusal = Held | ReservedForWaiter | CoolingDown | InLockDelay


def acquire(
    state: WorkingState, command: Acquire, origin: str, request_key: RequestKey = NO_REQUEST_KEY
) -> UnreplayedOutcome:
    """Grant a lock, queue for it, or return the refusal."""
    lock = command.lock
    plain = not (command.session or state.policies.by_prefix or state.gaps.current.due_ms)
    plain = plain and lock not in state.delays.ends.due_ms
    if plain and lock not in state.waiters.queues and lock not in state.records:
        return state.grant_refusal() or grant_fast_path(state, command)
    return _apply_acquire_command(state, command, (lock,), origin, request_key)


def acquire_all(
    state: WorkingState, command: AcquireAll, origin: str, request_key: RequestKey = NO_REQUEST_KEY
) -> UnreplayedOutcome:
    """Grant several locks together, queue for them, or return the refusal."""
    return _apply_acquire_command(state, command, command.locks, origin, request_key)


def acquire_v3(
    state: WorkingState, command: AcquireV3, origin: str, request_key: RequestKey = NO_REQUEST_KEY
) -> UnreplayedOutcome:
    """Like :func:`acquire_all`, but also for any-of requests, outer holds and run-once labels."""
    return _apply_acquire_command(state, command, command.locks, origin, request_key)


def _apply_acquire_command(
    state: WorkingState,
    command: AcquireCommand,
    locks: tuple[str, ...],
    origin: str,
    request_key: RequestKey,
) -> UnreplayedOutcome:
    session = 0
    if command.session:
        known = _find_own_session(state, command)
        if not isinstance(known, Session):
            return known
        session = known.number
    wait_ms = max(0, min(command.wait_ms, limits.WAIT_MS_MAX))
    if state.policies.by_prefix:
        wait_ms = _cap_wait_by_policies(state, locks, wait_ms)
    request = Waiter(
        0,
        origin,
        locks,
        command.holder,
        session,
        command.secret,
        command.slots,
        command.ttl_ms,
        command.metadata,
        command.reason,
        is_for_group(command),
        state.now_ms,
        state.wall_ms,
        state.now_ms + wait_ms,
        0,
        *request_key,
    )
    if isinstance(command, AcquireV3):
        request = _with_versioned_fields(state, command, request)
        _record_start_if_job(state, command, request)
    outcome = (
        policy_refusal(state, request)
        or (request.once_for and pauses.pause_refusal(state, request))
        or (request.once_for and results.already_done_refusal(state, request))
        or _regrant_own_leases(state, request)
        or (request.once_for and schedules.start_refusal(state, request))
        or _find_slot_mismatch(state, request)
        or _grant_or_queue(state, request, may_wait=wait_ms > 0)
    )
    if len(request.locks) < len(locks) and isinstance(outcome, Held):
        # An any-of request that was narrowed to one lock must still name that lock.
        return replace(outcome, lock=outcome.lock or request.locks[0])
    return outcome


def _find_own_session(
    state: WorkingState, command: AcquireCommand
) -> Session | SessionNotFound | NotHolder:
    """Return the command's session, or the refusal if it is unknown or another holder's."""
    known = state.sessions.get(command.session)
    if known is None:
        return SessionNotFound()
    if known.holder != command.holder and known.holder != with_instance(command.holder, ""):
        return NotHolder(known.holder)
    return known


def _cap_wait_by_policies(state: WorkingState, locks: tuple[str, ...], wait_ms: int) -> int:
    for lock in locks:
        wait_ms = apply_cap(wait_ms, state.policies.for_lock(lock).wait_ms_max)
    return wait_ms


def _with_versioned_fields(state: WorkingState, command: AcquireV3, request: Waiter) -> Waiter:
    """Return the request with the fields of cluster version 3 and later."""
    request = replace(
        request, outer=_verified_outer_holds(state, command), once_for=command.once_for
    )
    if request.is_any:
        request = replace(request, locks=_eligible_any_of_locks(state, request))
    if isinstance(command, AcquireV4):
        request = schedules.with_job_fields(state, command, request)
    return request


def _record_start_if_job(state: WorkingState, command: AcquireV3, request: Waiter) -> None:
    """Record a job's start even if it gets no lock, unless a policy forbids the request."""
    if isinstance(command, AcquireV4) and request.once_for and not policy_refusal(state, request):
        schedules.record_start(state, command, request)


def _verified_outer_holds(state: WorkingState, command: AcquireV3) -> tuple[tuple[str, int], ...]:
    """Return the declared outer holds that still exist and belong to the caller's identity.

    Otherwise a caller could make other callers' holds appear deadlocked, and get their waits
    refused.
    """
    identity = identity_of(command.holder)
    return tuple(
        (lock, token)
        for lock, token, granted_s in dict.fromkeys(command.outer)
        for lease in state.records.holders(lock)
        if lease.fencing_token == token
        and lease.created_wall_ms // 1_000 == granted_s
        and identity_of(lease.holder) == identity
    )


def _eligible_any_of_locks(state: WorkingState, request: Waiter) -> tuple[str, ...]:
    """Return the candidate locks of a request for any one of several locks.

    The result is the lock that the caller already holds, or else all locks that would not be
    refused individually. If there are none, it is the first lock, whose refusal becomes the
    outcome.
    """
    usable = []
    for lock in request.locks:
        record = state.records.get(lock)
        if record is not None and record.find_holder_lease(*request.party) is not None:
            return (lock,)
        alone = replace(request, locks=(lock,))
        if not (policy_refusal(state, alone) or _find_slot_mismatch(state, alone)):
            usable.append(lock)
    return tuple(usable) or request.locks[:1]


def _regrant_own_leases(state: WorkingState, request: Waiter) -> UnreplayedOutcome | None:
    """Grant the caller's existing leases again, extended if needed; None if it holds none."""
    held_leases = []
    for lock in request.locks:
        record = state.records.get(lock)
        lease = None if record is None else record.find_holder_lease(*request.party)
        if lease is not None:
            held_leases.append(lease)
    if not held_leases:
        return None
    refusal = _reuse_policy_refusal(state, request, held_leases) or _find_conflict_with_own_leases(
        state, request, held_leases
    )
    if refusal is not None:
        return refusal
    if request.slots > EXCLUSIVE:
        held_leases = [_adopt_requested_limit(state, lease, request) for lease in held_leases]
    leases = tuple(
        _mark_lease_known_to_holder(state, _extend_if_shorter(state, lease, request.ttl_ms))
        for lease in held_leases
    )
    left_ms = min(map(state.remaining_ms, leases))
    if request.is_group:
        return GrantedAll(leases, left_ms, is_new=False)
    return Granted(leases[0], left_ms, is_new=False)


def _adopt_requested_limit(state: WorkingState, lease: Lease, request: Waiter) -> Lease:
    """Give a lease the limit of its restarted holder, while a policy makes that limit harmless.

    Otherwise the old limit would be in force again when the policy is dropped.
    """
    if lease.slots == request.slots or not state.capacity(lease.lock).policy_limit:
        return lease
    adopted = replace(lease, slots=request.slots)
    state.replace_lease(lease, adopted)
    return adopted


def _reuse_policy_refusal(
    state: WorkingState, request: Waiter, held_leases: list[Lease]
) -> Held | None:
    """Refuse a reacquire that a policy forbids, which the proposing node may not have known yet."""
    if state.policies.forbid_reuse and not instance_of(request.holder):
        for lease in held_leases:
            if not state.policies.for_lock(lease.lock).reuse:
                return held_refusal(state, lease, lease.lock if request.is_group else "")
    return None


def _find_conflict_with_own_leases(
    state: WorkingState, request: Waiter, held_leases: list[Lease]
) -> HoldMismatch | None:
    """Return how the request conflicts with the leases that the caller already holds, or None."""
    for lease in held_leases:
        if lease.slots != request.slots and not _accepts_other_limit(
            state, lease.lock, lease.slots, request.slots
        ):
            return HoldMismatch(
                lease.lock, _classify_slot_conflict(lease.slots, request.slots), lease.slots
            )
        is_labelled = request.once_for and lease.lock in results.labelled_locks(state, request)
        if is_labelled and request.once_for != state.results.label_of(lease.lock):
            return HoldMismatch(lease.lock, MismatchKind.LABEL, lease.slots)
    if len(held_leases) < len(request.locks):
        return HoldMismatch(held_leases[0].lock, MismatchKind.PARTLY_HELD, held_leases[0].slots)
    if request.is_group and not _are_exactly_one_group(state, held_leases):
        return HoldMismatch(held_leases[0].lock, MismatchKind.HELD_APART, held_leases[0].slots)
    return None


def _are_exactly_one_group(state: WorkingState, leases: list[Lease]) -> bool:
    """Return whether these leases are exactly one group, so that they end together."""
    group = leases[0].group
    return bool(group) and {lease.lock for lease in leases} == {
        lease.lock for lease in state.group_leases(group)
    }


def _classify_slot_conflict(held_slots: int, requested_slots: int) -> MismatchKind:
    if held_slots == SHARED and requested_slots == EXCLUSIVE:
        return MismatchKind.UPGRADE
    if held_slots == EXCLUSIVE and requested_slots == SHARED:
        return MismatchKind.DOWNGRADE
    return MismatchKind.SLOTS


def _extend_if_shorter(state: WorkingState, lease: Lease, ttl_ms: int) -> Lease:
    """Return ``lease``, extended to ``ttl_ms`` from now if it would expire earlier.

    A ttl of 0 means as long as the session, unless a policy limits the lifetime.
    """
    if not ttl_ms and lease.session and not state.policies.for_lock(lease.lock).lifetime_ms_max:
        return extend_to_session(state, lease)
    if not ttl_ms or deadline_ms(state.now_ms, clamped_ttl(ttl_ms)) <= lease.expires_at_ms:
        return lease
    if is_too_late_to_extend(state, lease, ttl_ms):
        return lease
    return extend_lease(
        state, lease, lease.secret, ttl_ms, restored=lease.restored, group=lease.group
    )


def _mark_lease_known_to_holder(state: WorkingState, lease: Lease) -> Lease:
    """Mark a lease as known to its owner, so that :class:`UndoGrant` no longer ends it."""
    if lease.is_known:
        return lease
    marked = replace(lease, is_known=True)
    state.replace_lease(lease, marked)
    return marked


def _find_slot_mismatch(state: WorkingState, request: Waiter) -> HoldMismatch | None:
    """Return a refusal if other holders or waiters use a different lock mode or limit, or None."""
    for lock in request.locks:
        holders = state.records.holders(lock)
        slots = holders[0].slots if holders else None
        if slots is None:
            queued = state.waiters.queue(lock).values()
            others = (each.slots for each in queued if each.party != request.party)
            slots = next(others, request.slots)
        # Shared and exclusive requests wait for each other.
        if max(slots, EXCLUSIVE) == max(request.slots, EXCLUSIVE):
            continue
        if not _accepts_other_limit(state, lock, slots, request.slots):
            return HoldMismatch(lock, MismatchKind.SLOTS, slots)
    return None


def _accepts_other_limit(state: WorkingState, lock: str, slots: int, requested_slots: int) -> bool:
    """Return whether a lock that is in use with ``slots`` accepts a request with another limit.

    It does while a policy sets the limit. Afterwards, it accepts each limit that a holder or waiter
    still has, so that removing the policy too early fails no worker.
    """
    are_both_counted = slots > EXCLUSIVE and requested_slots > EXCLUSIVE
    if not are_both_counted:
        return False
    if state.capacity(lock).policy_limit:
        return True
    parties = chain(state.records.holders(lock), state.waiters.queue(lock).values())
    return requested_slots in map(attrgetter("slots"), parties)


def _grant_or_queue(state: WorkingState, request: Waiter, *, may_wait: bool) -> UnreplayedOutcome:
    """Grant the request if nothing blocks it, or else queue or refuse it."""
    earlier = state.waiters.party_waits_at(request.party, request.locks) if state.waiters else []
    same = next((wait for wait in earlier if _is_same_wait(wait, request)), None)
    if same is not None and (may_wait or (same.claim_by_ms and state.is_grantable(same))):
        return _take_over_wait(state, same, request)
    if may_wait:
        # The newer request supersedes the owner's earlier waits, which must not block it.
        _supersede_waits(state, earlier)
        earlier = []
    free = (
        _choose_free_lock(state, request)
        if request.is_any
        else _find_first_obstacle(state, request) or request
    )
    if not isinstance(free, Waiter):
        return _queue_request(state, request) if may_wait else free
    refusal = capacity_refusal(state, free)
    if refusal is not None:
        return refusal
    _supersede_waits(state, earlier)
    return grant(state, free)


def _is_same_wait(wait: Waiter, request: Waiter) -> bool:
    wanted = (wait.locks, wait.slots, wait.is_group)
    # With an additional outer hold the request could close a cycle, so it must queue again.
    is_within = not request.outer or set(request.outer) <= set(wait.outer)
    return is_within and wanted == (request.locks, request.slots, request.is_group)


def _supersede_waits(state: WorkingState, waits: Iterable[Waiter]) -> None:
    for wait in waits:
        state.end_wait(wait, WaitEndReason.REPLACED)


def _find_first_obstacle(state: WorkingState, request: Waiter) -> _BlockedRefusal | None:
    for lock in request.locks:
        blocked = _find_obstacle(state, request, lock)
        if blocked is not None:
            return blocked
    return None


def _choose_free_lock(state: WorkingState, request: Waiter) -> Waiter | _BlockedRefusal:
    """Return the request narrowed to its first free lock, or else the shortest-lived refusal."""
    blocks = []
    for lock in request.locks:
        blocked = _find_obstacle(state, request, lock)
        if blocked is None:
            return replace(request, locks=(lock,))
        blocks.append(blocked)
    return min(
        blocks,
        key=lambda x: limits.NEVER_MS if isinstance(x, ReservedForWaiter) else x.remaining_ms,
    )


def _take_over_wait(state: WorkingState, wait: Waiter, request: Waiter) -> UnreplayedOutcome:
    """Give a repeated request the queue position of its owner's earlier wait, from any node."""
    state.turns.append(
        WaiterNotification(wait.origin, wait.ticket, wait.secret, WaitEndReason.REPLACED)
    )
    if wait.key and wait.key != request.key:
        # The queue position now belongs to the newer request. A delayed duplicate of the earlier
        # request must neither reclaim it, nor be granted the locks after their owner has released
        # them.
        outcome = TimedOut(state.now_ms - wait.since_ms)
        state.keys.finish_wait(wait.key, wait.fingerprint, wait.ticket, outcome, state.now_ms)
    taken = replace(
        request,
        ticket=wait.ticket,
        since_ms=wait.since_ms,
        since_wall_ms=wait.since_wall_ms,
        claim_by_ms=wait.claim_by_ms,
        turn_at=wait.turn_at,
    )
    state.replace_waiter(taken)
    if wait.claim_by_ms:
        return claim_turn(state, ClaimTurn(taken.ticket, taken.secret))
    return Queued(taken.ticket, queue_position(state, taken))


def _find_obstacle(state: WorkingState, request: Waiter, lock: str) -> _BlockedRefusal | None:
    """Return the refusal for a new request that is blocked at ``lock``, or None."""
    if state.is_cooling_down(lock):
        return _cooling_refusal(state, lock)
    holders, capacity = state.records.holders(lock), state.capacity(lock)
    before = len(holders)
    most = min(capacity.allowed_by_holders(holders), capacity.allowed_by(request.slots))
    if before >= most:
        first = min(holders, key=state.lease_end_ms)
        return held_refusal(state, first, lock if request.is_group or request.is_any else "")
    ahead = ""
    for waiter in state.waiters.queue(lock).values():
        if not waiter.competes_for(lock):
            continue
        ahead, before = ahead or waiter.holder, before + 1
        # Only the caller's own wait, which a grant replaces, can be in another mode.
        is_in_other_mode = request.slots > EXCLUSIVE and waiter.slots == EXCLUSIVE
        if not is_in_other_mode:
            most = min(most, capacity.allowed_by(waiter.slots))
        if before >= most:
            return ReservedForWaiter(lock, owner_of(ahead))
    return None


def _cooling_refusal(state: WorkingState, lock: str) -> InLockDelay | CoolingDown:
    until_ms, delay = state.cooling_until_ms(lock), state.delays.get(lock)
    if delay is not None and delay[1] == until_ms:
        return InLockDelay(lock, until_ms - state.now_ms, delay[2])
    return CoolingDown(lock, until_ms - state.now_ms)


def _queue_request(state: WorkingState, request: Waiter) -> UnreplayedOutcome:
    """Queue a request, or return the refusal."""
    refusal = state.grant_refusal()
    if refusal is not None:
        return refusal
    if state.is_full_after_expiry(lambda: len(state.waiters) >= state.bounds.waiters):
        return LimitReached("waiters_max")
    if any(
        len(state.waiters.queue(lock)) >= state.bounds.waiters_per_lock for lock in request.locks
    ):
        return LimitReached("waiters_per_lock_max")
    waiter = replace(request, ticket=state.event_counter + 1)
    try:
        cycle = _enqueue_unless_deadlock(state, waiter)
    except SearchTooLargeError:
        cycle = ()
    if cycle is not None:
        if state.waiters.get(waiter.ticket) is not None:
            state.dequeue(waiter)
        return Deadlock(cycle) if cycle else LimitReached("deadlock_steps_max")
    blockers = BlockerFinder(state.wait_graph, waiter, _BLOCKERS_SHOWN_MAX)
    for lock in waiter.locks:
        _record_queued_event(state, waiter, lock, blockers)
    # The new waiter is last in each queue.
    lengths = [len(state.waiters.queue(lock)) for lock in waiter.locks]
    return Queued(waiter.ticket, max(lengths) if waiter.is_group else min(lengths))


def _enqueue_unless_deadlock(state: WorkingState, waiter: Waiter) -> tuple[WaitLink, ...] | None:
    """Add ``waiter`` at the end of its queues, or return the cycle that it would close.

    Raises:
        SearchTooLargeError: The search for a cycle exceeds its bound.

    """
    is_waited_for = state.is_waited_for(waiter.party)
    if state.cluster_version < BOUNDED_APPLY_LEVEL:
        state.enqueue(waiter)
        if not is_waited_for:
            return None
        return state.wait_graph.find_deadlock_cycle(
            waiter.party, StepBudget(state.bounds.deadlock_steps)
        )
    wait_for = state.wait_for_graph
    before = wait_for.direct_blockers(waiter)
    if waiter.outer and _is_outer_hold_contended(state, waiter):
        # Waiters for this waiter's outer holds now wait for it too; the graph lacks those edges.
        wait_for.clear_edges()
        cycle: tuple[WaitLink, ...] | None = ()
    else:
        cycle = wait_for.find_cycle(waiter, before) if is_waited_for else None
    if cycle is not None and state.overdue is not None:
        if not cycle:
            # The search can't see which waits and leases are overdue, so its result is
            # inconclusive.
            raise SearchTooLargeError
        if state.overdue.expire_at_locks(link.lock for link in cycle):
            return _enqueue_unless_deadlock(state, waiter)
    if cycle:
        return cycle
    state.enqueue(waiter)
    if cycle is not None and (cycle := wait_for.run_full_search(waiter.party)) is not None:
        return cycle
    wait_for.add_waiter(waiter, before)
    return None


def _is_outer_hold_contended(state: WorkingState, waiter: Waiter) -> bool:
    """Return whether ``waiter`` (not yet queued) or anybody else waits for its outer holds."""
    return any(lock in waiter.locks or state.waiters.queue(lock) for lock, _ in waiter.outer)


def _record_queued_event(
    state: WorkingState, waiter: Waiter, lock: str, blockers: BlockerFinder
) -> None:
    found = blockers.find_at_lock(lock)
    first = next(iter(found.values()), None)
    state.record(
        QueuedEvent(
            *state.next_event_fields(lock, waiter.holder),
            waiter.ticket,
            waiter.slots,
            # The new waiter is last in the queue.
            len(state.waiters.queue(lock)),
            waiter.until_ms - waiter.since_ms,
            tuple(found),
            waiter.reason,
            _describe_earliest_hold(state, state.records.holders(lock)),
            () if first is None else blockers.chain_from(first[0], lock),
        )
    )


def _describe_earliest_hold(state: WorkingState, holders: Sequence[Lease]) -> HoldRecord | None:
    if not holders:
        return None
    lease = min(holders, key=state.lease_end_ms)
    until_wall_ms = state.wall_ms + state.remaining_ms(lease)
    return HoldRecord(owner_of(lease.holder), lease.created_wall_ms, until_wall_ms, lease.reason)


def claim_turn(state: WorkingState, command: ClaimTurn) -> UnreplayedOutcome:
    """Grant the locks to a waiter whose turn has come, unless its claim deadline has passed."""
    waiter = state.waiters.get(command.ticket)
    if waiter is None or waiter.secret != command.secret:
        return WaitAlreadyEnded()
    if not state.is_grantable(waiter) or (waiter.is_any and not waiter.turn_at):
        # Once a waiter's turn has come, only a policy or an earlier waiter that lost its turn can
        # block it.
        return _revoke_turn(state, waiter)
    if waiter.once_for and (refused := schedules.start_refusal(state, waiter)) is not None:
        state.end_wait(waiter, WaitEndReason.REFUSED, refused)
        return refused
    chosen = replace(waiter, locks=(waiter.turn_at,)) if waiter.turn_at else waiter
    refusal = policy_refusal(state, chosen) or capacity_refusal(state, chosen)
    if refusal is not None:
        return _refuse_turn(state, waiter, refusal)
    state.dequeue(waiter)
    if waiter.due_wall_ms and _should_give_way(state, waiter):
        return _queue_again(state, waiter)
    if waiter.turn_at:
        _record_leaving_other_queues(state, waiter)
    outcome = grant(state, chosen)
    if waiter.key:
        state.keys.finish_wait(waiter.key, waiter.fingerprint, waiter.ticket, outcome, state.now_ms)
    return outcome


def _revoke_turn(state: WorkingState, waiter: Waiter) -> Queued:
    """Let a waiter that can't be granted its locks keep waiting at its queue position."""
    state.replace_waiter(replace(waiter, claim_by_ms=0, turn_at=""))
    if waiter.turn_at:
        for lock in waiter.locks:
            state.mark_for_wake(lock)
    return Queued(waiter.ticket, queue_position(state, waiter))


def _refuse_turn(
    state: WorkingState, waiter: Waiter, refusal: PolicyRefused | InRestoreHoldOff | LimitReached
) -> UnreplayedOutcome:
    """End the wait of a waiter whose grant is refused, and return the outcome of its claim."""
    state.end_wait(waiter, WaitEndReason.REFUSED)
    if waiter.turn_at and isinstance(refusal, PolicyRefused):
        # The policy refuses only this lock: a new request will choose among the others.
        return WaitAlreadyEnded()
    return refusal


def _record_leaving_other_queues(state: WorkingState, waiter: Waiter) -> None:
    """Record that a wait for any one of several locks ends at the locks that were not chosen."""
    for lock in waiter.locks:
        if not waiter.competes_for(lock):
            fields = (*state.next_event_fields(lock, waiter.holder), waiter.ticket)
            state.record(
                LeftEvent(*fields, state.now_ms - waiter.since_ms, WaitEndReason.GOT_ANOTHER)
            )


def _should_give_way(state: WorkingState, waiter: Waiter) -> bool:
    """Return whether a scheduled job, just dequeued, lets an earlier due time run first.

    It does not if its wait is over, or if others wait for it: queueing again could close a cycle.
    """
    return (
        waiter.until_ms > state.now_ms
        and schedules.is_earlier_due_time_waiting(state, waiter)
        and not state.is_waited_for(waiter.party)
        and not _is_outer_hold_contended(state, waiter)
    )


def _queue_again(state: WorkingState, waiter: Waiter) -> UnreplayedOutcome:
    """Continue a wait at the end of its queues, so that no other waiter is overtaken."""
    state.record_wait_end(waiter, WaitEndReason.REPLACED)
    outcome = _queue_request(state, replace(waiter, claim_by_ms=0))
    if waiter.key and isinstance(outcome, Queued):
        state.keys.move_wait(waiter.key, waiter.fingerprint, waiter.ticket, outcome, state.now_ms)
    return outcome


def leave_queue(state: WorkingState, command: LeaveQueue) -> UnreplayedOutcome:
    waiter = state.waiters.get(command.ticket)
    if waiter is None or waiter.secret != command.secret:
        return WaitAlreadyEnded()
    state.end_wait(waiter, WaitEndReason.HUNG_UP)
    return Done()


def policy_refusal(state: WorkingState, request: Waiter) -> PolicyRefused | None:
    if not state.policies.by_prefix:
        return None
    for lock in request.locks:
        policy = state.policies.for_lock(lock)
        if not matches_owner_patterns(policy.owners, owner_of(request.holder)):
            return PolicyRefused(policy.prefix, PolicyRule.OWNERS)
        if policy.holders_max and request.slots > policy.holders_max:
            return PolicyRefused(policy.prefix, PolicyRule.HOLDERS, policy.holders_max)
    return None


def capacity_refusal(
    state: WorkingState, request: Waiter
) -> InRestoreHoldOff | LimitReached | None:
    refusal = state.grant_refusal(len(request.locks))
    if refusal is None and request.once_for:
        refusal = results.label_capacity_refusal(state, request)
    if refusal is None and request.session:
        most = state.bounds.session_leases - len(request.locks)
        if state.overdue is not None and state.sessions.lease_count(request.session) > most:
            state.overdue.expire_at_locks(
                lock for _, lock in state.sessions.leases(request.session)
            )
        if state.sessions.lease_count(request.session) > most:
            return LimitReached("session_leases_max")
    if refusal is None and state.policies.by_prefix and state.cluster_version >= BOUNDED_GAPS_LEVEL:
        begun = sum(bool(state.policies.for_lock(lock).gap_ms) for lock in request.locks)
        if begun and state.is_full_after_expiry(
            lambda: len(state.gaps) + begun > state.bounds.gaps
        ):
            return LimitReached("gaps_max")
        return _lock_delay_refusal(state, request)
    return refusal


def _lock_delay_refusal(
    state: WorkingState, request: Waiter
) -> InRestoreHoldOff | LimitReached | None:
    delay_ms = max(state.policies.for_lock(lock).lock_delay_ms for lock in request.locks)
    if not delay_ms:
        return None
    if state.hold_until_ms and state.now_ms < state.hold_until_ms + delay_ms:
        # A hold that was lost in the restore may have lasted until the end of the hold-off.
        return InRestoreHoldOff(state.hold_until_ms + delay_ms - state.now_ms)
    if state.is_full_after_expiry(lambda: len(state.delays) >= state.bounds.lock_delays):
        return LimitReached("lock_delays_max")
    return None


def grant_fast_path(state: WorkingState, command: Acquire) -> Granted:
    """Grant a free lock without a policy or session: the fast path of almost every request."""
    state.fencing_counter += 1
    ttl_ms, now_ms, wall_ms = command.ttl_ms, state.now_ms, state.wall_ms
    if not 1 <= ttl_ms <= limits.TTL_MS_MAX:
        ttl_ms = clamped_ttl(ttl_ms)
    lease = Lease(
        command.lock,
        command.holder,
        command.secret,
        state.fencing_counter,
        ttl_ms,
        deadline_ms(now_ms, ttl_ms),
        command.metadata,
        wall_ms,
        wall_ms,
        wall_ms + ttl_ms,
        False,  # noqa: FBT003  not restored
        command.slots,
        0,
        "",
        now_ms,
        0,
        command.reason,
    )
    state.add_lease(lease)
    state.event_counter += 1
    state.record(
        Acquired(
            state.event_counter,
            now_ms,
            wall_ms,
            lease.lock,
            lease.holder,
            lease.fencing_token,
            ttl_ms,
            lease.slots,
            0,
            0,
            lease.reason,
        )
    )
    return Granted(lease, ttl_ms, is_new=True)


def grant(state: WorkingState, request: Waiter) -> Granted | GrantedAll:
    """Grant a request that nothing blocks or refuses."""
    group = request.secret if request.is_group else ""
    secrets = (
        [f"{group}.{n}" for n in range(len(request.locks))]
        if request.is_group
        else [request.secret]
    )
    leases = tuple(
        _create_lease(state, request, lock, secret, group)
        for lock, secret in zip(request.locks, secrets, strict=True)
    )
    left_ms = min(map(state.remaining_ms, leases))
    if request.is_group:
        return GrantedAll(leases, left_ms, is_new=True)
    return Granted(leases[0], left_ms, is_new=True)


def _create_lease(
    state: WorkingState, request: Waiter, lock: str, secret: str, group: str
) -> Lease:
    policy = state.policies.for_lock(lock) if state.policies.by_prefix else NO_POLICY
    now_ms, wall_ms = state.now_ms, state.wall_ms
    ttl_ms = policy.lifetime_ms_max
    if request.ttl_ms or not request.session:
        ttl_ms = apply_cap(apply_cap(clamped_ttl(request.ttl_ms), policy.ttl_ms_max), ttl_ms)
    if ttl_ms:
        expires_at_ms, expires_wall_ms = deadline_ms(now_ms, ttl_ms), wall_ms + ttl_ms
    else:
        session = state.sessions.by_number(request.session)
        expires_at_ms = limits.NEVER_MS
        expires_wall_ms = wall_ms + remaining_ms(now_ms, session.expires_at_ms)
    state.fencing_counter += 1
    token = state.fencing_counter
    # A request that was queued always reports a wait, however short.
    waited_ms = max(1, now_ms - request.since_ms) if request.ticket else 0
    lease = Lease(
        lock,
        request.holder,
        secret,
        token,
        ttl_ms,
        expires_at_ms,
        request.metadata,
        wall_ms,
        wall_ms,
        expires_wall_ms,
        False,  # noqa: FBT003  not restored
        request.slots,
        request.session,
        group,
        now_ms,
        waited_ms,
        request.reason,
    )
    state.add_lease(lease)
    head = (*state.next_event_fields(lock, request.holder), token, ttl_ms)
    fields = (*head, request.slots, request.session, waited_ms, request.reason, request.ticket)
    if request.once_for and lock in results.labelled_locks(state, request):
        results.begin_run(state, lock, request)
        if request.period_s or request.due_wall_ms:
            series = (
                request.period_s,
                request.due_wall_ms,
                *results.schedule_settings(state, lock, request),
            )
            state.record(AcquiredJob(*fields, request.once_for, *series))
        else:
            state.record(AcquiredWithLabel(*fields, request.once_for))
    else:
        state.record(Acquired(*fields))
    if policy.gap_ms:
        state.set_gap_end(lock, now_ms + policy.min_gap_ms)
    return lease


def clamped_ttl(ttl_ms: int) -> int:
    """Clamp a ttl to its limits; the leader has already refused commands beyond them."""
    return max(1, min(ttl_ms, limits.TTL_MS_MAX))


def queue_position(state: WorkingState, waiter: Waiter) -> int:
    """Return the waiter's position, starting at 1; see :meth:`WaitQueues.overall_position`."""
    return state.waiters.overall_position(waiter.ticket, waiter.locks, is_group=waiter.is_group)
