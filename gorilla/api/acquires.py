"""Parses the path and body of acquire requests, whose fields depend on each other."""

import asyncio
from typing import Final

from msgspec.structs import replace

from gorilla.api.calls import ApiCall
from gorilla.api.fingerprints import (
    CACHED_BODIES_MAX,
    CACHED_BODY_BYTES_MAX,
    OWNER_AND_REST_REGEX,
    is_cacheable_rest,
)
from gorilla.api.job_provenance import read_provenance
from gorilla.domain.state.results import RunHistory
from gorilla.service.jobs.calendar import ScheduleError
from gorilla.service.jobs.starts import ScheduledJobStart, describe_sharing
from gorilla.service.locks.acquire_requests import AcquireRequest
from gorilla.service.locks.names import stored_name
from gorilla.service.locks.service import LockService
from gorilla.service.pacing import FairLock
from gorilla.service.replication.heavy_requests import HeavyRequestThrottle
from gorilla.wire.fields import FieldRuleError, JsonBodyParser, parse_wait_ms
from gorilla.wire.lock_requests import (
    EXCLUSIVE,
    RESOURCES_MAX,
    SCHEDULE_OPTIONS,
    AcquireAnyBody,
    compute_slots,
)
from gorilla.wire.schedules import (
    PERIOD_HEADER,
    START_HEADER,
    UTC_OFFSET_HEADER,
    parse_period_header,
    parse_start_header,
    parse_utc_offset_minutes,
    split_zone_prefix,
)

_NAME_BYTES_PER_COST_UNIT: Final = 256


class ParsedAcquire(AcquireRequest, kw_only=True):
    """An acquire request, with the parts that only the API uses."""

    reuse: bool | None
    start: ScheduledJobStart | None = None
    schedule_warning: str = ""


class AcquireRequestParser:
    """Parses acquire requests, and caches valid bodies: a job sends the same body each time."""

    def __init__(self, locks: LockService, heavy: HeavyRequestThrottle) -> None:
        self._locks = locks
        self._heavy = heavy
        self._parsed_bodies: dict[bytes | tuple[bytes], ParsedAcquire] = {}
        """Parsed single-lock requests, by their raw body, or by its rest after the owner. A rest is
        in a tuple, so that it is never taken for a whole body."""
        self._schedule_lock = FairLock()

    async def add_period_or_due_time(self, call: ApiCall, parsed: ParsedAcquire) -> None:
        """Add the provenance, and the period or the due time, to an acquire for run-once work."""
        if parsed.start is None:
            parsed.provenance = read_provenance(call)
            parsed.period_s = call.parse_header(PERIOD_HEADER, parse_period_header, 0)
            return
        is_explicit = bool(call.parse_header(START_HEADER, parse_start_header, ""))
        parsed.provenance = read_provenance(call, is_explicit=is_explicit)
        start = replace(
            parsed.start,
            owner=parsed.holder,
            machine=parsed.provenance.machine,
            is_explicit=is_explicit,
            utc_offset_minutes=call.parse_header(UTC_OFFSET_HEADER, parse_utc_offset_minutes, None),
        )
        zone, expression = split_zone_prefix(start.expression)
        if zone is not None:
            start = replace(start, expression=expression, zone=zone, utc_offset_minutes=None)
        if call.errors:
            return
        try:
            await self._resolve_start(parsed, start, call.caller.holder_identity)
        except ScheduleError as error:
            is_in_prefix = zone is not None and error.field == "timeZone"
            call.errors.add(
                *(("schedule", f"its zone {error}") if is_in_prefix else (error.field, str(error)))
            )

    async def _resolve_start(
        self, parsed: ParsedAcquire, start: ScheduledJobStart, identity: str
    ) -> None:
        self._locks.waits.require_accepting()  # a lagging node would first wait for the leader
        now_ms = await self._locks.job_clock.now_ms()
        for has_caught_up in (False, True):
            # Evaluating a new schedule takes a millisecond or more, so a batch of them must not
            # share one iteration of the event loop.
            async with self._schedule_lock.hold(identity):
                await asyncio.sleep(0)  # noqa: TID251  no wait, only a turn for others
                runs = self._runs_of(parsed)
                if has_caught_up or start.stored_spellings(runs):
                    parsed.once_for, parsed.due = label, due = start.resolve(now_ms, runs)
                    parsed.start_terms = start.terms(label, due, runs, now_ms)
                    parsed.schedule_warning = start.warning(due, runs, now_ms)
                    return
            await self._locks.catch_up()  # this node may not know of another spelling yet

    def warn_refused_start(self, parsed: ParsedAcquire) -> str:
        """Return the warnings for a start that the table has recorded, and then refused."""
        if parsed.due is None or parsed.provenance is None:
            return ""
        # Two users start at the same moment, so only the table's order shows who came second.
        sharing = describe_sharing(self._runs_of(parsed), parsed.due, parsed.provenance)
        return f"{parsed.schedule_warning} {sharing}".strip()

    def _runs_of(self, parsed: ParsedAcquire) -> RunHistory | None:
        table = self._locks.replica.table
        return table.results.runs.items.get(stored_name(table, parsed.locks[0]))

    async def read(self, call: ApiCall) -> ParsedAcquire:
        if not call.segments:
            body = await call.body()
            weight = _estimate_resources_cost(body)
            wait_ms = await self._heavy.admit(
                weight, _peek_wait_ms(body), call.request.disconnect_future
            )
            return replace(_parse_acquire(call, body, ()), wait_ms=wait_ms)
        locks = (call.parse_path_parameter("resource"),)
        content = call.buffered_body
        # The cache is bypassed if there is a query, which can make the same body invalid.
        if content is None or call.query_text or len(content) > CACHED_BODY_BYTES_MAX:
            return _parse_acquire(call, await call.body(), locks)
        parts = OWNER_AND_REST_REGEX.fullmatch(content)
        cache_key = (parts[2],) if parts else content
        if cache_key in self._parsed_bodies:
            known = self._parsed_bodies[cache_key]
            owner = parts[1].decode() if parts else known.holder
            return replace(known, locks=locks, holder=owner, key=call.parse_idempotency_key())
        body = await call.body()
        parsed = _parse_acquire(call, body, locks)
        if not (call.errors or body.unconsumed) and (not parts or is_cacheable_rest(parts[2])):
            self._cache(cache_key, parsed)
        return parsed

    def _cache(self, cache_key: bytes | tuple[bytes], parsed: ParsedAcquire) -> None:
        if len(self._parsed_bodies) >= CACHED_BODIES_MAX:
            self._parsed_bodies.clear()
        self._parsed_bodies[cache_key] = replace(parsed)


def _estimate_resources_cost(body: JsonBodyParser) -> int:
    """Estimate the processing cost of the ``resources`` list from its size, without parsing it."""
    names = bytes(body.unconsumed.get("resources", b""))
    return min(names.count(b",") + 1, RESOURCES_MAX) + len(names) // _NAME_BYTES_PER_COST_UNIT


def _peek_wait_ms(body: JsonBodyParser) -> int:
    """Return the body's ``wait`` field without consuming it, or 0 if it is absent or invalid."""
    try:
        return parse_wait_ms(bytes(body.unconsumed.get("wait", b"0")))
    except FieldRuleError:
        return 0


def _parse_acquire(call: ApiCall, body: JsonBodyParser, locks: tuple[str, ...]) -> ParsedAcquire:
    """Parse an acquire body; if ``locks`` is empty, the names come from ``resources``."""
    errors, rules, has_list = call.errors, call.route.rules, not locks
    is_any = call.route.body is AcquireAnyBody
    if has_list:
        locks = body.required("resources", rules["resources"]) or ()
    owner = body.required("owner", rules["owner"]) or ""
    in_session = body.has("session")
    session = body.optional("session", rules["session"], "")
    if in_session:
        ttl_ms = body.optional("timeout", rules["timeout"], 0)
    else:
        ttl_ms = body.required("timeout", rules["timeout"]) or 0
    if body.has("keepPlace") and not body.has("wait"):
        errors.add("keepPlace", "requires wait: say how long to queue, or leave keepPlace out")
    metadata = body.optional("metadata", rules["metadata"], b"[]")
    mode = body.optional("mode", rules["mode"], EXCLUSIVE)
    parsed = ParsedAcquire(
        locks=locks,
        is_group=has_list and not is_any,
        is_any=is_any,
        holder=owner,
        session=session,
        ttl_ms=ttl_ms,
        metadata=metadata,
        slots=compute_slots(mode, body.optional("limit", rules["limit"], 1), errors),
        wait_ms=body.optional("wait", rules["wait"], 0),
        keep_ms=body.optional("keepPlace", rules["keepPlace"], 0),
        reason=body.optional("reason", rules["reason"], ""),
        key=call.parse_idempotency_key(),
        reuse=body.optional("reuse", rules["reuse"], None),
    )
    if not is_any:
        _parse_label_fields(call, body, parsed)
    return parsed


def _parse_label_fields(call: ApiCall, body: JsonBodyParser, parsed: ParsedAcquire) -> None:
    if not body.has("schedule"):
        for name in filter(body.has, SCHEDULE_OPTIONS.values()):
            call.errors.add(name, f"requires schedule: give a cron expression, or leave {name} out")
    elif body.has("onceFor"):
        call.errors.add("schedule", "makes the label, so leave out onceFor")
    parsed.once_for = call.parse_body_field("onceFor", "")
    start = ScheduledJobStart(
        call.parse_body_field("schedule", ""),
        call.parse_body_field("timeZone", "UTC"),
        call.parse_body_field("grace", 0),
        call.parse_body_field("startedAt", None),
        call.parse_body_field("skipOverdue", default=False),
        call.parse_body_field("attempts", 0),
    )
    parsed.start = start if start.expression else None
    if not (parsed.once_for or parsed.start):
        return
    if parsed.slots != 1:
        name = "onceFor" if parsed.once_for else "schedule"
        call.errors.add(name, "needs an exclusive lock: leave out mode and limit")
    if parsed.reuse is None:
        # Machines with the same crontab line often share an owner name, but must not share a hold.
        parsed.reuse = False
