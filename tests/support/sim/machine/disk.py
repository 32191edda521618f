"""A simulated machine's disk, which can fail, be slow, or kill its process at any operation."""

import errno
import os
import random
from collections.abc import Callable

from tests.support.consensus.simdisk import SimDisk

SYNC_S = (0.0001, 0.0015)
"""Range of the duration of a sync on a healthy disk."""


PAGE_BYTES = 64
"""Size of the pages that reach the disk in any order; small, like the files of a run."""


class KilledError(BaseException):
    """The process dies at this disk operation; ``except Exception`` does not catch this."""


class MachineDisk:
    """Injects faults into one node's :class:`SimDisk`, across restarts of its process."""

    def __init__(
        self, rng: random.Random, spend: Callable[[float], None], stall: Callable[[float], None]
    ) -> None:
        """Use ``rng`` for randomness; ``spend`` and ``stall`` get the seconds that a sync takes."""
        self.files = SimDisk()
        self.files.page_bytes = PAGE_BYTES
        self.marks = SimDisk()
        """A separate disk for the journal's sync marks, unless the profile tests them."""
        self.failed = {"disk full": 0, "disk failed": 0}
        """How many operations failed, by kind of fault."""
        self.slow_s = 0.0
        """How long each sync delays the process's later events."""
        self.stall_s = 0.0
        """How long each sync stalls its thread, which also delays the rest of the current event."""
        self.is_dead = False
        self.dies_of_power_loss = False
        self.is_faulty = False
        """An operation was made to fail, so its process may stop by itself."""
        self._rng = rng
        self._spend = spend
        self._stall = stall
        self._dies_in: int | None = None
        self._is_full = False

    def die_after(self, operations: int, *, is_power_loss: bool) -> None:
        """Kill the process at the n-th disk step from now: before, within or after an operation."""
        self._dies_in = operations
        self.dies_of_power_loss = is_power_loss

    def fail_after(self, operation: str, operations: int) -> None:
        """Let the n-th such operation from now raise an error; the process has to stop then."""
        self.is_faulty = True
        self.files.fail_at(operation, operations)

    def fill_up(self) -> None:
        """Make the disk full: the next write stops halfway, and the process has to stop."""
        self._is_full = self.is_faulty = True

    def free_space(self) -> None:
        """Make the disk accept writes again."""
        self._is_full = False

    def restore_speed(self) -> None:
        """Remove the extra delay of syncs."""
        self.slow_s = 0.0

    def mend(self) -> None:
        """Clear all injected faults."""
        self.slow_s = self.stall_s = 0.0
        self._is_full = False
        self._dies_in = None
        self.files._faults.clear()

    def crash(self, *, is_power_loss: bool) -> None:
        """Simulate a crash; a power loss also drops some or all of the unsynced data."""
        self.is_dead = True
        self._dies_in = None
        self.dies_of_power_loss = False
        self.files.crash(self._rng, power=is_power_loss)
        self.marks.crash(random.Random(self.files.life), power=is_power_loss)

    def restart(self) -> None:
        """Prepare the disk for a new process."""
        self.is_dead = False
        self.is_faulty = self._is_full
        self.files.on_op = self._on_op

    def _on_op(self, operation: str) -> None:
        if self.is_dead:
            raise KilledError(f"{operation} by a dying process")
        if (
            self._is_full
            and operation.startswith(("write", "pad"))
            and operation.endswith("within")
        ):
            self.failed["disk full"] += 1
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if operation.startswith("sync") and operation.endswith("after"):
            if self.stall_s:
                self._stall(self.stall_s)
            self._spend(self._rng.uniform(*SYNC_S) + self.slow_s)
        if self._dies_in is not None:
            self._dies_in -= 1
            if self._dies_in <= 0:
                self._dies_in = None
                self.is_dead = True
                raise KilledError(operation)
