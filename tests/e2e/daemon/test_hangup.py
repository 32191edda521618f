"""SIGHUP ends a node only if the node has a terminal."""

import asyncio
import os
import pty
import signal
import subprocess
import sys

import pytest

from tests.support.cluster.nodes import STOP_S_MAX, Nodes
from tests.support.cluster.real_cluster import acquire
from tests.support.tree import ROOT

pytestmark = pytest.mark.e2e

# The tests may run under nohup. A session's leader gets the first terminal that it opens.
START = """\
import os, signal, sys
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.dup2(os.open(sys.argv[1], os.O_RDWR), 0)
os.execv(sys.argv[2], sys.argv[2:])
"""


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path, 1)
    yield made
    made.close()


def start(nodes: Nodes, stdin: str) -> None:
    command = [sys.executable, "-c", START, stdin, *nodes.command("n1")]
    with (nodes.directory / "n1.log").open("w") as log:
        nodes.processes["n1"] = subprocess.Popen(
            command, cwd=ROOT, env=nodes.environment, stderr=log, start_new_session=True
        )
    asyncio.run(nodes.until_ready())


def test_service_ignores_sighup_and_can_be_reloaded(nodes):
    start(nodes, os.devnull)

    nodes.signal("n1", signal.SIGHUP)

    acquire(nodes.url("n1"), "a")
    assert nodes.stop() == [0]
    assert "\nExecReload=" in (ROOT / "deploy/gorillad.service").read_text()


def test_closing_its_terminal_ends_a_node(nodes):
    ours, theirs = pty.openpty()
    start(nodes, os.ttyname(theirs))

    os.close(theirs)
    os.close(ours)

    assert nodes.processes["n1"].wait(STOP_S_MAX) == -signal.SIGHUP
