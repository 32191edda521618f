"""The recent abnormal ends of holds, as seen by a node."""

import asyncio

from gorilla.domain.commands import ForceRelease
from gorilla.service.events import EventLog
from gorilla.service.locks import abnormal_ends
from gorilla.service.locks.abnormal_ends import RecentAbnormalEnds
from tests.support.service.node import Node, acquired, on_virtual_time


@on_virtual_time
async def test_many_expiries_do_not_evict_forced_releases_and_incomplete_lists_are_marked(
    monkeypatch,
):
    monkeypatch.setattr(abnormal_ends, "EVENTS_PER_LIST_MAX", 3)
    node = Node()
    whole, late = (
        RecentAbnormalEnds(node.event_log),
        RecentAbnormalEnds(EventLog(node.replica, events_max=2)),
    )
    await acquired(node, "anna", "db")
    await node.commands.submit(ForceRelease("db", "it hangs", "zoe"), None)
    whole.catch_up()
    assert whole.complete_since_wall_ms(("",), 0) is None
    for number in range(5):
        await acquired(node, "ben", f"mail/{number}")
    await asyncio.sleep(11)

    assert [one.lock for one in whole.latest(("",), 2)] == ["mail/4", "mail/3", "db"]
    assert [one.lock for one in whole.latest(("d",), 2)] == ["db"]
    assert whole.latest(("mail/0",), 2) == []
    assert whole.complete_since_wall_ms(("mail/0",), 0) is not None  # that one was evicted
    assert [one.wall_ms for one in late.latest(("",), 9)] == 2 * [
        late.complete_since_wall_ms(("",), 0)
    ]


@on_virtual_time
async def test_flood_under_one_prefix_does_not_evict_records_under_another(monkeypatch):
    monkeypatch.setattr(abnormal_ends, "EVENTS_PER_LIST_MAX", 3)
    monkeypatch.setattr(abnormal_ends, "EVENT_LISTS_MAX", 2)
    node = Node()
    seen = RecentAbnormalEnds(node.event_log)
    for lock in ["b/backup", *(f"a/{number}" for number in range(5))]:
        await acquired(node, "anna", lock)
    await asyncio.sleep(11)

    assert [one.lock for one in seen.latest(("b/",), 9)] == ["b/backup"]
    assert seen.complete_since_wall_ms(("b/",), 0) is None
    assert seen.complete_since_wall_ms(("",), 0) is not None

    await acquired(node, "anna", "c/report")
    await asyncio.sleep(11)
    assert seen.latest(("b/",), 9) == []
    assert seen.complete_since_wall_ms(("b/",), 0) is not None
