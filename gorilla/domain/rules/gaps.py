"""The rules for gaps: the minimum time that a policy sets between two grants of a lock.

A gap begins with a grant and is stored as the cluster time of its end. While it lasts, it follows
its lock's current policy: if that is dropped, shortened or lengthened, the gap changes, measured
from the same grant. A gap that has ended never resumes. At cluster version 1, a gap never changes.
From version 3 on, one entry adjusts only a bounded number of gaps (``timers.ActiveGaps``).
"""

from gorilla.domain.commands import LiftGap
from gorilla.domain.events import GapLifted
from gorilla.domain.outcomes import Done, Lease, LimitReached, NotFound, UnreplayedOutcome
from gorilla.domain.state.timers import GapChange
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import BOUNDED_GAPS_LEVEL, GAP_LIFT_AND_FORCE_ONE_LEVEL


def gap_length_ms(state: WorkingState, prefix: str) -> int:
    """Return the gap length for locks under ``prefix`` that have no more specific policy."""
    return state.policies.for_lock(prefix).min_gap_ms


def apply_policy_change(state: WorkingState, prefix: str, old_gap_ms: int) -> None:
    """Adjust the active gaps under ``prefix`` to a changed policy.

    Args:
        state: The state, in which the policy of ``prefix`` has just been set or dropped.
        prefix: The prefix of the policy.
        old_gap_ms: The result of :func:`gap_length_ms` before the change.

    """
    longer_ms = gap_length_ms(state, prefix) - old_gap_ms
    if not longer_ms or state.cluster_version < GAP_LIFT_AND_FORCE_ONE_LEVEL:
        return
    others = (policy.prefix for policy in state.policies if policy.prefix != prefix)
    exempt = tuple(other for other in others if other.startswith(prefix))
    change = GapChange(state.now_ms, prefix, exempt, longer_ms)
    if state.cluster_version < BOUNDED_GAPS_LEVEL:
        moved = [gap for gap in state.gaps.current.due_ms.items() if change.applies_to(*gap)]
        # Sorted, so that waiters get their turns in the same order after a snapshot is loaded.
        for lock, until_ms in sorted(moved):
            state.set_gap_end(lock, until_ms + longer_ms)
    elif state.gaps:
        state.gaps.defer_change(change)
        # The gap of a lock with waiters is adjusted at once, because its end wakes them.
        for lock in state.waiters.queued_locks():
            state.adjust_gap(lock)
        adjust_pending_gaps(state)


def adjust_pending_gaps(state: WorkingState) -> None:
    """Apply the pending policy changes to a bounded number of gaps."""
    left = state.bounds.entry_ends
    while (lock := state.gaps.next_lock_to_adjust()) is not None and left:
        state.adjust_gap(lock)
        left -= 1


def policy_change_refusal(state: WorkingState) -> LimitReached | None:
    """Refuse a policy change while too many earlier changes are pending; otherwise return None."""
    return (
        LimitReached("gap_changes_max")
        if len(state.gaps.aside) >= state.bounds.gap_changes
        else None
    )


def shorten_legacy_gaps(state: WorkingState) -> None:
    """Shorten gaps that began at cluster version 1 to the length that the current policies set.

    The start of such a gap is unknown if the policy has changed since, so no gap is lengthened.
    """
    for lock, until_ms in sorted(state.gaps.current.due_ms.items()):
        state.set_gap_end(
            lock, min(until_ms, state.now_ms + state.policies.for_lock(lock).min_gap_ms)
        )


def lift_gap(state: WorkingState, command: LiftGap) -> UnreplayedOutcome:
    """End the gap and the lock delay of one lock, and record an event; the policy is unchanged."""
    if not state.is_cooling_down(command.lock):
        return NotFound()
    if state.fencing_counter >= state.bounds.fencing_token:
        return LimitReached("fencing_token_max")
    state.set_gap_end(command.lock, state.now_ms)
    state.end_lock_delay(command.lock)
    state.fencing_counter += 1
    fields = state.next_event_fields(command.lock, command.by)
    state.record(GapLifted(*fields, state.fencing_counter, command.reason))
    return Done()


def waive_gap_after_failure(state: WorkingState, lease: Lease) -> None:
    """Cancel the gap that followed the grant of ``lease``, if its policy exempts failed runs."""
    is_latest = state.records.largest_fencing_token(lease.lock) == lease.fencing_token
    if is_latest and not state.policies.for_lock(lease.lock).has_gap_after_failure:
        state.set_gap_end(lease.lock, state.now_ms)
