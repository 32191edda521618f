"""The audit trail of a node: who used ``break`` and ``operate``, and who was refused.

Every act is a log line at once. The node keeps the latest records in memory, and a writer copies
them into the database, if there is one. No request waits for that.
"""

import logging
from collections import Counter, deque
from typing import TYPE_CHECKING, Final

from gorilla.service.access.refusals import Refusal, Refusals
from gorilla.service.audit.incidents import Incidents
from gorilla.service.audit.records import (
    AuditKind,
    AuditPage,
    AuditQuestion,
    AuditRecord,
    new_id,
    plain,
)
from gorilla.service.ports import Clock

if TYPE_CHECKING:
    from collections.abc import Callable

log = logging.getLogger("gorilla.service.access.audit")

DONE: Final = "done"
"""The outcome of an act that succeeded."""

ACTS_MAX: Final = 1_000
"""Acts kept in memory."""

UNSTORED_MAX: Final = 10_000
"""Records that may wait for the database; the oldest is dropped when there are more."""


class AuditTrail:
    """The audit trail of one node since it started.

    Attributes:
        is_stored: Whether a writer stores the records; otherwise nothing waits for one.
        acts: Number of acts by operation, and by whether they succeeded.
        lost: Number of records that were dropped to make room: before they could be stored, or
            from memory, if there is no database.
        began_ms: Wall time of the start.
        incidents: What happened to the cluster; it is stored with the rest.

    """

    def __init__(self, node: str, refusals: Refusals, clock: Clock) -> None:
        """Record the acts at ``node``, and follow its refusals."""
        self._node = node
        self._refusals = refusals
        self._clock = clock
        self._acts: deque[AuditRecord] = deque(maxlen=ACTS_MAX)
        self._unstored: dict[int, AuditRecord] = {}
        self.is_stored = False
        self.acts: Counter[tuple[str, bool]] = Counter()
        self.lost = 0
        self.began_ms = clock.wall_ms()
        self.incidents = Incidents(node, clock, self._wait)
        self.on_news: Callable[[], object] = lambda: None
        """Called when there is something to store."""
        refusals.on_forget = self._forgotten
        refusals.on_add = lambda: self.on_news()  # noqa: PLW0108  it is set later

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
        """Record an act, and log it."""
        now_ms = self._clock.wall_ms()
        act = AuditRecord(
            id=new_id(),
            node=self._node,
            kind=AuditKind.ACT,
            identity=plain(identity),
            address=address,
            operation=operation,
            target=None if target is None else plain(target),
            by=plain(by),
            reason=plain(reason),
            outcome=outcome,
            first_ms=now_ms,
            last_ms=now_ms,
        )
        self.acts[operation, outcome == DONE] += 1
        if not self.is_stored and len(self._acts) == ACTS_MAX:
            self.lost += 1
        self._acts.append(act)
        self._wait(act)
        _log(act, request_id)

    def page(self, question: AuditQuestion) -> AuditPage:
        """Answer a question from the memory of this node."""
        known = [*self._acts, *map(self._record_of, self._refusals), *self.incidents]
        found = sorted(filter(question.takes, known), key=AuditRecord.place, reverse=True)
        return AuditPage(tuple(found[: question.limit]), len(found) > question.limit)

    def unstored(self, limit: int) -> list[AuditRecord]:
        """Return at most ``limit`` records that are not in the database as they are now."""
        waiting = [*self._unstored.values()][:limit]
        for kind in self._refusals:
            if len(waiting) >= limit:
                break
            if kind.count > kind.stored_count:
                waiting.append(self._record_of(kind))
        return waiting

    def stored(self, records: list[AuditRecord]) -> None:
        """Learn that these records of :meth:`unstored` are in the database."""
        counts = {record.id: record.count for record in records}
        for record_id in counts:
            self._unstored.pop(record_id, None)
        for kind in self._refusals:
            kind.stored_count = counts.get(kind.id, kind.stored_count)

    def _wait(self, record: AuditRecord) -> None:
        """Have a record wait for the database, if there is one."""
        if not self.is_stored:
            return
        if len(self._unstored) >= UNSTORED_MAX:
            del self._unstored[next(iter(self._unstored))]
            self.lost += 1
        self._unstored[record.id] = record
        self.on_news()

    def _forgotten(self, kind: Refusal) -> None:
        if not self.is_stored:
            self.lost += 1
        elif kind.count > kind.stored_count:
            self._wait(self._record_of(kind))

    def _record_of(self, kind: Refusal) -> AuditRecord:
        return AuditRecord(
            id=kind.id,
            node=self._node,
            kind=AuditKind.REFUSED if kind.is_enforced else AuditKind.WARNED,
            identity=plain(kind.identity),
            address=kind.address,
            operation=kind.operation,
            right=kind.right,
            target=None if kind.lock is None else plain(kind.lock),
            reason=plain(kind.reason),
            count=kind.count,
            first_ms=kind.first_wall_ms,
            last_ms=kind.last_wall_ms,
        )


def _log(act: AuditRecord, request_id: str) -> None:
    fields = {
        "event": "act",
        "identity": act.identity,
        "address": act.address,
        "operation": act.operation,
        "target": act.target,
        "by": act.by,
        "reason": act.reason,
        "outcome": act.outcome,
    }
    log.info(
        "%s%s by %r from %s: %s%s",
        act.operation,
        f" of {act.target!r}" if act.target is not None else "",
        act.identity or act.by or "nobody",
        act.address or "an unknown address",
        act.outcome,
        f" (reason: {act.reason})" if act.reason else "",
        extra={"request_id": request_id, "fields": fields},
    )
