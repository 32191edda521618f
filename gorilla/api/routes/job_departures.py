"""The routes with which a machine leaves a job, or an operator dismisses it."""

import asyncio
from typing import Final

from msgspec.structs import replace

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    WRITE_PROBLEMS,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.job_provenance import CALLER_HEADER_PARAMETERS, read_provenance
from gorilla.api.parameters import text_parameter
from gorilla.api.routes.results import AUDIT_PARAMETERS
from gorilla.domain.access import Right
from gorilla.domain.commands import LeaveJob
from gorilla.domain.holders import make_holder
from gorilla.domain.limits import STARTER_ABSENCE_MS_MAX
from gorilla.domain.outcomes import Departed, NotFound
from gorilla.domain.state.results import RunHistory, Schedule
from gorilla.service.audit.departures import format_departure, format_leaver
from gorilla.service.jobs.calendar import ScheduleError, get_calendar
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.locks.names import stored_name
from gorilla.service.pacing import FairLock
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.job_provenance import MACHINE_HEADER, repair_machine_name
from gorilla.wire.job_requests import DepartureBody, LeaveJobBody
from gorilla.wire.problems import InvalidFieldsError, ProblemCode as Code, ProblemError
from gorilla.wire.schedules import split_zone_prefix

_PROBLEMS: Final = (Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS)


class JobDepartureRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._jobs = deps.overviews.jobs
        self._schedule_lock = FairLock()

    @route(
        "POST",
        "/api/v1/jobs/{resource}/leave",
        "leaveJob",
        RequiredPermission(Right.LOCK, PermissionScope.LOCK, stores_identity=True),
        headers=CALLER_HEADER_PARAMETERS,
        body=LeaveJobBody,
        example={"owner": "cron", "machine": "web-1", "schedule": "0 22 * * *"},
        is_audited=True,
        problems=_PROBLEMS,
    )
    async def leave_job(
        self,
        call: ApiCall,
        resource: str,
        owner: str,
        machine: str,
        key: IdempotencyKey | None,
        schedule: str = "",
    ) -> DepartureBody:
        """Leave a job.

        Says that the caller's machine no longer starts the job, so the machine is no lost standby.
        This affects only schedules that the same identity and user have started or registered
        there. A schedule ends when its last machine has left; runs, labels and pauses stay. A
        later start or registration undoes this.

        Returns:
            The schedules that were left, and those that have ended.
        """
        call.caller.require(Right.LOCK, resource, owner)
        provenance = read_provenance(call)
        if not provenance.machine or provenance.machine != repair_machine_name(machine):
            call.errors.add(
                "machine",
                f"must be the machine in the header {MACHINE_HEADER}; to remove another machine, "
                "dismiss it",
            )
            raise InvalidFieldsError(call.errors)
        holder = make_holder(owner, call.caller.holder_identity)
        command = LeaveJob(
            resource, provenance.machine, (), holder, provenance.user, by=provenance.machine
        )
        return await self._submit(call, command, schedule, key)

    @route(
        "DELETE",
        "/api/v1/jobs/{resource}/machines/{machine}",
        "dismissMachine",
        RequiredPermission(Right.BREAK, PermissionScope.LOCK),
        query=(text_parameter("schedule", "Only from this schedule."), *AUDIT_PARAMETERS),
        problems=_PROBLEMS,
    )
    async def dismiss_machine(
        self,
        call: ApiCall,
        resource: str,
        machine: str,
        schedule: str,
        by: str,
        reason: str,
        key: IdempotencyKey | None,
    ) -> DepartureBody:
        """Dismiss a machine from a job.

        Has the same effect as if all users of the machine had left the job. It is meant for a
        machine that is gone, and does not keep the machine from starting the job again.

        Returns:
            The schedules that the machine has left, and those that have ended.
        """
        command = LeaveJob(resource, machine, (), by=call.caller.format_actor(by), reason=reason)
        return await self._submit(call, command, schedule, key)

    async def _submit(
        self, call: ApiCall, command: LeaveJob, expression: str, key: IdempotencyKey | None
    ) -> DepartureBody:
        """Complete ``command`` with the stored lock and schedules, and submit it."""
        now_ms, _ = await self._jobs.read_time(stale=False)
        table, resource = self._commands.replica.table, command.lock
        lock = stored_name(table, resource)
        runs = table.results.runs.items.get(lock) or RunHistory(lock, 0)
        schedules = []
        # Evaluating a schedule takes milliseconds, so other requests get a turn in between.
        async with self._schedule_lock.hold(call.caller.holder_identity):
            for one in _select_schedules(call, runs, expression):
                await asyncio.sleep(0)  # noqa: TID251  no wait
                schedules.append((one.expression, _find_absent_due_time(one, now_ms)))
        command = replace(command, lock=lock, schedules=tuple(schedules))
        # If the outcome stays unknown, the record must still say which machine was meant.
        call.audit_note = format_leaver(command)
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if command.holder and not (isinstance(outcome, Departed) and outcome.left):
            call.audit_note = ""  # a script may leave at each of its runs, and would fill the trail
        elif isinstance(outcome, Departed):
            call.audit_note = format_departure(command, outcome, is_repeat=call.replayed)
        if isinstance(outcome, NotFound):
            raise ProblemError(Code.NOT_FOUND, f"{resource!r} has no schedule and no label.")
        departed = call.expect_outcome(outcome, Departed)
        return DepartureBody(left=departed.left, ended=departed.ended)


def _select_schedules(call: ApiCall, runs: RunHistory, expression: str) -> list[Schedule]:
    """Return the job's schedules with the calendar of ``expression``, or all if it is empty."""
    if not expression:
        return list(runs.schedules)
    try:
        spellings = ScheduledJobStart(split_zone_prefix(expression)[1]).stored_spellings(runs)
    except ScheduleError as error:
        call.errors.add("schedule", str(error))
        raise InvalidFieldsError(call.errors) from error
    return [one for one in runs.schedules if one.expression in spellings]


def _find_absent_due_time(schedule: Schedule, now_ms: int) -> int:
    """Return the latest due time that is so old that a machine absent since then is gone."""
    try:
        calendar = get_calendar(schedule.expression, schedule.zone)
    except ScheduleError:
        return 0  # this node lacks the time zone, so no machine counts as gone
    return calendar.at_or_before(now_ms - STARTER_ABSENCE_MS_MAX)
