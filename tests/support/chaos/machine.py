"""Measures the machine's other load, because time bounds are judged only on a quiet machine.

A separate process wakes up a hundred times a second and records how late it was. Processor time
that this run's processes did not use counts as foreign.
"""

import os
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from tests.support.chaos.native import SharedFile

LATE_S_MAX = 0.1
STALL_S_MAX = 1.0
"""The same for the holders, which have several seconds to spare."""
FOREIGN_MAX = 0.75
"""The largest share of all processors that foreign processes may use."""
FOREIGN_AT_START_MAX = 0.4
"""The same for bounds that include starting nodes, which is purely CPU-bound."""

WAKING = """
import mmap, struct, sys, time
with open(sys.argv[1], "r+b") as file:
    shared = mmap.mmap(file.fileno(), 8)
while True:
    before = time.monotonic_ns()
    time.sleep(0.01)
    late = time.monotonic_ns() - before - 10_000_000
    if late > struct.unpack_from("q", shared)[0]:
        struct.pack_into("q", shared, 0, late)
"""


@dataclass(frozen=True)
class MachineLoad:
    """The machine's load from other processes during one round."""

    load: float
    """The one-minute load average at the end of the round."""
    foreign: float
    """Share of the processors' time that others had, 0 to 1."""
    late_s: float
    """The longest scheduling delay of a process that only sleeps."""

    def is_overload(self, foreign_max: float = FOREIGN_MAX) -> bool:
        return self.late_s > LATE_S_MAX or self.foreign > foreign_max

    def is_stall(self) -> bool:
        """Whether the machine itself may have cost a holder its lock; being busy is not enough."""
        return self.late_s > (LATE_S_MAX if self.foreign > FOREIGN_MAX else STALL_S_MAX)


class Machine:
    """Measures the machine's foreign load between :meth:`begin` and :meth:`measure_load`."""

    def __init__(self, directory: Path) -> None:
        """Start the process that measures scheduling delays."""
        self._late = SharedFile(directory / "late", 8)
        self._process = subprocess.Popen([sys.executable, "-c", WAKING, str(self._late.path)])
        self.begin()

    def begin(self) -> Self:
        self._began, self._busy, self._own = time.monotonic(), _busy_s(), _own_s()
        self._late.put("q", 0, 0)
        return self

    def measure_load(self) -> MachineLoad:
        there = (time.monotonic() - self._began) * (os.cpu_count() or 1)
        foreign = (_busy_s() - self._busy - (_own_s() - self._own)) / there
        return MachineLoad(
            load=round(os.getloadavg()[0], 2),
            foreign=round(max(0.0, foreign), 2),
            late_s=round(self._late.get("q", 0)[0] / 1e9, 3),
        )

    def close(self) -> None:
        self._process.kill()
        self._process.wait()


def _busy_s() -> float:
    """Return the busy seconds of all processors, including time stolen by the hypervisor."""
    names = Path("/proc/stat").read_text().split("\n", 1)[0].split()
    user, nice, system, _, _, interrupts, soft, stolen = map(int, names[1:9])
    return (user + nice + system + interrupts + soft + stolen) / os.sysconf("SC_CLK_TCK")


def _own_s() -> float:
    """Return the processor seconds of this run; its PID namespace shows no other processes."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except OSError:  # ended meanwhile; its parent has its time
            continue
        ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
