"""The snapshot writer: when it stores, how it reports failures, and how it catches up."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from gorilla.daemon.node.services import SnapshotOperationsAdapter
from gorilla.service.errors import (
    ArchiveNotConfiguredError,
    NoLeaderError,
    StartingError,
    StorageUnavailableError,
)
from gorilla.service.snapshots.packing import unpack
from gorilla.service.snapshots.writer import SnapshotWriter
from tests.support.service.archive import ListedState, ManualClock, MemoryArchive, NodeState


@pytest.fixture
def archive() -> MemoryArchive:
    return MemoryArchive()


@pytest.fixture
def node() -> NodeState:
    return NodeState()


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def writer(archive, node, clock) -> SnapshotWriter:
    return SnapshotWriter(
        archive, node, clock, interval_s=60, keep_count=7, keep_days=3, jitter=lambda: 1.0
    )


def indexes(archive: MemoryArchive) -> list[int]:
    return [one.meta.applied_index for one in archive.kept]


async def test_leader_stores_a_snapshot_only_when_the_state_has_changed(writer, archive, node):
    await writer.step()
    await writer.step()
    node.apply()
    await writer.step()

    assert indexes(archive) == [1, 2]
    assert writer.health().stored_total == 2


async def test_a_snapshot_records_where_and_when_it_was_taken(writer, archive, node):
    node.state = ListedState([b"one", b"two"])

    stored = await writer.take()

    kept = archive.kept[0]
    assert stored == kept.meta
    assert list(unpack(stored.format_version, kept.pieces)) == [b"one", b"two"]
    assert (stored.cluster_id, stored.node, stored.term) == ("c1", "n1", 1)
    assert (stored.applied_index, stored.cluster_now_ms, stored.fencing_counter) == (1, 10, 1)
    assert stored.taken_at == datetime(1970, 1, 1, 0, 16, 40, tzinfo=UTC)


async def test_a_follower_reports_the_leaders_last_snapshot_and_stores_no_periodic_snapshot(
    writer, archive, node, clock
):
    leader = SnapshotWriter(archive, NodeState(), clock)
    await leader.take()
    node.is_leading = False
    node.apply()
    clock.now_s += 25

    await writer.step()

    assert len(archive.kept) == 1
    assert writer.health().last_stored == archive.kept[0].meta
    assert writer.health().age_s == 25


async def test_follower_stores_a_snapshot_on_demand(writer, archive, node):
    node.is_leading = False

    await writer.take()

    assert indexes(archive) == [1]


async def test_new_leader_does_not_repeat_its_predecessors_snapshot(archive, clock):
    await SnapshotWriter(archive, NodeState(), clock).step()

    await SnapshotWriter(archive, NodeState(), clock).step()

    assert len(archive.kept) == 1


async def test_node_without_a_cluster_does_not_query_the_archive(writer, archive, node):
    node.cluster = ""
    archive.down = "not to be asked"

    await writer.step()

    assert writer.health().failing_since is None
    assert archive.kept == []


async def test_node_without_a_cluster_stores_no_snapshot_on_demand(writer, archive, node):
    node.cluster = ""

    with pytest.raises(StartingError):
        await writer.take()

    assert archive.kept == [], "its empty state would be the newest that a restore finds"


async def test_old_snapshots_are_pruned_after_each_store(writer, archive):
    await writer.step()

    assert archive.prunes == [(7, 3)]


async def test_archive_outage_alarm_reports_the_start_time_and_the_cause(writer, archive, clock):
    archive.down = "database db/locks refuses the connection\nand more"
    await writer.step()
    clock.now_s += 30
    await writer.step()

    health = writer.health()
    assert health.failing_since == datetime(1970, 1, 1, 0, 16, 40, tzinfo=UTC)
    assert health.last_error == "database db/locks refuses the connection"
    assert (health.failed_total, health.stored_total) == (2, 0)


async def test_archive_outage_raises_the_alarm_even_without_changes(writer, archive):
    await writer.step()
    archive.down = "gone"

    await writer.step()

    assert writer.health().failing_since is not None


async def test_writer_catches_up_and_clears_the_alarm_when_the_archive_returns(
    writer, archive, node
):
    archive.down = "gone"
    await writer.step()
    node.apply()
    archive.down = None

    await writer.step()

    health = writer.health()
    assert indexes(archive) == [2]
    assert (health.failing_since, health.last_error) == (None, None)
    assert writer.next_step_delay_s() == 60


async def test_writer_backs_off_up_to_a_minute_with_jitter(archive, node, clock):
    jitter = 1.0
    writer = SnapshotWriter(archive, node, clock, interval_s=600, jitter=lambda: jitter)
    archive.down = "gone"
    longest, shortest = [], []
    for _ in range(9):
        await writer.step()
        jitter = 1.0
        longest.append(writer.next_step_delay_s())
        jitter = 0.0
        shortest.append(writer.next_step_delay_s())

    assert longest == [1, 2, 4, 8, 16, 32, 60, 60, 60]
    assert shortest == [pause / 2 for pause in longest]


async def test_a_failed_on_demand_snapshot_reports_the_cause_and_raises_the_alarm(writer, archive):
    archive.down = "gone"

    with pytest.raises(StorageUnavailableError, match="gone"):
        await writer.take()

    assert writer.health().last_error == "gone"
    assert writer.health().failed_total == 1


async def test_a_failure_to_store_a_snapshot_is_counted_once(writer, archive):
    real_latest = archive.latest

    async def latest_then_down(cluster_id=None):
        found = await real_latest(cluster_id)
        archive.down = "gone meanwhile"
        return found

    archive.latest = latest_then_down
    await writer.step()

    assert writer.health().failed_total == 1
    assert writer.health().last_error == "gone meanwhile"


async def test_failing_prune_raises_the_alarm_but_the_snapshot_is_stored(writer, archive):
    async def failing_prune(keep_count, keep_days, cluster_id):
        raise StorageUnavailableError("no right to delete")

    archive.prune = failing_prune

    stored = await writer.take()

    assert archive.kept[0].meta == stored
    assert writer.health().last_error == "no right to delete"


async def test_writer_without_a_database_is_idle_and_refuses_requests(node, clock):
    writer = SnapshotWriter(None, node, clock)

    await writer.run(asyncio.Event())
    with pytest.raises(ArchiveNotConfiguredError, match="GORILLA_DATABASE_URL"):
        await writer.take()

    assert not writer.health().configured


async def test_snapshot_requests_made_while_one_is_being_stored_share_the_next_snapshot(
    writer, archive, node
):
    gate = asyncio.Event()
    entered = asyncio.Event()
    real_store = archive.store

    async def slow_store(meta, pieces):
        entered.set()
        await gate.wait()
        return await real_store(meta, pieces)

    archive.store = slow_store
    first = asyncio.create_task(writer.take())
    await asyncio.wait_for(entered.wait(), 5)
    node.apply()
    later = [asyncio.create_task(writer.take()) for _ in range(5)]
    gate.set()

    await asyncio.wait_for(asyncio.gather(first, *later), 5)

    assert indexes(archive) == [1, 2], "two were stored for six who asked"
    assert {task.result().applied_index for task in later} == {2}


async def test_packing_a_large_state_does_not_block_the_event_loop(writer, node):
    turns = 0
    asked: list[int] = []

    class Watched:
        def chunks(self) -> Iterator[bytes]:
            for _ in range(20):
                asked.append(turns)
                yield b"x" * 1000

    async def count_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    node.state = Watched()
    counter = asyncio.create_task(count_turns())
    await writer.take()
    counter.cancel()

    assert len(set(asked)) == 20, "between any two chunks the loop had a turn"


async def test_running_writer_stores_immediately_and_exits_when_stopped(writer, archive):
    stop = asyncio.Event()
    stored = asyncio.Event()
    real_store = archive.store

    async def noticed_store(meta, pieces):
        done = await real_store(meta, pieces)
        stored.set()
        return done

    archive.store = noticed_store
    running = asyncio.create_task(writer.run(stop))
    await asyncio.wait_for(stored.wait(), 5)

    stop.set()
    await asyncio.wait_for(running, 5)

    assert indexes(archive) == [1]


async def test_unexpected_exception_is_reported_and_does_not_stop_the_writer(archive, node, clock):
    writer = SnapshotWriter(archive, node, clock, interval_s=0.001)
    tried = []
    enough = asyncio.Event()

    def broken_capture():
        tried.append(1)
        if len(tried) == 2:
            enough.set()
        raise RuntimeError("a bug")

    node.capture = broken_capture
    stop = asyncio.Event()
    running = asyncio.create_task(writer.run(stop))
    await asyncio.wait_for(enough.wait(), 10)
    stop.set()
    await asyncio.wait_for(running, 5)

    assert writer.health().last_error == "a bug"


@pytest.mark.parametrize("has_leader", [True, False])
async def test_on_demand_snapshot_is_taken_after_a_read_barrier_even_if_the_barrier_fails(
    has_leader,
):
    done = []

    async def wait_for_linearizable_read():
        done.append("confirmed")
        if not has_leader:
            raise NoLeaderError("nobody leads")

    async def take():
        done.append("taken")

    writer, reads = (
        SimpleNamespace(take=take),
        SimpleNamespace(wait_for_linearizable_read=wait_for_linearizable_read),
    )

    await SnapshotOperationsAdapter(None, writer, reads).take()

    assert done == ["confirmed", "taken"]


async def test_node_that_still_reads_its_journal_stores_no_snapshot(writer, archive):
    async def refuse():
        raise StartingError("this node is starting")

    reads = SimpleNamespace(wait_for_linearizable_read=refuse)

    with pytest.raises(StartingError):
        await SnapshotOperationsAdapter(None, writer, reads).take()

    assert not archive.kept
