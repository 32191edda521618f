"""Operator mistakes and machine failures: the affected node explains, the others keep serving."""

import asyncio
import shutil
import socket

import pytest

from tests.support.cluster.local_cluster import free_ports
from tests.support.cluster.nodes import STOP_S_MAX, Nodes
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

SECRET = "a secret of the whole cluster"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_nodes(
        tmp_path_factory.mktemp("cluster"), GORILLA_CLUSTER_SECRET=SECRET
    ) as running:
        yield running


@pytest.fixture
def nodes(cluster):
    """The cluster with all nodes running; every test leaves all nodes able to start again."""
    cluster.start()
    asyncio.run(cluster.until_ready())
    return cluster


def start_with(nodes: Nodes, name: str, **settings: str) -> None:
    """Start one node with settings of its own."""
    before = nodes.environment
    nodes.environment = {**before, **settings}
    try:
        nodes.start(name)
    finally:
        nodes.environment = before


def wait_for_exit(nodes: Nodes, name: str) -> tuple[int, str]:
    """Wait for a node to exit; return its exit code and its last line of output."""
    code = nodes.processes[name].wait(STOP_S_MAX)
    return code, nodes.log(name).strip().splitlines()[-1]


def find_follower(nodes: Nodes) -> str:
    leader = nodes.leader()
    return next(name for name in nodes.names if name != leader)


def assert_other_nodes_serve(nodes: Nodes, without: str) -> None:
    for name in nodes.names:
        if name != without:
            acquire(nodes.url(name), f"without-{without}-at-{name}")


@pytest.mark.parametrize("key", ["http", "peer"])
def test_a_port_in_use_is_reported_with_advice(key, tmp_path):
    nodes = Nodes(tmp_path)
    port = getattr(nodes, key)["n1"]

    with socket.create_server(("127.0.0.1", port)):
        said = nodes.gorillad("run", "--node", "n1")

    assert said.returncode == 2
    assert said.stderr.splitlines() == [
        f"gorillad: 127.0.0.1:{port} ({key} of n1) is already in use: stop the program that "
        f"listens there (ss -ltnp 'sport = :{port}'), or change {key} of member n1 (or "
        f"GORILLA_MEMBER_N1_{key.upper()})"
    ]


def test_data_directory_in_use_is_refused_without_disturbing_the_running_node(nodes):
    ports = free_ports(2)
    moved = f"n1=127.0.0.1:{ports[0]}/127.0.0.1:{ports[1]}"
    members = ",".join([moved, *nodes.environment["GORILLA_MEMBERS"].split(",")[1:]])
    twin = Nodes(nodes.directory)
    twin.environment = {**nodes.environment, "GORILLA_MEMBERS": members}

    said = twin.gorillad("run", "--node", "n1")

    assert said.returncode == 1
    assert said.stderr.splitlines()[-1].startswith("gorillad: ")
    assert str(nodes.data("n1")) in said.stderr
    assert "another process" in said.stderr
    assert "Traceback" not in said.stderr
    assert_other_nodes_serve(nodes, without="nobody")


def test_a_peer_port_reachable_from_other_machines_requires_a_secret(tmp_path):
    nodes = Nodes(tmp_path)
    nodes.environment["GORILLA_MEMBER_N1_BIND_PEER"] = f"0.0.0.0:{nodes.peer['n1']}"

    said = nodes.gorillad("run", "--node", "n1")

    assert said.returncode == 2
    assert said.stderr.splitlines()[-1] == (
        "gorillad:   cluster.secret: must be set, because other machines can reach the peer port "
        "of n1; create one with: openssl rand -hex 32"
    )


def test_node_with_a_different_cluster_secret_does_not_join_and_reports_why(nodes):
    outsider = find_follower(nodes)
    assert nodes.stop(outsider) == [0]

    start_with(nodes, outsider, GORILLA_CLUSTER_SECRET="not the secret of the cluster")
    until(lambda: "authentication failed" in nodes.log(outsider), "its log says it")

    assert_other_nodes_serve(nodes, without=outsider)
    assert nodes.is_running(outsider)
    assert not nodes.is_ready(outsider)
    others = [name for name in nodes.names if name != outsider]
    assert any("authentication failed" in nodes.log(name) for name in others)
    assert nodes.stop(outsider) == [0]
    nodes.start(outsider)
    asyncio.run(nodes.until_ready(outsider))


def test_member_restarted_with_an_empty_directory_does_not_join_and_logs_the_remedy(nodes):
    wiped = find_follower(nodes)
    acquire(nodes.url("n1"), "kept")
    assert nodes.stop(wiped) == [0]
    kept = nodes.directory / "kept"
    shutil.move(nodes.data(wiped), kept)

    nodes.start(wiped)
    until(lambda: "waiting to be added" in nodes.log_since_start(wiped), "it says that it waits")

    line = nodes.log_since_start(wiped).splitlines()[-1]
    assert "bring that one back, or, if it is lost, add this one with" in line
    unready = call(nodes.url(wiped), "GET", "/_ready")
    assert (unready.status, unready.body["reason"]) == (503, "waiting_to_be_added")
    assert_other_nodes_serve(nodes, without=wiped)
    assert nodes.stop(wiped) == [0]
    # The advice works: with its old data directory, the member rejoins.
    shutil.rmtree(nodes.data(wiped))
    shutil.move(kept, nodes.data(wiped))
    nodes.start(wiped)
    asyncio.run(nodes.until_ready(wiped))
    assert nodes.ask(wiped, "/api/v1/locks/kept")["held"] is True


def test_journal_damaged_in_the_middle_is_refused_with_the_location_and_a_remedy(nodes):
    damaged = find_follower(nodes)
    for number in range(30):
        acquire(nodes.url("n1"), f"r-{number}")
    assert nodes.stop(damaged) == [0]
    path = max(nodes.data(damaged).glob("journal-*.log"))
    whole = path.read_bytes()
    middle = len(whole) // 2
    data = whole[:middle] + bytes([whole[middle] ^ 0x10]) + whole[middle + 1 :]
    path.write_bytes(data)

    nodes.start(damaged)
    code, line = wait_for_exit(nodes, damaged)

    assert code == 1
    assert line.startswith(f"gorillad: {path} at byte ")
    assert int(line.split("at byte ")[1].split(":")[0]) <= middle
    assert "intact ones follow it" in line
    assert "set its data directory aside" in line
    assert path.read_bytes() == data, "the evidence must stay as it is"
    assert_other_nodes_serve(nodes, without=damaged)
    path.write_bytes(whole)
    nodes.start(damaged)
    asyncio.run(nodes.until_ready(damaged))


def test_a_stopping_leader_transfers_leadership(nodes):
    leader = nodes.leader()
    other = next(name for name in nodes.names if name != leader)
    term = nodes.ask(other, "/api/v1/cluster")["term"]

    assert nodes.stop(leader) == [0]

    def after():
        return nodes.ask(other, "/api/v1/cluster")

    until(lambda: after()["leader"], "the vote is told to the last one, too")
    successor, new_term = after()["leader"]["name"], after()["term"]
    assert new_term > term
    # After an ordinary election, the old leader would never have seen its successor.
    assert f"follows {successor} in term {new_term}" in nodes.log(leader)
    assert "could not be handed over" not in nodes.log(leader)
    assert_other_nodes_serve(nodes, without=leader)
