"""The rules for a machine that leaves a job's schedules, and for the end of a schedule."""

from typing import Final

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import LeaveJob
from gorilla.domain.events import LabelForgotten
from gorilla.domain.holders import identity_of, machine_of, owner_of
from gorilla.domain.outcomes import Departed, NotFound, PolicyRefused, PolicyRule, UnreplayedOutcome
from gorilla.domain.rules.starters import with_departure
from gorilla.domain.state.policies import matches_owner_patterns
from gorilla.domain.state.results import RunHistory, Schedule, Starter, StarterUser
from gorilla.domain.state.working_state import WorkingState

_END_REASON: Final = "the schedule has ended, because its last machine has left"


def leave_job(state: WorkingState, command: LeaveJob) -> UnreplayedOutcome:
    """Let a machine leave schedules, and end those that no other machine keeps alive."""
    lock, policy = command.lock, state.policies.for_lock(command.lock)
    if command.holder and not matches_owner_patterns(policy.owners, owner_of(command.holder)):
        return PolicyRefused(policy.prefix, PolicyRule.OWNERS)
    runs = state.results.runs.items.get(lock)
    if runs is None:
        return NotFound()
    left, ended = [], []
    for expression, absent_due_ms in command.schedules:
        schedule = without_machine(runs, expression, command, state.wall_ms)
        if schedule is None:
            continue
        left.append(expression)
        runs = runs.with_schedule(schedule)
        machines = _find_unreplaced_machines(schedule)
        if not any(_keeps_alive(one, schedule, absent_due_ms) for one in machines):
            ended.append(expression)
            runs = with_ended_schedule(runs, schedule, command, state.wall_ms)
            _record_end(state, schedule, command)
    if left:
        state.results.set_runs(lock, runs)
        state.results.renew_retention(lock, state.now_ms)
    return Departed(tuple(left), tuple(ended))


def without_machine(
    runs: RunHistory, expression: str, command: LeaveJob, wall_ms: int
) -> Schedule | None:
    """Return a schedule after the command's machine or user has left; None if nobody leaves."""
    schedule = next((one for one in runs.schedules if one.expression == expression), None)
    starter = None if schedule is None else schedule.find_starter(command.machine)
    if schedule is None or starter is None or starter.left_wall_ms:
        return None
    leaving = _find_leaving_users(starter, command)
    if leaving or (not starter.users and _has_started_there(runs, schedule, command)):
        return with_departure(schedule, starter, leaving, wall_ms)
    return None


def with_ended_schedule(
    runs: RunHistory, schedule: Schedule, command: LeaveJob, wall_ms: int
) -> RunHistory:
    """Move ``schedule`` to the job's ended schedules."""
    ended = replace(
        schedule, ended_wall_ms=wall_ms, ended_by=command.by, ended_reason=command.reason
    )
    return replace(
        runs,
        schedules=tuple(x for x in runs.schedules if x.expression != schedule.expression),
        ended=(*runs.ended, ended)[-limits.ENDED_SCHEDULES_MAX :],
    )


def _find_leaving_users(starter: Starter, command: LeaveJob) -> list[StarterUser]:
    """Return the users for whom the command speaks; a dismissal speaks for all."""
    if not command.holder:
        return list(starter.users)
    names = {one.name for one in starter.users} - {""}
    # A caller that names no user can only mean the machine's single one.
    own_names = {"", command.user} | (names if not command.user and len(names) == 1 else set())
    identity = identity_of(command.holder)
    return [
        one
        for one in starter.users
        if one.name in own_names and (not identity or one.identity in {"", identity})
    ]


def _has_started_there(runs: RunHistory, schedule: Schedule, command: LeaveJob) -> bool:
    """Return whether the caller may speak for a machine that was recorded without its users."""
    identity = identity_of(command.holder)
    holders = (schedule.holder, *(run.holder for run in (*runs.done, *runs.undone)))
    return not identity or any(
        machine_of(one) == command.machine and identity_of(one) in {"", identity} for one in holders
    )


def _find_unreplaced_machines(schedule: Schedule) -> list[Starter]:
    """Leave out each machine whose place a later one has taken, as a new pod does.

    Only a regular machine counts here, so that a passing one can't end the schedule of others. As
    in a job's list of machines, the place is that of the latest to stop without leaving.
    """
    firsts_ms = sorted(one.first_due_wall_ms for one in schedule.starters if one.is_regular)
    unreplaced = []
    for starter in sorted(schedule.starters, key=lambda one: -one.last_due_wall_ms):
        later_ms = [one for one in firsts_ms if one >= _awaited_after_ms(starter)]
        if starter.is_regular and later_ms and not starter.left_wall_ms:
            firsts_ms.remove(later_ms[0])
        else:
            unreplaced.append(starter)
    return unreplaced


def _awaited_after_ms(starter: Starter) -> int:
    # A user who has registered the schedule again is expected even after the machine's absence.
    return max([starter.awaited_after_wall_ms, *(x.awaited_after_wall_ms for x in starter.users)])


def _keeps_alive(starter: Starter, schedule: Schedule, absent_due_ms: int) -> bool:
    """Return whether a machine is still expected to start the schedule."""
    awaited_ms = _awaited_after_ms(starter)
    if starter.left_wall_ms or awaited_ms < absent_due_ms:
        return False
    has_skipped = schedule.has_started and awaited_ms < schedule.last_due_wall_ms
    return starter.is_regular or not has_skipped


def _record_end(state: WorkingState, schedule: Schedule, command: LeaveJob) -> None:
    # This is the event of a retired schedule, because released clients refuse new kinds.
    reason = f"{_END_REASON}: {command.reason}" if command.reason else _END_REASON
    fields = (*state.next_event_fields(command.lock, schedule.holder), schedule.expression)
    state.record(LabelForgotten(*fields, command.by, reason[: limits.REASON_CHARS_MAX]))
