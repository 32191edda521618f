"""A received snapshot is decoded off the event loop and installed in one step (H39)."""

import pytest

from gorilla.domain.table import LockTable
from gorilla.service.ports import Role
from gorilla.service.replication import replica as replicas
from tests.support.consensus.engines import lagging_follower, snapshot_piece
from tests.support.service.replicas import ReplicaHarness, acquire


def digest(node):
    return node.replica.table.digest()


@pytest.fixture
def decoded(monkeypatch):
    """A list with one item for each snapshot decoded so far."""
    calls = []
    load = LockTable.load

    def counted(*args, **options):
        calls.append(args)
        return load(*args, **options)

    monkeypatch.setattr(LockTable, "load", counted)
    return calls


def receiving(**options):
    """Return a cluster whose follower has received a snapshot but not yet decoded it."""
    cluster, leader, away = lagging_follower(**options)
    away.holds_offloads = True
    cluster.cut.clear()
    for _ in range(200):
        cluster.run(0.02)
        if away.offloaded:
            return cluster, leader, away
    raise AssertionError("no snapshot arrives")


def test_engine_keeps_running_while_a_snapshot_is_decoded_and_installs_it_atomically(decoded):
    cluster, leader, away = receiving()
    [(work, done)] = away.offloaded
    before, applied, term = digest(away), away.applied, leader.engine.view().term
    heard = []
    cluster.filter = lambda frm, _to, message: heard.append((frm, message["type"])) or True

    cluster.run(3)
    assert decoded == []
    work()
    assert len(decoded) == 1
    cluster.run(3)

    assert (digest(away), away.applied) == (before, applied)
    assert heard.count((away.name, "installing")) >= 10
    assert cluster.leader() is leader
    assert leader.engine.view().term == term

    done(None)

    assert len(decoded) == 1
    assert away.applied == away.engine.view().snapshot_index > applied
    away.holds_offloads = False
    cluster.run(1)
    assert digest(away) == digest(leader)


def test_follower_catches_up_if_a_newer_snapshot_appears_during_decoding():
    cluster, leader, away = receiving()
    first = leader.store.latest().meta.index
    cluster.fill(leader, range(30, 60))
    assert leader.store.latest().meta.index > first

    away.release_offloads()

    assert away.engine.view().snapshot_index == first
    cluster.run(3)
    assert away.engine.view().snapshot_index > first
    assert digest(away) == digest(leader)


def test_follower_catches_up_if_the_leader_dies_during_snapshot_decoding():
    cluster, leader, away = receiving()
    [(work, done)] = away.offloaded
    work()
    cluster.remove(leader.name)
    cluster.run(4)
    assert cluster.leader() is not away

    done(None)
    away.holds_offloads = False
    cluster.run(3)

    assert digest(away) == digest(cluster.leader())


def test_snapshot_overtaken_by_the_log_during_decoding_is_dropped():
    cluster, leader, away = receiving()
    [(work, done)] = away.offloaded
    work()
    sent = leader.store.latest()
    data = sent.read(0, sent.size)
    # Another transfer of the same snapshot ends first, as after a change of the leader.
    away.offloaded, away.holds_offloads = [], False
    installer = away.engine._following._installer
    installer._is_finishing, installer._receiver = False, None
    piece = snapshot_piece(sent.meta.index, leader.engine.view().term, data)
    away.engine.received(leader.name, piece)
    cluster.run(1)
    assert digest(away) == digest(leader)
    cluster.fill(leader, range(60, 63))
    after = away.applied

    done(None)

    assert away.applied == after
    assert digest(away) == digest(leader)


@pytest.mark.parametrize("power", [False, True], ids=["kill", "power loss"])
@pytest.mark.parametrize("is_decoded", [False, True], ids=["before", "after"])
def test_crash_during_decoding_keeps_the_old_state_and_the_snapshot_is_resent(is_decoded, power):
    cluster, leader, away = receiving()
    applied = away.applied
    if is_decoded:
        away.offloaded[0][0]()
    away.holds_offloads = False

    cluster.restart(away.name, power=power)

    assert away.applied <= applied
    assert away.store.latest() is None
    assert not [name for name in away.disk.names() if name.endswith(".part")]
    cluster.run(3)
    assert digest(away) == digest(leader)
    assert away.role is Role.FOLLOWER


def test_undecodable_snapshot_stops_the_node_with_its_state_unchanged(monkeypatch):
    _, _, away = receiving()
    before = digest(away)

    def refuse(*_args, **_options):
        raise ValueError("of a later version")

    monkeypatch.setattr(LockTable, "load", refuse)

    with pytest.raises(ValueError, match="later version"):
        away.release_offloads()

    assert digest(away) == before
    assert away.store.latest() is None


def test_large_replaced_state_is_freed_off_the_event_loop(monkeypatch):
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(*(acquire(f"lock-{number}") for number in range(5)))
    stand.replica.stop_leading()
    old, empty = stand.replica.table, LockTable()
    before = old.digest()

    assert stand.replica.install_state(9, empty) is None
    monkeypatch.setattr(replicas, "LOCKS_FREED_AT_ONCE_MAX", 4)
    assert stand.replica.install_state(9, old) is None
    free = stand.replica.install_state(9, empty)
    assert free is not None
    free()

    assert old.digest() == before
    assert stand.replica.table is empty
