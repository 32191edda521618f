"""Which node writes the history: a follower, or the next in rank if that one fails."""

import asyncio
from typing import Any

from gorilla.domain.versions import FIRST_LEVEL, SHARED_HISTORY_LEVEL
from gorilla.service.errors import StorageUnavailableError
from gorilla.service.history.writer import POLL_INTERVAL_S, RETRY_S_MAX
from gorilla.service.history.writer_order import (
    HIGHER_PRIORITY_WRITERS_MAX,
    TAKEOVER_DELAY_S,
    compute_writer_rank,
)
from gorilla.service.ports import ConsensusView, Member, MemberProgress, Role
from tests.support.service.history import MemoryHistory
from tests.support.service.history_events import EventMaker
from tests.support.service.history_setting import WriterHarness
from tests.support.service.node import on_virtual_time


def member(name: str) -> Member:
    # Ids sort differently from names.
    return Member(id=f"id-of-{name[::-1]}", name=name, peer=f"{name}:4100", http=f"{name}:4000")


def view(me: str, *, leader: str | None = "n2", cut: str = "", **fields: Any) -> ConsensusView:
    """Return the view of one of five nodes, which is disconnected from those in ``cut``."""
    names = [f"n{number}" for number in range(1, 6)]
    given = {
        "role": Role.LEADER if me == leader else Role.FOLLOWER,
        "term": 7,
        "caught_up": True,
        **fields,
    }
    return ConsensusView(
        cluster_id="c1",
        me=member(me),
        leader=None if leader is None else member(leader),
        commit_index=1,
        applied_index=1,
        last_index=1,
        snapshot_index=0,
        progress=tuple(
            MemberProgress(member=member(name), connected=name not in cut.split())
            for name in names
            if name != me
        ),
        **given,
    )


def nodes_ahead(seen: ConsensusView, version: int = SHARED_HISTORY_LEVEL) -> int | None:
    rank = compute_writer_rank(seen, version)
    return None if rank is None else rank.ahead


def test_writer_rank_orders_followers_by_name_and_puts_the_leader_last():
    assert [nodes_ahead(view(f"n{number}")) for number in range(1, 6)] == [
        0,
        HIGHER_PRIORITY_WRITERS_MAX,
        1,
        2,
        HIGHER_PRIORITY_WRITERS_MAX,
    ]
    assert nodes_ahead(view("n2", leader="n1")) == 0


def test_disconnected_node_does_not_count_in_the_writer_rank():
    assert nodes_ahead(view("n3", cut="n1")) == 0
    assert nodes_ahead(view("n2", cut="n1 n3 n4 n5")) == 0


def test_a_node_that_is_behind_or_knows_no_leader_writes_nothing():
    assert nodes_ahead(view("n1", caught_up=False)) is None
    assert nodes_ahead(view("n1", leader=None)) is None
    assert nodes_ahead(view("n1", role=Role.CANDIDATE)) is None


def test_only_the_leader_writes_history_at_the_first_cluster_version():
    assert nodes_ahead(view("n1"), FIRST_LEVEL) is None
    assert nodes_ahead(view("n2"), FIRST_LEVEL) == 0


class HistoryConnection:
    """One node's connection to the shared history; it can be cut."""

    def __init__(self, history: MemoryHistory) -> None:
        self._history = history
        self.is_cut = False

    def __getattr__(self, name: str) -> Any:
        async def call(*given: Any, **more: Any) -> Any:
            if self.is_cut:
                raise StorageUnavailableError("no way there")
            return await getattr(self._history, name)(*given, **more)

        return call


class TwoWriters:
    """Two running writers, first and second in rank, which have applied the same events."""

    def __init__(self) -> None:
        self.maker, self.history = EventMaker(), MemoryHistory()
        self.connections = [HistoryConnection(self.history) for _ in range(2)]
        self.first, self.second = (
            WriterHarness(connection, self.maker) for connection in self.connections
        )
        self.second.node.ahead = 1
        for one in (self.first, self.second):
            one.node.ahead_with_gap = HIGHER_PRIORITY_WRITERS_MAX + 1
        self._stop = asyncio.Event()

    async def __aenter__(self) -> "TwoWriters":
        writers = (self.first.writer, self.second.writer)
        self._running = [asyncio.create_task(writer.run(self._stop)) for writer in writers]
        return self

    async def __aexit__(self, *_: object) -> None:
        self._stop.set()
        await asyncio.gather(*self._running)

    async def produce_events(self, seconds: float) -> tuple[int, int]:
        """Produce events ten times a second; return how many events each writer wrote."""
        before = self._written()
        for _ in range(int(seconds * 10)):
            self.maker.many(1)
            self.first.node.wake()
            self.second.node.wake()
            await asyncio.sleep(0.1)
        first, second = self._written()
        return first - before[0], second - before[1]

    def _written(self) -> tuple[int, int]:
        healths = self.first.writer.health(), self.second.writer.health()
        return healths[0].written_total, healths[1].written_total


@on_virtual_time
async def test_standby_writer_does_not_write_but_tracks_the_history_position():
    async with TwoWriters() as two:
        first, second = await two.produce_events(60)

        behind = two.second.writer.health().behind

    assert second == 0
    assert first > 1_100
    assert behind is not None
    assert behind <= 40


@on_virtual_time
async def test_second_writer_takes_over_until_the_first_recovers():
    async with TwoWriters() as two:
        await two.produce_events(10)
        two.connections[0].is_cut = True
        await two.produce_events(TAKEOVER_DELAY_S + 2 * POLL_INTERVAL_S)
        lost, taken = await two.produce_events(60)
        behind = two.second.writer.health().behind
        two.connections[0].is_cut = False
        await two.produce_events(RETRY_S_MAX + 5)
        again, left = await two.produce_events(60)

    assert (lost, left) == (0, 0)
    assert taken > 1_100
    assert behind is not None
    assert behind <= 40
    assert again > 1_100
    assert two.history.gaps == []


@on_virtual_time
async def test_events_dropped_by_one_node_are_written_by_another():
    two = TwoWriters()
    two.maker.many(200)
    two.first.node.kept = 100
    async with two:
        await two.produce_events(60)

    assert two.history.gaps == []
    assert two.history.appended[0][0] == 1


@on_virtual_time
async def test_events_dropped_by_every_node_are_recorded_as_a_gap():
    async with TwoWriters() as two:
        await two.produce_events(5)
        for connection, one in zip(two.connections, (two.first, two.second), strict=True):
            connection.is_cut, one.node.kept = True, 100
        await two.produce_events(30)
        for connection in two.connections:
            connection.is_cut = False
        await two.produce_events(60)

    assert len(two.history.gaps) == 1
    assert two.history.states["c1"].unsettled_ms is None
    assert two.history.states["c1"].number == len(two.maker.made)


@on_virtual_time
async def test_lagging_writer_does_not_mark_a_hold_as_ended_if_it_has_not_seen_the_grant():
    ahead = WriterHarness()
    late = WriterHarness(ahead.history, ahead.maker)
    ahead.maker.many(3)
    await ahead.settle()
    ahead.maker.many(3)
    ahead.node.kept = late.node.kept = 2
    await ahead.writer.try_step()
    new = ahead.maker.acquired("new")
    late.node.seen = len(ahead.maker.made) - 1
    while ("c1", new) not in ahead.history.holds:
        await ahead.writer.try_step()
    while late.writer._reconciling is None or not late.writer._reconciling.is_past_open:
        await late.writer.try_step()

    # The grant event is dropped before it is written.
    ahead.maker.many(3)
    await ahead.settle()

    assert ahead.history.holds["c1", new].ended_by is None
