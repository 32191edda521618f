"""After a restart, a node applies a long log in chunks, one per iteration."""

import gc
import weakref
from itertools import pairwise

import pytest

from gorilla.consensus.raft import compaction
from gorilla.consensus.raft.offers import BATCH_FILL_WAIT_S_MAX
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots.format import CHUNK_BYTES_MAX
from gorilla.consensus.snapshots.store import SnapshotWriter
from gorilla.domain.state.leases import FrozenRecords
from gorilla.service.ports import Role
from tests.support.consensus.engines import EngineCluster, fill

pytestmark = pytest.mark.in_turn("seed")

PER_ENTRY = 50
CHUNK_COMMANDS = 200
SMALL = EngineSettings(iteration_commands=CHUNK_COMMANDS, compact_entries=10**9)


def test_long_log_is_applied_one_chunk_per_iteration():
    cluster = EngineCluster(1, settings=SMALL)
    node = cluster.nodes["a"]
    fill(cluster, node, 400 * PER_ENTRY, PER_ENTRY)
    before = node.replica.table.digest()

    node.kill()
    node.start()
    held = [node.replica.table.lease_count]
    while node.engine.run_iteration():
        held.append(node.replica.table.lease_count)
        assert node.engine.view().leader is None
        assert not cluster.acquire(node, 10**6), "a state that is not whole grants nothing"

    assert len(held) == 400 * PER_ENTRY / CHUNK_COMMANDS
    assert all(0 < later - one <= CHUNK_COMMANDS for one, later in pairwise(held))
    assert node.replica.table.digest() == before
    assert cluster.acquire(node, 10**6)


def test_entry_larger_than_the_per_iteration_limit_is_applied_whole():
    cluster = EngineCluster(1, settings=EngineSettings(iteration_commands=1))
    node = cluster.nodes["a"]
    fill(cluster, node, 3 * PER_ENTRY, PER_ENTRY)

    node.kill()
    node.start()
    node.run_until_idle()

    assert node.replica.table.lease_count == 3 * PER_ENTRY


def test_a_follower_accepts_new_entries_while_replaying_its_log():
    cluster = EngineCluster(settings=SMALL)
    leader = cluster.elect()
    fill(cluster, leader, 60 * PER_ENTRY, PER_ENTRY)
    cluster.run(1.5)
    away = cluster.followers()[0]
    cluster.restart(away.name)

    assert cluster.acquire(leader, 10**6, lock="new")
    cluster.clock.now += BATCH_FILL_WAIT_S_MAX
    leader.run_until_idle()
    cluster.deliver()
    away.engine.run_iteration()

    assert away.journal.last_index == leader.journal.last_index
    assert away.sent("next_node_idx")
    assert away.applied < leader.applied
    assert not away.engine.view().caught_up
    cluster.run(0.5)
    assert away.engine.view().caught_up
    assert len(cluster.digests()) == 1


def replaying_follower(entries, **options):
    """Return a cluster whose restarted follower replays its log, one entry per iteration."""
    cluster = EngineCluster(
        settings=EngineSettings(iteration_commands=1, compact_entries=10**9), **options
    )
    leader = cluster.elect()
    fill(cluster, leader, entries * PER_ENTRY, PER_ENTRY)
    cluster.run(0.5)
    away = cluster.followers()[0]
    cluster.restart(away.name)
    cluster.clock.now += 0.2
    leader.run_until_idle()
    cluster.deliver()
    away.engine.run_iteration()
    assert away.engine.has_unapplied_entries
    return cluster, leader, away


def test_a_node_ignores_a_leadership_transfer_until_it_has_replayed_its_log():
    _, leader, away = replaying_follower(entries=20)
    take_over = {"type": "timeout_now", "term": leader.engine.view().term}

    away.engine.received(leader.name, take_over)
    away.engine.run_iteration()
    assert not away.sent("request_vote")

    away.run_until_idle()
    away.engine.received(leader.name, take_over)
    away.engine.run_iteration()
    assert away.sent("request_vote")


@pytest.mark.parametrize("seed", range(4))
def test_caught_up_node_wins_the_election_over_a_replaying_node(seed):
    cluster, leader, away = replaying_follower(entries=200, seed=seed)
    cluster.remove(leader.name)
    (other,) = (node for node in cluster.nodes.values() if node is not away)

    while all(node.role is not Role.LEADER for node in cluster.nodes.values()):
        cluster.clock.now += 0.01
        other.run_until_idle()
        away.engine.run_iteration()
        cluster.deliver()
        assert away.engine.has_unapplied_entries

    assert other.role is Role.LEADER


@pytest.mark.parametrize("entries", [40, 100])
def test_command_count_triggers_compaction_even_with_few_entries(entries):
    settings = EngineSettings(compact_entries=10**9, compact_commands=1_000)
    cluster = EngineCluster(1, settings=settings)
    node = cluster.nodes["a"]

    fill(cluster, node, entries * PER_ENTRY, PER_ENTRY)

    missing = node.applied - node.engine.view().snapshot_index
    assert 0 <= missing * PER_ENTRY <= settings.compact_commands


def test_no_snapshot_is_taken_while_the_log_is_being_replayed():
    cluster = EngineCluster(1, settings=SMALL)
    node = cluster.nodes["a"]
    fill(cluster, node, 100 * PER_ENTRY, PER_ENTRY)

    node.kill()
    node.settings = EngineSettings(iteration_commands=CHUNK_COMMANDS, compact_commands=1_000)
    node.start()
    node.engine.run_iteration()
    while node.replica.table.lease_count < 99 * PER_ENTRY:
        assert node.engine.view().snapshot_index == 0
        node.engine.run_iteration()
    node.run_until_idle()

    assert node.engine.view().snapshot_index >= node.replica.applied_index


def test_frozen_snapshot_state_is_freed_off_the_event_loop():
    def frozen():
        return {id(one): one for one in gc.get_objects() if isinstance(one, FrozenRecords)}

    before = frozen()
    cluster = EngineCluster(1, settings=EngineSettings(compact_commands=1_000))
    node = cluster.nodes["a"]
    node.holds_offloads = True
    fill(cluster, node, 30 * PER_ENTRY, PER_ENTRY)
    (made_of,) = [weakref.ref(one) for key, one in frozen().items() if key not in before]

    node.run_until_idle()
    assert made_of() is not None
    node.release_offloads()
    assert made_of() is None


def test_large_snapshot_is_synced_in_chunks(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(compaction, "SNAPSHOT_SYNC_INTERVAL_BYTES", 1_000)
    waiting = []

    def noting(work):
        def noted(writer: SnapshotWriter) -> None:
            waiting.append(writer.unsynced)
            work(writer)

        return noted

    for name in ("sync", "commit_file"):
        monkeypatch.setattr(SnapshotWriter, name, noting(getattr(SnapshotWriter, name)))
    cluster = EngineCluster(1, settings=EngineSettings(compact_commands=5_000))
    node = cluster.nodes["a"]
    fill(cluster, node, 5_000, 1_000)
    node.run_until_idle()

    assert node.engine.view().snapshot_index == node.applied
    assert len(waiting) > 3
    assert max(waiting) <= CHUNK_BYTES_MAX
