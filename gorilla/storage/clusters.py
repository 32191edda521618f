"""What a database knows of its clusters, also with the tables of an earlier release or none."""

from collections.abc import Sequence
from typing import Final

import msgspec
from sqlalchemy import Table, desc, func, select
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.domain.limits import FENCING_EPOCH
from gorilla.service.audit.records import AuditKind
from gorilla.service.audit.trail import DONE
from gorilla.service.snapshots.keeper import KnownCluster, StoredSnapshot, TokenAct, TokenChange
from gorilla.storage.history_times import milliseconds, moment
from gorilla.storage.tables import (
    clusters,
    history_audit as audit,
    history_cursors as cursors,
    restores,
    snapshots,
)
from gorilla.wire.problems import ProblemCode

_MAY_BE_DONE: Final = (DONE, ProblemCode.OUTCOME_UNKNOWN.value, ProblemCode.INTERNAL.value)


async def register(connection: AsyncConnection, cluster_id: str, name: str) -> bool:
    """Record the name of a cluster; return False if there is no table for it yet."""
    if not await exists(connection, clusters):
        return False
    adding = postgresql.insert(clusters).values(cluster_id=cluster_id, name=name)
    await connection.execute(
        adding.on_conflict_do_update(index_elements=["cluster_id"], set_={"name": name})
    )
    return True


async def known(connection: AsyncConnection) -> list[KnownCluster]:
    """Return every cluster that has left a trace, the one that stored a snapshot last first."""
    names: dict[str, str | None] = {}
    if await exists(connection, cursors):
        names |= dict.fromkeys(await connection.scalars(select(cursors.c.cluster_id)))
    if await exists(connection, clusters):
        names |= {row.cluster_id: row.name for row in await connection.execute(select(clusters))}
    stored = await _stored(connection) if await exists(connection, snapshots) else []
    found = [msgspec.structs.replace(one, name=names.pop(one.id, None)) for one in stored]
    return found + [KnownCluster(id=one, name=name) for one, name in sorted(names.items())]


async def _stored(connection: AsyncConnection) -> list[KnownCluster]:
    """Return the clusters that have snapshots, without their names."""
    own = snapshots.c.cluster_id
    ranked = select(
        snapshots,
        func.row_number()
        .over(partition_by=own, order_by=(desc(snapshots.c.applied_index), desc(snapshots.c.id)))
        .label("place"),
        func.max(snapshots.c.stored_at).over(partition_by=own).label("last_at"),
    ).subquery()
    wanted = select(ranked).where(ranked.c.place == 1).order_by(desc(ranked.c.id))
    rows = (await connection.execute(wanted)).all()
    last_at = {row.cluster_id: row.last_at for row in rows}
    # A cluster that stored a snapshot after it was restored elsewhere was not lost.
    lost = {
        row.fencing_floor: row.cluster_id
        for row in await connection.execute(select(restores))
        if row.cluster_id in last_at and last_at[row.cluster_id] <= row.restored_at
    }
    return [
        KnownCluster(
            id=row.cluster_id,
            newest=msgspec.convert(row, StoredSnapshot, from_attributes=True),
            replaces=lost.get(row.fencing_counter - row.fencing_counter % FENCING_EPOCH),
        )
        for row in rows
    ]


async def token_changes(
    connection: AsyncConnection, cluster_id: str, from_ms: int
) -> Sequence[TokenChange] | None:
    """Return what was done to tokens in a cluster and in those restored from it, in order.

    None if it has no audit trail.
    """
    if not await exists(connection, audit):
        return None
    line = select(cursors.c.cluster_id).where(cursors.c.cluster_id == cluster_id)
    later = line.cte(recursive=True)
    later = later.union(
        select(cursors.c.cluster_id).where(cursors.c.predecessor == later.c.cluster_id)
    )
    ids = list(await connection.scalars(select(later.c.cluster_id)))
    wanted = (
        select(audit.c.operation, audit.c.target, audit.c.first_at)
        .where(
            audit.c.cluster_id.in_([cluster_id, *ids]),
            audit.c.first_at >= moment(from_ms),
            audit.c.kind == AuditKind.ACT.value,
            audit.c.operation.in_([act.value for act in TokenAct]),
            audit.c.outcome.in_(_MAY_BE_DONE),
            audit.c.target.is_not(None),
        )
        .order_by(audit.c.first_at, audit.c.id)
    )
    changes = [
        TokenChange(TokenAct(row.operation), row.target, milliseconds(row.first_at))
        for row in await connection.execute(wanted)
    ]
    return changes if changes or ids else None


async def exists(connection: AsyncConnection, table: Table) -> bool:
    """Return whether a migration has created the table."""
    return bool(await connection.scalar(select(func.to_regclass(table.name).is_not(None))))
