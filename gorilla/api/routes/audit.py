"""Routes that read the audit archive: the audit trail, and incidents."""

from functools import partial
from typing import Annotated, Final

from msgspec import UNSET
from msgspec.structs import replace

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    ArgumentReader,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.parameters import (
    RequestParameter,
    choice_parameter,
    cursor_parameter,
    page_size_parameter,
    prefix_parameter,
    time_parameter,
)
from gorilla.domain.access import Right
from gorilla.service.audit.archive import AuditArchive
from gorilla.service.audit.records import (
    INCIDENT_KINDS,
    TRAIL_KINDS,
    AuditKind,
    AuditQuery,
    AuditRecord,
)
from gorilla.wire.audit import AuditBody, AuditRecordBody
from gorilla.wire.history import format_history_cursor
from gorilla.wire.incidents import IncidentBody, IncidentsBody
from gorilla.wire.times import format_timestamp

_TIME_RANGE_PARAMETERS: Final = (
    time_parameter(
        "from", "Only what happened at or after this time. UTC, unless it has an offset."
    ),
    time_parameter("to", "Only what had begun by this time."),
)
_CURSOR_PARAMETER: Final = cursor_parameter("The cursor of the previous page, unchanged.")


def _kind_parameter(description: str, kinds: tuple[AuditKind, ...]) -> RequestParameter:
    return choice_parameter("kind", description, tuple(kind.value for kind in kinds))


async def _parse_audit_query(kinds: tuple[AuditKind, ...], call: ApiCall) -> AuditQuery:
    """Parse the query of the audit and incident routes; ``kinds`` is the default filter."""
    kind, from_ms, to_ms = (
        call.parse_query_parameter("kind"),
        call.parse_query_parameter("from"),
        call.parse_query_parameter("to"),
    )
    if from_ms is not None and to_ms is not None and from_ms > to_ms:
        call.errors.add("from", "must not be after to")
    return AuditQuery(
        kinds=kinds if kind is None else (AuditKind(kind),),
        from_ms=from_ms,
        to_ms=to_ms,
        limit=call.parse_query_parameter("limit"),
        before=call.parse_query_parameter("cursor"),
    )


class AuditRoutes(RouteGroup):
    tag = "access"

    def __init__(self, archive: AuditArchive, node: str) -> None:
        self._archive = archive
        self._node = node

    @route(
        "GET",
        "/api/v1/access/audit",
        "listAudit",
        RequiredPermission(Right.OPERATE, PermissionScope.ALL, in_every_mode=True),
        query=(
            *_TIME_RANGE_PARAMETERS,
            prefix_parameter(
                "identity", "The caller's identity; empty: unauthenticated requests.", default=None
            ),
            _kind_parameter("Records of one kind.", TRAIL_KINDS),
            _CURSOR_PARAMETER,
            page_size_parameter("records"),
        ),
        problems=READ_PROBLEMS,
    )
    async def list_audit(
        self,
        _call: ApiCall,
        identity: str | None,
        query: Annotated[AuditQuery, ArgumentReader(partial(_parse_audit_query, TRAIL_KINDS))],
    ) -> AuditBody:
        """Read the audit trail.

        Lists who used the break and operate rights, and whose requests were refused, or would be if
        access control were enforced. Without a database, each node knows only its own records.

        Returns:
            A page of records.
        """
        found = await self._archive.run_query(replace(query, identity=identity))
        page, trail = found.page, self._archive.trail
        return AuditBody(
            records=tuple(map(_record_body, page.records)),
            cursor=format_history_cursor(page.records[-1].sort_key()) if page.has_more else None,
            node=self._node,
            source="node" if found.local_only_reason else "database",
            detail=found.local_only_reason or UNSET,
            complete_since=None if page.since_ms is None else format_timestamp(page.since_ms),
            complete_since_ms=page.since_ms,
            since=format_timestamp(trail.began_ms),
            since_ms=trail.began_ms,
            lost=trail.lost,
        )


class IncidentRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, archive: AuditArchive) -> None:
        self._archive = archive

    @route(
        "GET",
        "/api/v1/incidents",
        "listIncidents",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            *_TIME_RANGE_PARAMETERS,
            _kind_parameter("Incidents of one kind.", INCIDENT_KINDS),
            prefix_parameter(
                "prefix", "Limits the deadlocks to those about locks with this prefix."
            ),
            _CURSOR_PARAMETER,
            page_size_parameter("incidents"),
        ),
    )
    async def list_incidents(
        self,
        call: ApiCall,
        prefix: str,
        query: Annotated[AuditQuery, ArgumentReader(partial(_parse_audit_query, INCIDENT_KINDS))],
    ) -> IncidentsBody:
        """List elections, lost members and deadlocks.

        Lists when each leader took over, when there was no leader, which members were lost and came
        back, and which waits were refused as deadlocks. To find the leader at a given time, request
        the latest election up to then: kind=election, limit=1, to. Without a database, each node
        knows only what it observed.

        Returns:
            A page of incidents.
        """
        found = await self._archive.run_query(
            replace(query, prefix=prefix, seen=call.caller.visible_prefixes)
        )
        page = found.page
        return IncidentsBody(
            incidents=tuple(map(_incident_body, page.records)),
            cursor=format_history_cursor(page.records[-1].sort_key()) if page.has_more else None,
            source="node" if found.local_only_reason else "database",
            detail=found.local_only_reason or UNSET,
            complete_since=None if page.since_ms is None else format_timestamp(page.since_ms),
            complete_since_ms=page.since_ms,
        )


def _record_body(record: AuditRecord) -> AuditRecordBody:
    return AuditRecordBody(
        id=record.id,
        node=record.node,
        kind=record.kind.value,  # type: ignore[arg-type]  # one of those asked for
        identity=record.identity or None,
        address=record.address or None,
        operation=record.operation,
        right=record.right or UNSET,  # type: ignore[arg-type]  # the name of a right
        target=UNSET if record.target is None else record.target,
        by=record.by or UNSET,
        reason=record.reason or UNSET,
        outcome=record.outcome or UNSET,
        count=record.count,
        first_at=format_timestamp(record.first_ms),
        first_at_ms=record.first_ms,
        last_at=format_timestamp(record.last_ms),
        last_at_ms=record.last_ms,
    )


def _incident_body(record: AuditRecord) -> IncidentBody:
    kind, target = record.kind, record.target or ""
    is_election, is_deadlock = kind is AuditKind.ELECTION, kind is AuditKind.DEADLOCK
    return IncidentBody(
        id=record.id,
        kind=kind.value,  # type: ignore[arg-type]  # one of those asked for
        node=record.node,
        leader=target if is_election else UNSET,
        previous_leader=record.by if is_election and record.by else UNSET,
        member=UNSET if is_election or is_deadlock else target,
        resource=target if is_deadlock else UNSET,
        owner=record.by if is_deadlock else UNSET,
        holder=record.reason if is_deadlock else UNSET,
        count=record.count,
        first_at=format_timestamp(record.first_ms),
        first_at_ms=record.first_ms,
        last_at=format_timestamp(record.last_ms),
        last_at_ms=record.last_ms,
    )
