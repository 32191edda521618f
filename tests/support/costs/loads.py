"""The deterministic loads under which a cluster's work is counted."""

from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from tests.support.costs.callers import ShippedCaller
from tests.support.costs.requests import WAIT_S, Keys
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


LOADS = {
    "one client": Load(clients=1, cycles=40),
    "64 clients at once": Load(clients=64, cycles=5),
    "64 clients at once, with a history": Load(clients=64, cycles=5, has_history=True),
    "16 clients wait for one lock": Load(clients=16, cycles=8, is_contended=True),
}


class Crowd:
    """The clients of a load, spread over all nodes, the leader last."""

    def __init__(self, cluster: VirtualCluster, load: Load) -> None:
        self._cluster, self._load = cluster, load
        leading = leader(cluster)
        nodes = [name for name in cluster.nodes if name != leading] + [leading]
        self._workers = [
            _Worker(
                ShippedCaller(cluster.machine(f"client-{number}"), f"worker-{number}", load.keys),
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
        for _ in range(cycles):
            self._together([one.acquire() for one in self._workers])
            self._together([one.release() for one in self._workers])

    def _together(self, work: Sequence[Coroutine[Any, Any, None]]) -> None:
        """Start one coroutine for each client in the same instant, and wait for all of them."""
        doing = [
            one.caller.machine.begin(task) for one, task in zip(self._workers, work, strict=True)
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
