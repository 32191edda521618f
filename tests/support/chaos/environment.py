"""The test environment: nodes with their own namespaces, disks and clocks, and HAProxy."""

import asyncio
import re
import secrets
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

from typing_extensions import override

from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from gorilla.storage.embedded_programs import EmbeddedPostgresError
from tests.support.chaos.machine import Machine
from tests.support.chaos.native import Shim, compiled
from tests.support.chaos.network import CLIENTS, Network
from tests.support.cluster.nodes import QUICK_ELECTIONS, Balancer, Nodes
from tests.support.network.balancers import HAPROXY
from tests.support.storage.postgres import FAST
from tests.support.tree import ROOT

HTTP, PEER, BALANCER = 4000, 4100, 4080
DISK = "64m"
SNAPSHOT_S = "3"

# Small, so that faults also meet rotation, compaction and followers that need a snapshot.
SETTINGS = {
    "GORILLA_JOURNAL_COMPACT_ENTRIES": "2000",
    "GORILLA_JOURNAL_RETAIN_ENTRIES": "500",
    "GORILLA_JOURNAL_SEGMENT_MIB": "1",
    "GORILLA_JOURNAL_RETAIN_MIB": "4",
}


class NoLeaderError(AssertionError):
    """A fault could not start because the cluster has no leader."""


class ChaosNodes(Nodes):
    """Nodes that each have their own network namespace, disk and wall clock, plus a spare."""

    def __init__(self, directory: Path, network: Network) -> None:
        """Prepare the nodes and mount their disks; the caller needs its own mount namespace."""
        *names, self.spare = [name for name in network.places if name != CLIENTS]
        super().__init__(directory, len(names), **SETTINGS, **QUICK_ELECTIONS)
        self.network = network
        self.program = ["gorilla.daemon"]
        self.file_limits: tuple[int, int] | None = None
        """The soft and the hard limit of open files for the nodes that start from now on."""
        places = {
            name: f"{name}={network.address(name)}:{HTTP}/{network.address(name)}:{PEER}"
            for name in network.places
        }
        members = ",".join(places[name] for name in names)
        self.spare_members = f"{members},{places[self.spare]}"
        """The member list of the spare node, which the other nodes' configuration lacks."""
        self.environment |= {
            "GORILLA_MEMBERS": members,
            "GORILLA_CLUSTER_SECRET": secrets.token_hex(16),
            "LD_PRELOAD": str(compiled("shim", directory)),
        }
        self.shims = {n: Shim(directory / f"{n}.shim") for n in [*names, self.spare]}
        for name in self.shims:
            self.data(name).mkdir(parents=True)
            disk = ["mount", "-t", "tmpfs", "-o", f"size={DISK}", "tmpfs", str(self.data(name))]
            subprocess.run(disk, check=True)

    @override
    def start(self, *names: str) -> None:
        for name in names or self.names:
            if self.is_running(name):
                continue
            space = f"--net={self.network.spaces[name]}"
            node = [sys.executable, "-m", *self.program, "run", "--node", name]
            environment = {**self.environment, "CHAOS_SHIM": str(self.shims[name].path)}
            environment |= self.own.get(name, {})
            if self.file_limits is not None:
                node = ["prlimit", "--nofile={}:{}".format(*self.file_limits), "--", *node]
            if name == self.spare:
                environment["GORILLA_MEMBERS"] = self.spare_members
            with (self.directory / f"{name}.log").open("ab") as log:
                self.processes[name] = subprocess.Popen(
                    ["nsenter", space, "--", *node],
                    cwd=self.builds[name],
                    env=environment,
                    stdout=log,
                    stderr=log,
                    stdin=subprocess.DEVNULL,
                )

    @override
    def close(self) -> None:
        super().close()
        if self.is_running(self.spare):
            self.kill(self.spare)

    @override
    def url(self, name: str) -> str:
        return f"http://{self.network.address(name)}:{HTTP}"

    async def restart(self) -> None:
        """Kill and start all nodes, and wait until they are ready."""
        await asyncio.to_thread(self.kill, *self.names)
        self.start()
        await self.until_ready()

    def empty(self, name: str) -> None:
        """Delete everything on the disk of a node that is down."""
        for path in self.data(name).iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def metrics(self, name: str) -> str:
        with urllib.request.urlopen(f"{self.url(name)}/metrics", timeout=2.0) as answer:
            return answer.read().decode()

    def others(self, *names: str) -> list[str]:
        return [name for name in self.names if name not in names]


class ChaosBalancer(Balancer):
    """HAProxy with ``deploy/haproxy.cfg``, as many servers as there are nodes."""

    def __init__(self, nodes: ChaosNodes, tree: Path) -> None:
        """Write the configuration, from the file in ``tree``."""
        text = (tree / "deploy" / HAPROXY.file).read_text()
        for ending in ("", "-unchecked"):
            backup = " backup" if ending else ""
            servers = "".join(
                f"    server {name}{ending} {nodes.network.address(name)}:{HTTP}{backup}\n"
                for name in nodes.names
            )
            text, runs = re.subn(rf"(?m)(^    server n\d{ending} \S+{backup}\n)+", servers, text)
            assert runs == 1
        self.url = f"http://127.0.0.1:{BALANCER}"
        self.path = nodes.directory / "haproxy.cfg"
        self.path.write_text(text)
        self.shipped = HAPROXY
        self.process = None
        self._text = text

    async def restart(self, *, scale: float = 1.0) -> None:
        """Restart with each of the file's limits of connections multiplied by ``scale``."""

        def scale_limit(limit: re.Match[str]) -> str:
            return f"{limit[1]} {int(int(limit[2]) * scale)}"

        self.close()
        self.path.write_text(re.sub(r"(maxconn|fe_conn gt) (\d+)", scale_limit, self._text))
        self.start()
        await self.until_ready()


class Environment:
    """The network, nodes, balancer and database of one run; ``close`` stops them."""

    def __init__(
        self, directory: Path, count: int, *, with_database: bool, tree: Path = ROOT
    ) -> None:
        """Build the environment in ``directory``, and enter the clients' network namespace.

        The nodes' code and the balancer's file come from ``tree``.
        """
        self.directory = directory
        self.network = Network(directory, [f"n{number + 1}" for number in range(count + 1)])
        self.network.enter_clients()
        self.machine = Machine(directory)
        self.nodes = ChaosNodes(directory, self.network)
        self.nodes.builds = dict.fromkeys(self.nodes.shims, tree)
        self.balancer = ChaosBalancer(self.nodes, tree)
        # Its server is reached by a socket file, which no network namespace hides.
        self.database = EmbeddedPostgres(directory / "postgres", settings=FAST)
        self.has_database = with_database and self._start_database()

    @property
    def is_mixed(self) -> bool:
        """Whether the nodes run different releases."""
        return len(set(self.nodes.builds.values())) > 1

    def _start_database(self) -> bool:
        """Start the database and configure the nodes; return False if it can't run here."""
        self.directory.chmod(0o755)  # the server's account must be able to enter it
        try:
            migrating.upgrade(self.database.start())
        except EmbeddedPostgresError as error:
            print(f"chaos: no PostgreSQL: {error}", file=sys.stderr)
            return False
        self.nodes.environment |= {
            "GORILLA_DATABASE_URL": self.database.url(),
            "GORILLA_SNAPSHOTS_INTERVAL_S": SNAPSHOT_S,
        }
        return True

    async def start(self) -> None:
        self.nodes.start()
        self.balancer.start()
        await self.nodes.until_ready()
        await self.balancer.until_ready()

    async def leader(self) -> str:
        """Name of the leader; waits for one."""
        for _ in range(200):
            leader = await asyncio.to_thread(self.nodes.leader)
            if leader is not None:
                return leader
            await asyncio.sleep(0.05)
        raise NoLeaderError("no leader in ten seconds")

    def close(self) -> None:
        self.balancer.close()
        self.nodes.close()
        self.database.stop()
        self.machine.close()
        self.network.close()
