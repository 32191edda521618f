"""The history in PostgreSQL: implements the port ``service.history_records.History``.

Each statement sends its rows as one JSON text, which the server takes apart. So a thousand events
cost the event loop only a few milliseconds.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

import msgspec
from sqlalchemy import TextClause, func, insert, select, text, update
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.errors import ArchiveError
from gorilla.service.history.records import (
    HistoryChanges,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryStart,
    HistoryState,
    HoldChange,
    Retention,
    WriterTerm,
)
from gorilla.storage import history_pruning, history_search
from gorilla.storage.database import LOCK_TIMEOUT_MS, make_engine, parse, settings, translated
from gorilla.storage.history_search import read_state
from gorilla.storage.rows import WHOLE, as_datetime, as_ms, readable, writable
from gorilla.storage.tables import history_cursors as cursors, history_gaps, history_holds as holds

WRITE_TIMEOUT_MS: Final = 15_000
FIND_TIMEOUT_MS: Final = 4_000
"""Timeout of one statement of a search: a question that takes longer is too broad."""

IDLE_TIMEOUT_MS: Final = 10_000
"""Time for which a node that hangs in a transaction may keep others from writing, before the server
ends it."""

_CALL_TIMEOUT_S: Final = 30.0
_ENCODING: Final = "gorilla_encoding"
_HAS_IDENTITY: Final = "gorilla_has_identity"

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


def _values(extensions: str) -> str:
    return (
        ":cluster, r.fencing_token, r.resource, r.owner, to_timestamp(r.granted_ms / 1000.0),"
        " r.is_grant_known, r.slots, r.session, r.waited_ms, r.reason,"
        f" to_timestamp(r.until_ms / 1000.0), {extensions}, to_timestamp(r.ended_ms / 1000.0),"
        " r.ended_by, r.end_reason, r.forced_by, r.held_ms"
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


HOLD_STATEMENTS: Final = {has: HoldStatements(has_identity=has) for has in (False, True)}
"""By whether the tables have the identities of holders: those of 0.1.0 do not."""


class PostgresHistory:
    """The history of any number of clusters in PostgreSQL, written by any number of nodes.

    It implements ``service.history_records.History``. It connects at the first call, and each call
    reconnects after an outage of the database. A writer first locks the cluster's row in
    ``history_cursors``, so writers take turns, and each sees what those before it wrote.
    """

    def __init__(self, url: str) -> None:
        """Use the PostgreSQL at ``url``; see ``storage.urls.parse`` for the exceptions."""
        self._url = parse(url)
        self._engine = make_engine(self._url)

    async def close(self) -> None:
        """Close every connection."""
        await self._engine.dispose()

    async def state(self, cluster_id: str) -> HistoryState | None:
        """Return the state of a cluster's history, or None if it has not begun."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await read_state(connection, cluster_id)
            if state is not None:
                busy_ms = await _busy_ms(connection, cluster_id)
                if busy_ms is not None:
                    return msgspec.structs.replace(state, written_ms=busy_ms)
            return state

    async def begin(self, claim: WriterTerm, beginning: HistoryStart) -> HistoryState:
        """Begin the history of a cluster, unless it exists already."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            at = as_datetime(beginning.at_ms)
            values = {
                "cluster_id": claim.cluster_id,
                "number": beginning.number,
                "at": at,
                "term": claim.term,
                "began_number": beginning.number + 1,
                "began_at": None if beginning.is_whole else at,
                "unsettled_since": None if beginning.is_whole else at,
                "predecessor": await history_search.predecessor(
                    connection, claim.cluster_id, beginning.fencing_floor
                ),
            }
            adding = postgresql.insert(cursors).values(values).on_conflict_do_nothing()
            if (await connection.execute(adding)).rowcount:
                await history_pruning.make_room(connection, claim.cluster_id, beginning.number)
            return await _locked(connection, claim)

    async def append(self, claim: WriterTerm, after: int, changes: HistoryChanges) -> HistoryState:
        """Apply ``changes``, provided that the history ends with event ``after``."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _locked(connection, claim)
            if state.number != after or state.term > claim.term:
                return state
            holds = await _apply_holds(connection, claim, state, changes.holds)
            waits = await _send(connection, ADD_WAITS, claim, changes.waits)
            return await _move(
                connection,
                claim,
                number=changes.last_number,
                at=as_datetime(changes.last_ms),
                hold_count=cursors.c.hold_count + holds,
                wait_count=cursors.c.wait_count + waits,
            )

    async def skip(self, claim: WriterTerm, gap: HistoryGap) -> HistoryState:
        """Record a gap that begins after the last event; the history is unsettled from then on."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _locked(connection, claim)
            if state.number != gap.first_number - 1 or state.term > claim.term:
                return state
            since_ms = gap.from_ms if state.unsettled_ms is None else state.unsettled_ms
            values = {
                "cluster_id": claim.cluster_id,
                "first_number": gap.first_number,
                "last_number": gap.last_number,
                "from_at": as_datetime(gap.from_ms),
                "to_at": as_datetime(gap.to_ms),
            }
            await connection.execute(insert(history_gaps).values(values))
            return await _move(
                connection,
                claim,
                number=gap.last_number,
                at=as_datetime(gap.to_ms),
                unsettled_since=as_datetime(since_ms),
            )

    async def open_holds(
        self, cluster_id: str, after: int, limit: int
    ) -> Sequence[tuple[int, str]]:
        """Return fencing token and resource of holds that have not ended, in order of tokens."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            found = await open_holds(connection, cluster_id, after, limit)
            encoding = connection.info[_ENCODING]
            return [(token, readable(resource, encoding)) for token, resource in found]

    async def settle(
        self,
        claim: WriterTerm,
        after: int,
        *,
        seen: Sequence[HoldChange] = (),
        lost: Sequence[int] = (),
        now_ms: int = 0,
        is_done: bool = False,
    ) -> HistoryState:
        """Correct the holds after a gap, step by step; do nothing if the history is settled."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _locked(connection, claim)
            if state.number != after or state.term > claim.term or state.unsettled_ms is None:
                return state
            added = await _send(connection, _statements(connection).seen, claim, seen)
            if lost:
                values = {
                    "cluster": claim.cluster_id,
                    "tokens": list(lost),
                    "now": as_datetime(now_ms),
                    "since": as_datetime(state.unsettled_ms),
                }
                await connection.execute(LOSE_HOLDS, values)
            done = {"unsettled_since": None} if is_done else {}
            return await _move(connection, claim, hold_count=cursors.c.hold_count + added, **done)

    async def prune(self, claim: WriterTerm, keep: Retention, rows_max: int) -> int:
        """Delete up to ``rows_max`` of the oldest rows that exceed ``keep``."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _locked(connection, claim)
            if state.term > claim.term:
                return 0
            holds, waits = await history_pruning.prune(connection, claim, state, keep, rows_max)
            # Under the term of the last writer: pruning says nothing about events.
            await _move(
                connection,
                WriterTerm(claim.cluster_id, state.term),
                hold_count=cursors.c.hold_count - holds,
                wait_count=cursors.c.wait_count - waits,
            )
            left = rows_max - holds - waits
            left -= await history_pruning.prune_others(connection, claim, keep, left)
            if left and connection.info[_HAS_IDENTITY]:
                left -= await history_pruning.prune_audit(connection, claim, keep, left)
            return rows_max - left

    async def find(self, cluster_id: str, question: HistoryQuery) -> HistoryPage:
        """Search the history of a cluster and of those from which it was restored."""
        async with self.transaction(FIND_TIMEOUT_MS) as connection:
            encoding = connection.info[_ENCODING]
            has_identity = connection.info[_HAS_IDENTITY]
            found = await history_search.find(
                connection, cluster_id, question, encoding, has_identity=has_identity
            )
            return _as_named(found, encoding)

    @asynccontextmanager
    async def transaction(self, statement_ms: int) -> AsyncIterator[AsyncConnection]:
        """Run statements as one transaction with timeouts, and translate the driver's errors.

        The connection's ``info`` has what :func:`encoding_of` returns.
        """
        with translated(self._url):
            async with asyncio.timeout(_CALL_TIMEOUT_S), self._engine.begin() as connection:
                limits = settings(
                    statement_timeout=statement_ms,
                    lock_timeout=min(statement_ms, LOCK_TIMEOUT_MS),
                    idle_in_transaction_session_timeout=IDLE_TIMEOUT_MS,
                    jit="off",  # compiling a condition on many prefixes takes longer than the query
                )
                # Created together with the column for identities.
                is_there = func.to_regclass("history_audit").is_not(None).label("has_identity")
                begun = (await connection.execute(limits.add_columns(is_there))).one()
                connection.info[_ENCODING] = begun.encoding
                connection.info[_HAS_IDENTITY] = begun.has_identity
                yield connection


def encoding_of(connection: AsyncConnection) -> str:
    """Return PostgreSQL's name of the server's encoding."""
    return str(connection.info[_ENCODING])


def _statements(connection: AsyncConnection) -> HoldStatements:
    return HOLD_STATEMENTS[connection.info[_HAS_IDENTITY]]


async def _locked(connection: AsyncConnection, claim: WriterTerm) -> HistoryState:
    """Read the cluster's cursor and lock it until the transaction ends."""
    state = await read_state(connection, claim.cluster_id, is_locked=True)
    if state is None:
        # The row was deleted; the writer begins the history anew.
        raise ArchiveError("the database has lost the position of this cluster's history")
    return state


async def _move(connection: AsyncConnection, claim: WriterTerm, **values: object) -> HistoryState:
    changing = (
        update(cursors)
        .where(cursors.c.cluster_id == claim.cluster_id)
        .values(term=claim.term, written_at=text("now()"), **values)
    )
    await connection.execute(changing)
    state = await read_state(connection, claim.cluster_id)
    assert state is not None
    return state


async def _apply_holds(
    connection: AsyncConnection, claim: WriterTerm, state: HistoryState, holds: Sequence[HoldChange]
) -> int:
    """Write the changes of holds; return the number of new rows."""
    granted = [hold for hold in holds if hold.is_grant_known]
    others = [hold for hold in holds if not hold.is_grant_known]
    statements = _statements(connection)
    added = await _send(connection, statements.add, claim, granted)
    is_settled = state.unsettled_ms is None
    return added + await _send(connection, statements.change, claim, others, settled=is_settled)


async def _send(
    connection: AsyncConnection,
    statement: TextClause,
    claim: WriterTerm,
    rows: Sequence[msgspec.Struct],
    **more: bool,
) -> int:
    """Run a statement on ``rows``, if there are any; return how many rows it added."""
    if not rows:
        return 0
    sent = msgspec.json.encode(rows).decode()
    sent = writable(sent, connection.info[_ENCODING], backslash=r"\\")
    values = {"cluster": claim.cluster_id, "rows": sent, **more}
    added: int = (await connection.execute(statement, values)).scalar_one()
    return added


def _as_named(found: HistoryPage, encoding: str) -> HistoryPage:
    """Return the result with the names of locks as clients write them."""
    if encoding in WHOLE:
        return found
    entries = [
        msgspec.structs.replace(
            entry,
            **{
                name: readable(value, encoding)
                for name, value in msgspec.structs.asdict(entry).items()
                if type(value) is str
            },
        )
        for entry in found.entries
    ]
    return msgspec.structs.replace(found, entries=tuple(entries))


async def _busy_ms(connection: AsyncConnection, cluster_id: str) -> int | None:
    """Return the current time if somebody is writing a cluster's history, which may take long."""
    free = select(cursors.c.number).where(cursors.c.cluster_id == cluster_id)
    free = free.with_for_update(read=True, key_share=True, skip_locked=True)
    if (await connection.execute(free)).one_or_none() is not None:
        return None
    return as_ms((await connection.execute(select(func.now()))).scalar_one())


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
