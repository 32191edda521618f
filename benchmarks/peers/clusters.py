"""Three nodes of each service, as its own manual starts them, with their data on one disk."""

import contextlib
import re
import shutil
import socket
import subprocess
import time
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Protocol

from benchmarks.access import operator_token
from benchmarks.history import History, default_cluster
from benchmarks.machine import family_cpu_s
from benchmarks.peers.relay import Relay
from benchmarks.programs import MissingError
from benchmarks.started import defer_interrupts
from gorilla.client import Client
from tests.support.cluster.local_cluster import ROOT, free_ports
from tests.support.cluster.nodes import Nodes
from tests.support.costs.requests import Keys
from tests.support.security.certificates import Certificates
from tools.programs import find

NODES = 3
READY_S_MAX = 60.0
REST_S = 0.2
REST_CPU_PART = 0.15
REST_S_MAX = 5.0
ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")


class Routes(Protocol):
    """Peers reach node n at ``ports[n]``, and it listens at ``targets[n]``."""

    ports: list[int]
    targets: list[int]


@dataclass(frozen=True)
class Service:
    """A running cluster: where it takes requests, and the processes that work for it."""

    protocol: str
    version: str
    ports: list[int]
    node_pids: list[int]
    role: Callable[[int], str]
    """Returns "leader" or "follower" for the node at a port, and anything else if it is neither."""
    relay: Relay | None = None
    """The relay between the nodes, if they are not connected directly."""
    election_ports: frozenset[int] = frozenset()
    """Ports that carry only elections, and have no relay."""
    database_pids: tuple[int, ...] = ()
    commit_index: Callable[[], int] | None = None
    history: History | None = None
    token: str = ""
    """The token that clients must send, over TLS; if empty, neither token nor TLS is used."""
    keys: Keys = "numbered"

    @property
    def pids(self) -> list[int]:
        relay_pids = [self.relay.process.pid] if self.relay else []
        return [*self.node_pids, *self.database_pids, *relay_pids]

    def followers_first(self) -> list[int]:
        """Return the ports, the leader's last, once all other nodes say that they follow."""
        roles: dict[int, str] = {}

        def is_settled() -> bool:
            roles.update({port: self.role(port) for port in self.ports})
            return sorted(roles.values()) == [*["follower"] * (NODES - 1), "leader"]

        until(is_settled)
        return sorted(self.ports, key=roles.__getitem__)

    def rest(self) -> None:
        """Wait for the background work after a load, which would slow down the next."""
        if self.history is not None:
            self.history.catch_up()
        until_s = time.monotonic() + REST_S_MAX
        while time.monotonic() < until_s:
            before_s = family_cpu_s(self.pids)
            time.sleep(REST_S)
            if family_cpu_s(self.pids) - before_s <= REST_S * REST_CPU_PART:
                return


@contextlib.contextmanager
def gorilla(
    directory: Path,
    tree: Path | None = None,
    *,
    is_secured: bool = False,
    keys: Keys = "numbered",
    relay: Relay | None = None,
) -> Iterator[Service]:
    """Start nodes of this tree, or of another one, as ``make run`` does.

    ``is_secured``: with TLS to clients and between the nodes, and with access enforced.
    """
    settings = secured(directory) if is_secured else {}
    if relay:
        settings |= relayed_settings(relay)
    with default_cluster(directory, tree, **settings) as (nodes, database):
        # The nodes would report the installed package's version, not the tree's.
        project = tomllib.loads(((tree or ROOT) / "pyproject.toml").read_text(encoding="utf-8"))
        token = lock_token(nodes) if is_secured else ""
        ports = list(nodes.http.values())
        yield Service(
            "gorilla",
            project["project"]["version"],
            ports,
            [process.pid for process in nodes.processes.values()],
            partial(role_in_metrics, "gorilla_raft", token=token),
            relay,
            database_pids=(int((database.data / "postmaster.pid").read_text().split()[0]),),
            commit_index=partial(commit_index, ports, token),
            history=History(nodes, token),
            token=token,
            keys=keys,
        )


def relayed_settings(relay: Routes) -> dict[str, str]:
    """Return the settings with which Gorilla's nodes reach each other through a relay."""
    settings = {}
    for n in range(NODES):
        settings[f"GORILLA_MEMBER_N{n + 1}_PEER"] = f"127.0.0.1:{relay.ports[n]}"
        settings[f"GORILLA_MEMBER_N{n + 1}_BIND_PEER"] = f"127.0.0.1:{relay.targets[n]}"
    return settings


def commit_index(ports: list[int], token: str) -> int:
    return int(max(metrics(port, token)["gorilla_raft_commit_index"] for port in ports))


def role_in_metrics(prefix: str, port: int, token: str = "") -> str:
    found = metrics(port, token)
    if not found.get(f"{prefix}_has_leader"):
        return "unknown"
    return "leader" if found[f"{prefix}_is_leader"] else "follower"


def metrics(port: int, token: str) -> dict[str, float]:
    """Return a node's metrics that have no labels; none if it does not respond."""
    text = http(port, "/metrics", token).decode()
    return {name: float(value) for name, value in re.findall(r"(?m)^(\w+) (\S+)$", text)}


def secured(directory: Path) -> dict[str, str]:
    made = Certificates(directory / "certificates")
    cert, key = made.issue("node", "127.0.0.1", "n1", "n2", "n3")
    return {
        "GORILLA_ACCESS_MODE": "enforce",
        "GORILLA_TLS_CERT_FILE": str(cert),
        "GORILLA_TLS_KEY_FILE": str(key),
        "GORILLA_TLS_PEER_CA_FILE": str(made.ca),
    }


def lock_token(nodes: Nodes) -> str:
    """Create a token such as a job has: for the locks of one prefix."""
    with Client(nodes.url("n1"), token=operator_token(nodes)) as client:
        return str(client.tokens.create("bench", [{"may": ["lock"], "prefixes": ["bench"]}]).token)


@contextlib.contextmanager
def etcd(directory: Path, relay: Relay | None = None) -> Iterator[Service]:
    """Start etcd with its default settings."""
    commands, ports = etcd_commands(directory, relay)
    with processes(commands, directory) as pids:
        for port in ports:
            until(lambda port=port: b'"true"' in http(port, "/health"))
        version = version_in(http(ports[0], "/version").decode().partition("etcdserver")[2])
        yield Service("etcd", version, ports, pids, partial(role_in_metrics, "etcd_server"), relay)


def find_etcd() -> str:
    """Return the path of an etcd that is recent enough, or exit with the remedy."""
    if program := find("etcd-3.5"):
        return program
    older = find("etcd")
    found = (
        f"{older} is {version_in(printed([older, '--version'], ROOT))}" if older else "none found"
    )
    raise SystemExit(
        f"etcd 3.5 or later is needed ({found}). Put one on the PATH, or unpack that of Debian 13: "
        ".venv/bin/python -m tools.install.programs etcd-3.5"
    )


def etcd_commands(
    directory: Path, relay: Routes | None = None
) -> tuple[list[list[str]], list[int]]:
    """Return the command of each etcd node, and the nodes' client ports."""
    program = find_etcd()
    clients = free_ports(NODES)
    peers, bound = peer_ports(relay)
    cluster = ",".join(f"e{n}=http://127.0.0.1:{port}" for n, port in enumerate(peers))
    commands = [
        [
            program, "--name", f"e{n}", "--data-dir", str(directory / f"e{n}"),
            "--listen-client-urls", f"http://127.0.0.1:{clients[n]}",
            "--advertise-client-urls", f"http://127.0.0.1:{clients[n]}",
            "--listen-peer-urls", f"http://127.0.0.1:{bound[n]}",
            "--initial-advertise-peer-urls", f"http://127.0.0.1:{peers[n]}",
            "--initial-cluster", cluster, "--initial-cluster-state", "new",
        ]
        for n in range(NODES)
    ]  # fmt: skip
    return commands, clients


@contextlib.contextmanager
def zookeeper(directory: Path, relay: Relay | None = None) -> Iterator[Service]:
    """Start ZooKeeper with the settings of its manual."""
    java = shutil.which("java")
    if java is None or not ZOOKEEPER.exists():
        raise MissingError("ZooKeeper", "zookeeper")
    clients, elections = free_ports(NODES), free_ports(NODES)
    peers, bound = peer_ports(relay)
    commands = []
    for n in range(NODES):
        # A server listens at the ports of its own line. It tells the others that election port,
        # and they connect to it, so a relay can't be put in front of that one.
        servers = "".join(
            f"server.{m + 1}=127.0.0.1:{bound[m] if m == n else peers[m]}:{elections[m]}\n"
            for m in range(NODES)
        )
        data = directory / f"z{n}"
        data.mkdir()
        (data / "myid").write_text(f"{n + 1}\n")
        settings = data / "zoo.cfg"
        settings.write_text(
            f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={clients[n]}\n"
            f"clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false\n"
            f"{servers}"
        )
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        commands.append([java, "-Xmx1g", "-cp", str(ZOOKEEPER), main, str(settings)])
    with processes(commands, directory) as pids:
        for port in clients:
            until(lambda port=port: b"Mode: " in send_raw(port, b"srvr"))
        version = version_in(send_raw(clients[0], b"srvr").decode())
        runtime = version_in(printed([java, "--version"], directory))
        version = f"{version} on Java {runtime}"
        yield Service(
            "zookeeper", version, clients, pids, zookeeper_role, relay, frozenset(elections)
        )


def zookeeper_role(port: int) -> str:
    found = re.search(r"Mode: (\w+)", send_raw(port, b"srvr").decode())
    return found[1] if found else "unknown"


def peer_ports(relay: Routes | None) -> tuple[list[int], list[int]]:
    """Return the ports at which the nodes reach each other, and those at which they listen."""
    if relay:
        return relay.ports, relay.targets
    ports = free_ports(NODES)
    return ports, ports


@contextlib.contextmanager
def processes(commands: list[list[str]], directory: Path) -> Iterator[list[int]]:
    """Run commands until the block ends; give their process ids."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        with (directory / "log").open("ab") as log, defer_interrupts():
            for command in commands:
                made = subprocess.Popen(
                    command,
                    cwd=directory,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
                started.append(made)
        yield [process.pid for process in started]
    finally:
        for process in started:
            process.kill()
        for process in started:
            process.wait()


def printed(command: list[str], directory: Path) -> str:
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True).stdout


def version_in(text: str) -> str:
    found = re.search(r"\d+(\.\w+)*", text)
    return found[0] if found else "of unknown version"


def http(port: int, path: str, token: str = "") -> bytes:
    header = f"Authorization: Bearer {token}\r\n" if token else ""
    return send_raw(port, f"GET {path} HTTP/1.0\r\n{header}\r\n".encode())


def send_raw(port: int, request: bytes) -> bytes:
    """Send a raw request, and return the whole response; empty if there is none."""
    try:
        with socket.create_connection(("127.0.0.1", port), 2) as connection:
            connection.sendall(request)
            return b"".join(iter(lambda: connection.recv(65536), b""))
    except OSError:
        return b""


def until(is_so: Callable[[], bool]) -> None:
    until_s = time.monotonic() + READY_S_MAX
    while not is_so():
        if time.monotonic() > until_s:
            raise TimeoutError("the nodes are not ready; their log is lost with their directory")
        time.sleep(0.1)
