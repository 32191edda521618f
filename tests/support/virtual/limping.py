"""Whole nodes whose disks or links are slow, and a record of their readiness and leadership."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from itertools import pairwise
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, Self

from typing_extensions import override

from gorilla.api import app
from gorilla.api.http import responses, shedding
from gorilla.api.routes import batch
from gorilla.client import AsyncClient
from gorilla.consensus.journal import segments
from gorilla.consensus.pace.signals import SIGNAL_AGE_S_MAX
from gorilla.consensus.raft.engine import Engine
from gorilla.daemon.node import process
from tests.support.sim.machine.bottleneck import Bottleneck, Direction
from tests.support.sim.patching import replaced
from tests.support.virtual.balancer import Balancer
from tests.support.virtual.clients import make_client, simulated_clients
from tests.support.virtual.nodes import VirtualCluster, VirtualNode

if TYPE_CHECKING:
    from gorilla.service.cluster import Readiness

HEALTHY_SYNC_S: Final = 0.001
SAMPLE_INTERVAL_S: Final = 0.1
QUEUE_GROWTH: Final = 0.25
"""By how many seconds the delay of a congested link grows in each second."""
RETRANSMISSION_S: Final = 0.2
"""TCP's shortest retransmission timeout, which doubles with each loss of the same packet."""
NEVER_S: Final = 1e6
CLIENTS: Final = "clients"
"""The machine of all clients and of the balancer."""


@dataclass(frozen=True, slots=True)
class Status:
    """The state of the cluster from a true time on."""

    at: float
    leader: str | None
    """The node that serves as the leader of the highest term."""
    unready: dict[str, tuple[str, ...]]
    """The names of the failed checks, for each running node that is not ready."""

    def failing(self, check: str) -> set[str]:
        """Return the nodes at which a check fails."""
        return {name for name, checks in self.unready.items() if check in checks}


class LimpingCluster(VirtualCluster):
    """A cluster with faults that a test switches on and off, a balancer, and real clients.

    Attributes:
        timeline: Every change of the leader or of a node's readiness.
        outside: The machine of the clients and the balancer.

    """

    def __init__(
        self, size: int = 3, *, seed: int = 1, one_way_s: float = 0.0005, **sections: Any
    ) -> None:
        """Prepare ``size`` nodes that are ``one_way_s`` apart; clients are near all of them."""
        self._usual_one_way_s = one_way_s
        self._delays: dict[tuple[str, str], Callable[[], float]] = {}
        """The extra delay in both directions, by a faulty node and its peer."""
        super().__init__(
            [f"n{number + 1}" for number in range(size)],
            self._draw_one_way_s,
            seed=seed,
            **sections,
        )
        self.timeline: list[Status] = []
        self.outside = self.machine(CLIENTS)
        self._syncs_s: dict[str, float] = {}
        self._slow_links: dict[str, Bottleneck] = {}
        self._samples: dict[str, tuple[Readiness, int]] = {}
        """The last readiness and term of each running node."""

    @override
    def __enter__(self) -> Self:
        # A starting node would exempt the large remains of earlier runs from garbage collection.
        self._patches.enter_context(replaced(process, gc_paused_then_frozen=nullcontext))
        super().__enter__()
        # These modules read the system's clock, which must advance during a stall too.
        time = SimpleNamespace(monotonic=_read_loop_time, perf_counter=_read_loop_time)
        for module in (responses, app, shedding, batch, segments):
            self._patches.enter_context(replaced(module, time=time))
        self._patches.enter_context(simulated_clients(self.scheduler))
        self._patches.callback(self.outside.kill)
        for name in self.nodes:
            self._instrument_node(name)
        self._balancer = Balancer(self.outside, self._names)
        self.scheduler.run(self.now + SAMPLE_INTERVAL_S)
        del self.timeline[:-1]  # not all nodes had been sampled
        return self

    @property
    def now(self) -> float:
        """True simulated time (seconds)."""
        return self.scheduler.now

    def wait(self, seconds: float, until: Callable[[], object] = bool) -> bool:
        """Advance time, at most until a condition holds; return whether it does."""
        end = self.now + seconds
        while not until() and self.now < end:
            self.scheduler.run(min(end, self.now + SAMPLE_INTERVAL_S))
        return bool(until())

    def client(self, name: str, hosts: Sequence[str] = ()) -> AsyncClient:
        """Return a client that knows these hosts, or all nodes; it runs on :attr:`outside`."""
        return make_client(name, hosts or self._names, self._balancer)

    # Faults

    def slow_disk(self, name: str, sync_s: float) -> None:
        """Make each sync of a node take this long."""
        self._syncs_s[name] = sync_s

    def slow_processor(self, name: str, event_s: float) -> None:
        """Make each read, timer and iteration of a node's event loop take this long."""
        self.nodes[name].machine.event_s = event_s

    def slow_link(
        self, name: str, direction: Direction, bytes_per_s: float, *, with_clients: bool = False
    ) -> None:
        """Limit what a node receives from or sends to its peers, and optionally its clients."""
        assert name not in self._slow_links
        bottleneck = self._slow_links[name] = Bottleneck(self.scheduler, bytes_per_s)
        for other in (*self._names, *([CLIENTS] if with_clients else [])):
            if other != name:
                ends = (other, name) if direction == "in" else (name, other)
                assert ends not in self.net.bottlenecks
                self.net.bottlenecks[ends] = bottleneck

    def delay_link(self, name: str, peer: str, delay_s: float) -> None:
        """Delay a link more and more, as a queue fills; a jump would look like silence."""
        began = self.now
        self._delays[name, peer] = lambda: min(delay_s, QUEUE_GROWTH * (self.now - began))

    def silence_link(self, name: str, peer: str) -> None:
        """Let nothing pass a link, without breaking its connection."""
        self._delays[name, peer] = lambda: NEVER_S

    def lose_packets(self, name: str, peer: str, share: float) -> None:
        """Lose a share of a link's writes. Later writes wait for the retransmission, as in TCP."""
        rng = self.scheduler.random(f"losses {name} {peer}")

        def draw_delay_s() -> float:
            delay_s = 0.0
            while rng.random() < share:
                delay_s = 2 * delay_s + RETRANSMISSION_S
            return delay_s

        self._delays[name, peer] = draw_delay_s

    def _draw_one_way_s(self, near: str, far: str) -> float:
        if CLIENTS in (near, far):
            return 0.0005
        delay = self._delays.get((near, far)) or self._delays.get((far, near))
        return self._usual_one_way_s + (delay() if delay else 0.0)

    def silence_signals(self, name: str) -> None:
        """Make a node neither send nor read signals about speed, like release 0.6.0."""
        monitor = self.engine(name).pace
        self._patches.enter_context(replaced(monitor, sample=lambda: None, receive=lambda *_: None))
        self.wait(SIGNAL_AGE_S_MAX)
        for node in self.nodes:  # as if they had never had a signal from this node
            self.engine(node).pace.forget_leader()

    def repair(self, name: str) -> None:
        """Give a node's disk, processor and links their usual speed."""
        self.slow_processor(name, 0.0)
        self._syncs_s.pop(name, None)
        self._delays = {ends: delay for ends, delay in self._delays.items() if ends[0] != name}
        if (repaired := self._slow_links.pop(name, None)) is not None:
            links = self.net.bottlenecks.items()
            self.net.bottlenecks = {ends: link for ends, link in links if link is not repaired}
            repaired.open_up()

    def crash(self, name: str) -> None:
        """Kill a node's process."""
        node = self.nodes[name]
        node.machine.kill()
        node.disk.crash(self.scheduler.random("crashes"), power=False)
        self._samples.pop(name, None)
        self._update_timeline()

    def restart(self, name: str) -> None:
        """Start a crashed node again, once the sync in which it was killed has returned."""
        crashed = self.nodes[name]
        self.wait(crashed.machine.clock.ahead_s)
        node = VirtualNode(crashed._config, crashed._member, self.machine(name), 0)
        node.disk = crashed.disk
        self.nodes[name] = node
        self._instrument_node(name)
        node.machine.supervise(node.run())

    def _instrument_node(self, name: str) -> None:
        node = self.nodes[name]

        def stall(operation: str) -> None:
            if operation.startswith("sync") and operation.endswith("after"):
                node.machine.stall(self._syncs_s.get(name, HEALTHY_SYNC_S))

        node.disk.on_op = stall
        node.machine.supervise(self._keep_sampling(name))

    # Observations

    @property
    def leader(self) -> str | None:
        """The leader, as last sampled."""
        return self.timeline[-1].leader

    @property
    def followers(self) -> list[str]:
        """The running nodes other than the leader."""
        return [name for name in sorted(self._samples) if name != self.leader]

    @property
    def unready(self) -> dict[str, tuple[str, ...]]:
        """The failed checks of each unready node, as last sampled."""
        return self.timeline[-1].unready

    @property
    def is_healthy(self) -> bool:
        """Whether all nodes are running and ready."""
        return len(self._samples) == len(self.nodes) and not self.unready

    def engine(self, name: str) -> Engine:
        """Return the Raft engine of a node that has started."""
        engine: Engine = self.nodes[name].services.cluster._consensus._inner.engine
        return engine

    def leader_changes(self) -> list[Status]:
        """Return the first status of each leader that has replaced another node."""
        led = [status for status in self.timeline if status.leader is not None]
        return [status for before, status in pairwise(led) if status.leader != before.leader]

    def bytes_per_s(self, name: str, direction: Direction, seconds: float = 2.0) -> float:
        """Advance time, and return how much a node received from or sent to its peers."""
        self.net.written.clear()
        self.wait(seconds)
        end = 1 if direction == "in" else 0
        return (
            sum(
                sum(map(len, writes))
                for ends, writes in self.net.written.items()
                if ends[end] == name and CLIENTS not in ends
            )
            / seconds
        )

    async def _keep_sampling(self, name: str) -> None:
        """Sample what ``/_ready`` would respond; the last sample stands while a node is stalled."""
        node = self.nodes[name]
        while True:
            if hasattr(node, "services"):
                service = node.services.cluster
                self._samples[name] = (service.readiness(), service._consensus.view().term)
                self._update_timeline()
            await asyncio.sleep(SAMPLE_INTERVAL_S)

    def _update_timeline(self) -> None:
        samples = self._samples.items()
        terms = {name: term for name, (readiness, term) in samples if readiness.is_leader}
        unready = {
            name: tuple(check.name for check in readiness.checks if not check.ok)
            for name, (readiness, _) in samples
            if not readiness.ready
        }
        leader = max(terms, key=terms.__getitem__, default=None)
        if not self.timeline or (leader, unready) != (self.leader, self.unready):
            self.timeline.append(Status(round(self.now, 3), leader, unready))


def _read_loop_time() -> float:
    return asyncio.get_running_loop().time()
