"""Routes for jobs: locks that were requested with a schedule or a label."""

import re
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_NAMED_LOCK_PERMISSION,
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    WRITE_PROBLEMS,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.job_bodies import job_body, job_change_body, job_counts_body
from gorilla.api.parameters import (
    CONSISTENCY_PARAMETER,
    PREFIX_PARAMETER,
    RequestParameter,
    choice_parameter,
    page_size_parameter,
    text_parameter,
)
from gorilla.api.routes.results import AUDIT_PARAMETERS
from gorilla.domain.access import Right
from gorilla.domain.commands import ForgetRuns, RetireJob
from gorilla.domain.outcomes import Done, NotFound
from gorilla.domain.versions import JOBS_LEVEL
from gorilla.service.jobs.calendar import ScheduleError, canonical_expression
from gorilla.service.jobs.monitor import JobSortKey
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.jobs.states import JobState, JobStatus
from gorilla.service.locks.names import stored_name
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.fields import NAME_CHARS_MAX, FieldRuleError, bounded_int, validate_name_text
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.jobs import JobBody, JobListBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError
from gorilla.wire.schedules import split_zone_prefix
from gorilla.wire.times import LAST_WALL_MS, format_timestamp

_JOBS_PATH: Final = "/api/v1/jobs"
_JOB_PATH: Final = f"{_JOBS_PATH}/{{resource}}"
_PROBLEM_STATE_FILTER: Final = "problem"
_CURSOR_PATTERN: Final = r"^([0-9]{1,2}):([^\u0000-\u001f\u007f-\u009f]{1,255})$"


def _parse_job_cursor(cursor: str) -> JobSortKey:
    found = re.fullmatch(_CURSOR_PATTERN, cursor)
    if found is None:
        raise FieldRuleError("must be the cursor of the previous page")
    return int(found[1]), found[2]


def _parse_schedule_parameter(text: str) -> str:
    # An empty expression would retire the whole job.
    return (
        canonical_expression(split_zone_prefix(validate_name_text(text))[1])[:NAME_CHARS_MAX]
        or text
    )


_CURSOR_PARAMETER: Final = RequestParameter(
    "cursor",
    "The cursor of the previous page, unchanged. A job whose state changes between two pages may "
    "be in both, or in neither.",
    _parse_job_cursor,
    {"type": "string", "pattern": _CURSOR_PATTERN},
    default=(0, ""),
)
_SINCE_PARAMETER: Final = RequestParameter(
    "since",
    "The field untilMs of the previous response. Without it, or if it is in the future, all "
    "present problems are new.",
    bounded_int(0, LAST_WALL_MS),
    {"type": "integer", "minimum": 0, "maximum": LAST_WALL_MS},
)
_SCHEDULE_PARAMETER: Final = replace(
    text_parameter("schedule", "Retire only this schedule, and keep the runs."),
    rule=_parse_schedule_parameter,
)


class JobRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._jobs = deps.overviews.jobs
        self._replica = deps.commands.replica

    @route(
        "GET",
        _JOBS_PATH,
        "listJobs",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            choice_parameter(
                "state",
                "Only jobs in this state; problem: those that need attention.",
                (*map(str, JobState), _PROBLEM_STATE_FILTER),
            ),
            page_size_parameter("jobs"),
            _CURSOR_PARAMETER,
            CONSISTENCY_PARAMETER,
        ),
        problems=READ_PROBLEMS,
    )
    async def list_jobs(
        self,
        call: ApiCall,
        prefix: str,
        state: str | None,
        limit: int,
        cursor: JobSortKey,
        stale: bool,
    ) -> JobListBody:
        """List jobs, the worst first.

        Locks that were requested with schedule or onceFor, each with its state, its latest runs and
        its next due time.

        Returns:
            A page of jobs, and the counts of all jobs.
        """

        def is_wanted(status: JobStatus) -> bool:
            return (
                status.is_problem
                if state == _PROBLEM_STATE_FILTER
                else state in {None, status.state}
            )

        now_ms, age_ms = await self._jobs.read_time(stale=stale)
        call.set_age_header(age_ms, stale=stale)
        visible_prefixes = call.caller.visible_prefixes
        page = await self._jobs.page(
            now_ms,
            prefix=prefix,
            limit=limit,
            visible_prefixes=visible_prefixes,
            is_wanted=is_wanted,
            after=cursor,
            identity=call.caller.holder_identity,
        )
        last = page.jobs[-1].status if page.has_more else None
        return JobListBody(
            jobs=await self._jobs.build_response_bodies(page, job_body),
            counts=job_counts_body(page.counts),
            as_of=format_timestamp(now_ms),
            as_of_ms=now_ms,
            cursor=None if last is None else f"{last.rank}:{last.runs.lock}",
        )

    @route(
        "GET",
        "/api/v1/job-changes",
        "listJobChanges",
        READ_SOME_LOCKS_PERMISSION,
        query=(_SINCE_PARAMETER, PREFIX_PARAMETER, page_size_parameter("changes")),
        problems=READ_PROBLEMS,
    )
    async def list_job_changes(
        self, call: ApiCall, since: int | None, prefix: str, limit: int
    ) -> JobChangesBody:
        """List what has changed in the jobs.

        A job is listed once for each new problem or warning, and once when it recovers. Failed and
        missed are one problem. Pass untilMs as since in the next request, to any node.
        Each request writes one empty entry to the cluster's log.

        Returns:
            The changes, worst first, and their counts.
        """
        found = await self._jobs.list_changes(
            since,
            prefix=prefix,
            limit=limit,
            visible_prefixes=call.caller.visible_prefixes,
            identity=call.caller.holder_identity,
        )
        page = found.page
        by_lock = dict(zip((x.status.runs.lock for x in page.jobs), found.changes, strict=True))
        return JobChangesBody(
            changes=await self._jobs.build_response_bodies(
                page, lambda view: job_change_body(view, by_lock[view.status.runs.lock])
            ),
            counts={kind.value: count for kind, count in found.counts.items()},
            problems=page.counts.problems,
            warnings=found.warnings,
            until=format_timestamp(page.now_wall_ms),
            until_ms=page.now_wall_ms,
        )

    @route(
        "GET",
        _JOB_PATH,
        "showJob",
        READ_NAMED_LOCK_PERMISSION,
        query=(CONSISTENCY_PARAMETER,),
        problems=(Code.NOT_FOUND, *READ_PROBLEMS),
    )
    async def show_job(self, call: ApiCall, resource: str, stale: bool) -> JobBody:
        """Get a job.

        Shows whether the job is on time, how its latest runs ended, and when it is due next.

        Returns:
            The job.
        """
        now_ms, age_ms = await self._jobs.read_time(stale=stale)
        call.set_age_header(age_ms, stale=stale)
        lock = stored_name(self._replica.table, resource)
        view = await self._jobs.show(lock, now_ms, call.caller.holder_identity)
        if view is None:
            raise ProblemError(Code.NOT_FOUND, f"{resource!r} has no schedule and no label.")
        return job_body(view, with_replaced=True)

    @route(
        "DELETE",
        _JOB_PATH,
        "retireJob",
        RequiredPermission(Right.BREAK, PermissionScope.LOCK),
        query=(_SCHEDULE_PARAMETER, *AUDIT_PARAMETERS),
        problems=(Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def retire_job(
        self,
        call: ApiCall,
        resource: str,
        schedule: str,
        by: str,
        reason: str,
        key: IdempotencyKey | None,
    ) -> None:
        """Retire a job.

        Deletes the job's schedules, runs and labels, so it is no longer reported as missed. Its
        checkpoint stays. The next start registers the job again, and runs even if a run for that
        due time has already succeeded. An event records who retired the job and why.

        Returns:
            The job is retired.
        """
        if self._replica.table.cluster_version < JOBS_LEVEL:
            await self._jobs.read_time(stale=False)  # this node may lag behind
        has_jobs = self._replica.table.cluster_version >= JOBS_LEVEL
        kind = RetireJob if schedule or has_jobs else ForgetRuns
        lock = stored_name(self._replica.table, resource)
        if schedule:
            runs = self._replica.table.results.runs.items.get(lock)
            with suppress(ScheduleError):  # then the job has no such schedule
                spellings = ScheduledJobStart(schedule).stored_spellings(runs)
                schedule = schedule if schedule in spellings else next(iter(spellings), schedule)
        command = kind(lock, schedule, call.caller.format_actor(by), reason)
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if isinstance(outcome, NotFound):
            what = f"schedule {schedule!r}" if schedule else "schedule and no run that has ended"
            raise ProblemError(Code.NOT_FOUND, f"{resource!r} has no {what}.")
        call.expect_outcome(outcome, Done)
