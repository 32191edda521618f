"""First start over real sockets: nodes with empty directories become one cluster."""

import asyncio
import logging
import re

import pytest

from gorilla.config.values import Secret
from gorilla.consensus.formation.node import (
    FormationError,
    form_or_join_cluster,
    resolve_initial_members,
)
from gorilla.consensus.identity import GENESIS_FILE, DirectoryIdentity, load, load_or_create, save
from gorilla.consensus.peers import network as joining
from gorilla.consensus.peers.network import InviteError, PeerNetwork
from gorilla.service.ports import Member
from tests.support.consensus.disks import MemoryDisk, PowerCutError
from tests.support.consensus.forming_cluster import all_linked, forming_cluster
from tests.support.consensus.peers import DEADLINE_S, LOOPBACK, SECRET, on_both_loops

STATE = bytes(range(256)) * 4_096  # 1 MiB: several chunks


@on_both_loops
async def test_three_empty_nodes_form_a_cluster_and_are_linked_as_members():
    async with forming_cluster("n1", "n2", "n3") as cluster:
        machines = [cluster.machine(name) for name in cluster.members]
        await cluster.start(*machines)

        identities = [await machine.formed() for machine in machines]

        assert len({identity.cluster_id for identity in identities}) == 1
        assert len({identity.members for identity in identities}) == 1
        assert [load(machine.disk.crash()) for machine in machines] == identities
        await all_linked(*machines)
        machines[2].network.send(identities[0].node_id, {"type": "append"})
        machines[2].network.flush()
        handler = machines[0].handler
        await handler.until(lambda: handler.of("received"))
        assert handler.of("received") == [(identities[2].node_id, {"type": "append"})]


def lost_links(caplog):
    return [message for message in caplog.messages if "lost" in message]


async def test_normal_first_start_logs_no_lost_link(caplog):
    caplog.set_level(logging.INFO)
    async with forming_cluster("n1", "n2", "n3") as cluster:
        machines = [cluster.machine(name) for name in cluster.members]
        await cluster.start(*machines)
        identities = [await machine.formed() for machine in machines]
        await all_linked(*machines)

        assert lost_links(caplog) == []

        await machines[0].stop()
        for machine in machines[1:]:
            await machine.handler.until(
                lambda up=machine.handler.up: identities[0].node_id not in up()
            )
        # A socket that is closed with a ping unread is reset.
        ended = "link with n1 lost: (closed by the other side|.*Connection reset by peer)"
        assert sum(bool(re.match(ended, line)) for line in lost_links(caplog)) == 2


@on_both_loops
async def test_a_restored_state_is_shipped_to_the_empty_nodes():
    async with forming_cluster("n1", "n2", "n3") as cluster:
        n1, n2, n3 = (cluster.machine(name) for name in cluster.members)
        await asyncio.gather(n1.start(genesis=STATE), n2.start(), n3.start())

        identities = [await machine.formed() for machine in (n1, n2, n3)]

        assert identities[2].genesis.size == len(STATE)
        for machine in (n1, n2, n3):
            assert machine.disk.crash().read(GENESIS_FILE) == STATE


@on_both_loops
async def test_genesis_file_on_the_coordinators_disk_is_sent_to_the_other_members():
    async with forming_cluster("n1", "n2") as cluster:
        disk = MemoryDisk({GENESIS_FILE: STATE})
        machines = [cluster.machine("n1", disk), cluster.machine("n2")]
        await cluster.start(*machines)

        for machine in machines:
            await machine.formed()

        assert machines[1].disk.read(GENESIS_FILE) == STATE


@on_both_loops
async def test_formation_progress_reports_missing_members_until_all_have_joined():
    async with forming_cluster("n1", "n2") as cluster:
        n1, n2 = cluster.machine("n1"), cluster.machine("n2")
        cluster.nobody_else_starts()
        await n1.start()

        await n1.progress.until(lambda: n1.progress.of("waiting"))

        [(waiting,)] = n1.progress.of("waiting")
        assert [(one.name, one.reason) for one in waiting] == [("n2", "connection refused")]
        await n2.start()
        await n1.formed()
        await n2.formed()
        assert n1.progress.of("waiting")[-1] == ((),)


@on_both_loops
async def test_whole_cluster_restarts_with_the_same_identities():
    async with forming_cluster("n1", "n2", "n3") as cluster:
        machines = [cluster.machine(name) for name in cluster.members]
        await cluster.start(*machines)
        before = [await machine.formed() for machine in machines]
        for machine in machines:
            await machine.stop()

        again = [cluster.machine(one.name, one.disk.crash()) for one in machines]
        await cluster.start(*again)

        assert [await machine.formed() for machine in again] == before
        await all_linked(*again)


@on_both_loops
async def test_wiped_member_waits_to_be_added_while_the_others_keep_running():
    async with forming_cluster("n1", "n2", "n3") as cluster:
        machines = [cluster.machine(name) for name in cluster.members]
        await cluster.start(*machines)
        for machine in machines:
            await machine.formed()
        await machines[0].stop()

        wiped = cluster.machine("n1")
        await wiped.start()

        def reasons():
            return [one.reason for (waiting,) in wiped.progress.of("waiting") for one in waiting]

        await wiped.progress.until(lambda: any('with "replaces"' in one for one in reasons()))
        await all_linked(*machines[1:])
        assert not load(wiped.disk).formed


@on_both_loops
async def test_member_that_missed_the_end_of_formation_joins_when_it_returns():
    async with forming_cluster("n1", "n2", "n3") as cluster:
        n1, n2, n3 = (cluster.machine(name) for name in cluster.members)
        await cluster.start(n1, n2, n3)
        formed = await n1.formed()
        await n2.formed()
        await n3.formed()
        await n3.stop()
        coordinator, _, third = formed.members
        promised = MemoryDisk()  # as if it had stopped right after its promise
        save(promised, DirectoryIdentity(node_id=third.id, name="n3", promised_to=coordinator.id))

        late = cluster.machine("n3", promised)
        await late.start()

        assert (await late.formed()).cluster_id == formed.cluster_id
        await all_linked(n1, n2, late)


@on_both_loops
async def test_formation_waits_for_a_node_with_a_different_secret_and_reports_why():
    async with forming_cluster("n1", "n2") as cluster:
        n1, n2 = cluster.machine("n1"), cluster.machine("n2")
        await asyncio.gather(n1.start(), n2.start(secret=Secret("something else entirely")))

        for machine, other in ((n1, "n2"), (n2, "n1")):
            await machine.progress.until(lambda of=machine.progress.of: of("waiting"))
            [one] = machine.progress.of("waiting")[-1][0]
            assert one.name == other
            assert "authentication failed" in one.reason


@on_both_loops
async def test_invalid_member_list_fails_formation_immediately():
    def member(name):
        return Member(id="", name=name, peer="127.0.0.1:1", http="")

    unused = PeerNetwork(member("n2"), None, SECRET, lambda: ())
    n2 = DirectoryIdentity(node_id="two", name="n2")
    with pytest.raises(FormationError, match="not one of the members"):
        await form_or_join_cluster(n2, MemoryDisk(), [member("n1")], unused)
    with pytest.raises(FormationError, match="two members have the same name: n2, n2"):
        await form_or_join_cluster(n2, MemoryDisk(), [member("n2"), member("n2")], unused)


@on_both_loops
async def test_disk_failure_aborts_cluster_formation():
    async with forming_cluster("n1", "n2") as cluster:
        disk = MemoryDisk()
        load_or_create(disk, "n1")
        disk.cut_after = disk.steps
        n1, n2 = cluster.machine("n1", disk), cluster.machine("n2")
        await cluster.start(n1, n2)

        with pytest.raises(PowerCutError):
            await n1.formed()

        assert not load(disk.crash()).formed


NAMES = ("n1", "n2", "n3")


async def a_cluster_and_a_newcomer(cluster):
    founders = [cluster.machine(name, listed=NAMES) for name in NAMES]
    await cluster.start(*founders)
    for machine in founders:
        await machine.formed()
    cluster.members["n4"] = Member(id="", name="n4", peer=f"{LOOPBACK}:1", http="")
    newcomer = cluster.machine("n4")
    await newcomer.start()
    await newcomer.progress.until(
        lambda: "(n1, n2, n3)" in str(newcomer.progress.of("waiting")[-1:])
    )
    return founders, newcomer


async def invite(inviter, newcomer, **changes):
    identity = load(newcomer.disk)
    peer = str(newcomer.network.address)
    joiner = Member(**({"id": identity.node_id, "name": "n4", "peer": peer, "http": ""} | changes))
    deadline_s = asyncio.get_running_loop().time() + DEADLINE_S
    members = load(inviter.disk).members
    await inviter.network.invite(joiner, members, deadline_s)


@on_both_loops
async def test_new_node_waits_for_an_invitation_and_then_connects_to_all_members():
    async with forming_cluster(*NAMES) as cluster:
        founders, newcomer = await a_cluster_and_a_newcomer(cluster)
        found = founders[1].network.find_non_member("n4")
        assert (found.id, found.cluster_id) == (load(newcomer.disk).node_id, None)
        assert founders[1].network.find_non_member("n3") is None

        await invite(founders[1], newcomer)

        assert load(newcomer.disk.crash()).joining
        identity = await newcomer.formed()
        assert identity.cluster_id == load(founders[0].disk).cluster_id
        await all_linked(*founders, newcomer)
        assert founders[1].network.find_non_member("n4").cluster_id == identity.cluster_id
        await invite(founders[1], newcomer)


@on_both_loops
async def test_failed_invitation_raises_an_error_with_the_reason():
    async with forming_cluster(*NAMES) as cluster:
        founders, newcomer = await a_cluster_and_a_newcomer(cluster)

        with pytest.raises(InviteError, match="does not join: the invitation is for n5"):
            await invite(founders[0], newcomer, name="n5")
        with pytest.raises(InviteError, match="n4 is not connected to n1: start it"):
            await invite(founders[0], newcomer, id="somebody else")


async def invite_and_lose_the_link(inviter, newcomer):
    inviting = asyncio.ensure_future(invite(inviter, newcomer))
    newcomer_id = load(newcomer.disk).node_id
    asyncio.get_running_loop().call_soon(inviter.network.drop, newcomer_id)  # once it is sent
    await inviting


@on_both_loops
async def test_new_node_joins_even_if_its_link_is_replaced_during_the_invitation():
    async with forming_cluster(*NAMES) as cluster:
        founders, newcomer = await a_cluster_and_a_newcomer(cluster)
        await invite_and_lose_the_link(founders[0], newcomer)

        assert load(newcomer.disk.crash()).joining


@on_both_loops
async def test_invitation_fails_if_the_lost_link_is_not_restored_in_time():
    async with forming_cluster(*NAMES) as cluster:
        founders, newcomer = await a_cluster_and_a_newcomer(cluster)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(joining, "RECONNECT_WAIT_S", 0)
            with pytest.raises(InviteError, match="the link was lost before it answered"):
                await invite_and_lose_the_link(founders[0], newcomer)


@on_both_loops
async def test_new_node_can_be_dialled_by_a_member_that_is_missing_from_its_member_list():
    async with forming_cluster(*NAMES) as cluster:
        founders, _ = await a_cluster_and_a_newcomer(cluster)
        cluster.members["n5"] = Member(id="", name="n5", peer=f"{LOOPBACK}:1", http="")
        cluster.members["n0"] = Member(id="", name="n0", peer=f"{LOOPBACK}:1", http="")
        newcomer = cluster.machine("n0", listed=("n5", "n0"))
        await newcomer.start()

        founders[2].network.dial((cluster.members["n0"],))

        await newcomer.progress.until(
            lambda: "waiting to be added" in str(newcomer.progress.of("waiting")[-1:])
        )
        assert founders[2].network.find_non_member("n0") is not None


def test_configuration_changes_the_addresses_of_initial_members_but_not_the_member_set():
    fixed = (
        Member(id="one", name="n1", peer="old:1", http="old:2"),
        Member(id="two", name="n2", peer="old:3", http="old:4"),
    )
    identity = DirectoryIdentity(node_id="one", name="n1", cluster_id="c", members=fixed)
    configured = [
        Member(id="", name="n3", peer="new:5", http="new:6"),
        Member(id="", name="n2", peer="new:3", http="new:4"),
    ]

    assert resolve_initial_members(identity, configured) == (
        fixed[0],
        Member(id="two", name="n2", peer="new:3", http="new:4"),
    )
