"""The pruning horizon: the time since which a cluster's history and audit trail are complete.

Triggers record the latest end time of the deleted rows. For the period before the migration that
added the triggers, the horizon is estimated from the remaining rows, and may be too late.
"""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.config.sections import HistorySection
from gorilla.service.audit.records import INCIDENT_KINDS, TRAIL_KINDS, AuditKind
from gorilla.service.history.records import HistoryState
from gorilla.storage.history_pruning import AUDIT_ROWS_MAX, pruning_order_column
from gorilla.storage.revisions import HORIZONS_REVISION, schema_revision
from gorilla.storage.rows import datetime_to_ms
from gorilla.storage.tables import (
    history_audit as audit,
    history_holds as holds,
    history_horizons as horizons,
    is_of_cluster,
)

DEFAULT_KEEP_ROWS: Final = HistorySection().keep_rows
"""The limit on history rows to assume when the nodes' configuration is not available."""

_HISTORY_ROWS_HORIZON_KEY: Final = "entries"
_UNTRACKED_PRUNING_HORIZON_KEY: Final = "unrecorded"

_AT_ROW_LIMIT_FRACTION: Final = 0.9
"""Fraction of the row limit above which a table is assumed to have been pruned to that limit."""

_OLDEST_HOLDS_SAMPLE_SIZE: Final = 20
"""Number of the oldest remaining holds used to estimate how far the history was pruned."""


async def read_pruning_horizon_ms(
    connection: AsyncConnection,
    cluster_id: str,
    state: HistoryState,
    keep_rows: int,
    kinds: Sequence[AuditKind],
) -> int:
    """Return the pruning horizon (all pruned rows ended before it), or 0 if none were pruned.

    Args:
        keep_rows: The configured limit on history rows.
        kinds: The kinds of audit records to consider; if empty, holds and waits are considered.

    """
    known = {_UNTRACKED_PRUNING_HORIZON_KEY: max(state.at_ms, state.written_ms) + 1}
    if schema_revision(connection) >= HORIZONS_REVISION:
        wanted = select(horizons).where(horizons.c.cluster_id == cluster_id)
        known = {
            row.subject: datetime_to_ms(row.until_at) + 1
            for row in await connection.execute(wanted)
        }
    recorded_ms = max(known.get(subject, 0) for subject in kinds or (_HISTORY_ROWS_HORIZON_KEY,))
    unrecorded_ms = known.get(_UNTRACKED_PRUNING_HORIZON_KEY, 0)
    if unrecorded_ms <= recorded_ms:
        return recorded_ms
    # At the row limit, earlier releases delete what began first, even if it has only just ended.
    if await _is_at_row_limit(connection, cluster_id, state, keep_rows, kinds):
        return unrecorded_ms
    # Rows that were deleted for their age ended before every hold that remains.
    oldest = (
        select(holds.c.ended_at)
        .where(is_of_cluster(holds, cluster_id), holds.c.ended_at.is_not(None))
        .order_by(pruning_order_column(connection, holds))
        .limit(_OLDEST_HOLDS_SAMPLE_SIZE)
    )
    first_ms = min(map(datetime_to_ms, await connection.scalars(oldest)), default=unrecorded_ms)
    return max(recorded_ms, min(first_ms, unrecorded_ms))


async def _is_at_row_limit(
    connection: AsyncConnection,
    cluster_id: str,
    state: HistoryState,
    keep_rows: int,
    kinds: Sequence[AuditKind],
) -> bool:
    if not kinds:
        return state.hold_count + state.wait_count >= _AT_ROW_LIMIT_FRACTION * keep_rows
    sharing_limit = TRAIL_KINDS if kinds[0] in TRAIL_KINDS else INCIDENT_KINDS
    counting = select(func.count()).where(
        audit.c.cluster_id == cluster_id, audit.c.kind.in_(sharing_limit)
    )
    count = (await connection.execute(counting)).scalar_one()
    return count >= _AT_ROW_LIMIT_FRACTION * min(keep_rows, AUDIT_ROWS_MAX)
