"""Concurrent offers are batched into one entry, and a single caller is never delayed."""

from gorilla.consensus.raft.offers import BATCH_FILL_WAIT_S_MAX, IN_FLIGHT_WAIT_S_MAX, BatchingTimer
from tests.support.consensus.engines import EngineCluster


def entry(gathering: BatchingTimer, commands: int, now: float) -> None:
    gathering.record_queued(commands, now)
    gathering.record_dequeued(is_emptied=True)
    gathering.record_proposed(now)


def test_batching_never_delays_a_single_caller() -> None:
    gathering = BatchingTimer()
    for now in range(5):
        gathering.record_queued(1, now)
        assert gathering.due_s(is_in_flight=False) <= now
        gathering.record_dequeued(is_emptied=True)
        gathering.record_proposed(now)


def test_batching_waits_briefly_until_the_batch_is_as_large_as_the_previous_one() -> None:
    gathering = BatchingTimer()
    entry(gathering, 8, 1.0)

    gathering.record_queued(5, 2.0)
    assert gathering.due_s(is_in_flight=False) == 2.0 + BATCH_FILL_WAIT_S_MAX
    gathering.record_queued(3, 2.0 + BATCH_FILL_WAIT_S_MAX / 2)
    assert gathering.due_s(is_in_flight=False) <= 2.0

    gathering.record_dequeued(is_emptied=True)
    gathering.record_queued(1, 3.0)
    gathering.record_dequeued(is_emptied=True)
    gathering.record_queued(1, 4.0)
    assert gathering.due_s(is_in_flight=False) <= 4.0


def test_batching_waits_briefly_while_the_previous_entry_is_in_flight() -> None:
    gathering = BatchingTimer()
    entry(gathering, 1, 1.0)

    gathering.record_queued(1, 1.0)
    assert gathering.due_s(is_in_flight=True) == 1.0 + IN_FLIGHT_WAIT_S_MAX


def test_commands_that_did_not_fit_go_into_the_next_entry_without_delay() -> None:
    gathering = BatchingTimer()
    gathering.record_queued(900, 1.0)
    gathering.record_dequeued(is_emptied=False)

    assert gathering.due_s(is_in_flight=False) <= 1.0


def test_leader_briefly_delays_an_entry_that_has_fewer_commands_than_the_previous_entry() -> None:
    cluster = EngineCluster()
    leader = cluster.elect()
    for number in range(1, 4):
        assert cluster.acquire(leader, number, lock=f"l{number}")
    cluster.settle()
    before = leader.journal.last_index

    for number in range(4, 7):
        assert leader.journal.last_index == before
        assert cluster.acquire(leader, number, lock=f"l{number}")
        assert leader.engine.can_defer_iteration() == (number == 5)
        leader.run_until_idle()
    assert leader.journal.last_index == before + 1

    cluster.settle()
    assert cluster.acquire(leader, 7, lock="l7")
    leader.run_until_idle()
    assert leader.due_in_s <= 1.01 * BATCH_FILL_WAIT_S_MAX
    cluster.clock.now += BATCH_FILL_WAIT_S_MAX
    leader.run_until_idle()
    assert leader.journal.last_index == before + 2
