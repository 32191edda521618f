"""The rule that records a job's schedule before its first start."""

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import RegisterJob
from gorilla.domain.holders import owner_of
from gorilla.domain.outcomes import Done, LimitReached, PolicyRefused, PolicyRule, UnreplayedOutcome
from gorilla.domain.state.policies import matches_owner_patterns
from gorilla.domain.state.results import Schedule
from gorilla.domain.state.working_state import WorkingState


def register_job(state: WorkingState, command: RegisterJob) -> UnreplayedOutcome:
    """Add a schedule that the job lacks. Its runs and other schedules stay as they are."""
    results, lock, due = state.results, command.lock, command.due
    policy = state.policies.for_lock(lock)
    if not matches_owner_patterns(policy.owners, owner_of(command.holder)):
        return PolicyRefused(policy.prefix, PolicyRule.OWNERS)
    known = results.runs.items.get(lock)
    schedules = () if known is None else known.schedules
    if any(one.expression == due.expression for one in schedules):
        return Done()
    if known is None and len(results.runs.items) >= state.bounds.labelled_locks:
        return LimitReached("labelled_locks_max")
    if len(schedules) >= limits.SCHEDULES_PER_LOCK_MAX:
        return LimitReached("schedules_per_lock_max")
    added = Schedule(
        due.expression,
        due.zone,
        due.grace_ms,
        command.holder,
        first_start_wall_ms=0,  # after no other start, so that it replaces no schedule
        first_due_wall_ms=due.wall_ms,
        last_start_wall_ms=due.started_wall_ms,
        last_due_wall_ms=due.wall_ms,
    )
    runs = results.renew_retention(lock, state.now_ms)
    results.set_runs(lock, replace(runs, schedules=(added, *schedules)))
    return Done()
