"""The audit trail in PostgreSQL: implements ``service.access.audit_records.AuditStore``.

It shares the connections of the history.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final

import msgspec
from sqlalchemy import ColumnElement, Row, func, or_, select, text, tuple_

from gorilla.service.audit.records import AuditKind, AuditPage, AuditQuery, AuditRecord
from gorilla.storage import history_search
from gorilla.storage.history import (
    FIND_TIMEOUT_MS,
    WRITE_TIMEOUT_MS,
    PostgresHistory,
    encoding_of,
)
from gorilla.storage.rows import as_datetime, as_ms, readable, writable
from gorilla.storage.tables import history_audit as audit
from gorilla.wire.names import spellings

_ADD: Final = text(
    "INSERT INTO history_audit (cluster_id, id, node, kind, identity, address, operation,"
    " missing_right, target, said_by, reason, outcome, times, first_at, last_at)"
    " SELECT :cluster, r.id, r.node, r.kind, r.identity, r.address, r.operation, r.right,"
    " r.target, r.by, r.reason, r.outcome, r.count, to_timestamp(r.first_ms / 1000.0),"
    " to_timestamp(r.last_ms / 1000.0)"
    " FROM jsonb_to_recordset(CAST(:rows AS jsonb)) AS r(id bigint, node text, kind text,"
    ' identity text, address text, operation text, "right" text, target text, "by" text,'
    " reason text, outcome text, count bigint, first_ms bigint, last_ms bigint)"
    " ON CONFLICT (cluster_id, id) DO UPDATE SET"
    " times = GREATEST(history_audit.times, EXCLUDED.times),"
    " last_at = GREATEST(history_audit.last_at, EXCLUDED.last_at)"
)


class PostgresAudit:
    """The audit trails of any number of clusters, written by all of their nodes."""

    def __init__(self, history: PostgresHistory, fencing_counter: Callable[[], int] = int) -> None:
        """Use the connections of ``history``, which also closes them.

        The cluster's ``fencing_counter`` tells what it was restored from before its history does.
        """
        self._fencing_counter = fencing_counter
        self._history = history

    async def add(self, cluster_id: str, records: Sequence[AuditRecord]) -> None:
        """Store records, or the new counts of those that are stored already."""
        # Rows are changed in the same order everywhere, so two nodes never wait for each other.
        rows = msgspec.json.encode(sorted(records, key=lambda record: record.id)).decode()
        async with self._history.transaction(WRITE_TIMEOUT_MS) as connection:
            sent = writable(rows, encoding_of(connection), backslash=r"\\")
            await connection.execute(_ADD, {"cluster": cluster_id, "rows": sent})

    async def find(self, cluster_id: str, question: AuditQuery) -> AuditPage:
        """Answer a question from the records of a cluster and of those it was restored from."""
        async with self._history.transaction(FIND_TIMEOUT_MS) as connection:
            encoding = encoding_of(connection)
            line = await history_search.clusters(connection, cluster_id, self._fencing_counter())
            wanted = (
                select(audit)
                .where(*_matching(question, encoding))
                .order_by(audit.c.first_at.desc(), audit.c.id.desc())
                .limit(question.limit + 1)
            )
            rows: list[Row[Any]] = []
            for one in line:  # only within one cluster does the index give the order
                rows += await connection.execute(wanted.where(audit.c.cluster_id == one))
        rows.sort(key=attrgetter("first_at", "id"), reverse=True)
        found = tuple(_record(row, encoding) for row in rows[: question.limit])
        return AuditPage(found, len(rows) > question.limit)


def _matching(question: AuditQuery, encoding: str) -> "list[ColumnElement[bool]]":
    conditions: list[ColumnElement[bool]] = [audit.c.kind.in_(question.kinds)]
    if AuditKind.DEADLOCK in question.kinds:
        for prefixes in (spellings(question.prefix), question.seen):
            if prefixes is not None:
                found = (func.starts_with(audit.c.target, writable(p, encoding)) for p in prefixes)
                conditions.append(or_(audit.c.kind != AuditKind.DEADLOCK, *found))
    if question.from_ms is not None:
        conditions.append(audit.c.last_at >= as_datetime(question.from_ms))
    if question.to_ms is not None:
        conditions.append(audit.c.first_at <= as_datetime(question.to_ms))
    if question.identity is not None:
        conditions.append(audit.c.identity == writable(question.identity, encoding))
    if question.before is not None:
        at_ms, number = question.before
        place = tuple_(audit.c.first_at, audit.c.id)
        conditions.append(place < tuple_(as_datetime(at_ms), number))
    return conditions


def _record(row: "Row[Any]", encoding: str) -> AuditRecord:
    return AuditRecord(
        id=row.id,
        node=row.node,
        kind=AuditKind(row.kind),
        identity=readable(row.identity, encoding),
        address=row.address,
        operation=row.operation,
        right=row.missing_right,
        target=None if row.target is None else readable(row.target, encoding),
        by=readable(row.said_by, encoding),
        reason=readable(row.reason, encoding),
        outcome=row.outcome,
        count=row.times,
        first_ms=as_ms(row.first_at),
        last_ms=as_ms(row.last_at),
    )
