"""The history in PostgreSQL: implements the port ``service.history_records.History``.

Each statement sends its rows as one JSON text, which the server takes apart. So a thousand events
cost the event loop only a few milliseconds.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

import msgspec
from sqlalchemy import TextClause, func, insert, text, update
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.history.records import (
    Beginning,
    Changes,
    Claim,
    Found,
    Gap,
    HistoryState,
    HoldChange,
    Question,
    Retention,
)
from gorilla.service.snapshots.keeper import ArchiveError
from gorilla.storage import history_pruning, history_rows, history_search
from gorilla.storage.encodings import WHOLE, readable, writable
from gorilla.storage.engine import LOCK_TIMEOUT_MS, make_engine, settings
from gorilla.storage.failures import translated
from gorilla.storage.history_rows import ADD_WAITS, HOLD_STATEMENTS, LOSE_HOLDS, HoldStatements
from gorilla.storage.history_times import moment
from gorilla.storage.tables import history_cursors as cursors, history_gaps
from gorilla.storage.urls import parse

WRITE_TIMEOUT_MS: Final = 15_000
FIND_TIMEOUT_MS: Final = 4_000
"""Timeout of one statement of a search: a question that takes longer is too broad."""

IDLE_TIMEOUT_MS: Final = 10_000
"""Time for which a node that hangs in a transaction may keep others from writing, before the server
ends it."""

_CALL_TIMEOUT_S: Final = 30.0
_ENCODING: Final = "gorilla_encoding"
_HAS_IDENTITY: Final = "gorilla_has_identity"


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
            state = await history_rows.read_state(connection, cluster_id)
            if state is not None:
                busy_ms = await history_rows.busy_ms(connection, cluster_id)
                if busy_ms is not None:
                    return msgspec.structs.replace(state, written_ms=busy_ms)
            return state

    async def begin(self, claim: Claim, beginning: Beginning) -> HistoryState:
        """Begin the history of a cluster, unless it exists already."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            at = moment(beginning.at_ms)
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

    async def append(self, claim: Claim, after: int, changes: Changes) -> HistoryState:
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
                at=moment(changes.last_ms),
                hold_count=cursors.c.hold_count + holds,
                wait_count=cursors.c.wait_count + waits,
            )

    async def skip(self, claim: Claim, gap: Gap) -> HistoryState:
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
                "from_at": moment(gap.from_ms),
                "to_at": moment(gap.to_ms),
            }
            await connection.execute(insert(history_gaps).values(values))
            return await _move(
                connection,
                claim,
                number=gap.last_number,
                at=moment(gap.to_ms),
                unsettled_since=moment(since_ms),
            )

    async def open_holds(
        self, cluster_id: str, after: int, limit: int
    ) -> Sequence[tuple[int, str]]:
        """Return fencing token and resource of holds that have not ended, in order of tokens."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            found = await history_rows.open_holds(connection, cluster_id, after, limit)
            encoding = connection.info[_ENCODING]
            return [(token, readable(resource, encoding)) for token, resource in found]

    async def settle(
        self,
        claim: Claim,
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
                    "now": moment(now_ms),
                    "since": moment(state.unsettled_ms),
                }
                await connection.execute(LOSE_HOLDS, values)
            done = {"unsettled_since": None} if is_done else {}
            return await _move(connection, claim, hold_count=cursors.c.hold_count + added, **done)

    async def prune(self, claim: Claim, keep: Retention, rows_max: int) -> int:
        """Delete up to ``rows_max`` of the oldest rows that exceed ``keep``."""
        async with self.transaction(WRITE_TIMEOUT_MS) as connection:
            state = await _locked(connection, claim)
            if state.term > claim.term:
                return 0
            holds, waits = await history_pruning.prune(connection, claim, state, keep, rows_max)
            # Under the term of the last writer: pruning says nothing about events.
            await _move(
                connection,
                Claim(claim.cluster_id, state.term),
                hold_count=cursors.c.hold_count - holds,
                wait_count=cursors.c.wait_count - waits,
            )
            left = rows_max - holds - waits
            left -= await history_pruning.prune_others(connection, claim, keep, left)
            if left and connection.info[_HAS_IDENTITY]:
                left -= await history_pruning.prune_audit(connection, claim, keep, left)
            return rows_max - left

    async def find(self, cluster_id: str, question: Question) -> Found:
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


async def _locked(connection: AsyncConnection, claim: Claim) -> HistoryState:
    """Read the cluster's cursor and lock it until the transaction ends."""
    state = await history_rows.read_state(connection, claim.cluster_id, is_locked=True)
    if state is None:
        # The row was deleted; the writer begins the history anew.
        raise ArchiveError("the database has lost the position of this cluster's history")
    return state


async def _move(connection: AsyncConnection, claim: Claim, **values: object) -> HistoryState:
    changing = (
        update(cursors)
        .where(cursors.c.cluster_id == claim.cluster_id)
        .values(term=claim.term, written_at=text("now()"), **values)
    )
    await connection.execute(changing)
    state = await history_rows.read_state(connection, claim.cluster_id)
    assert state is not None
    return state


async def _apply_holds(
    connection: AsyncConnection, claim: Claim, state: HistoryState, holds: Sequence[HoldChange]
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
    claim: Claim,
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


def _as_named(found: Found, encoding: str) -> Found:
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
