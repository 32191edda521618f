"""The history in a real PostgreSQL."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from time import thread_time

import psycopg
import pytest
from msgspec.structs import replace

from gorilla.domain.events import Event
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.service.errors import SchemaOutdatedError, StorageUnavailableError
from gorilla.service.history.records import (
    EndedBy,
    HistoryGap,
    HistoryQuery,
    HistoryStart,
    HistoryState,
    Retention,
    WriterTerm,
    fold_events,
    hold_from_lease,
)
from gorilla.service.history.writer import EVENTS_PER_BATCH_MAX, HistoryWriter
from gorilla.service.time import SystemClock
from gorilla.storage import migrating
from gorilla.storage.history import PostgresHistory
from gorilla.storage.history_search import read_state
from tests.support.service.history_cases import CASES, ONE, WHOLE, at, settle
from tests.support.service.history_events import EventMaker, HistoryNode
from tests.support.service.history_setting import KEEP
from tests.support.storage.postgres import connect, execute, record_namesakes, set_isolation

pytestmark = pytest.mark.integration


@pytest.fixture
async def history(database):
    opened = PostgresHistory(database)
    yield opened
    await opened.close()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
async def test_postgresql_history_passes_the_history_contract(history, case):
    await case(history)


async def written(history: PostgresHistory, events: Sequence[Event], cluster: str = "c1") -> None:
    claim = WriterTerm(cluster, 1)
    state = await history.begin(claim, WHOLE)
    await history.append(claim, state.number, fold_events(events))


async def test_pruning_deletes_old_rows_but_not_open_holds(history, database):
    maker = EventMaker()
    maker.acquired("held for a year")
    maker.many(3)
    maker.left()
    await written(history, maker.made)
    execute(
        database,
        "UPDATE history_holds SET granted_at = granted_at - interval '1 year',"
        " ended_at = ended_at - interval '1 year';"
        " UPDATE history_holds SET ended_at = now() WHERE fencing_token = 4;"
        " UPDATE history_waits SET ended_at = now() - interval '31 days'",
    )

    deleted = [await history.prune(ONE, Retention(days=30, rows=1_000), 2) for _ in range(3)]

    assert deleted == [2, 1, 0]
    assert execute(database, "SELECT fencing_token FROM history_holds ORDER BY 1") == [(1,), (4,)]
    counts = "SELECT hold_count, wait_count FROM history_cursors"
    assert execute(database, counts) == [(2, 0)]


async def test_inactive_cluster_is_pruned_after_the_retention_period(history, database):
    maker = EventMaker()
    maker.acquired()
    maker.many(3)
    maker.left()
    record_namesakes(database, "c1", "lost", "lost lately")
    for cluster in ("c1", "lost", "lost lately"):
        await written(history, maker.made, cluster)
    execute(
        database,
        "UPDATE history_cursors SET written_at = now() - interval '31 days'"
        " WHERE cluster_id = 'lost'",
    )

    deleted = [await history.prune(ONE, Retention(days=36_500, rows=9), 4) for _ in range(2)]
    assert deleted == [0, 0]
    execute(database, "UPDATE history_holds SET ended_at = now() WHERE ended_at IS NOT NULL")
    deleted = [await history.prune(ONE, Retention(days=30, rows=1_000), 4) for _ in range(3)]

    assert sum(deleted) >= 5
    assert await history.state("lost") is None
    left = execute(database, "SELECT DISTINCT cluster_id FROM history_holds ORDER BY 1")
    assert left == [("c1",), ("lost lately",)]


async def test_restored_cluster_continues_the_history_of_the_lost_one(history, database):
    old = EventMaker()
    kept = old.acquired("kept", "anna")
    gone = old.acquired("gone", "bert")
    ended = old.acquired("ended", "carl")
    old.released(ended)
    await written(history, old.made, "old")
    execute(
        database,
        "INSERT INTO restores (snapshot_id, cluster_id, node, hold_ms, fencing_floor)"
        f" VALUES (1, 'old', 'n1', 0, {FENCING_EPOCH_SIZE})",
    )
    new = EventMaker(FENCING_EPOCH_SIZE)
    new.tokens = FENCING_EPOCH_SIZE
    claim = WriterTerm("new", 1)
    restored_ms = at(1_000)
    beginning = HistoryStart(
        number=FENCING_EPOCH_SIZE,
        at_ms=restored_ms,
        is_whole=False,
        fencing_floor=FENCING_EPOCH_SIZE,
    )
    lease = HistoryNode(old).leases("j", 1)
    begun = await history.begin(claim, beginning)
    await settle(history, claim, seen=tuple(map(hold_from_lease, lease)))
    await settle(history, claim, is_done=True)
    new.held[kept] = old.held[kept]
    new.released(kept)
    new.acquired("gone", "dora")
    await history.append(claim, FENCING_EPOCH_SIZE, fold_events(new.made))

    found = await history.find("new", HistoryQuery())
    rows = {(hold.cluster_id, hold.resource): hold for hold in found.entries}

    assert begun.predecessor == "old"
    assert set(rows) == {("new", "kept"), ("new", "gone"), ("old", "gone"), ("old", "ended")}
    lost = rows["old", "gone"]
    assert (lost.ended_by, lost.ended_ms) == (EndedBy.UNKNOWN, restored_ms)
    assert lost.last_seen_ms == at(4)
    assert rows["new", "kept"].ended_by is EndedBy.RELEASED
    assert [(gap.from_ms, gap.to_ms) for gap in found.gaps] == [(at(4), restored_ms)]
    assert found.began_ms is None

    now = await history.find("new", HistoryQuery(resource="gone", at_ms=new.made[-1].wall_ms))
    then = await history.find("new", HistoryQuery(resource="gone", at_ms=at(5)))
    open_now = await history.find("new", HistoryQuery(is_ended=False))
    assert [hold.owner for hold in now.entries] == ["dora"]
    assert [hold.fencing_token for hold in then.entries] == [gone]
    assert [hold.owner for hold in open_now.entries] == ["dora"]
    unknown = await history.find("new", HistoryQuery(is_ended=True, ended_by=EndedBy.UNKNOWN))
    assert unknown.entries == (lost,)
    alone = await history.find("old", HistoryQuery(is_ended=False))
    assert [hold.fencing_token for hold in alone.entries] == [gone, kept]


class LostCommitResponse(PostgresHistory):
    """Its connection breaks right after each commit."""

    @asynccontextmanager
    async def transaction(self, statement_ms):
        async with super().transaction(statement_ms) as connection:
            yield connection
        raise StorageUnavailableError("the connection broke")


async def test_batch_is_written_once_when_the_commit_response_is_lost(history, database):
    maker = EventMaker()
    maker.many(2)
    await written(history, maker.made[:2])
    losing = LostCommitResponse(database)

    with pytest.raises(StorageUnavailableError):
        await losing.append(ONE, 2, fold_events(maker.made[2:]))
    await losing.close()
    again = await history.append(ONE, 2, fold_events(maker.made[2:]))

    assert (again.number, again.hold_count) == (4, 2)


async def test_writer_stalled_in_a_transaction_does_not_block_the_others(
    history, database, monkeypatch
):
    maker = EventMaker()
    maker.many(2)
    await written(history, maker.made[:2])
    monkeypatch.setattr("gorilla.storage.history.IDLE_TIMEOUT_MS", 200)
    stuck = PostgresHistory(database)
    standing = asyncio.Event()
    over = asyncio.Event()

    async def stand_still():
        async with stuck.transaction(15_000) as connection:
            await read_state(connection, "c1", is_locked=True)
            standing.set()
            await over.wait()
            await read_state(connection, "c1")

    still = asyncio.create_task(stand_still())
    await asyncio.wait_for(standing.wait(), 10)
    monkeypatch.undo()
    state = await asyncio.wait_for(history.append(ONE, 2, fold_events(maker.made[2:])), 10)
    over.set()

    assert state.number == 4
    with pytest.raises(StorageUnavailableError):
        await still
    await stuck.close()


async def test_two_writers_on_one_database_write_each_event_once(history, database):
    maker = EventMaker()
    maker.many(1_500)
    nodes = [HistoryNode(maker), HistoryNode(maker)]
    nodes[1].term = 2
    stores = [history, PostgresHistory(database)]
    writers = [
        HistoryWriter(store, node, node, SystemClock(), keep=KEEP, batch_max=100)
        for store, node in zip(stores, nodes, strict=True)
    ]
    stop = asyncio.Event()
    running = [asyncio.create_task(writer.run(stop)) for writer in writers]
    async with asyncio.timeout(200):
        while (await written_numbers(history)) < len(maker.made):
            await asyncio.sleep(0.02)
    stop.set()
    await asyncio.gather(*running)
    await stores[1].close()

    assert sum(writer.health().written_total for writer in writers) == len(maker.made)
    assert execute(database, "SELECT count(*), count(ended_at) FROM history_holds") == [
        (1_500, 1_500)
    ]


async def written_numbers(history: PostgresHistory) -> int:
    state = await history.state("c1")
    return 0 if state is None else state.number


async def test_writing_a_full_batch_does_not_block_the_event_loop(history):
    maker = EventMaker()
    maker.many(EVENTS_PER_BATCH_MAX // 2)
    await history.begin(ONE, WHOLE)
    changes = fold_events(maker.made)
    loop = asyncio.get_running_loop()
    # Measure CPU time, not elapsed time, because other processes share the processor.
    longest_s, before_s = 0.0, thread_time()

    def turn() -> None:
        nonlocal longest_s, before_s, handle
        longest_s, before_s = max(longest_s, thread_time() - before_s), thread_time()
        handle = loop.call_soon(turn)

    await history.state("c1")  # the first statement of a connection compiles a lot
    handle = loop.call_soon(turn)
    longest_s, before_s = 0.0, thread_time()
    await history.append(ONE, 0, changes)
    handle.cancel()

    assert longest_s < 0.05


async def test_error_for_missing_history_tables_says_how_to_create_them(empty_database):
    migrating.upgrade(empty_database, "0001")
    history = PostgresHistory(empty_database)

    with pytest.raises(SchemaOutdatedError, match="make migrate"):
        await history.state("c1")

    await history.close()


async def write_all(history: PostgresHistory, node: HistoryNode) -> None:
    writer = HistoryWriter(history, node, node, SystemClock(), keep=KEEP)
    for _ in range(20):
        has_more = await writer.try_step()
        assert writer.health().last_error is None
        if not has_more and writer.health().behind == 0:
            return
    raise AssertionError("the writer found no end")


async def test_history_writer_recovers_from_a_deleted_cursor_and_keeps_the_existing_rows(
    history, database
):
    maker = EventMaker()
    maker.acquired("held")
    maker.many(2)
    maker.left()
    node = HistoryNode(maker)
    await write_all(history, node)
    execute(database, "DELETE FROM history_cursors")
    maker.left()

    await write_all(history, node)

    state = await history.state("c1")
    assert (state.number, state.hold_count, state.wait_count) == (len(maker.made), 3, 2)
    assert len((await history.find("c1", HistoryQuery())).entries) == 3


async def test_inactive_cluster_that_resumes_during_pruning_recovers_its_open_holds(
    history, database
):
    maker = EventMaker()
    maker.acquired("held")
    maker.many(4)
    maker.left()
    await history.begin(WriterTerm("c1", 1), WHOLE)
    await history.append(WriterTerm("c1", 1), 0, fold_events(maker.made))
    await history.begin(WriterTerm("other", 1), WHOLE)
    execute(
        database,
        "UPDATE history_cursors SET written_at = now() - interval '31 days'"
        " WHERE cluster_id = 'c1'",
    )
    record_namesakes(database, "c1", "other")

    deleted = await history.prune(WriterTerm("other", 1), Retention(days=30, rows=9), 3)
    await write_all(history, HistoryNode(maker))

    state = await history.state("c1")
    rows = execute(database, "SELECT count(*) FROM history_holds WHERE cluster_id = 'c1'")
    held = await history.find("c1", HistoryQuery(is_ended=False))
    assert deleted == 3
    assert [(state.hold_count,)] == rows
    assert [hold.resource for hold in held.entries] == ["held"]


Write = Callable[[PostgresHistory, str], Awaitable[object]]

BEGINNING = HistoryStart(number=0, at_ms=at(0), is_whole=False, fencing_floor=0)
DEADLINE_S = 20


def made() -> list[Event]:
    """Return grants, their ends and an unsuccessful wait, for two writers to overlap on."""
    maker = EventMaker()
    kept, gone = maker.acquired("kept"), maker.acquired("gone")
    maker.extended(kept)
    maker.released(gone)
    maker.left()
    maker.many(2)
    return maker.made


EVENTS = made()
WRITTEN = 2
"""Number of events in the history before the two writers start."""


async def old_appends(history: PostgresHistory, cluster: str) -> object:
    return await history.append(WriterTerm(cluster, 1), WRITTEN, fold_events(EVENTS[WRITTEN:5]))


async def new_appends(history: PostgresHistory, cluster: str) -> object:
    return await history.append(WriterTerm(cluster, 2), WRITTEN, fold_events(EVENTS[WRITTEN:]))


async def new_skips(history: PostgresHistory, cluster: str) -> object:
    gap = HistoryGap(first_number=WRITTEN + 1, last_number=4, from_ms=at(2), to_ms=at(5))
    return await history.record_gap(WriterTerm(cluster, 2), gap)


async def new_settles(history: PostgresHistory, cluster: str) -> object:
    return await history.reconcile_holds(
        WriterTerm(cluster, 2), WRITTEN, lost=[2], now_ms=at(9), is_done=True
    )


async def new_deletes(history: PostgresHistory, cluster: str) -> object:
    return await history.prune(WriterTerm(cluster, 2), Retention(days=30, rows=1), 100)


WRITES: tuple[Write, ...] = (old_appends, new_appends, new_skips, new_settles, new_deletes)


class PausesBeforeCommit(PostgresHistory):
    """A history that, once armed, pauses between writing and committing until it is released."""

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


class TwoWriters:
    """Two writers with their own connections, and a third connection that observes lock waits."""

    def __init__(self, url: str, looking: psycopg.AsyncConnection) -> None:
        self.first = PausesBeforeCommit(url)
        self.second = PostgresHistory(url)
        self._looking = looking

    async def write_at_once(self, cluster: str, first: Write, second: Write) -> list[object]:
        """Start the second write when the first has done everything but commit."""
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
    """Two writers on a database with the given default isolation level."""
    set_isolation(database, request.param)
    async with await connect(database) as looking:
        made = TwoWriters(database, looking)
        yield made
        await made.first.close()
        await made.second.close()


def kept(url: str, cluster: str) -> list[tuple[object, ...]]:
    """Return all history rows of a cluster, without its id and the time of writing."""
    tables = ("history_cursors", "history_gaps", "history_holds", "history_waits")
    rows = (
        f"SELECT '{table}', to_jsonb(t) - 'cluster_id' - 'written_at' FROM {table} t"
        f" WHERE cluster_id = '{cluster}'"
        for table in tables
    )
    return execute(url, " UNION ALL ".join(rows) + " ORDER BY 1, 2")


def without_time(told: object) -> object:
    return replace(told, written_ms=0) if isinstance(told, HistoryState) else told


async def test_concurrent_writes_give_the_same_result_as_sequential_ones(two, database):
    for number, (first, second) in enumerate(itertools.product(WRITES, repeat=2)):
        clusters = f"after-{number}", f"at-once-{number}"
        for cluster in clusters:
            await two.second.begin(WriterTerm(cluster, 1), BEGINNING)
            await two.second.append(WriterTerm(cluster, 1), 0, fold_events(EVENTS[:WRITTEN]))

        expected = [await write(two.second, clusters[0]) for write in (first, second)]
        told = await two.write_at_once(clusters[1], first, second)

        assert list(map(without_time, told)) == list(map(without_time, expected)), (first, second)
        assert kept(database, clusters[1]) == kept(database, clusters[0]), (first, second)


async def test_only_one_of_two_concurrent_history_initialisations_takes_effect(two, database):
    async def begin(history: PostgresHistory, cluster: str) -> object:
        number = next(numbers)
        beginning = HistoryStart(number=number, at_ms=at(number), is_whole=True, fencing_floor=0)
        return await history.begin(WriterTerm(cluster, number), beginning)

    numbers = itertools.count(1)
    told = await two.write_at_once("c1", begin, begin)

    assert told[0] == told[1]
    assert execute(database, "SELECT number, term FROM history_cursors") == [(1, 1)]


async def test_last_write_time_advances_while_another_writers_transaction_is_open(two):
    await two.second.begin(WriterTerm("c1", 1), BEGINNING)
    two.first.arm()
    async with asyncio.timeout(DEADLINE_S):
        writing = asyncio.create_task(
            two.first.append(WriterTerm("c1", 1), 0, fold_events(EVENTS[:2]))
        )
        await two.first.has_written.wait()
        during = [await two.second.state("c1") for _ in range(2)]
        two.first.may_commit.set()
        written = await writing
        after = [await two.second.state("c1") for _ in range(2)]

    assert during[0].number == 0
    assert during[0].written_ms < during[1].written_ms
    assert after == [written, written]
