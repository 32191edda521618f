"""Real node processes, one by one, and a real load balancer in front of them."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.cluster import forking
from tests.support.cluster.local_cluster import free_ports
from tests.support.network.balancers import HAPROXY, Shipped
from tests.support.tree import ROOT

if TYPE_CHECKING:
    import ssl

START_S_MAX = 120.0
STOP_S_MAX = 30.0

STEADY_LEADER = {
    "GORILLA_CONSENSUS_ELECTION_TIMEOUT_MS_MIN": "5000",
    "GORILLA_CONSENSUS_ELECTION_TIMEOUT_MS_MAX": "6000",
    "GORILLA_CONSENSUS_LEADER_FALLBACK_MS": "10000",
}
"""The timing of a test's cluster: a busy machine can stall a node for longer than the product's
election timeout. A leader that exits is still replaced at once, because its connections break."""

QUICK_ELECTIONS = dict.fromkeys(STEADY_LEADER, "")
"""Settings that restore the product's timing, since an empty variable counts as not set. They are
for tests that pause or cut off a leader, take its majority away, or measure a failover."""


class Nodes:
    """``gorillad run`` processes named ``n1``, ``n2``, …; they are signalled only by process id."""

    def __init__(self, directory: Path, count: int = 3, **settings: str) -> None:
        """Keep data and logs in ``directory``; ``settings`` are further GORILLA_… variables."""
        self.directory = directory
        self.names = [f"n{i + 1}" for i in range(count)]
        ports = free_ports(2 * count)
        self.http = dict(zip(self.names, ports[:count], strict=True))
        self.peer = dict(zip(self.names, ports[count:], strict=True))
        self.builds: dict[str, Path] = {}
        """The source tree that a node runs from, if it is not this checkout."""
        self.own: dict[str, dict[str, str]] = {}
        """Settings of one node that the others don't have."""
        self.tls: dict[str, ssl.SSLContext] = {}
        """The client TLS context for each node with TLS; the others are reached by plain HTTP."""
        self.module = "gorilla.daemon"
        """The program that the nodes run."""
        self.processes: dict[str, forking.ForkedProcess | subprocess.Popen[bytes]] = {}
        self._log_offsets: dict[str, int] = {}
        members = ",".join(
            f"{n}=127.0.0.1:{self.http[n]}/127.0.0.1:{self.peer[n]}" for n in self.names
        )
        self.environment = {
            **{k: v for k, v in os.environ.items() if not k.startswith("GORILLA_")},
            "GORILLA_MEMBERS": members,
            "GORILLA_NODE_DATA_DIR": str(directory / "data"),
            **(STEADY_LEADER if count > 1 else {}),  # a sole node has no elections to lose
            **settings,
        }

    # -- processes

    def start(self, *names: str) -> None:
        """Start nodes (all that are not running, when none is named)."""
        for name in names or self.names:
            if self.is_running(name):
                continue
            log = self.directory / f"{name}.log"
            self._log_offsets[name] = log.stat().st_size if log.exists() else 0
            environment = self.environment | self.own.get(name, {})
            self.processes[name] = forking.start(
                self.command(name),
                self.builds.get(name, ROOT),
                environment,
                forking.Files(log, log),
            )

    def command(self, name: str) -> list[str]:
        """The command that runs a node."""
        return [sys.executable, "-m", self.module, "run", "--node", name]

    def is_running(self, name: str) -> bool:
        return name in self.processes and self.processes[name].poll() is None

    def signal(self, name: str, number: signal.Signals) -> None:
        self.processes[name].send_signal(number)

    def kill(self, *names: str) -> None:
        """Send SIGKILL to all named nodes at once, then wait until they have exited."""
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes[name].wait()

    def stop(self, *names: str) -> list[int]:
        """Send SIGTERM to the named nodes, or all; return their exit codes."""
        chosen = [name for name in names or self.names if self.is_running(name)]
        for name in chosen:
            self.signal(name, signal.SIGCONT)
            self.signal(name, signal.SIGTERM)
        return [self.processes[name].wait(STOP_S_MAX) for name in chosen]

    def close(self) -> None:
        """Kill the nodes that are still running."""
        for name in self.names:
            if self.is_running(name):
                self.signal(name, signal.SIGCONT)
                self.kill(name)

    def data(self, name: str) -> Path:
        return self.directory / "data" / name

    def forget(self) -> None:
        """Delete every data directory: total loss."""
        shutil.rmtree(self.directory / "data")

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def log_since_start(self, name: str) -> str:
        """Return the output of the node's latest process; :meth:`log` includes earlier ones."""
        return (self.directory / f"{name}.log").read_bytes()[self._log_offsets[name] :].decode()

    def gorillad(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run another command with the same configuration."""
        return forking.run([*forking.GORILLAD, *arguments], ROOT, self.environment, START_S_MAX)

    # -- queries

    def url(self, name: str) -> str:
        scheme = "https" if name in self.tls else "http"
        return f"{scheme}://127.0.0.1:{self.http[name]}"

    def ask(self, name: str, path: str, timeout_s: float = 10.0) -> dict | None:
        """GET a JSON document from a node; return None on any failure."""
        try:
            url, context = self.url(name) + path, self.tls.get(name)
            with urllib.request.urlopen(url, timeout=timeout_s, context=context) as answer:
                return json.load(answer)
        except (OSError, urllib.error.HTTPError, ValueError):
            return None

    def leader(self) -> str | None:
        """Return the name of the node that claims leadership in the highest term."""
        # The timeout is short because a node may be paused.
        views = [view for name in self.names if (view := self.ask(name, "/api/v1/cluster", 2.0))]
        leaders = [view for view in views if view["role"] == "leader"]
        return max(leaders, key=lambda view: view["term"])["node"] if leaders else None

    def is_ready(self, name: str) -> bool:
        return self.ask(name, "/_ready") is not None

    async def until_ready(self, *names: str, within_s: float = START_S_MAX) -> None:
        """Wait until these nodes (all, when none is named) are ready and a leader is known."""
        deadline = time.monotonic() + within_s
        waiting = list(names or self.names)
        while time.monotonic() < deadline:
            ready = await asyncio.gather(*(asyncio.to_thread(self.is_ready, n) for n in waiting))
            if all(ready):
                return
            dead = [n for n in waiting if not self.is_running(n)]
            assert not dead, f"{dead[0]} ended:\n{self.log(dead[0])[-3000:]}"
            await asyncio.sleep(0.05)
        logs = "\n".join(f"--- {n}\n{self.log(n)[-1500:]}" for n in waiting)
        raise AssertionError(f"{waiting} not ready in {within_s} s\n{logs}")


class Balancer:
    """A real load balancer with the shipped configuration, on the test's ports."""

    def __init__(self, nodes: Nodes, shipped: Shipped = HAPROXY) -> None:
        """Prepare the configuration; nothing runs before :meth:`start`."""
        (port,) = free_ports(1)
        self.url = f"http://127.0.0.1:{port}"
        self.shipped = shipped
        ports = [nodes.http[name] for name in nodes.names]
        self.path = shipped.write(shipped.text(), nodes.directory, port, ports)
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self.process = subprocess.Popen(
            self.shipped.command(self.path),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    async def until_ready(self, within_s: float = 20.0) -> None:
        deadline = time.monotonic() + within_s
        while time.monotonic() < deadline:
            if await asyncio.to_thread(self._answers):
                return
            await asyncio.sleep(0.05)
        raise AssertionError("the balancer has no ready node")

    def _answers(self) -> bool:
        try:
            with urllib.request.urlopen(self.url + "/_ready", timeout=2):
                return True
        except OSError:
            return False

    def close(self) -> None:
        if self.process is not None:
            self.process.terminate()  # nginx ends its workers then
            self.process.wait()
