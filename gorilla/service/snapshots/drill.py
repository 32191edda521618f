"""Support for restore drills: a scratch cluster's state, and what a real restore would miss.

Nothing here changes the archive or the history.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from gorilla.domain.outcomes import Session
from gorilla.domain.restore import build_restored_state
from gorilla.domain.state.snapshot_format import FrozenTable
from gorilla.domain.table import LockTable
from gorilla.service.history.records import HistoryQuery, HistoryStore, Hold
from gorilla.service.snapshots.archive import CLOCK_SKEW_ALLOWANCE_MS, StoredSnapshot

DRILL_TTL_MARGIN_MS: Final = 24 * 3600 * 1000
"""Extra lifetime of the locks in a scratch cluster, so that none expires before it is compared."""

MISSING_LOCKS_MAX: Final = 10_000
"""Maximum number of missing locks that a drill counts."""

_PAGE_SIZE: Final = 1_000


class GrantsSinceSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The locks granted after a snapshot that are still held, according to the history."""

    holds: Sequence[Hold]
    """The holds, newest first; at most ``MISSING_LOCKS_MAX``."""
    is_complete: bool
    """Whether ``holds`` is not truncated and the history has no gap since the snapshot."""
    until_ms: int
    """Wall time of the last event in the history."""


def build_drill_state(table: LockTable, hold_ms: int, wall_ms: int) -> tuple[bytes, ...]:
    """Return the first state of a scratch cluster, encoded as by ``FrozenState.chunks``.

    It equals the state of a real restore, except that no fencing tokens are reserved in the archive
    and the locks last longer.
    """
    made = build_restored_state(
        table, table.fencing_counter, hold_ms, wall_ms, spare_ms=DRILL_TTL_MARGIN_MS
    )
    return tuple(made.chunks())


def find_part_changed_by_restore(snapshot_state: FrozenTable, restored_state: FrozenTable) -> str:
    """Name the first part of the state, other than locks, that a restore changed; "" if none.

    Args:
        snapshot_state: The state in the snapshot.
        restored_state: The state that a restored node has.

    """
    parts = {
        "sessions": (_comparable_sessions(snapshot_state), _comparable_sessions(restored_state)),
        "policies": (snapshot_state.policies, restored_state.policies),
        "checkpoints": (list(snapshot_state.checkpoints), list(restored_state.checkpoints)),
        "labels": (
            (list(snapshot_state.runs), snapshot_state.work),
            (list(restored_state.runs), restored_state.work),
        ),
        "access tokens": (snapshot_state.access, restored_state.access),
    }
    return next((part for part, (before, after) in parts.items() if before != after), "")


def _comparable_sessions(state: FrozenTable) -> list[Session]:
    """Return the sessions without the times and the secret that a restore may replace."""
    return [
        msgspec.structs.replace(one, id="", expires_at_ms=0, expires_wall_ms=0)
        for one in state.sessions
    ]


async def find_grants_since_snapshot(
    history: HistoryStore, snapshot: StoredSnapshot, last_event: int
) -> GrantsSinceSnapshot | None:
    """Return the locks that a restore of ``snapshot`` would miss; None if they are unknown.

    Args:
        last_event: Number of the snapshot's last event; the history must reach that far.

    Raises:
        ArchiveError: The history query failed.

    """
    query = HistoryQuery(
        is_ended=False,
        began_from_ms=max(0, snapshot.taken_ms - CLOCK_SKEW_ALLOWANCE_MS),
        limit=_PAGE_SIZE,
    )
    holds: list[Hold] = []
    while True:
        found = await history.find(snapshot.cluster_id, query)
        if found.state is None or found.state.number < last_event:
            return None
        page = [one for one in found.entries if isinstance(one, Hold)]
        holds += [one for one in page if one.fencing_token > snapshot.fencing_counter]
        if not found.has_more or len(holds) >= MISSING_LOCKS_MAX:
            break
        query = msgspec.structs.replace(query, before=page[-1].sort_key())
    # A history that other clusters have begun to prune is marked unsettled, and also lacks open
    # holds.
    has_gap = found.state.unsettled_ms is not None or any(
        gap.last_number > last_event for gap in found.gaps
    )
    return GrantsSinceSnapshot(
        holds=holds[:MISSING_LOCKS_MAX],
        is_complete=not (found.has_more or has_gap),
        until_ms=found.state.at_ms,
    )
