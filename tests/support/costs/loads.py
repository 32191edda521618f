"""The deterministic loads under which a cluster's work is counted."""

from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from tests.support.costs.callers import ShippedCaller
from tests.support.costs.requests import (
    WAIT_S,
    GoRequests,
    JavaScriptRequests,
    Keys,
    Request,
    Requests,
)
from tests.support.virtual.callers import leader
from tests.support.virtual.nodes import VirtualCluster

TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """A number of clients that acquire simultaneously, and then release simultaneously."""

    clients: int
    cycles: int
    """The number of cycles of each client."""
    is_contended: bool = False
    """Whether all wait for the same lock instead. Each releases it at once and requests it again,
    without regard to the others, so their acquires do not share entries."""
    has_history: bool = False
    keys: Keys = "numbered"
    client: type[Requests] = Requests
    is_batched: bool = False
    """Whether the clients are tasks of one program, which sends their requests to one follower."""


LOADS = {
    "one client": Load(clients=1, cycles=40),
    "64 clients at once": Load(clients=64, cycles=5),
    "64 clients at once, with a history": Load(clients=64, cycles=5, has_history=True),
    "16 clients wait for one lock": Load(clients=16, cycles=8, is_contended=True),
    "64 in JavaScript": Load(clients=64, cycles=3, client=JavaScriptRequests),
    "64 in Go": Load(clients=64, cycles=3, client=GoRequests),
    "64 in a batch": Load(clients=64, cycles=3, is_batched=True),
}


class Crowd:
    """The clients of a load, spread over all nodes, the leader last."""

    def __init__(self, cluster: VirtualCluster, load: Load) -> None:
        self._cluster, self._load = cluster, load
        leading = leader(cluster)
        nodes = [name for name in cluster.nodes if name != leading] + [leading]
        self._workers = [
            _Worker(
                ShippedCaller(
                    cluster.machine(f"client-{number}"), f"worker-{number}", load.keys, load.client
                ),
                nodes[number % len(nodes)],
                "hot" if load.is_contended else f"job-{number}",
            )
            for number in range(load.clients)
        ]
        self._together([one.caller.connect(one.node) for one in self._workers])

    def work(self, cycles: int) -> None:
        """Let each client acquire and release ``cycles`` times."""
        if self._load.is_contended:
            self._together([one.take_turns(cycles) for one in self._workers])
            return
        if self._load.is_batched:
            self._together([self._work_in_batches(cycles)])
            return
        for _ in range(cycles):
            self._together([one.acquire() for one in self._workers])
            self._together([one.release() for one in self._workers])

    async def _work_in_batches(self, cycles: int) -> None:
        tasks = {one.lock: one.caller.requests for one in self._workers}
        for _ in range(cycles):
            leases = await self._send_batch([tasks[lock].acquire(lock) for lock in tasks], 200)
            held = [(lease["resource"], lease["token"]) for lease in leases]
            await self._send_batch([tasks[lock].release(lock, token) for lock, token in held], 204)

    async def _send_batch(self, requests: list[Request], status: int) -> list[Any]:
        caller = self._workers[0].caller
        _, answer = await caller.send(caller.requests.batch(requests))
        assert [result["status"] for result in answer["results"]] == [status] * len(requests)
        return [result.get("body") for result in answer["results"]]

    def _together(self, work: Sequence[Coroutine[Any, Any, None]]) -> None:
        """Start a coroutine on each of the first clients in the same instant, and wait for all."""
        doing = [
            one.caller.machine.begin(task) for one, task in zip(self._workers, work, strict=False)
        ]
        scheduler = self._cluster.scheduler
        scheduler.run(scheduler.now + TIMEOUT_S, lambda: all(task.done() for task in doing))
        for task in doing:
            task.result()


@dataclass(slots=True)
class _Worker:
    caller: ShippedCaller
    node: str
    lock: str
    token: str = ""

    async def acquire(self, wait_s: float = 0.0) -> None:
        status, lease = await self.caller.acquire(self.lock, wait_s)
        assert status == 200, lease
        self.token = lease["token"]

    async def release(self) -> None:
        status, answer = await self.caller.release(self.lock, self.token)
        assert status == 204, answer

    async def take_turns(self, cycles: int) -> None:
        for _ in range(cycles):
            await self.acquire(WAIT_S)
            await self.release()
