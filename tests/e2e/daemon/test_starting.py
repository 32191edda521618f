"""Startup of a node with many locks: it responds from the start, and reports its progress."""

import re
import time
from collections.abc import Iterator

import pytest

from tests.support.cluster.filled import fill
from tests.support.cluster.nodes import START_S_MAX, Nodes
from tests.support.cluster.real_cluster import Reply, call
from tests.support.selection import sized

pytestmark = pytest.mark.e2e

LOCKS = sized(60_000, 200_000)


@pytest.fixture
def nodes(tmp_path) -> Iterator[Nodes]:
    nodes = Nodes(tmp_path, 1)
    yield nodes
    nodes.close()


def first_ready_response(nodes: Nodes) -> Reply:
    """Return the first response to ``/_ready``, retrying until the node accepts connections."""
    deadline = time.monotonic() + START_S_MAX
    while time.monotonic() < deadline:
        assert nodes.is_running("n1"), nodes.log("n1")
        try:
            return call(nodes.url("n1"), "GET", "/_ready")
        except OSError as error:
            # The free-port check listens briefly, and resets connections that arrive meanwhile.
            if not isinstance(getattr(error, "reason", error), ConnectionError):
                raise
            time.sleep(0.01)
    raise AssertionError("it takes no connection")


def test_node_responds_and_reports_progress_while_loading_many_locks(nodes):
    fill(nodes, LOCKS, "usual")
    nodes.start()
    url = nodes.url("n1")

    said = [first_ready_response(nodes)]
    while said[-1].status != 200:
        assert call(url, "GET", "/_health").status == 200
        # A partially loaded table is never shown.
        seen = call(url, "GET", f"/api/v1/locks?prefix=jobs/{LOCKS:08}&consistency=stale")
        assert seen.body.get("code") == "starting" or len(seen.body["locks"]) == 1, seen
        said.append(call(url, "GET", "/_ready"))

    told = " ".join(reply.body.get("detail", "") for reply in said)
    read = [int(percent) for percent in re.findall(r"read (\d+) %", told)]
    applied = [int(index) for index in re.findall(r"applied (\d+) of", told)]
    assert len(set(read)) > sized(0, 2), told
    assert read == sorted(read)
    assert applied == sorted(applied)
    assert call(url, "GET", "/api/v1/cluster").body["held"] == LOCKS


@pytest.mark.parametrize("kept", ["snapshot", "journal"])
@pytest.mark.in_turn("kept")
def test_node_stopped_during_startup_exits_cleanly_and_restarts(nodes, kept):
    fill(nodes, LOCKS, kept)
    nodes.start()
    first_ready_response(nodes)

    assert nodes.stop() == [0]
    assert "Traceback" not in nodes.log("n1")

    nodes.start()
    while first_ready_response(nodes).status != 200:
        time.sleep(0.05)
    assert call(nodes.url("n1"), "GET", "/api/v1/cluster").body["held"] == LOCKS
