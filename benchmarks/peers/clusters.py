"""Three nodes of each service, as its own manual starts them, with their data on one disk."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import time
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from benchmarks.access import operator_token
from benchmarks.history import History, default_cluster
from benchmarks.programs import MissingError
from benchmarks.started import undisturbed
from gorilla.client import Client
from tests.support.cluster.local_cluster import ROOT, free_ports
from tests.support.cluster.nodes import Nodes
from tests.support.security.certificates import Certificates

NODES = 3
READY_S_MAX = 60.0
ETCD_SETTINGS = {"ETCD_UNSUPPORTED_ARCH": "arm64"} if os.uname().machine == "aarch64" else {}
ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")


@dataclass(frozen=True)
class Service:
    """A running cluster: where it takes requests, and the processes that work for it."""

    version: str
    ports: list[int]
    pids: list[int]
    history: History | None = None
    token: str = ""
    """What clients must send, over TLS; empty: neither."""


@contextlib.contextmanager
def gorilla(
    directory: Path, tree: Path | None = None, *, is_secured: bool = False
) -> Iterator[Service]:
    """Start nodes of this tree, or of another one, as ``make run`` does.

    ``is_secured``: with TLS to clients and between the nodes, and with access enforced.
    """
    settings = secured(directory) if is_secured else {}
    with default_cluster(directory, tree, **settings) as (nodes, database):
        pids = [process.pid for process in nodes.processes.values()]
        pids.append(int((database.data / "postmaster.pid").read_text().split()[0]))
        # Not as the nodes tell it: that is the version of the installed package.
        project = tomllib.loads(((tree or ROOT) / "pyproject.toml").read_text(encoding="utf-8"))
        version = project["project"]["version"]
        token = lock_token(nodes) if is_secured else ""
        yield Service(version, list(nodes.http.values()), pids, History(nodes, token), token)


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
def etcd(directory: Path) -> Iterator[Service]:
    """Start etcd with what it comes with."""
    commands, ports = etcd_commands(directory)
    with processes(commands, directory, ETCD_SETTINGS) as pids:
        for port in ports:
            until(lambda port=port: b'"true"' in http(port, "/health"))
        version = version_in(http(ports[0], "/version").decode().partition("etcdserver")[2])
        yield Service(version, ports, pids)


def etcd_commands(directory: Path) -> tuple[list[list[str]], list[int]]:
    """Return what starts each node of a cluster, and where they take requests."""
    program = shutil.which("etcd")
    if program is None:
        raise MissingError("etcd", "etcd-server")
    clients, peers = free_ports(NODES), free_ports(NODES)
    cluster = ",".join(f"e{n}=http://127.0.0.1:{port}" for n, port in enumerate(peers))
    commands = [
        [
            program, "--name", f"e{n}", "--data-dir", str(directory / f"e{n}"),
            "--listen-client-urls", f"http://127.0.0.1:{clients[n]}",
            "--advertise-client-urls", f"http://127.0.0.1:{clients[n]}",
            "--listen-peer-urls", f"http://127.0.0.1:{peers[n]}",
            "--initial-advertise-peer-urls", f"http://127.0.0.1:{peers[n]}",
            "--initial-cluster", cluster, "--initial-cluster-state", "new",
        ]
        for n in range(NODES)
    ]  # fmt: skip
    return commands, clients


@contextlib.contextmanager
def zookeeper(directory: Path) -> Iterator[Service]:
    """Start ZooKeeper with the settings of its manual."""
    java = shutil.which("java")
    if java is None or not ZOOKEEPER.exists():
        raise MissingError("ZooKeeper", "zookeeper")
    clients, ports = free_ports(NODES), free_ports(2 * NODES)
    servers = "".join(
        f"server.{n + 1}=127.0.0.1:{ports[2 * n]}:{ports[2 * n + 1]}\n" for n in range(NODES)
    )
    commands = []
    for n in range(NODES):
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
    with processes(commands, directory, {}) as pids:
        for port in clients:
            until(lambda port=port: b"Mode: " in asked(port, b"srvr"))
        version = version_in(asked(clients[0], b"srvr").decode())
        runtime = version_in(printed([java, "--version"], directory))
        yield Service(f"{version} on Java {runtime}", clients, pids)


@contextlib.contextmanager
def processes(
    commands: list[list[str]], directory: Path, settings: dict[str, str]
) -> Iterator[list[int]]:
    """Run commands until the block ends; give their process ids."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        with (directory / "log").open("ab") as log, undisturbed():
            for command in commands:
                made = subprocess.Popen(
                    command,
                    cwd=directory,
                    env=os.environ | settings,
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


def http(port: int, path: str) -> bytes:
    return asked(port, f"GET {path} HTTP/1.0\r\n\r\n".encode())


def asked(port: int, request: bytes) -> bytes:
    """Return all that a node answers, nothing when it does not."""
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
