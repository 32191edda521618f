"""The rule that records a job's schedule, and its machine, before their first start."""

from gorilla.domain import limits
from gorilla.domain.commands import Provenance, RegisterJob, RegisterJobV6
from gorilla.domain.holders import owner_of
from gorilla.domain.outcomes import Done, LimitReached, PolicyRefused, PolicyRule, UnreplayedOutcome
from gorilla.domain.rules import starters
from gorilla.domain.state.policies import matches_owner_patterns
from gorilla.domain.state.results import RunHistory, Schedule
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import JOB_PROVENANCE_LEVEL


def register_job(state: WorkingState, command: RegisterJob) -> UnreplayedOutcome:
    """Add a schedule that the job lacks. Its runs and other schedules stay as they are."""
    results, lock, due = state.results, command.lock, command.due
    policy = state.policies.for_lock(lock)
    if not matches_owner_patterns(policy.owners, owner_of(command.holder)):
        return PolicyRefused(policy.prefix, PolicyRule.OWNERS)
    runs = results.runs.items.get(lock)
    if runs is None or all(one.expression != due.expression for one in runs.schedules):
        if runs is None and len(results.runs.items) >= state.bounds.labelled_locks:
            return LimitReached("labelled_locks_max")
        if runs is not None and len(runs.schedules) >= limits.SCHEDULES_PER_LOCK_MAX:
            return LimitReached("schedules_per_lock_max")
        runs = results.renew_retention(lock, state.now_ms).with_added(_make_schedule(command))
    if state.cluster_version >= JOB_PROVENANCE_LEVEL:
        runs = _with_provenance(runs, command)
    results.set_runs(lock, runs)
    return Done()


def _make_schedule(command: RegisterJob) -> Schedule:
    due = command.due
    return Schedule(
        due.expression,
        due.zone,
        due.grace_ms,
        command.holder,
        first_start_wall_ms=0,
        first_due_wall_ms=due.wall_ms,
        last_start_wall_ms=due.started_wall_ms,
        last_due_wall_ms=due.wall_ms,
    )


def _with_provenance(runs: RunHistory, command: RegisterJob) -> RunHistory:
    provenance = command.provenance if isinstance(command, RegisterJobV6) else Provenance()
    schedule = next(one for one in runs.schedules if one.expression == command.due.expression)
    schedule = starters.with_registration(schedule, command.due, command.holder, provenance)
    return runs.with_schedule(schedule).with_description(provenance.description)
