"""Searches the history of a cluster and of those from which it was restored."""

import sys
from collections.abc import Iterable, Sequence
from datetime import timedelta
from operator import attrgetter
from typing import Any, Final

import msgspec
from sqlalchemy import (
    ARRAY,
    BigInteger,
    ColumnElement,
    Row,
    Table,
    any_,
    exists,
    false,
    func,
    literal,
    or_,
    select,
    text,
    tuple_,
)
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.domain.events import WaitEndReason
from gorilla.domain.limits import FENCING_EPOCH
from gorilla.service.history.records import (
    GAPS_MAX,
    EndedBy,
    EndedWait,
    EntryKind,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryState,
    Hold,
)
from gorilla.storage import tables
from gorilla.storage.database import has_table
from gorilla.storage.rows import WHOLE, as_datetime, as_ms, optional_milliseconds, writable
from gorilla.storage.tables import (
    history_cursors as cursors,
    history_gaps,
    history_holds as holds,
    history_waits as waits,
    restores,
)
from gorilla.wire.names import spellings

ANCESTORS_MAX: Final = 8
"""The largest number of restores that a search follows back."""

FEW: Final = 5_000
"""Rows under all prefixes together from which on they are not found one by one."""

_SURROGATES: Final = range(0xD800, 0xE000)


class _Part(msgspec.Struct, frozen=True):
    """A cluster whose history is searched."""

    cluster_id: str
    state: HistoryState
    until_ms: int
    """The time when the cluster restored from it began; 0 for the first part."""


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
        at_ms=as_ms(row.at),
        term=row.term,
        began_number=row.began_number,
        began_ms=optional_milliseconds(row.began_at),
        predecessor=row.predecessor,
        unsettled_ms=optional_milliseconds(row.unsettled_since),
        hold_count=row.hold_count,
        wait_count=row.wait_count,
        written_ms=as_ms(row.written_at),
    )


async def find(
    connection: AsyncConnection,
    cluster_id: str,
    question: HistoryQuery,
    encoding: str,
    *,
    has_identity: bool,
) -> HistoryPage:
    """Answer a question. The names in the result are as the server stores them, in ``encoding``.

    ``has_identity``: whether the table has the identities of holders.
    """
    line = await _line(connection, cluster_id)
    if not line:
        return HistoryPage(state=None, entries=(), has_more=False, gaps=(), began_ms=None)
    entries: tuple[Hold, ...] | tuple[EndedWait, ...]
    if question.kind is EntryKind.WAIT:
        rows = await _rows(connection, waits, line, question, encoding, waits.c)
        entries = tuple(map(_waited, rows[: question.limit]))
    else:
        columns = [one for one in holds.c if has_identity or one.name != "identity"]
        rows = await _rows(connection, holds, line, question, encoding, columns)
        parts = {part.cluster_id: part for part in line}
        entries = tuple(_hold_of(row, parts[row.cluster_id]) for row in rows[: question.limit])
    return HistoryPage(
        state=line[0].state,
        entries=entries,
        has_more=len(rows) > question.limit,
        gaps=await _gaps(connection, line, question),
        began_ms=line[-1].state.began_ms,
    )


async def clusters(connection: AsyncConnection, cluster_id: str, fencing_counter: int) -> list[str]:
    """Return the ids of a cluster and of those that it was restored from, the latest first."""
    line = await _line(connection, cluster_id)
    if line:
        return [part.cluster_id for part in line]
    # Its history has not begun yet.
    lost = await predecessor(connection, cluster_id, fencing_counter)
    return [cluster_id] if lost is None else [cluster_id, *await clusters(connection, lost, 0)]


async def predecessor(
    connection: AsyncConnection, cluster_id: str, fencing_counter: int
) -> str | None:
    """Return the cluster from whose snapshot this one was restored, if this database knows it."""
    floor = fencing_counter - fencing_counter % FENCING_EPOCH
    if not floor:
        return None
    wanted = select(restores.c.cluster_id).where(
        restores.c.fencing_floor == floor,
        restores.c.cluster_id != cluster_id,
        restores.c.snapshot_id != 0,
    )
    found: str | None = await connection.scalar(wanted)
    return found


async def _line(connection: AsyncConnection, cluster_id: str) -> list[_Part]:
    """Return the cluster and its predecessors, the latest first."""
    line: list[_Part] = []
    wanted: str | None = cluster_id
    until_ms = 0
    while wanted is not None and len(line) <= ANCESTORS_MAX:
        state = await read_state(connection, wanted)
        if state is None or any(part.cluster_id == wanted for part in line):
            break
        line.append(_Part(wanted, state, until_ms))
        wanted, until_ms = state.predecessor, _began_ms(state)
    return line


def _began_ms(state: HistoryState) -> int:
    """Return the beginning of a history; that of a restored cluster begins with the restore."""
    return state.at_ms if state.began_ms is None else state.began_ms


async def _rows(
    connection: AsyncConnection,
    table: Table,
    line: Sequence[_Part],
    question: HistoryQuery,
    encoding: str,
    columns: "Iterable[ColumnElement[Any]]",
) -> "Sequence[Row[Any]]":
    """Read the matching rows, and one more if there are more.

    Each cluster has a query of its own: only within one does an index give the order.
    """
    began, number = _place(table)
    prefixes = await indexed(connection, question, encoding)
    rows: list[Row[Any]] = []
    for at, part in enumerate(line):
        wanted = select(*columns).where(
            *_of_part(table, part, line[:at]), *_lasted(table, part, question)
        )
        if question.before is not None:
            at_ms, last = question.before
            wanted = wanted.where(tuple_(began, number) < tuple_(as_datetime(at_ms), last))
        few = None
        if prefixes:
            few = await few_rows(connection, table, part.cluster_id, prefixes)
        order = began
        if few is None:
            wanted = wanted.where(*_under_prefixes(table, question, encoding))
        else:
            wanted = wanted.where(number == any_(literal(few, ARRAY(BigInteger))))
            order = began + timedelta()  # keeps PostgreSQL off the index of time
        wanted = wanted.where(*_matching(table, question, encoding))
        ordered = wanted.order_by(order.desc(), number.desc()).limit(question.limit + 1)
        rows += await connection.execute(ordered)
    rows.sort(key=attrgetter(began.name, number.name), reverse=True)
    return rows[: question.limit + 1]


def _place(table: Table) -> "tuple[ColumnElement[Any], ColumnElement[Any]]":
    """Return the columns by which rows are ordered."""
    if table is holds:
        return holds.c.granted_at, holds.c.fencing_token
    return waits.c.began_at, waits.c.number


def _of_part(table: Table, part: _Part, after: Sequence[_Part]) -> "list[ColumnElement[bool]]":
    """Select a cluster's rows, except those that a cluster ``after`` it continues or lacks."""
    conditions = [table.c.cluster_id == part.cluster_id]
    if after:
        conditions.append(_place(table)[0] < as_datetime(part.until_ms))
    if after and table is holds:
        # The hold returned with the restore, and its row continues in the later cluster.
        later = holds.alias("later")
        conditions.append(
            ~exists().where(
                later.c.cluster_id.in_([one.cluster_id for one in after]),
                later.c.fencing_token == holds.c.fencing_token,
            )
        )
    return conditions


def _lasted(table: Table, part: _Part, question: HistoryQuery) -> "list[ColumnElement[bool]]":
    """Select rows that overlap the requested time and have ended, or not, as requested."""
    began, _ = _place(table)
    ended: ColumnElement[Any] = table.c.ended_at
    if part.until_ms:
        # A hold of a lost cluster ended with the cluster, as far as anybody knows.
        ended = func.coalesce(ended, as_datetime(part.until_ms))
    conditions = []
    if question.to_ms is not None:
        conditions.append(began <= as_datetime(question.to_ms))
    if question.began_from_ms is not None:
        conditions.append(began >= as_datetime(question.began_from_ms))
    if question.from_ms is not None:
        conditions.append(or_(ended.is_(None), ended >= as_datetime(question.from_ms)))
    if question.at_ms is not None:
        at = as_datetime(question.at_ms)
        conditions += [began <= at, or_(ended.is_(None), ended > at)]
    if question.is_ended is not None:
        conditions.append(ended.is_not(None) if question.is_ended else ended.is_(None))
    return conditions


def _matching(table: Table, question: HistoryQuery, encoding: str) -> "list[ColumnElement[bool]]":
    """Select rows by the requested lock, owner and kind of end."""
    conditions: list[ColumnElement[bool]] = []
    if question.resource is not None:
        names = [writable(one, encoding) for one in spellings(question.resource)]
        conditions.append(table.c.resource.in_(names))
    if question.owner is not None:
        conditions.append(table.c.owner == writable(question.owner, encoding))
    if question.ended_by is not None and table is holds:
        conditions.append(holds.c.ended_by == question.ended_by.value)
    return conditions


def _under_prefixes(
    table: Table, question: HistoryQuery, encoding: str
) -> "list[ColumnElement[bool]]":
    """Select rows by the requested prefix, and by those that the caller may see."""
    conditions: list[ColumnElement[bool]] = []
    if question.prefix:
        beginnings = [writable(one, encoding) for one in spellings(question.prefix)]
        conditions.append(or_(*(func.starts_with(table.c.resource, one) for one in beginnings)))
    if question.seen is not None:
        seen = [writable(one, encoding) for one in question.seen]
        of_seen = (func.starts_with(table.c.resource, one) for one in seen)
        conditions.append(or_(false(), *of_seen))
    return conditions


async def _gaps(
    connection: AsyncConnection, line: Sequence[_Part], question: HistoryQuery
) -> tuple[HistoryGap, ...]:
    """Return the gaps in the requested time, including those between two clusters."""
    low_ms, high_ms = question.from_ms, question.to_ms
    if question.at_ms is not None:
        low_ms = high_ms = question.at_ms
    ids = [part.cluster_id for part in line]
    wanted = select(history_gaps).where(history_gaps.c.cluster_id.in_(ids))
    if low_ms is not None:
        wanted = wanted.where(history_gaps.c.to_at >= as_datetime(low_ms))
    if high_ms is not None:
        wanted = wanted.where(history_gaps.c.from_at <= as_datetime(high_ms))
    ordered = wanted.order_by(history_gaps.c.from_at.desc(), history_gaps.c.first_number.desc())
    rows = (await connection.execute(ordered.limit(GAPS_MAX))).all()
    found = [
        HistoryGap(
            first_number=row.first_number,
            last_number=row.last_number,
            from_ms=as_ms(row.from_at),
            to_ms=as_ms(row.to_at),
        )
        for row in rows
    ]
    found += [
        gap
        for gap in map(_lost_between, line, line[1:])
        if (low_ms is None or gap.to_ms >= low_ms) and (high_ms is None or gap.from_ms <= high_ms)
    ]
    found.sort(key=lambda gap: (gap.from_ms, gap.first_number), reverse=True)
    return tuple(found[:GAPS_MAX])


def _lost_between(later: _Part, earlier: _Part) -> HistoryGap:
    """Return the gap between the last recorded event of a lost cluster and the restore."""
    began_ms = earlier.until_ms
    return HistoryGap(
        first_number=earlier.state.number + 1,
        last_number=max(later.state.began_number - 1, earlier.state.number + 1),
        from_ms=min(earlier.state.at_ms, began_ms),
        to_ms=began_ms,
    )


def _hold_of(row: "Row[Any]", part: _Part) -> Hold:
    ended_ms, ended_by = optional_milliseconds(row.ended_at), row.ended_by
    seen_ms = optional_milliseconds(row.last_seen_at)
    granted_ms = as_ms(row.granted_at)
    if ended_ms is None and part.until_ms:
        # Its cluster was lost and it did not return: the time of its end is unknown.
        ended_ms, ended_by = max(part.until_ms, granted_ms), EndedBy.UNKNOWN.value
        seen_ms = max(granted_ms, min(part.state.at_ms, ended_ms))
    return Hold(
        cluster_id=row.cluster_id,
        fencing_token=row.fencing_token,
        resource=row.resource,
        owner=row.owner,
        granted_ms=granted_ms,
        is_grant_known=row.is_grant_known,
        slots=row.slots,
        session=row.session,
        waited_ms=row.waited_ms,
        reason=row.reason,
        until_ms=optional_milliseconds(row.until_at),
        extensions=row.extensions,
        ended_ms=ended_ms,
        ended_by=None if ended_by is None else EndedBy(ended_by),
        end_reason=row.end_reason,
        forced_by=row.forced_by,
        held_ms=row.held_ms,
        last_seen_ms=seen_ms,
        identity=getattr(row, "identity", None),
    )


def _waited(row: "Row[Any]") -> EndedWait:
    return EndedWait(
        cluster_id=row.cluster_id,
        number=row.number,
        resource=row.resource,
        owner=row.owner,
        ticket=row.ticket,
        began_ms=as_ms(row.began_at),
        ended_ms=as_ms(row.ended_at),
        waited_ms=row.waited_ms,
        why=WaitEndReason(row.why),
    )


async def indexed(connection: AsyncConnection, question: HistoryQuery, encoding: str) -> list[str]:
    """Return the prefixes under which all answers are; none if the index is of no use for that."""
    if question.resource is not None or encoding not in WHOLE:
        return []
    wanted = {
        max(one, seen, key=len)
        for one in spellings(question.prefix)
        for seen in (("",) if question.seen is None else question.seen)
        if one.startswith(seen) or seen.startswith(one)
    }
    if not wanted or not all(map(_after, wanted)):
        return []
    # The migration that made this table also made the index.
    return sorted(wanted) if await has_table(connection, tables.clusters) else []


async def few_rows(
    connection: AsyncConnection, table: Table, cluster_id: str, prefixes: Sequence[str]
) -> list[int] | None:
    """Return the numbers of a cluster's rows under the prefixes; None if they are not few."""
    number = table.primary_key.columns[1].name
    # Only constants are inserted into this text. With the order, and a limit that it does not know,
    # PostgreSQL follows the index and stops early.
    wanted = text(
        "SELECT array_agg(number) FROM (SELECT found.number"  # noqa: S608
        " FROM unnest(CAST(:lows AS text[]), CAST(:highs AS text[])) AS prefix(low, high),"
        f" LATERAL (SELECT {number} AS number FROM {table.name} WHERE cluster_id = :cluster"
        " AND resource ~>=~ low AND resource ~<~ high ORDER BY resource USING ~<~"
        " LIMIT (SELECT :few)) AS found LIMIT :few) AS first"
    )
    highs = [_after(one) for one in prefixes]
    values = {"cluster": cluster_id, "lows": list(prefixes), "highs": highs, "few": FEW}
    numbers: list[int] = await connection.scalar(wanted, values) or []
    return numbers if len(numbers) < FEW else None


def _after(prefix: str) -> str:
    """Return the first text after all that begin with ``prefix``, by bytes; empty: none is."""
    stem = prefix.rstrip(chr(sys.maxunicode))
    if not stem:
        return ""
    following = ord(stem[-1]) + 1
    return stem[:-1] + chr(_SURROGATES.stop if following in _SURROGATES else following)
