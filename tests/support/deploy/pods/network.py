"""The pods' network, and a stand-in for kube-proxy."""

import contextlib
import itertools
import random
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from tests.support.deploy.pods.api import Api

GATEWAY = "10.244.0.1"
"""The address of the control plane, the DNS server and all kubelets."""
SERVICE_RANGE, API_SERVICE = "10.96.0.0/24", "10.96.0.1"
_numbers = itertools.count()


def ip(*commands: str, namespace: str = "") -> None:
    options = ["-n", namespace] if namespace else []
    subprocess.run(["ip", *options, "-batch", "-"], input="\n".join(commands).encode(), check=True)


def set_up() -> None:
    assert not subprocess.check_output(["ip", "route"]), "this needs a network namespace of its own"
    ip(
        "link set lo up",
        f"address add {GATEWAY}/32 dev lo",
        f"route add local {SERVICE_RANGE} dev lo",
        "route add blackhole 10.244.0.0/16",  # nothing responds at the address of a former pod
    )
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


@contextlib.contextmanager
def pod_network() -> Iterator[tuple[str, str]]:
    """Provide a new address, and the name of its network namespace and of the link to it."""
    number = next(_numbers)
    name, address = f"pod{number}", f"10.244.{1 + number // 250}.{1 + number % 250}"
    ip(f"netns add {name}")
    ip(
        f"link add {name} type veth peer eth0 netns {name}",
        f"address add {GATEWAY}/32 dev {name}",
        f"link set {name} up",
        f"route add {address} dev {name}",
    )
    ip(
        "link set lo up",
        "link set eth0 up",
        f"address add {address}/32 dev eth0",
        f"route add default via {GATEWAY} dev eth0 onlink",
        namespace=name,
    )
    yield address, name
    ip(f"link delete {name}", f"netns delete {name}")


def proxy_services(api: Api, port: int) -> None:
    """Pass each connection to this port of a Service on to one of its ready endpoints."""

    def forward(client: socket.socket, *_: object) -> None:
        endpoints = list(_find_ready_endpoints(api, client.getsockname()[0]))
        with (
            contextlib.suppress(OSError, IndexError),
            socket.create_connection(random.choice(endpoints)) as server,
        ):
            threading.Thread(target=_copy, args=(client, server), daemon=True).start()
            _copy(server, client)

    socketserver.ThreadingTCPServer(("", port), forward).serve_forever()


def _find_ready_endpoints(api: Api, address: str) -> Iterator[tuple[str, int]]:
    services = api.all("services")
    [service] = (one["metadata"] for one in services if one["spec"]["clusterIP"] == address)
    for part in api.all("endpointslices"):
        name = part["metadata"]["labels"]["kubernetes.io/service-name"]
        if (part["metadata"]["namespace"], name) == (service["namespace"], service["name"]):
            ready = (one for one in part["endpoints"] or () if one["conditions"]["ready"])
            yield from ((one["addresses"][0], part["ports"][0]["port"]) for one in ready)


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
