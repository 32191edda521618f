"""The history writer on virtual time, with failing nodes, databases and responses."""

import asyncio
import logging
import re
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings, strategies as st

from gorilla.service.errors import StorageUnavailableError
from gorilla.service.history.records import EndedBy, HistoryGap, Retention
from gorilla.service.history.writer import (
    BATCHES_PER_TRANSACTION_MAX,
    EVENTS_PER_BATCH_MAX,
    FLUSH_TIMEOUT_S,
    HistoryWriter,
)
from tests.support.selection import sized
from tests.support.service.history import MemoryHistory
from tests.support.service.history_cases import CASES
from tests.support.service.history_events import WALL_MS, EventMaker, HistoryNode
from tests.support.service.history_setting import KEEP, WriterHarness
from tests.support.service.node import LoopClock, VirtualTimeLoop, on_virtual_time, turns


@on_virtual_time
async def test_leader_writes_every_event_and_tracks_its_position():
    setting = WriterHarness()
    setting.maker.many(5)
    setting.maker.left()
    setting.maker.others()

    await setting.settle()

    health = setting.writer.health()
    assert setting.history.appended == [(1, 14)]
    assert (health.last_number, health.behind, health.written_total) == (14, 0, 14)
    assert setting.tokens == [1, 2, 3, 4, 5]
    assert len(setting.history.waits) == 1


@on_virtual_time
async def test_a_node_not_eligible_to_write_history_does_not_query_the_database():
    setting = WriterHarness()
    setting.maker.many(1)
    setting.history.down = "not to be asked"
    setting.node.term = None

    assert not await setting.writer.try_step()

    assert setting.writer.health().failing_since is None
    assert setting.writer.health().last_number is None


@on_virtual_time
async def test_writer_is_idle_without_a_cluster_or_without_a_history():
    setting = WriterHarness()
    setting.maker.many(1)
    setting.node.cluster = ""
    none = HistoryWriter(None, setting.node, setting.node, setting.clock, keep=KEEP)

    await setting.writer.try_step()
    await none.run(asyncio.Event())

    assert setting.history.states == {}
    assert not none.health().configured


@on_virtual_time
async def test_a_running_writer_gathers_events_for_half_a_second():
    setting = WriterHarness()
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    await asyncio.sleep(5)
    for _ in range(4):
        setting.maker.many(1)
        setting.node.wake()
        await asyncio.sleep(0.1)
    early = list(setting.history.appended)
    await asyncio.sleep(0.2)
    stop.set()
    await running

    assert early == []
    assert setting.history.appended == [(1, 8)]


@on_virtual_time
async def test_full_batch_is_written_immediately_and_batch_size_is_limited():
    setting = WriterHarness()
    setting.maker.many(EVENTS_PER_BATCH_MAX)
    stop = asyncio.Event()
    started_s = asyncio.get_running_loop().time()
    running = asyncio.create_task(setting.writer.run(stop))

    while setting.writer.health().last_number != 2 * EVENTS_PER_BATCH_MAX:
        await asyncio.sleep(0.01)

    assert asyncio.get_running_loop().time() - started_s < 0.1
    assert setting.history.appended == [
        (1, EVENTS_PER_BATCH_MAX),
        (EVENTS_PER_BATCH_MAX + 1, 2 * EVENTS_PER_BATCH_MAX),
    ]
    stop.set()
    await running


@on_virtual_time
async def test_database_outage_raises_the_alarm_and_the_writer_catches_up_afterwards(caplog):
    setting = WriterHarness()
    setting.maker.many(1)
    await setting.settle()
    setting.history.down = "database refuses\nsecond line"
    stop = asyncio.Event()
    with caplog.at_level(logging.INFO):
        running = asyncio.create_task(setting.writer.run(stop))
        setting.maker.many(3_000)
        await asyncio.sleep(600)
        during = setting.writer.health()
        setting.history.down = None
        await asyncio.sleep(31)
        after = setting.writer.health()
        stop.set()
        await running

    assert during.failing_since is not None
    assert during.last_error == "database refuses"
    assert (during.behind, during.last_number) == (6_000, 2)
    assert 20 <= during.failed_total <= 30, "it asks less and less often, up to 30 s"
    assert (after.failing_since, after.behind) == (None, 0)
    assert setting.tokens == list(range(1, 3_002))
    told = [record.message for record in caplog.records if "history" in record.message]
    assert len(told) == 2
    assert "can't write the history (locks keep working): database refuses" in told[0]
    assert "can write the history again" in told[1]


@on_virtual_time
async def test_events_are_written_once_when_the_commit_response_is_lost():
    setting = WriterHarness()
    setting.maker.many(3)
    setting.history.lost_responses = 2

    for _ in range(10):
        await setting.writer.try_step()

    assert setting.history.appended == [(1, 6)]
    assert setting.tokens == [1, 2, 3]
    assert setting.writer.health().failed_total == 2
    assert setting.writer.health().behind == 0


@on_virtual_time
async def test_new_leader_continues_the_history_and_fences_off_the_old_one():
    old = WriterHarness()
    old.maker.many(10)
    old.node.seen = 8
    await old.settle()
    new = WriterHarness(old.history, old.maker)
    new.node.term = 2
    await new.settle()
    old.maker.many(2)
    await new.settle()

    # The old leader still believes that it leads.
    old.node.seen = None
    await old.writer.try_step()
    late = await old.writer.try_step()

    assert not late
    assert old.history.appended == [(1, 8), (9, 20), (21, 24)]
    assert old.tokens == list(range(1, 13))
    assert old.history.states["c1"].term == 2


@on_virtual_time
async def test_stopped_writer_flushes_pending_events_and_exits():
    setting = WriterHarness()
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    await asyncio.sleep(3)
    setting.maker.many(2_000)
    stop.set()
    await running

    assert setting.history.states["c1"].number == 4_000


@on_virtual_time
async def test_stopped_writer_does_not_wait_for_a_hung_database():
    setting = WriterHarness()
    setting.maker.many(1)
    await setting.settle()
    setting.maker.many(1)
    stop = asyncio.Event()

    async def hang(*_):
        await asyncio.Event().wait()

    stop.set()
    setting.history.append = hang
    started_s = asyncio.get_running_loop().time()
    await setting.writer.run(stop)

    assert asyncio.get_running_loop().time() - started_s <= FLUSH_TIMEOUT_S + 0.1


@on_virtual_time
async def test_unexpected_exception_is_reported_and_does_not_stop_the_writer():
    setting = WriterHarness()

    async def broken(*_):
        raise RuntimeError("a bug")

    setting.history.state = broken
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    await asyncio.sleep(10)
    stop.set()
    await running

    assert setting.writer.health().last_error == "a bug"
    assert setting.writer.health().failed_total > 3


@on_virtual_time
async def test_alarm_stays_active_while_the_database_is_readable_but_not_writable(caplog):
    setting = WriterHarness()
    setting.maker.many(1)
    await setting.settle()
    append = setting.history.append

    async def refused(*_):
        raise StorageUnavailableError("no disk space left")

    setting.history.append = refused
    setting.maker.many(3)
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    alarms = set()
    for _ in range(600):
        await asyncio.sleep(1)
        alarms.add(setting.writer.health().failing_since)
    setting.history.append = append
    await asyncio.sleep(31)
    after = setting.writer.health()
    stop.set()
    await running

    assert len(alarms) == 1
    assert None not in alarms
    assert caplog.text.count("can't write the history") == 1
    assert (after.failing_since, after.behind) == (None, 0)


@on_virtual_time
async def test_idle_writer_clears_the_alarm_only_after_a_successful_write():
    setting = WriterHarness()
    await setting.settle()
    setting.history.down = "away"
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    setting.maker.many(1)
    await asyncio.sleep(10)
    setting.history.down = None
    await WriterHarness(setting.history, setting.maker).settle()
    prune = setting.history.prune

    async def refused(*_):
        raise StorageUnavailableError("it is a standby")

    setting.history.prune = refused
    await asyncio.sleep(60)
    standby = setting.writer.health()
    setting.history.prune = prune
    await asyncio.sleep(31)
    after = setting.writer.health()
    stop.set()
    await running

    assert (standby.behind, standby.last_error) == (0, "it is a standby")
    assert standby.failing_since is not None
    assert (after.behind, after.failing_since) == (0, None)


@on_virtual_time
async def test_failing_prune_raises_the_alarm_but_events_are_still_written():
    setting = WriterHarness()
    setting.maker.many(2)

    async def failing(*_):
        raise StorageUnavailableError("no right to delete")

    setting.history.prune = failing
    for _ in range(3):
        await setting.writer.try_step()
    setting.maker.many(1)
    for _ in range(3):
        await setting.writer.try_step()

    assert setting.writer.health().last_error == "no right to delete"
    assert setting.tokens == [1, 2, 3]


@on_virtual_time
async def test_rows_beyond_the_limit_are_pruned_periodically_in_batches():
    setting = WriterHarness()
    setting.writer = HistoryWriter(
        setting.history,
        setting.node,
        setting.node,
        setting.clock,
        keep=Retention(days=30, rows=100),
    )
    setting.maker.many(5_000)
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    await asyncio.sleep(700)
    stop.set()
    await running

    assert setting.tokens == list(range(4_901, 5_001))


@on_virtual_time
async def test_a_busy_history_is_pruned_as_it_grows():
    setting = WriterHarness()
    keep = Retention(days=30, rows=100)
    setting.writer = HistoryWriter(
        setting.history, setting.node, setting.node, setting.clock, keep=keep
    )
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    for _ in range(24):
        setting.maker.many(500)
        setting.node.wake()
        await asyncio.sleep(1)
    stop.set()
    await running

    assert setting.tokens[-1] == 12_000
    assert len(setting.tokens) < 3_000


@on_virtual_time
async def test_writer_uses_larger_transactions_to_catch_up_with_a_slow_database():
    setting = WriterHarness()
    setting.slow_down()
    stop = asyncio.Event()
    running = asyncio.create_task(setting.writer.run(stop))
    for _ in range(600):
        setting.maker.many(150)
        setting.node.wake()
        await asyncio.sleep(0.1)
    behind = setting.writer.health().behind
    await asyncio.sleep(5)
    stop.set()
    await running

    sizes = [last + 1 - first for first, last in setting.history.appended]
    assert max(sizes) == BATCHES_PER_TRANSACTION_MAX * EVENTS_PER_BATCH_MAX
    assert behind < 2 * BATCHES_PER_TRANSACTION_MAX * EVENTS_PER_BATCH_MAX
    assert setting.history.gaps == []


@on_virtual_time
async def test_dropped_events_are_recorded_as_a_gap_and_holds_ending_in_it_as_unknown():
    setting = WriterHarness()
    lost = setting.maker.acquired("lost")
    kept = setting.maker.acquired("kept")
    await setting.settle()
    setting.history.down = "away"
    setting.maker.released(lost)
    missed = setting.maker.acquired("missed", reason="nobody saw it")
    setting.maker.many(30)
    setting.maker.released(missed)
    seen = setting.maker.acquired("seen late")
    setting.maker.many(2)
    setting.node.kept = 4
    await setting.writer.try_step()
    setting.history.down = None

    await setting.settle()

    last = len(setting.maker.made)
    assert setting.history.gaps == [
        HistoryGap(
            first_number=3,
            last_number=last - 4,
            from_ms=WALL_MS + 20,
            to_ms=WALL_MS + 10 * (last - 3),
        )
    ]
    rows = {hold.fencing_token: hold for hold in setting.history.holds.values()}
    assert rows[lost].ended_by is EndedBy.UNKNOWN
    assert rows[lost].last_seen_ms == WALL_MS + 20
    assert rows[kept].ended_by is None
    assert (rows[seen].resource, rows[seen].ended_by) == ("seen late", None)
    assert missed not in rows
    assert setting.history.appended[-1] == (last - 3, last)
    assert setting.writer.health().gaps_total == 1
    assert setting.history.states["c1"].unsettled_ms is None


@on_virtual_time
async def test_history_started_after_events_were_dropped_records_its_start_and_the_held_locks():
    setting = WriterHarness()
    held = setting.maker.acquired("held")
    setting.maker.many(10)
    setting.node.kept = 3

    await setting.settle()

    state = setting.history.states["c1"]
    assert (state.began_number, state.began_ms) == (19, WALL_MS + 190)
    assert setting.history.gaps == []
    assert setting.history.holds["c1", held].granted_ms == WALL_MS + 10


@on_virtual_time
async def test_next_leader_finishes_an_interrupted_reconciliation():
    setting = WriterHarness()
    tokens = [setting.maker.acquired(f"lock-{n}") for n in range(5)]
    await setting.settle()
    for token in tokens:
        setting.maker.released(token)
    setting.maker.many(50)
    setting.node.kept = 2
    await setting.writer.try_step()
    unsettled = setting.history.states["c1"].unsettled_ms
    new = WriterHarness(setting.history, setting.maker)
    new.node.term = 2
    new.node.kept = 2

    await new.settle()
    # The old leader's reconciliation comes too late.
    await setting.writer.try_step()

    assert unsettled == WALL_MS + 50
    ends = {hold.ended_by for hold in setting.history.holds.values() if hold.fencing_token < 6}
    assert ends == {EndedBy.UNKNOWN}
    assert len(setting.history.gaps) == 1


@on_virtual_time
async def test_re_elected_leader_restarts_the_reconciliation():
    setting = WriterHarness()
    first = setting.maker.acquired("first")
    tokens = [setting.maker.acquired(f"lock-{n:05}") for n in range(1_500)]
    await setting.settle()
    setting.maker.released(tokens[0])
    setting.maker.many(1)
    setting.node.kept = 2
    for _ in range(4):
        await setting.writer.try_step()
    assert setting.writer._reconciling.token > first

    # Another node led meanwhile, and this node learned that only when it led again.
    other = WriterHarness(setting.history, setting.maker)
    other.node.term, other.node.kept = 2, 2
    setting.maker.many(1)
    await other.settle()
    setting.node.term = 3
    setting.maker.released(first)
    setting.maker.many(2)
    await setting.settle()

    assert setting.history.states["c1"].term == 3
    open_now = {hold.fencing_token for hold in setting.history.holds.values() if not hold.ended_by}
    assert open_now == set(setting.maker.held)


@on_virtual_time
async def test_many_holds_are_reconciled_page_by_page():
    setting = WriterHarness()
    tokens = [setting.maker.acquired(f"lock-{n:05}") for n in range(2_500)]
    await setting.settle()
    for token in tokens[::2]:
        setting.maker.released(token)
    setting.maker.many(1)
    setting.node.kept = 2
    steps = 0
    while await setting.writer.try_step():
        steps += 1

    left = [hold for hold in setting.history.holds.values() if hold.ended_by is None]
    assert len(left) == 1_250
    assert steps >= 6


@on_virtual_time
async def test_a_writer_that_fell_behind_catches_up_while_new_events_arrive():
    setting = WriterHarness()
    for number in range(5):
        setting.maker.acquired(f"held {number}")
    await setting.settle()
    setting.node.kept = 40
    setting.maker.many(100)

    for _ in range(60):
        # Events occur during each step, so the full log drops its oldest events.
        setting.maker.others()
        await setting.writer.try_step()

    assert setting.writer.health().behind < 10
    assert len(setting.history.gaps) == 1
    assert setting.history.states["c1"].unsettled_ms is None


@on_virtual_time
async def test_new_gap_during_reconciliation_restarts_it():
    setting = WriterHarness()
    tokens = [setting.maker.acquired(f"lock-{n:05}") for n in range(1_200)]
    await setting.settle()
    setting.maker.many(2)
    setting.node.kept = 2
    for _ in range(3):
        await setting.writer.try_step()
    assert setting.writer._reconciling.token > tokens[0]

    # This hold is already reconciled, and its end event is dropped before it is written.
    setting.maker.released(tokens[0])
    setting.maker.many(2)
    await setting.settle()

    open_now = {hold.fencing_token for hold in setting.history.holds.values() if not hold.ended_by}
    assert open_now == set(setting.maker.held)


@on_virtual_time
async def test_hold_that_ends_during_reconciliation_has_an_unknown_extension_count():
    setting = WriterHarness()
    token = setting.maker.acquired("held")
    await setting.settle()
    setting.maker.extended(token)
    setting.maker.many(2)
    setting.node.kept = 3
    while setting.writer._reconciling is None or not setting.writer._reconciling.is_past_open:
        await setting.writer.try_step()

    setting.maker.released(token)
    await setting.settle()

    hold = setting.history.holds["c1", token]
    assert (hold.extensions, hold.ended_by) == (None, EndedBy.RELEASED)


def told(caplog) -> list[str]:
    return [one.message for one in caplog.records if one.levelno >= logging.WARNING]


@on_virtual_time
async def test_slow_database_is_logged_with_both_rates_and_a_remedy(caplog):
    setting = WriterHarness()
    setting.node.kept = 20_000
    setting.slow_down()
    stop = asyncio.Event()
    with caplog.at_level(logging.INFO):
        running = asyncio.create_task(setting.writer.run(stop))
        for _ in range(300):
            setting.maker.many(400)
            setting.node.wake()
            await asyncio.sleep(0.1)
        during = told(caplog)
        await asyncio.sleep(20)
        stop.set()
        await running

    assert len(during) == 1, "not for each gap"
    assert "the database can't keep up" in during[0]
    rate = re.search(r"(\d+) events a second happen, but only (\d+) are written", during[0])
    assert rate is not None
    assert 7_700 <= int(rate[1]) <= 8_100
    assert 2_000 <= int(rate[2]) <= 4_000
    assert "give the database more processor time" in during[0]
    assert "the history is up to date again; it lacks" in caplog.text
    assert setting.writer.health().behind == 0
    assert setting.history.states["c1"].unsettled_ms is None


@on_virtual_time
async def test_gap_warning_names_the_failure_that_prevented_writing(caplog):
    setting = WriterHarness()
    setting.maker.many(1)
    await setting.settle()
    setting.history.down = "database refuses"
    setting.node.kept = 10
    setting.maker.many(50)
    await setting.writer.try_step()
    setting.history.down = None

    await setting.settle()

    assert "could not be written for too long: database refuses" in told(caplog)[-1]


@on_virtual_time
async def test_gap_from_before_a_writer_started_is_not_blamed_on_the_database(caplog):
    old = WriterHarness()
    old.maker.many(1)
    await old.settle()
    old.maker.many(50)
    new = WriterHarness(old.history, old.maker)
    new.node.kept = 10

    await new.settle()

    assert "every node had dropped them" in told(caplog)[-1]


SIDES = st.integers(0, 1)

EVENTS = st.tuples(st.just("event"), st.integers(0, 5), st.integers(0, 9))
ACTIONS = st.one_of(
    EVENTS,
    EVENTS,
    EVENTS,
    st.tuples(st.just("go"), SIDES, st.integers(1, 3)),
    st.tuples(st.just("go"), SIDES, st.integers(4, 12)),
    st.tuples(st.just("go"), SIDES, st.integers(4, 12)),
    st.tuples(st.just("lead"), SIDES, st.just(0)),
    st.tuples(st.just("hear"), SIDES, st.just(0)),
    st.tuples(st.just("follow"), SIDES, st.integers(0, 5)),
    st.tuples(st.just("break"), SIDES, st.integers(0, 1)),
)
Actions = list[tuple[str, int, int]]


class GatedHistory:
    """A history whose calls pause before and after they execute, until the test resumes them."""

    def __init__(self, history: MemoryHistory) -> None:
        self._history = history
        self._permits = asyncio.Semaphore(0)
        self.breaks: int | None = None
        """0: the next call fails before it executes; 1: its response is lost."""

    def resume(self) -> None:
        self._permits.release()

    async def gate(self, place: int | None = None) -> None:
        await self._permits.acquire()
        if place is not None and self.breaks == place:
            self.breaks = None
            raise StorageUnavailableError("broken")

    def __getattr__(self, name: str) -> Any:
        async def call(*args: Any, **kwargs: Any) -> Any:
            await self.gate(0)
            answer = await getattr(self._history, name)(*args, **kwargs)
            await self.gate(1)
            return answer

        return call


class SteppedNode:
    """A node with a history writer that the test advances step by step."""

    def __init__(self, history: MemoryHistory, maker: EventMaker, kept: int) -> None:
        self.node = HistoryNode(maker)
        self.node.term = None
        self.node.seen = 0
        self.node.kept = kept
        self.gated = GatedHistory(history)
        clock = LoopClock(asyncio.get_running_loop())
        self.writer = HistoryWriter(
            self.gated, self.node, self.node, clock, keep=KEEP, batch_max=3, jitter=lambda: 1.0
        )
        self.task = asyncio.create_task(self._work())

    async def _work(self) -> None:
        while True:
            await self.gated.gate()
            await self.writer.try_step()

    async def go(self, count: int) -> None:
        for _ in range(count):
            self.gated.resume()
            await turns(4)


def make(maker: EventMaker, what: int, which: int) -> None:
    """Produce one event that is valid for the current holds."""
    held = sorted(maker.held)
    if what == 0 or not held:
        maker.acquired(f"lock-{which}", f"owner-{which % 3}")
    elif what == 1:
        maker.left(f"lock-{which}")
    else:
        change = (maker.extended, maker.released, maker.expired, maker.forced)[what - 2]
        change(held[which % len(held)])


def change_roles(sides: Sequence[SteppedNode], term: int, name: str, which: int, late: int) -> int:
    """Make a node lead, follow or do neither; return the resulting term."""
    node, other = sides[which].node, sides[1 - which].node
    if name == "lead":
        # A new leader has every committed event; the other node may not know of the election.
        term += 1
        node.term, node.seen = term, None
        other.seen = len(other.applied)
    elif name == "follow":
        # A follower writes alongside its leader, and lags some events behind it.
        node.term, node.seen = term, max(len(node.applied), len(node.maker.made) - late)
    else:
        node.term = None
    return term


async def play_actions(actions: Actions, kept: int) -> tuple[MemoryHistory, EventMaker]:
    """Run the actions, then make one node lead and write all remaining events."""
    history, maker, term = MemoryHistory(), EventMaker(), 0
    sides = [SteppedNode(history, maker, kept) for _ in range(2)]
    sides[0].node.term = 0
    for name, which, count in actions:
        if name == "event":
            make(maker, which, count)
            continue
        side = sides[which]
        if name == "go":
            await side.go(count)
        elif name == "break":
            side.gated.breaks = count
        else:
            term = change_roles(sides, term, name, which, count)
    last = sides[term % 2]
    last.node.term, last.node.seen = term + 1, None
    for side in (last, sides[1 - term % 2], last):
        side.gated.breaks = None
        await side.go(200 + 3 * len(maker.made))
    for side in sides:
        side.task.cancel()
    return history, maker


async def written_by_one(maker: EventMaker) -> MemoryHistory:
    history = MemoryHistory()
    node = HistoryNode(maker)
    clock = LoopClock(asyncio.get_running_loop())
    writer = HistoryWriter(history, node, node, clock, keep=KEEP)
    await writer.step()
    await writer.step()
    return history


def numbers_of(runs: Sequence[tuple[int, int]]) -> list[int]:
    return [number for first, last in runs for number in range(first, last + 1)]


@settings(max_examples=sized(25, 300))
@given(st.lists(ACTIONS, min_size=10, max_size=60))
def test_two_interleaved_writers_produce_the_same_rows_as_one(actions: Actions) -> None:
    async def check() -> None:
        history, maker = await play_actions(actions, kept=10_000)
        expected = await written_by_one(maker)

        assert numbers_of(history.appended) == list(range(1, len(maker.made) + 1))
        assert history.holds == expected.holds
        assert history.waits == expected.waits
        assert history.gaps == []

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(check())


@settings(max_examples=sized(25, 300))
@given(st.lists(ACTIONS, min_size=10, max_size=80), st.integers(1, 6))
def test_every_event_is_written_or_covered_by_a_gap_when_the_event_log_overflows(
    actions: Actions, kept: int
) -> None:
    async def check() -> None:
        history, maker = await play_actions(actions, kept)
        state = history.states["c1"]
        gaps = [(gap.first_number, gap.last_number) for gap in history.gaps]
        told = sorted(numbers_of(history.appended) + numbers_of(gaps))

        assert state.number == len(maker.made)
        assert told == list(range(state.began_number, len(maker.made) + 1))
        assert state.unsettled_ms is None
        open_now = {hold.fencing_token for hold in history.holds.values() if not hold.ended_by}
        assert open_now == set(maker.held)
        true = (await written_by_one(maker)).holds
        for key, hold in history.holds.items():
            if hold.ended_by is EndedBy.UNKNOWN:
                assert hold.last_seen_ms <= true[key].ended_ms <= hold.ended_ms
            else:
                assert hold.ended_by == true[key].ended_by
                assert hold.ended_ms == true[key].ended_ms
            assert hold.granted_ms >= true[key].granted_ms

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(check())


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
async def test_in_memory_history_passes_the_history_contract(case):
    await case(MemoryHistory())
