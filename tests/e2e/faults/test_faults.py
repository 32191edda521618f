"""Faults of real processes behind the real HAProxy, under steady load from 16 clients.

What is checked every time: no two owners certain of one lock at once, fencing tokens only grow, no
acknowledged lock vanishes. The longest gap in service is printed (``pytest -s``) and bounded
loosely here, since machines differ, and not at all on one that is too busy to wake a sleeping
process in time; docs/performance.md has measured failover times.
"""

import asyncio
import json
import signal
import time
import urllib.request
from dataclasses import dataclass

import pytest

from tests.support.chaos.machine import LATE_S_MAX, Machine
from tests.support.cluster.clients import Clients
from tests.support.cluster.nodes import QUICK_ELECTIONS, Balancer, Nodes
from tests.support.cluster.real_cluster import until_states_equal
from tests.support.selection import sized
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

LONG_LOCKS = 8
SETTLED_S = sized(1.0, 1.5)
HOLDS_MIN = 16
"""One hold per client on average; a busy two-core machine manages few more."""

GAP_S_MAX = {"leader killed": 3.0, "follower killed": 2.0, "leader paused": 4.0}


@dataclass(frozen=True)
class Gap:
    """The longest time without a definite response, and the machine's worst scheduling delay."""

    length_s: float
    late_s: float

    def is_within(self, bound_s: float) -> bool:
        return self.length_s < bound_s or self.late_s > LATE_S_MAX


@pytest.fixture
async def cluster(tmp_path):
    nodes = Nodes(tmp_path, **QUICK_ELECTIONS)
    balancer = Balancer(nodes)
    nodes.start()
    balancer.start()
    try:
        await nodes.until_ready()
        await balancer.until_ready()
        yield nodes, balancer
    finally:
        balancer.close()
        nodes.close()


def post(url, path, body):
    request = urllib.request.Request(
        url + path,
        data=json.dumps(body).encode(),
        headers={"Content-Type": "application/json"},
        method="POST",
    )
    with urllib.request.urlopen(request, timeout=10) as answer:
        return json.load(answer)


async def long_locks(url):
    """Locks that nobody touches: they must outlive every fault."""
    body = {"owner": "long", "timeout": 900}
    return [
        await asyncio.to_thread(post, url, f"/api/v1/locks/long-{n}", body)
        for n in range(LONG_LOCKS)
    ]


def assert_still_held(nodes, locks):
    for name in nodes.names:
        for lock in locks:
            seen = nodes.ask(name, f"/api/v1/locks/{lock['resource']}/{lock['token']}", 10)
            assert seen is not None, f"{lock['resource']} is not held, says {name}"
            assert (seen["id"], seen["owner"]) == (lock["id"], "long")


async def under_load(nodes, balancer, name, fault):
    """Run ``fault`` under load; returns the longest gap."""
    locks = await long_locks(balancer.url)
    machine = Machine(nodes.directory)
    try:
        async with Clients(balancer.url) as clients:
            await asyncio.sleep(SETTLED_S)
            since = time.monotonic()
            await fault()
            await asyncio.sleep(SETTLED_S)
            length_s = clients.longest_gap(since, time.monotonic())
        gap = Gap(length_s, machine.measure_load().late_s)
    finally:
        machine.close()
    await nodes.until_ready()
    await until_states_equal(nodes)
    print(f"\n{name}: {gap}, {len(clients.holds)} holds, answers {clients.statuses}")
    assert clients.check() == []
    assert len(clients.holds) > HOLDS_MIN
    assert_still_held(nodes, locks)
    return gap


async def find_leader(nodes):
    """Find the leader in a thread: a paused node does not respond, and the clients must
    continue."""
    return await asyncio.to_thread(nodes.leader)


async def until_replaced(nodes, leader):
    await asyncio.to_thread(until, lambda: nodes.leader() not in {None, leader}, "another leader")


async def test_killing_the_leader_loses_no_lock_and_causes_a_short_outage(cluster):
    nodes, balancer = cluster

    async def fault():
        leader = await find_leader(nodes)
        await asyncio.to_thread(nodes.kill, leader)
        await asyncio.sleep(4)
        await until_replaced(nodes, leader)
        nodes.start(leader)
        await nodes.until_ready(leader)

    gap = await under_load(nodes, balancer, "leader killed", fault)
    assert gap.is_within(GAP_S_MAX["leader killed"])


@pytest.mark.long  # repeats the test above with a follower
async def test_killing_a_follower_loses_no_lock_and_causes_no_leader_change(cluster):
    nodes, balancer = cluster

    async def fault():
        leader = await find_leader(nodes)
        follower = next(name for name in nodes.names if name != leader)
        await asyncio.to_thread(nodes.kill, follower)
        await asyncio.sleep(3)
        assert await find_leader(nodes) == leader
        nodes.start(follower)
        await nodes.until_ready(follower)
        assert await find_leader(nodes) == leader

    gap = await under_load(nodes, balancer, "follower killed", fault)
    assert gap.is_within(GAP_S_MAX["follower killed"])


async def test_paused_leader_is_replaced_without_losing_a_lock(cluster):
    nodes, balancer = cluster

    async def fault():
        leader = await find_leader(nodes)
        nodes.signal(leader, signal.SIGSTOP)
        await asyncio.sleep(5)
        try:
            await until_replaced(nodes, leader)
        finally:
            nodes.signal(leader, signal.SIGCONT)
        await nodes.until_ready(leader)

    gap = await under_load(nodes, balancer, "leader paused", fault)
    assert gap.is_within(GAP_S_MAX["leader paused"])


async def test_locks_survive_killing_and_restarting_all_nodes(cluster):
    nodes, balancer = cluster
    back = []

    async def fault():
        await asyncio.to_thread(nodes.kill, *nodes.names)
        started = time.monotonic()
        nodes.start()
        await nodes.until_ready()
        back.append(time.monotonic() - started)

    gap = await under_load(nodes, balancer, "all killed", fault)
    assert gap.is_within(back[0] + 5.0)


@pytest.mark.long  # upgrades and rotations restart every node under load, too
async def test_rolling_restart_loses_no_lock_and_causes_no_long_outage(cluster):
    nodes, balancer = cluster

    async def fault():
        for name in nodes.names:
            assert await asyncio.to_thread(nodes.stop, name) == [0]
            nodes.start(name)
            await nodes.until_ready(name)

    gap = await under_load(nodes, balancer, "rolling restart", fault)
    assert gap.is_within(GAP_S_MAX["follower killed"])


async def test_node_without_a_majority_returns_503_instead_of_stale_data(cluster):
    nodes, balancer = cluster
    locks = await long_locks(balancer.url)
    leader = nodes.leader()
    others = [name for name in nodes.names if name != leader]
    nodes.kill(*others)
    deadline = time.monotonic() + 30
    while nodes.is_ready(leader) and time.monotonic() < deadline:
        await asyncio.sleep(0.05)

    for method, path, body in (
        ("POST", "/api/v1/locks/new", {"owner": "o", "timeout": 5}),
        ("GET", f"/api/v1/locks/long-0/{locks[0]['token']}", None),
        ("GET", "/api/v1/locks/long-0", None),
        ("DELETE", f"/api/v1/locks/long-0/{locks[0]['token']}", None),
    ):
        status, problem, headers = await asyncio.to_thread(
            ask, nodes.url(leader), method, path, body
        )
        assert status == 503, (method, path, problem)
        assert problem["code"] == "no_quorum"
        assert int(headers["Retry-After"]) >= 1

    nodes.start(*others)
    await nodes.until_ready()
    assert_still_held(nodes, locks)


def ask(url, method, path, body):
    request = urllib.request.Request(
        url + path,
        data=None if body is None else json.dumps(body).encode(),
        headers={"Content-Type": "application/json"},
        method=method,
    )
    try:
        with urllib.request.urlopen(request, timeout=15) as answer:
            return answer.status, json.loads(answer.read() or b"{}"), answer.headers
    except urllib.error.HTTPError as error:
        return error.code, json.loads(error.read()), error.headers
