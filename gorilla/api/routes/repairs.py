"""The calls on locks that others hold, with their routes."""

from typing import Final

from gorilla.api.http.answers import Answer, answer_json, no_content
from gorilla.api.problems import holder_changed, refused
from gorilla.api.replays import opened
from gorilla.api.requests import Call
from gorilla.api.route_parts import (
    AGE,
    BODY,
    CONSISTENCY,
    NOT_SERVED,
    WRITE,
    age_header,
    only_consistency,
    replayed_header,
)
from gorilla.api.router import NO_LOCK_TOKEN, Parameter, Route, Success
from gorilla.domain.outcomes import Done, Held, NotFound, ReleaseRequested, Revoked
from gorilla.service.locks.repairs import RepairService
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS
from gorilla.wire.fields import NAME_CHARS_MAX, Body, Query, name_of, owner_of, text_of
from gorilla.wire.lock_requests import (
    AskedHoldersBody,
    AskReleaseBody,
    CheckFencingBody,
    LiftGapBody,
    fencing_number_of,
    fencing_token_of,
)
from gorilla.wire.lock_views import FencingBody, ForcedBody, ReleasedHoldBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

_LOCK: Final = "/api/v1/locks/{resource}"

_TEXT: Final[dict[str, object]] = {
    "type": "string",
    "minLength": 1,
    "maxLength": NAME_CHARS_MAX,
    "pattern": NO_CONTROL_CHARACTERS,
}


class RepairCalls:
    """Handlers of repairs: forced ends, requests for a release, lifted gaps, token checks."""

    def __init__(self, repairs: RepairService) -> None:
        """Take the service behind the calls."""
        self._repairs = repairs

    async def force(self, call: Call) -> Answer:
        """``DELETE /api/v1/locks/{resource}``; the reason is in the query, or in a body."""
        lock, query = call.resource(), call.query()
        body = await call.optional_body()
        is_given = query.has("reason") or body.has("reason")
        reason = _query_or_body_text(call, query, body, "reason")
        by = _query_or_body_text(call, query, body, "by")
        token = _fencing_token(call, query, body)
        if not is_given:
            call.errors.add("reason", f"is required only to force a release. {NO_LOCK_TOKEN}")
        query.note_unknown()
        key = call.key(body)
        body.finish()
        by = call.caller.signed(by)
        asked = self._repairs.force(lock, reason=reason, by=by, fencing_token=token, key=key)
        outcome, replayed = opened(await asked)
        if isinstance(outcome, Held):
            raise holder_changed(outcome, token, replayed=replayed)
        if not isinstance(outcome, Revoked):
            raise refused(outcome, replayed=replayed)
        if not outcome.holders:
            raise _free(replayed=replayed)
        released = tuple(
            ReleasedHoldBody(owner=holder, fencing_token=token)
            for holder, token in zip(outcome.holders, outcome.fencing_tokens, strict=True)
        )
        return answer_json(
            ForcedBody(resource=lock, released=released),
            headers=replayed_header(replayed=replayed),
        )

    async def ask_release(self, call: Call) -> Answer:
        """``POST /api/v1/locks/{resource}/request-release``."""
        lock = call.resource()
        body = await call.body()
        by = body.required("owner", owner_of)
        reason = body.optional("reason", text_of, "")
        key = call.key(body)
        body.finish()
        assert by is not None
        by = call.caller.signed(by)
        asked = self._repairs.ask_release(lock, by=by, reason=reason, key=key)
        outcome, replayed = opened(await asked)
        if not isinstance(outcome, ReleaseRequested):
            raise refused(outcome, replayed=replayed)
        if not outcome.holders:
            raise _free(replayed=replayed)
        return answer_json(
            AskedHoldersBody(holders=outcome.holders), headers=replayed_header(replayed=replayed)
        )

    async def lift_gap(self, call: Call) -> Answer:
        """``POST /api/v1/locks/{resource}/lift-gap``."""
        lock = call.resource()
        body = await call.body()
        by = body.required("owner", owner_of)
        reason = body.required("reason", text_of)
        key = call.key(body)
        body.finish()
        assert by is not None
        assert reason is not None
        outcome, replayed = opened(
            await self._repairs.lift_gap(lock, by=call.caller.signed(by), reason=reason, key=key)
        )
        if isinstance(outcome, Done):
            return no_content(replayed_header(replayed=replayed))
        if isinstance(outcome, NotFound):
            detail = f"No policy delays the next grant of {lock!r} at the moment."
            raise ProblemError(Code.NOT_FOUND, detail, headers=replayed_header(replayed=replayed))
        raise refused(outcome, replayed=replayed)

    async def check(self, call: Call) -> Answer:
        """``POST /api/v1/fencing/{resource}``."""
        lock, stale = call.resource(), only_consistency(call)
        body = await call.body()
        token = body.required("fencingToken", fencing_token_of)
        body.finish()
        assert token is not None
        found = await self._repairs.check(lock, token, stale=stale)
        shown = FencingBody(
            resource=lock,
            fencing_token=token,
            current=found.is_current,
            held=found.is_held,
            largest=found.largest,
        )
        return answer_json(shown, headers=age_header(found.age_ms, stale=stale))


def _query_or_body_text(call: Call, query: Query, body: Body, name: str) -> str:
    """Read a text that may be in the query or in the body, but not in both."""
    if body.has(name) and query.has(name):
        call.errors.add(name, "is given in the query and in the body")
    in_query = query.optional(name, name_of, "")
    return body.optional(name, text_of, "") or in_query


def _fencing_token(call: Call, query: Query, body: Body) -> int | None:
    if body.has("fencingToken") and query.has("fencingToken"):
        call.errors.add("fencingToken", "is given in the query and in the body")
    in_query = query.optional("fencingToken", fencing_number_of, None)
    in_body = body.optional("fencingToken", fencing_token_of, 0)
    return in_query or in_body or None


def _free(*, replayed: bool) -> ProblemError:
    problem = refused(NotFound(), replayed=replayed)
    return ProblemError(problem.code, "Nobody holds the lock.", headers=problem.headers)


def repair_routes(calls: RepairCalls) -> tuple[Route, ...]:
    """Return the routes of repairs."""
    return (_force_route(calls), _gap_route(calls), *_request_routes(calls))


def _force_route(calls: RepairCalls) -> Route:
    return Route(
        method="DELETE",
        template=_LOCK,
        operation_id="forceRelease",
        handler=calls.force,
        tag="locks",
        summary="Force the release of a lock",
        description="Ends every hold of the lock, whoever has it. The holders' tokens are no "
        "longer valid, and the next in the queue gets the lock. With fencingToken, only that hold "
        "is ended. If it is already over, nothing is done, and holder_changed says who has the "
        "lock. The event records who did it and why. You can also send all parameters as members "
        "of a JSON body. To release your own lock, use releaseLock, whose path ends with the "
        "token.",
        takes_key=True,
        query=(
            Parameter(
                name="reason",
                description="The reason, for the record.",
                schema=_TEXT,
                required=True,
            ),
            Parameter(name="by", description="Who does it, for the record.", schema=_TEXT),
            Parameter(
                name="fencingToken",
                description="The hold to end; default: every hold at the time of the request.",
                schema={"type": "integer", "minimum": 1, "maximum": (1 << 53) - 1},
            ),
        ),
        success=Success(status=200, description="The holds that were ended.", body=ForcedBody),
        problems=(
            *BODY,
            Code.LOCK_NOT_FOUND,
            Code.HOLDER_CHANGED,
            Code.UPGRADE_UNFINISHED,
            *WRITE,
        ),
    )


def _gap_route(calls: RepairCalls) -> Route:
    return Route(
        method="POST",
        template=f"{_LOCK}/lift-gap",
        operation_id="liftGap",
        handler=calls.lift_gap,
        tag="locks",
        summary="Lift the gap of a lock",
        description="If the minGap of its policy delays the next grant of the lock (cooling_down), "
        "the lock can be granted again at once. The policy stays as it is: the next grant begins a "
        "new gap. The event and the history record who did it and why.",
        takes_key=True,
        body=LiftGapBody,
        example={"owner": "anna", "reason": "the run failed"},
        success=Success(status=204, description="The lock can be granted again."),
        problems=(*BODY, Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE),
    )


def _request_routes(calls: RepairCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="POST",
            template=f"{_LOCK}/request-release",
            operation_id="requestRelease",
            handler=calls.ask_release,
            tag="locks",
            summary="Ask the holders to release a lock",
            description="Leaves a request for the holders of the lock. They see releaseRequested "
            "when they next look at the lock or extend it, and an event reports it at once. No "
            "hold is ended.",
            takes_key=True,
            body=AskReleaseBody,
            example={"owner": "anna", "reason": "a deployment waits"},
            success=Success(
                status=200, description="The holders that were asked.", body=AskedHoldersBody
            ),
            problems=(*BODY, Code.LOCK_NOT_FOUND, *WRITE),
        ),
        Route(
            method="POST",
            template="/api/v1/fencing/{resource}",
            operation_id="checkFencingToken",
            handler=calls.check,
            tag="locks",
            summary="Check a fencing token",
            description="For protected systems that can ask but not remember. Says whether the "
            "fencing token belongs to a current holder, and which is the largest ever granted. "
            "Changes nothing.",
            only_reads=True,
            query=(CONSISTENCY,),
            body=CheckFencingBody,
            example={"fencingToken": 41},
            success=Success(
                status=200,
                description="What is known about the fencing token.",
                body=FencingBody,
                headers=AGE,
            ),
            problems=(*BODY, *NOT_SERVED),
        ),
    )
