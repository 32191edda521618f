"""Routes for groups: locks that were granted together."""

from typing import Annotated, Final

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    WRITE_PROBLEMS,
    ArgumentReader,
    OpenApiLinks,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.presentation import group_body
from gorilla.api.run_outcomes import (
    FAILURE_HEADER_PARAMETER,
    RELEASE_PARAMETERS,
    WorkReport,
    parse_outcome_leniently,
)
from gorilla.domain.access import Right
from gorilla.domain.outcomes import NotFound, ReleasedAll, RenewedAll
from gorilla.service.access.rights import UNRESTRICTED_CALLER, Caller
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.lock_requests import ExtendBody, GroupBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

_GROUP_PATH: Final = "/api/v1/groups/{group}"

_HOLDER_PERMISSION: Final = RequiredPermission(Right.LOCK, in_grace=True, rate_limited=False)

GROUP_LINKS: Final = OpenApiLinks(
    ("extendGroup", "releaseGroup"), {"group": "$response.body#/group"}
)


class GroupRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._locks = deps.locks

    @route(
        "PUT",
        _GROUP_PATH,
        "extendGroup",
        _HOLDER_PERMISSION,
        body=ExtendBody,
        example={"timeout": 60, "owner": "worker-1"},
        links=GROUP_LINKS,
        problems=(
            Code.LOCK_NOT_FOUND,
            Code.NOT_OWNER,
            Code.TIMEOUT_TOO_SHORT,
            Code.UPGRADE_UNFINISHED,
            *WRITE_PROBLEMS,
        ),
    )
    async def extend(
        self,
        call: ApiCall,
        group: str,
        timeout_ms: int,
        owner: str | None,
        keep_token: bool | None,
        leave_group: bool | None,
        key: IdempotencyKey | None,
    ) -> GroupBody:
        """Extend several locks at once.

        Extends all remaining locks of the group, or none: they are held for timeout from now on.
        Without keepToken, the group and the tokens are replaced, and the old ones are no longer
        valid.

        Returns:
            The locks are extended, and have new tokens unless keepToken is true.
        """
        if leave_group:
            call.errors.add("leaveGroup", "is for one lock: extend that lock by its own token")
            call.errors.raise_if_any()
        await self._authorise_group(call.caller, group)
        outcome = await self._locks.renew_all(
            group,
            ttl_ms=timeout_ms,
            holder=owner,
            keeps_secret=bool(keep_token),
            key=key,
            is_gone=call.request.is_disconnected,
        )
        renewed = call.expect_outcome(_require_group_found(call, outcome), RenewedAll)
        return group_body(renewed.leases, renewed.remaining_ms, may_be_over=call.replayed)

    @route(
        "DELETE",
        _GROUP_PATH,
        "releaseGroup",
        _HOLDER_PERMISSION,
        query=RELEASE_PARAMETERS,
        headers=(FAILURE_HEADER_PARAMETER,),
        strict_query=False,
        problems=(Code.LOCK_NOT_FOUND, *WRITE_PROBLEMS),
    )
    async def release(
        self,
        call: ApiCall,
        group: str,
        key: IdempotencyKey | None,
        work_outcome: Annotated[WorkReport, ArgumentReader(parse_outcome_leniently)],
    ) -> None:
        """Release several locks at once.

        Releases all remaining locks of the group. The query may report the outcome of the work.

        Returns:
            The locks are released.
        """
        await self._authorise_group(call.caller, group)
        if work_outcome is None:
            outcome = await self._locks.release_all(group, key=key)
        else:
            outcome = await self._locks.finish("", group, work_outcome, key=key)
        call.expect_outcome(_require_group_found(call, outcome), ReleasedAll)

    async def _authorise_group(self, caller: Caller, group: str) -> None:
        """Check that the caller has the ``lock`` right for every lock still in the group."""
        if caller is not UNRESTRICTED_CALLER:
            caller.require_each(Right.LOCK, await self._locks.group_locks(group))


def _require_group_found(call: ApiCall, outcome: object) -> object:
    if isinstance(call.unwrap_replayed(outcome), NotFound):
        detail = "The group does not belong to any lock that is still held."
        raise ProblemError(Code.LOCK_NOT_FOUND, detail)
    return outcome
