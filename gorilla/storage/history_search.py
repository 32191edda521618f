"""Searches the history of a cluster and of the clusters from which it was restored."""

import sys
from collections.abc import Iterable, Sequence
from datetime import timedelta
from operator import attrgetter
from typing import Any, Final

import msgspec
from sqlalchemy import (
    ARRAY,
    BigInteger,
    Column,
    ColumnElement,
    DateTime,
    Integer,
    Row,
    Select,
    Table,
    any_,
    bindparam,
    column,
    exists,
    false,
    func,
    literal,
    literal_column,
    or_,
    select,
    text,
    true,
    tuple_,
    values,
)
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.service.audit.records import AuditKind
from gorilla.service.history.records import (
    GAPS_PER_QUERY_MAX,
    EndedBy,
    EndedWait,
    HistoryEntryKind,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryState,
    Hold,
)
from gorilla.storage.history_horizon import read_pruning_horizon_ms
from gorilla.storage.revisions import (
    AUDIT_REVISION,
    HORIZONS_REVISION,
    OUTCOMES_REVISION,
    missing_migration,
    schema_revision,
)
from gorilla.storage.rows import (
    UNRESTRICTED_ENCODINGS,
    escape_for_encoding,
    ms_to_datetime,
    row_to_record,
)
from gorilla.storage.tables import (
    DURATION_BUCKET_BOUNDS_S,
    duration_bucket_sql,
    history_cursors as cursors,
    history_gaps,
    history_holds as holds,
    history_waits as waits,
    is_of_cluster,
    restores,
)
from gorilla.wire.names import unicode_spellings

ANCESTORS_MAX: Final = 8
"""Maximum number of predecessor clusters, linked by restores, that a search includes."""

NAME_INDEX_ROWS_MAX: Final = 5_000
"""Below this many rows under all prefixes, a search uses the name index instead of the time
index."""

COLUMN_REVISIONS: Final = {
    "identity": AUDIT_REVISION,
    **dict.fromkeys(
        ("outcome", "exit_code", "signal", "once_for", "checkpoint_at"), OUTCOMES_REVISION
    ),
    **dict.fromkeys(
        ("timeout_ms", "period_s", "due_at", "time_zone", "grace_ms"), HORIZONS_REVISION
    ),
}
"""The schema revision that added each column of the holds table. Writes to an older schema omit the
column."""

_SURROGATE_CODE_POINTS: Final = range(0xD800, 0xE000)


class _ClusterInRestoreChain(msgspec.Struct, frozen=True):
    cluster_id: str
    state: HistoryState
    until_ms: int
    """The wall time at which the cluster restored from this one began, or 0 for the current
    cluster."""


def hold_columns(revision: int) -> "list[Column[Any]]":
    """Return the columns that the holds table has at a schema revision."""
    return [one for one in holds.c if COLUMN_REVISIONS.get(one.name, 0) <= revision]


_SELECT_STATE: Final = select(cursors).where(cursors.c.cluster_id == bindparam("cluster"))
_SELECT_STATE_FOR_UPDATE: Final = _SELECT_STATE.with_for_update()


async def read_state(
    connection: AsyncConnection, cluster_id: str, *, is_locked: bool = False
) -> HistoryState | None:
    """Read the state of a cluster's history; with ``is_locked``, lock it against other writers."""
    wanted = _SELECT_STATE_FOR_UPDATE if is_locked else _SELECT_STATE
    row = (await connection.execute(wanted, {"cluster": cluster_id})).one_or_none()
    return None if row is None else row_to_record(HistoryState, row)


async def find(
    connection: AsyncConnection,
    cluster_id: str,
    query: HistoryQuery,
    encoding: str,
    keep_rows: int,
) -> HistoryPage:
    """Run a history query; ``keep_rows`` is the row limit configured on the nodes."""
    revision = schema_revision(connection)
    lineage = await _read_restore_chain(connection, cluster_id)
    if not lineage:
        return HistoryPage(
            state=None,
            entries=(),
            has_more=False,
            gaps=(),
            began_ms=None,
            missing_migration=missing_migration(revision),
        )
    entries: tuple[Hold, ...] | tuple[EndedWait, ...]
    rows: Sequence[Row[Any]]
    if query.outcome and (
        query.kind is HistoryEntryKind.WAIT or revision < COLUMN_REVISIONS["outcome"]
    ):
        rows, entries = (), ()
    elif query.kind is HistoryEntryKind.WAIT:
        rows = await _read_rows(connection, waits, lineage, query, encoding, waits.c)
        entries = tuple(row_to_record(EndedWait, row, encoding) for row in rows[: query.limit])
    else:
        columns = hold_columns(revision)
        rows = await _read_rows(connection, holds, lineage, query, encoding, columns)
        parts = {cluster.cluster_id: cluster for cluster in lineage}
        found = (row_to_record(Hold, row, encoding) for row in rows[: query.limit])
        entries = tuple(_end_hold_if_cluster_lost(hold, parts[hold.cluster_id]) for hold in found)
    return HistoryPage(
        state=lineage[0].state,
        entries=entries,
        has_more=len(rows) > query.limit,
        gaps=await _read_gaps(connection, lineage, query),
        began_ms=await read_complete_since_ms(connection, lineage, keep_rows),
        missing_migration=missing_migration(revision),
    )


async def read_complete_since_ms(
    connection: AsyncConnection,
    lineage: Sequence[_ClusterInRestoreChain],
    keep_rows: int,
    kinds: Sequence[AuditKind] = (),
) -> int | None:
    """Return the time since which the history is complete, or None if nothing is missing.

    Call this after reading the rows, so that it covers what was deleted in the meantime. The last
    two arguments are those of :func:`read_pruning_horizon_ms`.
    """
    if not lineage:
        return None
    first = lineage[-1].state
    # If the first one has a predecessor, the history of that predecessor is gone.
    since_ms = _history_start_ms(first) if first.predecessor else first.began_ms or 0
    for cluster in lineage:
        pruned_ms = await read_pruning_horizon_ms(
            connection, cluster.cluster_id, cluster.state, keep_rows, kinds
        )
        since_ms = max(since_ms, min(pruned_ms, cluster.until_ms or pruned_ms))
    return since_ms or None


async def read_lineage(
    connection: AsyncConnection, cluster_id: str, fencing_counter: int
) -> list[_ClusterInRestoreChain]:
    """Return a cluster, unless it has no history yet, and the clusters it was restored from."""
    lineage = await _read_restore_chain(connection, cluster_id)
    lost = (
        None if lineage else await find_predecessor_cluster(connection, cluster_id, fencing_counter)
    )
    return lineage if lost is None else await _read_restore_chain(connection, lost)


async def find_predecessor_cluster(
    connection: AsyncConnection, cluster_id: str, fencing_counter: int
) -> str | None:
    """Return the id of the cluster that ``cluster_id`` was restored from, or None if unknown."""
    floor = restores.c.fencing_floor
    wanted = (
        select(restores)
        .where(floor <= fencing_counter, floor > fencing_counter - FENCING_EPOCH_SIZE)
        .order_by(floor.desc())
        .limit(1)
    )
    row = (await connection.execute(wanted)).one_or_none()
    if row is None or row.snapshot_id == 0 or row.cluster_id == cluster_id:
        return None
    # A restore without the database leaves no row, so the nearest one may be another cluster's.
    taken = exists().where(
        cursors.c.predecessor == row.cluster_id,
        cursors.c.began_number > row.fencing_floor,
        cursors.c.cluster_id != cluster_id,
    )
    return None if await connection.scalar(select(taken)) else str(row.cluster_id)


async def _read_restore_chain(
    connection: AsyncConnection, cluster_id: str
) -> list[_ClusterInRestoreChain]:
    """Return a cluster and the clusters it was restored from, the newest first."""
    lineage: list[_ClusterInRestoreChain] = []
    wanted: str | None = cluster_id
    until_ms = 0
    while wanted is not None and len(lineage) <= ANCESTORS_MAX:
        state = await read_state(connection, wanted)
        if state is None or any(cluster.cluster_id == wanted for cluster in lineage):
            break
        lineage.append(_ClusterInRestoreChain(wanted, state, until_ms))
        wanted, until_ms = state.predecessor, _history_start_ms(state)
    return lineage


def _history_start_ms(state: HistoryState) -> int:
    """Return the wall time at which a cluster's history began or, if unknown, of its last event."""
    return state.at_ms if state.began_ms is None else state.began_ms


async def _read_rows(
    connection: AsyncConnection,
    table: Table,
    lineage: Sequence[_ClusterInRestoreChain],
    query: HistoryQuery,
    encoding: str,
    columns: "Iterable[ColumnElement[Any]]",
) -> "Sequence[Row[Any]]":
    """Read up to ``query.limit + 1`` matching rows; the extra row shows that more follow.

    Each cluster has a query of its own: only within one does an index give the order.
    """
    began, number = _sort_key(table)
    prefixes = _indexed_prefixes(connection, query, encoding)
    rows: list[Row[Any]] = []
    # Whatever was open in a lost cluster has ended with it.
    searched = lineage[:1] if query.is_ended is False else lineage
    for at, cluster in enumerate(searched):
        wanted = select(*columns).where(
            *_cluster_conditions(table, cluster, lineage[:at]),
            *_time_conditions(table, cluster, query),
            *_page_conditions(table, query, rows),
        )
        few = None
        if prefixes:
            few = await _find_by_name_index(connection, table, cluster.cluster_id, prefixes)
        order = began
        if few is None:
            wanted = wanted.where(*_prefix_conditions(table, query, encoding))
        else:
            wanted = wanted.where(number == any_(literal(few, ARRAY(BigInteger))))
            order = began + timedelta()  # keeps PostgreSQL off the index of time
        wanted = wanted.where(*_field_conditions(table, cluster, query, encoding))
        ordered = wanted.order_by(order.desc(), number.desc()).limit(query.limit + 1)
        from_ms = query.from_ms if query.at_ms is None else query.at_ms
        if from_ms is None or few is not None or schema_revision(connection) < HORIZONS_REVISION:
            rows += await connection.execute(ordered)
            continue
        # Only long rows can have begun before this time and still have been in progress.
        recent = began >= ms_to_datetime(from_ms - DURATION_BUCKET_BOUNDS_S[0] * 1_000)
        found = (await connection.execute(ordered.where(recent))).all()
        rows += found
        if len(found) <= query.limit:
            long_rows = _select_long_lasting_rows(ordered.where(~recent), table, from_ms)
            rows += await connection.execute(long_rows.limit(query.limit + 1))
    rows.sort(key=attrgetter(began.name, number.name), reverse=True)
    return rows[: query.limit + 1]


def _page_conditions(
    table: Table, query: HistoryQuery, found: "Sequence[Row[Any]]"
) -> "list[ColumnElement[bool]]":
    """Return conditions for rows that can be on the page, given the rows of later clusters."""
    began, number = _sort_key(table)
    conditions: list[ColumnElement[bool]] = []
    if query.before is not None:
        at_ms, last = query.before
        conditions.append(tuple_(began, number) < tuple_(ms_to_datetime(at_ms), last))
    if len(found) > query.limit:
        # Otherwise a predecessor's search would skip over every hold that the restore brought back.
        newest_first = sorted(map(attrgetter(began.name), found), reverse=True)
        conditions.append(began >= newest_first[query.limit])
    return conditions


def _select_long_lasting_rows(base_query: "Select[Any]", table: Table, at_ms: int) -> "Select[Any]":
    """Return a query for long holds or waits, with a separate time range per duration bucket."""
    began, number = _sort_key(table)
    earliest = [
        ms_to_datetime(at_ms - length_s * 1_000) for length_s in DURATION_BUCKET_BOUNDS_S[1:]
    ]
    classes = values(
        column("class", Integer), column("earliest", DateTime(timezone=True)), name="classes"
    ).data(list(enumerate([*earliest, ms_to_datetime(0)], 1)))
    own_class = literal_column(duration_bucket_sql(began.name), Integer)
    found = base_query.where(
        own_class > 0, own_class == classes.c["class"], began >= classes.c.earliest
    ).lateral()
    newest_first = found.c[began.name].desc(), found.c[number.name].desc()
    return select(found).select_from(classes.join(found, true())).order_by(*newest_first)


def _sort_key(table: Table) -> "tuple[ColumnElement[Any], ColumnElement[Any]]":
    if table is holds:
        return holds.c.granted_at, holds.c.fencing_token
    return waits.c.began_at, waits.c.number


def _cluster_conditions(
    table: Table, cluster: _ClusterInRestoreChain, later_clusters: Sequence[_ClusterInRestoreChain]
) -> "list[ColumnElement[bool]]":
    """Return SQL conditions for a cluster's rows, excluding rows continued after a restore."""
    conditions = [is_of_cluster(table, cluster.cluster_id)]
    if later_clusters:
        conditions.append(_sort_key(table)[0] < ms_to_datetime(cluster.until_ms))
    if later_clusters and table is holds:
        # The restore brought the hold back, and its row continues in the later cluster.
        later = holds.alias("later")
        for successor in later_clusters:
            continued = select(later.c.fencing_token).where(
                is_of_cluster(later, successor.cluster_id),
                later.c.fencing_token == holds.c.fencing_token,
            )
            # The offset makes this a lookup per row; a join may read all of the successor's rows.
            conditions.append(~continued.offset(0).exists())
    return conditions


def _time_conditions(
    table: Table, cluster: _ClusterInRestoreChain, query: HistoryQuery
) -> "list[ColumnElement[bool]]":
    """Return conditions for the query's time range and its ``is_ended`` filter."""
    began, _ = _sort_key(table)
    ended: ColumnElement[Any] = table.c.ended_at
    if cluster.until_ms:
        # A hold of a lost cluster ended with the cluster, as far as anybody knows.
        ended = func.coalesce(ended, ms_to_datetime(cluster.until_ms))
    conditions = []
    if query.to_ms is not None:
        conditions.append(began <= ms_to_datetime(query.to_ms))
    if query.began_from_ms is not None:
        conditions.append(began >= ms_to_datetime(query.began_from_ms))
    if query.from_ms is not None:
        conditions.append(or_(ended.is_(None), ended >= ms_to_datetime(query.from_ms)))
    if query.at_ms is not None:
        at = ms_to_datetime(query.at_ms)
        conditions += [began <= at, or_(ended.is_(None), ended > at)]
    if query.is_ended is not None:
        conditions.append(ended.is_not(None) if query.is_ended else ended.is_(None))
    return conditions


def _field_conditions(
    table: Table, cluster: _ClusterInRestoreChain, query: HistoryQuery, encoding: str
) -> "list[ColumnElement[bool]]":
    """Return conditions for the query's lock, owner, end reason and outcome."""
    conditions: list[ColumnElement[bool]] = []
    if query.resource is not None:
        names = [escape_for_encoding(one, encoding) for one in unicode_spellings(query.resource)]
        conditions.append(table.c.resource.in_(names))
    if query.owner is not None:
        conditions.append(table.c.owner == escape_for_encoding(query.owner, encoding))
    if query.ended_by is not None and table is holds:
        has_ended_so = holds.c.ended_by == query.ended_by.value
        if cluster.until_ms and query.ended_by is EndedBy.UNKNOWN:
            has_ended_so |= holds.c.ended_at.is_(None)  # see _end_hold_if_cluster_lost
        conditions.append(has_ended_so)
    if query.outcome is not None:
        conditions.append(holds.c.outcome == query.outcome)
    return conditions


def _prefix_conditions(
    table: Table, query: HistoryQuery, encoding: str
) -> "list[ColumnElement[bool]]":
    """Return conditions for the query's prefix and for the prefixes that the caller may see."""
    conditions: list[ColumnElement[bool]] = []
    if query.prefix:
        beginnings = [escape_for_encoding(one, encoding) for one in unicode_spellings(query.prefix)]
        conditions.append(or_(*(func.starts_with(table.c.resource, one) for one in beginnings)))
    if query.seen is not None:
        seen = [escape_for_encoding(one, encoding) for one in query.seen]
        of_seen = (func.starts_with(table.c.resource, one) for one in seen)
        conditions.append(or_(false(), *of_seen))
    return conditions


async def _read_gaps(
    connection: AsyncConnection, lineage: Sequence[_ClusterInRestoreChain], query: HistoryQuery
) -> tuple[HistoryGap, ...]:
    """Return the gaps in the requested time, including those between two clusters."""
    low_ms, high_ms = query.from_ms, query.to_ms
    if query.at_ms is not None:
        low_ms = high_ms = query.at_ms
    ids = [cluster.cluster_id for cluster in lineage]
    wanted = select(history_gaps).where(history_gaps.c.cluster_id.in_(ids))
    if low_ms is not None:
        wanted = wanted.where(history_gaps.c.to_at >= ms_to_datetime(low_ms))
    if high_ms is not None:
        wanted = wanted.where(history_gaps.c.from_at <= ms_to_datetime(high_ms))
    ordered = wanted.order_by(history_gaps.c.from_at.desc(), history_gaps.c.first_number.desc())
    rows = (await connection.execute(ordered.limit(GAPS_PER_QUERY_MAX))).all()
    found = [row_to_record(HistoryGap, row) for row in rows]
    found += [
        gap
        for gap in map(_gap_before_restore, lineage, lineage[1:])
        if (low_ms is None or gap.to_ms >= low_ms) and (high_ms is None or gap.from_ms <= high_ms)
    ]
    found.sort(key=lambda gap: (gap.from_ms, gap.first_number), reverse=True)
    return tuple(found[:GAPS_PER_QUERY_MAX])


def _gap_before_restore(
    later: _ClusterInRestoreChain, earlier: _ClusterInRestoreChain
) -> HistoryGap:
    """Return the gap between the last recorded event of a lost cluster and the restore."""
    began_ms = earlier.until_ms
    return HistoryGap(
        first_number=earlier.state.number + 1,
        last_number=max(later.state.began_number - 1, earlier.state.number + 1),
        from_ms=min(earlier.state.at_ms, began_ms),
        to_ms=began_ms,
    )


def _end_hold_if_cluster_lost(hold: Hold, cluster: _ClusterInRestoreChain) -> Hold:
    """Return ``hold``, marked as ended if it was still open when its cluster was lost."""
    if hold.ended_ms is None and cluster.until_ms:
        hold.ended_ms, hold.ended_by = max(cluster.until_ms, hold.granted_ms), EndedBy.UNKNOWN
        hold.last_seen_ms = max(hold.granted_ms, min(cluster.state.at_ms, hold.ended_ms))
    return hold


# A page is normally read in time order until it is full. For prefixes with few rows that scans the
# whole table, and PostgreSQL favours this plan more as the number of prefixes grows. So such rows
# are found through the name index.


def _indexed_prefixes(connection: AsyncConnection, query: HistoryQuery, encoding: str) -> list[str]:
    """Return lock name prefixes that cover all results; empty if the name index can't be used."""
    if query.resource is not None or encoding not in UNRESTRICTED_ENCODINGS:
        return []
    wanted = {
        max(one, seen, key=len)
        for one in unicode_spellings(query.prefix)
        for seen in (("",) if query.seen is None else query.seen)
        if one.startswith(seen) or seen.startswith(one)
    }
    if not wanted or not all(map(_prefix_upper_bound, wanted)):
        return []
    return sorted(wanted) if schema_revision(connection) >= OUTCOMES_REVISION else []


async def _find_by_name_index(
    connection: AsyncConnection, table: Table, cluster_id: str, prefixes: Sequence[str]
) -> list[int] | None:
    """Return the keys of the rows whose lock names have these prefixes; None if too many match."""
    number = table.primary_key.columns[1].name
    # Only constants are inserted into this text. With the order, and a limit that it does not know,
    # PostgreSQL follows the index and stops early.
    wanted = text(
        "SELECT array_agg(number) FROM (SELECT found.number"  # noqa: S608
        " FROM unnest(CAST(:lows AS text[]), CAST(:highs AS text[])) AS prefix(low, high),"
        f" LATERAL (SELECT {number} AS number FROM {table.name}"
        " WHERE cluster_id = (SELECT CAST(:cluster AS text))"  # see is_of_cluster
        " AND resource ~>=~ low AND resource ~<~ high ORDER BY resource USING ~<~"
        " LIMIT (SELECT :few)) AS found LIMIT :few) AS first"
    )
    highs = [_prefix_upper_bound(one) for one in prefixes]
    given = {
        "cluster": cluster_id,
        "lows": list(prefixes),
        "highs": highs,
        "few": NAME_INDEX_ROWS_MAX,
    }
    numbers: list[int] = await connection.scalar(wanted, given) or []
    return numbers if len(numbers) < NAME_INDEX_ROWS_MAX else None


def _prefix_upper_bound(prefix: str) -> str:
    """Return the smallest string greater than all that begin with ``prefix``; empty if none."""
    stem = prefix.rstrip(chr(sys.maxunicode))
    if not stem:
        return ""
    following = ord(stem[-1]) + 1
    return stem[:-1] + chr(
        _SURROGATE_CODE_POINTS.stop if following in _SURROGATE_CODE_POINTS else following
    )
