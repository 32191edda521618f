"""A history that reports how many rows PostgreSQL read for it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.storage.history import PostgresHistory

_READ = text(
    "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname LIKE 'history%'"
)


class CountingHistory(PostgresHistory):
    """A history that counts the rows and index entries that its last transaction read."""

    read = 0

    @asynccontextmanager
    async def transaction(self, statement_ms: int) -> AsyncIterator[AsyncConnection]:
        async with super().transaction(max(statement_ms, 60_000)) as connection:
            await connection.execute(text("SET LOCAL max_parallel_workers_per_gather = 0"))
            before = (await connection.execute(_READ)).scalar_one()
            yield connection
            self.read = int((await connection.execute(_READ)).scalar_one() - before)
