"""What the calls on the audit trail and on incidents have in common: both read one archive."""

from typing import Final

from msgspec import UNSET

from gorilla.api.access.check import AccessCheck
from gorilla.api.http.answers import Answer, answer_json
from gorilla.api.requests import Call
from gorilla.api.route_parts import NOT_SERVED, page_size, page_size_in
from gorilla.api.router import Parameter, Route, Success
from gorilla.domain.access import Right
from gorilla.service.audit.archive import AuditArchive
from gorilla.service.audit.records import INCIDENTS, TRAIL, AuditKind, AuditQuery, AuditRecord
from gorilla.wire.audit import AuditBody, AuditRecordBody
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS
from gorilla.wire.fields import NAME_CHARS_MAX, Query, one_of, prefix_of
from gorilla.wire.history import PLACE_PATTERN, TIME_PATTERN, cursor_of, instant_of, place_of
from gorilla.wire.incidents import IncidentBody, IncidentsBody
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.times import timestamp

_TIME: Final[dict[str, object]] = {"type": "string", "pattern": TIME_PATTERN}

PERIOD: Final = (
    Parameter(
        name="from",
        description="What happened at this time or later. UTC, unless it says its offset.",
        schema=_TIME,
    ),
    Parameter(name="to", description="What had begun by this time.", schema=_TIME),
)
"""The parameters for the time."""

CURSOR: Final = Parameter(
    name="cursor",
    description="The cursor of the page before, as it was given.",
    schema={"type": "string", "pattern": PLACE_PATTERN},
)


def text_parameter(name: str, description: str) -> Parameter:
    """Return a parameter for a name or the beginning of one; it may be empty."""
    schema: dict[str, object] = {
        "type": "string",
        "maxLength": NAME_CHARS_MAX,
        "pattern": NO_CONTROL_CHARACTERS,
    }
    return Parameter(name=name, description=description, schema=schema)


def kind_parameter(description: str, kinds: tuple[AuditKind, ...]) -> Parameter:
    """Return the parameter for one of ``kinds``."""
    schema: dict[str, object] = {"type": "string", "enum": [kind.value for kind in kinds]}
    return Parameter(name="kind", description=description, schema=schema)


def question_of(
    call: Call,
    query: Query,
    kinds: tuple[AuditKind, ...],
    *,
    identity: str | None = None,
    prefix: str = "",
    seen: tuple[str, ...] | None = None,
) -> AuditQuery:
    """Read which records are wanted, and check that nothing else is in the query.

    Args:
        call: The call, to which faults are added.
        query: Its query.
        kinds: All kinds that the call has.
        identity: Only records of this identity; empty: of requests that proved none.
        prefix: Only deadlocks about locks whose names begin with it.
        seen: The prefixes of all locks that the caller may see; None: all locks.

    """
    kind = query.optional("kind", one_of(*(kind.value for kind in kinds)), "")
    from_ms = query.optional("from", instant_of, None)
    to_ms = query.optional("to", instant_of, None)
    if from_ms is not None and to_ms is not None and from_ms > to_ms:
        call.errors.add("from", "must not be after to")
    question = AuditQuery(
        kinds=(AuditKind(kind),) if kind else kinds,
        from_ms=from_ms,
        to_ms=to_ms,
        limit=page_size_in(query),
        before=query.optional("cursor", place_of, None),
        identity=identity,
        prefix=prefix,
        seen=seen,
    )
    query.finish()
    return question


class AuditCalls:
    """Handler of ``/api/v1/access/audit``."""

    def __init__(self, node: str, audit: AuditArchive, access: AccessCheck) -> None:
        """Take the name of this node, its audit trail, and the check of callers."""
        self._node = node
        self._audit = audit
        self._access = access

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/access/audit``."""
        caller = await self._access.prove(call, "listAudit")
        caller.require(Right.OPERATE, "")
        query = call.query()
        identity = query.optional("identity", prefix_of, None)
        found = await self._audit.ask(question_of(call, query, TRAIL, identity=identity))
        page, trail = found.page, self._audit.trail
        body = AuditBody(
            records=tuple(map(_record_body, page.records)),
            cursor=cursor_of(page.records[-1].place()) if page.has_more else None,
            node=self._node,
            source="node" if found.only_here else "database",
            detail=found.only_here or UNSET,
            since=timestamp(trail.began_ms),
            since_ms=trail.began_ms,
            lost=trail.lost,
        )
        return answer_json(body)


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
        first_at=timestamp(record.first_ms),
        first_at_ms=record.first_ms,
        last_at=timestamp(record.last_ms),
        last_at_ms=record.last_ms,
    )


def audit_routes(node: str, audit: AuditArchive | None, access: AccessCheck) -> tuple[Route, ...]:
    """Return the route of the audit trail; none without one."""
    if audit is None:
        return ()
    route = Route(
        method="GET",
        template="/api/v1/access/audit",
        operation_id="listAudit",
        handler=AuditCalls(node, audit, access).list,
        tag="access",
        summary="Read the audit trail",
        description="Who used the rights break and operate, and whose requests were refused, or "
        "would be if access were enforced. Without a database, each node knows only its own "
        "records.",
        query=(
            *PERIOD,
            text_parameter("identity", "Who it was; empty: requests that proved no identity."),
            kind_parameter("Records of one kind.", TRAIL),
            CURSOR,
            page_size("records"),
        ),
        success=Success(status=200, description="Some records.", body=AuditBody),
        problems=(Code.UNAUTHENTICATED, Code.FORBIDDEN, *NOT_SERVED),
    )
    return (route,)


class IncidentCalls:
    """Handler of ``/api/v1/incidents``."""

    def __init__(self, archive: AuditArchive) -> None:
        """Take the archive that has them, beside the audit trail."""
        self._archive = archive

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/incidents``."""
        query, seen = call.query(), call.caller.seen
        prefix = query.optional("prefix", prefix_of, "")
        found = await self._archive.ask(
            question_of(call, query, INCIDENTS, prefix=prefix, seen=seen)
        )
        page = found.page
        body = IncidentsBody(
            incidents=tuple(map(_body_of, page.records)),
            cursor=cursor_of(page.records[-1].place()) if page.has_more else None,
            source="node" if found.only_here else "database",
            detail=found.only_here or UNSET,
        )
        return answer_json(body)


def _body_of(record: AuditRecord) -> IncidentBody:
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
        first_at=timestamp(record.first_ms),
        first_at_ms=record.first_ms,
        last_at=timestamp(record.last_ms),
        last_at_ms=record.last_ms,
    )


def incident_routes(archive: AuditArchive | None) -> tuple[Route, ...]:
    """Return the route of incidents; none if they are not recorded."""
    if archive is None:
        return ()
    route = Route(
        method="GET",
        template="/api/v1/incidents",
        operation_id="listIncidents",
        handler=IncidentCalls(archive).list,
        tag="locks",
        summary="List elections, lost members and deadlocks",
        description="Who led from when on, when nobody led, which members were lost and came back, "
        "and which waits were refused as deadlocks. To learn who led at a time, ask for the latest "
        "election up to then: kind=election, limit=1, to. Without a database, each node knows only "
        "what it saw.",
        query=(
            *PERIOD,
            kind_parameter("Incidents of one kind.", INCIDENTS),
            text_parameter(
                "prefix", "Of the deadlocks, only those about locks that begin with this."
            ),
            CURSOR,
            page_size("incidents"),
        ),
        success=Success(status=200, description="Some incidents.", body=IncidentsBody),
    )
    return (route,)
