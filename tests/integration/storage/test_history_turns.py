"""Two nodes that write one history at the same moment: as if one had come after the other."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager

import psycopg
import pytest
from msgspec.structs import replace

from gorilla.domain.events import Event
from gorilla.service.history.records import (
    HistoryGap,
    HistoryStart,
    HistoryState,
    Retention,
    WriterTerm,
    fold,
)
from gorilla.storage.history import PostgresHistory
from tests.support.service.history_cases import at
from tests.support.service.history_events import EventMaker
from tests.support.storage.postgres import connect, execute, set_isolation

pytestmark = pytest.mark.integration

Write = Callable[[PostgresHistory, str], Awaitable[object]]

BEGINNING = HistoryStart(number=0, at_ms=at(0), is_whole=False, fencing_floor=0)
DEADLINE_S = 20


def made() -> list[Event]:
    """Grants and their ends, and a wait in vain: of each some that two writers both write."""
    maker = EventMaker()
    kept, gone = maker.acquired("kept"), maker.acquired("gone")
    maker.extended(kept)
    maker.released(gone)
    maker.left()
    maker.many(2)
    return maker.made


EVENTS = made()
WRITTEN = 2
"""Events that are in the history before the two begin."""


async def old_appends(history: PostgresHistory, cluster: str) -> object:
    return await history.append(WriterTerm(cluster, 1), WRITTEN, fold(EVENTS[WRITTEN:5]))


async def new_appends(history: PostgresHistory, cluster: str) -> object:
    return await history.append(WriterTerm(cluster, 2), WRITTEN, fold(EVENTS[WRITTEN:]))


async def new_skips(history: PostgresHistory, cluster: str) -> object:
    gap = HistoryGap(first_number=WRITTEN + 1, last_number=4, from_ms=at(2), to_ms=at(5))
    return await history.skip(WriterTerm(cluster, 2), gap)


async def new_settles(history: PostgresHistory, cluster: str) -> object:
    return await history.settle(
        WriterTerm(cluster, 2), WRITTEN, lost=[2], now_ms=at(9), is_done=True
    )


async def new_deletes(history: PostgresHistory, cluster: str) -> object:
    return await history.prune(WriterTerm(cluster, 2), Retention(days=30, rows=1), 100)


WRITES: tuple[Write, ...] = (old_appends, new_appends, new_skips, new_settles, new_deletes)


class StandsBeforeCommit(PostgresHistory):
    """Has written, and not committed, until it is let go; once it is armed."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.has_written = asyncio.Event()
        self.may_commit = asyncio.Event()
        self.may_commit.set()

    def arm(self) -> None:
        self.has_written.clear()
        self.may_commit.clear()

    @asynccontextmanager
    async def transaction(self, statement_ms):
        async with super().transaction(statement_ms) as connection:
            yield connection
            self.has_written.set()
            await self.may_commit.wait()


class Two:
    """Two nodes with connections of their own, and one that looks whether they wait."""

    def __init__(self, url: str, looking: psycopg.AsyncConnection) -> None:
        self.first = StandsBeforeCommit(url)
        self.second = PostgresHistory(url)
        self._looking = looking

    async def write_at_once(self, cluster: str, first: Write, second: Write) -> list[object]:
        """Let the second begin when the first has done all but its commit."""
        self.first.arm()
        async with asyncio.timeout(DEADLINE_S):
            one = asyncio.create_task(first(self.first, cluster))
            await self.first.has_written.wait()
            two = asyncio.create_task(second(self.second, cluster))
            while not await self._is_one_waiting():
                assert not two.done(), f"{second} did not wait for {first}: {two}"
            self.first.may_commit.set()
            return [await one, await two]

    async def _is_one_waiting(self) -> bool:
        waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"
        return await (await self._looking.execute(waiting)).fetchone() is not None


@pytest.fixture(params=["read committed", "serializable"])
async def two(request, database):
    """Two nodes on a database that isolates transactions so by default."""
    set_isolation(database, request.param)
    async with await connect(database) as looking:
        made = Two(database, looking)
        yield made
        await made.first.close()
        await made.second.close()


def kept(url: str, cluster: str) -> list[tuple[object, ...]]:
    """Everything that the database has of a cluster, but its name and the time of writing."""
    tables = ("history_cursors", "history_gaps", "history_holds", "history_waits")
    rows = (
        f"SELECT '{table}', to_jsonb(t) - 'cluster_id' - 'written_at' FROM {table} t"
        f" WHERE cluster_id = '{cluster}'"
        for table in tables
    )
    return execute(url, " UNION ALL ".join(rows) + " ORDER BY 1, 2")


def without_time(told: object) -> object:
    return replace(told, written_ms=0) if isinstance(told, HistoryState) else told


async def test_two_that_write_at_once_leave_what_they_do_one_after_the_other(two, database):
    for number, (first, second) in enumerate(itertools.product(WRITES, repeat=2)):
        clusters = f"after-{number}", f"at-once-{number}"
        for cluster in clusters:
            await two.second.begin(WriterTerm(cluster, 1), BEGINNING)
            await two.second.append(WriterTerm(cluster, 1), 0, fold(EVENTS[:WRITTEN]))

        expected = [await write(two.second, clusters[0]) for write in (first, second)]
        told = await two.write_at_once(clusters[1], first, second)

        assert list(map(without_time, told)) == list(map(without_time, expected)), (first, second)
        assert kept(database, clusters[1]) == kept(database, clusters[0]), (first, second)


async def test_of_two_that_begin_a_history_at_once_one_does(two, database):
    async def begin(history: PostgresHistory, cluster: str) -> object:
        number = next(numbers)
        beginning = HistoryStart(number=number, at_ms=at(number), is_whole=True, fencing_floor=0)
        return await history.begin(WriterTerm(cluster, number), beginning)

    numbers = itertools.count(1)
    told = await two.write_at_once("c1", begin, begin)

    assert told[0] == told[1]
    assert execute(database, "SELECT number, term FROM history_cursors") == [(1, 1)]


async def test_who_looks_sees_that_another_writes_though_that_takes_long(two):
    await two.second.begin(WriterTerm("c1", 1), BEGINNING)
    two.first.arm()
    async with asyncio.timeout(DEADLINE_S):
        writing = asyncio.create_task(two.first.append(WriterTerm("c1", 1), 0, fold(EVENTS[:2])))
        await two.first.has_written.wait()
        during = [await two.second.state("c1") for _ in range(2)]
        two.first.may_commit.set()
        written = await writing
        after = [await two.second.state("c1") for _ in range(2)]

    assert during[0].number == 0
    assert during[0].written_ms < during[1].written_ms
    assert after == [written, written]
