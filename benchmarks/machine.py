"""Measurements of the machine itself: its disk, processors and interpreter."""

import contextlib
import os
import platform
import re
import statistics
import sysconfig
import time
from collections.abc import Collection
from pathlib import Path

SYNCS = 200
FRAME_BYTES = 512
PAUSE_S = 0.001
TICKS_A_SECOND = os.sysconf("SC_CLK_TCK")


def fdatasync_ms(directory: Path) -> float:
    """Median time of a small append made durable on the disk of ``directory`` (milliseconds)."""
    times_s = []
    with (directory / "syncs").open("wb", buffering=0) as file:
        for _ in range(SYNCS):
            file.write(b"x" * FRAME_BYTES)
            started_s = time.perf_counter()
            os.fdatasync(file.fileno())
            times_s.append(time.perf_counter() - started_s)
            # Without a pause, scheduling delays would be measured as disk latency.
            time.sleep(PAUSE_S)
    return statistics.median(times_s) * 1e3


def cpu_s(pid: int) -> float:
    """Processor time that a process has used, user and system (seconds)."""
    stat = Path(f"/proc/{pid}/stat").read_text()
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_A_SECOND


def family_cpu_s(pids: Collection[int]) -> float:
    """Processor time of these processes and their children, living or ended (seconds)."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has just ended
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            if int(process.name) in pids or int(fields[1]) in pids:
                ticks += sum(map(int, fields[11:15]))
    return ticks / TICKS_A_SECOND


def busy_s() -> float:
    """Processor time of the whole machine, including what its host withheld (seconds)."""
    with Path("/proc/stat").open() as file:
        user, nice, system, _idle, _waiting, *rest = map(int, file.readline().split()[1:9])
    return (user + nice + system + sum(rest)) / TICKS_A_SECOND


def processor() -> str:
    """The model, where the kernel names it; otherwise the architecture."""
    with contextlib.suppress(OSError):
        if found := re.search(r"(?m)^model name\s*: (.+)", Path("/proc/cpuinfo").read_text()):
            return found[1]
    return platform.machine()


def python() -> str:
    """The interpreter, and whether it was built with the options that make it faster."""
    options = " ".join(
        str(sysconfig.get_config_var(name)) for name in ("CONFIG_ARGS", "PY_CFLAGS_NODIST")
    )
    signs = {"PGO": "--enable-optimizations|-fprofile-(instr-)?use", "LTO": "--with-lto|-flto"}
    build = ", ".join(
        name if re.search(sign, options) else f"no {name}" for name, sign in signs.items()
    )
    return f"{platform.python_implementation()} {platform.python_version()} ({build})"


def description() -> str:
    """Describe the processors, their load before the benchmark, and the interpreter."""
    cores = os.cpu_count() or 1
    load = os.getloadavg()[0]
    busy = "  (busy: the figures say less)" if load > 0.5 * cores else ""
    return f"{cores} cores of {processor()}, load {load:.1f} before the start{busy}; {python()}"
