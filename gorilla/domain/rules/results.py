"""The rules for the results of work under a lock: checkpoints, run outcomes and run-once labels."""

from itertools import filterfalse
from typing import Final

from msgspec.structs import replace

from gorilla.domain.commands import (
    EXCLUSIVE,
    DeleteCheckpoint,
    ExplainedFailure,
    ForgetRuns,
    ReleaseUnstarted,
    ReleaseWithFailure,
    ReleaseWithOutcome,
    RetireJob,
    SaveCheckpoint,
    WorkOutcome,
)
from gorilla.domain.events import (
    CheckpointDeleted,
    CheckpointSaved,
    LabelForgotten,
    ReleasedWithFailure,
    ReleasedWithOutcome,
    WaitEndReason,
)
from gorilla.domain.holders import HOLDER_PART_SEPARATOR
from gorilla.domain.outcomes import (
    AlreadyDone,
    CheckpointStored,
    Done,
    FinishedRun,
    HoldMismatch,
    Lease,
    LimitReached,
    MismatchKind,
    NotFound,
    Released,
    ReleasedAll,
    RunEndStatus,
    StaleCheckpoint,
    UnreplayedOutcome,
)
from gorilla.domain.rules import gaps
from gorilla.domain.state.results import (
    Checkpoint,
    RunHistory,
    RunInProgress,
    Schedule,
    WorkResultStore,
)
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import UsageKind, WorkingState
from gorilla.domain.versions import JOBS_LEVEL, START_TERMS_LEVEL

UNUSED_LABELS_REASON: Final = "no label was asked for in the time for which labels are kept"

_HOUR_S: Final = 3_600
_DAY_S: Final = 24 * _HOUR_S

# Checkpoints


def save_checkpoint(state: WorkingState, command: SaveCheckpoint) -> UnreplayedOutcome:
    """Save the exclusive holder's checkpoint and, if requested, release the lock atomically."""
    lease = state.records.find_lease(command.lock, command.secret)
    if lease is None:
        return NotFound()
    refusal = _checkpoint_save_refusal(state, lease, command)
    if refusal is not None:
        return refusal
    lock, token = lease.lock, lease.fencing_token
    work = state.results.work.get(lock, RunInProgress(lock))
    if command.sequence:
        state.results.work[lock] = replace(work, sequence=command.sequence)
    label = work.label if state.cluster_version >= JOBS_LEVEL else ""
    checkpoint = Checkpoint(lock, command.value, lease.holder, token, state.wall_ms, label)
    _set_checkpoint(state, lock, checkpoint if command.value else None)
    state.record(
        CheckpointSaved(*state.next_event_fields(lock, lease.holder), token, len(command.value))
    )
    if command.releases:
        _release_with_outcome(state, lease, command.ending)
    return CheckpointStored(lease.holder, token, state.wall_ms)


def _checkpoint_save_refusal(
    state: WorkingState, lease: Lease, command: SaveCheckpoint
) -> UnreplayedOutcome | None:
    results, lock = state.results, lease.lock
    if lease.slots != EXCLUSIVE:
        return HoldMismatch(lock, MismatchKind.SLOTS, lease.slots)
    work = results.work.get(lock)
    if work is not None and 0 < command.sequence < work.sequence:
        return StaleCheckpoint()
    # A job that already has a checkpoint must be able to continue even if the cluster is full.
    if not command.value or lock in results.checkpoints.items:
        return None
    if len(results.checkpoints.items) >= state.bounds.checkpoints:
        return LimitReached("checkpoints_max")
    if results.checkpoint_bytes + len(command.value) > state.bounds.checkpoints_bytes:
        return LimitReached("checkpoints_bytes_max")
    return None


def delete_checkpoint(state: WorkingState, command: DeleteCheckpoint) -> UnreplayedOutcome:
    old = _set_checkpoint(state, command.lock, None)
    if old is None:
        return NotFound()
    state.record(
        CheckpointDeleted(
            *state.next_event_fields(old.lock, old.holder), command.by, command.reason
        )
    )
    return Done()


def _set_checkpoint(state: WorkingState, lock: str, new: Checkpoint | None) -> Checkpoint | None:
    old = state.results.set_checkpoint(lock, new)
    for checkpoint, by in ((old, -1), (new, 1)):
        if checkpoint is not None and HOLDER_PART_SEPARATOR in checkpoint.holder:
            state.usage.adjust_count(UsageKind.CHECKPOINTS, checkpoint.holder, by)
    return old


# Outcomes


def finish_run(
    state: WorkingState, command: ReleaseWithOutcome | ReleaseUnstarted
) -> UnreplayedOutcome:
    """Release a lease, or the rest of a group, with the outcome of its work."""
    if command.lock:
        lease = state.records.find_lease(command.lock, command.secret)
        leases = [] if lease is None else [lease]
    else:
        leases = state.group_leases(command.secret)
    if not leases:
        return NotFound()
    has_started, ending = isinstance(command, ReleaseWithOutcome), command.ending
    if isinstance(command, ReleaseWithFailure):
        has_started = command.has_started
    # A group's other locks may be shared with other jobs, and so be read by other teams.
    text_lock = command.lock or next((x.lock for x in leases if state.results.label_of(x.lock)), "")
    plain = ending.without_text() if isinstance(ending, ExplainedFailure) else ending
    for lease in leases:
        own = ending if lease.lock == text_lock else plain
        _release_with_outcome(state, lease, own, has_started=has_started)
    tokens = tuple(lease.fencing_token for lease in leases)
    return Released(*tokens) if command.lock else ReleasedAll(tokens)


def _release_with_outcome(
    state: WorkingState, lease: Lease, ending: WorkOutcome | None, *, has_started: bool = True
) -> None:
    state.end_lease(lease)
    if ending is None:
        state.record_run_end(lease, RunEndStatus.UNKNOWN, has_started=has_started)
        state.record_lease_end(lease, expired=False)
        return
    end = RunEndStatus.SUCCEEDED if ending.succeeded else RunEndStatus.FAILED
    text = ending.text if isinstance(ending, ExplainedFailure) and not ending.succeeded else ""
    label = state.record_run_end(
        lease, end, ending.exit_code, ending.signal, has_started=has_started, failure=text
    )
    fields = (*state.next_event_fields(lease.lock, lease.holder), lease.fencing_token)
    held_ms = state.now_ms - lease.granted_ms
    values = (*fields, held_ms, 0, ending.succeeded, ending.exit_code, ending.signal, label)
    state.record(ReleasedWithFailure(*values, text) if text else ReleasedWithOutcome(*values))
    if not ending.succeeded:
        gaps.waive_gap_after_failure(state, lease)
    elif label:
        _end_waits_for_done_label(state, lease.lock, label)


def _end_waits_for_done_label(state: WorkingState, lock: str, label: str) -> None:
    """End the waits that request a run-once label whose work has just succeeded."""
    has_jobs = state.cluster_version >= JOBS_LEVEL
    for waiter in [one for one in state.waiters.queue(lock).values() if one.once_for == label]:
        is_done = state.results.find_successful_run(lock, label, waiter.period_s) is not None
        if is_done and lock in labelled_locks(state, waiter):
            state.end_or_defer_wait(
                waiter, WaitEndReason.ALREADY_DONE if has_jobs else WaitEndReason.REFUSED
            )


# Labels


def labelled_locks(state: WorkingState, request: Waiter) -> tuple[str, ...]:
    """Return the locks at which a request's run-once label is checked and recorded.

    From cluster version 4 on this is only the first lock, because the other locks of a group may be
    shared with other jobs.
    """
    if not request.once_for:
        return ()
    return request.locks[:1] if state.cluster_version >= JOBS_LEVEL else request.locks


def with_recorded_period(runs: RunHistory, period_s: int) -> RunHistory:
    longest_first = sorted({period_s, *runs.shortest_periods_s} - {0}, reverse=True)
    # A label has one of three forms, depending on the period: a date, a local time, or a UTC time.
    by_form = {(one >= _DAY_S, one > _HOUR_S): one for one in longest_first}
    return replace(runs, shortest_periods_s=tuple(by_form.values()))


def already_done_refusal(state: WorkingState, request: Waiter) -> AlreadyDone | None:
    """Refuse a request whose run-once label has succeeded; always renew the labels' retention."""
    results, found = state.results, None
    for lock in labelled_locks(state, request):
        if lock in results.runs.items:
            run = results.renew_retention(lock, state.now_ms).find_successful_run(
                request.once_for, request.period_s
            )
            if found is None and run is not None:
                found = AlreadyDone(lock, run.as_finished_run())
    return found


def label_capacity_refusal(state: WorkingState, request: Waiter) -> LimitReached | None:
    """Refuse a grant if there is no room to record its label, as recording must not fail later."""
    known = state.results.runs.items
    new = sum(lock not in known for lock in labelled_locks(state, request))
    return (
        LimitReached("labelled_locks_max")
        if len(known) + new > state.bounds.labelled_locks
        else None
    )


def begin_run(state: WorkingState, lock: str, request: Waiter) -> None:
    """Record that the new hold of ``lock`` is a run for the run-once label of ``request``."""
    results = state.results
    results.work[lock] = RunInProgress(
        lock, request.once_for, 0, request.period_s, request.due_wall_ms, request.machine
    )
    results.set_runs(lock, with_recorded_period(runs_for(state, lock, request), request.period_s))


def runs_for(state: WorkingState, lock: str, request: Waiter) -> RunHistory:
    """Return the lock's record of runs, retained anew; a new one counts for the request's quota."""
    runs = state.results.renew_retention(lock, state.now_ms)
    is_new = not runs.holder and state.cluster_version >= START_TERMS_LEVEL
    return replace(runs, creator=request.holder) if is_new else runs


def schedule_settings(state: WorkingState, lock: str, request: Waiter) -> tuple[str, int]:
    """Return the time zone and grace period of the request's schedule; empty if it has none."""
    schedule = state.results.runs.items[lock].find_schedule(request.once_for)
    return (schedule.zone, schedule.grace_ms) if schedule and request.due_wall_ms else ("", 0)


def forget_runs(state: WorkingState, command: ForgetRuns) -> UnreplayedOutcome:
    """Delete recorded runs, or retire a job or one schedule; a current hold retains its label."""
    gone = remove_runs(state.results, command, state.wall_ms)
    if not gone:
        return NotFound()
    fields = state.next_event_fields(command.lock, gone[-1].holder)
    state.record(LabelForgotten(*fields, command.label, command.by, command.reason))
    return Done()


def remove_runs(
    results: WorkResultStore, command: ForgetRuns, wall_ms: int
) -> list[FinishedRun | Schedule]:
    """Remove the runs and schedules that ``command`` names, and return them."""
    lock = command.lock
    runs = results.runs.items.get(lock)
    if runs is None:
        return []
    retires = isinstance(command, RetireJob)

    def is_gone(one: FinishedRun | Schedule) -> bool:
        if isinstance(one, Schedule):
            return retires and command.label in {"", one.expression}
        return not command.label or (not retires and command.label == one.label)

    known = (*runs.ended, *runs.schedules, *runs.undone, *runs.done, runs.last)
    gone: list[FinishedRun | Schedule] = [one for one in known if one is not None and is_gone(one)]
    if not gone:
        return []
    rest = replace(
        runs,
        done=tuple(filterfalse(is_gone, runs.done)),
        last=None if runs.last in gone else runs.last,
        undone=tuple(filterfalse(is_gone, runs.undone)),
        schedules=tuple(filterfalse(is_gone, runs.schedules)),
        ended=tuple(filterfalse(is_gone, runs.ended)),
    )
    if not command.label:
        rest = replace(rest, pauses=(), description="") if retires else _restart_schedules(rest)
    has_records = rest.done or rest.last or rest.undone or rest.schedules or rest.ended
    is_needed = has_records or results.label_of(lock) or rest.find_pause(wall_ms)
    results.set_runs(lock, rest if is_needed else None)
    return gone


def _restart_schedules(runs: RunHistory) -> RunHistory:
    """Begin the schedules anew, or all earlier due times would count as missed runs."""
    for one in (*runs.schedules, *runs.ended):
        restarted = replace(one, first_due_wall_ms=one.last_due_wall_ms, dropped_due_wall_ms=0)
        runs = runs.with_schedule(restarted)
    return runs


def remove_expired_runs(state: WorkingState) -> None:
    """Delete the recorded runs of a bounded number of locks whose retention time has passed."""
    results = state.results
    for _ in range(state.bounds.entry_ends):
        lock = results.unused.pop_due(state.now_ms)
        if lock is None:
            return
        # A scheduled job that has stopped running must be reported as missed until it is retired.
        if results.label_of(lock) or results.runs.items[lock].schedules:
            results.renew_retention(lock, state.now_ms)
        elif isinstance(
            forget_runs(state, ForgetRuns(lock, "", "", UNUSED_LABELS_REASON)), NotFound
        ):
            results.set_runs(lock, None)
