"""Black-box tests of the cluster that ``make run`` and ``gorillad up`` start, unconfigured."""

import json
import os
import re
import signal
import socket
import subprocess
import urllib.error
import urllib.request

import pytest

from tests.support.cli.invoking import process
from tests.support.cluster.local_cluster import LocalCluster
from tests.support.security.certificates import Certificates
from tests.support.storage.postgres import reachable_directory
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


@pytest.fixture
def cluster():
    with reachable_directory() as directory:
        made = LocalCluster(directory, is_configured=False)
        yield made
        if made.is_running:
            made.stop()


def call(address, method, path, body=None):
    request = urllib.request.Request(
        f"http://{address}{path}",
        method=method,
        data=None if body is None else json.dumps(body).encode(),
        headers={"Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request, timeout=10) as answer:
        return json.loads(answer.read() or b"null")


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.mark.long  # test_readme.py kills and restarts a node, too
def test_cluster_survives_a_killed_node_and_the_printed_command_restarts_it(cluster):
    cluster.start()
    endpoints = cluster.wait_for("export GORILLA_ENDPOINTS=").rpartition("=")[2]
    pid = int(cluster.wait_for(r"\|   n1 .* pid \d+$").rpartition(" ")[2])
    assert not [line for line in cluster.lines if " warning " in line or " error " in line]
    chosen = r"configuration: built in.*\n.*data: .*/\.gorilla\n.*database: an embedded PostgreSQL"
    assert re.search(chosen, cluster.told())

    os.kill(pid, signal.SIGKILL)
    again = cluster.wait_for("to start n1 again: ").rpartition(": ")[2]
    ran = process("run", "job", "--", "echo", "done", GORILLA_ENDPOINTS=endpoints)
    subprocess.run(again, shell=True, check=True)
    until(lambda: cluster.is_ready(0), "n1 is ready again", 60)

    assert (ran.code, ran.out) == (0, "done\n"), ran.err
    call(cluster.http[0], "POST", "/api/v1/locks/a", {"owner": "me", "timeout": 600})
    assert call(cluster.http[0], "GET", "/api/v1/history"), "n1 has the database again"
    taken = cluster.gorillad("snapshots", "take")
    listed = cluster.gorillad("snapshots", "list")
    verified = cluster.gorillad("snapshots", "verify", "latest")
    assert (taken.returncode, taken.stderr) == (0, "")
    assert ": 1 lock\n" in taken.stdout
    assert listed.stdout.startswith("ID")
    assert "is intact: 1 lock," in verified.stdout

    assert cluster.stop(signal.SIGINT) == 0, cluster.told()
    assert cluster.lines[-1].endswith("| stopped")
    assert not any(is_listening(address) for address in cluster.http)


def test_locks_survive_a_restart_a_killed_supervisor_and_a_switch_to_tls(cluster):
    """One test with three starts, because each start takes seconds."""
    cluster.start()
    lock = call(cluster.http[0], "POST", "/api/v1/locks/a", {"owner": "me", "timeout": 600})
    assert cluster.stop(signal.SIGINT) == 0, cluster.told()

    cluster.start()
    seen = call(cluster.http[1], "GET", f"/api/v1/locks/a/{lock['token']}")
    assert (seen["id"], seen["owner"]) == (lock["id"], "me")

    cluster.kill()
    until(lambda: not any(map(is_listening, cluster.http)), "no node outlives its supervisor", 60)

    cert, key = map(str, Certificates(cluster.directory / "tls").issue("n1"))
    cluster.environment |= {
        "GORILLA_TLS_CERT_FILE": cert,
        "GORILLA_TLS_KEY_FILE": key,
        "GORILLA_TLS_REQUIRED": "true",
    }
    cluster.start()
    taken = cluster.gorillad("snapshots", "take")
    told = cluster.gorillad("doctor", "--node", "n1")

    assert taken.returncode == 0, taken.stderr
    assert ": 1 lock\n" in taken.stdout
    assert "events behind: 0" in told.stdout
    assert any(f"https://{cluster.http[0]}/" in line for line in cluster.lines)
    assert cluster.stop(signal.SIGTERM) == 0, cluster.told()
    assert not any(is_listening(address) for address in cluster.http)
