"""Processes that are killed, paused or restarted."""

import asyncio
import os
import signal
from pathlib import Path

from typing_extensions import override

from tests.support.chaos.holders import OUTLASTS_TIMEOUT_S
from tests.support.chaos.machine import FOREIGN_AT_START_MAX
from tests.support.chaos.nemesis import (
    FOLLOWER_GAP_S_MAX,
    LEADER_S_MAX,
    RESTART_S_MAX,
    Nemesis,
    comes_true,
    restart_bound_s,
)

STOPPED_S_MAX = 2.0
RESUME_S_MAX = 5.0


def read_process_state(pid: int) -> str:
    """Return the kernel's state letter for a process: R, S, T, …"""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


class Kill(Nemesis):
    """Base class of faults that kill nodes with SIGKILL."""

    victims: list[str]

    async def choose(self) -> list[str]:
        raise AssertionError("nobody to kill")

    @override
    async def start(self) -> None:
        self.victims = await self.choose()
        self.faults = len(self.victims)
        self.mark_injected()
        await asyncio.to_thread(self.nodes.kill, *self.victims)
        if 2 * len(self.victims) > len(self.nodes.names):
            self.without_majority = self.nodes.others(*self.victims)
            self.is_cut_off = True

    @override
    async def proof(self) -> str | None:
        codes = [self.nodes.processes[name].poll() for name in self.victims]
        return f"{', '.join(self.victims)} killed" if set(codes) == {-signal.SIGKILL} else None

    @override
    async def heal(self) -> None:
        self.nodes.start(*self.victims)


class KillLeader(Kill):
    name = "kill leader"
    hold_s = OUTLASTS_TIMEOUT_S
    gap_s_max = LEADER_S_MAX
    first_s_max = LEADER_S_MAX

    @override
    async def choose(self) -> list[str]:
        return [await self.environment.leader()]


class KillFollower(Kill):
    name = "kill follower"
    hold_s = OUTLASTS_TIMEOUT_S
    gap_s_max = FOLLOWER_GAP_S_MAX

    @override
    async def choose(self) -> list[str]:
        return [await self.follower()]


class KillMajority(Kill):
    name = "kill majority"
    spares_majority = False
    foreign_max = FOREIGN_AT_START_MAX
    first_s_max = RESTART_S_MAX
    counts_from_heal = True
    hold_s = 6.0

    @override
    async def choose(self) -> list[str]:
        return self.rng.sample(self.nodes.names, len(self.nodes.names) // 2 + 1)


class KillAll(Kill):
    name = "kill all"
    spares_majority = False
    foreign_max = FOREIGN_AT_START_MAX
    counts_from_heal = True
    hold_s = 1.0

    @override
    async def start(self) -> None:
        await super().start()
        self.first_s_max = restart_bound_s(len(self.victims), os.cpu_count() or 1)

    @override
    async def choose(self) -> list[str]:
        return list(self.nodes.names)


class Pause(Nemesis):
    """Pauses nodes with SIGSTOP for longer than an election and than the clients' leases."""

    hold_s = 6.0
    victims: list[str]

    async def choose(self) -> list[str]:
        raise AssertionError("nobody to pause")

    @override
    async def start(self) -> None:
        self.victims = await self.choose()
        self.faults = len(self.victims)
        self.mark_injected()
        for name in self.victims:
            self.nodes.signal(name, signal.SIGSTOP)
        await comes_true(self._are_stopped, STOPPED_S_MAX)
        if 2 * len(self.victims) > len(self.nodes.names):
            self.without_majority = self.nodes.others(*self.victims)
            self.is_cut_off = True

    def _are_stopped(self) -> bool:
        return all(
            read_process_state(self.nodes.processes[name].pid) == "T" for name in self.victims
        )

    @override
    async def proof(self) -> str | None:
        return f"{', '.join(self.victims)} stopped" if self._are_stopped() else None

    @override
    async def heal(self) -> None:
        for name in self.victims:
            self.nodes.signal(name, signal.SIGCONT)


class PauseLeader(Pause):
    name = "pause leader"
    hold_s = OUTLASTS_TIMEOUT_S
    gap_s_max = LEADER_S_MAX
    first_s_max = LEADER_S_MAX

    @override
    async def choose(self) -> list[str]:
        return [await self.environment.leader()]


class PauseLeaderBriefly(PauseLeader):
    """Pauses the leader for longer than the election timeout, but less than most leases."""

    name = "pause leader briefly"
    hold_s = 1.6


class PauseFollower(Pause):
    name = "pause follower"
    hold_s = OUTLASTS_TIMEOUT_S
    gap_s_max = FOLLOWER_GAP_S_MAX

    @override
    async def choose(self) -> list[str]:
        return [await self.follower()]


class PauseMajority(Pause):
    name = "pause majority"
    spares_majority = False
    first_s_max = RESUME_S_MAX
    counts_from_heal = True

    @override
    async def choose(self) -> list[str]:
        return self.rng.sample(self.nodes.names, len(self.nodes.names) // 2 + 1)


class PauseAll(Pause):
    """Pauses all nodes together, as if they shared one stalled machine."""

    name = "pause all"
    spares_majority = False
    first_s_max = RESUME_S_MAX
    counts_from_heal = True
    hold_s = 1.2

    @override
    async def choose(self) -> list[str]:
        return list(self.nodes.names)


class RollingRestart(Nemesis):
    """Every node is stopped gracefully and restarted, one after the other, the leader last."""

    name = "rolling restart"
    hold_s = 0.5
    gap_s_max = LEADER_S_MAX

    @override
    async def start(self) -> None:
        self.before = {name: self.nodes.processes[name].pid for name in self.nodes.names}
        self.codes: list[int] = []
        leader = await self.environment.leader()
        self.mark_injected()
        for name in [*self.nodes.others(leader), leader]:
            self.codes += await asyncio.to_thread(self.nodes.stop, name)
            self.nodes.start(name)
            await self.nodes.until_ready(name)
        self.faults = len(self.codes)

    @override
    async def proof(self) -> str | None:
        fresh = [n for n in self.nodes.names if self.nodes.processes[n].pid != self.before[n]]
        is_done = fresh == self.nodes.names and not any(self.codes)
        return f"{', '.join(fresh)} stopped and started" if is_done else None

    @override
    async def heal(self) -> None:
        self.nodes.start()


ALL: tuple[type[Nemesis], ...] = (
    KillLeader,
    KillFollower,
    KillMajority,
    KillAll,
    PauseLeader,
    PauseLeaderBriefly,
    PauseFollower,
    PauseMajority,
    PauseAll,
    RollingRestart,
)
