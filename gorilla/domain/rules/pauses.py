"""The rules for pausing a job: its starts are refused until a moment of the leader's wall time."""

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import DueTime, PauseJob
from gorilla.domain.events import WaitEndReason
from gorilla.domain.outcomes import Done, NotFound, Paused, UnreplayedOutcome
from gorilla.domain.state.results import JobPause, PausedStart, RunHistory
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import JOB_PROVENANCE_LEVEL


def pause_job(state: WorkingState, command: PauseJob) -> UnreplayedOutcome:
    """Pause a job and end the waits of its starts, or resume it."""
    lock, results = command.lock, state.results
    if lock not in results.runs.items:
        return NotFound()
    runs = results.renew_retention(lock, state.now_ms)
    results.set_runs(lock, with_pause(runs, command, state.wall_ms, state.cluster_version))
    paused = _find_pause_outcome(state, lock)
    if paused is None:
        return Done()
    for waiter in list(state.waiters.queue(lock).values()):
        if (
            waiter.once_for
            and waiter.locks[0] == lock
            and waiter.due_wall_ms < paused.until_wall_ms
        ):
            state.end_or_defer_wait(waiter, WaitEndReason.REFUSED, paused)
    return paused


def with_pause(
    runs: RunHistory, command: PauseJob, wall_ms: int, cluster_version: int
) -> RunHistory:
    """End the current pause at ``wall_ms``, or pause from then on for the command's duration."""
    pauses = [
        replace(one, until_wall_ms=min(one.until_wall_ms, wall_ms))
        for one in runs.pauses
        if one.from_wall_ms < wall_ms  # otherwise the clock was set back
    ]
    starts = [
        PausedStart(one.expression, one.last_due_wall_ms, wall_ms)
        for one in runs.schedules
        if (one.has_started if cluster_version >= JOB_PROVENANCE_LEVEL else one.last_start_wall_ms)
    ]
    is_paused = bool(pauses) and pauses[-1].until_wall_ms == wall_ms
    if is_paused:
        pauses[-1] = _with_starts(pauses[-1], [x for x in starts if x.due_wall_ms >= wall_ms])
    if command.duration_ms > 0:
        until_ms = wall_ms + min(command.duration_ms, limits.PAUSE_MS_MAX)
        pause = pauses.pop() if is_paused else JobPause(wall_ms, wall_ms, "", "", tuple(starts))
        pauses.append(replace(pause, until_wall_ms=until_ms, by=command.by, reason=command.reason))
    return replace(runs, pauses=tuple(pauses[-limits.PAUSES_PER_LOCK_MAX :]))


def with_late_start(runs: RunHistory, due: DueTime, wall_ms: int) -> RunHistory:
    """Record a start in the current pause if its due time was before that pause."""
    pause = runs.find_pause(wall_ms)
    if pause is None or due.wall_ms >= pause.from_wall_ms:
        return runs
    pause = _with_starts(pause, [PausedStart(due.expression, due.wall_ms, wall_ms)])
    return replace(runs, pauses=(*runs.pauses[:-1], pause))


def _with_starts(pause: JobPause, starts: list[PausedStart]) -> JobPause:
    known = {(one.expression, one.due_wall_ms) for one in pause.starts}
    new = (one for one in starts if (one.expression, one.due_wall_ms) not in known)
    return replace(pause, starts=(*pause.starts, *new)[: limits.STARTS_PER_PAUSE_MAX])


def pause_refusal(state: WorkingState, request: Waiter) -> Paused | None:
    """Refuse a labelled request for a paused job, unless it repeats that of the run in progress."""
    lock = request.locks[0]
    paused = _find_pause_outcome(state, lock)
    # A start may come a little before its due time.
    if paused is None or request.due_wall_ms >= paused.until_wall_ms:
        return None
    if state.results.label_of(lock) != request.once_for:
        return paused
    holders = state.records.holders(lock)
    return None if any((x.holder, x.session) == request.party for x in holders) else paused


def _find_pause_outcome(state: WorkingState, lock: str) -> Paused | None:
    runs = state.results.runs.items.get(lock)
    pause = None if runs is None else runs.find_pause(state.wall_ms)
    return None if pause is None else Paused(lock, pause.until_wall_ms, pause.by, pause.reason)
