"""The rules for held locks: release, renewal, forced release, and release requests."""

import msgspec

from gorilla.domain import limits
from gorilla.domain.commands import (
    AskRelease,
    ForceRelease,
    ForceReleaseOne,
    Release,
    ReleaseAfterFailure,
    ReleaseAll,
    Renew,
    RenewAll,
    UndoGrant,
)
from gorilla.domain.events import Extended, ReleaseAsked
from gorilla.domain.holders import owner_of
from gorilla.domain.lease_clock import deadline_ms, remaining_ms
from gorilla.domain.outcomes import (
    ForceReleased,
    Held,
    Lease,
    NotFound,
    NotHolder,
    Released,
    ReleasedAll,
    ReleaseRequest,
    ReleaseRequested,
    Renewed,
    RenewedAll,
    RunEndStatus,
    TtlTooShort,
    UnreplayedOutcome,
)
from gorilla.domain.rules import gaps
from gorilla.domain.state.policies import apply_cap
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import KEPT_GROUP_SECRETS_LEVEL

_NOT_FOUND = NotFound()


def release(state: WorkingState, command: Release) -> UnreplayedOutcome:
    lease = state.records.find_lease(command.lock, command.secret)
    if lease is None:
        return _NOT_FOUND
    state.end_lease(lease)
    state.record_lease_end(lease, expired=False)
    return Released(lease.fencing_token)


def release_all(state: WorkingState, command: ReleaseAll) -> UnreplayedOutcome:
    """Release the remaining leases of a group."""
    return _release_leases(state, state.group_leases(command.secret))


def release_failed(state: WorkingState, command: ReleaseAfterFailure) -> UnreplayedOutcome:
    """Release a lease, or the rest of a group, after work that failed."""
    if not command.lock:
        leases = state.group_leases(command.secret)
        outcome = _release_leases(state, leases)
    else:
        lease = state.records.find_lease(command.lock, command.secret)
        leases = [] if lease is None else [lease]
        outcome = release(state, Release(command.lock, command.secret))
    for lease in leases:
        gaps.waive_gap_after_failure(state, lease)
    return outcome


def undo_grant(state: WorkingState, command: UndoGrant) -> UnreplayedOutcome:
    """Undo a grant whose caller has disconnected, except leases since reacquired or extended."""
    if command.lock:
        lease = state.records.find_lease(command.lock, command.secret)
        leases = [] if lease is None else [lease]
    else:
        leases = state.group_leases(command.secret)
    unknown = [lease for lease in leases if not lease.is_known]
    for lease in unknown:
        state.record_run_end(lease, RunEndStatus.UNKNOWN, has_started=False)
    return _release_leases(state, unknown)


def _release_leases(state: WorkingState, leases: list[Lease]) -> UnreplayedOutcome:
    if not leases:
        return _NOT_FOUND
    for lease in leases:
        state.end_lease(lease)
        state.record_lease_end(lease, expired=False)
    return ReleasedAll(tuple(lease.fencing_token for lease in leases))


def renew(state: WorkingState, command: Renew) -> UnreplayedOutcome:
    lease = state.records.find_lease(command.lock, command.secret)
    if lease is None:
        return _NOT_FOUND
    refusal = _renewal_refusal(state, lease, command.ttl_ms, command.holder)
    if refusal is not None:
        return refusal
    if is_too_late_to_extend(state, lease, command.ttl_ms):
        return _NOT_FOUND
    secret, group = command.new_secret, "" if command.leaves_group else lease.group
    lease = extend_lease(state, lease, secret, command.ttl_ms, restored=False, group=group)
    return Renewed(lease, state.remaining_ms(lease))


def renew_all(state: WorkingState, command: RenewAll) -> UnreplayedOutcome:
    """Renew the remaining leases of a group: all of them, or none."""
    leases = state.group_leases(command.secret)
    if not leases:
        return _NOT_FOUND
    for lease in leases:
        refusal = _renewal_refusal(state, lease, command.ttl_ms, command.holder)
        if refusal is not None:
            return refusal
    leases = [lease for lease in leases if not is_too_late_to_extend(state, lease, command.ttl_ms)]
    if not leases:
        return _NOT_FOUND
    group = command.new_secret
    secrets = [f"{group}.{n}" for n in range(len(leases))]
    if group == command.secret and state.cluster_version >= KEPT_GROUP_SECRETS_LEVEL:
        secrets = [lease.secret for lease in leases]
    renewed = tuple(
        extend_lease(state, lease, secret, command.ttl_ms, restored=False, group=group)
        for lease, secret in zip(leases, secrets, strict=True)
    )
    return RenewedAll(renewed, min(map(state.remaining_ms, renewed)))


def force_release(state: WorkingState, command: ForceRelease) -> UnreplayedOutcome:
    """End every lease of a lock, whoever holds it."""
    leases = state.records.holders(command.lock)
    for lease in leases:
        state.end_lease(lease)
        state.record_force_release(lease, command.reason, command.by)
    return ForceReleased(
        tuple(owner_of(lease.holder) for lease in leases),
        tuple(lease.fencing_token for lease in leases),
    )


def force_one(state: WorkingState, command: ForceReleaseOne) -> UnreplayedOutcome:
    """Force-release the lease with a fencing token; if it is gone, return the current holder."""
    leases = state.records.holders(command.lock)
    for lease in leases:
        if lease.fencing_token == command.fencing_token:
            state.end_lease(lease)
            state.record_force_release(lease, command.reason, command.by)
            return ForceReleased((owner_of(lease.holder),), (lease.fencing_token,))
    return held_refusal(state, leases[-1]) if leases else ForceReleased((), ())


def held_refusal(state: WorkingState, lease: Lease, reported_lock: str = "") -> Held:
    """Return the refusal caused by ``lease``, with its lock if several were requested."""
    left_ms = state.remaining_ms(lease)
    wall_ms = lease.expires_wall_ms
    if state.lease_end_ms(lease) != lease.expires_at_ms:
        wall_ms = state.wall_ms + left_ms
    return Held(owner_of(lease.holder), lease.fencing_token, wall_ms, left_ms, reported_lock)


def ask_release(state: WorkingState, command: AskRelease) -> UnreplayedOutcome:
    """Ask the holders of a lock to release it: record the request in their leases."""
    leases = state.records.holders(command.lock)
    request = ReleaseRequest(command.by, command.reason, state.wall_ms)
    for lease in leases:
        state.replace_lease(lease, msgspec.structs.replace(lease, release_request=request))
        fields = (*state.next_event_fields(lease.lock, lease.holder), lease.fencing_token)
        state.record(ReleaseAsked(*fields, command.by, command.reason))
    return ReleaseRequested(tuple(owner_of(lease.holder) for lease in leases))


def is_too_late_to_extend(state: WorkingState, lease: Lease, ttl_ms: int) -> bool:
    """Return whether a lease has expired for its holder and can't be extended at all.

    The cluster retains a lease a little longer than promised. During that time, a policy that
    limits its lifetime may leave no time to add. Extending it by a ttl of 0 would instead make it
    last as long as its session.
    """
    return lease.expires_at_ms != limits.NEVER_MS and not _effective_ttl(state, lease, ttl_ms)


def extend_lease(
    state: WorkingState, old_lease: Lease, secret: str, ttl_ms: int, *, restored: bool, group: str
) -> Lease:
    """Replace ``old_lease`` by a lease that runs for ``ttl_ms`` from now, and never ends earlier.

    A lease that lasts as long as its session continues to do so. A policy may lower the ttl.
    """
    if old_lease.expires_at_ms == limits.NEVER_MS:
        ttl_ms, expires_at_ms = 0, limits.NEVER_MS
        expires_wall_ms = state.wall_ms + state.remaining_ms(old_lease)
    else:
        ttl_ms = _effective_ttl(state, old_lease, ttl_ms)
        # With equal remaining times, rounding may make the new deadline earlier.
        expires_at_ms = max(old_lease.expires_at_ms, deadline_ms(state.now_ms, ttl_ms))
        expires_wall_ms = state.wall_ms + ttl_ms
    lease = Lease(
        old_lease.lock,
        old_lease.holder,
        secret,
        old_lease.fencing_token,
        ttl_ms,
        expires_at_ms,
        old_lease.metadata,
        old_lease.created_wall_ms,
        state.wall_ms,
        expires_wall_ms,
        restored,
        old_lease.slots,
        old_lease.session,
        group,
        old_lease.granted_ms,
        old_lease.waited_ms,
        old_lease.reason,
        old_lease.release_request,
        # An extension proves that the holder received the grant.
        True,  # noqa: FBT003
    )
    state.replace_lease(old_lease, lease)
    fields = state.next_event_fields(lease.lock, lease.holder)
    state.record(Extended(*fields, lease.fencing_token, ttl_ms))
    return lease


def extend_to_session(state: WorkingState, old_lease: Lease) -> Lease:
    """Make a lease last as long as its session, whatever timeout it had."""
    if old_lease.expires_at_ms == limits.NEVER_MS:
        return old_lease
    left_ms = remaining_ms(state.now_ms, state.sessions.by_number(old_lease.session).expires_at_ms)
    lease = msgspec.structs.replace(
        old_lease,
        ttl_ms=0,
        expires_at_ms=limits.NEVER_MS,
        updated_wall_ms=state.wall_ms,
        expires_wall_ms=state.wall_ms + left_ms,
    )
    state.replace_lease(old_lease, lease)
    fields = state.next_event_fields(lease.lock, lease.holder)
    state.record(Extended(*fields, lease.fencing_token, 0))
    return lease


def _renewal_refusal(
    state: WorkingState, lease: Lease, ttl_ms: int, holder: str | None
) -> NotHolder | TtlTooShort | None:
    if holder is not None and holder not in {lease.holder, owner_of(lease.holder)}:
        return NotHolder(lease.holder)
    if lease.expires_at_ms == limits.NEVER_MS:
        return None
    left_ms = remaining_ms(state.now_ms, lease.expires_at_ms)
    return TtlTooShort(left_ms) if ttl_ms < left_ms else None


def _effective_ttl(state: WorkingState, lease: Lease, ttl_ms: int) -> int:
    """Return the ttl that a lease with a timeout would have after this extension."""
    asked_ms = _allowed_ttl(state, lease, max(1, min(ttl_ms, limits.TTL_MS_MAX)))
    return max(asked_ms, remaining_ms(state.now_ms, lease.expires_at_ms))


def _allowed_ttl(state: WorkingState, lease: Lease, ttl_ms: int) -> int:
    """Lower a ttl to what the lock's policy allows, counted from the lease's grant."""
    if not state.policies:
        return ttl_ms
    policy = state.policies.for_lock(lease.lock)
    ttl_ms = apply_cap(ttl_ms, policy.ttl_ms_max)
    if policy.lifetime_ms_max:
        last_ms = deadline_ms(lease.granted_ms, policy.lifetime_ms_max)
        ttl_ms = min(ttl_ms, remaining_ms(state.now_ms, last_ms))
    return ttl_ms
