"""The SQL statements of the history's rows. Each can be repeated safely within its transaction."""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import func, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.history.records import HistoryState
from gorilla.storage.history_times import milliseconds, optional_milliseconds
from gorilla.storage.tables import history_cursors as cursors, history_holds as holds

_COLUMNS: Final = (
    "cluster_id, fencing_token, resource, owner, granted_at, is_grant_known, slots, session,"
    " waited_ms, reason, until_at, extensions, ended_at, ended_by, end_reason, forced_by, held_ms"
)

_SENT: Final = (
    "jsonb_to_recordset(CAST(:rows AS jsonb)) AS r(fencing_token bigint, resource text,"
    " owner text, granted_ms bigint, is_grant_known boolean, slots integer, session bigint,"
    " waited_ms bigint, reason text, until_ms bigint, extensions integer, ended_ms bigint,"
    " ended_by text, end_reason text, forced_by text, held_ms bigint, identity text)"
)

_GRANTED: Final = (
    "CASE WHEN h.is_grant_known THEN h.granted_at"
    " ELSE LEAST(h.granted_at, to_timestamp(r.granted_ms / 1000.0)) END"
)


class HoldStatements:
    """The statements that write holds.

    Attributes:
        add: Adds holds whose grants are known. A row exists already if the hold was seen before its
            grant was written.
        seen: Adds holds that were seen in the lock table. Everything but the number of their
            extensions is known.
        change: Changes holds that were granted in earlier events, or adds them if the grant may be
            in a gap. After a gap, and until it is settled, the number of extensions is unknown:
            some may be in the gap.

    """

    def __init__(self, *, has_identity: bool) -> None:
        """Write the identities of holders if the table has a column for them."""
        # Only constants are inserted into these texts; all values are bound parameters.
        columns = f"{_COLUMNS}, identity" if has_identity else _COLUMNS
        identity = ", r.identity" if has_identity else ""
        replaced = ", ".join(
            f"{name} = EXCLUDED.{name}" for name in columns.split(", ") if name != "cluster_id"
        )
        self.add = text(
            f"WITH added AS (INSERT INTO history_holds ({columns})"  # noqa: S608
            f" SELECT {_values('r.extensions')}{identity} FROM {_SENT}"
            f" ON CONFLICT (cluster_id, fencing_token) DO UPDATE SET {replaced},"
            " last_seen_at = NULL"
            " RETURNING (xmax = 0) AS is_new) SELECT count(*) FILTER (WHERE is_new) FROM added"
        )
        self.seen = text(
            f"WITH added AS (INSERT INTO history_holds ({columns})"  # noqa: S608
            f" SELECT {_values('NULL')}{identity} FROM {_SENT}"
            f" ON CONFLICT (cluster_id, fencing_token) DO UPDATE SET {replaced}"
            " WHERE history_holds.ended_at IS NULL"
            " RETURNING (xmax = 0) AS is_new) SELECT count(*) FILTER (WHERE is_new) FROM added"
        )
        kept = " identity = COALESCE(h.identity, r.identity)," if has_identity else ""
        self.change = text(
            f"WITH sent AS MATERIALIZED (SELECT * FROM {_SENT}),"  # noqa: S608
            " changed AS (UPDATE history_holds AS h SET"
            f"{kept} granted_at = {_GRANTED},"
            " extensions = CASE WHEN :settled THEN h.extensions + r.extensions END,"
            " until_at = CASE WHEN r.extensions > 0 THEN to_timestamp(r.until_ms / 1000.0)"
            " ELSE h.until_at END,"
            " ended_at = CASE WHEN r.ended_ms IS NULL THEN h.ended_at"
            f" ELSE GREATEST({_GRANTED}, to_timestamp(r.ended_ms / 1000.0)) END,"
            " ended_by = COALESCE(r.ended_by, h.ended_by),"
            " end_reason = COALESCE(r.end_reason, h.end_reason),"
            " forced_by = COALESCE(r.forced_by, h.forced_by),"
            " held_ms = COALESCE(r.held_ms, h.held_ms),"
            " last_seen_at = CASE WHEN r.ended_ms IS NULL THEN h.last_seen_at END"
            " FROM sent AS r WHERE h.cluster_id = :cluster AND h.fencing_token = r.fencing_token"
            " RETURNING h.fencing_token),"
            f" added AS (INSERT INTO history_holds ({columns})"
            f" SELECT {_values('NULL')}{identity} FROM sent AS r WHERE NOT EXISTS"
            " (SELECT FROM changed WHERE changed.fencing_token = r.fencing_token)"
            " RETURNING 1) SELECT count(*) FROM added"
        )


def _values(extensions: str) -> str:
    return (
        ":cluster, r.fencing_token, r.resource, r.owner, to_timestamp(r.granted_ms / 1000.0),"
        " r.is_grant_known, r.slots, r.session, r.waited_ms, r.reason,"
        f" to_timestamp(r.until_ms / 1000.0), {extensions}, to_timestamp(r.ended_ms / 1000.0),"
        " r.ended_by, r.end_reason, r.forced_by, r.held_ms"
    )


HOLD_STATEMENTS: Final = {has: HoldStatements(has_identity=has) for has in (False, True)}
"""By whether the tables have the identities of holders: those of 0.1.0 do not."""

LOSE_HOLDS: Final = text(
    "UPDATE history_holds SET ended_at = GREATEST(granted_at, :now, :since), ended_by = 'unknown',"
    " last_seen_at = GREATEST(granted_at, :since), extensions = NULL"
    " WHERE cluster_id = :cluster AND fencing_token = ANY(CAST(:tokens AS bigint[]))"
    " AND ended_at IS NULL"
)
"""Ends holds that ended in a gap. If there is an event of the end, it overwrites this."""

ADD_WAITS: Final = text(
    "WITH added AS (INSERT INTO history_waits"
    " (cluster_id, number, resource, owner, ticket, began_at, ended_at, waited_ms, why)"
    " SELECT :cluster, r.number, r.resource, r.owner, r.ticket,"
    " to_timestamp(r.began_ms / 1000.0), to_timestamp(r.ended_ms / 1000.0), r.waited_ms, r.why"
    " FROM jsonb_to_recordset(CAST(:rows AS jsonb)) AS r(number bigint, resource text, owner text,"
    " ticket bigint, began_ms bigint, ended_ms bigint, waited_ms bigint, why text)"
    " RETURNING 1) SELECT count(*) FROM added"
)


async def read_state(
    connection: AsyncConnection, cluster_id: str, *, is_locked: bool = False
) -> HistoryState | None:
    """Read the state of a cluster's history; ``is_locked`` keeps others from writing it."""
    wanted = select(cursors).where(cursors.c.cluster_id == cluster_id)
    if is_locked:
        wanted = wanted.with_for_update()
    row = (await connection.execute(wanted)).one_or_none()
    if row is None:
        return None
    return HistoryState(
        number=row.number,
        at_ms=milliseconds(row.at),
        term=row.term,
        began_number=row.began_number,
        began_ms=optional_milliseconds(row.began_at),
        predecessor=row.predecessor,
        unsettled_ms=optional_milliseconds(row.unsettled_since),
        hold_count=row.hold_count,
        wait_count=row.wait_count,
        written_ms=milliseconds(row.written_at),
    )


async def busy_ms(connection: AsyncConnection, cluster_id: str) -> int | None:
    """Return the current time if somebody is writing a cluster's history, which may take long."""
    free = select(cursors.c.number).where(cursors.c.cluster_id == cluster_id)
    free = free.with_for_update(read=True, key_share=True, skip_locked=True)
    if (await connection.execute(free)).one_or_none() is not None:
        return None
    return milliseconds((await connection.execute(select(func.now()))).scalar_one())


async def open_holds(
    connection: AsyncConnection, cluster_id: str, after: int, limit: int
) -> Sequence[tuple[int, str]]:
    """Return the holds that have not ended, in order of their tokens."""
    wanted = (
        select(holds.c.fencing_token, holds.c.resource)
        .where(
            holds.c.cluster_id == cluster_id,
            holds.c.ended_at.is_(None),
            holds.c.fencing_token > after,
        )
        .order_by(holds.c.fencing_token)
        .limit(limit)
    )
    return [(row.fencing_token, row.resource) for row in await connection.execute(wanted)]
