"""A cluster under load moves from open to enforced access; no caller with a token notices."""

import asyncio
import threading
import time
from collections.abc import Iterator

import pytest

from gorilla.client import Client, GorillaError, Unauthenticated
from gorilla.domain.versions import ACCESS_LEVEL
from tests.support.cluster.nodes import Nodes
from tests.support.selection import pause_s
from tests.support.waiting import eventually

WORKERS = 4


class Worker(threading.Thread):
    """A job that takes its lock again and again, and holds another one all the time."""

    def __init__(self, nodes: Nodes, number: int) -> None:
        super().__init__(daemon=True)
        self.nodes = nodes
        self.number = number
        self.token: str | None = None
        """Given to it while it works, as when its environment is changed and it is restarted."""
        self.is_over = False
        self.done = 0
        self.failed: list[str] = []
        self.longest_s = 0.0
        self.kept: int | None = None

    def run(self) -> None:
        while not self.is_over:
            token = self.token
            with Client(*map(self.nodes.url, self.nodes.names), token=token) as client:
                while not self.is_over and self.token == token:
                    began_s = time.monotonic()
                    try:
                        self.work(client)
                    except GorillaError as error:
                        self.failed.append(repr(error))
                    self.done += 1
                    self.longest_s = max(self.longest_s, time.monotonic() - began_s)
                    time.sleep(2 * pause_s())

    def work(self, client: Client) -> None:
        """Reacquire its own lock, as after a lost response, and contend for a shared one."""
        kept = client.acquire(f"own/{self.number}", owner=f"job-{self.number}", timeout=30)
        assert self.kept in {None, kept.id}, "another hold than before"
        self.kept = kept.id
        lock = client.acquire("shared", owner=f"job-{self.number}", timeout=10, wait=20)
        client.release("shared", lock.token)


@pytest.fixture
def nodes(tmp_path) -> Iterator[Nodes]:
    made = Nodes(tmp_path, GORILLA_HISTORY_ENABLED="false")
    yield made
    made.close()


async def restart_with(nodes: Nodes, mode: str) -> None:
    """Restart one node after the other with another mode."""
    for name in nodes.names:
        nodes.own[name] = {"GORILLA_ACCESS_MODE": mode}
        await asyncio.to_thread(nodes.stop, name)
        nodes.start(name)
        await nodes.until_ready()


async def test_cluster_under_load_switches_to_enforced_access_and_back_without_errors(nodes):
    nodes.start()
    await nodes.until_ready()
    # The first leader of a cluster raises its version. It may not end before that.
    with Client(nodes.url("n1")) as client:
        while (await asyncio.to_thread(client.cluster.status)).cluster_version < ACCESS_LEVEL:
            await asyncio.sleep(0.05)
    workers = [Worker(nodes, number) for number in range(WORKERS)]
    for worker in workers:
        worker.start()

    await restart_with(nodes, "warn")
    made = nodes.gorillad("token", "bootstrap", "--node", "n1")
    operator = made.stdout.strip()
    with Client(nodes.url("n2"), token=operator) as client:
        for worker in workers:
            name = f"ci-{worker.number}"
            grants = [{"may": ["lock"], "prefixes": [f"own/{worker.number}", "shared"]}]
            worker.token = client.tokens.create(name, grants).token
            await asyncio.sleep(0.5)
    await restart_with(nodes, "enforce")
    with Client(nodes.url("n3")) as stranger, pytest.raises(Unauthenticated):
        stranger.acquire("x", owner="stranger", timeout=10)
    done = [worker.done for worker in workers]
    await asyncio.sleep(2)
    await eventually(
        lambda: all(worker.done > before for worker, before in zip(workers, done, strict=True)),
        "every worker makes progress",
    )
    await restart_with(nodes, "open")

    for worker in workers:
        worker.is_over = True
    for worker in workers:
        worker.join(30)
        assert not worker.is_alive()
    print({worker.number: (worker.done, round(worker.longest_s, 2)) for worker in workers})
    assert [worker.failed for worker in workers] == [[]] * WORKERS
