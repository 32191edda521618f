"""Copies of a job, all with one owner name, never work at once while whole nodes crash."""

import asyncio
import contextlib
import itertools
from collections import Counter

import pytest

from gorilla.service.locks.service import LockService
from tests.support.selection import long
from tests.support.sim.patching import replaced
from tests.support.virtual.access import MEMBERS, GuardedCluster
from tests.support.virtual.callers import Caller, Reply

COPIES = 4
LOST_SHARE = 0.3
"""Share of the responses that a copy drops, as if they were lost."""


class Copies:
    """Each copy works under the lock again and again, and retries under its request's key."""

    def __init__(self, cluster: GuardedCluster, more: dict[str, object]) -> None:
        self.machine = cluster.machine("copies")
        self.grants: list[int] = []
        self.faults: Counter[str] = Counter()
        self._rng = cluster.scheduler.random("copies")
        self._keys = itertools.count()
        self._more = more
        self._working = 0

    async def ask(self, *request: object) -> Reply:
        key = f"key {next(self._keys)}"
        while True:
            caller = Caller(self.machine, "")
            caller.key = key
            with contextlib.suppress(ConnectionError, TimeoutError):
                # A machine that dies at this very moment neither accepts nor refuses.
                async with asyncio.timeout(1):
                    await caller.connect(self._rng.choice(MEMBERS))
                status, body = await caller.ask(*request)
                caller.hang_up()
                if status < 500 and self._rng.random() >= LOST_SHARE:
                    return status, body
            await asyncio.sleep(0.05)

    async def work(self) -> None:
        while True:
            # The timeout outlasts the run: a grant whose response is lost would stop all copies.
            wish = {"owner": "job", "timeout": 600, "wait": self._rng.choice((0, 2)), **self._more}
            status, lock = await self.ask("POST", "/api/v1/locks/db", wish)
            if status == 200:
                self.grants.append(lock["fencingToken"])
                self.faults["repeated"] += lock.get("repeated", False)
                self.faults["two at work"] += self._working
                self._working += 1
                await asyncio.sleep(0.2)
                self._working -= 1
                await self.ask("DELETE", f"/api/v1/locks/db/{lock['token']}")
            await asyncio.sleep(0.1)


def run(how: str, seed: int) -> Copies:
    with GuardedCluster(seed) as cluster:
        for name in MEMBERS:
            cluster.start(name, "open")
        cluster.ready(*MEMBERS)
        copies = Copies(cluster, {"reuse": False} if how == "request" else {})
        if how == "policy":
            setting = copies.ask("PUT", "/api/v1/policies?prefix=d", {"reuse": False})
            assert cluster.result(copies.machine, setting)[0] == 200
        for _ in range(COPIES):
            copies.machine.begin(copies.work())
        for name in MEMBERS:
            cluster.wait(cluster.rng.uniform(0.5, 1.5))
            cluster.restart(name)
        wanted = len(copies.grants) + 5
        cluster.wait(60, lambda: len(copies.grants) >= wanted)
        copies.faults["stuck"] += len(copies.grants) < wanted
        copies.machine.kill()
    return copies


@pytest.mark.parametrize("seed", [1, *map(long, range(2, 11))])
@pytest.mark.parametrize("how", ["request", "policy"])
def test_clients_with_one_owner_name_and_reuse_off_never_overlap_or_miss_a_grant(how, seed):
    copies = run(how, seed)

    assert +copies.faults == {}
    assert copies.grants == list(range(1, len(copies.grants) + 1))


def test_planted_bug_that_ignores_the_reuse_option_is_detected():
    async def same(_self, owner, _key):
        return owner

    with replaced(LockService, make_unique_owner=same):
        assert run("request", 1).faults["two at work"]
