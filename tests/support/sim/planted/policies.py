"""Bugs to plant in policies: rules that are forgotten, or not asked where they should be."""

from contextlib import AbstractContextManager
from typing import Any

from gorilla.domain.commands import Force, ForceOne
from gorilla.domain.outcomes import Lease
from gorilla.domain.rules import acquire, gaps, held_locks as holding
from gorilla.domain.state.working_state import WorkingState
from tests.support.sim.patching import replaced
from tests.support.sim.planted.queues import frozen_without


def gap_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave out of every snapshot how long locks are kept between two grants."""
    return frozen_without(cooling=[])


def policies_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave policies out of every snapshot."""
    return frozen_without(policies=[])


def extended_past_its_lifetime() -> AbstractContextManager[None]:
    """Extend what is held for as long as is asked for, whatever the policy says."""

    def allowed_ttl(_state: Any, _lease: Any, ttl_ms: int) -> int:
        return ttl_ms

    return replaced(holding, _allowed_ttl=allowed_ttl)


def policy_not_asked_at_claim() -> AbstractContextManager[None]:
    """Grant what is claimed by the policy of the time when it began to queue."""
    return replaced(acquire, policy_refusal=lambda *_args: None)


def gap_outlives_its_policy() -> AbstractContextManager[None]:
    """Let a gap that runs be as long as it was when it began, whatever becomes of the policy."""
    return replaced(gaps, follow=lambda *_args: None)


def every_failure_excused() -> AbstractContextManager[None]:
    """End the gap of work that failed although the policy has it count."""

    def excuse(book: WorkingState, lease: Lease) -> None:
        book.cool(lease.lock, book.now_ms)

    return replaced(gaps, excuse=excuse)


def whoever_is_there_forced() -> AbstractContextManager[None]:
    """End whatever holds a lock when one hold of it was meant."""

    def force_one(book: WorkingState, command: ForceOne) -> Any:
        return holding.force(book, Force(command.lock, command.reason, command.by))

    return replaced(holding, force_one=force_one)
