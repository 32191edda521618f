"""The rules for what holds leave behind: checkpoints, outcomes, and labels that are done."""

from typing import Final

from msgspec.structs import replace

from gorilla.domain.commands import DeleteCheckpoint, Ending, Finish, ForgetRuns, SaveCheckpoint
from gorilla.domain.events import (
    CheckpointDeleted,
    CheckpointSaved,
    Finished,
    LabelForgotten,
    WaitEndReason,
)
from gorilla.domain.holders import SEPARATOR
from gorilla.domain.outcomes import (
    AlreadyDone,
    Clash,
    Done,
    Fresh,
    Full,
    Lease,
    Mismatch,
    NotFound,
    Outdated,
    Released,
    ReleasedAll,
    RunEnd,
    Saved,
)
from gorilla.domain.rules import gaps
from gorilla.domain.state.results import Checkpoint, Work
from gorilla.domain.state.waiters import EXCLUSIVE, Waiter
from gorilla.domain.state.working_state import Used, WorkingState

UNUSED: Final = "no label was asked for in the time for which labels are kept"

# Checkpoints


def save(state: WorkingState, command: SaveCheckpoint) -> Fresh:
    """Save a checkpoint for the exclusive holder, and release if it says so; both, or neither."""
    lease = state.records.find(command.lock, command.secret)
    if lease is None:
        return NotFound()
    refusal = _save_refusal(state, lease, command)
    if refusal is not None:
        return refusal
    lock, token = lease.lock, lease.fencing_token
    if command.sequence:
        state.results.work[lock] = Work(lock, state.results.label_of(lock), command.sequence)
    checkpoint = Checkpoint(lock, command.value, lease.holder, token, state.wall_ms)
    _set_checkpoint(state, lock, checkpoint if command.value else None)
    state.record(CheckpointSaved(*state.number(lock, lease.holder), token, len(command.value)))
    if command.releases:
        _release(state, lease, command.ending)
    return Saved(lease.holder, token, state.wall_ms)


def _save_refusal(state: WorkingState, lease: Lease, command: SaveCheckpoint) -> Fresh | None:
    results, lock = state.results, lease.lock
    if lease.slots != EXCLUSIVE:
        return Mismatch(lock, Clash.SLOTS, lease.slots)
    work = results.work.get(lock)
    if work is not None and 0 < command.sequence < work.sequence:
        return Outdated()
    # A job that has a checkpoint must be able to go on, whoever has filled the cluster.
    if not command.value or lock in results.checkpoints.items:
        return None
    if len(results.checkpoints.items) >= state.bounds.checkpoints:
        return Full("checkpoints_max")
    if results.checkpoint_bytes + len(command.value) > state.bounds.checkpoints_bytes:
        return Full("checkpoints_bytes_max")
    return None


def delete(state: WorkingState, command: DeleteCheckpoint) -> Fresh:
    old = _set_checkpoint(state, command.lock, None)
    if old is None:
        return NotFound()
    state.record(CheckpointDeleted(*state.number(old.lock, old.holder), command.by, command.reason))
    return Done()


def _set_checkpoint(state: WorkingState, lock: str, new: Checkpoint | None) -> Checkpoint | None:
    old = state.results.set_checkpoint(lock, new)
    for checkpoint, by in ((old, -1), (new, 1)):
        if checkpoint is not None and SEPARATOR in checkpoint.holder:
            state.usage.count(Used.CHECKPOINTS, checkpoint.holder, by)
    return old


# Outcomes


def finish(state: WorkingState, command: Finish) -> Fresh:
    """Release a lease, or the rest of a group, with the outcome of its work."""
    if command.lock:
        lease = state.records.find(command.lock, command.secret)
        leases = [] if lease is None else [lease]
    else:
        leases = state.grouped(command.secret)
    if not leases:
        return NotFound()
    for lease in leases:
        _release(state, lease, command.ending)
    tokens = tuple(lease.fencing_token for lease in leases)
    return Released(*tokens) if command.lock else ReleasedAll(tokens)


def _release(state: WorkingState, lease: Lease, ending: Ending | None) -> None:
    state.end(lease)
    if ending is None:
        state.record_end(lease, expired=False)
        return
    end = RunEnd.SUCCEEDED if ending.succeeded else RunEnd.FAILED
    label = state.end_work(lease, end, ending.exit_code, ending.signal)
    fields = (*state.number(lease.lock, lease.holder), lease.fencing_token)
    held_ms = state.now_ms - lease.granted_ms
    state.record(
        Finished(*fields, held_ms, 0, ending.succeeded, ending.exit_code, ending.signal, label)
    )
    if not ending.succeeded:
        gaps.excuse(state, lease)
    elif label:
        for waiter in [x for x in state.waiters.queue(lease.lock).values() if x.once_for == label]:
            state.leave(waiter, WaitEndReason.REFUSED)


# Labels


def already_done(state: WorkingState, asked: Waiter) -> AlreadyDone | None:
    """Refuse a request whose label is done at one of its locks; asking keeps their labels."""
    results, found = state.results, None
    for lock in asked.locks:
        if lock in results.runs.items:
            run = results.keep_runs(lock, state.now_ms).done_for(asked.once_for)
            if found is None and run is not None:
                found = AlreadyDone(lock, run)
    return found


def no_room(state: WorkingState, asked: Waiter) -> Full | None:
    """Refuse a grant for a label that could not be recorded: a success must never be refused."""
    known = state.results.runs.items
    new = sum(lock not in known for lock in asked.locks)
    return Full("labelled_locks_max") if len(known) + new > state.bounds.labelled_locks else None


def begin(state: WorkingState, lock: str, label: str) -> None:
    """Note that the new hold of ``lock`` is for ``label``."""
    state.results.work[lock] = Work(lock, label)
    state.results.keep_runs(lock, state.now_ms)


def forget(state: WorkingState, command: ForgetRuns) -> Fresh:
    """Forget the runs for one label, or for all; a present hold keeps its label."""
    results, lock = state.results, command.lock
    runs = results.runs.items.get(lock)
    if runs is None:
        return NotFound()
    known = runs.done if runs.last is None else (*runs.done, runs.last)
    gone = [run for run in known if command.label in {"", run.label}]
    if not gone:
        return NotFound()
    done = tuple(run for run in runs.done if command.label not in {"", run.label})
    last = None if runs.last in gone else runs.last
    is_needed = done or last is not None or results.label_of(lock)
    results.set_runs(lock, replace(runs, done=done, last=last) if is_needed else None)
    fields = state.number(lock, gone[-1].holder)
    state.record(LabelForgotten(*fields, command.label, command.by, command.reason))
    return Done()


def forget_unused(state: WorkingState) -> None:
    """Forget the runs of a portion of the locks for which no label was asked for too long."""
    results = state.results
    for _ in range(state.bounds.entry_ends):
        lock = results.unused.pop_due(state.now_ms)
        if lock is None:
            return
        if results.label_of(lock):
            results.keep_runs(lock, state.now_ms)
        elif isinstance(forget(state, ForgetRuns(lock, "", "", UNUSED)), NotFound):
            results.set_runs(lock, None)
