"""Gorilla and etcd on disks and links that can limp, with their holders and contenders."""

import asyncio
import base64
import contextlib
import itertools
import secrets
from collections.abc import Callable
from pathlib import Path

import aiohttp
from typing_extensions import override

from benchmarks.failing import LEASE_S, Etcd, Gorilla
from benchmarks.limping.disks import Disk
from benchmarks.limping.links import Links
from benchmarks.peers.clusters import relayed_settings
from gorilla.client import AsyncClient, GorillaError
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes

TIMEOUT_S = 10
"""The timeout of a holder's lock."""
HOLD_S = 0.02
"""How long a contender holds the contended lock."""
RETRY_S = 0.5
"""As in etcd's Go client, which repeats a keep-alive at this interval until it has a response."""
CLIENTS_TRIED_MAX = 100


class _NodesOnDisks(Nodes):
    def __init__(self, directory: Path, disks: list[Disk], links: Links) -> None:
        super().__init__(directory, len(disks), **relayed_settings(links), **QUICK_ELECTIONS)
        self._disks = dict(zip(self.names, disks, strict=True))

    @override
    def command(self, name: str) -> list[str]:
        return [*self._disks[name].prefix, *super().command(name)]


class LimpingGorilla(Gorilla):
    """Nodes of this tree. Holders and contenders use the Python client in its default settings."""

    def __init__(self, directory: Path, disks: list[Disk], links: Links) -> None:
        super().__init__(_NodesOnDisks(directory, disks, links))
        self.processes = self.nodes.processes

    async def hold(self, names: list[str], on_acquired: Callable[[], None]) -> None:
        """Hold a fresh lock through these nodes, and return when it is lost."""
        async with AsyncClient([self.nodes.url(name) for name in names]) as client:
            held = await client.lock(secrets.token_hex(8), timeout=TIMEOUT_S).acquire()
            on_acquired()
            with contextlib.suppress(GorillaError):
                while True:
                    held.check()
                    await asyncio.sleep(0.1)

    async def contend(self, name: str, on_granted: Callable[[], None]) -> None:
        """Take turns at the contended lock for ever, at this node until the client leaves it."""
        async with await self._open_client_at(name) as client:
            while True:
                try:
                    async with client.lock("contended", timeout=TIMEOUT_S, wait=LEASE_S):
                        on_granted()
                        await asyncio.sleep(HOLD_S)
                except GorillaError:
                    await asyncio.sleep(RETRY_S)

    async def _open_client_at(self, name: str) -> AsyncClient:
        """Return a client that knows all nodes, and has picked this one at random."""
        for _ in range(CLIENTS_TRIED_MAX):
            client = AsyncClient([self.nodes.url(other) for other in self.names])
            if (await client.cluster.status()).node == name:
                return client
            await client.close()
        raise SystemExit(f"no client of Gorilla chose {name}")


class LimpingEtcd(Etcd):
    """Nodes of etcd. Holders and contenders use the JSON gateway, with the Go client's timing."""

    def __init__(self, directory: Path, disks: list[Disk], links: Links) -> None:
        super().__init__(directory, links)
        for name, disk in zip(self.names, disks, strict=True):
            self.commands[name] = [*disk.prefix, *self.commands[name]]

    async def hold(self, names: list[str], on_acquired: Callable[[], None]) -> None:
        """Hold a fresh lock through these nodes, and return when its lease is lost."""
        async with aiohttp.ClientSession() as session:
            lease = (await self.ask(session, names[0], "lease/grant", TTL=TIMEOUT_S))["ID"]
            await self.ask(session, names[0], "lock/lock", name=_encode(lease), lease=lease)
            on_acquired()
            with contextlib.suppress(TimeoutError):
                while await self._extend_in_time(session, names, lease):
                    pass

    async def _extend_in_time(
        self, session: aiohttp.ClientSession, names: list[str], lease: str
    ) -> bool:
        """Extend a lease after a third of its time; return whether it still existed."""
        nodes = itertools.cycle(names)
        async with asyncio.timeout(TIMEOUT_S):
            await asyncio.sleep(TIMEOUT_S / 3)
            while True:
                with contextlib.suppress(aiohttp.ClientError):
                    response = await self.ask(session, next(nodes), "lease/keepalive", ID=lease)
                    if "result" in response:
                        return "TTL" in response["result"]
                await asyncio.sleep(RETRY_S)

    async def contend(self, name: str, on_granted: Callable[[], None]) -> None:
        """Take turns at the contended lock for ever, at this node until a request fails."""
        nodes = itertools.cycle([name, *(other for other in self.names if other != name)])
        node = next(nodes)
        async with aiohttp.ClientSession() as session:
            lease = (await self.ask(session, node, "lease/grant", TTL=LEASE_S))["ID"]
            while True:
                try:
                    held = await self.ask(session, node, "lock/lock", name=_CONTENDED, lease=lease)
                    on_granted()
                    await asyncio.sleep(HOLD_S)
                    await self.ask(session, node, "lock/unlock", key=held["key"])
                except aiohttp.ClientError:
                    node = next(nodes)
                    await asyncio.sleep(RETRY_S)


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


_CONTENDED = _encode("contended")

Service = LimpingGorilla | LimpingEtcd
