"""Corrects the stored row counts of a cluster's history after somebody else has deleted rows."""

from typing import Final, Self

import msgspec
from msgspec.structs import replace
from sqlalchemy import Table, Text, func, literal_column, select
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.history.records import HistoryState
from gorilla.storage.revisions import HORIZONS_REVISION, schema_revision
from gorilla.storage.tables import (
    history_holds as holds,
    history_horizons as horizons,
    history_waits as waits,
    is_of_cluster,
)

COUNTED_ROWS_PER_STEP_MAX: Final = 200_000
"""Maximum number of rows of each table that one step counts; the history is written in between."""

_UNTRACKED_COUNT_LIFETIME_MS: Final = 3_600_000
"""How long a count is trusted on a schema without the triggers that record deletions."""


class _TableCount(msgspec.Struct, frozen=True):
    rows: int = 0
    last_key: int = -1
    is_complete: bool = False


class RowCount(msgspec.Struct, frozen=True, kw_only=True):
    """A node's count of a cluster's rows, which is valid until somebody else deletes rows.

    Once the count is complete and stored in the cursor, writers keep the stored counts right.
    """

    files: tuple[int, ...] = ()
    """The files of the tables, which ``TRUNCATE`` replaces."""
    last_deletion: str | None = None
    """Identifies the last transaction that deleted rows of the cluster."""
    holds: _TableCount = _TableCount()
    waits: _TableCount = _TableCount()

    @property
    def is_complete(self) -> bool:
        return self.holds.is_complete and self.waits.is_complete

    @property
    def is_in_progress(self) -> bool:
        return self.holds.rows + self.waits.rows > 0 and not self.is_complete

    async def validate(
        self, connection: AsyncConnection, cluster_id: str, state: HistoryState
    ) -> "RowCount":
        """Return this count if it is still valid, else an empty count.

        No other deletion can commit from now until the transaction ends, unless it is the
        cluster's first deletion: before that, there is no horizon to lock.
        """
        last_deletion = await _lock_last_deletion(connection, cluster_id, state)
        file_nodes = select(*(func.pg_relation_filenode(table.name) for table in (holds, waits)))
        files = tuple((await connection.execute(file_nodes)).one())
        is_valid = (files, last_deletion) == (self.files, self.last_deletion)
        return self if is_valid else RowCount(files=files, last_deletion=last_deletion)

    async def count_next_rows(self, connection: AsyncConnection, cluster_id: str) -> Self:
        return replace(
            self,
            holds=await _count_next_rows(connection, holds, cluster_id, self.holds),
            waits=await _count_next_rows(connection, waits, cluster_id, self.waits),
        )

    async def accept_own_deletions(
        self, connection: AsyncConnection, cluster_id: str, state: HistoryState
    ) -> Self:
        """Keep a complete count valid after deletions that the stored counts reflect."""
        # Without a horizon to lock, somebody else may have deleted rows since ``validate``.
        if not self.is_complete or self.last_deletion is None:
            return self
        return replace(self, last_deletion=await _lock_last_deletion(connection, cluster_id, state))


async def _lock_last_deletion(
    connection: AsyncConnection, cluster_id: str, state: HistoryState
) -> str | None:
    """Lock the horizon's row, which the trigger of every deletion rewrites; return its version."""
    if schema_revision(connection) < HORIZONS_REVISION:
        return f"hour {state.written_ms // _UNTRACKED_COUNT_LIFETIME_MS}"
    version = (
        select(literal_column("xmin").cast(Text))
        .where(horizons.c.cluster_id == cluster_id, horizons.c.subject == "entries")
        .with_for_update()
    )
    return (await connection.execute(version)).scalar_one_or_none()


async def _count_next_rows(
    connection: AsyncConnection, table: Table, cluster_id: str, counted: _TableCount
) -> _TableCount:
    key = table.primary_key.columns[1]
    chunk = (
        select(key.label("key"))
        .where(is_of_cluster(table, cluster_id), key > counted.last_key)
        .order_by(key)
        .limit(COUNTED_ROWS_PER_STEP_MAX)
        .subquery()
    )
    totals = select(func.count(), func.coalesce(func.max(chunk.c.key), counted.last_key))
    rows, last_key = (await connection.execute(totals)).one()
    return _TableCount(counted.rows + rows, last_key, rows < COUNTED_ROWS_PER_STEP_MAX)
