"""The route that makes a job known before its first start."""

import asyncio
from functools import partial

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    WRITE_PROBLEMS,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.job_provenance import PROVENANCE_HEADER_PARAMETERS, read_provenance
from gorilla.domain.access import Right
from gorilla.domain.commands import DueTime, RegisterJob, RegisterJobV6
from gorilla.domain.holders import make_holder
from gorilla.domain.outcomes import Done
from gorilla.domain.state.results import RunHistory
from gorilla.domain.versions import JOB_PROVENANCE_LEVEL
from gorilla.service.jobs.calendar import ScheduleError, get_calendar
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.locks.names import stored_name
from gorilla.service.pacing import FairLock
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.job_requests import RegisterJobBody
from gorilla.wire.problems import InvalidFieldsError, ProblemCode as Code
from gorilla.wire.schedules import split_zone_prefix
from gorilla.wire.times import LAST_WALL_MS


class JobRegistrationRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._locks = deps.locks
        self._jobs = deps.overviews.jobs
        self._schedule_lock = FairLock()

    @route(
        "PUT",
        "/api/v1/jobs/{resource}",
        "registerJob",
        RequiredPermission(Right.LOCK, PermissionScope.LOCK, stores_identity=True),
        headers=PROVENANCE_HEADER_PARAMETERS,
        body=RegisterJobBody,
        example={"owner": "cron", "schedule": "0 22 * * *", "timeZone": "Europe/Berlin"},
        problems=(
            Code.QUOTA_EXCEEDED,
            Code.UPGRADE_UNFINISHED,
            *WRITE_PROBLEMS,
        ),
    )
    async def register_job(
        self,
        call: ApiCall,
        resource: str,
        owner: str,
        schedule: str,
        key: IdempotencyKey | None,
        time_zone: str = "UTC",
        grace_ms: int = 0,
    ) -> None:
        """Register a job.

        Records a schedule before the job's first start, so that the job is missed if no run follows
        its next due time. No lock is taken. If the job has this schedule already, only the
        machine and the description are recorded; its other schedules stay.

        Returns:
            The job has this schedule.
        """
        caller, replica = call.caller, self._commands.replica
        caller.require(Right.LOCK, resource, owner)
        holder = make_holder(owner, caller.holder_identity)
        if name_error := self._locks.find_name_error_for(resource, holder):
            call.errors.add("resource", name_error)
        now_ms, _ = await self._jobs.read_time(stale=False)
        lock = stored_name(replica.table, resource)
        zone, expression = split_zone_prefix(schedule)
        start = ScheduledJobStart(expression, time_zone if zone is None else zone, grace_ms)
        try:
            # Evaluating a schedule takes milliseconds, so other requests get a turn in between.
            async with self._schedule_lock.hold(caller.holder_identity):
                await asyncio.sleep(0)  # noqa: TID251  no wait
                due = _find_next_due_time(start, replica.table.results.runs.items.get(lock), now_ms)
        except ScheduleError as error:
            call.errors.add(error.field if zone is None else "schedule", str(error))
            raise InvalidFieldsError(call.errors) from error
        call.errors.raise_if_any()
        command = RegisterJob(lock, holder, due)
        if replica.table.cluster_version >= JOB_PROVENANCE_LEVEL:
            command = RegisterJobV6(lock, holder, due, read_provenance(call))
        is_repeat = partial(self._locks.is_repeated_request, key)
        async with caller.reserve_job(lock, replica.table.results.runs.items, is_repeat):
            outcome = await self._commands.submit_if_supported(command, key)
        call.expect_outcome(outcome, Done)


def _find_next_due_time(start: ScheduledJobStart, runs: RunHistory | None, now_ms: int) -> DueTime:
    """Return the first due time after ``now_ms``, with the spelling that ``runs`` has, if any."""
    calendar = get_calendar([*start.stored_spellings(runs), start.expression][0], start.zone)
    due_ms = calendar.after(now_ms)
    if due_ms >= LAST_WALL_MS:
        raise ScheduleError("schedule", "has no further due time")
    previous_ms = calendar.at_or_before(now_ms)
    return DueTime(calendar.expression, start.zone, start.grace_ms, now_ms, due_ms, previous_ms)
