"""Deletes old rows of the history in bounded batches."""

from collections.abc import Sequence
from typing import Any, Final

from sqlalchemy import (
    ARRAY,
    ColumnElement,
    Table,
    Text,
    Update,
    and_,
    any_,
    delete,
    func,
    literal,
    or_,
    select,
    tuple_,
    union_all,
    update,
)
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.audit.records import INCIDENT_KINDS, TRAIL_KINDS, AuditKind
from gorilla.service.history.records import HistoryState, Retention
from gorilla.storage._history_clusters import SILENCE_OF_LOST_CLUSTER, OtherClusters
from gorilla.storage.database import days_ago
from gorilla.storage.revisions import HORIZONS_REVISION, schema_revision
from gorilla.storage.tables import (
    history_audit as audit,
    history_cursors as cursors,
    history_gaps as gaps,
    history_holds as holds,
    history_waits as waits,
    is_of_cluster,
)

_PRUNED_CLUSTERS_MAX: Final = 10

AUDIT_ROWS_MAX: Final = 200_000
"""Maximum number of audit records retained per cluster; incidents have a separate, equal limit."""


async def prune(
    connection: AsyncConnection,
    cluster_id: str,
    state: HistoryState,
    keep: Retention,
    rows_max: int,
) -> tuple[int, int]:
    """Delete a cluster's old history rows; return the numbers of holds and waits deleted.

    Rows past the retention period are deleted first, then the oldest rows above the row limit.
    """
    old_holds, old_waits = await _prune_by_age(connection, cluster_id, keep, rows_max)
    has_holds, has_waits = state.hold_count - old_holds, state.wait_count - old_waits
    surplus = min(rows_max - old_holds - old_waits, has_holds + has_waits - keep.rows)
    if surplus <= 0:
        return old_holds, old_waits
    of_waits = await _count_waits_in_oldest_rows(connection, cluster_id, surplus)
    ended = holds.c.ended_at.is_not(None)
    more_holds = await _delete(connection, holds, cluster_id, ended, surplus - of_waits)
    more_waits = await _delete(connection, waits, cluster_id, None, of_waits)
    return old_holds + more_holds, old_waits + more_waits


async def _prune_by_age(
    connection: AsyncConnection, cluster_id: str, keep: Retention, rows_max: int
) -> tuple[int, int]:
    """Delete a cluster's expired holds, waits and gaps; return the numbers of holds and waits."""
    oldest = days_ago(keep.days)
    holds_too_old, waits_too_old = (
        and_(table.c.ended_at < oldest, pruning_order_column(connection, table) < oldest)
        for table in (holds, waits)
    )
    old_holds = await _delete(connection, holds, cluster_id, holds_too_old, rows_max)
    old_waits = await _delete(connection, waits, cluster_id, waits_too_old, rows_max - old_holds)
    mine = gaps.c.cluster_id == cluster_id
    await connection.execute(delete(gaps).where(mine, gaps.c.to_at < oldest))
    return old_holds, old_waits


def pruning_order_column(connection: AsyncConnection, table: Table) -> "ColumnElement[Any]":
    """Return the column that orders rows for pruning: their end time, if it is indexed.

    Ordered by start time, a long hold would be deleted as soon as it ends, making the history
    incomplete for its whole duration.
    """
    if schema_revision(connection) >= HORIZONS_REVISION:
        return table.c.ended_at
    return holds.c.granted_at if table is holds else waits.c.began_at


async def _count_waits_in_oldest_rows(
    connection: AsyncConnection, cluster_id: str, rows: int
) -> int:
    """Count the waits among the ``rows`` oldest finished holds and waits, to prune both evenly."""
    of_each = (
        select(
            pruning_order_column(connection, table).label("at"),
            literal(table is waits).label("wait"),
        )
        .where(is_of_cluster(table, cluster_id), table.c.ended_at.is_not(None))
        .order_by("at")
        .limit(rows)
        for table in (holds, waits)
    )
    oldest = union_all(*of_each).order_by("at").limit(rows).subquery()
    return (await connection.execute(select(func.count()).where(oldest.c.wait))).scalar_one()


async def prune_predecessors(
    connection: AsyncConnection, others: OtherClusters, keep: Retention, rows_max: int
) -> int:
    """Delete expired rows of the lost clusters whose history this cluster continues."""
    if not others.predecessors:
        return 0
    still_lost = (
        select(cursors.c.cluster_id)
        .where(
            cursors.c.cluster_id.in_(others.predecessors),
            cursors.c.written_at <= func.now() - SILENCE_OF_LOST_CLUSTER,
        )
        .with_for_update(skip_locked=True)
    )
    left = rows_max
    for lost in (await connection.execute(still_lost)).scalars().all():
        pruned_holds, pruned_waits = await _prune_by_age(connection, lost, keep, left)
        left -= pruned_holds + pruned_waits
        if pruned_holds or pruned_waits:
            await connection.execute(_reduce_counts(lost, pruned_holds, pruned_waits))
    return rows_max - left


async def prune_inactive_clusters(
    connection: AsyncConnection,
    others: OtherClusters,
    keep: Retention,
    rows_max: int,
) -> int:
    """Delete rows of namesakes that have written nothing during the retention period."""
    wanted = (
        select(cursors.c.cluster_id)
        .where(
            _is_among(cursors, others.expired),
            cursors.c.written_at < days_ago(keep.days),
        )
        .limit(_PRUNED_CLUSTERS_MAX)
        # Two clusters that prune at the same time do not wait for each other.
        .with_for_update(skip_locked=True)
    )
    left = rows_max
    for other in (await connection.execute(wanted)).scalars().all():
        pruned_holds = await _delete(connection, holds, other, None, left)
        left -= pruned_holds
        pruned_waits = await _delete(connection, waits, other, None, left)
        left -= pruned_waits
        if left > 0:
            for table in (gaps, cursors):
                await connection.execute(delete(table).where(table.c.cluster_id == other))
        elif pruned_holds or pruned_waits:
            await _mark_history_partly_pruned(connection, other, pruned_holds, pruned_waits)
    return rows_max - left


async def prune_audit(
    connection: AsyncConnection,
    cluster_id: str,
    others: OtherClusters,
    keep: Retention,
    rows_max: int,
) -> int:
    """Delete up to ``rows_max`` audit records beyond the retention limits; return the count."""
    gone = 0
    for kinds in (TRAIL_KINDS, INCIDENT_KINDS):
        gone += await _prune_audit_kinds(
            connection, cluster_id, others, keep, rows_max - gone, kinds
        )
    return gone


async def _prune_audit_kinds(
    connection: AsyncConnection,
    cluster_id: str,
    others: OtherClusters,
    keep: Retention,
    rows_max: int,
    kinds: Sequence[AuditKind],
) -> int:
    oldest, is_mine = days_ago(keep.days), is_of_cluster(audit, cluster_id)
    surplus = (
        select(audit.c.first_at)
        .where(is_mine, audit.c.kind.in_(kinds))
        .order_by(audit.c.first_at.desc())
        .offset(min(keep.rows, AUDIT_ROWS_MAX))
        .limit(1)
        .scalar_subquery()
    )
    # Retain the last election before the retention period: it shows who led at its start.
    leaders = [
        _select_last_election(cluster_id, func.greatest(oldest, surplus)),
        *(_select_last_election(lost, oldest) for lost in others.predecessors),
    ]
    prunable = [cluster_id, *others.predecessors, *others.expired]
    is_old = and_(audit.c.last_at < oldest, _is_among(audit, prunable))
    chosen = (
        select(audit.c.cluster_id, audit.c.id)
        .where(
            audit.c.kind.in_(kinds),
            *(audit.c.id.is_distinct_from(leader) for leader in leaders),
            or_(is_old, and_(is_mine, audit.c.first_at <= surplus)),
        )
        .order_by(audit.c.first_at)
        .limit(rows_max)
        # A node that writes its records at the same time does not have to wait.
        .with_for_update(skip_locked=True)
    )
    gone = await connection.execute(
        delete(audit).where(tuple_(audit.c.cluster_id, audit.c.id).in_(chosen))
    )
    return gone.rowcount


def _select_last_election(cluster_id: str, until: "ColumnElement[Any]") -> "ColumnElement[int]":
    return (
        select(audit.c.id)
        .where(
            is_of_cluster(audit, cluster_id),
            audit.c.kind == AuditKind.ELECTION,
            audit.c.first_at <= until,
        )
        .order_by(audit.c.first_at.desc(), audit.c.id.desc())
        .limit(1)
        .scalar_subquery()
    )


def _is_among(table: Table, cluster_ids: list[str]) -> "ColumnElement[bool]":
    return table.c.cluster_id == any_(literal(cluster_ids, ARRAY(Text)))


def _reduce_counts(cluster_id: str, pruned_holds: int, pruned_waits: int) -> Update:
    return (
        update(cursors)
        .where(cursors.c.cluster_id == cluster_id)
        .values(
            hold_count=cursors.c.hold_count - pruned_holds,
            wait_count=cursors.c.wait_count - pruned_waits,
        )
    )


async def _mark_history_partly_pruned(
    connection: AsyncConnection, cluster_id: str, pruned_holds: int, pruned_waits: int
) -> None:
    """Flag a partly pruned history as needing reconciliation, in case its cluster writes again."""
    changing = _reduce_counts(cluster_id, pruned_holds, pruned_waits).values(
        unsettled_since=func.coalesce(cursors.c.unsettled_since, cursors.c.at)
    )
    await connection.execute(changing)


async def reconcile_orphaned_rows(
    connection: AsyncConnection, cluster_id: str, number: int
) -> None:
    """Make a new history cursor account for rows left behind when the previous one was deleted.

    The history will be rewritten after event ``number``.
    """
    for table, at in ((waits, waits.c.number), (gaps, gaps.c.first_number)):
        await connection.execute(delete(table).where(table.c.cluster_id == cluster_id, at > number))
    has_holds, has_waits = (
        select(func.count()).where(table.c.cluster_id == cluster_id).scalar_subquery()
        for table in (holds, waits)
    )
    counted = {"hold_count": has_holds, "wait_count": has_waits}
    mine = cursors.c.cluster_id == cluster_id
    await connection.execute(update(cursors).where(mine).values(counted))


async def _delete(
    connection: AsyncConnection,
    table: Table,
    cluster_id: str,
    condition: "ColumnElement[bool] | None",
    rows_max: int,
) -> int:
    """Delete up to ``rows_max`` rows, the oldest first."""
    if rows_max <= 0:
        return 0
    number = table.c.fencing_token if table is holds else table.c.number
    chosen = select(number).where(is_of_cluster(table, cluster_id))
    if condition is not None:
        chosen = chosen.where(condition)
    oldest = chosen.order_by(pruning_order_column(connection, table)).limit(rows_max)
    # With IN, PostgreSQL may join the chosen rows with the whole table.
    is_chosen = number == any_(func.array(oldest.scalar_subquery()))
    gone = await connection.execute(
        delete(table).where(is_of_cluster(table, cluster_id), is_chosen)
    )
    return gone.rowcount
