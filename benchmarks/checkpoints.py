"""Time, memory and snapshots with many checkpoints: ``python -m benchmarks.checkpoints``.

Times are processor times of one lock table, without the network and the disk.
"""

import argparse
import gc
import time
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from gorilla.domain import codec
from gorilla.domain.commands import (
    ENTRY_VERSION,
    Acquire,
    AcquireV4,
    Batch,
    Command,
    DueTime,
    Entry,
    EntryStamp,
    ReleaseWithOutcome,
    SaveCheckpoint,
    WorkOutcome,
)
from gorilla.domain.labels import scheduled_label
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.domain.versions import JOBS_LEVEL

T = TypeVar("T")

_STAMP: Final = EntryStamp(1, 1, 1_700_000_000_000)
_PER_ENTRY: Final = 1_000


def main() -> None:
    """Measure each size, and print a table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.checkpoints", description=__doc__)
    parser.add_argument(
        "--thousands", type=int, default=100, help="maximum number of checkpoints, in thousands"
    )
    most = parser.parse_args().thousands * 1_000
    if most <= 0:
        parser.error("--thousands must be at least 1")
    save_count, run_count = most // 10, most // 5
    print("checkpoints  value  memory MB  save µs  freeze ms  longest step ms  all ms  MB  load ms")
    # By default, the last size reaches the limits on both the number and the bytes of checkpoints.
    for count, size in ((most // 10, 100), (most // 10, 4_096), (most, 100), (most, 640)):
        feeder, grown = _grown(_checkpoints(count, size))
        lock = f"jobs/{count // 2:08}"
        feeder.feed(iter([Acquire(lock, "worker", 600_000, "secret")]))
        saves = (SaveCheckpoint(lock, "secret", b"7" * size, n + 1) for n in range(save_count))
        _, save_ms = _timed(partial(feeder.feed, saves))
        frozen, freeze_ms = _timed(feeder.table.freeze)
        steps, chunks, lengths = frozen.steps(), [], []
        while (step := _timed(partial(next, steps, b"")))[0] != b"":
            chunks.append(step[0] or b"")
            lengths.append(step[1])
        _, load_ms = _timed(partial(LockTable.load, chunks))
        print(
            f"{count:11,} {size:6,} {grown / 1e6:10.1f} {save_ms * 1e3 / save_count:8.1f}"
            f" {freeze_ms:10.1f} {max(lengths):16.1f} {sum(lengths):7.0f}"
            f" {sum(map(len, chunks)) / 1e6:3.0f} {load_ms:8.0f}"
        )
    feeder, grown = _grown(_labels(run_count))
    chunks = list(feeder.table.freeze().chunks())
    _, load_ms = _timed(partial(LockTable.load, chunks))
    print(
        f"a scheduled run: {grown / run_count:.0f} bytes, {sum(map(len, chunks)) / run_count:.0f}"
        f" in a snapshot, {load_ms * 1e3 / run_count:.1f} µs to load"
    )


class _Feeder:
    """A lock table, fed with numbered batches of commands as a node would send them."""

    def __init__(self) -> None:
        # Every lock that was ever held costs its remembered fencing token, with or without these.
        self.table = LockTable(bounds=Bounds(remembered_fencing_tokens=0, events=0))
        self.table.apply(Entry(ENTRY_VERSION, _STAMP, (), JOBS_LEVEL))
        self._sent = 0

    def feed(self, commands: Iterator[Command]) -> None:
        while some := tuple(enumerate(islice(commands, _PER_ENTRY), self._sent + 1)):
            batch = Batch("bench", self._sent, opens=True, commands=some)
            # Decode it as from the log, so that it shares no objects with its source.
            batch = codec.decode_batch(codec.encode_batch(batch))
            self.table.apply(Entry(ENTRY_VERSION, _STAMP, (batch,)))
            self._sent += len(some)


def _checkpoints(count: int, size: int) -> Iterator[Command]:
    for n in range(count):
        yield Acquire(f"jobs/{n:08}", f"worker-{n:08}", 600_000, "secret")
        yield SaveCheckpoint(f"jobs/{n:08}", "secret", b"7" * size, releases=True)


def _labels(count: int) -> Iterator[Command]:
    for n in range(count):
        lock = f"jobs/{n // 100:08}"
        owner, due_ms = f"deploy@worker-7.example.org/{n:06}-9f3a61c2", _STAMP.wall_ms + n
        due = DueTime("0 22 * * *", "Europe/Berlin", 0, due_ms, due_ms, due_ms - 1)
        label = scheduled_label(f"2025-05-04T{n:05}", due.expression)
        yield AcquireV4((lock,), owner, 600_000, "secret", once_for=label, due=due)
        yield ReleaseWithOutcome(lock, "secret", WorkOutcome(succeeded=True, exit_code=0))


def _grown(commands: Iterator[Command]) -> tuple[_Feeder, int]:
    """Return a table after these commands, and the bytes by which they made it grow."""
    feeder = _Feeder()
    tracemalloc.start()
    feeder.feed(commands)
    gc.collect()
    grown, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return feeder, grown


def _timed(work: Callable[[], T]) -> tuple[T, float]:
    """Return the result of ``work``, and its processor time in milliseconds."""
    started = time.process_time()
    return work(), (time.process_time() - started) * 1_000


if __name__ == "__main__":
    main()
