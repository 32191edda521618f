"""Routes for policies: operators' rules for all locks with a given prefix."""

from typing import Annotated, Final

from msgspec.structs import asdict, replace

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    WRITE_PROBLEMS,
    ArgumentReader,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.parameters import CONSISTENCY_PARAMETER, name_parameter, prefix_parameter
from gorilla.api.presentation import policy_body
from gorilla.domain.access import Right
from gorilla.domain.commands import DropPolicy, Policy, PolicyV3, PolicyV7, make_set_policy_command
from gorilla.domain.outcomes import Done, NotFound
from gorilla.service.access.rights import intersect_prefixes
from gorilla.service.locks.names import find_new_prefix_error, stored_name, stored_prefix
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.values.prefixes import find_owner_error
from gorilla.wire.fields import WAIT_MS_MAX
from gorilla.wire.policies import PolicyBody, PolicyListBody, SetPolicyBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

_POLICIES_PATH: Final = "/api/v1/policies"

_POLICY_PREFIX_PARAMETER: Final = prefix_parameter(
    "prefix", "The prefix of the locks' names; empty (prefix=): all locks.", required=True
)


class PolicyRoutes(RouteGroup):
    tag = "policies"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._reads = deps.reads
        self._replica = deps.commands.replica

    @route(
        "GET",
        _POLICIES_PATH,
        "listPolicies",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            name_parameter(
                "resource",
                "Only the policy that applies to the lock of this name, if there is one.",
            ),
            CONSISTENCY_PARAMETER,
        ),
        problems=READ_PROBLEMS,
    )
    async def list_policies(
        self, call: ApiCall, resource: str | None, stale: bool
    ) -> PolicyListBody:
        """List policies.

        Lists the policies in the order of their prefixes. The longest prefix that matches a lock
        wins; policies are not merged.

        Returns:
            Policies.
        """
        _, age_ms = await self._reads.read_time(stale=stale)
        call.set_age_header(age_ms, stale=stale)
        table, seen = self._replica.table, call.caller.visible_prefixes
        policies = [one for one in table.policies if intersect_prefixes([one.prefix], seen)]
        if resource is not None:
            ruling = table.policy_of(stored_name(table, resource))
            policies = [one for one in policies if one is ruling]
        return PolicyListBody(policies=tuple(map(policy_body, policies)))

    async def _read_policy(self, call: ApiCall) -> Policy:
        table = self._replica.table
        prefix = stored_prefix(table, call.parse_query_parameter("prefix"))
        call.report_unknown_query_parameters()
        is_new = all(policy.prefix != prefix for policy in table.policies)
        if is_new and (error := find_new_prefix_error(prefix)) is not None:
            call.errors.add("prefix", error)
        await call.body()
        policy = Policy(
            prefix,
            ttl_ms_max=call.parse_body_field("maxTimeout", 0),
            lifetime_ms_max=call.parse_body_field("maxLifetime", 0),
            wait_ms_max=min(call.parse_body_field("maxWait", 0), WAIT_MS_MAX),
            holders_max=call.parse_body_field("maxHolders", 0),
            gap_ms=call.parse_body_field("minGap", 0),
            owners=call.parse_body_field("owners", ()),
        )
        reuse, delay_ms = (
            call.parse_body_field("reuse", None) is not False,
            call.parse_body_field("lockDelay", 0),
        )
        limit = call.parse_body_field("limit", 0)
        if policy.holders_max and limit > policy.holders_max:
            call.errors.add(
                "limit", f"must not be above maxHolders ({policy.holders_max}): raise both"
            )
        if limit:
            policy = PolicyV7(**asdict(policy), reuse=reuse, lock_delay_ms=delay_ms, limit=limit)
        elif delay_ms or not reuse:
            policy = PolicyV3(**asdict(policy), reuse=reuse, lock_delay_ms=delay_ms)
        for owner in policy.owners:
            if error := find_owner_error(owner):
                call.errors.add("owners", f"has {owner!r}: {error}")
        counts: bool | None = call.parse_body_field("failedRunsCount", None)
        if counts is not None and not policy.gap_ms:
            call.errors.add(
                "failedRunsCount", "requires minGap: set minGap too, or leave failedRunsCount out"
            )
        return replace(policy, gap_ms=-policy.gap_ms) if counts is False else policy

    @route(
        "PUT",
        _POLICIES_PATH,
        "setPolicy",
        RequiredPermission(Right.OPERATE),
        query=(_POLICY_PREFIX_PARAMETER,),
        body=SetPolicyBody,
        body_schema={"dependentRequired": {"failedRunsCount": ["minGap"]}},
        example={"maxTimeout": 3600, "maxWait": 60, "owners": ["deploy-*", "anna"]},
        problems=(Code.QUOTA_EXCEEDED, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def set_policy(
        self,
        call: ApiCall,
        policy: Annotated[Policy, ArgumentReader(_read_policy)],
        key: IdempotencyKey | None,
    ) -> PolicyBody:
        """Set a policy.

        Applies to all locks with this prefix from now on, and replaces an earlier policy with
        exactly this prefix. A held lock keeps its remaining time, but maxTimeout and maxLifetime
        limit its extensions, which can end a running job. A minGap delay in progress takes the new
        length; a lockDelay in progress keeps its old length. A lower limit takes no lock away. A
        policy without rules exempts its locks from the policies of shorter prefixes.

        Returns:
            The policy applies.
        """
        call.caller.require(Right.OPERATE, policy.prefix)
        command = make_set_policy_command(policy)
        call.expect_outcome(await self._commands.submit_if_supported(command, key), Done)
        return policy_body(policy)

    @route(
        "DELETE",
        _POLICIES_PATH,
        "dropPolicy",
        RequiredPermission(Right.OPERATE),
        query=(_POLICY_PREFIX_PARAMETER,),
        problems=(Code.NOT_FOUND, *WRITE_PROBLEMS),
    )
    async def drop_policy(self, call: ApiCall, prefix: str, key: IdempotencyKey | None) -> None:
        """Drop a policy.

        Removes the policy with exactly this prefix. Gaps between grants that are in progress then
        follow the policy of the next shorter prefix, and end if no minimum gap applies any more.

        Returns:
            The policy no longer applies.
        """
        prefix = stored_prefix(self._replica.table, prefix)
        call.caller.require(Right.OPERATE, prefix)
        outcome = call.unwrap_replayed(
            await self._commands.submit_if_supported(DropPolicy(prefix), key)
        )
        if isinstance(outcome, NotFound):
            raise ProblemError(Code.NOT_FOUND, f"No policy has exactly the prefix {prefix!r}.")
        call.expect_outcome(outcome, Done)
