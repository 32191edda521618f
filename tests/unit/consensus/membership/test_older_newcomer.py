"""A node whose release can't apply the log never becomes a member."""

import asyncio

import pytest

from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.errors import ChangeRefusedError
from gorilla.service.ports import AddMember, FinaliseUpgrade
from tests.support.consensus.changing import InProcessCluster

OLDER_LEVEL = FEATURE_LEVEL - 1


@pytest.fixture
async def cluster():
    cluster = InProcessCluster()
    yield cluster
    cluster.close()


def add(**more):
    return AddMember(name="d", peer="d:1", http="d:2", **more)


async def finalise(cluster, level=FEATURE_LEVEL):
    leader = await cluster.leader()
    await cluster.change(leader, FinaliseUpgrade(level=level))
    return leader


def start_newcomer(cluster, level):
    cluster.levels["d"] = level
    cluster.newcomer("d")


def restart_newcomer(cluster, level):
    cluster.isolate(cluster.nodes["d"])
    start_newcomer(cluster, level)
    cluster.rejoin(cluster.nodes["d"])


async def begin_slow_addition(cluster, leader):
    """Return a pending addition whose learner gets nothing until ``leader.send`` is deleted."""
    send = leader.send
    leader.send = lambda peer, message: None if peer == "id-d" else send(peer, message)
    addition = asyncio.ensure_future(cluster.change(await cluster.follower(), add()))
    await cluster.until(lambda: "d" in cluster.nodes)
    return addition


async def expect_too_old(change):
    with pytest.raises(ChangeRefusedError, match="install the members' release on d") as refused:
        await change
    assert refused.value.reason == "newcomer_too_old"
    return str(refused.value)


@pytest.mark.parametrize("options", [{}, {"force": True}, {"dry_run": True}], ids=str)
async def test_older_node_is_not_invited_and_can_be_added_after_its_upgrade(cluster, options):
    await finalise(cluster)
    start_newcomer(cluster, OLDER_LEVEL)

    await expect_too_old(cluster.change(await cluster.follower(), add(), **options))

    assert "d" not in cluster.nodes
    start_newcomer(cluster, FEATURE_LEVEL)
    assert (await cluster.change(await cluster.follower(), add())).done


async def test_older_node_is_added_if_it_supports_the_cluster_version(cluster):
    leader = await finalise(cluster, OLDER_LEVEL)
    start_newcomer(cluster, OLDER_LEVEL)

    assert (await cluster.change(leader, add())).done


async def test_replacing_the_leader_with_an_older_node_changes_nothing(cluster):
    leader = await finalise(cluster)
    start_newcomer(cluster, OLDER_LEVEL)

    await expect_too_old(cluster.change(leader, add(replaces=leader.name)))

    assert cluster.leading() is leader
    assert leader.names() == list("abc")


async def test_cluster_version_that_is_proposed_but_not_committed_counts(cluster):
    leader = await finalise(cluster, OLDER_LEVEL)
    start_newcomer(cluster, OLDER_LEVEL)
    leader.send = lambda *_: None
    leader.upgrade.finalise_if_possible()

    await expect_too_old(cluster.change(leader, add(), dry_run=True))

    assert leader.upgrade.cluster_version == OLDER_LEVEL


async def test_learner_that_restarts_with_an_older_release_is_dropped(cluster):
    leader = await finalise(cluster)
    start_newcomer(cluster, FEATURE_LEVEL)
    addition = await begin_slow_addition(cluster, leader)

    restart_newcomer(cluster, OLDER_LEVEL)

    await expect_too_old(addition)
    assert leader.names() == list("abc")
    assert not leader.driver.view().has_learner


async def test_replacement_that_restarts_with_an_older_release_gets_no_vote(cluster):
    leader, leaving = await finalise(cluster), await cluster.follower()
    start_newcomer(cluster, FEATURE_LEVEL)
    replacement = asyncio.ensure_future(cluster.change(leader, add(replaces=leaving.name)))
    send = leader.send

    def restart_newcomer_during_the_removal(peer, message):
        if leaving.name not in leader.names():
            del leader.send
            cluster.loop.call_soon(restart_newcomer, cluster, OLDER_LEVEL)
        send(peer, message)

    leader.send = restart_newcomer_during_the_removal

    assert f"remove {leaving.name}" in await expect_too_old(replacement)
    assert "d" not in leader.names()
    assert not leader.driver.view().has_learner


async def test_new_leader_checks_the_level_again_when_it_resumes_an_addition(cluster):
    leader = await finalise(cluster)
    start_newcomer(cluster, FEATURE_LEVEL)
    addition = await begin_slow_addition(cluster, leader)

    cluster.stop(leader)
    restart_newcomer(cluster, OLDER_LEVEL)

    await expect_too_old(addition)
    assert (await cluster.leader()).names() == list("abc")


async def test_upgrade_is_not_finalised_while_a_node_is_learning(cluster, caplog):
    caplog.set_level("INFO")
    leader = await finalise(cluster, OLDER_LEVEL)
    start_newcomer(cluster, OLDER_LEVEL)
    addition = await begin_slow_addition(cluster, leader)

    leader.upgrade.finalise_if_possible()
    with pytest.raises(ChangeRefusedError) as refused:
        await finalise(cluster)

    assert refused.value.reason == "under_way"
    assert "a new node is being added" in caplog.text
    del leader.send
    assert (await addition).done
    assert leader.upgrade.cluster_version == OLDER_LEVEL
