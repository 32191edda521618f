"""The routes that pause and resume a job."""

from typing import Final

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    WRITE_PROBLEMS,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.presentation import pause_body
from gorilla.api.routes.results import AUDIT_PARAMETERS
from gorilla.domain.access import Right
from gorilla.domain.commands import PauseJob
from gorilla.domain.outcomes import Done, NotFound, Paused
from gorilla.service.locks.names import stored_name
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.job_pauses import PauseBody, PauseJobBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

_PAUSE_PATH: Final = "/api/v1/jobs/{resource}/pause"
_PERMISSION: Final = RequiredPermission(Right.BREAK, PermissionScope.LOCK)
_PROBLEMS: Final = (Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS)


class JobPauseRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._reads = deps.reads

    @route(
        "PUT",
        _PAUSE_PATH,
        "pauseJob",
        _PERMISSION,
        body=PauseJobBody,
        example={"for": 7200, "reason": "database migration"},
        problems=_PROBLEMS,
    )
    async def pause_job(
        self,
        call: ApiCall,
        resource: str,
        duration_ms: int,
        key: IdempotencyKey | None,
        by: str = "",
        reason: str = "",
    ) -> PauseBody:
        """Pause a job.

        Until the pause ends, requests for the lock with schedule or onceFor are refused with
        job_paused, also those that are waiting, and due times are not missed. A run in progress
        goes on. The pause replaces an earlier one.

        Returns:
            The job is paused.
        """
        outcome = await self._submit(call, resource, duration_ms, by, reason, key)
        return pause_body(call.expect_outcome(outcome, Paused))

    @route(
        "DELETE", _PAUSE_PATH, "resumeJob", _PERMISSION, query=AUDIT_PARAMETERS, problems=_PROBLEMS
    )
    async def resume_job(
        self, call: ApiCall, resource: str, by: str, reason: str, key: IdempotencyKey | None
    ) -> None:
        """Resume a job.

        Ends the job's pause, if it has one. Skipped due times are not caught up.

        Returns:
            The job is not paused.
        """
        call.expect_outcome(await self._submit(call, resource, 0, by, reason, key), Done)

    async def _submit(
        self,
        call: ApiCall,
        resource: str,
        duration_ms: int,
        by: str,
        reason: str,
        key: IdempotencyKey | None,
    ) -> object:
        await self._reads.wait_for_linearizable_read()  # this node may not know the version yet
        lock = stored_name(self._commands.replica.table, resource)
        command = PauseJob(lock, duration_ms, call.caller.format_actor(by), reason)
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if isinstance(outcome, NotFound):
            raise ProblemError(Code.NOT_FOUND, f"{resource!r} has no schedule and no label.")
        return outcome
