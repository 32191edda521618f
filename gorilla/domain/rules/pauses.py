"""The rules for pausing a job: its starts are refused until a moment of the leader's wall time."""

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import PauseJob
from gorilla.domain.events import WaitEndReason
from gorilla.domain.outcomes import Done, NotFound, Paused, UnreplayedOutcome
from gorilla.domain.state.results import JobPause, RunHistory
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState


def pause_job(state: WorkingState, command: PauseJob) -> UnreplayedOutcome:
    """Pause a job and end the waits of its starts, or resume it."""
    lock, results = command.lock, state.results
    if lock not in results.runs.items:
        return NotFound()
    runs = with_pause(results.renew_retention(lock, state.now_ms), command, state.wall_ms)
    results.set_runs(lock, runs)
    paused = _find_pause_outcome(state, lock)
    if paused is None:
        return Done()
    for waiter in list(state.waiters.queue(lock).values()):
        if waiter.once_for and waiter.locks[0] == lock:
            state.end_or_defer_wait(waiter, WaitEndReason.REFUSED, paused)
    return paused


def with_pause(runs: RunHistory, command: PauseJob, wall_ms: int) -> RunHistory:
    """End the current pause at ``wall_ms``, and begin that of ``command`` if it has a duration."""
    pauses = [
        replace(one, until_wall_ms=min(one.until_wall_ms, wall_ms))
        for one in runs.pauses
        if one.from_wall_ms < wall_ms  # otherwise the clock was set back
    ]
    if command.duration_ms > 0:
        until_ms = wall_ms + min(command.duration_ms, limits.PAUSE_MS_MAX)
        pauses.append(JobPause(wall_ms, until_ms, command.by, command.reason))
    return replace(runs, pauses=tuple(pauses[-limits.PAUSES_PER_LOCK_MAX :]))


def pause_refusal(state: WorkingState, request: Waiter) -> Paused | None:
    """Refuse a labelled request for a paused job, unless it repeats that of the run in progress."""
    lock = request.locks[0]
    paused = _find_pause_outcome(state, lock)
    if paused is None or state.results.label_of(lock) != request.once_for:
        return paused
    holders = state.records.holders(lock)
    return None if any((x.holder, x.session) == request.party for x in holders) else paused


def _find_pause_outcome(state: WorkingState, lock: str) -> Paused | None:
    runs = state.results.runs.items.get(lock)
    pause = None if runs is None else runs.find_pause(state.wall_ms)
    return None if pause is None else Paused(lock, pause.until_wall_ms, pause.by, pause.reason)
