"""Both clients behind a real network that silently drops their packets.

What is promised, and which test shows it: ``BEHAVIOURS.md``. It needs Linux,
a C compiler, and root or unprivileged user namespaces, as the faults of `make test-chaos` do.
"""

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.support.client.cluster import face
from tests.support.machine.namespaces import need_network
from tests.support.tree import ROOT

__all__ = ["face"]
pytestmark = pytest.mark.e2e

RUN_S_MAX = 120.0


@pytest.fixture(scope="module")
def seen() -> dict[str, dict[str, Any]]:
    """The observations of both clients, which run in their own network namespaces."""
    need_network()
    command = [sys.executable, "-m", "tests.support.client.partition"]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=RUN_S_MAX, check=False
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_locks_keep_working_when_packets_to_one_node_are_dropped(
    face: str, seen: dict[str, dict[str, Any]]
):
    assert seen[face]["went on"]


def test_client_cut_off_from_all_nodes_loses_its_lock_before_the_next_grant(
    face: str, seen: dict[str, dict[str, Any]]
):
    told = seen[face]
    assert told["ready"]
    assert told["lost before"], told
    assert told["told"] == 1
    assert told["numbers rise"]
    assert told["end"] == "expired"
    assert told["works again"]
