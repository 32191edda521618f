"""The ring buffer of recent events, and the event for a membership change."""

import asyncio

import pytest
from hypothesis import given, strategies as st

from gorilla.domain.events import Acquired, Extended, MembersChanged
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.service.events import EventLog, MembershipRecorder
from gorilla.service.ports import MemberProgress
from gorilla.service.replication.replica import LockReplica
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, member, on_virtual_time, turns
from tests.support.service.replicas import OURS, HandClock, ReplicaHarness, acquire

MANY = 10_000


def leading():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    return stand


def acquire_many(stand, count, first=1):
    for number in range(first, first + count):
        stand.propose(acquire(f"lock-{number}"), first=number)


def replica_of(table):
    return LockReplica(HandClock(), lambda *_: None, lambda _: None, OURS, table)


def state_of(stand, remembered):
    """Return a state as a snapshot would provide it, with only the last ``remembered`` events."""
    frozen = stand.replica.freeze()
    kept = frozen.events[-remembered:] if remembered else []
    frozen.events[:] = kept
    return LockTable(frozen, Bounds(events=max(1, remembered)))


def numbers(log, after=0, limit=MANY):
    return [event.number for event in log.after(after, limit)]


def test_empty_event_log_starts_at_number_one():
    log = EventLog(ReplicaHarness().replica)

    assert (log.first_number, log.last_number, log.retained_bytes) == (1, 0, 0)
    assert list(log.after(0, MANY)) == []


def test_events_are_read_in_order_from_a_number_up_to_a_limit():
    stand = leading()
    log = EventLog(stand.replica)
    acquire_many(stand, 5)

    assert numbers(log) == [1, 2, 3, 4, 5]
    assert numbers(log, after=2) == [3, 4, 5]
    assert numbers(log, after=1, limit=2) == [2, 3]
    assert numbers(log, after=5) == []
    assert numbers(log, after=999) == []
    assert all(isinstance(event, Acquired) for event in log.after(0, MANY))


def test_new_event_log_starts_with_the_recent_events_of_the_state():
    stand = leading()
    acquire_many(stand, 3)

    assert numbers(EventLog(stand.replica)) == [1, 2, 3]
    assert numbers(EventLog(replica_of(state_of(stand, 2)))) == [2, 3]


def test_full_event_log_drops_the_oldest_events():
    stand = leading()
    log = EventLog(stand.replica, events_max=4)
    acquire_many(stand, 11)

    assert (log.first_number, log.last_number) == (8, 11)
    assert numbers(log) == [8, 9, 10, 11]
    assert numbers(log, after=9) == [10, 11]
    assert numbers(log, after=3, limit=2) == [8, 9]


def test_byte_limit_drops_old_events_but_never_the_newest():
    stand = leading()
    one_kept = EventLog(stand.replica, bytes_max=1)
    few_kept = EventLog(stand.replica, bytes_max=5_000)
    acquire_many(stand, 20)

    assert numbers(one_kept) == [20]
    assert 1 < len(numbers(few_kept)) < 20
    assert few_kept.retained_bytes <= 5_000
    stand.propose(acquire("x" * 50), first=21)
    assert numbers(few_kept)[-1] == 21
    assert few_kept.retained_bytes <= 5_000


def test_installing_a_snapshot_whose_events_overlap_the_event_log_leaves_no_gap():
    ahead, behind = leading(), leading()
    acquire_many(ahead, 6)
    acquire_many(behind, 4)
    log = EventLog(behind.replica)
    behind.replica.stop_leading()

    behind.replica.install_state(9, state_of(ahead, 2))

    assert numbers(log) == [1, 2, 3, 4, 5, 6]
    assert numbers(log, after=4) == numbers(EventLog(ahead.replica), after=4)


def test_installing_a_snapshot_whose_events_do_not_overlap_resets_the_event_log():
    ahead, behind = leading(), leading()
    acquire_many(ahead, 9)
    acquire_many(behind, 4)
    log = EventLog(behind.replica)
    behind.replica.stop_leading()

    behind.replica.install_state(12, state_of(ahead, 3))

    assert (log.first_number, log.last_number) == (7, 9)
    assert numbers(log) == [7, 8, 9]


def test_a_snapshot_without_events_empties_the_log_but_preserves_event_numbering():
    ahead, behind = leading(), leading()
    acquire_many(ahead, 9)
    log = EventLog(behind.replica)
    behind.replica.stop_leading()

    behind.replica.install_state(12, state_of(ahead, 0))
    behind.replica.start_leading(2)

    assert (log.first_number, log.last_number, log.retained_bytes) == (10, 9, 0)
    behind.index = 12
    behind.propose(acquire("next"), first=50)
    assert numbers(log) == [10]


def test_snapshot_of_the_current_state_leaves_the_log_unchanged():
    stand = leading()
    acquire_many(stand, 5)
    log = EventLog(stand.replica)
    stand.replica.stop_leading()

    stand.replica.install_state(5, state_of(stand, 1))

    assert numbers(log) == [1, 2, 3, 4, 5]


@on_virtual_time
async def test_waiting_readers_share_a_future_that_the_next_event_resolves():
    stand = leading()
    log = EventLog(stand.replica)
    acquire_many(stand, 2)
    first, second = log.wait_for_next_event(), log.wait_for_next_event()
    await turns()
    assert not first.done()

    acquire_many(stand, 3, first=3)

    assert first is second
    assert first.done()
    assert not log.wait_for_next_event().done()


@on_virtual_time
async def test_snapshot_with_events_wakes_waiting_readers():
    ahead, behind = leading(), leading()
    acquire_many(ahead, 9)
    log = EventLog(behind.replica)
    behind.replica.stop_leading()
    for remembered in (0, 4):
        waiting = log.wait_for_next_event()

        behind.replica.install_state(12, state_of(ahead, remembered))

        assert waiting.done() == (remembered == 0), "the second brings nothing new"


@on_virtual_time
async def test_cancelled_wakeup_future_is_replaced_for_later_readers():
    stand = leading()
    log = EventLog(stand.replica)
    log.wait_for_next_event().cancel()

    again = log.wait_for_next_event()
    acquire_many(stand, 1)

    assert await asyncio.wait_for(again, 1) is None


def renewals(first, count):
    return [Extended(n, n, n, f"lock-{n}", "ann", 1, 1_000) for n in range(first, first + count)]


class StubReplica:
    """A stub replica whose watcher the test calls directly."""

    def __init__(self):
        self.table = LockTable()

    def subscribe_to_events(self, watcher, adopted):
        self.watcher = watcher


@pytest.mark.parametrize("events_max", [1, 2, 7, 64])
@given(st.lists(st.integers(1, 20), max_size=30), st.data())
def test_readers_see_the_newest_events_for_any_buffer_size(events_max, counts, data):
    told = StubReplica()
    log = EventLog(told, events_max=events_max)
    everything = []
    for index, count in enumerate(counts):
        news = renewals(len(everything) + 1, count)
        everything += news
        told.watcher(index, news)
        number = data.draw(st.integers(0, len(everything) + 2))
        limit = data.draw(st.integers(0, 80))

        kept = everything[-events_max:]
        assert list(log.after(number, limit)) == [e for e in kept if e.number > number][:limit]
        assert (log.first_number, log.last_number) == (kept[0].number, kept[-1].number)


def noted(node: Node) -> list[tuple[str, ...]]:
    events = node.replica.table.recent_events
    return [event.members for event in events if isinstance(event, MembersChanged)]


@on_virtual_time
async def test_the_leader_records_a_membership_event_only_when_the_members_change():
    node = Node()
    noting = MembershipRecorder(node.consensus, node.replica, node.proposals)
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=10_000)
    await noting.record_if_changed()
    await noting.record_if_changed()
    assert noted(node) == []

    node.consensus.progress = (MemberProgress(member=member("gorilla-2"), connected=True),)
    await request_lock(node.locks, lock="db2", holder="ann", ttl_ms=10_000)
    await noting.record_if_changed()
    await noting.record_if_changed()

    assert noted(node) == [("gorilla-1", "gorilla-2")]


@on_virtual_time
async def test_only_the_leader_records_membership_events():
    node = Node()
    node.consensus.leader = member("gorilla-2")

    await MembershipRecorder(node.consensus, node.replica, node.proposals).record_if_changed()

    assert noted(node) == []
