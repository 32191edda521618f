"""Histories of which somebody, or another cluster, has deleted a part."""

import pytest

from gorilla.service.history.records import HistoryQuery, Retention, WriterTerm, fold
from gorilla.service.history.writer import HistoryWriter
from gorilla.service.time import SystemClock
from gorilla.storage.history import PostgresHistory
from tests.support.service.history_cases import WHOLE
from tests.support.service.history_events import EventMaker, HistoryNode
from tests.support.service.history_setting import KEEP
from tests.support.storage.postgres import execute

pytestmark = pytest.mark.integration


@pytest.fixture
async def history(database):
    opened = PostgresHistory(database)
    yield opened
    await opened.close()


async def write_all(history: PostgresHistory, node: HistoryNode) -> None:
    writer = HistoryWriter(history, node, node, SystemClock(), keep=KEEP)
    for _ in range(20):
        has_more = await writer.attempt()
        assert writer.health().last_error is None
        if not has_more and writer.health().behind == 0:
            return
    raise AssertionError("the writer found no end")


async def test_a_history_without_its_cursor_is_begun_anew_over_what_is_there(history, database):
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


async def test_a_cluster_that_comes_back_while_its_rows_are_deleted_shows_what_is_held(
    history, database
):
    maker = EventMaker()
    maker.acquired("held")
    maker.many(4)
    maker.left()
    await history.begin(WriterTerm("c1", 1), WHOLE)
    await history.append(WriterTerm("c1", 1), 0, fold(maker.made))
    await history.begin(WriterTerm("other", 1), WHOLE)
    execute(
        database,
        "UPDATE history_cursors SET written_at = now() - interval '31 days'"
        " WHERE cluster_id = 'c1'",
    )

    deleted = await history.prune(WriterTerm("other", 1), Retention(days=30, rows=9), 3)
    await write_all(history, HistoryNode(maker))

    state = await history.state("c1")
    rows = execute(database, "SELECT count(*) FROM history_holds WHERE cluster_id = 'c1'")
    held = await history.find("c1", HistoryQuery(is_ended=False))
    assert deleted == 3
    assert [(state.hold_count,)] == rows
    assert [hold.resource for hold in held.entries] == ["held"]
