"""Whole nodes that enforce access during formation, upgrade and restore.

Unauthenticated callers send requests to every enforcing node from the moment its port is open. An
operator follows the advice in the refusals, and must get a token and a lock in the end. Each seed
gives one deterministic run.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Self

from typing_extensions import override

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.config.sections import AccessSection, ClusterSection
from gorilla.config.values import Secret
from gorilla.consensus import identity, restored_state
from gorilla.consensus.formation import rules
from gorilla.consensus.identity import OPERATOR_KEY_FILE
from gorilla.daemon.node.local_operator import sign_credential
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import ACCESS_LEVEL, FEATURE_LEVEL, FIRST_LEVEL
from tests.support.domain.builders import acquire, batch, entry
from tests.support.sim.patching import replaced
from tests.support.virtual.callers import Caller, Reply
from tests.support.virtual.nodes import (
    HTTP_PORT,
    PEER_PORT,
    TIMEOUT_S,
    DataDirectory,
    VirtualCluster,
    VirtualNode,
)

MEMBERS: Final = ("n1", "n2", "n3")
NEWCOMER: Final = "n4"
"""A node that waits to be added, and never is."""

HELD: Final = "payroll"
REMEDY: Final = f"set cluster.finalise_level to {ACCESS_LEVEL} on every node"
PAUSE_S_MAX: Final = 0.1
"""Longest time between two unauthenticated requests to a node."""

_ACQUIRE_BODY: Final = {"owner": "stranger", "timeout": 600}
_OPERATION: Final = {"method": "POST", "path": "/api/v1/locks/c", "body": _ACQUIRE_BODY}
_GRANTS: Final = [{"may": ["lock", "operate"]}]
_REQUESTS: Final = (
    ("POST", "locks/theirs", _ACQUIRE_BODY),
    ("POST", "locks", {**_ACQUIRE_BODY, "resources": ["a", "b"]}),
    ("POST", "sessions", {"owner": "stranger", "ttl": 600}),
    ("POST", "batch", {"operations": [_OPERATION]}),
    ("POST", "access/tokens", {"name": "stranger", "grants": _GRANTS}),
    ("DELETE", f"locks/{HELD}?reason=mine", None),
    ("GET", "locks", None),
    ("GET", "cluster", None),
    ("GET", "cluster/findings", None),
    ("GET", "access", None),
)


class UnauthenticatedServedError(AssertionError):
    """A node that enforces access served an unauthenticated caller."""


class OperatorLockedOutError(AssertionError):
    """The operator followed the nodes' advice, and still can't use the cluster."""


class GuardedCluster(VirtualCluster):
    """Nodes that start and crash individually while unauthenticated callers send requests.

    Attributes:
        answers: How often the unauthenticated callers got each status.

    """

    def __init__(self, seed: int) -> None:
        super().__init__(MEMBERS, lambda *_: one_way_s, seed=seed)
        self.rng = self.scheduler.random("access")
        one_way_s = self.rng.choice((0.0002, 0.002, 0.02))
        self.answers: Counter[int] = Counter()
        self._served: list[str] = []
        self._configs: dict[str, ClusterConfig] = {}
        self._outside = self.machine("outside")
        self.disks = {name: DataDirectory(self._outside, 0) for name in (*MEMBERS, NEWCOMER)}

    @override
    def __enter__(self) -> Self:
        self._patch()
        self._patches.callback(self._outside.kill)
        for name in self.disks:
            self._outside.begin(self._send_unauthenticated_requests(name))
        return self

    # Nodes

    def start(self, name: str, mode: Any = "enforce", finalise_level: int = FIRST_LEVEL) -> None:
        """Start a node with these settings; crash it first if it is running."""
        names = MEMBERS if name in MEMBERS else (*MEMBERS, name)
        self._configs[name] = ClusterConfig(
            members=tuple(
                MemberConfig(name=one, http=f"{one}:{HTTP_PORT}", peer=f"{one}:{PEER_PORT}")
                for one in names
            ),
            cluster=ClusterSection(secret=Secret("known to nodes"), finalise_level=finalise_level),
            access=AccessSection(mode=mode),
        )
        self.restart(name)

    def restart(self, name: str) -> None:
        """Start a node with its previous settings; crash it first if it is running."""
        self.crash(name)
        config, machine = self._configs[name], self.machine(name)
        node = self.nodes[name] = VirtualNode(config, config.member(name), machine, 0)
        node.disk = self.disks[name]
        machine.begin(node.run())

    def crash(self, name: str) -> None:
        """Kill a node if it is running, half of the time with a power loss."""
        node = self.nodes.pop(name, None)
        if node is not None:
            node.machine.kill()
            node.disk.crash(self.rng, power=self.rng.random() < 0.5)

    def shake(self) -> None:
        """Crash and restart some of the members that run, at random moments."""
        for _ in range(self.rng.randrange(3)):
            self.wait(self.rng.uniform(0, 1.5))
            self.restart(self.rng.choice([name for name in MEMBERS if name in self.nodes]))

    def is_formed(self, name: str) -> bool:
        """Return whether the disk of a node says that it belongs to a cluster."""
        disk = self.disks[name]
        return identity.IDENTITY_FILE in disk.names() and identity.load(disk).formed

    def wait(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        """Advance time, and raise if an unauthenticated request was served meanwhile."""
        self.scheduler.run(self.scheduler.now + seconds, until)
        if self._served:
            raise UnauthenticatedServedError(self._served[0])

    # Callers

    async def _send_unauthenticated_requests(self, name: str) -> None:
        rng = self.scheduler.random(f"stranger at {name}")
        while True:
            await asyncio.sleep(rng.uniform(0, PAUSE_S_MAX))
            if name not in self.nodes or self._configs[name].access.mode != "enforce":
                continue
            method, path, body = rng.choice(_REQUESTS)
            token = "gorilla_guessed" if rng.random() < 0.05 else ""
            status, _ = await self._ask(name, token, method, f"/api/v1/{path}", body)
            self.answers[status] += 1
            if status not in {0, 401, 503}:
                now = self.scheduler.now
                self._served.append(f"at {now:.3f}, {name} answered {status} to {method} {path}")

    async def _ask(self, name: str, token: str, *request: Any) -> Reply:
        """Send a request and return the response; the status is 0 if there is none."""
        caller = Caller(self._outside, "")
        caller.token = token
        with contextlib.suppress(ConnectionError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S / 4):
                await caller.connect(name)
                reply = await caller.ask(*request)
                caller.hang_up()
                return reply
        return 0, None

    def ask(self, name: str, token: str, *request: Any) -> Reply:
        """Send a request to a node, and let time pass until it is answered."""
        return self.result(self._outside, self._ask(name, token, *request))

    def first_verdicts(self, name: str, token: str, *requests: tuple[Any, ...]) -> list[int]:
        """Retry the requests concurrently until each is served or refused; return the statuses."""

        async def verdict(request: tuple[Any, ...]) -> int:
            while (status := (await self._ask(name, token, *request))[0]) in {0, 503}:
                await asyncio.sleep(0.005)
            return status

        async def verdicts() -> list[int]:
            return await asyncio.gather(*map(verdict, requests))

        return self.result(self._outside, verdicts())

    def obtain(self, name: str, token: Callable[[], str], *request: Any) -> Any:
        """Retry a request until it succeeds, and return the response's body."""
        until_s = self.scheduler.now + TIMEOUT_S
        while (reply := self.ask(name, token(), *request))[0] not in {200, 201}:
            self.wait(0.25)
            if self.scheduler.now > until_s:
                raise OperatorLockedOutError(f"{name} answers {request[:2]} with {reply}")
        return reply[1]

    def ready(self, *names: str) -> None:
        """Wait until these nodes are ready."""
        for name in names:
            self.obtain(name, str, "GET", "/_ready")

    def local_proof(self, name: str) -> str:
        """Return the local credential that ``gorillad`` sends to the node on its machine."""
        disk = self.disks[name]
        key = disk.read(OPERATOR_KEY_FILE) if OPERATOR_KEY_FILE in disk.names() else b""
        return sign_credential(key, self._outside.clock.wall_ms())


def formation(cluster: GuardedCluster) -> None:
    """Form a cluster while one member stops before the first election and others crash."""
    for name in cluster.rng.sample(MEMBERS, len(MEMBERS)):
        cluster.start(name)
        cluster.wait(cluster.rng.uniform(0, 0.3))
    while not all(map(cluster.is_formed, MEMBERS)):
        cluster.wait(0.01)
        assert cluster.scheduler.now < TIMEOUT_S
    cluster.crash(cluster.rng.choice(MEMBERS))
    cluster.start(NEWCOMER)
    cluster.shake()
    _use(cluster, FEATURE_LEVEL, held=())


def upgrade(cluster: GuardedCluster) -> None:
    """Enable access control node by node in a cluster of version 1, and then finalise it."""
    with replaced(rules, FEATURE_LEVEL=FIRST_LEVEL):
        for name in MEMBERS:
            cluster.start(name, "open")
        cluster.ready(*MEMBERS)
    cluster.obtain("n1", str, "POST", f"/api/v1/locks/{HELD}", {"owner": "job", "timeout": 600})
    for name in cluster.rng.sample(MEMBERS, len(MEMBERS)):
        cluster.start(name)
        cluster.ready(name)
    _finalise(cluster)


def restore(cluster: GuardedCluster) -> None:
    """Start enforcing nodes from a snapshot of version 1, and then finalise the cluster."""
    table = LockTable()
    table.apply(entry(10, batch((1, acquire(HELD, "job", 600_000)))))
    with replaced(restored_state, DirectoryDisk=lambda _path: cluster.disks["n1"]):
        restored_state.write_genesis(
            Path(), "n1", build_restored_table(table, 0, 0).freeze().chunks()
        )
    for name in MEMBERS:
        cluster.start(name)
    cluster.ready(*MEMBERS)
    _finalise(cluster)


def _finalise(cluster: GuardedCluster) -> None:
    """Follow a refusal's advice, with a rolling restart that waits for each node."""
    cluster.start(NEWCOMER)
    cluster.shake()
    cluster.ready(*MEMBERS)
    refusal = cluster.ask("n2", "", "GET", "/api/v1/locks")
    if REMEDY not in refusal[1]["detail"]:
        raise OperatorLockedOutError(f"the refusal is {refusal}")
    for name in cluster.rng.sample(MEMBERS, len(MEMBERS)):
        cluster.start(name, finalise_level=ACCESS_LEVEL)
        cluster.ready(name)
    _use(cluster, ACCESS_LEVEL, held=(HELD,))


def _use(cluster: GuardedCluster, version: int, held: tuple[str, ...]) -> None:
    """Create the first token, acquire a lock, and check that no other caller changed anything."""
    first, second = cluster.rng.sample([name for name in MEMBERS if name in cluster.nodes], 2)
    cluster.ready(first, second)
    wish = {"name": "operator", "grants": _GRANTS}
    tokens = "/api/v1/access/tokens"
    token = cluster.obtain(first, lambda: cluster.local_proof(first), "POST", tokens, wish)["token"]

    def obtain(method: str, path: str, body: object = None) -> Any:
        return cluster.obtain(second, lambda: token, method, f"/api/v1/{path}", body)

    obtain("POST", "locks/ours", {"owner": "operator", "timeout": 600})
    cluster.wait(1)
    assert [one["resource"] for one in obtain("GET", "locks")["locks"]] == ["ours", *held]
    assert obtain("GET", "cluster")["clusterVersion"] == version
