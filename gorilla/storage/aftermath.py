"""Reads what the history and the audit trail recorded after a snapshot, for a restore."""

from collections.abc import Collection, Sequence
from typing import Any, Final

from sqlalchemy import (
    ARRAY,
    BigInteger,
    Row,
    and_,
    any_,
    case,
    desc,
    func,
    literal,
    null,
    or_,
    select,
)
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.audit.records import AuditKind
from gorilla.service.audit.trail import OUTCOME_DONE
from gorilla.service.history.records import HistoryState, Hold
from gorilla.service.snapshots.archive import (
    CLOCK_SKEW_ALLOWANCE_MS,
    DISMISS_MACHINE_OPERATION,
    FORGET_RUNS_OPERATION,
    LEAVE_JOB_OPERATION,
    PAUSE_JOB_OPERATION,
    RESUME_JOB_OPERATION,
    RETIRE_JOB_OPERATION,
    MachineDeparture,
    PauseChange,
    PostSnapshotHistory,
    RunRemoval,
    StoredSnapshot,
    TokenChange,
    TokenOperation,
)
from gorilla.storage.database import has_table
from gorilla.storage.history_horizon import DEFAULT_KEEP_ROWS, read_pruning_horizon_ms
from gorilla.storage.history_search import COLUMN_REVISIONS, hold_columns
from gorilla.storage.revisions import OUTCOMES_REVISION, SCHEMA_REVISION_SQL
from gorilla.storage.rows import (
    datetime_to_ms,
    ms_to_datetime,
    row_to_record,
    unescape_for_encoding,
)
from gorilla.storage.tables import (
    clusters,
    history_audit as audit,
    history_cursors as cursors,
    history_gaps as gaps,
    history_holds as holds,
)
from gorilla.wire.problems import ProblemCode

REPLAYED_JOB_RUNS_MAX: Final = 100_000
"""Maximum number of job runs, and of their removals, that a restore replays (the newest)."""

HOLDS_SEARCHED_MAX: Final = 1_000_000
"""Maximum number of recent lock holds that are searched for the longest lease timeout."""

_POSSIBLY_APPLIED_OUTCOMES: Final = (
    OUTCOME_DONE,
    ProblemCode.OUTCOME_UNKNOWN.value,
    ProblemCode.INTERNAL.value,
)


async def read_token_changes(
    connection: AsyncConnection, cluster_id: str, from_ms: int
) -> Sequence[TokenChange] | None:
    """Return the access token changes of a cluster and of clusters restored from it, in order.

    Return None if the cluster has no audit trail.
    """
    if not await has_table(connection, audit):
        return None
    cluster_ids = await _read_restored_cluster_ids(connection, cluster_id)
    acts = await _read_audited_actions(
        connection, [cluster_id, *cluster_ids], from_ms, [act.value for act in TokenOperation]
    )
    changes = [
        TokenChange(TokenOperation(x.operation), x.target, datetime_to_ms(x.first_at)) for x in acts
    ]
    return changes if changes or cluster_ids else None


async def read_post_snapshot_history(
    connection: AsyncConnection, snapshot: StoredSnapshot, last_event: int, tokens: Collection[int]
) -> PostSnapshotHistory | None:
    """Read the job runs, and their removals, recorded after ``snapshot``; None if unavailable."""
    revision = (await connection.execute(select(SCHEMA_REVISION_SQL))).scalar_one()
    connection.info[SCHEMA_REVISION_SQL.name] = revision
    if revision < OUTCOMES_REVISION:
        return None
    cluster_ids = await _read_restored_cluster_ids(connection, snapshot.cluster_id)
    if not cluster_ids:
        return None
    # Ignore runs in a restored copy with another name: they did not do this cluster's work.
    named = await connection.execute(select(clusters).where(clusters.c.cluster_id.in_(cluster_ids)))
    names = {row.cluster_id: row.name for row in named}
    own = names.get(snapshot.cluster_id)
    cluster_ids = [one for one in cluster_ids if own is None or names.get(one, own) == own]
    encoding = str(await connection.scalar(select(func.current_setting("server_encoding"))))
    runs = await _read_job_runs(connection, cluster_ids, revision, snapshot.fencing_counter, tokens)
    from_ms = snapshot.taken_ms - CLOCK_SKEW_ALLOWANCE_MS
    acts = await _read_audited_actions(
        connection,
        cluster_ids,
        from_ms,
        (FORGET_RUNS_OPERATION, RETIRE_JOB_OPERATION),
        REPLAYED_JOB_RUNS_MAX,
    )
    pauses = await _read_audited_actions(
        connection,
        cluster_ids,
        snapshot.taken_ms,
        (PAUSE_JOB_OPERATION, RESUME_JOB_OPERATION),
        REPLAYED_JOB_RUNS_MAX,
    )
    departures = await _read_audited_actions(
        connection,
        cluster_ids,
        snapshot.taken_ms,
        (LEAVE_JOB_OPERATION, DISMISS_MACHINE_OPERATION),
        REPLAYED_JOB_RUNS_MAX,
    )
    states = (
        await connection.execute(select(cursors).where(cursors.c.cluster_id.in_(cluster_ids)))
    ).all()
    gap = select(gaps).where(gaps.c.cluster_id.in_(cluster_ids), gaps.c.last_number > last_event)
    state = next(one for one in states if one.cluster_id == snapshot.cluster_id)
    has_gap = state.began_number > last_event + 1 or await connection.scalar(select(gap.exists()))
    has_gap = has_gap or await _may_have_pruned_history_since(connection, states, snapshot.taken_ms)
    hold_count, unknown_count, longest_ms = await _read_longest_lease_timeout(
        connection, cluster_ids, revision
    )
    # A hold that was restored has a row in each cluster; the one with an outcome comes last.
    records = (row_to_record(Hold, row, encoding) for row in reversed(runs))
    return PostSnapshotHistory(
        until_ms=max(datetime_to_ms(one.at) for one in states),
        is_complete=not has_gap
        and max(map(len, (runs, acts, pauses, departures))) < REPLAYED_JOB_RUNS_MAX,
        runs=list({hold.fencing_token: hold for hold in records}.values()),
        run_removals=[
            RunRemoval(
                lock=unescape_for_encoding(act.target, encoding),
                retires=act.operation == RETIRE_JOB_OPERATION,
                reason=unescape_for_encoding(act.reason, encoding),
                at_ms=datetime_to_ms(act.first_at),
            )
            for act in acts
        ],
        pause_changes=[
            PauseChange(
                lock=unescape_for_encoding(act.target, encoding),
                pauses=act.operation == PAUSE_JOB_OPERATION,
                by=unescape_for_encoding(_name_actor(act.said_by, act.identity), encoding),
                reason=unescape_for_encoding(act.reason, encoding),
                at_ms=datetime_to_ms(act.first_at),
            )
            for act in pauses
        ],
        departures=[_row_to_departure(act, encoding) for act in departures],
        hold_count=hold_count,
        longest_timeout_ms=longest_ms,
        unknown_timeout_count=unknown_count,
        now_ms=datetime_to_ms(
            (await connection.execute(select(func.clock_timestamp()))).scalar_one()
        ),
    )


def _row_to_departure(act: "Row[Any]", encoding: str) -> MachineDeparture:
    return MachineDeparture(
        lock=unescape_for_encoding(act.target, encoding),
        is_dismissal=act.operation == DISMISS_MACHINE_OPERATION,
        by=unescape_for_encoding(_name_actor(act.said_by, act.identity), encoding),
        reason=unescape_for_encoding(act.reason, encoding),
        at_ms=datetime_to_ms(act.first_at),
    )


def _name_actor(by: str, identity: str) -> str:
    return f"{by} ({identity})" if by and identity and by != identity else by or identity


async def _may_have_pruned_history_since(
    connection: AsyncConnection, history_states: Sequence["Row[Any]"], since_ms: int
) -> bool:
    """Return whether holds or audit records that ended after ``since_ms`` may have been pruned."""
    horizons_ms = [
        await read_pruning_horizon_ms(
            connection, row.cluster_id, row_to_record(HistoryState, row), DEFAULT_KEEP_ROWS, kinds
        )
        for row in history_states
        for kinds in ((), (AuditKind.ACT,))
    ]
    return max(horizons_ms) > since_ms


async def _read_restored_cluster_ids(connection: AsyncConnection, cluster_id: str) -> list[str]:
    """Return the ids of a cluster and all clusters restored from it; empty if it has no history."""
    line = select(cursors.c.cluster_id).where(cursors.c.cluster_id == cluster_id)
    later = line.cte(recursive=True)
    later = later.union(
        select(cursors.c.cluster_id).where(cursors.c.predecessor == later.c.cluster_id)
    )
    return list(await connection.scalars(select(later.c.cluster_id)))


async def _read_audited_actions(
    connection: AsyncConnection,
    cluster_ids: Sequence[str],
    from_ms: int,
    operations: Sequence[str],
    limit: int | None = None,
) -> Sequence["Row[Any]"]:
    """Return the latest audited actions that did or may have taken effect, oldest first."""
    wanted = (
        select(audit)
        .where(
            audit.c.cluster_id.in_(cluster_ids),
            audit.c.first_at >= ms_to_datetime(from_ms),
            audit.c.kind == AuditKind.ACT.value,
            audit.c.operation.in_(operations),
            audit.c.outcome.in_(_POSSIBLY_APPLIED_OUTCOMES),
            audit.c.target.is_not(None),
        )
        .order_by(desc(audit.c.first_at), desc(audit.c.id))
        .limit(limit)
    )
    return (await connection.execute(wanted)).all()[::-1]


async def _read_job_runs(
    connection: AsyncConnection,
    cluster_ids: Sequence[str],
    revision: int,
    after_token: int,
    tokens: Collection[int],
) -> Sequence["Row[Any]"]:
    """Return the job runs' holds whose fencing token is above ``after_token`` or in ``tokens``."""
    token = holds.c.fencing_token
    wanted = (
        select(*hold_columns(revision))
        .where(
            holds.c.cluster_id.in_(cluster_ids),
            holds.c.once_for.is_not(None),
            or_(token > after_token, token == any_(literal(list(tokens), ARRAY(BigInteger)))),
        )
        .order_by(desc(token), holds.c.outcome.is_(None))
        .limit(REPLAYED_JOB_RUNS_MAX)
    )
    return (await connection.execute(wanted)).all()


async def _read_longest_lease_timeout(
    connection: AsyncConnection, cluster_ids: Sequence[str], revision: int
) -> tuple[int, int, int]:
    """Return how many holds were searched, how many have an unknown timeout, and the longest."""
    is_unextended = holds.c.extensions == 0
    recorded_ms = holds.c.timeout_ms if revision >= COLUMN_REVISIONS["timeout_ms"] else null()
    granted_ms = func.extract("epoch", holds.c.until_at - holds.c.granted_at) * 1_000
    timeout_ms = case(
        # Before 0.4.0, a row had only the last deadline, which says nothing about an extension.
        (
            holds.c.until_at.is_not(None),
            func.coalesce(recorded_ms, case((is_unextended, granted_ms))),
        ),
        # The row of a lifted gap is no hold.
        (and_(is_unextended, holds.c.session == 0), 0),
        # The hold lasts as long as its session. If it was extended, the recorded timeout may be
        # that of an earlier, shorter lease.
        (is_unextended, recorded_ms),
    )
    latest = (
        select(timeout_ms.label("ms"))
        .where(holds.c.cluster_id.in_(cluster_ids))
        .order_by(desc(holds.c.fencing_token))
        .limit(HOLDS_SEARCHED_MAX)
        .subquery()
    )
    wanted = select(func.count(), func.count(latest.c.ms), func.max(latest.c.ms))
    count, known, longest = (await connection.execute(wanted)).one()
    return count, count - known, max(0, round(longest or 0))
