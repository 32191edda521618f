"""The cluster version: how it is stored, when it is raised, and which nodes refuse it."""

import msgspec
import pytest

from gorilla.consensus.peers.handshake import NodeDescription
from gorilla.domain import codec
from gorilla.domain.commands import (
    Batch,
    ForceReleaseOne,
    IdempotentCommand,
    LiftGap,
    Policy,
    Release,
    ReleaseAfterFailure,
    SetPolicy,
)
from gorilla.domain.state.snapshot_format import decode_snapshot
from gorilla.domain.table import LockTable
from gorilla.domain.versions import ClusterVersionError, batch_level
from gorilla.service.ports import MemberProgress
from gorilla.service.replication.upgrade import UpgradeFinaliser
from tests.support.domain.builders import acquire, batch, entry, raised, raising, release, stamp
from tests.support.service.node import Node, member, on_virtual_time
from tests.support.service.replicas import ReplicaHarness
from tests.unit.domain.test_snapshot import EARLIER_BYTES


def snapshot_bytes(table: LockTable) -> bytes:
    return b"".join(table.freeze().chunks())


# The state


def test_the_cluster_version_starts_at_1_and_never_decreases():
    table = LockTable()
    seen = [table.cluster_version]

    for level in (3, 2, 0, 4):
        table.apply(raising(10, level))
        seen.append(table.cluster_version)

    assert seen == [1, 3, 3, 3, 4]


def test_an_entry_without_a_version_raise_is_encoded_as_in_earlier_releases():
    parts = [codec.encode_batch(batch((1, acquire())))]

    assert codec.encode_entry(stamp(5), parts) == msgspec.msgpack.encode(
        [1, stamp(5), [msgspec.Raw(parts[0])]]
    )
    assert codec.decode_entry(codec.encode_entry(stamp(5), parts, 7)).raises_to == 7


def test_raising_the_version_changes_the_running_digest():
    table, other = LockTable(), LockTable()

    table.apply(raising(10, 2))
    other.apply(entry(10))

    assert table.chain != other.chain


def test_a_snapshot_carries_the_cluster_version():
    loaded = LockTable.load([snapshot_bytes(raised(3))], supported=3)

    assert loaded.cluster_version == 3
    assert snapshot_bytes(loaded) == snapshot_bytes(raised(3))


@pytest.mark.parametrize(("level", "written"), [(1, 1), (2, 1), (3, 3)])
def test_snapshot_format_3_is_not_written_below_cluster_version_3(level, written):
    header = next(raised(level).freeze().chunks())

    assert msgspec.msgpack.decode(header[4:])[1] == written


def test_a_snapshot_without_a_cluster_version_defaults_to_version_1():
    # The bytes that a build without cluster versions wrote.
    assert decode_snapshot([EARLIER_BYTES]).marks.cluster_version == 1


def test_a_snapshot_of_a_later_cluster_version_is_refused_with_the_remedy():
    with pytest.raises(ClusterVersionError, match="start a release on this node that supports"):
        LockTable.load([snapshot_bytes(raised(2))], supported=1)


# The replica


def test_a_node_that_meets_a_later_cluster_version_stops_before_it_applies_anything():
    stand = ReplicaHarness()

    stand.replica.supported = 1
    with pytest.raises(ClusterVersionError, match="supports feature level 1 at most"):
        stand.apply(raising(10, 2))

    assert stand.replica.applied_index == 0
    assert stand.replica.table.now_ms == 0


def test_the_leader_raises_the_version_immediately_with_a_single_entry():
    stand = ReplicaHarness()
    stand.replica.supported = 2
    stand.replica.start_leading(1)

    stand.replica.raise_cluster_version(2)

    assert stand.replica.next_timed_entry_in_s() == 0
    written = stand.compose()
    assert written is not None
    assert written.raises_to == 2
    assert stand.compose() is None
    stand.apply(written)
    assert stand.replica.table.cluster_version == 2


def test_pending_version_raise_is_dropped_when_leadership_is_lost():
    stand = ReplicaHarness()
    stand.replica.supported = 2
    stand.replica.start_leading(1)
    stand.replica.raise_cluster_version(2)

    stand.replica.stop_leading()
    stand.replica.start_leading(2)

    assert stand.replica.next_timed_entry_in_s() is None
    assert stand.compose() is None


def test_a_newer_command_is_kept_out_of_the_log_until_the_cluster_version_is_raised(monkeypatch):
    levels = {Release: 2}
    monkeypatch.setattr(
        "gorilla.service.replication.replica.batch_level", lambda it: batch_level(it, levels)
    )
    # The fast path would accept the release as a command of the first level.
    monkeypatch.setattr("gorilla.service.replication.replica.is_plain_batch", lambda _: False)
    stand = ReplicaHarness()
    stand.replica.supported = 2
    stand.replica.start_leading(1)
    later = Batch("n2/a", 0, True, ((1, Release("db", "s")),))

    assert stand.compose(later) is None
    assert stand.replica.batches_refused == 1
    stand.replica.raise_cluster_version(2)
    stand.apply(stand.compose())
    assert stand.compose(later).batches == (later,)


@pytest.mark.parametrize(
    ("command", "level"),
    [
        (Release("db", "s"), 1),
        (SetPolicy(Policy("db", gap_ms=9)), 1),
        (SetPolicy(Policy("db", gap_ms=-9)), 2),
        (ReleaseAfterFailure("db", "s"), 2),
        (ForceReleaseOne("db", 7, "why"), 2),
        (LiftGap("db", "eve", "why"), 2),
    ],
)
def test_commands_above_the_cluster_version_are_rejected_with_or_without_a_key(command, level):
    for number, one in enumerate((command, IdempotentCommand("key", b"f", command)), start=1):
        stand = ReplicaHarness()
        stand.replica.start_leading(1)
        asked = Batch("n2/a", 0, True, ((1, release()), (number + 1, one)))

        assert batch_level(asked) == level
        assert (stand.compose(asked) is None) is (level > 1)


# Raising the version


def progress(name: str, level: int | None = 2, *, connected: bool = True) -> MemberProgress:
    return MemberProgress(member=member(name), connected=connected, level=level)


def used() -> LockTable:
    """Return the state of a cluster that had a leader before, at version 1."""
    table = LockTable()
    table.apply(entry(10))
    return table


def upgrading(allowed: int = 2) -> tuple[Node, UpgradeFinaliser]:
    node = Node(table=used())
    node.replica.supported = 2
    node.consensus.progress = (progress("n2"), progress("n3"))
    return node, UpgradeFinaliser(node.consensus, node.replica, allowed)


@on_virtual_time
async def test_the_version_is_raised_once_all_members_are_connected_and_support_it():
    node, ours = upgrading()

    ours.finalise_if_possible()
    node.consensus._commit()

    assert node.replica.table.cluster_version == 2
    ours.finalise_if_possible()
    assert node.replica.next_timed_entry_in_s() is None


@on_virtual_time
@pytest.mark.parametrize(
    ("other", "obstacle"),
    [
        (progress("n3", 1), "n3 supports feature level 1"),
        (progress("n3", None), "n3 is not connected"),
        (progress("n3", 2, connected=False), "n3 is not connected"),
    ],
)
async def test_one_outdated_or_disconnected_member_prevents_raising_the_version(
    other, obstacle, caplog
):
    caplog.set_level("INFO")
    node, ours = upgrading()
    node.consensus.progress = (progress("n2"), other)

    ours.finalise_if_possible()
    ours.finalise_if_possible()

    assert node.replica.next_timed_entry_in_s() is None
    assert caplog.text.count(obstacle) == 1


@on_virtual_time
async def test_the_version_is_not_raised_unless_the_operator_allows_it():
    node, ours = upgrading(allowed=1)

    ours.finalise_if_possible()

    assert node.replica.next_timed_entry_in_s() is None


@on_virtual_time
async def test_a_follower_does_not_raise_the_version():
    node, ours = upgrading()
    node.consensus.elect(member("n2"))

    ours.finalise_if_possible()

    assert node.replica.next_timed_entry_in_s() is None


@on_virtual_time
async def test_the_cluster_version_is_never_raised_above_the_highest_supported_version():
    node, ours = upgrading(allowed=9)

    ours.finalise_if_possible()
    node.consensus._commit()

    assert node.replica.table.cluster_version == 2
    assert node.cluster.view().cluster_version == 2


# A new cluster


def new_cluster_node(first_version: int = 2, table: LockTable | None = None) -> Node:
    """Return a member of a cluster that was just formed; n3 is down."""
    node = Node(table=table or LockTable(), elected=False)
    node.replica.first_version = first_version
    node.consensus.progress = (progress("n2"), progress("n3", None, connected=False))
    return node


@on_virtual_time
async def test_a_new_cluster_is_ready_only_once_its_first_entry_sets_the_cluster_version():
    node = new_cluster_node()
    node.consensus.elect(member("n2"))
    assert not node.cluster.readiness().ready

    node.consensus.elect()
    node.consensus._commit()

    assert (node.replica.applied_index > 0, node.replica.table.cluster_version) == (True, 2)
    assert node.cluster.readiness().ready


def test_a_later_leader_sets_the_initial_version_if_the_first_entry_was_lost():
    stand = ReplicaHarness()
    stand.replica.first_version = 2
    stand.replica.start_leading(1)
    stand.compose()
    stand.replica.stop_leading()

    stand.replica.start_leading(3)

    assert stand.compose().raises_to == 2


@on_virtual_time
@pytest.mark.parametrize(("first_version", "table"), [(1, LockTable), (2, used)])
async def test_the_version_is_not_raised_at_formation_with_an_old_release_or_existing_state(
    first_version, table
):
    node = new_cluster_node(first_version, table())

    node.consensus.elect()

    assert node.replica.next_timed_entry_in_s() is None
    assert node.cluster.readiness().ready


# The handshake


def test_a_peer_that_reports_no_level_supports_level_1():
    told = {"name": "n1", "id": "one", "version": "0.1"}

    assert msgspec.convert(told, NodeDescription).level == 1
    assert msgspec.convert({**told, "level": 4}, NodeDescription).level == 4
