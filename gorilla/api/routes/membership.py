"""The calls that change the cluster, with their routes."""

from typing import Final

import msgspec

from gorilla.api.http.answers import Answer, answer_json
from gorilla.api.requests import Call
from gorilla.api.router import Parameter, Route, Success
from gorilla.config.addresses import check_written
from gorilla.service.membership import MembershipService
from gorilla.service.ports import (
    AddMember,
    Change,
    ChangeReport,
    DrainMember,
    MoveMember,
    RemoveMember,
    TransferLeadership,
)
from gorilla.wire.fields import FieldRuleError, string_of
from gorilla.wire.membership import (
    CHANGE_S_DEFAULT,
    CHANGE_S_MAX,
    CHANGE_S_MIN,
    AddMemberBody,
    ChangeReportBody,
    MoveMemberBody,
    RosterMemberBody,
    TransferBody,
    flag_of,
    member_key_of,
    member_name_of,
    seconds_of,
)
from gorilla.wire.problems import ProblemCode as Code

_MEMBERS: Final = "/api/v1/cluster/members"
_MEMBER: Final = f"{_MEMBERS}/{{id}}"
_DRAIN: Final = f"{_MEMBER}/drain"
_LEADER: Final = "/api/v1/cluster/leader"

_timeout_of = seconds_of(CHANGE_S_MIN, CHANGE_S_MAX)

_BODY: Final = (Code.INVALID_JSON, Code.BODY_TOO_LARGE, Code.UNSUPPORTED_MEDIA_TYPE)
_PROBLEMS: Final = (
    Code.CHANGE_REFUSED,
    Code.MEMBER_NOT_FOUND,
    Code.NO_QUORUM,
    Code.STARTING,
    Code.DRAINING,
    Code.OVERLOADED,
    Code.OUTCOME_UNKNOWN,
)
_FLAG: Final[dict[str, object]] = {"type": "boolean", "default": False}
_QUERY: Final = (
    Parameter(
        name="dry_run",
        description="true: change nothing; report what would be done, or why it would be refused.",
        schema=_FLAG,
    ),
    Parameter(
        name="force",
        description="true: skip the checks that members are up and have caught up. This can leave "
        "the cluster without a quorum. No other check is skipped.",
        schema=_FLAG,
    ),
    Parameter(
        name="timeout",
        description="How long to wait for the change (seconds). A new member needs the time to "
        "catch up.",
        schema={
            "type": "number",
            "minimum": CHANGE_S_MIN,
            "maximum": CHANGE_S_MAX,
            "default": CHANGE_S_DEFAULT,
        },
    ),
)
_SUCCESS: Final = Success(
    status=200, description="What was done, and the cluster afterwards.", body=ChangeReportBody
)


class _ChangeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The options in the query of every change."""

    dry_run: bool
    force: bool
    timeout_s: float


class MembershipCalls:
    """Handlers of ``/api/v1/cluster/members`` and ``/api/v1/cluster/leader``."""

    def __init__(self, membership: MembershipService) -> None:
        """Take the service behind the calls."""
        self._membership = membership

    async def add(self, call: Call) -> Answer:
        """``POST /api/v1/cluster/members``."""
        asked = _change_request_of(call)
        body = await call.body()
        name = body.required("name", member_name_of)
        peer = body.required("peer", address_of)
        http = body.required("http", address_of)
        replaces = body.optional("replaces", member_key_of, None)
        body.finish()
        assert name is not None
        assert peer is not None
        assert http is not None
        return await self._make(
            AddMember(name=name, peer=peer, http=http, replaces=replaces), asked
        )

    async def remove(self, call: Call) -> Answer:
        """``DELETE /api/v1/cluster/members/{id}``; a body is not read."""
        member, asked = call.member(), _change_request_of(call)
        call.errors.raise_if_any()
        return await self._make(RemoveMember(member=member), asked)

    async def move(self, call: Call) -> Answer:
        """``PUT /api/v1/cluster/members/{id}``."""
        member, asked = call.member(), _change_request_of(call)
        body = await call.body()
        if body.is_empty:
            call.errors.add("peer", "is required, unless http is given")
        peer = body.optional("peer", _optional_address_of, None)
        http = body.optional("http", _optional_address_of, None)
        body.finish()
        return await self._make(MoveMember(member=member, peer=peer, http=http), asked)

    async def transfer(self, call: Call) -> Answer:
        """``POST /api/v1/cluster/leader``; the body may be left out."""
        asked = _change_request_of(call)
        body = await call.optional_body()
        to = body.optional("to", member_key_of, None)
        body.finish()
        return await self._make(TransferLeadership(to=to), asked)

    async def drain(self, call: Call) -> Answer:
        """``POST /api/v1/cluster/members/{id}/drain``; a body is not read."""
        return await self._set_draining(call, draining=True)

    async def undrain(self, call: Call) -> Answer:
        """``DELETE /api/v1/cluster/members/{id}/drain``; a body is not read."""
        return await self._set_draining(call, draining=False)

    async def _set_draining(self, call: Call, *, draining: bool) -> Answer:
        member, asked = call.member(), _change_request_of(call)
        call.errors.raise_if_any()
        return await self._make(DrainMember(member=member, draining=draining), asked)

    async def _make(self, change: Change, asked: _ChangeRequest) -> Answer:
        report = await self._membership.change(
            change, timeout_s=asked.timeout_s, force=asked.force, dry_run=asked.dry_run
        )
        return answer_json(_report_body(report))


def _change_request_of(call: Call) -> _ChangeRequest:
    """Read the query; its faults are recorded, and reported together with those of the body."""
    query = call.query()
    asked = _ChangeRequest(
        dry_run=query.optional("dry_run", flag_of, default=False),
        force=query.optional("force", flag_of, default=False),
        timeout_s=query.optional("timeout", _timeout_of, CHANGE_S_DEFAULT),
    )
    query.note_unknown()
    return asked


def address_of(raw: bytes) -> str:
    """Read the ``host:port`` at which others reach a member, by the rules of the configuration."""
    try:
        address = check_written(string_of(raw))
    except ValueError as error:
        raise FieldRuleError(str(error)) from error
    if address.is_wildcard:
        raise FieldRuleError(
            "stands for every address of a machine: give the one that others can reach"
        )
    return str(address)


def _optional_address_of(raw: bytes) -> str | None:
    return address_of(raw)


def _report_body(report: ChangeReport) -> ChangeReportBody:
    members = sorted(report.members, key=lambda member: member.name)
    return ChangeReportBody(
        done=report.done,
        steps=report.steps,
        members=tuple(
            RosterMemberBody(id=member.id, name=member.name, http=member.http, peer=member.peer)
            for member in members
        ),
        quorum=report.quorum,
        tolerates=report.tolerates,
    )


def membership_routes(calls: MembershipCalls) -> tuple[Route, ...]:
    """Return the routes that change the cluster."""
    return (*_roster_routes(calls), *_leadership_routes(calls))


def _roster_routes(calls: MembershipCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="POST",
            template=_MEMBERS,
            operation_id="addMember",
            handler=calls.add,
            tag="cluster",
            summary="Add a member, or replace one",
            description="Adds a node that is running and waits to be added. It gets the data "
            "first, and a vote once it has caught up. With replaces, that member is removed before "
            "the new one votes.",
            query=_QUERY,
            body=AddMemberBody,
            example={"name": "n4", "peer": "10.0.0.7:4100", "http": "10.0.0.7:4000"},
            success=_SUCCESS,
            problems=(*_BODY, *_PROBLEMS),
        ),
        Route(
            method="DELETE",
            template=_MEMBER,
            operation_id="removeMember",
            handler=calls.remove,
            tag="cluster",
            summary="Remove a member",
            description="The member loses its vote and its node stops. Its id can never be used by "
            "a member again. A leader hands over leadership first.",
            query=_QUERY,
            success=_SUCCESS,
            problems=_PROBLEMS,
        ),
        Route(
            method="PUT",
            template=_MEMBER,
            operation_id="moveMember",
            handler=calls.move,
            tag="cluster",
            summary="Change a member's addresses",
            description="Tells every member the new addresses. Nobody's vote changes.",
            query=_QUERY,
            body=MoveMemberBody,
            body_fields_min=1,
            example={"peer": "10.0.0.8:4100"},
            success=_SUCCESS,
            problems=(*_BODY, *_PROBLEMS),
        ),
    )


def _leadership_routes(calls: MembershipCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="POST",
            template=_LEADER,
            operation_id="transferLeadership",
            handler=calls.transfer,
            tag="cluster",
            summary="Transfer leadership",
            description="Makes another member the leader. No answered request is lost; writes are "
            "delayed for a moment.",
            query=_QUERY,
            body=TransferBody,
            body_required=False,
            example={"to": "n2"},
            success=_SUCCESS,
            problems=(*_BODY, *_PROBLEMS),
        ),
        Route(
            method="POST",
            template=_DRAIN,
            operation_id="drainMember",
            handler=calls.drain,
            tag="cluster",
            summary="Drain a member",
            description="The member's /_ready reports that it is not ready, so load balancers send "
            "it no requests, and the member does not lead. It still votes, and still serves the "
            "requests that reach it.",
            query=_QUERY,
            success=_SUCCESS,
            problems=_PROBLEMS,
        ),
        Route(
            method="DELETE",
            template=_DRAIN,
            operation_id="undrainMember",
            handler=calls.undrain,
            tag="cluster",
            summary="Stop draining a member",
            description="The member's /_ready reports its real state again.",
            query=_QUERY,
            success=_SUCCESS,
            problems=_PROBLEMS,
        ),
    )
