"""The formation rules, message by message: the resulting actions and their order."""

import msgspec
import pytest

from gorilla.consensus.formation.actions import (
    CloseLink,
    CommitGenesis,
    FailFormation,
    JoinCluster,
    SaveIdentity,
    SendToPeer,
    StoreChunk,
)
from gorilla.consensus.formation.messages import (
    CHUNK_BYTES,
    Chunk,
    FormationState,
    Promise,
    PromiseRequest,
    encode,
)
from gorilla.consensus.identity import DirectoryIdentity
from gorilla.consensus.peers.handshake import PeerInfo
from tests.support.consensus.forming import FormationWorld, genesis_of, member, stored

NAMES = ("n1", "n2", "n3")
STATE = b"the restored lock table"


@pytest.fixture
def world():
    return FormationWorld()


def promised_node():
    """Return the rules of a node that has promised, and its coordinator's offer of a genesis."""
    world = FormationWorld()
    coordinator = DirectoryIdentity(
        node_id="one",
        name="n1",
        promised_to="one",
        cluster_id="c",
        members=(member("n1", "one"), member("n2", "two")),
        genesis=genesis_of(STATE),
    )
    adopter = world.start("n2", ("n1", "n2"))
    rules = adopter.rules
    rules.identity = DirectoryIdentity(node_id="two", name="n2", promised_to="one")
    info = PeerInfo(name="n1", id="one", version="1", cluster_id="c", protocol=1)
    rules.linked(info)
    offer = {
        "type": "formation.formed",
        "cluster_id": "c",
        "members": msgspec.to_builtins(coordinator.members),
        "genesis": {"size": len(STATE), "sha256": genesis_of(STATE).sha256},
    }
    return rules, offer


def test_a_damaged_initial_snapshot_is_not_adopted():
    rules, offer = promised_node()
    rules.received("one", offer)

    actions = rules.received("one", encode(Chunk(0, STATE[::-1])))

    assert actions == [CloseLink("one")]
    assert not rules.identity.formed


def test_genesis_above_the_size_limit_is_refused():
    rules, offer = promised_node()
    offer["genesis"]["size"] = 1 << 60

    [failure] = rules.received("one", offer)

    assert isinstance(failure, FailFormation)
    assert "at most 17179869184 are allowed" in failure.text


def test_genesis_longer_than_announced_closes_the_link():
    rules, offer = promised_node()
    rules.received("one", offer)

    assert rules.received("one", encode(Chunk(0, STATE + b"!"))) == [CloseLink("one")]
    assert not rules.identity.formed


def test_duplicate_and_out_of_order_genesis_chunks_are_ignored():
    rules, offer = promised_node()
    rules.received("one", offer)
    keep, _ = rules.received("one", encode(Chunk(0, STATE[:5])))
    assert keep == StoreChunk(0, STATE[:5])

    assert rules.received("one", encode(Chunk(0, STATE[:5]))) == []
    assert rules.received("one", encode(Chunk(9, STATE[9:]))) == []
    actions = rules.received("one", encode(Chunk(5, STATE[5:])))

    assert any(isinstance(action, SaveIdentity) for action in actions)
    assert rules.identity.cluster_id == "c"


@pytest.mark.parametrize(
    "message",
    [
        {},
        {"type": "formation.bad"},
        {"type": "formation.ask"},
        {"type": "formation.ask", "names": [1]},
        {"type": "formation.chunk", "offset": 0, "data": bytes(CHUNK_BYTES + 1)},
        {"type": "formation.formed", "cluster_id": "c", "members": [], "genesis": None},
    ],
)
def test_malformed_formation_message_closes_the_link(message):
    rules, _ = promised_node()
    assert rules.received("one", message) == [CloseLink("one")]


def test_unsolicited_promise_is_ignored(world):
    n1 = world.start("n1", ("n1", "n2"))
    n1.rules.linked(PeerInfo(name="n2", id="two", version="1", cluster_id=None, protocol=1))

    assert n1.rules.received("two", encode(Promise())) == []
    actions = n1.rules.received("two", encode(FormationState(names=("n1", "n2"), promised_to=None)))

    assert actions == [SendToPeer("two", ask("n1", "n2"))]
    assert not n1.rules.identity.formed


def test_node_does_not_join_a_cluster_formed_with_another_data_directory_under_its_name():
    rules, offer = promised_node()
    offer["members"][1]["id"] = "another"

    [failure] = rules.received("one", offer)

    assert isinstance(failure, FailFormation)
    assert "formed without this data directory of n2" in failure.text


def test_node_without_a_cluster_does_not_serve_the_initial_snapshot(world):
    n1 = world.start("n1", NAMES)
    n1.rules.linked(PeerInfo(name="n2", id="two", version="1", cluster_id=None, protocol=1))
    fetch = {"type": "formation.fetch", "offset": 0}
    assert n1.rules.received("two", fetch) == [CloseLink("two")]


def test_formed_node_announces_its_cluster_to_a_peer_that_connects_later(world):
    alone = world.start("n1", ("n1",))
    info = PeerInfo(name="n2", id="two", version="1", cluster_id=None, protocol=1)
    [told] = alone.rules.linked(info)
    assert isinstance(told, SendToPeer)
    assert told.message["cluster_id"] == stored(alone).cluster_id


def unformed(name, node_id):
    return PeerInfo(name=name, id=node_id, version="1", cluster_id=None, protocol=1)


def ask(*names):
    return encode(PromiseRequest(names=names))


def test_promise_to_the_coordinator_is_saved_to_disk_before_it_is_sent(world):
    rules = world.start("n2", NAMES).rules
    rules.linked(unformed("n1", "one"))

    saved, sent = rules.received("one", ask(*NAMES))

    assert isinstance(saved, SaveIdentity)
    assert saved.identity.promised_to == "one"
    assert sent == SendToPeer("one", encode(Promise()))
    assert rules.received("one", ask(*NAMES)) == [sent]


def test_node_promised_to_a_coordinator_refuses_another_node_of_the_same_name(world):
    rules = world.start("n2", NAMES).rules
    rules.linked(unformed("n1", "one"))
    rules.linked(unformed("n1", "another"))
    rules.received("one", ask(*NAMES))

    [objection] = rules.received("another", ask(*NAMES))

    assert objection.message["type"] == "formation.objection"
    assert (
        "n2 has agreed to form a cluster with another data directory of n1"
        in objection.message["text"]
    )
    assert rules.identity.promised_to == "one"


@pytest.mark.parametrize(
    ("asker", "names"), [("n1", ("n1", "n2")), ("n1", ("n1", "n3", "n2")), ("n3", NAMES)]
)
def test_promise_is_given_only_to_the_coordinator_and_for_the_same_member_list(world, asker, names):
    rules = world.start("n2", NAMES).rules
    rules.linked(unformed(asker, "asker"))

    [objection] = rules.received("asker", ask(*names))

    assert objection.message["type"] == "formation.objection"
    assert rules.identity.promised_to is None


def test_new_cluster_is_saved_to_disk_before_it_is_announced(world):
    rules = world.start("n1", ("n1", "n2")).rules
    rules.linked(unformed("n2", "two"))
    rules.received("two", encode(FormationState(names=("n1", "n2"), promised_to=None)))

    saved, told, joined = rules.received("two", encode(Promise()))

    assert isinstance(saved, SaveIdentity)
    assert told.message["type"] == "formation.formed"
    assert joined == JoinCluster(saved.identity)


def test_the_initial_snapshot_is_saved_to_disk_before_the_node_joins():
    rules, offer = promised_node()
    rules.received("one", offer)

    actions = rules.received("one", encode(Chunk(0, STATE)))

    assert [type(action) for action in actions] == [
        StoreChunk,
        CommitGenesis,
        SaveIdentity,
        CloseLink,
        JoinCluster,
    ]


def test_connection_errors_are_recorded_only_for_configured_members(world):
    n1 = world.start("n1", NAMES)
    for number in range(1_000):
        n1.rules.record_connection_error(f"stranger-{number}", "claims to be somebody")
    assert len(n1.rules._connection_errors) == 0


def test_all_members_record_the_lowest_feature_level_of_the_founders(world):
    n1 = world.start("n1", NAMES)
    for name, level in (("n2", 9), ("n3", 2)):
        info = PeerInfo(name=name, id=name, version="1", cluster_id=None, protocol=1, level=level)
        n1.rules.linked(info)
        n1.rules.received(name, encode(FormationState(names=NAMES, promised_to=None)))
    n1.rules.received("n2", encode(Promise()))
    saved, told, *_ = n1.rules.received("n3", encode(Promise()))
    n2, first = world.start("n2", NAMES).rules, n1.info()
    n2.identity = DirectoryIdentity(node_id="n2", name="n2", promised_to=first.id)
    n2.linked(first)

    adopted, *_ = n2.received(first.id, told.message)

    assert saved.identity.level == adopted.identity.level == 2
