"""The nodes of ``deploy/container`` and ``deploy/kubernetes``, started as their containers are.

There is no container engine here: ``bwrap`` gives each node the user, mounts and read-only root of
its container. It needs Linux, a C compiler, and root or unprivileged user namespaces.
"""

import json
import socket
import subprocess
import sys
from typing import Any

import pytest

from tests.support import needs
from tests.support.machine.namespaces import need_network
from tests.support.selection import long
from tests.support.tree import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("bwrap")]

RUN_S_MAX = 240.0


RUNS = [
    "compose ipv4",
    "kubernetes dual-stack",
    # The same manifests again, in other networks.
    long("kubernetes ipv4"),
    long("kubernetes ipv6"),
    long("kubernetes kernel-without-ipv6"),
]


@pytest.fixture(scope="module", params=RUNS)
def seen(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Observations of three containerized nodes whose leader was replaced under load."""
    need_network()
    if not socket.has_dualstack_ipv6():
        needs.lacks("IPv6", "use a kernel that has it")
    command = [sys.executable, "-m", "tests.support.deploy.container_run", *request.param.split()]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=RUN_S_MAX, check=False
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_a_node_runs_without_root_and_writes_only_to_its_volume(seen: dict[str, Any]):
    read_only = ["/", "/srv/gorilla", "/tmp", "/var/lib", "/run"]

    assert seen["look"] == {"user": 10001, "read-only": read_only, "pid": 1}


def test_container_can_use_ipv6_unless_a_kernel_without_ipv6_is_simulated(seen: dict[str, Any]):
    assert seen["ipv6"] == (seen["families"] != "kernel-without-ipv6")


def test_image_has_a_working_health_check_and_cli(seen: dict[str, Any]):
    assert (seen["lives"], seen["health"], seen["status"]) == (200, 0, 0)
    assert "404" in seen["unready"]


def test_replacing_the_leader_causes_no_errors_and_loses_no_locks(seen: dict[str, Any]):
    replaced = seen["replaced"]

    assert replaced["errors"] == []
    assert replaced["code"] == 0
    assert seen["released"] == 204
