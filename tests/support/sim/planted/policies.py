"""Bugs to plant in policies: rules that are lost, or not checked where they should be."""

from contextlib import AbstractContextManager
from typing import Any

from gorilla.domain.commands import ForceRelease, ForceReleaseOne
from gorilla.domain.outcomes import Lease
from gorilla.domain.rules import acquire, gaps, held_locks as holding
from gorilla.domain.state.working_state import WorkingState
from tests.support.sim.patching import replaced
from tests.support.sim.planted.queues import frozen_without


def gap_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave the running gaps between grants out of every snapshot."""
    return frozen_without(cooling=[])


def policies_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave policies out of every snapshot."""
    return frozen_without(policies=[])


def extended_past_its_lifetime() -> AbstractContextManager[None]:
    """Grant every extension in full, whatever the policy says."""

    def allowed_ttl(_state: Any, _lease: Any, ttl_ms: int) -> int:
        return ttl_ms

    return replaced(holding, _allowed_ttl=allowed_ttl)


def policy_not_asked_at_claim() -> AbstractContextManager[None]:
    """Skip the policy check when a waiter claims its lock."""
    return replaced(acquire, policy_refusal=lambda *_args: None)


def gap_outlives_its_policy() -> AbstractContextManager[None]:
    """Leave a running gap unchanged when its policy is changed or dropped."""
    return replaced(gaps, apply_policy_change=lambda *_args: None)


def every_failure_excused() -> AbstractContextManager[None]:
    """End the gap after failed work although the policy counts failed runs."""

    def waive_gap_after_failure(book: WorkingState, lease: Lease) -> None:
        book.set_gap_end(lease.lock, book.now_ms)

    return replaced(gaps, waive_gap_after_failure=waive_gap_after_failure)


def whoever_is_there_forced() -> AbstractContextManager[None]:
    """Force the release of all holders when only one hold was targeted."""

    def force_one(book: WorkingState, command: ForceReleaseOne) -> Any:
        return holding.force_release(book, ForceRelease(command.lock, command.reason, command.by))

    return replaced(holding, force_one=force_one)
