"""Machines with a disk and a real peer network each, that form a cluster."""

import asyncio
from contextlib import asynccontextmanager

from gorilla.consensus.disk import write_atomically
from gorilla.consensus.formation.node import FormationOptions, form_or_join_cluster
from gorilla.consensus.identity import GENESIS_FILE, load, load_or_create
from gorilla.consensus.peers.network import PeerNetwork
from gorilla.service.ports import Member
from gorilla.values.addresses import Address
from tests.support.consensus.disks import MemoryDisk
from tests.support.consensus.peers import DEADLINE_S, LOOPBACK, SECRET, Recorder, options


class Machine:
    """A simulated machine: a data directory, a peer network and the formation task."""

    def __init__(self, cluster, name, disk=None, listed=None):
        self.cluster = cluster
        self.name = name
        self.disk = disk or MemoryDisk()
        self.network = None
        self.forming = None
        self.waiting = []
        self.handler = Recorder()
        self.progress = Recorder()
        self.listed = listed

    def configured(self):
        """Return the members in this machine's configuration: all, or only ``listed``."""
        everybody = self.cluster.configured()
        return tuple(one for one in everybody if self.listed is None or one.name in self.listed)

    async def start(self, *, secret=SECRET, genesis=None):
        identity = load_or_create(self.disk, self.name)
        configured = self.cluster.members[self.name]
        me = Member(id=identity.node_id, name=self.name, peer=configured.peer, http="")
        port = int(configured.peer.rpartition(":")[2])
        bind = Address(LOOPBACK, 0 if port == 1 else port)
        self.network = PeerNetwork(
            me, identity.cluster_id, secret, self.configured, None, options(bind=bind)
        )
        await self.network.start()
        self.cluster.members[self.name] = Member(
            id="", name=self.name, peer=str(self.network.address), http=f"{self.name}:4000"
        )
        # As in a configuration file, which has every address before anybody starts.
        await self.cluster.all_listen()
        self.forming = asyncio.create_task(self.run(identity, genesis))

    async def run(self, identity, genesis):
        if genesis:
            write_atomically(self.disk, GENESIS_FILE, [genesis])
        formed = await form_or_join_cluster(
            identity,
            self.disk,
            self.configured(),
            self.network,
            FormationOptions(progress=lambda waiting: self.progress.note("waiting", waiting)),
        )
        self.network.attach(self.handler)
        return formed

    async def formed(self):
        async with asyncio.timeout(DEADLINE_S):
            return await self.forming

    async def stop(self):
        if self.forming is not None:
            self.forming.cancel()
            await asyncio.wait([self.forming])
        if self.network is not None:
            await self.network.close()


class FormingCluster:
    def __init__(self, *names):
        self.members = {
            name: Member(id="", name=name, peer=f"{LOOPBACK}:1", http="") for name in names
        }
        self.machines = []
        self._listening = asyncio.Event()
        self._missing = len(names)

    def configured(self):
        return tuple(self.members.values())

    def machine(self, name, disk=None, listed=None):
        self.machines.append(Machine(self, name, disk, listed))
        return self.machines[-1]

    async def all_listen(self):
        self._missing -= 1
        if self._missing <= 0:
            self._listening.set()
        await self._listening.wait()

    def nobody_else_starts(self):
        self._missing = 0
        self._listening.set()

    async def start(self, *machines, **options):
        await asyncio.gather(*(machine.start(**options) for machine in machines))


@asynccontextmanager
async def forming_cluster(*names):
    cluster = FormingCluster(*names)
    try:
        yield cluster
    finally:
        await asyncio.gather(*(machine.stop() for machine in cluster.machines))


async def all_linked(*machines):
    ids = {load(machine.disk).node_id for machine in machines}
    for machine in machines:
        others = ids - {load(machine.disk).node_id}
        handler = machine.handler
        await handler.until(lambda up=handler.up, others=others: set(up()) == others)
