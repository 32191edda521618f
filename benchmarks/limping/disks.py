"""A node's disk whose syncs can be slowed down, by slow_syncs.c."""

import struct
import subprocess
from pathlib import Path

from benchmarks.programs import compiled

SOURCE = Path(__file__).with_name("slow_syncs.c")
CONTROL = struct.Struct("=QQ")
"""The delay in microseconds, and the number of delayed syncs."""


class UnsupportedError(SystemExit):
    """This machine can't delay syncs; exits with code 1 and says why."""


class Disk:
    """Controls the syncs of the command that is started with ``prefix`` before it."""

    def __init__(self, program: Path, control_file: Path) -> None:
        self._control_file = control_file
        control_file.write_bytes(bytes(CONTROL.size))
        self.prefix = [str(program), str(control_file)]

    def set_delay(self, delay_s: float) -> None:
        with self._control_file.open("r+b") as file:
            file.write(struct.pack("=Q", round(delay_s * 1e6)))

    def count_delayed_syncs(self) -> int:
        return CONTROL.unpack(self._control_file.read_bytes())[1]


def build_program(directory: Path) -> Path:
    """Compile slow_syncs.c, and check that the kernel supports it."""
    program = compiled(directory / "slow_syncs", [SOURCE])
    probe = [*Disk(program, directory / "probe").prefix, "true"]
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    if done.returncode:
        raise UnsupportedError(
            f"syncs can't be delayed here ({done.stderr.strip()}): use Linux 5.5 or later, outside "
            "a sandbox that forbids seccomp"
        )
    return program
