"""Joining an existing cluster: a new node waits, is invited, and records that durably."""

import msgspec
import pytest

from gorilla.consensus.formation.actions import (
    CloseLink,
    InvitationOutcome,
    JoinCluster,
    SaveIdentity,
    SendToPeer,
)
from gorilla.consensus.formation.messages import ClusterAnnouncement, Invite, InviteAccepted, encode
from gorilla.consensus.identity import DirectoryIdentity
from gorilla.consensus.peers.handshake import PeerInfo
from tests.support.consensus.forming import FormationWorld, genesis_of, member, stored

NAMES = ("n1", "n2", "n3")
MORE = (*NAMES, "n4")
VOTERS = (member("n1", "one"), member("n2", "two"))


def a_cluster_and_a_newcomer():
    world = FormationWorld()
    nodes = [world.start(name, NAMES) for name in NAMES]
    world.settle()
    newcomer = world.start("n4", MORE)
    world.settle()
    return world, nodes, newcomer


def invite(inviter, newcomer):
    joiner = member("n4", newcomer.identity.node_id)
    inviter.act(inviter.rules.invite(joiner, inviter.identity.members))


def reasons(process):
    return {one.name: one.reason for one in process.rules.awaited_members()}


def rules_of(identity, names=("n1", "n2", "n3")):
    rules = FormationWorld().start(identity.name, names).rules
    rules.identity = identity
    return rules


def info(name, node_id, cluster_id):
    return PeerInfo(name=name, id=node_id, version="1", cluster_id=cluster_id, protocol=1)


def invitation(**changes):
    fields = {"cluster_id": "c", "members": VOTERS, "joiner": member("n3", "three")}
    return encode(Invite(**(fields | changes)))


def test_new_node_waits_and_lists_the_members_that_can_add_it():
    _, _, newcomer = a_cluster_and_a_newcomer()

    assert newcomer.alive
    assert not stored(newcomer).formed
    assert reasons(newcomer) == {
        "the cluster": "n4 is waiting to be added: it is not a member of cluster cluster-1, which "
        "already exists. Add it at one of the nodes of that cluster (n1, n2, n3)"
    }


@pytest.mark.parametrize(("lost", "remedy"), [(1, "cluster replace n1"), (2, "restore --from")])
def test_wiped_member_advises_replacement_only_if_a_majority_survives(lost, remedy):
    world = FormationWorld()
    nodes = [world.start(name, NAMES) for name in NAMES]
    world.settle()
    emptied = [world.wipe(one) for one in nodes[:lost]]
    world.settle()

    [awaited] = emptied[0].rules.awaited_members()

    assert remedy in awaited.public
    assert ("replace" in awaited.public + awaited.reason) == (lost == 1)


def test_an_invited_node_records_the_cluster_and_its_members():
    world, nodes, newcomer = a_cluster_and_a_newcomer()

    invite(nodes[1], newcomer)
    world.settle()

    assert newcomer.joined
    identity = stored(newcomer)
    assert identity.joining
    assert (identity.cluster_id, identity.members) == ("cluster-1", stored(nodes[0]).members)
    assert nodes[1].answers == [(identity.node_id, None)]
    assert not any(newcomer.lines)


@pytest.mark.parametrize("steps", range(6))
def test_new_node_that_crashes_at_any_step_has_joined_or_can_be_invited_again(steps):
    world, nodes, newcomer = a_cluster_and_a_newcomer()
    invite(nodes[0], newcomer)
    world.crash_at = steps
    world.drain()

    world.crash_at = None
    if not newcomer.alive:
        newcomer = world.restart(newcomer)
    world.settle()
    if not stored(newcomer).formed:
        invite(nodes[0], newcomer)
        world.settle()

    assert stored(newcomer).joining
    assert stored(newcomer).cluster_id == "cluster-1"


def test_invitation_is_saved_to_disk_before_it_is_accepted():
    rules = rules_of(DirectoryIdentity(node_id="three", name="n3"))
    rules.linked(info("n1", "one", "c"))
    rules.linked(info("n2", "two", "c"))
    rules.received("two", encode(ClusterAnnouncement("c", VOTERS, None)))

    saved, answer, closed, joined = rules.received("one", invitation())

    assert isinstance(saved, SaveIdentity)
    assert answer == SendToPeer("one", encode(InviteAccepted()))
    assert closed == CloseLink("two")
    assert joined == JoinCluster(saved.identity)
    assert rules.received("one", invitation()) == [answer]


@pytest.mark.parametrize(
    ("me", "inviter", "changes", "words"),
    [
        ({}, ("n1", "one", "c"), {"joiner": member("n3", "x")}, "is for n3 (x)"),
        ({}, ("n1", "one", "c"), {"joiner": member("n4", "three")}, "is for n4"),
        ({}, ("n1", "one", "d"), {}, "only from a member of the cluster"),
        ({}, ("n1", "one", None), {}, "only from a member of the cluster"),
        ({}, ("n9", "nine", "c"), {}, "only from a member of the cluster"),
        (
            {},
            ("n1", "one", "c"),
            {"members": (*VOTERS, member("n3", "three"))},
            "only while it is not a member itself",
        ),
        ({"promised_to": "one"}, ("n1", "one", "c"), {}, "has agreed to form another cluster"),
        (
            {"cluster_id": "d", "members": VOTERS},
            ("n1", "one", "c"),
            {},
            "n3 already belongs to cluster d",
        ),
        (
            {"cluster_id": "c", "members": VOTERS},
            ("n1", "one", "c"),
            {},
            "n3 already belongs to cluster c",
        ),
    ],
)
def test_invalid_invitation_is_refused_with_the_reason(me, inviter, changes, words):
    before = DirectoryIdentity(**({"node_id": "three", "name": "n3"} | me))
    rules = rules_of(before)
    rules.linked(info(*inviter))

    [objection] = rules.received(inviter[1], invitation(**changes))

    assert objection.message["type"] == "formation.objection"
    assert words in objection.message["text"]
    assert rules.identity == before


def test_node_with_a_restored_snapshot_refuses_an_invitation():
    world = FormationWorld()
    restored = world.start("n1", ("n1", "n2"), genesis=b"state")
    restored.rules.linked(info("n8", "eight", "c"))
    joiner = member("n1", restored.identity.node_id)

    [objection] = restored.rules.received(
        "eight", invitation(members=(member("n8", "eight"),), joiner=joiner)
    )

    assert "a snapshot for a new cluster was restored on n1" in objection.message["text"]
    assert not restored.identity.formed


def test_a_rejected_invitation_is_reported_to_the_inviter_with_the_reason():
    world = FormationWorld()
    alone = world.start("n1", ("n1",))
    alone.rules.linked(info("n3", "three", None))

    answered = alone.rules.received("three", {"type": "formation.objection", "text": "not with me"})

    assert answered == [InvitationOutcome("three", "not with me")]


def test_initial_membership_is_not_adopted_from_a_node_that_joined_later():
    first = (member("n1", "one"), member("n2", "two"), member("n3", "three"))
    joined = rules_of(
        DirectoryIdentity(node_id="four", name="n4", cluster_id="c", members=first, joining=True),
        MORE,
    )
    [told] = joined.linked(info("n3", "three", None))
    late = rules_of(DirectoryIdentity(node_id="three", name="n3", promised_to="one"))
    late.linked(info("n4", "four", "c"))
    late.linked(info("n2", "two", "c"))

    assert late.received("four", told.message) == []
    assert not late.identity.formed

    founder = encode(ClusterAnnouncement("c", first, genesis_of(b"state")))
    [fetch] = late.received("two", founder)
    assert fetch.message["type"] == "formation.fetch"


def test_configured_members_from_two_different_clusters_are_reported():
    rules = rules_of(DirectoryIdentity(node_id="three", name="n3"))
    for name, node_id, cluster_id in (("n1", "one", "c"), ("n2", "two", "d")):
        rules.linked(info(name, node_id, cluster_id))
        voters = (member(name, node_id),)
        assert rules.received(node_id, encode(ClusterAnnouncement(cluster_id, voters, None))) == []

    [waiting] = rules.awaited_members()

    assert waiting.reason == (
        "n1, n2 belong to different clusters (c, d): correct the list of members of n3"
    )


def test_formed_message_from_an_older_release_is_decoded():
    message = encode(ClusterAnnouncement("c", VOTERS, None))
    del message["joined"]
    rules = rules_of(DirectoryIdentity(node_id="three", name="n3"))
    rules.linked(info("n1", "one", "c"))

    assert rules.received("one", msgspec.msgpack.decode(msgspec.msgpack.encode(message))) == []
    assert rules.awaited_members()[0].name == "the cluster"
