"""A running cluster moves to TLS node by node, and renews its certificates, under load."""

import asyncio
import socket
import ssl

import pytest

from tests.support.cli.invoking import gorilla
from tests.support.cluster.lock_load import lock_load
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.real_cluster import call, until_states_equal
from tests.support.security.certificates import Certificates
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


def urls(nodes: Nodes, scheme: str) -> list[str]:
    return [f"{scheme}://127.0.0.1:{nodes.http[name]}" for name in nodes.names]


async def restart(nodes: Nodes, name: str, **settings: str) -> None:
    assert await asyncio.to_thread(nodes.stop, name) == [0]
    nodes.own.setdefault(name, {}).update(settings)
    nodes.start(name)
    await nodes.until_ready(name)


def serial_of(port: int, context: ssl.SSLContext) -> str:
    with (
        socket.create_connection(("127.0.0.1", port), 5) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as secured,
    ):
        return secured.getpeercert()["serialNumber"]


async def test_a_cluster_moves_to_tls_node_by_node_and_no_request_fails(tmp_path):
    made = Certificates(tmp_path / "tls")
    trusting = ssl.create_default_context(cafile=str(made.ca))
    nodes = Nodes(tmp_path, **QUICK_ELECTIONS)
    nodes.start()
    try:
        await nodes.until_ready()
        async with lock_load("plain", *urls(nodes, "http")) as plain:
            for name in nodes.names:
                cert, key = map(str, made.issue(name))
                await restart(nodes, name, GORILLA_TLS_CERT_FILE=cert, GORILLA_TLS_KEY_FILE=key)
                await plain.wait_for_progress()
                if name == "n1":
                    both = lock_load("half", *urls(nodes, "https"), ca_file=str(made.ca))
                    async with both as half:
                        await half.wait_for_progress()
                    assert half.failed == []
                    for scheme in ("http", "https"):
                        endpoint = urls(nodes, scheme)[0]
                        told = await asyncio.to_thread(
                            gorilla, "doctor", "--seconds", "1", "--endpoint", endpoint,
                            "--ca-file", str(made.ca),
                        )  # fmt: skip
                        assert "3 of 3" in told.out or told.code == 0, told.out + told.err
        assert plain.failed == []

        async with lock_load("secured", *urls(nodes, "https"), ca_file=str(made.ca)) as secured:
            for name in nodes.names:
                nodes.tls[name] = trusting
                await restart(nodes, name, GORILLA_TLS_REQUIRED="true")
                await secured.wait_for_progress()
            refused = await asyncio.to_thread(call, urls(nodes, "http")[0], "GET", "/api/v1/locks")
            assert refused.status == 400
            assert f"https://127.0.0.1:{nodes.http['n1']}" in refused.body["detail"]

            port = nodes.http["n1"]
            before = await asyncio.to_thread(serial_of, port, trusting)
            made.issue("n1")
            await asyncio.to_thread(
                until, lambda: serial_of(port, trusting) != before, "the new certificate is used"
            )
        assert secured.failed == []
        await until_states_equal(nodes)
        for part, told in {"plain": plain, "half moved": half, "with TLS": secured}.items():
            print(f"\n{part}: {told}", end="")
    finally:
        nodes.close()
