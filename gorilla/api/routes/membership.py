"""Routes that change the cluster: its members, its leader, and its version."""

from typing import Annotated, Final

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    OPERATE_PERMISSION,
    WRITE_PROBLEMS,
    ArgumentReader,
    RouteGroup,
    route,
)
from gorilla.api.parameters import RequestParameter, flag_parameter
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.membership import MembershipService
from gorilla.service.ports import (
    AddMember,
    Change,
    DrainMember,
    FinaliseUpgrade,
    MoveMember,
    RemoveMember,
    TransferLeadership,
)
from gorilla.values.addresses import parse_configured_address
from gorilla.wire.fields import FieldRuleError, parse_json_string
from gorilla.wire.membership import (
    CHANGE_S_DEFAULT,
    CHANGE_S_MAX,
    CHANGE_S_MIN,
    AddMemberBody,
    ChangeReportBody,
    MoveMemberBody,
    RosterMemberBody,
    TransferBody,
    seconds_rule,
)
from gorilla.wire.problems import ProblemCode as Code

_MEMBERS_PATH: Final = "/api/v1/cluster/members"
_MEMBER_PATH: Final = f"{_MEMBERS_PATH}/{{id}}"
_DRAIN_PATH: Final = f"{_MEMBER_PATH}/drain"

_MEMBERSHIP_CHANGE_PROBLEMS: Final = (Code.CHANGE_REFUSED, Code.MEMBER_NOT_FOUND, *WRITE_PROBLEMS)

_CHANGE_PARAMETERS: Final = (
    flag_parameter(
        "dry_run", "true: change nothing; report what would be done, or why it would be refused."
    ),
    flag_parameter(
        "force",
        "true: skip the checks that members are up and have caught up. This can leave the cluster "
        "without a quorum. No other check is skipped.",
    ),
    RequestParameter(
        "timeout",
        "How long to wait for the change (seconds). A new member needs the time to catch up.",
        seconds_rule(CHANGE_S_MIN, CHANGE_S_MAX),
        {
            "type": "number",
            "minimum": CHANGE_S_MIN,
            "maximum": CHANGE_S_MAX,
            "default": CHANGE_S_DEFAULT,
        },
        CHANGE_S_DEFAULT,
    ),
)


def parse_member_address(raw: bytes) -> str:
    """Parse a member's advertised ``host:port``, by the same rules as the configuration."""
    try:
        address = parse_configured_address(parse_json_string(raw))
    except ValueError as error:
        raise FieldRuleError(str(error)) from error
    if address.is_wildcard:
        raise FieldRuleError(
            "stands for every address of a machine: give the one that others can reach"
        )
    return str(address)


_ADDRESS_RULES: Final = {"peer": parse_member_address, "http": parse_member_address}


async def _parse_change_options(call: ApiCall) -> tuple[bool, bool, float]:
    options = (
        call.parse_query_parameter("dry_run"),
        call.parse_query_parameter("force"),
        call.parse_query_parameter("timeout"),
    )
    call.report_unknown_query_parameters()
    return options


_ChangeOptions = Annotated[tuple[bool, bool, float], ArgumentReader(_parse_change_options)]


async def _parse_new_addresses(call: ApiCall) -> tuple[str | None, str | None]:
    if (await call.body()).is_empty:
        call.errors.add("peer", "is required, unless http is given")
    return call.parse_body_field("peer", None), call.parse_body_field("http", None)


class MembershipRoutes(RouteGroup):
    tag = "cluster"

    def __init__(self, membership: MembershipService) -> None:
        self._membership = membership

    @route(
        "POST",
        _MEMBERS_PATH,
        "addMember",
        OPERATE_PERMISSION,
        query=_CHANGE_PARAMETERS,
        body=AddMemberBody,
        rules=_ADDRESS_RULES,
        example={"name": "n4", "peer": "10.0.0.7:4100", "http": "10.0.0.7:4000"},
        problems=_MEMBERSHIP_CHANGE_PROBLEMS,
    )
    async def add_member(
        self,
        _call: ApiCall,
        options: _ChangeOptions,
        name: str,
        peer: str,
        http: str,
        replaces: str | None,
    ) -> ChangeReportBody:
        """Add a member, or replace one.

        Adds a node that is running and waits to be added. It gets the data first, and a vote once
        it has caught up. With replaces, that member is removed before the new one votes.

        Returns:
            What was done, and the cluster afterwards.
        """
        change = AddMember(name=name, peer=peer, http=http, replaces=replaces)
        return await self._apply_change(change, options)

    @route(
        "DELETE",
        _MEMBER_PATH,
        "removeMember",
        OPERATE_PERMISSION,
        query=_CHANGE_PARAMETERS,
        problems=_MEMBERSHIP_CHANGE_PROBLEMS,
    )
    async def remove_member(
        self, _call: ApiCall, id_: str, options: _ChangeOptions
    ) -> ChangeReportBody:
        """Remove a member.

        The member loses its vote and its node stops. Its id can never be used by a member again. A
        leader hands over leadership first.

        Returns:
            What was done, and the cluster afterwards.
        """
        return await self._apply_change(RemoveMember(member=id_), options)

    @route(
        "PUT",
        _MEMBER_PATH,
        "moveMember",
        OPERATE_PERMISSION,
        query=_CHANGE_PARAMETERS,
        body=MoveMemberBody,
        body_schema={"minProperties": 1},
        rules=_ADDRESS_RULES,
        example={"peer": "10.0.0.8:4100"},
        problems=_MEMBERSHIP_CHANGE_PROBLEMS,
    )
    async def change_member_addresses(
        self,
        _call: ApiCall,
        id_: str,
        options: _ChangeOptions,
        addresses: Annotated[tuple[str | None, str | None], ArgumentReader(_parse_new_addresses)],
    ) -> ChangeReportBody:
        """Change a member's addresses.

        Announces the new addresses to every member. The set of voters does not change.

        Returns:
            What was done, and the cluster afterwards.
        """
        peer, http = addresses
        return await self._apply_change(MoveMember(member=id_, peer=peer, http=http), options)

    @route(
        "POST",
        "/api/v1/cluster/leader",
        "transferLeadership",
        OPERATE_PERMISSION,
        query=_CHANGE_PARAMETERS,
        body=TransferBody,
        body_required=False,
        example={"to": "n2"},
        problems=_MEMBERSHIP_CHANGE_PROBLEMS,
    )
    async def transfer_leadership(
        self, _call: ApiCall, options: _ChangeOptions, to: str | None
    ) -> ChangeReportBody:
        """Transfer leadership.

        Makes another member the leader. No acknowledged request is lost; writes are delayed for a
        moment.

        Returns:
            What was done, and the cluster afterwards.
        """
        return await self._apply_change(TransferLeadership(to=to), options)

    @route(
        "POST",
        _DRAIN_PATH,
        "drainMember",
        OPERATE_PERMISSION,
        query=_CHANGE_PARAMETERS,
        problems=_MEMBERSHIP_CHANGE_PROBLEMS,
    )
    async def drain_member(
        self, _call: ApiCall, id_: str, options: _ChangeOptions
    ) -> ChangeReportBody:
        """Drain a member.

        The member's /_ready reports that it is not ready, so load balancers send it no requests,
        and the member does not lead. It still votes, and still serves the requests that reach it.

        Returns:
            What was done, and the cluster afterwards.
        """
        return await self._apply_change(DrainMember(member=id_, draining=True), options)

    @route(
        "DELETE",
        _DRAIN_PATH,
        "undrainMember",
        OPERATE_PERMISSION,
        query=_CHANGE_PARAMETERS,
        problems=_MEMBERSHIP_CHANGE_PROBLEMS,
    )
    async def undrain_member(
        self, _call: ApiCall, id_: str, options: _ChangeOptions
    ) -> ChangeReportBody:
        """Stop draining a member.

        The member's /_ready reports its real state again.

        Returns:
            What was done, and the cluster afterwards.
        """
        return await self._apply_change(DrainMember(member=id_, draining=False), options)

    @route(
        "POST",
        "/api/v1/cluster/finalise",
        "finaliseUpgrade",
        OPERATE_PERMISSION,
        query=tuple(one for one in _CHANGE_PARAMETERS if one.name != "force"),
        problems=(Code.CHANGE_REFUSED, *WRITE_PROBLEMS),
    )
    async def finalise_upgrade(
        self,
        _call: ApiCall,
        dry_run: bool,
        timeout: float,  # noqa: ASYNC109  a parameter of the query
    ) -> ChangeReportBody:
        """Finalise an upgrade.

        Raises the cluster version to the feature level of this node. Afterwards, no member can go
        back to an older release. Every member must be up and support that level. If the cluster
        has that version already, the report has no steps. Takes no body.

        Returns:
            What was done, and the cluster afterwards.
        """
        return await self._apply_change(
            FinaliseUpgrade(level=FEATURE_LEVEL), (dry_run, False, timeout)
        )

    async def _apply_change(self, change: Change, options: _ChangeOptions) -> ChangeReportBody:
        dry_run, force, timeout_s = options
        report = await self._membership.change(
            change, timeout_s=timeout_s, force=force, dry_run=dry_run
        )
        return ChangeReportBody(
            done=report.done,
            steps=report.steps,
            members=tuple(
                RosterMemberBody(id=one.id, name=one.name, http=one.http, peer=one.peer)
                for one in sorted(report.members, key=lambda member: member.name)
            ),
            quorum=report.quorum,
            tolerates=report.tolerates,
        )
