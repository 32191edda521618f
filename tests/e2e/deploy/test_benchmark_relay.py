"""The relay of ``make bench-peers``, and the checks of a run between zones."""

import dataclasses
import os
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.peers.bench import check_relayed
from benchmarks.peers.clusters import Service
from benchmarks.peers.relay import SOURCE, added_delay_ms, connected_pair, running_relay
from benchmarks.peers.results import Load, Run
from benchmarks.programs import compiled
from tests.support import needs

pytestmark = pytest.mark.e2e

SERVICE = Service("etcd", "3", [1, 2, 3], [], {1: "leader", 2: "follower", 3: "follower"}.get)


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    if shutil.which("cc") is None:
        needs.lacks("cc", "install it (Debian: apt-get install gcc libc6-dev)")
    return compiled(tmp_path_factory.mktemp("relay") / "relay", [SOURCE])


@pytest.fixture
def relay(program):
    with running_relay(program, 1) as running:
        yield running


def zones_run(p50_ms=9.0, chunks=800):
    load = Load("zones", 1, 1.0)
    return Run("etcd", load, 0.0, 1.0, 80, 100, 0, p50_ms, 20.0, 30.0, relayed_chunks=chunks)


def test_relay_delays_and_counts_traffic_in_both_directions(relay):
    relay.set_delay(20)
    with connected_pair(*relay.ports, *relay.targets) as ends:
        for sender, receiver in (ends, reversed(ends)):
            began_s = time.monotonic()
            sender.sendall(b"x")
            assert receiver.recv(1) == b"x"
            assert time.monotonic() - began_s >= 0.02

        traffic = relay.set_delay(0)

    assert traffic.chunks == 2
    assert traffic.held_ms >= 20


@pytest.mark.long  # repeats the test above for a figure, which needs an idle machine
def test_latency_probe_measures_the_delay_that_the_relay_adds(program):
    assert 1.5 < added_delay_ms(program, 2) < 10


def test_relay_delivers_data_larger_than_its_buffers_in_order_before_eof(relay):
    data = os.urandom(32 << 20)
    relay.set_delay(1)
    with connected_pair(*relay.ports, *relay.targets) as (client, server):
        client.settimeout(0.2)
        sent = 0
        with pytest.raises(TimeoutError):  # nobody reads yet, so the sender must stall
            while sent < len(data):
                sent += client.send(data[sent : sent + (1 << 20)])
        client.settimeout(30)
        with ThreadPoolExecutor() as pool:
            received = pool.submit(b"".join, iter(lambda: server.recv(1 << 20), b""))
            client.sendall(data[sent:])
            client.shutdown(socket.SHUT_WR)

        assert received.result() == data


def test_relay_closes_and_frees_connections_to_a_target_that_is_not_listening(relay):
    for _ in range(300):
        with socket.create_connection(("127.0.0.1", *relay.ports), 5) as client:
            assert client.recv(1) == b""


def test_benchmark_lists_the_followers_ports_before_the_leaders_port():
    assert SERVICE.followers_first() == [2, 3, 1]


@pytest.mark.parametrize(
    ("run", "evidence"),
    [(zones_run(chunks=30), "only 30 chunks"), (zones_run(p50_ms=3.0), "less than two round")],
)
def test_benchmark_run_that_bypassed_the_relay_is_rejected(run, evidence):
    with pytest.raises(SystemExit, match=evidence):
        check_relayed(SERVICE, run)


def test_benchmark_rejects_node_connections_that_bypass_the_relay_except_on_election_ports(relay):
    [port] = relay.targets
    with (
        connected_pair(port, port) as (client, _),
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[client.fileno()]) as other,
    ):
        service = dataclasses.replace(SERVICE, node_pids=[os.getpid(), other.pid])

        check_relayed(dataclasses.replace(service, election_ports=frozenset([port])), zones_run())
        with pytest.raises(SystemExit, match="connected directly"):
            check_relayed(service, zones_run())
