"""Graceful shutdown of a node with pending requests and open connections."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest

from tests.support.cluster.nodes import QUICK_ELECTIONS
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


def test_stopping_node_without_quorum_fails_a_pending_read_and_exits(tmp_path):
    with running_nodes(tmp_path, GORILLA_NODE_STOP_DEADLINE_S="20", **QUICK_ELECTIONS) as nodes:
        leader = nodes.leader()
        for name in set(nodes.names) - {leader}:
            nodes.signal(name, signal.SIGSTOP)

        with ThreadPoolExecutor(1) as beside:
            reading = beside.submit(call, nodes.url(leader), "GET", "/api/v1/locks/a")
            # The node still serves for a moment, so the read arrives in time in either order.
            (code,) = nodes.stop(leader)
            reply = reading.result()

    assert (reply.status, reply.body["code"]) == (503, "no_quorum")
    assert code == 0


def test_stopping_node_sends_connection_close_to_keep_alive_clients(tmp_path):
    with running_nodes(tmp_path, **QUICK_ELECTIONS) as nodes, ThreadPoolExecutor(1) as beside:
        leader = nodes.leader()
        connection = HTTPConnection("127.0.0.1", nodes.http[leader], timeout=10)
        statuses = []

        def ask() -> bool:
            body = json.dumps({"owner": "anna", "timeout": 60})
            connection.request(
                "POST", "/api/v1/locks/a", body, {"Content-Type": "application/json"}
            )
            answer = connection.getresponse()
            answer.read()
            statuses.append(answer.status)
            return answer.getheader("Connection") == "close"

        assert not ask()
        stopping = beside.submit(nodes.stop, leader)
        until(ask, "the node says that it closes the connection", within_s=10)
        connection.close()

        assert stopping.result() == [0]
        assert set(statuses) == {200}
