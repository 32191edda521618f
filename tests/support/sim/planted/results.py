"""Bugs to plant in checkpoints, labels and schedules."""

from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from gorilla.domain.commands import SaveCheckpoint
from gorilla.domain.events import WaitEndReason
from gorilla.domain.outcomes import FinishedRun, RunEndStatus
from gorilla.domain.rules import results, schedules
from gorilla.domain.state.results import WorkResultStore
from gorilla.domain.state.working_state import WorkingState
from tests.support.sim.patching import replaced
from tests.support.sim.planted.queues import frozen_without

_save = results.save_checkpoint
_add_run = WorkResultStore.add_run
_start_refusal = schedules.start_refusal


def lost_holder_saves() -> AbstractContextManager[None]:
    """Accept a checkpoint with any token, as if the current holder had saved it."""

    def save_checkpoint(state: WorkingState, command: SaveCheckpoint) -> Any:
        for lease in state.records.holders(command.lock):
            command = replace(command, secret=lease.secret, sequence=0)
        return _save(state, command)

    return replaced(results, save_checkpoint=save_checkpoint)


def delayed_save_undoes() -> AbstractContextManager[None]:
    """Store checkpoints in order of arrival, ignoring their sequence numbers."""
    return replaced(
        results, save_checkpoint=lambda state, command: _save(state, replace(command, sequence=0))
    )


def checkpoint_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave checkpoints out of every snapshot."""
    return frozen_without(checkpoints=())


def labels_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave the labels that are done out of every snapshot."""
    return frozen_without(runs=())


def label_not_looked_up() -> AbstractContextManager[None]:
    """Grant a request whether or not its label is done."""
    return replaced(results, already_done_refusal=lambda *_args: None)


def waiters_run_again() -> AbstractContextManager[None]:
    """Leave the waiters for a label in the queue when the label is done."""

    def end_wait(self: WorkingState, waiter: Any, why: WaitEndReason, *refusal: Any) -> None:
        if why is not WaitEndReason.ALREADY_DONE:
            original(self, waiter, why, *refusal)

    original = WorkingState.end_wait
    return replaced(WorkingState, end_wait=end_wait)


def lost_run_counts_as_done() -> AbstractContextManager[None]:
    """Record the label of a holder that died as done."""

    def add_run(
        self: WorkResultStore, lock: str, run: FinishedRun, now_ms: int, **more: Any
    ) -> None:
        is_lost = run.end is RunEndStatus.LOST
        original(
            self, lock, replace(run, end=RunEndStatus.SUCCEEDED) if is_lost else run, now_ms, **more
        )

    original = WorkResultStore.add_run
    return replaced(WorkResultStore, add_run=add_run)


def lost_run_is_no_attempt() -> AbstractContextManager[None]:
    """Count only the attempts whose holders reported their end."""

    def add_run(self: WorkResultStore, lock: str, run: Any, now_ms: int, **more: Any) -> None:
        more["has_started"] &= run.end is not RunEndStatus.LOST
        _add_run(self, lock, run, now_ms, **more)

    return replaced(WorkResultStore, add_run=add_run)


def unstarted_run_is_an_attempt() -> AbstractContextManager[None]:
    """Ignore the report that the work never began."""
    return replaced(
        WorkResultStore,
        add_run=lambda *args, **more: _add_run(*args, **more | {"has_started": True}),
    )


def terms_not_checked_at_a_claim() -> AbstractContextManager[None]:
    """Refuse a start only when its request arrives, and never a standby."""
    return replaced(
        schedules,
        start_refusal=lambda state, one: None if one.ticket else _start_refusal(state, one),
    )


def due_times_in_order_of_arrival() -> AbstractContextManager[None]:
    """Never let an earlier due time go first."""
    return replaced(schedules, is_earlier_due_time_waiting=lambda *_args: False)
