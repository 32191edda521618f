"""The rules for starts of scheduled jobs: what they record, which are refused, and their order."""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import (
    AcquireV4,
    AcquireV5,
    AcquireV6,
    DueTime,
    Provenance,
    StartTerms,
)
from gorilla.domain.outcomes import AttemptsExhausted, Overdue, StartRefusal
from gorilla.domain.rules import pauses, results, starters
from gorilla.domain.state.results import RunHistory, Schedule
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import JOB_PROVENANCE_LEVEL, START_TERMS_LEVEL

_DEFAULT_TERMS: Final = StartTerms()
_UNKNOWN_PROVENANCE: Final = Provenance()
_HOUR_MS: Final = 3_600_000


def with_job_fields(state: WorkingState, command: AcquireV4, request: Waiter) -> Waiter:
    """Return the request with the machine, period, due time and terms of its command."""
    due_wall_ms = 0 if command.due is None else command.due.wall_ms
    terms = _terms_of(command)
    request = replace(
        request,
        period_s=command.period_s,
        due_wall_ms=due_wall_ms,
        attempts=terms.attempts,
        machine=_provenance_of(command).machine,
    )
    if not terms.overdue_wall_ms:
        return request
    left_ms = max(0, min(terms.overdue_wall_ms, limits.WALL_MS_MAX) - state.wall_ms)
    return replace(
        request,
        overdue_wall_ms=terms.overdue_wall_ms,
        overdue_ms=state.now_ms + left_ms,
        until_ms=min(request.until_ms, state.now_ms + left_ms),
    )


def _terms_of(command: AcquireV4) -> StartTerms:
    return command.terms if isinstance(command, AcquireV5) else _DEFAULT_TERMS


def _provenance_of(command: AcquireV4) -> Provenance:
    return command.provenance if isinstance(command, AcquireV6) else _UNKNOWN_PROVENANCE


# Recording starts


def record_start(state: WorkingState, command: AcquireV4, request: Waiter) -> None:
    """Record a request's period, schedule and description, whether or not it gets the lock."""
    lock, description = request.locks[0], _provenance_of(command).description
    is_described = description or (description is not None and lock in state.results.runs.items)
    if not (request.period_s or command.due or is_described):
        return
    if results.label_capacity_refusal(state, request):
        return
    runs = results.runs_for(state, lock, request).with_description(description)
    if command.due is not None and not is_start_before_end(runs, command.due):
        runs = _apply_scheduled_start(state, runs, command, command.due, request)
    state.results.set_runs(lock, results.with_recorded_period(runs, request.period_s))


def is_start_before_end(runs: RunHistory, due: DueTime) -> bool:
    """Return whether a start was made before its schedule ended, and so does not bring it back."""
    ended = runs.find_ended(due.expression)
    if ended is None or not ended.has_started:
        return False
    return not starters.is_start_after(due, ended.last_due_wall_ms, ended.ended_wall_ms)


def _apply_scheduled_start(
    state: WorkingState, runs: RunHistory, command: AcquireV4, due: DueTime, request: Waiter
) -> RunHistory:
    """Return the job's record after a start, which may also pause grants after a restore."""
    version, holder, wall_ms = state.cluster_version, request.holder, state.wall_ms
    provenance = _provenance_of(command) if version >= JOB_PROVENANCE_LEVEL else None
    if provenance is not None:
        runs = with_schedule_begun(runs, due, holder)
    if version >= START_TERMS_LEVEL:
        known = (_without_future_times(one, due, wall_ms, version) for one in runs.schedules)
        runs = replace(runs, schedules=tuple(known))
        _pause_grants_after_hold_off(state, request, runs, due)
        due = _without_stray_settings(runs, request.once_for, due)
        runs = pauses.with_late_start(runs, due, wall_ms)
    schedules = schedules_after_start(runs, due, holder, version)
    if version >= START_TERMS_LEVEL:
        schedules = tuple(
            starters.with_start(x, due, holder, provenance, wall_ms) for x in schedules
        )
    terms = _terms_of(command)
    return replace(runs, schedules=tuple(_with_terms(one, due, terms) for one in schedules))


def with_schedule_begun(runs: RunHistory, due: DueTime, holder: str) -> RunHistory:
    """Make ``due`` the first start of its schedule, if that has ended or was only registered."""
    if runs.find_ended(due.expression) is not None:
        return runs.with_added(_make_schedule(due, holder))
    known = next((one for one in runs.schedules if one.expression == due.expression), None)
    if known is None or known.has_started:
        return runs
    begun = replace(
        known,
        first_start_wall_ms=min(due.started_wall_ms, known.first_due_wall_ms),
        last_start_wall_ms=due.started_wall_ms,
        last_due_wall_ms=due.wall_ms,
        registered_wall_ms=known.last_start_wall_ms,
    )
    return runs.with_schedule(begun)


def _make_schedule(due: DueTime, holder: str) -> Schedule:
    start = (due.started_wall_ms, due.wall_ms)
    return Schedule(due.expression, due.zone, due.grace_ms, holder, *start, *start)


def schedules_after_start(
    runs: RunHistory, due: DueTime, holder: str, cluster_version: int
) -> tuple[Schedule, ...]:
    """Return a lock's schedules updated for a job's start, least recently started first."""
    started = _make_schedule(due, holder)
    known = next((one for one in runs.schedules if one.expression == due.expression), None)
    if known is not None:
        if due.started_wall_ms < known.last_start_wall_ms:
            return runs.schedules  # a rerun of an earlier start changes no setting
        # A schedule that returns after being replaced counts as new, and replaces its successor.
        is_new = known.last_due_wall_ms < due.previous_wall_ms and _has_successor(runs, known)
        first = started if is_new else known
        started = replace(
            started,
            # Below cluster version 6, a registered schedule still has no first start here.
            first_start_wall_ms=first.first_start_wall_ms
            or min(due.started_wall_ms, first.first_due_wall_ms),
            first_due_wall_ms=first.first_due_wall_ms,
            off_starts_wall_ms=known.off_starts_wall_ms,
            attempts=known.attempts,
            dropped_due_wall_ms=known.dropped_due_wall_ms,
            starters=known.starters,
            registered_wall_ms=first.registered_wall_ms,
        )
    others = sorted((x for x in runs.schedules if x is not known), key=_last_start)
    if cluster_version >= JOB_PROVENANCE_LEVEL:
        others.sort(key=lambda one: one.has_started)
    return (*others, started)[-limits.SCHEDULES_PER_LOCK_MAX :]


def _last_start(schedule: Schedule) -> int:
    return schedule.last_start_wall_ms


def _has_successor(runs: RunHistory, schedule: Schedule) -> bool:
    if schedule.has_started:
        return bool(runs.successors_of(schedule))
    # Below cluster version 6, a registration counts as a start.
    return any(one.first_start_wall_ms > schedule.last_start_wall_ms for one in runs.schedules)


def _without_future_times(
    schedule: Schedule, due: DueTime, wall_ms: int, cluster_version: int
) -> Schedule:
    """Replace the times that a wrong clock has left in ``schedule`` by those of a new start."""
    latest_ms, start_ms = wall_ms + _HOUR_MS, due.started_wall_ms
    due_ms = due.wall_ms if schedule.expression == due.expression else start_ms
    if cluster_version >= JOB_PROVENANCE_LEVEL and not schedule.has_started:
        # A registered schedule's due time is in the future by right.
        if schedule.last_start_wall_ms <= latest_ms:
            return schedule
        due_times = {"first_due_wall_ms": wall_ms, "last_due_wall_ms": wall_ms}
        return replace(schedule, last_start_wall_ms=wall_ms, **due_times)
    if schedule.registered_wall_ms > latest_ms:
        schedule = replace(schedule, registered_wall_ms=0)
    if max(schedule.first_start_wall_ms, schedule.first_due_wall_ms) > latest_ms:
        schedule = replace(schedule, first_start_wall_ms=start_ms, first_due_wall_ms=due_ms)
    if schedule.last_start_wall_ms > latest_ms:
        schedule = replace(schedule, last_start_wall_ms=start_ms, last_due_wall_ms=due_ms)
    if schedule.dropped_due_wall_ms > latest_ms:
        schedule = replace(schedule, dropped_due_wall_ms=due.previous_wall_ms)
    off_starts = tuple(one for one in schedule.off_starts_wall_ms if one <= latest_ms)
    machines = tuple(one for one in schedule.starters if one.last_due_wall_ms <= latest_ms)
    return replace(schedule, off_starts_wall_ms=off_starts, starters=machines)


def _without_stray_settings(runs: RunHistory, label: str, due: DueTime) -> DueTime:
    """Keep the stored zone and grace for a late start that runs nothing, such as one from abroad.

    Otherwise that start could move the job's deadline, and end a miss without a success.
    """
    known = runs.find_schedule(label)
    is_late = due.started_wall_ms - due.wall_ms >= _late_after_ms(due)
    if known is None or not (is_late and runs.find_successful_run(label)):
        return due
    return replace(due, zone=known.zone, grace_ms=known.grace_ms)


def _late_after_ms(due: DueTime) -> int:
    return min(_HOUR_MS, (due.wall_ms - due.previous_wall_ms) // 2)


def _with_terms(schedule: Schedule, due: DueTime, terms: StartTerms) -> Schedule:
    if schedule.expression != due.expression:
        return schedule
    # Any start for the latest due time sets the limit, even if another machine's was later.
    if terms.attempts and due.wall_ms >= schedule.last_due_wall_ms:
        schedule = replace(schedule, attempts=terms.attempts)
    # With a little less than the window, a timer whose period divides it is recorded evenly,
    # whatever its jitter.
    apart_ms = _late_after_ms(due) * 19 // 20
    start_ms, known = due.started_wall_ms, schedule.off_starts_wall_ms
    if terms.is_off_schedule and all(abs(start_ms - one) > apart_ms for one in known):
        latest = sorted((*known, start_ms))[-limits.OFF_SCHEDULE_STARTS_MAX :]
        schedule = replace(schedule, off_starts_wall_ms=tuple(latest))
    return schedule


# Refusing starts


def start_refusal(state: WorkingState, request: Waiter) -> StartRefusal | None:
    """Refuse a request whose job is paused, or whose due time has no attempt left or is over."""
    if (paused := pauses.pause_refusal(state, request)) is not None:
        return paused
    lock, label = request.locks[0], request.once_for
    # While the last attempt runs, standbys wait: the attempt may still succeed.
    is_running = state.results.label_of(lock) == label
    if not is_running and (exhausted := _attempts_refusal(state, request)) is not None:
        return exhausted
    # Cluster time stands still without a leader, and the wall clock may be set back.
    if request.overdue_wall_ms and (
        state.wall_ms >= request.overdue_wall_ms or state.now_ms >= request.overdue_ms
    ):
        return Overdue(lock, label, request.overdue_wall_ms, is_running)
    return None


def _attempts_refusal(state: WorkingState, request: Waiter) -> AttemptsExhausted | None:
    runs, label = state.results.runs.items.get(request.locks[0]), request.once_for
    if runs is None:
        return None
    schedule = runs.find_schedule(label)
    limit = request.attempts or (0 if schedule is None else schedule.attempts)
    count = runs.count_attempts(label, request.due_wall_ms) if limit else 0
    if not 0 < limit <= count:
        return None
    own = [run for run in runs.undone if run.label == label]
    if not own or runs.may_have_dropped(label, request.due_wall_ms):
        return AttemptsExhausted(runs.lock, label, count, None)
    last = next((run for run in own if run.attempts == count), own[-1])
    return AttemptsExhausted(runs.lock, label, count, last.as_finished_run())


# The order of waiting due times


def is_earlier_due_time_waiting(state: WorkingState, waiter: Waiter) -> bool:
    """Return whether one of the first waiters of a job's lock has an earlier due time."""
    lock = waiter.locks[0]
    return state.cluster_version >= START_TERMS_LEVEL and any(
        0 < other.due_wall_ms < waiter.due_wall_ms
        and other.locks[0] == lock
        and other.once_for != waiter.once_for  # time zones differ
        for other in islice(state.waiters.queue(lock).values(), limits.ORDERED_WAITERS_MAX)
    )


def _pause_grants_after_hold_off(
    state: WorkingState, request: Waiter, runs: RunHistory, due: DueTime
) -> None:
    """Begin a short gap if a hold-off has just ended, and an earlier due time may be waiting.

    Nothing queues during a hold-off, so the starts that have piled up return in any order. In the
    gap they all queue, and can then be served oldest first.
    """
    if not state.hold_until_ms or request.overdue_wall_ms:
        return
    since_ms = state.hold_until_ms + state.policies.for_lock(runs.lock).lock_delay_ms
    # A request spends at most half of its wait in the gap; its next long poll extends the gap.
    halfway_ms = (state.now_ms + request.until_ms) // 2
    until_ms = min(since_ms + limits.PAUSE_AFTER_HOLD_OFF_MS, halfway_ms)
    if (
        since_ms <= state.now_ms < until_ms
        and state.gaps.until_ms(runs.lock) < until_ms
        and len(state.gaps) < state.bounds.gaps
        and all(run.due_wall_ms != due.previous_wall_ms for run in (*runs.done, *runs.undone))
    ):
        state.set_gap_end(runs.lock, until_ms)
