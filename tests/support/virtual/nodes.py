"""Nodes as ``gorillad`` composes them, each on a simulated machine."""

import asyncio
import logging
import random
import secrets
import uuid
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any, Self, TypeVar

from typing_extensions import override

from gorilla.api import app
from gorilla.api.http import responses, shedding
from gorilla.api.http.server import HttpServer
from gorilla.config import ClusterConfig, MemberConfig
from gorilla.config.sections import ClusterSection, ConsensusSection
from gorilla.config.values import Secret
from gorilla.daemon.node import services
from gorilla.daemon.node.process import NodeProcess
from gorilla.logs import NodeLogContext
from tests.support.consensus.simdisk import SimDisk
from tests.support.service.audit import MemoryAudit
from tests.support.service.history import MemoryHistory
from tests.support.sim.machine import scheduler as sim_scheduler
from tests.support.sim.machine.scheduler import Scheduler
from tests.support.sim.patching import replaced
from tests.support.virtual.machines import Machine
from tests.support.virtual.sockets import Net

HTTP_PORT, PEER_PORT = 4000, 4100
LOOK_S = 1e-9
"""Time that reading a clock takes: so little that the number of reads can't affect a run."""
FORMED_S = 10.0
"""Time after which a new cluster is serving and has finished its startup work."""
TIMEOUT_S = 60.0

T = TypeVar("T")


class DataDirectory(SimDisk):
    """A simulated disk with the directory methods that the daemon needs; syncs block."""

    def __init__(self, machine: Machine, sync_s: float) -> None:
        super().__init__()
        self.directory = self
        self.on_read: Callable[[int], None] = lambda _size: None
        self.on_op = self._done
        self._machine, self._sync_s = machine, sync_s

    def _done(self, operation: str) -> None:
        if operation.startswith("sync ") and operation.endswith("after"):
            self._machine.block(self._sync_s)

    def __truediv__(self, name: str) -> Any:
        """Return a stand-in for a file's path, which supports only ``stat().st_size``."""
        size = len(self.read(name))
        return SimpleNamespace(stat=lambda: SimpleNamespace(st_size=size))

    def free_bytes(self) -> int:
        return 1 << 40

    def denied_paths(self) -> int:
        return 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Do nothing: there is no directory lock to release."""


class VirtualNode(NodeProcess):
    """The daemon's real node process, with the clock and disk of a simulated machine."""

    def __init__(
        self, config: ClusterConfig, member: MemberConfig, machine: Machine, sync_s: float
    ) -> None:
        super().__init__(
            config, member, machine.clock, NodeLogContext(member.name, config.log.level)
        )
        self.machine = machine
        self.disk = DataDirectory(machine, sync_s)

    @override
    async def _start_http_server(self, services: Any, membership: Any) -> Any:
        self.services = services
        return await super()._start_http_server(services, membership)

    @override
    def _open_disk(self) -> Any:
        return self.disk


class VirtualCluster:
    """A cluster of virtual nodes, as a context manager; it advances with :attr:`scheduler`."""

    def __init__(
        self,
        names: Sequence[str],
        one_way_s: Callable[[str, str], float],
        *,
        seed: int = 1,
        sync_s: float = 0.0003,
        consensus: ConsensusSection | None = None,
        has_history: bool = False,
        **sections: Any,
    ) -> None:
        """Prepare a cluster with one node for each name.

        Args:
            names: The names of the nodes and their machines.
            one_way_s: How long a message takes from a machine to another (seconds).
            seed: The seed of all randomness.
            sync_s: The duration of a disk sync (seconds).
            consensus: Timing; None for the defaults.
            has_history: Whether there is a database for the history. It costs nothing.
            sections: Other sections of the configuration, by their names.

        """
        self.scheduler = Scheduler(seed)
        self.net = Net(one_way_s)
        self.nodes: dict[str, VirtualNode] = {}
        self._names, self._sync_s = names, sync_s
        self._consensus = consensus or ConsensusSection()
        self._sections = sections
        self._history = MemoryHistory() if has_history else None
        self._patches = ExitStack()

    def machine(self, name: str) -> Machine:
        """Return one more machine."""
        return Machine(self.scheduler, self.net, name)

    def result(self, machine: Machine, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on a machine, advance time until it is done, and return its result."""
        doing = machine.begin(work)
        self.scheduler.run(self.scheduler.now + TIMEOUT_S, doing.done)
        return doing.result()

    def __enter__(self) -> Self:
        """Start the nodes, and wait until they serve."""
        self._patch()
        config = ClusterConfig(
            members=tuple(
                MemberConfig(name=name, http=f"{name}:{HTTP_PORT}", peer=f"{name}:{PEER_PORT}")
                for name in self._names
            ),
            cluster=ClusterSection(secret=Secret("known to simulated nodes")),
            consensus=self._consensus,
            **self._sections,
        )
        for member in config.members:
            machine = self.machine(member.name)
            node = VirtualNode(config, member, machine, self._sync_s)
            self.nodes[member.name] = node
            machine.begin(node.run())
        self.scheduler.run(FORMED_S)
        return self

    def __exit__(self, *_: object) -> None:
        """Kill all nodes."""
        for node in self.nodes.values():
            node.machine.is_up = False
            node.machine.loop.kill()
        self._patches.close()

    def _patch(self) -> None:
        """Patch randomness, time, the HTTP listener and the databases to use this simulation."""
        enter, rng = self._patches.enter_context, random.Random(self.scheduler.seed)
        enter(
            replaced(
                secrets,
                randbits=rng.getrandbits,
                token_bytes=rng.randbytes,
                token_hex=lambda size: rng.randbytes(size).hex(),
                token_urlsafe=lambda size: rng.randbytes(size).hex()[: 4 * size // 3],
                SystemRandom=lambda: rng,
            )
        )
        enter(replaced(uuid, uuid4=lambda: uuid.UUID(int=rng.getrandbits(128), version=4)))
        time = SimpleNamespace(monotonic=lambda: self.scheduler.now)
        for module in (responses, app, shedding):
            enter(replaced(module, time=time))
        enter(replaced(sim_scheduler, LOOK_COST_S=LOOK_S))
        enter(replaced(HttpServer, listen=_listen, close=_close))
        enter(
            replaced(
                services,
                _history_store=lambda _config: self._history,
                _audit_store=lambda *_: MemoryAudit(),
            )
        )
        disabled = logging.root.manager.disable
        self._patches.callback(logging.disable, disabled)
        logging.disable(logging.CRITICAL)


async def _listen(server: HttpServer, host: str, port: int, _tls: None) -> None:
    """Serve at a simulated address, where there are no sockets to accept."""
    await asyncio.get_running_loop().create_server(server._connections.new_protocol, host, port)
    server.port = port
    server._connections.start_deadline_checks()


async def _close(_server: HttpServer, _grace_s: float) -> None:
    """Do nothing: the process is killed in the end, and its connections go with it."""
