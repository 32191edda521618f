"""The audit trail in PostgreSQL: implements ``service.audit.records.AuditStore``.

It shares its connection pool with the history store.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, func, or_, select, text, tuple_

from gorilla.service.audit.records import AuditKind, AuditPage, AuditQuery, AuditRecord
from gorilla.storage import history_search
from gorilla.storage.history import (
    FIND_TIMEOUT_MS,
    WRITE_TIMEOUT_MS,
    PostgresHistory,
    server_encoding,
)
from gorilla.storage.rows import (
    JsonRowSource,
    escape_for_encoding,
    ms_to_datetime,
    records_to_json,
    row_to_record,
)
from gorilla.storage.tables import history_audit as audit, is_of_cluster
from gorilla.wire.names import unicode_spellings

_AUDIT_ROW_SOURCE: Final = JsonRowSource(audit.c)
_UPSERT_RECORDS: Final = text(
    f"INSERT INTO history_audit {_AUDIT_ROW_SOURCE.select()} FROM {_AUDIT_ROW_SOURCE.source}"
    " ON CONFLICT (cluster_id, id) DO UPDATE SET"
    " times = GREATEST(history_audit.times, EXCLUDED.times),"
    " last_at = GREATEST(history_audit.last_at, EXCLUDED.last_at)"
)


class PostgresAudit:
    """The audit trails of any number of clusters, written by all of their nodes."""

    def __init__(self, history: PostgresHistory, fencing_counter: Callable[[], int] = int) -> None:
        """Share the connections of ``history``, which remains responsible for closing them.

        ``fencing_counter`` identifies the cluster's predecessor before its own history has begun.
        """
        self._fencing_counter = fencing_counter
        self._history = history

    async def add(self, cluster_id: str, records: Sequence[AuditRecord]) -> None:
        # Rows are changed in the same order everywhere, so two nodes never wait for each other.
        ordered = sorted(records, key=attrgetter("id"))
        async with self._history.transaction(WRITE_TIMEOUT_MS) as connection:
            sent = records_to_json(ordered, server_encoding(connection))
            await connection.execute(_UPSERT_RECORDS, {"cluster": cluster_id, "rows": sent})

    async def find(self, cluster_id: str, query: AuditQuery) -> AuditPage:
        async with self._history.transaction(FIND_TIMEOUT_MS) as connection:
            encoding = server_encoding(connection)
            counter = self._fencing_counter()
            parts = await history_search.read_lineage(connection, cluster_id, counter)
            lineage = {cluster_id, *(part.cluster_id for part in parts)}
            wanted = (
                select(audit)
                .where(*_query_conditions(query, encoding))
                .order_by(audit.c.first_at.desc(), audit.c.id.desc())
                .limit(query.limit + 1)
            )
            rows: list[Row[Any]] = []
            for one in lineage:  # only within one cluster does the index give the order
                rows += await connection.execute(wanted.where(is_of_cluster(audit, one)))
            since_ms = await history_search.read_complete_since_ms(
                connection, parts, self._history.keep_rows, query.kinds
            )
        rows.sort(key=attrgetter("first_at", "id"), reverse=True)
        found = tuple(row_to_record(AuditRecord, row, encoding) for row in rows[: query.limit])
        return AuditPage(found, len(rows) > query.limit, since_ms)


def _query_conditions(query: AuditQuery, encoding: str) -> "list[ColumnElement[bool]]":
    conditions: list[ColumnElement[bool]] = [audit.c.kind.in_(query.kinds)]
    if AuditKind.DEADLOCK in query.kinds:
        for prefixes in (unicode_spellings(query.prefix), query.seen):
            if prefixes is not None:
                found = (
                    func.starts_with(audit.c.target, escape_for_encoding(p, encoding))
                    for p in prefixes
                )
                conditions.append(or_(audit.c.kind != AuditKind.DEADLOCK, *found))
    if query.from_ms is not None:
        conditions.append(audit.c.last_at >= ms_to_datetime(query.from_ms))
    if query.to_ms is not None:
        conditions.append(audit.c.first_at <= ms_to_datetime(query.to_ms))
    if query.identity is not None:
        conditions.append(audit.c.identity == escape_for_encoding(query.identity, encoding))
    if query.before is not None:
        at_ms, number = query.before
        place = tuple_(audit.c.first_at, audit.c.id)
        conditions.append(place < tuple_(ms_to_datetime(at_ms), number))
    return conditions
