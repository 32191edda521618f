"""Wall clocks that jump, disks that fill up or fail, journals that are damaged, a dead database."""

import asyncio
import contextlib
from pathlib import Path

from typing_extensions import override

from tests.support.chaos.faults_of_processes import Kill, KillFollower
from tests.support.chaos.machine import FOREIGN_AT_START_MAX
from tests.support.chaos.native import DiskFault
from tests.support.chaos.nemesis import (
    FOLLOWER_GAP_S_MAX,
    LEADER_S_MAX,
    RESTART_S_MAX,
    Nemesis,
    comes_true,
)
from tests.support.consensus.journals import without_padding

JUMPS_S = (1.0, -1.0, 60.0, -60.0, 3_600.0, -3_600.0)
FAIL_STOP_CODE = 70
ENDED_S_MAX = 15.0
CUT_BYTES_MAX = 2_048
FORGOTTEN_BYTES_MAX = 8_192
REFUSAL_S_MAX = 60.0
"""Time for a node to start and find the damage, which is long on a busy machine."""
DAMAGED_BYTES_MIN = 4_096
NOTICED_S_MAX = 20.0


class ClockJump(Nemesis):
    """The wall clocks of the leader and one other node jump repeatedly."""

    name = "wall clock jumps"
    gap_s_max = FOLLOWER_GAP_S_MAX
    strobe_s = 0.0

    @override
    async def start(self) -> None:
        leader = await self.environment.leader()
        self.victims = [leader, self.rng.choice(self.nodes.others(leader))]
        self.shims = [self.nodes.shims[name] for name in self.victims]
        self.before = [shim.reads for shim in self.shims]
        self.seen: set[float] = set()
        self.faults = 0
        self.mark_injected()
        self._jumping = asyncio.create_task(self._jump())

    async def _jump(self) -> None:
        while True:
            for shim in self.shims:
                shim.move(self.rng.choice(JUMPS_S))
                self.faults += 1
            await asyncio.sleep(self.strobe_s or self.hold_s / 4)
            self._look()

    def _look(self) -> None:
        self.seen |= {shim.seen_s for shim in self.shims}

    @override
    async def proof(self) -> str | None:
        self._look()
        reads = [shim.reads - before for shim, before in zip(self.shims, self.before, strict=True)]
        jumps = sorted(self.seen - {0.0})
        told = f"{self.victims} read their wall clock {reads} times and saw {jumps} s"
        return told if jumps and all(reads) else None

    @override
    async def heal(self) -> None:
        self._jumping.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._jumping
        for shim in self.shims:
            shim.move(0.0)


class ClockStrobe(ClockJump):
    name = "wall clock strobes"
    strobe_s = 0.2


class BadDisk(Nemesis):
    """One node's disk fails (the leader's half of the time), and the node must stop itself."""

    gap_s_max = LEADER_S_MAX
    error = ""

    async def spoil(self) -> None:
        raise AssertionError("spoils nothing")

    @override
    async def start(self) -> None:
        leader = await self.environment.leader()
        self.victim = self.rng.choice([leader, self.rng.choice(self.nodes.others(leader))])
        self.before = self.nodes.shims[self.victim].refused
        self.mark_injected()
        await self.spoil()

    @override
    async def proof(self) -> str | None:
        process = self.nodes.processes[self.victim]
        await comes_true(lambda: process.poll() is not None, ENDED_S_MAX)
        line = (self.nodes.log(self.victim).splitlines() or [""])[-1]
        acted = process.poll() == FAIL_STOP_CODE and self.error in line
        return f"{self.victim} ended itself: {line[:160]}" if acted else None

    @override
    async def heal(self) -> None:
        # Never repair the disk under a running node that did not notice the fault.
        if self.nodes.is_running(self.victim):
            await asyncio.to_thread(self.nodes.kill, self.victim)
        (self.nodes.data(self.victim) / "filler").unlink(missing_ok=True)
        self.nodes.shims[self.victim].refuse(DiskFault.NOTHING)
        self.nodes.start(self.victim)


class FullDisk(BadDisk):
    name = "full disk"
    error = "No space left"

    @override
    async def spoil(self) -> None:
        await asyncio.to_thread(fill, self.nodes.data(self.victim) / "filler")


class FailingSync(BadDisk):
    """fdatasync fails with EIO, and the node must not retry it."""

    name = "sync fails (EIO)"
    error = "Input/output error"
    refuses = DiskFault.SYNCS

    @override
    async def spoil(self) -> None:
        self.nodes.shims[self.victim].refuse(self.refuses)

    @override
    async def proof(self) -> str | None:
        told = await super().proof()
        refused = self.nodes.shims[self.victim].refused - self.before
        return f"{refused} calls refused, {told}" if told and refused else None


class ReadOnlyDisk(FailingSync):
    name = "read-only disk"
    error = "Read-only file system"
    refuses = DiskFault.WRITES


class BrokenDisk(FailingSync):
    name = "writes fail (EIO)"
    refuses = DiskFault.WRITES_BROKEN


class SlowDisk(Nemesis):
    """Each sync of one node (the leader half of the time) takes 0.3 s."""

    name = "slow disk"
    gap_s_max = LEADER_S_MAX

    @override
    async def start(self) -> None:
        leader = await self.environment.leader()
        self.victim = self.rng.choice([leader, self.rng.choice(self.nodes.others(leader))])
        self.role = "leader" if self.victim == leader else "follower"
        self.before = self.nodes.shims[self.victim].refused
        self.mark_injected()
        self.nodes.shims[self.victim].slow_down(0.3)

    @override
    async def proof(self) -> str | None:
        slow = self.nodes.shims[self.victim].refused - self.before
        return f"{slow} slow syncs of {self.victim}, the {self.role}" if slow else None

    @override
    async def heal(self) -> None:
        self.nodes.shims[self.victim].refuse(DiskFault.NOTHING)


def fill(path: Path) -> None:
    """Fill the file system completely by writing to ``path``."""
    with contextlib.suppress(OSError), path.open("wb", buffering=0) as file:
        block = b"x" * (1 << 20)
        while file.write(block) == len(block):
            continue
    with contextlib.suppress(OSError), path.open("ab", buffering=0) as file:
        while True:
            file.write(b"x")


class DamagedJournal(KillFollower):
    """The newest journal file of a node is damaged while the node is down."""

    hold_s = 4.0

    @override
    async def start(self) -> None:
        await super().start()
        (self.victim,) = self.victims
        self.path = max(self.nodes.data(self.victim).glob("journal-*.log"))
        self.whole = self.path.read_bytes()
        damaged = self.damaged(without_padding(self.whole))
        self.path.write_bytes(damaged.ljust(len(self.whole), b"\0"))

    def damaged(self, data: bytes) -> bytes:
        """Return what becomes of the frames; the file keeps at least its size."""
        raise AssertionError("damages nothing")


class TornJournal(DamagedJournal):
    """A partial record follows the journal's last one, as after a power loss; the node drops it."""

    name = "journal torn"

    @override
    def damaged(self, data: bytes) -> bytes:
        return data + self.rng.randbytes(self.rng.randrange(1, 200))

    @override
    async def proof(self) -> str | None:
        gone = await super().proof()
        more = len(self.path.read_bytes().rstrip(b"\0")) - len(self.whole.rstrip(b"\0"))
        return f"{gone}, {self.path.name} is {more:+} bytes" if gone and more else None


class CutJournal(TornJournal):
    """The journal loses its last acknowledged records, which the other nodes still have."""

    name = "journal cut"

    @override
    def damaged(self, data: bytes) -> bytes:
        return data.rstrip(b"\0")[: -self.rng.randrange(1, min(CUT_BYTES_MAX, len(data) // 2))]


class ForgetfulDisk(Kill):
    """The leader loses the end of its journal, and enough others die to make its vote decisive.

    The lost entries may have been committed with its acknowledgement, so no leader may be elected
    until the others are back.
    """

    name = "disk forgets"
    spares_majority = False
    foreign_max = FOREIGN_AT_START_MAX
    first_s_max = RESTART_S_MAX
    counts_from_heal = True
    hold_s = 6.0
    noticed = "the disk has lost data that it had confirmed"

    @override
    async def choose(self) -> list[str]:
        self.forgetful = await self.environment.leader()
        others = self.nodes.others(self.forgetful)
        return [self.forgetful, *self.rng.sample(others, len(self.nodes.names) // 2)]

    @override
    async def start(self) -> None:
        await super().start()
        self.is_cut_off = False
        path = max(self.nodes.data(self.forgetful).glob("journal-*.log"))
        self.whole = len(without_padding(path.read_bytes()))
        with path.open("r+b") as file:
            file.truncate(
                self.whole - self.rng.randrange(1, min(FORGOTTEN_BYTES_MAX, self.whole // 2))
            )
        self.kept = path.stat().st_size
        self.before = self.nodes.log(self.forgetful).count(self.noticed)
        self.nodes.start(self.forgetful)

    @override
    async def proof(self) -> str | None:
        has_noticed = await comes_true(
            lambda: self.nodes.log(self.forgetful).count(self.noticed) > self.before, NOTICED_S_MAX
        )
        told = f"{self.forgetful} lacks {self.whole - self.kept} bytes and says so"
        return f"{told}, {', '.join(self.victims[1:])} killed" if has_noticed else None


class FlippedJournal(DamagedJournal):
    """Bits in the middle of the journal are flipped, and the node must refuse to start."""

    name = "journal bits flipped"

    @override
    def damaged(self, data: bytes) -> bytes:
        flipped = bytearray(data)
        for _ in range(8):
            flipped[self.rng.randrange(len(data) // 4, len(data) // 2)] ^= 1 << 3
        # In a tiny file the last frame might be hit, which would be dropped as a torn write.
        return bytes(flipped) if len(data) >= DAMAGED_BYTES_MIN else data

    @override
    async def proof(self) -> str | None:
        gone = await super().proof()
        if self.path.read_bytes() == self.whole:
            return None
        self.nodes.start(self.victim)
        process = self.nodes.processes[self.victim]
        has_ended = await comes_true(lambda: process.poll() is not None, REFUSAL_S_MAX)
        line = (self.nodes.log(self.victim).splitlines() or [""])[-1]
        refused = has_ended and process.returncode != 0 and self.path.name in line
        return f"{gone}, then it refused: {line[:160]}" if gone and refused else None

    @override
    async def heal(self) -> None:
        # A node that accepted the damaged file has advanced since, and must not be rolled back.
        if not self.nodes.is_running(self.victim):
            self.path.write_bytes(self.whole)
        await super().heal()


class DatabaseDown(Nemesis):
    """PostgreSQL is stopped: locks go on, and the leader says that snapshots fail."""

    name = "database down"
    gap_s_max = FOLLOWER_GAP_S_MAX
    hold_s = 6.0
    needs_database = True

    @override
    async def start(self) -> None:
        self.mark_injected()
        await asyncio.to_thread(self.environment.database.stop)

    @override
    async def proof(self) -> str | None:
        leader = await self.environment.leader()
        deadline = asyncio.get_running_loop().time() + NOTICED_S_MAX
        while asyncio.get_running_loop().time() < deadline:
            text = await asyncio.to_thread(self.nodes.metrics, leader)
            if "\ngorilla_snapshot_failing 1" in text:
                return f"{leader} says that snapshots fail"
            await asyncio.sleep(0.1)
        return None

    @override
    async def heal(self) -> None:
        await asyncio.to_thread(self.environment.database.start)


ALL: tuple[type[Nemesis], ...] = (
    ClockJump,
    ClockStrobe,
    FullDisk,
    FailingSync,
    ReadOnlyDisk,
    BrokenDisk,
    SlowDisk,
    TornJournal,
    CutJournal,
    ForgetfulDisk,
    FlippedJournal,
    DatabaseDown,
)
