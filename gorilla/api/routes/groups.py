"""Calls on groups: locks that were granted together."""

from typing import Final

from msgspec import UNSET, UnsetType

from gorilla.api.http.answers import Answer, answer_json, no_content
from gorilla.api.presentation import lock_body
from gorilla.api.problems import refused
from gorilla.api.replays import opened
from gorilla.api.requests import Call
from gorilla.api.route_parts import (
    BODY,
    FAILED,
    WRITE,
    follows,
    is_failed,
    replayed_header,
)
from gorilla.api.router import Route, Success
from gorilla.domain import lease_clock
from gorilla.domain.access import Right
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import Lease, NotFound, ReleasedAll, RenewedAll
from gorilla.service.access.rights import ANYBODY, Caller
from gorilla.service.locks.repairs import RepairService
from gorilla.wire.fields import optional_owner_of, timeout_ms_of
from gorilla.wire.lock_requests import ExtendBody, GroupBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

_GROUP: Final = "/api/v1/groups/{group}"

GROUP_FOLLOWS: Final = follows({"group": "$response.body#/group"}, "extendGroup", "releaseGroup")


class GroupCalls:
    """Handlers of ``/api/v1/groups``."""

    def __init__(self, repairs: RepairService) -> None:
        """Take the service behind the calls."""
        self._repairs = repairs

    async def release(self, call: Call) -> Answer:
        """``DELETE /api/v1/groups/{group}``; a body is not read."""
        secret, key, failed = call.secret("group"), call.key(), is_failed(call)
        call.errors.raise_if_any()
        await self._require(call.caller, secret)
        outcome, replayed = opened(await self._repairs.release_all(secret, failed=failed, key=key))
        if isinstance(outcome, ReleasedAll):
            return no_content(replayed_header(replayed=replayed))
        raise _refused(outcome, replayed=replayed)

    async def extend(self, call: Call) -> Answer:
        """``PUT /api/v1/groups/{group}``."""
        secret = call.secret("group")
        body = await call.body()
        ttl_ms = body.required("timeout", timeout_ms_of)
        holder = body.optional("owner", optional_owner_of, None)
        key = call.key(body)
        body.finish()
        assert ttl_ms is not None
        await self._require(call.caller, secret)
        asked = self._repairs.renew_all(
            secret, ttl_ms=ttl_ms, holder=holder, key=key, is_gone=call.is_gone
        )
        outcome, replayed = opened(await asked)
        if isinstance(outcome, RenewedAll):
            return answer_group(outcome.leases, outcome.remaining_ms, replayed=replayed)
        raise _refused(outcome, replayed=replayed)

    async def _require(self, caller: Caller, secret: str) -> None:
        """Check that the caller may lock everything that is left of the group."""
        if caller is not ANYBODY:
            caller.require_each(Right.LOCK, await self._repairs.locks_of(secret))


def answer_group(
    leases: tuple[Lease, ...],
    remaining_ms: int,
    *,
    replayed: bool,
    repeated: bool | UnsetType = UNSET,
) -> Answer:
    """Return the answer for a group; ``remaining_ms`` is of the lock that ends first."""
    least_ms = 0 if replayed else 1
    locks = tuple(
        lock_body(lease, left_ms, lease.expires_wall_ms, least_ms=least_ms, repeated=repeated)
        for lease, left_ms in zip(leases, _left_ms(leases, remaining_ms), strict=True)
    )
    body = GroupBody(locks=locks, group=leases[0].group, repeated=repeated)
    return answer_json(body, headers=replayed_header(replayed=replayed))


def _left_ms(leases: tuple[Lease, ...], remaining_ms: int) -> list[int]:
    """Return the time left of each lease; a policy may let some last longer than others."""
    first_ms = min(lease.expires_at_ms for lease in leases)
    if not remaining_ms:
        return [0] * len(leases)
    return [
        remaining_ms
        if lease.expires_at_ms == NEVER_MS
        else remaining_ms + lease_clock.remaining_ms(first_ms, lease.expires_at_ms)
        for lease in leases
    ]


def _refused(outcome: object, *, replayed: bool) -> ProblemError:
    problem = refused(outcome, replayed=replayed)
    if isinstance(outcome, NotFound):
        detail = "The group does not belong to any lock that is still held."
        return ProblemError(problem.code, detail, headers=problem.headers)
    return problem


def group_routes(calls: GroupCalls) -> tuple[Route, ...]:
    """Return the routes of groups."""
    return (
        Route(
            method="PUT",
            template=_GROUP,
            operation_id="extendGroup",
            handler=calls.extend,
            tag="locks",
            summary="Extend several locks at once",
            description="Extends all locks that are left of the group, or none: they are held for "
            "timeout from now on. The group and the tokens are replaced; the old ones are no "
            "longer valid.",
            takes_key=True,
            body=ExtendBody,
            example={"timeout": 60, "owner": "worker-1"},
            success=Success(
                status=200,
                description="The locks are extended and have new tokens.",
                body=GroupBody,
                follows=GROUP_FOLLOWS,
            ),
            problems=(
                *BODY,
                Code.LOCK_NOT_FOUND,
                Code.NOT_OWNER,
                Code.TIMEOUT_TOO_SHORT,
                *WRITE,
            ),
        ),
        Route(
            method="DELETE",
            template=_GROUP,
            operation_id="releaseGroup",
            handler=calls.release,
            tag="locks",
            summary="Release several locks at once",
            description="Releases all locks that are left of the group.",
            takes_key=True,
            query=(FAILED,),
            success=Success(status=204, description="The locks are released."),
            problems=(Code.LOCK_NOT_FOUND, *WRITE),
        ),
    )
