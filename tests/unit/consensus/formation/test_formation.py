"""Cluster formation scenarios: nodes that start, crash, are wiped or are misconfigured."""

import pytest

from gorilla.consensus.formation.actions import (
    AwaitedMember,
)
from gorilla.consensus.identity import GENESIS_FILE, DirectoryIdentity, save
from tests.support.consensus.disks import MemoryDisk
from tests.support.consensus.forming import FormationWorld, genesis_of, stored

NAMES = ("n1", "n2", "n3")
STATE = b"the restored lock table"


@pytest.fixture
def world():
    return FormationWorld()


def start_all(world, names=NAMES, **first):
    return [
        world.start(name, names, **(first if index == 0 else {}))
        for index, name in enumerate(names)
    ]


def assert_waits_to_be_added(wiped, lost):
    """Assert that the node has no cluster and explains how to replace its lost directory."""
    assert wiped.failure is None
    assert not stored(wiped).formed
    [waiting] = wiped.rules.awaited_members()
    assert "is waiting to be added" in waiting.reason
    assert f"with another data directory ({stored(lost).node_id}" in waiting.reason
    assert 'add this one with "replaces"' in waiting.reason


def connect_to_coordinator(world):
    coordinator, *others = world.processes
    for other in others:
        world.connect(coordinator, other)


def deliver_until(world, condition, but_not_to=None):
    while not condition():
        busy = [line for line in world.lines() if line.in_flight and line.to is not but_not_to]
        world.deliver(busy[0])


def reasons(process):
    return {one.name: one.reason for one in process.rules.awaited_members()}


def assert_one_cluster(*processes):
    ids = {stored(one).cluster_id for one in processes}
    assert len(ids) == 1
    assert None not in ids
    assert all(one.joined for one in processes)


def test_three_nodes_form_one_cluster_using_their_directory_ids(world):
    nodes = start_all(world)

    world.settle()

    assert_one_cluster(*nodes)
    membership = stored(nodes[2]).members
    assert [one.name for one in membership] == ["n1", "n2", "n3"]
    assert [one.id for one in membership] == [one.identity.node_id for one in nodes]


def test_a_cluster_of_one_forms_at_once(world):
    alone = world.start("n1", ("n1",))
    assert_one_cluster(alone)
    assert alone.rules.awaited_members() == ()


def test_cluster_formation_does_not_begin_while_a_member_is_missing(world):
    n1, n2 = world.start("n1", NAMES), world.start("n2", NAMES)

    world.settle()

    assert not n1.joined
    assert stored(n2).promised_to is None
    assert n1.rules.awaited_members() == (
        AwaitedMember("n2", "it is connected, but has not agreed yet"),
        AwaitedMember("n3", "not heard from yet"),
    )


def test_waiting_reason_shows_the_latest_connection_error(world):
    n1 = world.start("n1", NAMES)

    n1.rules.record_connection_error("n2", "connection refused")

    assert reasons(n1) == {"n2": "connection refused", "n3": "not heard from yet"}


def test_a_follower_says_that_it_waits_for_the_coordinator(world):
    n1, n2 = world.start("n1", NAMES), world.start("n2", NAMES)
    assert reasons(n2) == {"n1": "not heard from yet"}

    world.connect(n1, n2)

    assert reasons(n2) == {
        "n1": "it is connected; it forms the cluster when all members are connected, or its log "
        "says why not"
    }


def test_coordinator_that_crashes_before_saving_forms_the_cluster_after_restart(world):
    n1, n2, n3 = start_all(world)
    connect_to_coordinator(world)
    deliver_until(world, lambda: stored(n2).promised_to and stored(n3).promised_to)
    assert not stored(n1).formed

    n1 = world.restart(n1)
    world.settle()

    assert_one_cluster(n1, n2, n3)


def test_members_learn_the_cluster_from_each_other_after_the_coordinator_dies(world):
    n1, n2, n3 = start_all(world)
    connect_to_coordinator(world)
    deliver_until(world, lambda: stored(n1).formed)
    deliver_until(world, lambda: stored(n2).formed, but_not_to=n3)
    n1.crash()
    assert not stored(n3).formed

    world.settle()

    assert_one_cluster(n2, n3)


def test_wiped_coordinator_forms_no_new_cluster_and_waits_to_be_added(world):
    n1, n2, n3 = start_all(world)
    world.settle()

    wiped = world.wipe(n1)
    world.settle()

    assert_waits_to_be_added(wiped, n1)
    assert_one_cluster(n2, n3)


def test_member_wiped_after_formation_waits_to_be_added_and_reports_the_remedy(world):
    n1, n2, n3 = start_all(world)
    world.settle()

    wiped = world.wipe(n3)
    world.settle()

    assert_waits_to_be_added(wiped, n3)
    assert_one_cluster(n1, n2)


def test_member_wiped_during_formation_waits_to_be_added(world):
    n1, n2, n3 = start_all(world)
    connect_to_coordinator(world)
    deliver_until(world, lambda: stored(n1).formed)

    wiped = world.wipe(n3)
    world.settle()

    assert_waits_to_be_added(wiped, n3)
    assert_one_cluster(n1, n2)


def test_members_that_agreed_to_form_with_a_since_wiped_coordinator_report_the_remedy(world):
    n1, n2, n3 = start_all(world)
    connect_to_coordinator(world)
    deliver_until(world, lambda: stored(n2).promised_to and stored(n3).promised_to)

    another = world.wipe(n1)
    world.settle()

    assert not another.joined
    assert (
        "n2 has agreed to form a cluster with another data directory of n1"
        in reasons(another)["n2"]
    )
    assert "empty the data directory of n2" in reasons(n2)["n1"]
    emptied = [world.wipe(n2), world.wipe(n3)]
    world.settle()
    assert_one_cluster(another, *emptied)


def test_duplicate_node_name_blocks_formation_until_one_node_stops(world):
    nodes = start_all(world)
    double = world.start("n3", NAMES)

    world.settle()

    assert not nodes[0].joined
    assert (
        "two nodes with different data directories are both called n3" in (reasons(nodes[0])["n3"])
    )
    double.crash()
    world.settle()
    assert_one_cluster(*nodes)


def test_two_coordinators_with_the_same_name_form_at_most_one_cluster(world):
    first, n2, n3 = start_all(world)
    second = world.start("n1", NAMES)

    world.settle()

    formed = [one for one in (first, second) if stored(one).formed]
    assert len(formed) <= 1
    assert stored(n2).cluster_id == stored(n3).cluster_id


@pytest.mark.parametrize(
    "theirs", [("n1", "n3", "n2"), ("n1", "n2"), ("n1", "n2", "n3", "n4"), ("n2", "n1", "n3")]
)
def test_differing_member_lists_are_reported_and_block_formation(world, theirs):
    n1, n2 = world.start("n1", NAMES), world.start("n2", theirs)
    world.start("n3", NAMES)

    world.settle()

    assert not stored(n1).formed
    assert reasons(n1)["n2"] == (
        f"it lists the members {', '.join(theirs)}, but this node lists n1, n2, n3: both lists "
        "must be the same, in the same order"
    )
    assert not stored(n2).formed


def test_a_formed_node_keeps_its_members_when_the_configuration_changes(world):
    nodes = start_all(world)
    world.settle()
    before = stored(nodes[1])

    changed = world.restart(nodes[1], ("n2", "n4", "n5"))
    world.settle()

    assert stored(changed) == before


def test_data_directory_restored_from_an_older_copy_is_refused(world):
    nodes = start_all(world)
    disk = MemoryDisk({name: nodes[2].disk.read(name) for name in nodes[2].disk.names()})
    world.settle()
    nodes[2].crash()

    older = world.start("n3", NAMES, disk=disk)
    world.settle()

    assert "it is an older copy" in older.failure
    assert not stored(older).formed


def test_every_node_stores_the_restored_snapshot_when_the_cluster_forms(world):
    nodes = start_all(world, genesis=STATE)

    world.settle()

    assert_one_cluster(*nodes)
    assert [one.disk.read(GENESIS_FILE) for one in nodes] == [STATE] * 3
    assert stored(nodes[2]).genesis == genesis_of(STATE)


@pytest.mark.parametrize("restored", ["n2", "n3"])
def test_a_cluster_forms_whichever_member_has_the_restored_snapshot(world, restored):
    names = ("n1", "n2", "n3")
    nodes = [world.start(name, names) for name in names if name != restored]
    world.settle()
    nodes.append(world.start(restored, names, genesis=STATE))

    world.settle()

    assert {stored(one).members[0].name for one in nodes} == {restored}
    assert len({stored(one).cluster_id for one in nodes}) == 1
    assert [one.disk.read(GENESIS_FILE) for one in nodes] == [STATE] * 3


def test_two_restored_members_form_no_cluster_and_say_why(world):
    names = ("n1", "n2", "n3")
    nodes = [world.start(name, names, genesis=None if name == "n1" else STATE) for name in names]

    world.settle()

    assert [stored(one).promised_to for one in nodes] == [None] * 3
    assert "restored both here and on n2" in nodes[2].rules.awaited_members()[-1].reason


def test_interrupted_genesis_download_restarts_and_completes(world):
    nodes = start_all(world, genesis=STATE)
    for _ in range(3):
        connect_to_coordinator(world)
        deliver_until(world, lambda: GENESIS_FILE + ".part" in nodes[1].disk.names())
        nodes[1] = world.restart(nodes[1])
        assert not stored(nodes[1]).formed

    world.settle()

    assert_one_cluster(*nodes)
    assert nodes[1].disk.read(GENESIS_FILE) == STATE


def test_formation_links_are_closed_once_all_nodes_have_joined(world):
    nodes = start_all(world)
    world.settle()
    assert all(not one.lines for one in nodes)


def test_node_that_already_agreed_to_another_coordinator_does_not_form_its_own_cluster(world):
    bound = DirectoryIdentity(node_id="one", name="n1", promised_to="two")
    disk = MemoryDisk()
    save(disk, bound)

    n1, n2 = world.start("n1", ("n1", "n2"), disk=disk), world.start("n2", ("n1", "n2"))
    world.settle()

    assert stored(n1) == bound
    assert stored(n2).promised_to is None
    assert "it has agreed to form a cluster with another coordinator (two)" in reasons(n1)["n1"]
