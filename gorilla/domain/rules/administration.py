"""The rules for what operators change: policies, members and access tokens.

Access tokens use wall-clock times, because operators read them.
"""

from contextlib import suppress

from msgspec.structs import replace

from gorilla.domain.access import (
    AccessToken,
    CreateAccessToken,
    RecordAccessTokenUse,
    RevokeAccessToken,
    RotateAccessToken,
)
from gorilla.domain.commands import (
    EXCLUSIVE,
    DropPolicy,
    Policy,
    RecordMembers,
    SetPolicy,
)
from gorilla.domain.events import MembersChanged, WaitEndReason
from gorilla.domain.limits import FORMER_SECRETS_MAX, TOKEN_GRACE_MS
from gorilla.domain.outcomes import (
    Done,
    LimitReached,
    NotFound,
    UnreplayedOutcome,
)
from gorilla.domain.rules import gaps
from gorilla.domain.state.deadlocks import SearchTooLargeError
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import FORMER_SECRETS_LEVEL, POLICY_LIMITS_LEVEL


def set_policy(state: WorkingState, command: SetPolicy) -> UnreplayedOutcome:
    """Set the policy of a prefix; existing leases are not affected."""
    policy = command.policy
    known = state.policies.get(policy.prefix)
    if known == policy:
        return Done(changed=False)
    if known is None and len(state.policies) >= state.bounds.policies:
        return LimitReached("policies_max")
    if (refusal := gaps.policy_change_refusal(state)) is not None:
        return refusal
    _replace_policy(state, policy.prefix, policy)
    return Done()


def drop_policy(state: WorkingState, command: DropPolicy) -> UnreplayedOutcome:
    if state.policies.get(command.prefix) is None:
        return NotFound()
    if (refusal := gaps.policy_change_refusal(state)) is not None:
        return refusal
    _replace_policy(state, command.prefix, None)
    return Done()


def _replace_policy(state: WorkingState, prefix: str, policy: Policy | None) -> None:
    old_gap_ms, old_capacity = gaps.gap_length_ms(state, prefix), state.capacity(prefix)
    state.set_policy(policy, prefix)
    gaps.apply_policy_change(state, prefix, old_gap_ms)
    may_block_more = state.capacity(prefix).may_be_lower_than(old_capacity)
    if may_block_more and state.cluster_version >= POLICY_LIMITS_LEVEL:
        _end_deadlocked_waits(state, prefix)


def _end_deadlocked_waits(state: WorkingState, prefix: str) -> None:
    """End the waits that a lower capacity has deadlocked, as far as the entry's steps allow.

    Their callers try again, and are then refused like any request that would close a cycle.
    """
    # No capacity affects an exclusive wait, so each new cycle has a shared or counted one.
    waits = [wait for wait in state.waiters.prefix_waits(prefix) if wait.slots != EXCLUSIVE]
    with suppress(SearchTooLargeError):
        while (wait := state.wait_for_graph.find_newest_wait_in_cycle(waits)) is not None:
            state.end_wait(wait, WaitEndReason.REFUSED)
            waits.remove(wait)


def record_members(state: WorkingState, command: RecordMembers) -> UnreplayedOutcome:
    if command.index <= state.members_index or command.members == state.members:
        return Done(changed=False)
    is_first = not state.members
    state.members_index = command.index
    state.members = command.members
    if is_first:
        # The cluster has just been formed or restored, so this is not a membership change.
        return Done()
    state.event_counter += 1
    fields = (state.event_counter, state.now_ms, state.wall_ms)
    state.record(MembersChanged(*fields, command.members))
    return Done()


def create_token(state: WorkingState, command: CreateAccessToken) -> UnreplayedOutcome:
    """Add a token.

    Returns:
        ``Done(changed=False)`` if the name or the digest belongs to another token. A repeated
        command succeeds again, so a retry after a lost response is safe.

    """
    tokens, known = state.access, state.access.get(command.name)
    same = tokens.find(command.digest)
    if same is not None and same is not known:
        return Done(changed=False)
    if known is not None and not known.is_expired(state.wall_ms):
        return Done(changed=known.digest == command.digest and known.grants == command.grants)
    if known is None and len(tokens) >= state.bounds.access_tokens:
        over = tokens.first_expired(state.wall_ms)
        if over is None:
            return LimitReached("access_tokens_max")
        tokens.drop(over.name)
    tokens.set(
        AccessToken(
            command.name,
            command.digest,
            command.grants,
            command.by,
            state.wall_ms,
            command.ttl_ms,
            _expiry_wall_ms(state.wall_ms, command.ttl_ms),
            former=()
            if known is None
            else _former_secrets(state, known, excluded_digest=command.digest),
        )
    )
    return Done()


def rotate_token(state: WorkingState, command: RotateAccessToken) -> UnreplayedOutcome:
    """Replace a token. A repeated command changes nothing, so the overlap does not grow."""
    known = state.access.get(command.name)
    if known is None or (
        known.is_expired(state.wall_ms) and state.cluster_version < FORMER_SECRETS_LEVEL
    ):
        return NotFound()
    if state.access.find(command.digest) is not None:
        return Done(changed=False)
    old_ends_ms = state.wall_ms + command.overlap_ms
    if known.ends_wall_ms:
        old_ends_ms = min(old_ends_ms, known.ends_wall_ms)
    old_digest = known.digest if command.overlap_ms else b""
    state.access.set(
        replace(
            known,
            digest=command.digest,
            ends_wall_ms=_expiry_wall_ms(state.wall_ms, known.ttl_ms),
            old_digest=old_digest,
            old_ends_wall_ms=old_ends_ms if command.overlap_ms else 0,
            former=_former_secrets(state, known, excluded_digest=old_digest),
        )
    )
    return Done()


def revoke_token(state: WorkingState, command: RevokeAccessToken) -> UnreplayedOutcome:
    if state.access.get(command.name) is None:
        return NotFound()
    state.access.drop(command.name)
    return Done()


def record_token_use(state: WorkingState, command: RecordAccessTokenUse) -> UnreplayedOutcome:
    for name in command.names:
        known = state.access.get(name)
        if known is not None and known.used_wall_ms < state.wall_ms:
            state.access.update_usage(replace(known, used_wall_ms=state.wall_ms))
    return Done()


def _former_secrets(
    state: WorkingState, rotated_token: AccessToken, *, excluded_digest: bytes
) -> tuple[tuple[bytes, int], ...]:
    """Return a rotated token's old secrets that are in their grace period, except one digest."""
    if state.cluster_version < FORMER_SECRETS_LEVEL:
        return ()
    now_ms = state.wall_ms
    secrets = (
        *rotated_token.former,
        (rotated_token.old_digest, min(now_ms, rotated_token.old_ends_wall_ms)),
        (rotated_token.digest, min(now_ms, rotated_token.ends_wall_ms or now_ms)),
    )
    return tuple(
        (digest, ended_ms)
        for digest, ended_ms in secrets
        if digest not in {b"", excluded_digest} and now_ms < ended_ms + TOKEN_GRACE_MS
    )[-FORMER_SECRETS_MAX:]


def _expiry_wall_ms(wall_ms: int, ttl_ms: int) -> int:
    return wall_ms + ttl_ms if ttl_ms else 0
