"""The lock history in PostgreSQL: implements ``service.history.records.HistoryStore``."""

import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import cache
from typing import Any, Final

import msgspec
from sqlalchemy import Select, TextClause, bindparam, func, insert, select, text, update
from sqlalchemy.dialects import postgresql
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.errors import ArchiveError
from gorilla.service.history.records import (
    HistoryChanges,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryStart,
    HistoryState,
    Hold,
    Retention,
    WriterTerm,
)
from gorilla.storage import history_pruning, history_search
from gorilla.storage._history_clusters import classify_other_clusters
from gorilla.storage._history_counts import RowCount
from gorilla.storage.database import (
    LOCK_TIMEOUT_MS,
    LOCK_TIMEOUT_SQLSTATE,
    Database,
    transaction_settings,
)
from gorilla.storage.history_horizon import DEFAULT_KEEP_ROWS
from gorilla.storage.history_search import read_state
from gorilla.storage.revisions import (
    AUDIT_REVISION,
    HORIZONS_REVISION,
    SCHEMA_REVISION_SQL,
    missing_migration,
    schema_revision,
)
from gorilla.storage.rows import (
    JsonRowSource,
    datetime_to_ms,
    ms_to_datetime,
    records_to_json,
    row_to_record,
    unescape_for_encoding,
)
from gorilla.storage.tables import (
    history_cursors as cursors,
    history_gaps,
    history_holds,
    history_waits,
    is_of_cluster,
)

log = logging.getLogger("gorilla.storage.history")

WRITE_TIMEOUT_MS: Final = 15_000
FIND_TIMEOUT_MS: Final = 4_000
"""Timeout of one statement of a search: a query that takes longer is too broad."""

IDLE_TIMEOUT_MS: Final = 10_000
"""How long a node that hangs in a transaction may block other writers before the server aborts the
transaction."""

_PRUNING_LOCK_TIMEOUT_MS: Final = 100
"""How long pruning waits for an operator's ``DELETE``, which in turn waits for the horizon's row.
This is far below PostgreSQL's ``deadlock_timeout``, so that the pruning gives way."""

_CALL_TIMEOUT_S: Final = 30.0
_ENCODING_INFO_KEY: Final = "gorilla_encoding"


_CLUSTER_SQL: Final = "(SELECT CAST(:cluster AS text))"
"""The cluster's id, hidden from the planner; ``tables.is_of_cluster`` says why."""

_GRANTED_AT_SQL: Final = (
    "CASE WHEN h.is_grant_known THEN h.granted_at"
    " ELSE LEAST(h.granted_at, to_timestamp(r.granted_ms / 1000.0)) END"
)

_CLOSE_LOST_HOLDS_SQL: Final = text(
    "UPDATE history_holds SET ended_at = GREATEST(granted_at, :now, :since), ended_by = 'unknown',"  # noqa: S608
    " last_seen_at = GREATEST(granted_at, :since), extensions = NULL"
    f" WHERE cluster_id = {_CLUSTER_SQL} AND fencing_token = ANY(CAST(:tokens AS bigint[]))"
    " AND ended_at IS NULL"
)
"""The statement that closes holds which ended during a gap in the history, with the end reason
``unknown``. A later end event overwrites that reason."""

# Statements are built once, because building one takes as long as running it.
_UPDATE_CURSOR_SQL: Final = (
    update(cursors)
    .where(cursors.c.cluster_id == bindparam("cluster"))
    .values(
        written_at=text("now()"),
        hold_count=cursors.c.hold_count + bindparam("holds"),
        wait_count=cursors.c.wait_count + bindparam("waits"),
    )
    .returning(cursors)
)
_SELECT_CURSOR_IF_UNLOCKED: Final = (
    select(cursors.c.number)
    .where(cursors.c.cluster_id == bindparam("cluster"))
    .with_for_update(read=True, key_share=True, skip_locked=True)
)

_WAITS_JSON: Final = JsonRowSource(history_waits.c)
_INSERT_WAITS_SQL: Final = text(
    f"WITH added AS (INSERT INTO history_waits {_WAITS_JSON.select()} FROM {_WAITS_JSON.source}"  # noqa: S608
    " RETURNING 1) SELECT count(*) FROM added"
)


class _HoldStatements:
    """The SQL statements that write lock holds. Each is idempotent within its transaction.

    Attributes:
        add: Adds holds whose grants are known. A row exists already if the hold was seen before its
            grant was written.
        seen: Adds holds found in the lock table. Everything but their extension count is known.
        change: Changes holds that were granted in earlier events, or adds them if the grant may be
            in a gap. After a gap, and until it is settled, the number of extensions is unknown:
            some may be in the gap.

    """

    def __init__(self, revision: int) -> None:
        sent = JsonRowSource(history_search.hold_columns(revision))
        # Not every event or lease provides these columns, so stored values are preserved.
        added = [name for name in sent.names if name in history_search.COLUMN_REVISIONS]
        merges = {name: "GREATEST" if name == "timeout_ms" else "COALESCE" for name in added}
        counted, uncounted = sent.select(), sent.select(extensions="NULL")
        replace = "ON CONFLICT (cluster_id, fencing_token) DO UPDATE SET " + ", ".join(
            f"{name} = {merges[name]}(EXCLUDED.{name}, history_holds.{name})"
            if name in added
            else f"{name} = EXCLUDED.{name}"
            for name in sent.names
        )
        count_new = (
            "RETURNING (xmax = 0) AS is_new) SELECT count(*) FILTER (WHERE is_new) FROM added"
        )
        self.add = text(
            f"WITH added AS (INSERT INTO history_holds {counted} FROM {sent.source}"
            f" {replace} {count_new}"
        )
        self.seen = text(
            f"WITH added AS (INSERT INTO history_holds {uncounted} FROM {sent.source}"
            f" {replace} WHERE history_holds.ended_at IS NULL {count_new}"
        )
        kept = "".join(
            f" {name} = {merges[name]}({sent.values[name]}, h.{name})," for name in added
        )
        self.change = text(
            f"WITH sent AS MATERIALIZED (SELECT * FROM {sent.source}),"  # noqa: S608
            " changed AS (UPDATE history_holds AS h SET"
            f"{kept} granted_at = {_GRANTED_AT_SQL},"
            " extensions = CASE WHEN :settled THEN h.extensions + r.extensions END,"
            " until_at = CASE WHEN r.extensions > 0 THEN to_timestamp(r.until_ms / 1000.0)"
            " ELSE h.until_at END,"
            " ended_at = CASE WHEN r.ended_ms IS NULL THEN h.ended_at"
            f" ELSE GREATEST({_GRANTED_AT_SQL}, to_timestamp(r.ended_ms / 1000.0)) END,"
            " ended_by = COALESCE(r.ended_by, h.ended_by),"
            " end_reason = COALESCE(r.end_reason, h.end_reason),"
            " forced_by = COALESCE(r.forced_by, h.forced_by),"
            " held_ms = COALESCE(r.held_ms, h.held_ms),"
            " last_seen_at = CASE WHEN r.ended_ms IS NULL THEN h.last_seen_at END"
            f" FROM sent AS r WHERE h.cluster_id = {_CLUSTER_SQL}"
            " AND h.fencing_token = r.fencing_token"
            " RETURNING h.fencing_token),"
            f" added AS (INSERT INTO history_holds {uncounted} FROM sent AS r WHERE NOT EXISTS"
            " (SELECT FROM changed WHERE changed.fencing_token = r.fencing_token)"
            " RETURNING 1) SELECT count(*) FROM added"
        )


_HOLD_STATEMENTS: Final = {
    revision: _HoldStatements(revision) for revision in range(2, HORIZONS_REVISION + 1)
}
"""The SQL statements that write holds, for each supported schema revision."""


class PostgresHistory(Database):
    """The history of any number of clusters, written by any number of nodes.

    A writer first locks the cluster's row in ``history_cursors``, so writers are serialised and
    each sees the previous writes.
    """

    def __init__(self, url: str, keep_rows: int = DEFAULT_KEEP_ROWS) -> None:
        """Use the database at ``url``; ``keep_rows`` is the configured limit on history rows."""
        super().__init__(url)
        self.keep_rows = keep_rows
        self._has_warned = False
        self._row_counts: dict[str, RowCount] = {}

    async def state(self, cluster_id: str) -> HistoryState | None:
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await read_state(connection, cluster_id)
            if state is not None:
                busy_ms = await _read_time_if_write_in_progress(connection, cluster_id)
                if busy_ms is not None:
                    return msgspec.structs.replace(state, written_ms=busy_ms)
            return state

    async def missing_migration(self) -> str | None:
        """Describe the data that an outdated schema does not record; None if it is current."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            return missing_migration(schema_revision(connection))

    async def begin(self, writer: WriterTerm, start: HistoryStart) -> HistoryState:
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            at = ms_to_datetime(start.at_ms)
            values = {
                "cluster_id": writer.cluster_id,
                "number": start.number,
                "at": at,
                "term": writer.term,
                "began_number": start.number + 1,
                "began_at": None if start.is_whole else at,
                "unsettled_since": None if start.is_whole else at,
                "predecessor": await history_search.find_predecessor_cluster(
                    connection, writer.cluster_id, start.fencing_floor
                ),
            }
            adding = postgresql.insert(cursors).values(values).on_conflict_do_nothing()
            if (await connection.execute(adding)).rowcount:
                await history_pruning.reconcile_orphaned_rows(
                    connection, writer.cluster_id, start.number
                )
            return await _lock_cursor(connection, writer)

    async def append(self, writer: WriterTerm, after: int, changes: HistoryChanges) -> HistoryState:
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _lock_cursor(connection, writer)
            if state.number != after or state.term > writer.term:
                return state
            holds = await _write_hold_changes(connection, writer, state, changes.holds)
            waits = await _execute_bulk(connection, _INSERT_WAITS_SQL, writer, changes.waits)
            return await _move_cursor(
                connection,
                writer,
                number=changes.last_number,
                at=ms_to_datetime(changes.last_ms),
                holds=holds,
                waits=waits,
            )

    async def record_gap(self, writer: WriterTerm, gap: HistoryGap) -> HistoryState:
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _lock_cursor(connection, writer)
            if state.number != gap.first_number - 1 or state.term > writer.term:
                return state
            since_ms = gap.from_ms if state.unsettled_ms is None else state.unsettled_ms
            values = {
                "cluster_id": writer.cluster_id,
                "first_number": gap.first_number,
                "last_number": gap.last_number,
                "from_at": ms_to_datetime(gap.from_ms),
                "to_at": ms_to_datetime(gap.to_ms),
            }
            await connection.execute(insert(history_gaps).values(values))
            return await _move_cursor(
                connection,
                writer,
                number=gap.last_number,
                at=ms_to_datetime(gap.to_ms),
                unsettled_since=ms_to_datetime(since_ms),
            )

    async def open_holds(
        self, cluster_id: str, after: int, limit: int
    ) -> Sequence[tuple[int, str]]:
        wanted = (
            select(history_holds.c.fencing_token, history_holds.c.resource)
            .where(
                is_of_cluster(history_holds, cluster_id),
                history_holds.c.ended_at.is_(None),
                history_holds.c.fencing_token > after,
            )
            .order_by(history_holds.c.fencing_token)
            .limit(limit)
        )
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            encoding, rows = server_encoding(connection), await connection.execute(wanted)
            return [
                (row.fencing_token, unescape_for_encoding(row.resource, encoding)) for row in rows
            ]

    async def reconcile_holds(
        self,
        writer: WriterTerm,
        after: int,
        *,
        seen: Sequence[Hold] = (),
        lost: Sequence[int] = (),
        now_ms: int = 0,
        is_done: bool = False,
    ) -> HistoryState:
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _lock_cursor(connection, writer)
            if state.number != after or state.term > writer.term or state.unsettled_ms is None:
                return state
            statements = _HOLD_STATEMENTS[schema_revision(connection)]
            added = await _execute_bulk(connection, statements.seen, writer, seen)
            if lost:
                values = {
                    "cluster": writer.cluster_id,
                    "tokens": list(lost),
                    "now": ms_to_datetime(now_ms),
                    "since": ms_to_datetime(state.unsettled_ms),
                }
                await connection.execute(_CLOSE_LOST_HOLDS_SQL, values)
            done = {"unsettled_since": None} if is_done else {}
            return await _move_cursor(connection, writer, holds=added, **done)

    async def prune(self, writer: WriterTerm, keep: Retention, rows_max: int) -> int:
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _lock_cursor(connection, writer)
            if state.term > writer.term:
                return 0
            # Warn here, because every node prunes soon after it starts, and no CLI command does.
            if not self._has_warned and (missing := missing_migration(schema_revision(connection))):
                log.warning("%s: run `gorillad migrate`", missing)
                self._has_warned = True
            # Use the last writer's term, because pruning writes no events.
            writer = WriterTerm(writer.cluster_id, state.term)
            count = self._row_counts.get(writer.cluster_id, RowCount())
            try:
                async with connection.begin_nested():
                    pruned, count = await _prune(connection, writer, state, count, keep, rows_max)
            except DBAPIError as error:
                if getattr(error.orig, "sqlstate", None) != LOCK_TIMEOUT_SQLSTATE:
                    raise
                log.warning("pruning is postponed: another connection has locked history rows")
                await _move_cursor(connection, writer)
                return 0
        self._row_counts[writer.cluster_id] = count  # only now, after the commit
        return pruned

    async def find(self, cluster_id: str, query: HistoryQuery) -> HistoryPage:
        async with self.transaction(FIND_TIMEOUT_MS) as connection:
            encoding = server_encoding(connection)
            return await history_search.find(
                connection, cluster_id, query, encoding, self.keep_rows
            )

    @asynccontextmanager
    async def transaction(self, statement_ms: int) -> AsyncIterator[AsyncConnection]:
        """Run statements as one transaction with timeouts, and translate the driver's errors.

        The connection's ``info`` is filled for :func:`server_encoding` and :func:`schema_revision`.
        """
        async with self.connect(_CALL_TIMEOUT_S) as connection:
            first = _transaction_setup(statement_ms, LOCK_TIMEOUT_MS, IDLE_TIMEOUT_MS)
            begun = (await connection.execute(first)).one()
            connection.info[_ENCODING_INFO_KEY] = begun.encoding
            connection.info[SCHEMA_REVISION_SQL.name] = begun.gorilla_revision
            yield connection


@cache
def _transaction_setup(statement_ms: int, lock_ms: int, idle_ms: int) -> "Select[Any]":
    """Return the statement that sets a transaction's timeouts and reads encoding and revision."""
    limits = transaction_settings(
        statement_timeout=statement_ms,
        lock_timeout=min(statement_ms, lock_ms),
        idle_in_transaction_session_timeout=idle_ms,
        jit="off",  # compiling a condition on many prefixes takes longer than the query
    )
    return limits.add_columns(SCHEMA_REVISION_SQL)


def server_encoding(connection: AsyncConnection) -> str:
    """Return PostgreSQL's name of the server's encoding."""
    return str(connection.info[_ENCODING_INFO_KEY])


async def _lock_cursor(connection: AsyncConnection, writer: WriterTerm) -> HistoryState:
    """Read the cluster's history position, and lock its row until the transaction ends."""
    state = await read_state(connection, writer.cluster_id, is_locked=True)
    if state is None:
        # The row was deleted; the writer will begin the history again.
        raise ArchiveError("the database has lost the position of this cluster's history")
    return state


async def _move_cursor(
    connection: AsyncConnection, writer: WriterTerm, **values: object
) -> HistoryState:
    """Update the history's cursor row; ``holds`` and ``waits`` are added to its row counts."""
    given = {"cluster": writer.cluster_id, "term": writer.term, "holds": 0, "waits": 0, **values}
    return row_to_record(HistoryState, (await connection.execute(_UPDATE_CURSOR_SQL, given)).one())


async def _prune(
    connection: AsyncConnection,
    writer: WriterTerm,
    stored: HistoryState,
    count: RowCount,
    keep: Retention,
    rows_max: int,
) -> tuple[int, RowCount]:
    """Run a step of pruning; return the result of ``HistoryStore.prune``, and the new count."""
    cluster_id, state, own_keep = writer.cluster_id, stored, keep
    await connection.execute(transaction_settings(lock_timeout=_PRUNING_LOCK_TIMEOUT_MS))
    was_counting = count.is_in_progress
    count = await count.validate(connection, cluster_id, stored)
    stored_rows = stored.hold_count + stored.wait_count
    if was_counting and not count.is_in_progress:
        # Somebody is deleting rows, and would void a new count too: skip the row limit this time.
        own_keep = msgspec.structs.replace(keep, rows=stored_rows)
    # Deletions by others leave the stored counts too high, which matters only at the row limit.
    if stored_rows > own_keep.rows and not count.is_complete:
        count = await count.count_next_rows(connection, cluster_id)
        if not count.is_complete:
            await _move_cursor(connection, writer)
            return rows_max, count
        state = msgspec.structs.replace(
            stored, hold_count=count.holds.rows, wait_count=count.waits.rows
        )
    holds, waits = await history_pruning.prune(connection, cluster_id, state, own_keep, rows_max)
    count = await count.accept_own_deletions(connection, cluster_id, stored)
    await _move_cursor(
        connection,
        writer,
        holds=state.hold_count - holds - stored.hold_count,
        waits=state.wait_count - waits - stored.wait_count,
    )
    left = rows_max - holds - waits
    others = await classify_other_clusters(connection, cluster_id, keep)
    left -= await history_pruning.prune_predecessors(connection, others, keep, left)
    left -= await history_pruning.prune_inactive_clusters(connection, others, keep, left)
    if left and schema_revision(connection) >= AUDIT_REVISION:
        left -= await history_pruning.prune_audit(connection, cluster_id, others, keep, left)
    return rows_max - left, count


async def _write_hold_changes(
    connection: AsyncConnection, writer: WriterTerm, state: HistoryState, holds: Sequence[Hold]
) -> int:
    """Write new and changed lock holds; return the number of rows inserted."""
    granted = [hold for hold in holds if hold.is_grant_known]
    others = [hold for hold in holds if not hold.is_grant_known]
    statements = _HOLD_STATEMENTS[schema_revision(connection)]
    added = await _execute_bulk(connection, statements.add, writer, granted)
    is_settled = state.unsettled_ms is None
    return added + await _execute_bulk(
        connection, statements.change, writer, others, settled=is_settled
    )


async def _execute_bulk(
    connection: AsyncConnection,
    statement: TextClause,
    writer: WriterTerm,
    rows: Sequence[msgspec.Struct],
    **more: bool,
) -> int:
    """Execute a bulk statement for ``rows``, if any; return the number of rows inserted."""
    if not rows:
        return 0
    values = {
        "cluster": writer.cluster_id,
        "rows": records_to_json(rows, server_encoding(connection)),
        **more,
    }
    added: int = (await connection.execute(statement, values)).scalar_one()
    return added


async def _read_time_if_write_in_progress(
    connection: AsyncConnection, cluster_id: str
) -> int | None:
    """Return the database's time if the cluster's history is being written right now, else None."""
    if (
        await connection.execute(_SELECT_CURSOR_IF_UNLOCKED, {"cluster": cluster_id})
    ).one_or_none() is not None:
        return None
    return datetime_to_ms((await connection.execute(select(func.now()))).scalar_one())
