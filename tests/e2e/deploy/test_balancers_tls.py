"""Nodes that require TLS behind real load balancers, set up as docs/operations/tls.md says."""

import asyncio
import contextlib
import itertools
import re
import ssl
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from gorilla.client import Client, Forbidden, Unauthenticated
from tests.support.cluster.local_cluster import free_ports
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import call
from tests.support.network.balancers import HAPROXY, NGINX, Shipped
from tests.support.security.certificates import Certificates
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

PAGE = (ROOT / "docs/operations/tls.md").read_text(encoding="utf-8")
CA = "/etc/gorilla/ca.pem"
NAME = "locks.example"

CONCURRENT_CLIENTS = 100
REQUESTS = 5
"""Requests of each client of a crowd."""


@pytest.fixture(scope="module")
def made(tmp_path_factory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, made) -> Iterator[Nodes]:
    """Nodes that take client certificates, with the rule of the page."""
    directory = tmp_path_factory.mktemp("nodes")
    blocks = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
    rules = next(block for block in blocks if "may = " in block)
    (directory / "cluster.toml").write_text(
        rules.replace("/etc/gorilla/clients-ca.pem", str(made.ca))
    )
    settings = {
        "GORILLA_CONFIG": str(directory / "cluster.toml"),
        "GORILLA_ACCESS_MODE": "enforce",
        "GORILLA_TLS_REQUIRED": "true",
    }
    found = Nodes(directory, **settings)
    for name in found.names:
        cert, key = map(str, made.issue(name, "127.0.0.1", NAME))
        found.own[name] = {"GORILLA_TLS_CERT_FILE": cert, "GORILLA_TLS_KEY_FILE": key}
        found.tls[name] = ssl.create_default_context(cafile=str(made.ca))
    try:
        found.start()
        asyncio.run(found.until_ready())
        yield found
    finally:
        found.close()


@contextlib.contextmanager
def balancer(nodes: Nodes, shipped: Shipped, text: str, directory: Path) -> Iterator[int]:
    """Run a configuration in front of the nodes; gives its port."""
    (port,) = free_ports(1)
    path = shipped.write(text, directory, port, list(nodes.http.values()))
    process = subprocess.Popen(shipped.command(path), stdin=subprocess.DEVNULL)
    try:
        yield port
    finally:
        process.terminate()
        process.wait()


def find_code_span(text: str, mark: str) -> str:
    """Return the first inline code span in ``text`` that contains ``mark``."""
    return next(one for one in re.findall(r"`([^`\n]+)`", text) if mark in one)


def test_tls_passthrough_balancer_preserves_client_certificates(nodes, made, tmp_path):
    (text,) = re.findall(r"```text\n(# HAProxy in TCP mode\n.*?)```", PAGE, re.DOTALL)
    own, other = made.issue("build-7.ci.example"), made.issue("stranger")
    with balancer(nodes, HAPROXY, text.replace(CA, str(made.ca)), tmp_path) as port:
        url, ca_file = f"https://127.0.0.1:{port}", str(made.ca)

        def client(files: tuple[Path | None, Path | None] = (None, None)) -> Client:
            cert, key = (None if file is None else str(file) for file in files)
            return Client(url, ca_file=ca_file, cert_file=cert, key_file=key)

        with client(own) as ci:
            until(lambda: ci.health().status == "ok", "the balancer has found a node")
            with ci.lock("deploy/shop", owner="ci-7", timeout=30) as held:
                assert held.fencing_token
            with pytest.raises(Forbidden):
                ci.acquire("other", owner="ci-7", timeout=30)
        with client(other) as stranger, pytest.raises(Forbidden):
            stranger.acquire("deploy/shop", owner="ci-7", timeout=30)
        with client() as nobody, pytest.raises(Unauthenticated):
            nobody.acquire("deploy/shop", owner="ci-7", timeout=30)


@pytest.mark.parametrize("shipped", [HAPROXY, NGINX], ids=lambda shipped: shipped.program)
def test_load_balancer_connects_to_the_nodes_over_tls(nodes, made, tmp_path, shipped):
    with balancer(nodes, shipped, with_tls(shipped, made), tmp_path) as port:
        until(lambda: is_served(port), "the balancer has found a node")


def with_tls(shipped: Shipped, made: Certificates) -> str:
    """Return the configuration with what the page adds for nodes with TLS."""
    if shipped is HAPROXY:
        more = find_code_span(PAGE, "ssl verify required").replace(CA, str(made.ca))
        text = shipped.text().replace("default-server check", f"default-server {more} check")
        text = text.replace("timeout connect 500ms", find_code_span(PAGE, "timeout connect"))
        return text.replace(
            "balance leastconn", f"balance leastconn\n{find_code_span(PAGE, 'http-reuse')}"
        )
    lines = [
        find_code_span(PAGE, "proxy_ssl_verify"),
        find_code_span(PAGE, "proxy_ssl_trusted"),
        f"proxy_ssl_name {NAME};",
    ]
    more = "\n".join(lines).replace(CA, str(made.ca))
    text = shipped.text().replace("proxy_pass http://gorilla;", find_code_span(PAGE, "proxy_pass"))
    text = text.replace(
        "proxy_connect_timeout 500ms;", find_code_span(PAGE, "proxy_connect_timeout")
    )
    return text.replace("proxy_http_version 1.1;", f"proxy_http_version 1.1;\n{more}")


@pytest.mark.long  # a large size
@pytest.mark.parametrize("shipped", [HAPROXY, NGINX], ids=lambda shipped: shipped.program)
async def test_balancer_serves_a_burst_of_new_connections_without_errors(
    nodes, made, tmp_path, shipped
):
    with balancer(nodes, shipped, with_tls(shipped, made), tmp_path) as port:
        await asyncio.to_thread(until, lambda: is_served(port), "the balancer has found a node")

        asked = await asyncio.gather(*(request_statuses(port) for _ in range(CONCURRENT_CLIENTS)))

    assert Counter(itertools.chain(*asked)) == {b"200": CONCURRENT_CLIENTS * REQUESTS}


async def request_statuses(port: int) -> list[bytes]:
    """Send several requests, each on a new connection; return the statuses."""
    found = []
    for _ in range(REQUESTS):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /_health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        found.append((await reader.read()).split(b" ")[1])
        writer.close()
    return found


def is_served(port: int) -> bool:
    """Return whether a node answers; without a token it says 401."""
    try:
        return call(f"http://127.0.0.1:{port}", "GET", "/api/v1/locks").status == 401
    except OSError:
        return False
