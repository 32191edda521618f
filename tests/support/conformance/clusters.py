"""The real nodes that scenarios share, and the faults that affect a whole cluster."""

import asyncio
import contextlib
import hashlib
import json
import secrets
import subprocess
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cluster import forking
from tests.support.cluster.nodes import QUICK_ELECTIONS, START_S_MAX, Nodes
from tests.support.conformance import proxy
from tests.support.conformance.clients import find_python
from tests.support.storage.postgres import FAST

ATTEMPTS = 20
STARTS_AT_ONCE = 2
"""Clients that start at the same time. More would eat into each other's leases."""


class UndecidedError(Exception):
    """A step did not have its effect, so the scenario proves nothing."""


class TreeNodes(Nodes):
    """Nodes of any installed checkout."""

    def __init__(self, directory: Path, tree: Path, count: int = 1, **settings: str) -> None:
        directory.mkdir()
        super().__init__(directory, count, **settings)
        self.tree = tree
        self.builds = dict.fromkeys(self.names, tree)
        self.program = [find_python(tree), "-m", "gorilla.daemon"]

    def command(self, name: str) -> list[str]:
        return [*self.program, "run", "--node", name]

    def gorillad(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        done = forking.run([*self.program, *arguments], self.tree, self.environment, START_S_MAX)
        assert done.returncode == 0, done
        return done


class ScenarioCluster:
    """A single-node cluster whose scenarios wait for each other before a cluster-wide fault."""

    def __init__(self, nodes: TreeNodes, scenarios: int, token: str | None = None) -> None:
        self.nodes, self.token = nodes, token
        self.port = nodes.http["n1"]
        self.starting = asyncio.Semaphore(STARTS_AT_ONCE)
        self.snapshot_began = self.restored = 0.0
        self._running = scenarios
        self._arrived: dict[str, int] = defaultdict(int)
        self._changed = asyncio.Condition()
        self._faults: dict[str, asyncio.Task] = {}

    async def call(
        self, method: str, path: str, body: object = None, token: str | None = None
    ) -> tuple[int, Any]:
        return await call(self.port, method, path, body, token or self.token)

    async def must(self, method: str, path: str, body: object = None) -> Any:
        for _ in range(ATTEMPTS):
            status, response = await self.call(method, path, body)
            if status != 503:  # an overloaded node has done nothing
                break
            await asyncio.sleep(0.5)
        if status >= 300:
            raise UndecidedError(f"{method} {path}: {status} {response.get('detail')}")
        return response

    async def meet(self, fault: str) -> None:
        async with self._changed:
            self._arrived[fault] += 1
            self._changed.notify_all()
            await self._changed.wait_for(lambda: self._arrived[fault] >= self._running)
        if fault not in self._faults:
            self._faults[fault] = asyncio.create_task(getattr(self, fault)())
        await self._faults[fault]

    async def leave(self) -> None:
        async with self._changed:
            self._running -= 1
            self._changed.notify_all()

    async def fill_keys(self) -> None:
        for _ in range(20):
            release = {"method": "DELETE", "path": "/api/v1/locks/filler/no-such-token"}
            operations = [release | {"idempotencyKey": secrets.token_hex()} for _ in range(250)]
            results = (await self.must("POST", "batch", {"operations": operations}))["results"]
            if any(one["body"].get("bound") == "idempotency_keys_max" for one in results):
                return
        raise UndecidedError("the node never ran out of idempotency keys")

    async def snapshot(self) -> None:
        self.snapshot_began = time.monotonic()
        async with asyncio.timeout(START_S_MAX):
            # The node may still be storing the snapshot of its start.
            while (await self.call("POST", "snapshots"))[0] != 201:
                await asyncio.sleep(0.1)

    async def restore(self) -> None:
        await asyncio.to_thread(self.nodes.kill, "n1")
        self.nodes.forget()
        self.restored = time.monotonic()
        await asyncio.to_thread(self.nodes.gorillad, "restore", "--node", "n1", "--yes")
        await _start(self.nodes)
        _, response = await self.call("POST", "locks/new", {"owner": "new", "timeout": 1})
        if response.get("code") != "recovering":
            raise UndecidedError(f"no hold-off after the restore: {response}")


async def call(
    port: int, method: str, path: str, body: object = None, token: str | None = None
) -> tuple[int, Any]:
    content = "" if body is None else json.dumps(body)
    lines = [f"{method} /api/v1/{path} HTTP/1.1", "Host: 127.0.0.1"]
    lines += ["Content-Type: application/json", f"Content-Length: {len(content)}"]
    lines += [f"Authorization: Bearer {token}"] if token else []
    response = await proxy.send(port, "\r\n".join([*lines, "", content]).encode())
    return int(response.words[1]), response.json


async def _start(nodes: Nodes) -> None:
    await asyncio.to_thread(nodes.start)
    await nodes.until_ready()


@contextlib.asynccontextmanager
async def running_cluster(
    purpose: str, directory: Path, tree: Path, scenarios: int, lease_s: float
) -> AsyncIterator[ScenarioCluster]:
    """Start the node for the scenarios of ``Scenario.cluster == purpose``."""
    nodes, token = TreeNodes(directory / purpose, tree), None
    async with contextlib.AsyncExitStack() as stack:
        if purpose == "keys":
            nodes.program = [find_python(tree), str(Path(__file__).with_name("few_keys.py"))]
        elif purpose == "restore":
            database = EmbeddedPostgres(directory / "postgres", settings=FAST)
            stack.push_async_callback(asyncio.to_thread, database.stop)
            nodes.environment |= {
                "GORILLA_DATABASE_URL": await asyncio.to_thread(database.start),
                "GORILLA_SNAPSHOTS_INTERVAL_S": "3600",
                "GORILLA_LOCKS_MAX_TIMEOUT_S": str(lease_s),  # the default hold-off
            }
            await asyncio.to_thread(nodes.gorillad, "migrate")
        else:
            token = "gorilla_" + secrets.token_urlsafe(32)
            config = nodes.directory / "cluster.toml"
            config.write_text(
                '[access]\nmode = "enforce"\n[[access.token]]\nname = "operator"\n'
                f'sha256 = "{hashlib.sha256(token.encode()).hexdigest()}"\n'
                'may = ["operate", "break", "lock"]\n'
            )
            nodes.environment["GORILLA_CONFIG"] = str(config)
        stack.callback(nodes.close)
        await _start(nodes)
        yield ScenarioCluster(nodes, scenarios, token)


@contextlib.asynccontextmanager
async def stranded_node(directory: Path, tree: Path) -> AsyncIterator[int]:
    """Yield the port of a node that has lost its quorum for good."""
    nodes = TreeNodes(
        directory / "stranded", tree, 2, GORILLA_LOCKS_LEADER_GRACE_S="0.1", **QUICK_ELECTIONS
    )
    try:
        await _start(nodes)
        await asyncio.to_thread(nodes.kill, "n2")
        async with asyncio.timeout(START_S_MAX):
            port, body = nodes.http["n1"], {"owner": "probe", "timeout": 1}
            while await asyncio.to_thread(nodes.is_ready, "n1"):
                await asyncio.sleep(0.1)
            while (await call(port, "POST", "locks/x", body))[1].get("code") != "no_quorum":
                await asyncio.sleep(0.1)
        yield port
    finally:
        nodes.close()
