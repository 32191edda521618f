"""A real node with a low limit of open files."""

import asyncio
import contextlib
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from typing_extensions import override

from gorilla.api.http.capacity import FILES_MAX, RESERVED_FILES
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

FILES = 256
CROWD = 300


class LimitedNode(Nodes):
    limits = ""

    @override
    def command(self, name: str) -> list[str]:
        return ["sh", "-c", f'ulimit {self.limits} && exec "$@"', "sh", *super().command(name)]


@contextlib.contextmanager
def running_node(directory: Path, limits: str, **settings: str) -> Iterator[Nodes]:
    nodes = LimitedNode(directory, 1, **settings)
    nodes.limits = limits
    try:
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes
    finally:
        nodes.close()


def resource_findings(nodes: Nodes) -> list[dict]:
    findings = call(nodes.url("n1"), "GET", "/api/v1/cluster/findings").body["findings"]
    return [finding for finding in findings if finding["check"] == "resources"]


def test_a_node_raises_its_soft_limit(tmp_path):
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with running_node(tmp_path, f"-Sn {FILES}", GORILLA_HTTP_MAX_CONNECTIONS="300") as nodes:
        soft, _ = resource.prlimit(nodes.processes["n1"].pid, resource.RLIMIT_NOFILE)

        assert soft == min(hard, FILES_MAX)
        assert not resource_findings(nodes)
        assert "open files" not in nodes.log("n1")


def test_a_burst_of_clients_leaves_files_for_the_disk_and_room_for_a_holder(tmp_path):
    body = b'{"owner":"w%03d","timeout":30,"wait":200}'
    head = b"POST /api/v1/locks/db HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(
        body % 0
    )
    settings = {"GORILLA_JOURNAL_COMPACT_ENTRIES": "100", "GORILLA_JOURNAL_RETAIN_ENTRIES": "10"}
    with (
        running_node(tmp_path, f"-n {FILES}", **settings) as nodes,
        contextlib.ExitStack() as stack,
    ):
        url, address = nodes.url("n1"), ("127.0.0.1", nodes.http["n1"])
        [finding] = resource_findings(nodes)
        held = acquire(url, "db")

        crowd = [stack.enter_context(socket.create_connection(address)) for _ in range(CROWD)]
        until(lambda: "reserved for the node" in nodes.log("n1"), "the node stops accepting")
        descriptors = list(Path(f"/proc/{nodes.processes['n1'].pid}/fd").iterdir())
        assert len(descriptors) <= FILES - RESERVED_FILES + 8

        for number, client in enumerate(crowd):
            with contextlib.suppress(ConnectionError):
                client.sendall(head + body % number)
        for _ in range(150):
            extended = call(url, "PUT", f"/api/v1/locks/db/{held['token']}", {"timeout": 600}, 60)
            assert extended.status == 200
            held = extended.body
        until(lambda: any(nodes.data("n1").rglob("*.snap*")), "a snapshot is written")

        assert call(url, "DELETE", f"/api/v1/locks/db/{held['token']}").status == 204
        assert nodes.log("n1").count("lowers http.max_connections from 4096 to 54") == 1
    assert "from 4,096 to 54" in finding["text"]
    assert "8448" in finding["remedy"]
