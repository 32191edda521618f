"""Routes to force or request a release, end a policy's grant delay, or check a fencing token."""

from typing import Annotated, Any, Final

from msgspec import UNSET

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    BODY_PROBLEMS,
    READ_NAMED_LOCK_PERMISSION,
    READ_PROBLEMS,
    WRITE_PROBLEMS,
    ArgumentReader,
    FieldRule,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.parameters import CONSISTENCY_PARAMETER, RequestParameter, text_parameter
from gorilla.api.problems import holder_changed_problem
from gorilla.domain.access import Right
from gorilla.domain.commands import AskRelease, ForceRelease, ForceReleaseOne, LiftGap
from gorilla.domain.outcomes import Done, ForceReleased, Held, NotFound, ReleaseRequested
from gorilla.service.locks.names import stored_name
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.fields import parse_free_text
from gorilla.wire.lock_requests import (
    AskedHoldersBody,
    AskReleaseBody,
    CheckFencingBody,
    LiftGapBody,
    parse_fencing_token,
    parse_fencing_token_text,
)
from gorilla.wire.lock_views import FencingBody, ForcedBody, ReleasedHoldBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError
from gorilla.wire.times import ms_to_seconds

_LOCK_PATH: Final = "/api/v1/locks/{resource}"

_BREAK_LOCK_PERMISSION: Final = RequiredPermission(Right.BREAK, PermissionScope.LOCK)

_NOT_HELD_MESSAGE: Final = "Nobody holds the lock."

_MISSING_TOKEN_HINT: Final = (
    "To release your own lock, end the path with the token from the acquire: DELETE "  # noqa: S105
    "/api/v1/locks/NAME/TOKEN. Without it, this call ends the hold of whoever has the lock now."
)
"""The hint for a caller who may have meant an ordinary release, but left out the token."""

_ForceParameters = tuple[str, str, int | None]
"""The reason, the caller's name, and the fencing token of the hold to release."""


async def _parse_force_parameters(call: ApiCall) -> _ForceParameters:
    """Parse the parameters of a forced release; each may be in the query or in a body."""
    query = call.query()
    body = await call.body()

    def from_query_or_body(name: str, rule: FieldRule) -> Any:  # noqa: ANN401  whatever the rule returns
        if body.has(name) and query.has(name):
            call.errors.add(name, "is given in the query and in the body")
        in_query = query.optional(name, call.route.query[name].rule, None)
        return body.optional(name, rule, None) or in_query

    has_reason = query.has("reason") or body.has("reason")
    reason, by = (
        from_query_or_body("reason", parse_free_text),
        from_query_or_body("by", parse_free_text),
    )
    fencing_token = from_query_or_body("fencingToken", parse_fencing_token)
    if not has_reason:
        call.errors.add("reason", f"is required only to force a release. {_MISSING_TOKEN_HINT}")
    return reason, by or "", fencing_token


class RepairRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._locks = deps.locks

    @route(
        "DELETE",
        _LOCK_PATH,
        "forceRelease",
        RequiredPermission(Right.BREAK, PermissionScope.LOCK, hint=_MISSING_TOKEN_HINT),
        query=(
            text_parameter("reason", "The reason, for the record.", required=True),
            text_parameter("by", "Who makes the request, for the record."),
            RequestParameter(
                "fencingToken",
                "The hold to release; default: every hold at the time of the request.",
                parse_fencing_token_text,
                {"type": "integer", "minimum": 1, "maximum": (1 << 53) - 1},
            ),
        ),
        body_required=False,
        problems=(
            *BODY_PROBLEMS,
            Code.LOCK_NOT_FOUND,
            Code.HOLDER_CHANGED,
            Code.UPGRADE_UNFINISHED,
            *WRITE_PROBLEMS,
        ),
        common_rank=7,
    )
    async def force_release(
        self,
        call: ApiCall,
        resource: str,
        parameters: Annotated[_ForceParameters, ArgumentReader(_parse_force_parameters)],
        key: IdempotencyKey | None,
    ) -> ForcedBody:
        """Force the release of a lock.

        Releases every hold of the lock, regardless of its owner. The holders' tokens are no longer
        valid, and the next waiter gets the lock, after the lockDelay of its policy if there is one.
        With fencingToken, only that hold is released. If it has already ended, nothing is done, and
        holder_changed names the current holder. The event records who forced the release and why.
        You can also send all parameters as members of a JSON body. To release your own lock, use
        releaseLock, whose path ends with the token.

        Returns:
            The holds that were released.
        """
        reason, by, token = parameters
        lock, by = self._resolve_stored_lock_name(resource), call.caller.format_actor(by)
        command = (
            ForceRelease(lock, reason, by)
            if token is None
            else ForceReleaseOne(lock, token, reason, by)
        )
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if isinstance(outcome, Held):
            raise holder_changed_problem(outcome, token)
        revoked = call.expect_outcome(outcome, ForceReleased)
        if not revoked.holders:
            raise ProblemError(Code.LOCK_NOT_FOUND, _NOT_HELD_MESSAGE)
        released = tuple(
            ReleasedHoldBody(owner=holder, fencing_token=number)
            for holder, number in zip(revoked.holders, revoked.fencing_tokens, strict=True)
        )
        table = self._commands.replica.table
        _, until_ms, _ = table.lock_delay(lock) or (lock, 0, "")
        delay = ms_to_seconds(until_ms - table.now_ms) if until_ms > table.now_ms else UNSET
        return ForcedBody(resource=resource, released=released, lock_delay=delay)

    @route(
        "POST",
        f"{_LOCK_PATH}/lift-gap",
        "liftGap",
        _BREAK_LOCK_PERMISSION,
        body=LiftGapBody,
        example={"owner": "anna", "reason": "the run failed"},
        problems=(Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def lift_policy_min_gap(
        self, call: ApiCall, resource: str, owner: str, reason: str, key: IdempotencyKey | None
    ) -> None:
        """End the delay (gap) before a lock's next grant.

        If the minGap or the lockDelay of its policy delays the next grant of the lock
        (cooling_down), the lock can be granted again at once. The policy stays as it is: the next
        grant begins a new gap. The event and the history record who did it and why.

        Returns:
            The lock can be granted again.
        """
        command = LiftGap(
            self._resolve_stored_lock_name(resource), call.caller.format_actor(owner), reason
        )
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if isinstance(outcome, NotFound):
            detail = f"No policy delays the next grant of {resource!r} at the moment."
            raise ProblemError(Code.NOT_FOUND, detail)
        call.expect_outcome(outcome, Done)

    @route(
        "POST",
        f"{_LOCK_PATH}/request-release",
        "requestRelease",
        _BREAK_LOCK_PERMISSION,
        body=AskReleaseBody,
        example={"owner": "anna", "reason": "a deployment waits"},
        problems=(Code.LOCK_NOT_FOUND, *WRITE_PROBLEMS),
    )
    async def request_release(
        self,
        call: ApiCall,
        resource: str,
        owner: str,
        reason: str = "",
        key: IdempotencyKey | None = None,
    ) -> AskedHoldersBody:
        """Ask the holders to release a lock.

        Leaves a request for the holders of the lock. They see releaseRequested when they next read
        or extend the lock, and an event reports it at once. No hold is released.

        Returns:
            The holders that were asked.
        """
        command = AskRelease(
            self._resolve_stored_lock_name(resource), call.caller.format_actor(owner), reason
        )
        outcome = await self._commands.submit_if_supported(command, key)
        holders = call.expect_outcome(outcome, ReleaseRequested).holders
        if not holders:
            raise ProblemError(Code.LOCK_NOT_FOUND, _NOT_HELD_MESSAGE)
        return AskedHoldersBody(holders=holders)

    @route(
        "POST",
        "/api/v1/fencing/{resource}",
        "checkFencingToken",
        READ_NAMED_LOCK_PERMISSION,
        only_reads=True,
        query=(CONSISTENCY_PARAMETER,),
        body=CheckFencingBody,
        example={"fencingToken": 41},
        problems=READ_PROBLEMS,
    )
    async def check_fencing_token(
        self, call: ApiCall, resource: str, stale: bool, fencing_token: int
    ) -> FencingBody:
        """Check a fencing token.

        For protected systems that can call Gorilla but can't store the largest token themselves.
        Reports whether the fencing token belongs to a current holder, and the largest ever granted.
        Changes nothing.

        Returns:
            What is known about the fencing token.
        """
        found = await self._locks.check_fencing_token(resource, fencing_token, stale=stale)
        call.set_age_header(found.age_ms, stale=stale)
        return FencingBody(
            resource=resource,
            fencing_token=fencing_token,
            current=found.is_current,
            held=found.is_held,
            largest=found.largest,
        )

    def _resolve_stored_lock_name(self, resource: str) -> str:
        return stored_name(self._commands.replica.table, resource)
