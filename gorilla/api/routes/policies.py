"""The calls on policies, with their routes."""

from typing import Final

from msgspec.structs import replace

from gorilla.api.http.answers import Answer, answer_json, no_content
from gorilla.api.presentation import policy_body
from gorilla.api.problems import refused
from gorilla.api.replays import opened
from gorilla.api.requests import Call
from gorilla.api.route_parts import (
    AGE,
    BODY,
    CONSISTENCY,
    NOT_SERVED,
    WRITE,
    age_header,
    is_stale,
    replayed_header,
)
from gorilla.api.router import Parameter, Route, Success
from gorilla.domain.access import Right
from gorilla.domain.commands import NoReusePolicy, Policy
from gorilla.domain.outcomes import Done, NotFound
from gorilla.service.access.rights import within
from gorilla.service.locks.policies import PolicyService
from gorilla.wire.bodies import HOLDERS_MAX, NO_CONTROL_CHARACTERS
from gorilla.wire.fields import (
    NAME_CHARS_MAX,
    WAIT_MS_MAX,
    Body,
    Errors,
    bool_of,
    int_of,
    name_of,
    prefix_of,
    timeout_ms_of,
)
from gorilla.wire.policies import (
    PolicyBody,
    PolicyListBody,
    SetPolicyBody,
    owners_of,
)
from gorilla.wire.problems import ProblemCode as Code, ProblemError

_POLICIES: Final = "/api/v1/policies"

_holders_of = int_of(1, HOLDERS_MAX)

_TEXT: Final[dict[str, object]] = {
    "type": "string",
    "maxLength": NAME_CHARS_MAX,
    "pattern": NO_CONTROL_CHARACTERS,
}
_PREFIX: Final = Parameter(
    name="prefix",
    description="What the names of the locks begin with; empty (prefix=): all locks.",
    schema=_TEXT,
    required=True,
)


class PolicyCalls:
    """Handlers of ``/api/v1/policies``."""

    def __init__(self, policies: PolicyService) -> None:
        """Take the service behind the calls."""
        self._policies = policies

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/policies``."""
        query = call.query()
        lock = query.optional("resource", name_of, "")
        stale = is_stale(query)
        query.finish()
        found = await self._policies.list(lock=lock or None, stale=stale)
        policies = found.policies
        if (seen := call.caller.seen) is not None:
            policies = tuple(one for one in policies if within([one.prefix], seen))
        body = PolicyListBody(policies=tuple(map(policy_body, policies)))
        return answer_json(body, headers=age_header(found.age_ms, stale=stale))

    async def set(self, call: Call) -> Answer:
        """``PUT /api/v1/policies?prefix=``."""
        prefix = self._policies.prefix(_prefix(call))
        if (fault := self._policies.prefix_fault(prefix)) is not None:
            call.errors.add("prefix", fault)
        body = await call.body()
        policy = _policy(prefix, body, call.errors)
        key = call.key(body)
        body.finish()
        call.caller.require(Right.OPERATE, prefix)
        outcome, replayed = opened(await self._policies.set(policy, key=key))
        if isinstance(outcome, Done):
            return answer_json(policy_body(policy), headers=replayed_header(replayed=replayed))
        raise refused(outcome, replayed=replayed)

    async def drop(self, call: Call) -> Answer:
        """``DELETE /api/v1/policies?prefix=``; a body is not read."""
        prefix, key = self._policies.prefix(_prefix(call)), call.key()
        call.errors.raise_if_any()
        call.caller.require(Right.OPERATE, prefix)
        outcome, replayed = opened(await self._policies.drop(prefix, key=key))
        if isinstance(outcome, Done):
            return no_content(replayed_header(replayed=replayed))
        if isinstance(outcome, NotFound):
            detail = f"No policy has exactly the prefix {prefix!r}."
            raise ProblemError(Code.NOT_FOUND, detail, headers=replayed_header(replayed=replayed))
        raise refused(outcome, replayed=replayed)


def _prefix(call: Call) -> str:
    """Read the query, in which the prefix is required; faults are recorded."""
    query = call.query()
    prefix = query.required("prefix", prefix_of)
    query.note_unknown()
    return prefix or ""


def _policy(prefix: str, body: Body, errors: Errors) -> Policy:
    kind = NoReusePolicy if body.optional("reuse", bool_of, None) is False else Policy
    policy = kind(
        prefix,
        ttl_ms_max=body.optional("maxTimeout", timeout_ms_of, 0),
        lifetime_ms_max=body.optional("maxLifetime", timeout_ms_of, 0),
        wait_ms_max=min(body.optional("maxWait", timeout_ms_of, 0), WAIT_MS_MAX),
        holders_max=body.optional("maxHolders", _holders_of, 0),
        gap_ms=body.optional("minGap", timeout_ms_of, 0),
        owners=body.optional("owners", owners_of, ()),
    )
    counts = body.optional("failedRunsCount", bool_of, None)
    if counts is not None and not policy.gap_ms:
        errors.add(
            "failedRunsCount", "requires minGap: set minGap too, or leave failedRunsCount out"
        )
    return replace(policy, gap_ms=-policy.gap_ms) if counts is False else policy


def policy_routes(calls: PolicyCalls) -> tuple[Route, ...]:
    """Return the routes of policies."""
    return (
        Route(
            method="GET",
            template=_POLICIES,
            operation_id="listPolicies",
            handler=calls.list,
            tag="policies",
            summary="List policies",
            description="Lists the policies in the order of their prefixes. The longest prefix "
            "that matches a lock wins; policies are not merged.",
            query=(
                Parameter(
                    name="resource",
                    description="Only the policy that applies to the lock of this name, if there "
                    "is one.",
                    schema={**_TEXT, "minLength": 1},
                ),
                CONSISTENCY,
            ),
            success=Success(status=200, description="Policies.", body=PolicyListBody, headers=AGE),
            problems=NOT_SERVED,
        ),
        Route(
            method="PUT",
            template=_POLICIES,
            operation_id="setPolicy",
            handler=calls.set,
            tag="policies",
            summary="Set a policy",
            description="Applies to all locks with this prefix from now on, and replaces an "
            "earlier policy with exactly this prefix. Locks that are held stay as they were "
            "granted; a gap that has begun follows the new minGap. A policy without rules exempts "
            "its locks from the policies of shorter prefixes.",
            takes_key=True,
            query=(_PREFIX,),
            body=SetPolicyBody,
            body_rules={"dependentRequired": {"failedRunsCount": ["minGap"]}},
            example={"maxTimeout": 3600, "maxWait": 60, "owners": ["deploy-*", "anna"]},
            success=Success(status=200, description="The policy applies.", body=PolicyBody),
            problems=(*BODY, Code.QUOTA_EXCEEDED, Code.UPGRADE_UNFINISHED, *WRITE),
        ),
        Route(
            method="DELETE",
            template=_POLICIES,
            operation_id="dropPolicy",
            handler=calls.drop,
            tag="policies",
            summary="Drop a policy",
            description="Removes the policy with exactly this prefix, and ends the gaps that it "
            "caused.",
            takes_key=True,
            query=(_PREFIX,),
            success=Success(status=204, description="The policy no longer applies."),
            problems=(Code.NOT_FOUND, *WRITE),
        ),
    )
