"""Nodes that are full: crowds of waiters take their connections or their open files."""

import asyncio
import contextlib
import resource
import secrets
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

from typing_extensions import override

from tests.support.chaos import crowd
from tests.support.chaos.environment import HTTP
from tests.support.chaos.nemesis import Nemesis, comes_true
from tests.support.chaos.readiness import Expected
from tests.support.cluster.real_cluster import acquire, call
from tests.support.tree import ROOT

CONNECTIONS_DEFAULT = 4_096
CONNECTIONS_SCALED = 256
FILES = 1_024
FULL_SHARE = 0.5
"""The share of its limit that a node's connections must reach, to prove that the crowd came."""
ARRIVED_S_MAX = 60.0
SERVED_S_MAX = 60.0
COMPACTED_S_MAX = 60.0
GATE_TIMEOUT_S = 600
ESTABLISHED = "01"


class Crowd(Nemesis):
    """More clients wait for one lock, the gate, than the nodes have room for.

    The nodes are restarted with the fault's limits before the round, and without them afterwards.
    """

    hold_s = 14.0
    waiter_kind = ""
    limit = 0
    """The number of connections or files that the crowd exceeds at every node."""
    settings: Mapping[str, str] = MappingProxyType({})

    def list_routes(self) -> list[str]:
        raise AssertionError("the crowd has no route")

    @override
    async def prepare(self) -> None:
        self.nodes.own = {name: dict(self.settings) for name in self.nodes.names}
        await self.nodes.restart()
        await self.environment.balancer.until_ready()

    @override
    async def restore(self) -> None:
        self.nodes.own, self.nodes.file_limits = {}, None
        await self.nodes.restart()
        await self.environment.balancer.restart()

    @override
    async def start(self) -> None:
        self.leader = await self.environment.leader()
        self.killed: list[str] = []
        self.expected = Expected(never_full=True)
        self.count = int(1.1 * self.limit * len(self.nodes.names))
        self.gate = await asyncio.to_thread(
            acquire, self.nodes.url(self.leader), secrets.token_hex(8), "gate", GATE_TIMEOUT_S
        )
        self.output = self.environment.directory / "crowd.log"
        command = [sys.executable, "-m", crowd.__name__, self.waiter_kind, str(self.count)]
        command += [self.gate["resource"], *self.list_routes()]
        with self.output.open("w") as output:
            self.process = await asyncio.create_subprocess_exec(
                *command, cwd=ROOT, stdout=output, stderr=output
            )
        self.peaks = dict.fromkeys(self.nodes.names, 0)
        self.mark_injected()
        self._counting = asyncio.create_task(self._record_peaks())
        self.has_arrived = await comes_true(self._has_crowd_arrived, ARRIVED_S_MAX)
        self.arrival_s = time.monotonic() - self.acted_at

    async def _record_peaks(self) -> None:
        while True:
            for name, peak in self.peaks.items():
                with contextlib.suppress(OSError):  # the node has exited
                    count = await asyncio.to_thread(
                        _count_connections, self.nodes.processes[name].pid
                    )
                    self.peaks[name] = max(peak, count)
            await asyncio.sleep(0.5)

    def _has_crowd_arrived(self) -> bool:
        return crowd.ARRIVED in self.output.read_text()

    @override
    async def proof(self) -> str | None:
        for name in self.nodes.others(*self.killed):
            if self.nodes.is_running(name):
                await asyncio.to_thread(self._check_room, name)
            else:
                line = self.nodes.log(name).splitlines()[-1]
                self.broken_promises.append(f"{name} exited: {line[:300]}")
        is_full = self.has_arrived and min(self.peaks.values()) > FULL_SHARE * self.limit
        effect = f"{self.count} waiters in {self.arrival_s:.0f} s, connections {self.peaks}"
        if not is_full:
            print(f"chaos: the crowd did not fill the nodes: {effect}", file=sys.stderr)
        return effect if is_full else None

    def _check_room(self, name: str) -> None:
        """Check that new connections get through, for the metrics and for the gate's holder."""
        try:
            self.nodes.metrics(name)
        except OSError as error:
            self.broken_promises.append(f"/metrics of {name} failed: {error}")
        self._send_for_gate(name, "PUT", {"timeout": GATE_TIMEOUT_S})

    def _send_for_gate(self, name: str, method: str, body: object = None) -> bool:
        """Extend or release the gate on a new connection, as curl does; return False if not."""
        path = f"/api/v1/locks/{self.gate['resource']}/{self.gate['token']}"
        try:
            reply = call(self.nodes.url(name), method, path, body)
        except OSError as error:
            problem = str(error)
        else:
            if reply.status in {200, 204}:
                self.gate |= reply.body
                return True
            problem = f"{reply.status} {reply.body.get('detail')}"
        self.broken_promises.append(f"{method} of the crowd's lock at {name} failed: {problem}")
        return False

    @override
    async def heal(self) -> None:
        self._counting.cancel()
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()
        self.nodes.start()


def _count_connections(pid: int) -> int:
    """Count the established HTTP connections in the network namespace of a process."""
    rows = (line.split() for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines())
    return sum(row[1].endswith(f":{HTTP:04X}") and row[3] == ESTABLISHED for row in rows)


class CrowdOfClients(Crowd):
    """Shipped clients exceed ``http.max_connections``, and must all be served after the release.

    That setting and the balancer's limits are scaled down by the same factor.
    """

    name = "crowd"
    waiter_kind = "client"
    limit = CONNECTIONS_SCALED
    settings = MappingProxyType({"GORILLA_HTTP_MAX_CONNECTIONS": str(CONNECTIONS_SCALED)})

    @override
    def list_routes(self) -> list[str]:
        return [self.environment.balancer.url, ",".join(map(self.nodes.url, self.nodes.names))]

    @override
    async def prepare(self) -> None:
        await super().prepare()
        await self.environment.balancer.restart(scale=CONNECTIONS_SCALED / CONNECTIONS_DEFAULT)

    @override
    async def proof(self) -> str | None:
        effect = await super().proof()
        name = self.rng.choice(self.nodes.others(*self.killed))
        if not effect or not await asyncio.to_thread(self._send_for_gate, name, "DELETE"):
            return effect
        released_at = time.monotonic()
        await comes_true(lambda: self.process.returncode is not None, SERVED_S_MAX)
        served = self.output.read_text().splitlines().count(crowd.SERVED)
        outcome = f"{served} served within {time.monotonic() - released_at:.0f} s of the release"
        if served < self.count:
            self.exceeded_bounds.append(f"of {self.count} waiters, only {outcome}")
        return f"{effect}, {outcome}"


class CrowdWithoutLeader(CrowdOfClients):
    """The leader is killed, and its waiters and holders turn to nodes that are already full."""

    name = "crowd + kill leader"
    faults = 2

    @override
    async def start(self) -> None:
        await super().start()
        await asyncio.sleep(crowd.RETRY_S)
        self.killed = [self.leader]
        await asyncio.to_thread(self.nodes.kill, self.leader)


class FewFiles(Crowd):
    """Every node starts with a soft limit of 1,024 open files, and compacts its log often."""

    name = "few files (soft limit)"
    waiter_kind = "plain"
    limit = FILES
    settings = MappingProxyType(
        {"GORILLA_JOURNAL_COMPACT_ENTRIES": "300", "GORILLA_JOURNAL_RETAIN_ENTRIES": "100"}
    )
    is_limit_hard = False

    @override
    def list_routes(self) -> list[str]:
        return [self.nodes.url(name) for name in self.nodes.names]

    @override
    async def prepare(self) -> None:
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.nodes.file_limits = (FILES, FILES if self.is_limit_hard else files_max)
        await super().prepare()

    @override
    async def start(self) -> None:
        await super().start()
        self.snapshots_before = self._list_snapshots()

    def _list_snapshots(self) -> set[Path]:
        return set(self.environment.directory.glob("data/*/snapshot-*.snap"))

    @override
    async def proof(self) -> str | None:
        has_compacted = await comes_true(self._has_every_node_compacted_or_exited, COMPACTED_S_MAX)
        effect = await super().proof()
        if effect is None:
            return None
        if not has_compacted:
            self.exceeded_bounds.append(f"a node wrote no snapshot in {COMPACTED_S_MAX:g} s")
        return f"{effect}, {len(self._list_new_snapshots())} new snapshots"

    def _list_new_snapshots(self) -> set[Path]:
        return self._list_snapshots() - self.snapshots_before

    def _has_every_node_compacted_or_exited(self) -> bool:
        compacted = {path.parent.name for path in self._list_new_snapshots()}
        return not any(self.nodes.is_running(name) for name in self.nodes.others(*compacted))


class FewFilesHard(FewFiles):
    """The nodes can't raise the limit."""

    name = "few files (hard limit)"
    is_limit_hard = True


ALL: tuple[type[Nemesis], ...] = (CrowdOfClients, CrowdWithoutLeader, FewFiles, FewFilesHard)
