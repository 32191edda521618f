"""The time up to which a history query reports its result as complete."""

from gorilla.service.history.queries import HistoryService
from gorilla.service.history.records import HistoryQuery
from tests.support.service.history_events import WALL_MS, HistoryNode
from tests.support.service.history_setting import WriterHarness
from tests.support.service.node import on_virtual_time


class StampedNode(HistoryNode):
    """A node whose last entry has no event, and a wall time that the test sets."""

    wall_ms = 0

    def last_entry_wall_ms(self) -> int:
        return self.wall_ms


async def complete_until(setting: WriterHarness, wall_ms: int) -> int:
    """Return the time up to which a query's result is complete."""
    node = StampedNode(setting.maker)
    node.wall_ms, node.seen = wall_ms, setting.node.seen
    told = await HistoryService(setting.history, node, node).run_query(HistoryQuery())
    assert told.complete is not None
    return told.complete.at_ms


@on_virtual_time
async def test_an_up_to_date_history_is_reported_complete_up_to_the_time_of_the_last_log_entry():
    setting = WriterHarness()
    setting.maker.many(1)
    await setting.settle()

    assert await complete_until(setting, WALL_MS + 500) == WALL_MS + 500


@on_virtual_time
async def test_history_is_not_reported_complete_beyond_the_last_entrys_wall_clock_time():
    setting = WriterHarness()
    setting.maker.many(1)
    await setting.settle()

    assert await complete_until(setting, WALL_MS - 5_000) == WALL_MS - 5_000


@on_virtual_time
async def test_a_lagging_node_reports_completeness_up_to_the_last_event_stored_in_the_history():
    setting = WriterHarness()
    setting.maker.many(2)
    await setting.settle()
    setting.node.seen = 1

    assert await complete_until(setting, WALL_MS + 10) == WALL_MS + 40
    assert await complete_until(setting, WALL_MS + 9_000) == WALL_MS + 40


@on_virtual_time
async def test_history_is_reported_complete_only_up_to_a_gap_until_holds_are_reconciled():
    setting = WriterHarness()
    setting.maker.acquired("held")
    await setting.settle()
    setting.maker.many(20)
    setting.node.kept = 8
    for _ in range(3):
        await setting.writer.try_step()

    assert setting.history.states["c1"].unsettled_ms is not None
    assert await complete_until(setting, WALL_MS + 9_000) == WALL_MS + 10
