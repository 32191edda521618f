"""Membership changes requested at any node, with broken links and changing leaders."""

import asyncio
import logging

import pytest

from gorilla.consensus.driver import LEADERLESS_WARNING_S
from gorilla.consensus.membership.messages import decode_response
from gorilla.consensus.raft.membership import RemovedError
from gorilla.service.errors import (
    ChangeRefusedError,
    MemberNotFoundError,
    NoLeaderError,
    OutcomeUnknownError,
)
from gorilla.service.ports import (
    AddMember,
    DrainMember,
    FinaliseUpgrade,
    MoveMember,
    RemoveMember,
    TransferLeadership,
)
from tests.support.consensus.changing import InProcessCluster, Role, member


@pytest.fixture
async def cluster():
    cluster = InProcessCluster()
    yield cluster
    cluster.close()


def add(name, **more):
    return AddMember(name=name, peer=f"{name}:1", http=f"{name}:2", **more)


async def test_node_added_through_a_follower_receives_the_data(cluster):
    cluster.newcomer("d")
    await cluster.acquire(await cluster.leader(), 1)

    report = await cluster.change(await cluster.follower(), add("d"))

    assert report.done
    assert report.steps == ("let d learn the log, without a vote", "make d a member")
    await cluster.membership("abcd")
    leader = await cluster.leader()
    assert leader.dialled == ()
    await cluster.until(
        lambda: cluster.nodes["d"].replica.table.digest() == leader.replica.table.digest()
    )


async def test_an_upgrade_is_finalised_at_any_node_once_every_member_is_connected(cluster):
    leader, follower, finalise = (
        await cluster.leader(),
        await cluster.follower(),
        FinaliseUpgrade(level=4),
    )
    [third] = (one for one in cluster.nodes.values() if one not in (leader, follower))
    steps = ("raise the cluster version from 1 to 4",)

    cluster.unlink(leader, third)
    with pytest.raises(ChangeRefusedError, match=f"{third.name} is not connected"):
        await cluster.change(follower, finalise, force=True)
    cluster.link(leader, third)
    with pytest.raises(ChangeRefusedError, match="supports feature level"):
        await cluster.change(follower, FinaliseUpgrade(level=99))
    assert (await cluster.change(follower, finalise, dry_run=True)).steps == steps
    assert leader.replica.table.cluster_version == 1

    assert (await cluster.change(follower, finalise)).steps == steps
    assert (await cluster.leader()).replica.table.cluster_version == 4
    assert (await cluster.change(follower, finalise)).steps == ()


async def test_dry_run_reports_the_steps_and_changes_nothing(cluster):
    cluster.newcomer("d")
    report = await cluster.change(await cluster.follower(), add("d"), dry_run=True)
    assert not report.done
    assert [one.name for one in report.members] == list("abcd")
    assert "d" not in cluster.nodes
    assert (await cluster.leader()).names() == list("abc")


async def test_follower_asked_to_remove_itself_responds_and_then_stops(cluster):
    leaving = await cluster.follower()
    report = await cluster.change(leaving, RemoveMember(member=leaving.name))
    assert report.done
    assert [one.name for one in report.members] == sorted({*"abc"} - {leaving.name})
    await cluster.until(lambda: leaving.failures)
    assert isinstance(leaving.failures[0], RemovedError)


async def test_leader_asked_to_remove_itself_is_removed_by_its_successor(cluster):
    leader = await cluster.leader()
    report = await cluster.change(leader, RemoveMember(member=leader.name))
    assert [step.split(" to ")[0] for step in report.steps] == [
        "hand leadership over",
        f"remove {leader.name}",
    ]
    rest = {*"abc"} - {leader.name}
    await cluster.until(lambda: leader.failures)
    cluster.stop(leader)
    await cluster.membership(rest)
    assert (await cluster.leader()).name in rest


async def test_change_completes_exactly_once_despite_a_broken_link(cluster):
    cluster.newcomer("d")
    origin, leader = await cluster.follower(), await cluster.leader()

    async def break_it():
        await cluster.until(lambda: leader.engine.membership.learners)
        cluster.unlink(origin, leader)
        cluster.link(origin, leader)

    report, _ = await asyncio.gather(cluster.change(origin, add("d")), break_it())

    assert report.done
    await cluster.membership("abcd")
    adds = [c for c, _, _ in leader.journal[:] if b"add" in c and b"id-d" in c]
    assert len(adds) == 1


async def test_a_membership_change_completes_after_its_leader_stops(cluster):
    cluster.newcomer("d")
    origin, leader = await cluster.follower(), await cluster.leader()
    leader.invite = hang  # the invitation never completes

    async def end_it():
        await cluster.until(lambda: leader.engine.membership.learners)
        cluster.stop(leader)

    report, _ = await asyncio.gather(cluster.change(origin, add("d")), end_it())

    assert report.done
    await cluster.until(lambda: origin.names() == list("abcd"))


async def hang(*_):
    await asyncio.get_running_loop().create_future()


async def test_learner_that_does_not_catch_up_is_dropped_and_can_be_added_later(cluster):
    cluster.newcomer("d")
    leader = await cluster.leader()
    send = leader.send
    leader.send = lambda peer, message: None if peer == "id-d" else send(peer, message)

    with pytest.raises(ChangeRefusedError, match="did not get the data in time") as refused:
        await cluster.change(leader, add("d"), within_s=0.5)

    assert refused.value.reason == "not_caught_up"
    assert leader.engine.membership.learners == {}
    assert leader.names() == list("abc")
    leader.send = send
    report = await cluster.change(leader, add("d"))
    assert report.done
    await cluster.membership("abcd")


@pytest.mark.parametrize("at", ["leader", "follower"])
async def test_refusals_are_raised_at_the_requesting_node(cluster, at):
    node = await (cluster.leader() if at == "leader" else cluster.follower())
    cluster.newcomer("x")
    cluster.declining.add("x")
    with pytest.raises(ChangeRefusedError, match="belongs to another cluster") as declined:
        await cluster.change(node, add("x"))
    with pytest.raises(MemberNotFoundError, match="'z'"):
        await cluster.change(node, RemoveMember(member="z"))
    assert declined.value.reason == "newcomer_declined"
    assert (await cluster.leader()).engine.membership.learners == {}


async def test_concurrent_change_is_refused_and_succeeds_when_retried_later(cluster):
    cluster.newcomer("d")
    leader = await cluster.leader()
    first = asyncio.ensure_future(cluster.change(leader, add("d")))
    await cluster.until(lambda: leader.dialled)
    with pytest.raises(ChangeRefusedError) as refused:
        await cluster.change(await cluster.follower(), TransferLeadership())
    assert refused.value.reason == "under_way"
    assert (await first).done
    assert (await cluster.change(await cluster.follower(), TransferLeadership())).done


async def test_change_without_a_leader_raises_no_leader_error(cluster):
    leader = await cluster.leader()
    others = [node for node in cluster.nodes.values() if node is not leader]
    for other in others:
        cluster.stop(other)
    await cluster.until(lambda: leader.role is not Role.LEADER)
    with pytest.raises(NoLeaderError):
        await cluster.change(leader, RemoveMember(member="a"), within_s=0.2)


async def test_proposed_but_uncommitted_change_has_an_unknown_outcome(cluster):
    leader = await cluster.leader()
    sending, leader.send = leader.send, lambda *_: None  # drop all its messages
    with pytest.raises(OutcomeUnknownError):
        await cluster.change(leader, MoveMember(member=leader.name, peer="new:1"), within_s=0.3)
    leader.send = sending


async def test_address_change_reaches_the_membership_of_every_node(cluster):
    await cluster.change(await cluster.follower(), MoveMember(member="b", peer="new:9"))
    peers = {node.name: node for node in cluster.nodes.values()}
    await cluster.until(
        lambda: all(
            {one.peer for one in node.engine.membership.members} == {"a:1", "new:9", "c:1"}
            for node in peers.values()
        )
    )


async def test_leadership_is_transferred_to_the_named_member(cluster):
    for name in "abcabc":
        await cluster.change(cluster.nodes["a"], TransferLeadership(to=name))
        assert (await cluster.leader()).name == name


async def test_a_lost_members_name_can_be_reused_only_by_replacing_that_member(cluster):
    lost = await cluster.follower()
    cluster.stop(lost)
    new = member(lost.name)
    cluster.newcomer(lost.name)
    cluster.waiting[lost.name] = type(cluster.waiting[lost.name])(
        name=new.name, id="id-new", version="1", cluster_id=None, protocol=1
    )
    leader = await cluster.leader()
    with pytest.raises(ChangeRefusedError) as refused:
        await cluster.change(leader, add(lost.name))
    assert refused.value.reason == "exists"
    report = await cluster.change(leader, add(lost.name, replaces=lost.name), dry_run=True)
    assert [step.split(" ")[0] for step in report.steps] == ["let", "remove", "make"]


async def test_member_recovering_from_data_loss_counts_as_down_in_changes(cluster):
    leader = await cluster.leader()
    lossy, whole = (node for node in cluster.nodes.values() if node is not leader)
    send = leader.send
    leader.send = lambda to, what: what["type"] == "relearned" or send(to, what)
    frames = lossy.journal.frames
    frames.merge_synced_positions({lossy.member.id: frames.stamp + 1}, ())
    await cluster.until(lambda: any(one.relearning for one in leader.driver.view().progress))

    with pytest.raises(ChangeRefusedError, match=f"{lossy.name} must first recover") as refused:
        await cluster.change(leader, RemoveMember(member=whole.name))
    assert refused.value.reason == "no_quorum"
    report = await cluster.change(leader, TransferLeadership())
    assert report.steps == (f"hand leadership over to {whole.name}",)


# -- drain


async def test_a_drained_leader_hands_over_and_is_reported_as_draining(cluster):
    leader, asked_at = await cluster.leader(), await cluster.follower()
    report = await cluster.change(asked_at, DrainMember(member=leader.name, draining=True))

    assert report.steps[0] == f"drain {leader.name}"
    assert leader.drains == [True]
    new = await cluster.until(lambda: cluster.leading() not in {None, leader} and cluster.leading())
    drained = [one.member.name for one in new.driver.view().progress if one.draining]
    assert drained == [leader.name]

    [third] = (one for one in cluster.nodes.values() if one not in (leader, new))
    await cluster.change(new, DrainMember(member=third.name, draining=True))
    with pytest.raises(ChangeRefusedError) as refused:
        await cluster.change(third, DrainMember(member=new.name, draining=True))
    assert refused.value.reason == "last_serving"
    await cluster.change(asked_at, DrainMember(member=leader.name, draining=False))
    assert leader.drains == [True, False]


async def test_draining_member_reports_its_state_again_after_reconnecting(cluster):
    node = await cluster.follower()
    await cluster.change(node, DrainMember(member=node.name, draining=True))
    cluster.isolate(node)
    leader = await cluster.leader()
    assert leader.engine.membership.draining_peers == set()
    cluster.rejoin(node)
    await cluster.until(lambda: leader.engine.membership.draining_peers == {node.member.id})


async def test_draining_node_can_lead_but_hands_over_as_soon_as_possible(cluster):
    drained = await cluster.follower()
    await cluster.change(drained, DrainMember(member=drained.name, draining=True))
    leader = await cluster.leader()
    others = [one for one in cluster.nodes.values() if one is not drained]
    for one in others:
        one.engine.membership.set_draining(draining=True)  # they delay their campaigns too
    await cluster.change(drained, TransferLeadership(to=drained.name))
    assert (await cluster.leader()) is drained

    stop = asyncio.Event()
    running = asyncio.ensure_future(drained.changes.run(stop))
    await cluster.until(lambda: cluster.leading() not in {None, drained})
    stop.set()
    await running
    assert leader.failures == []


async def test_draining_leader_does_not_hand_over_to_a_lagging_member(cluster, monkeypatch):
    monkeypatch.setattr("gorilla.consensus.membership.leader.LAG_ENTRIES_MAX", 5)
    leader = await cluster.leader()
    behind, drained = (node for node in cluster.nodes.values() if node is not leader)
    send = leader.send
    leader.send = lambda to, what: (
        (to == behind.member.id and bool(what.get("entries"))) or send(to, what)
    )
    for node in (leader, drained):
        node.changes.draining.set_draining(draining=True)
    for number in range(1, 10):
        await cluster.acquire(leader, number)
    stop = asyncio.Event()
    running = asyncio.ensure_future(leader.changes.run(stop))
    await cluster.acquire(leader, 10)
    assert leader.engine._leading.successor is None
    stop.set()
    await running


# -- nodes of other releases


async def test_unknown_change_request_is_refused_without_stopping_the_leader(cluster):
    leader, node = await cluster.leader(), await cluster.follower()
    answers = []
    node.engine.subscribe({"changed": lambda peer, message: answers.append(message)})
    node.engine.send(leader.member.id, {"type": "change", "id": 7, "asked": b"\x81\xa1x\x01"})
    node.engine.send(leader.member.id, {"type": "change-of-2031", "id": 8})
    node.driver.wake()

    await cluster.until(lambda: answers)

    assert decode_response(answers[0]["answer"]).reason == "unsupported"
    assert leader.failures == []
    assert (await cluster.leader()) is leader


def warnings(caplog):
    return [one.message for one in caplog.records if one.levelno >= logging.WARNING]


async def test_planned_leadership_transfer_logs_no_warning(cluster, caplog):
    await cluster.leader()
    caplog.clear()
    with caplog.at_level(logging.INFO, "gorilla.consensus.driver"):
        for name in "abc":
            await cluster.change(cluster.nodes["a"], TransferLeadership(to=name))
            await cluster.until(
                lambda name=name: all(leads(one, name) for one in cluster.nodes.values())
            )

    told = [one.message for one in caplog.records if one.name == "gorilla.consensus.driver"]
    assert any("no leader" in one for one in told)
    assert warnings(caplog) == []


def leads(node, name):
    leader = node.driver.view().leader
    return leader is not None and leader.name == name


async def test_lasting_absence_of_a_leader_logs_a_warning(cluster, caplog):
    leader = await cluster.leader()
    for other in [node for node in cluster.nodes.values() if node is not leader]:
        cluster.stop(other)

    await cluster.until(lambda: warnings(caplog))

    assert warnings(caplog)[0].startswith(
        f"no leader with a majority is known for {LEADERLESS_WARNING_S:g}"
    )
