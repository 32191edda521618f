"""A node's audit trail: privileged actions (``break``, ``operate``) and refused requests.

Every audited action is logged immediately. The node retains the latest records in memory, and a
writer copies them into the database, if there is one. No request waits for that.
"""

import logging
from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from gorilla.service.audit.incidents import IncidentLog
from gorilla.service.audit.records import (
    AuditKind,
    AuditPage,
    AuditQuery,
    AuditRecord,
    new_record_id,
    sanitise_text,
)
from gorilla.service.errors import AccessError
from gorilla.service.ports import Clock

_refusal_log = logging.getLogger("gorilla.service.access.refusals")

log = logging.getLogger("gorilla.service.access.audit")

REFUSAL_GROUPS_MAX: Final = 1_000
"""Maximum number of distinct refusals in memory; the least recently seen is evicted."""

REFUSED_LOCKS_PER_CALLER_MAX: Final = 16
"""Maximum number of lock names counted separately in one caller's refusals per operation.

Further locks are grouped by their prefix up to the last slash, and eventually into a single group.
So a job that uses one lock per order does not evict the other refusals."""

REFUSAL_LOG_INTERVAL_MS: Final = 60_000

OUTCOME_DONE: Final = "done"
"""The outcome of an audited action that succeeded."""

ACTIONS_IN_MEMORY_MAX: Final = 1_000
"""Maximum number of audited actions retained in memory."""

UNSTORED_RECORDS_MAX: Final = 10_000
"""Maximum number of records queued for the database; beyond it, the oldest is dropped."""


class DeniedRequestGroup(msgspec.Struct, kw_only=True):
    """A group of identical refused requests, with their count."""

    id: int
    """The id of its record in the audit trail."""
    identity: str
    """The caller's identity, or an empty string if the requests were not authenticated."""
    address: str
    operation: str
    """The API operation id of the requests."""
    right: str
    """The right that the caller lacked, or an empty string if the caller had no valid token."""
    lock: str | None
    """The lock or prefix for which the right is missing; None if it is missing for every lock."""
    reason: str
    is_enforced: bool
    """Whether the requests were really refused, rather than served with a warning."""
    count: int = 0
    first_wall_ms: int
    last_wall_ms: int = 0
    logged_wall_ms: int = 0
    logged_count: int = 0
    stored_count: int = 0
    """The count last written to the database."""


class DeniedRequestLog:
    """The unauthorised requests that this node has received since it started.

    Identical refusals are logged once a minute, with their count, so that a retrying client does
    not flood the log.
    """

    def __init__(
        self,
        clock: Clock,
        on_add: Callable[[], object],
        on_forget: Callable[[DeniedRequestGroup], object],
    ) -> None:
        """Start empty; ``on_forget`` is called with each refusal that is evicted."""
        self._clock = clock
        self._on_add = on_add
        self._on_forget = on_forget
        self._groups: dict[tuple[object, ...], DeniedRequestGroup] = {}
        self._locks: dict[tuple[object, ...], set[str]] = {}
        """For each caller and operation, the locks that are counted separately."""
        self.total: Counter[tuple[str, bool]] = Counter()
        """Number of requests by operation, and by whether the refusal was enforced."""

    def __iter__(self) -> Iterator[DeniedRequestGroup]:
        """Yield the refusals, most recent first."""
        return reversed(self._groups.values())

    def add(
        self,
        error: AccessError,
        *,
        why: str,
        identity: str,
        address: str,
        operation: str,
        request_id: str,
        is_enforced: bool,
    ) -> None:
        """Record a refused request; ``why`` is the human-readable reason."""
        self.total[operation, is_enforced] += 1
        call = (identity, address, operation, error.right, is_enforced)
        lock = self._group_lock_name(call, error.lock)
        key = (*call, lock)
        now_ms = self._clock.wall_ms()
        refusal = self._groups.pop(key, None)
        if refusal is None:
            if len(self._groups) >= REFUSAL_GROUPS_MAX:
                self._evict(next(iter(self._groups)))
            refusal = DeniedRequestGroup(
                id=new_record_id(),
                identity=identity,
                address=address,
                operation=operation,
                right=error.right,
                lock=lock,
                reason=why,
                is_enforced=is_enforced,
                first_wall_ms=now_ms,
            )
        self._groups[key] = refusal
        refusal.count += 1
        refusal.last_wall_ms = now_ms
        if now_ms - refusal.logged_wall_ms >= REFUSAL_LOG_INTERVAL_MS:
            self._log(refusal, request_id)
            refusal.logged_wall_ms, refusal.logged_count = now_ms, refusal.count
        self._on_add()

    def _group_lock_name(self, call: tuple[object, ...], lock: str | None) -> str | None:
        """Return the lock name, or the prefix, under which a refusal is counted."""
        if lock is None:
            return None
        known = self._locks.setdefault(call, set())
        if lock not in known and len(known) >= REFUSED_LOCKS_PER_CALLER_MAX:
            lock = lock[: lock.rfind("/") + 1]
        if lock not in known and len(known) >= 2 * REFUSED_LOCKS_PER_CALLER_MAX:
            lock = ""
        known.add(lock)
        return lock

    def _evict(self, key: tuple[object, ...]) -> None:
        refusal = self._groups.pop(key)
        *call, lock = key
        if lock is not None:
            known = self._locks[tuple(call)]
            known.discard(str(lock))
            if not known:
                del self._locks[tuple(call)]
        self._on_forget(refusal)

    def _log(self, refusal: DeniedRequestGroup, request_id: str) -> None:
        done = "refused" if refusal.is_enforced else "would refuse"
        more = refusal.count - refusal.logged_count - 1
        again = f" (and {more} times since the last line)" if more else ""
        _refusal_log.warning(
            "%s %s from %s by %r%s: %s",
            done,
            refusal.operation,
            refusal.address or "an unknown address",
            refusal.identity or "nobody",
            again,
            refusal.reason,
            extra={"request_id": request_id, "fields": _refusal_log_fields(refusal)},
        )


class AuditTrail:
    """The audit trail of one node since it started.

    Attributes:
        acts: Number of audited actions by operation, and by whether they succeeded.
        lost: Number of records dropped to make room before they were stored; without a database,
            all records evicted from memory.
        began_ms: Wall time at which the node started.
        incidents: The cluster incidents, which are stored with the audit trail.

    """

    def __init__(
        self, node: str, clock: Clock, on_unstored: Callable[[], object] | None = None
    ) -> None:
        """Create the trail; ``on_unstored`` signals new records, and is None without a database."""
        self._node = node
        self._clock = clock
        self._is_stored = on_unstored is not None
        self._on_unstored = on_unstored or (lambda: None)
        self._acts: deque[AuditRecord] = deque(maxlen=ACTIONS_IN_MEMORY_MAX)
        self._unstored: dict[int, AuditRecord] = {}
        self.acts: Counter[tuple[str, bool]] = Counter()
        self.lost = 0
        self.began_ms = clock.wall_ms()
        self.refusals = DeniedRequestLog(clock, self._on_unstored, self._on_refusal_evicted)
        self.incidents = IncidentLog(node, clock, self._queue_for_storage)

    def add(
        self,
        operation: str,
        *,
        target: str | None,
        identity: str,
        address: str,
        by: str,
        reason: str,
        outcome: str,
        request_id: str,
    ) -> None:
        now_ms = self._clock.wall_ms()
        act = AuditRecord(
            id=new_record_id(),
            node=self._node,
            kind=AuditKind.ACT,
            identity=sanitise_text(identity),
            address=address,
            operation=operation,
            target=None if target is None else sanitise_text(target),
            by=sanitise_text(by),
            reason=sanitise_text(reason),
            outcome=outcome,
            first_ms=now_ms,
            last_ms=now_ms,
        )
        self.acts[operation, outcome == OUTCOME_DONE] += 1
        if not self._is_stored and len(self._acts) == ACTIONS_IN_MEMORY_MAX:
            self.lost += 1
        self._acts.append(act)
        self._queue_for_storage(act)
        _log_action(act, request_id)

    def page(self, query: AuditQuery) -> AuditPage:
        """Run a query against the records in this node's memory."""
        known = [*self._acts, *map(self._to_audit_record, self.refusals), *self.incidents]
        found = sorted(filter(query.matches, known), key=AuditRecord.sort_key, reverse=True)
        return AuditPage(tuple(found[: query.limit]), len(found) > query.limit, self.began_ms)

    def unstored_records(self, limit: int) -> list[AuditRecord]:
        """Return up to ``limit`` records that are missing or outdated in the database."""
        waiting = [*self._unstored.values()][:limit]
        for refusal in self.refusals:
            if len(waiting) >= limit:
                break
            if refusal.count > refusal.stored_count:
                waiting.append(self._to_audit_record(refusal))
        return waiting

    def mark_stored(self, records: list[AuditRecord]) -> None:
        """Mark records returned by :meth:`unstored_records` as written to the database."""
        counts = {record.id: record.count for record in records}
        for record_id in counts:
            self._unstored.pop(record_id, None)
        for refusal in self.refusals:
            refusal.stored_count = counts.get(refusal.id, refusal.stored_count)

    def _queue_for_storage(self, record: AuditRecord) -> None:
        """Queue a record for the database, if there is one."""
        if not self._is_stored:
            return
        if len(self._unstored) >= UNSTORED_RECORDS_MAX:
            del self._unstored[next(iter(self._unstored))]
            self.lost += 1
        self._unstored[record.id] = record
        self._on_unstored()

    def _on_refusal_evicted(self, refusal: DeniedRequestGroup) -> None:
        if not self._is_stored:
            self.lost += 1
        elif refusal.count > refusal.stored_count:
            self._queue_for_storage(self._to_audit_record(refusal))

    def _to_audit_record(self, refusal: DeniedRequestGroup) -> AuditRecord:
        return AuditRecord(
            id=refusal.id,
            node=self._node,
            kind=AuditKind.REFUSED if refusal.is_enforced else AuditKind.WARNED,
            identity=sanitise_text(refusal.identity),
            address=refusal.address,
            operation=refusal.operation,
            right=refusal.right,
            target=None if refusal.lock is None else sanitise_text(refusal.lock),
            reason=sanitise_text(refusal.reason),
            count=refusal.count,
            first_ms=refusal.first_wall_ms,
            last_ms=refusal.last_wall_ms,
        )


def _refusal_log_fields(refusal: DeniedRequestGroup) -> dict[str, object]:
    return {
        "event": "refused" if refusal.is_enforced else "would_refuse",
        "identity": refusal.identity,
        "address": refusal.address,
        "operation": refusal.operation,
        "right": refusal.right,
        "target": refusal.lock,
        "count": refusal.count - refusal.logged_count,
    }


def _log_action(action: AuditRecord, request_id: str) -> None:
    fields = {
        "event": "act",
        "identity": action.identity,
        "address": action.address,
        "operation": action.operation,
        "target": action.target,
        "by": action.by,
        "reason": action.reason,
        "outcome": action.outcome,
    }
    log.info(
        "%s%s by %r from %s: %s%s",
        action.operation,
        f" of {action.target!r}" if action.target is not None else "",
        action.identity or action.by or "nobody",
        action.address or "an unknown address",
        action.outcome,
        f" (reason: {action.reason})" if action.reason else "",
        extra={"request_id": request_id, "fields": fields},
    )
