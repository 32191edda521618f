"""Clusters whose leader is made to fail: three nodes of Gorilla, and of etcd beside them."""

import asyncio
import base64
import contextlib
import secrets
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, Protocol

import aiohttp

from benchmarks.peers.clusters import Routes, etcd_commands
from benchmarks.sending import send
from benchmarks.started import defer_interrupts, started_nodes
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import until_states_equal
from tests.support.costs.requests import Threads

LEASE_S: Final = 600
POLL_S: Final = 0.05
READY_S_MAX: Final = 60.0

OnSuccess = Callable[[], None]


class Cluster(Protocol):
    """The operations on a lock service that a failover round needs."""

    names: list[str]

    async def leader(self) -> str:
        """Wait until the cluster is healthy, and return the leader's name."""
        ...

    def kill(self, name: str) -> None:
        """Kill a node (SIGKILL)."""
        ...

    def start(self, name: str) -> None:
        """Start a node again."""
        ...

    def signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a node."""
        ...

    async def cycle(self, session: aiohttp.ClientSession, name: str, succeeded: OnSuccess) -> None:
        """Acquire and release a fresh lock at a node; call ``succeeded`` after each success."""
        ...


class Gorilla:
    """Nodes of this tree."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        self.names = nodes.names
        self.threads = Threads()
        self.kill, self.start, self.signal = nodes.kill, nodes.start, nodes.signal

    async def leader(self) -> str:
        await self.nodes.until_ready()
        await until_states_equal(self.nodes)
        leader = await asyncio.to_thread(self.nodes.leader)
        assert leader is not None, "ready nodes know their leader"
        return leader

    async def cycle(self, session: aiohttp.ClientSession, name: str, succeeded: OnSuccess) -> None:
        url, lock = self.nodes.url(name), secrets.token_hex(8)
        with self.threads.borrow() as requests:
            status, grant = await send(session, requests.acquire(lock, timeout=30), url)
            if status == 200:
                succeeded()
                status, _ = await send(session, requests.release(lock, grant["token"]), url)
                if status == 204:
                    succeeded()


class Etcd:
    """Nodes of etcd with default settings; its JSON gateway is fast enough to time an outage."""

    def __init__(self, directory: Path, relay: Routes | None = None) -> None:
        self.directory = directory
        commands, ports = etcd_commands(directory, relay)
        self.names = [f"e{n}" for n in range(len(ports))]
        self.commands = dict(zip(self.names, commands, strict=True))
        self.ports = dict(zip(self.names, ports, strict=True))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.lease = ""

    def start(self, name: str) -> None:
        with (self.directory / "log").open("ab") as log, defer_interrupts():
            self.processes[name] = subprocess.Popen(
                self.commands[name],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def signal(self, name: str, number: signal.Signals) -> None:
        self.processes[name].send_signal(number)

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    async def leader(self) -> str:
        until_s = time.monotonic() + READY_S_MAX
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=2)) as session:
            while time.monotonic() < until_s:
                with contextlib.suppress(aiohttp.ClientError, TimeoutError):
                    views = [await self.ask(session, n, "maintenance/status") for n in self.names]
                    leaders = {view.get("leader", "0") for view in views}
                    indexes = {view["raftIndex"] for view in views}
                    if len(leaders) == len(indexes) == 1 and leaders != {"0"}:
                        await self.open_lease(session)
                        ids = {
                            v["header"]["member_id"]: n
                            for v, n in zip(views, self.names, strict=True)
                        }
                        return ids[leaders.pop()]
                await asyncio.sleep(POLL_S)
        raise TimeoutError("etcd has no leader that all nodes follow")

    async def open_lease(self, session: aiohttp.ClientSession) -> None:
        if not self.lease:
            asked = await self.ask(session, self.names[0], "lease/grant", TTL=LEASE_S)
            self.lease = asked["ID"]

    async def ask(
        self, session: aiohttp.ClientSession, node: str, path: str, **body: object
    ) -> dict[str, Any]:
        url = f"http://127.0.0.1:{self.ports[node]}/v3/{path}"
        async with session.post(url, json=body) as answer:
            answer.raise_for_status()
            found: dict[str, Any] = await answer.json()
            return found

    async def cycle(self, session: aiohttp.ClientSession, name: str, succeeded: OnSuccess) -> None:
        lock = base64.b64encode(secrets.token_hex(8).encode()).decode()
        held = await self.ask(session, name, "lock/lock", name=lock, lease=self.lease)
        succeeded()
        await self.ask(session, name, "lock/unlock", key=held["key"])
        succeeded()


@contextlib.contextmanager
def gorilla(directory: Path) -> Iterator[Cluster]:
    """Run nodes of Gorilla."""
    with started_nodes(directory) as nodes:
        yield Gorilla(nodes)


@contextlib.contextmanager
def etcd(directory: Path) -> Iterator[Cluster]:
    """Run nodes of etcd."""
    cluster = Etcd(directory)
    try:
        for name in cluster.names:
            cluster.start(name)
        yield cluster
    finally:
        for name in cluster.processes:
            cluster.kill(name)
