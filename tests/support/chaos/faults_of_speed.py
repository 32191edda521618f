"""Nodes that limp: their disks, links or processors are slow, but they never fail."""

import asyncio
import contextlib
import itertools
import os
import secrets
import signal
import threading
import time
from pathlib import Path

import aiohttp
from typing_extensions import override

from tests.support.chaos.native import DiskFault
from tests.support.chaos.nemesis import Nemesis
from tests.support.chaos.readiness import Expected
from tests.support.chaos.workload import CALL_S_MAX
from tests.support.cluster.real_cluster import call

LINK_BYTES_PER_S = 16_000
WRITE_BYTES = 3_000
WRITE_INTERVAL_S = 0.05
"""The steady writes alone need almost four times the bandwidth of a slow link."""
STARVED_RUN_S, STARVED_PAUSE_S = 0.01, 0.19
STARVED_SHARE_MAX = 0.15


class Limp(Nemesis):
    """One node is slow for longer than a handover may take, and than the holders' timeout."""

    hold_s = 16.0
    hits_leader = False
    must_step_aside = True
    """Whether a leader must hand over, and a follower must become unready."""
    victim = ""

    def slow_down(self) -> None:
        raise AssertionError("slows nothing down")

    def describe_effect(self) -> str | None:
        raise AssertionError("proves nothing")

    @override
    async def prepare(self) -> None:
        """Restart the nodes, which would otherwise pause after an earlier round's handover."""
        if self.hits_leader:
            await self.nodes.restart()
            await self.environment.balancer.until_ready()

    @override
    async def start(self) -> None:
        leader = await self.environment.leader()
        followers = self.nodes.others(leader)
        self.victim = leader if self.hits_leader else self.rng.choice(followers)
        self.expected = Expected(ready_again=self.victim)
        if self.must_step_aside and self.hits_leader:
            self.expected.hands_over = self.victim
        elif self.must_step_aside:
            self.expected.unready = self.victim
        self.mark_injected()
        self.slow_down()

    @override
    async def proof(self) -> str | None:
        if self.expected.unready:
            await asyncio.to_thread(self._check_that_acquires_are_refused)
        effect = self.describe_effect()
        return effect and f"{self.victim}: {effect}"

    def _check_that_acquires_are_refused(self) -> None:
        """Allow a second attempt: a node whose links have just broken measures its lag anew."""
        url, body = self.nodes.url(self.victim), {"owner": "late", "timeout": 1}
        outcomes: list[object] = []
        for _ in range(2):
            try:
                outcomes.append(call(url, "POST", "/api/v1/locks/at-lagging-node", body).status)
            except OSError as error:
                outcomes.append(str(error))
            if 503 in outcomes:
                return
        self.broken_promises.append(f"{self.victim} lags, but refused no acquire: {outcomes}")


class SlowSyncs(Limp):
    sync_s = 0.6

    def list_slow_nodes(self) -> list[str]:
        return [self.victim]

    @override
    def slow_down(self) -> None:
        self.shims = [self.nodes.shims[name] for name in self.list_slow_nodes()]
        self.before = [shim.refused for shim in self.shims]
        for shim in self.shims:
            shim.slow_down(self.sync_s)

    @override
    def describe_effect(self) -> str | None:
        counts = [shim.refused - old for shim, old in zip(self.shims, self.before, strict=True)]
        return f"{sum(counts)} syncs of {self.sync_s} s" if all(counts) else None

    @override
    async def heal(self) -> None:
        for shim in self.shims:
            shim.refuse(DiskFault.NOTHING)


class SlowLeaderDisk(SlowSyncs):
    name = "slow disk at leader"
    hits_leader = True


class SlowFollowerDisk(SlowSyncs):
    """The follower keeps up with larger batches, so it may stay ready."""

    name = "slow disk at follower"
    must_step_aside = False


class StallingFollowerDisk(SlowSyncs):
    """The follower's syncs are so slow that its acquires miss their deadline."""

    name = "stalling disk at follower"
    sync_s = 1.5


class AllDisksSlow(SlowSyncs):
    """No node is better than another, so none may step aside."""

    name = "all disks slow"
    spares_majority = False
    must_step_aside = False
    sync_s = 0.2

    @override
    def list_slow_nodes(self) -> list[str]:
        return self.nodes.names

    @override
    async def start(self) -> None:
        await super().start()
        self.victim = ", ".join(self.nodes.names)
        self.expected = Expected(no_change=True)


class SlowLink(Limp):
    """One direction of a node's links to its peers has less bandwidth than the writes need.

    The workload's clients wait for their responses, and would adapt to any bandwidth. So the fault
    brings writes that don't wait.
    """

    is_uplink = False

    @override
    def slow_down(self) -> None:
        others = self.nodes.others(self.victim)
        if self.is_uplink:
            self.pairs = list(itertools.product([self.victim], others))
        else:
            self.pairs = list(itertools.product(others, [self.victim]))
        self.before = self.network.counters(self.pairs)
        self.network.set(self.pairs, bytes_per_s=LINK_BYTES_PER_S)
        self._writing = asyncio.create_task(self._write_steadily(others))

    async def _write_steadily(self, names: list[str]) -> None:
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0), timeout=aiohttp.ClientTimeout(total=CALL_S_MAX)
        )
        async with session, asyncio.TaskGroup() as writes:
            for name in itertools.cycle(names):
                writes.create_task(_write_large_entry(session, self.nodes.url(name)))
                await asyncio.sleep(WRITE_INTERVAL_S)

    @override
    def describe_effect(self) -> str | None:
        after = self.network.counters(self.pairs)
        delayed, dropped = (after[what] - self.before[what] for what in ("delayed", "dropped"))
        effect = f"{delayed} packets at {LINK_BYTES_PER_S} bytes/s, {dropped} beyond the buffer"
        return effect if delayed else None

    @override
    async def heal(self) -> None:
        self.network.heal()
        self._writing.cancel()
        await asyncio.wait([self._writing])


async def _write_large_entry(session: aiohttp.ClientSession, url: str) -> None:
    body = {"owner": "writer", "timeout": 1, "metadata": [secrets.token_hex(WRITE_BYTES // 2)]}
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
        async with session.post(f"{url}/api/v1/locks/{secrets.token_hex(8)}", json=body) as reply:
            await reply.read()


class SlowFollowerLink(SlowLink):
    name = "slow link to follower"


class SlowLeaderUplink(SlowLink):
    name = "slow uplink of leader"
    hits_leader = True
    is_uplink = True


class SlowLeaderDownlink(SlowLink):
    name = "slow downlink of leader"
    hits_leader = True
    must_step_aside = False


class Starvation(Limp):
    """A node runs for a twentieth of the time, in short bursts, as under a tight CPU quota.

    Whether it then lags depends on the machine, so it need not step aside.
    """

    must_step_aside = False

    @override
    def slow_down(self) -> None:
        self._pid = self.nodes.processes[self.victim].pid
        self._used_before_s = _read_processor_seconds(self._pid)
        self._pauses = 0
        self._is_healed = threading.Event()
        self._throttle = threading.Thread(target=self._pause_repeatedly, daemon=True)
        self._throttle.start()

    def _pause_repeatedly(self) -> None:
        while not self._is_healed.wait(STARVED_RUN_S):
            self.nodes.signal(self.victim, signal.SIGSTOP)
            self._pauses += 1
            self._is_healed.wait(STARVED_PAUSE_S)
            self.nodes.signal(self.victim, signal.SIGCONT)

    @override
    def describe_effect(self) -> str | None:
        used_s = _read_processor_seconds(self._pid) - self._used_before_s
        share = used_s / (time.monotonic() - self.acted_at)
        is_starved = self._pauses > 0 and share < STARVED_SHARE_MAX
        return f"{self._pauses} pauses left it {share:.0%} of a processor" if is_starved else None

    @override
    async def heal(self) -> None:
        self._is_healed.set()
        await asyncio.to_thread(self._throttle.join)


def _read_processor_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class StarvedLeader(Starvation):
    name = "starved leader"
    hits_leader = True


class StarvedFollower(Starvation):
    name = "starved follower"


ALL: tuple[type[Nemesis], ...] = (
    SlowLeaderDisk,
    SlowFollowerDisk,
    StallingFollowerDisk,
    AllDisksSlow,
    SlowFollowerLink,
    SlowLeaderUplink,
    SlowLeaderDownlink,
    StarvedLeader,
    StarvedFollower,
)
