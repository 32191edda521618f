"""Finds the rows under prefixes that have few of them, by the index of names.

A page is normally read in order of time, until it is full. For prefixes with few rows that reads
the whole table, and PostgreSQL chooses it all the more as the prefixes get more.
"""

import sys
from collections.abc import Sequence
from typing import Final

from sqlalchemy import Table, text
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.history.records import Question
from gorilla.storage import clusters, tables
from gorilla.storage.encodings import WHOLE
from gorilla.wire.names import spellings

FEW: Final = 5_000
"""Rows under all prefixes together from which on they are not found one by one."""

_SURROGATES: Final = range(0xD800, 0xE000)


async def indexed(connection: AsyncConnection, question: Question, encoding: str) -> list[str]:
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
    return sorted(wanted) if await clusters.exists(connection, tables.clusters) else []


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
