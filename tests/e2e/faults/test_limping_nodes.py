"""A node with a slow disk steps aside, and holders keep their locks.

This is the short form of the limping nodes in ``make test-chaos``. Nothing is timed: the locks and
the election timeout outlast a stall of the machine, and the tests wait for conditions.
"""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Iterator

import pytest

from gorilla.client import Client, HeldLock
from tests.support.chaos.native import DiskFault, Shim, compiled
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import call
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

TIMEOUT_S = 600
REACTION_S_MAX = 120
WRITE_INTERVAL_S = 0.2


@pytest.fixture
def shims(tmp_path):
    return {name: Shim(tmp_path / f"{name}.shim") for name in ("n1", "n2", "n3")}


@pytest.fixture
def nodes(tmp_path, shims):
    """Three running nodes, whose syncs the shims can slow down."""
    nodes = Nodes(tmp_path)
    library = compiled("shim", tmp_path)
    for name, shim in shims.items():
        nodes.own[name] = {"LD_PRELOAD": str(library), "CHAOS_SHIM": str(shim.path)}
    try:
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes
    finally:
        nodes.close()


@contextlib.contextmanager
def keep_writing(url: str) -> Iterator[None]:
    """Acquire a few locks a second: an idle node neither syncs nor lags."""
    stop = threading.Event()

    def write() -> None:
        for number in itertools.count():
            with contextlib.suppress(OSError):
                call(url, "POST", f"/api/v1/locks/load-{number}", {"owner": "load", "timeout": 1})
            if stop.wait(WRITE_INTERVAL_S):
                return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        stop.set()
        writer.join()


@contextlib.contextmanager
def hold_lock_from(nodes: Nodes, first: str) -> Iterator[HeldLock]:
    """Hold a lock that was acquired at ``first``; leaving the block raises if it was lost."""
    urls = [nodes.url(name) for name in sorted(nodes.names, key=lambda name: name != first)]
    with (
        Client(*urls, deadline_s=REACTION_S_MAX) as client,
        client.lock("held", timeout=TIMEOUT_S) as held,
    ):
        yield held


def read_problem_code(nodes: Nodes, name: str, method: str, path: str, body=None) -> str | None:
    with contextlib.suppress(OSError):
        return call(nodes.url(name), method, path, body).body.get("code")
    return None


def test_lagging_follower_is_unready_until_it_has_caught_up(nodes, shims):
    until(nodes.leader, "a node leads")
    leader = nodes.leader()
    slow = next(name for name in nodes.names if name != leader)
    acquire = ("POST", "/api/v1/locks/new", {"owner": "anna", "timeout": 1})

    with hold_lock_from(nodes, slow) as held, keep_writing(nodes.url(leader)):
        shims[slow].slow_down(1.0)
        until(
            lambda: read_problem_code(nodes, slow, "GET", "/_ready") == "draining",
            "the follower is unready",
            REACTION_S_MAX,
        )
        until(
            lambda: read_problem_code(nodes, slow, *acquire) == "draining",
            "the follower refuses acquires",
            REACTION_S_MAX,
        )
        held.extend()
        shims[slow].refuse(DiskFault.NOTHING)
        until(lambda: nodes.is_ready(slow), "the follower is ready again", REACTION_S_MAX)

        assert held.status().fencing_token == held.fencing_token


def test_leader_with_slow_syncs_hands_over(nodes, shims):
    until(nodes.leader, "a node leads")
    slow = nodes.leader()
    healthy = [name for name in nodes.names if name != slow]

    with hold_lock_from(nodes, slow) as held, keep_writing(nodes.url(healthy[0])):
        shims[slow].slow_down(0.6)
        until(lambda: nodes.leader() in healthy, "a healthy node leads", REACTION_S_MAX)
        held.extend()

        assert held.status().fencing_token == held.fencing_token
