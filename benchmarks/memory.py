"""Bytes of memory per held lock, waiter, session, slot and plain key: ``make bench-memory``."""

import argparse
import gc
import tracemalloc
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from gorilla.domain import codec
from gorilla.domain.commands import (
    ENTRY_VERSION,
    Acquire,
    Batch,
    Command,
    Entry,
    EntryStamp,
    IdempotentCommand,
    OpenSession,
)
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.costs.requests import Requests

_PER_ENTRY: Final = 1_000
_TTL_MS: Final = 600_000


def main() -> None:
    """Measure each, and print a table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.memory", description=__doc__)
    parser.add_argument("--thousands", type=int, default=100, help="how many of each (default 100)")
    thousands = parser.parse_args().thousands
    bytes_per = partial(_bytes_per, thousands * _PER_ENTRY)
    locks = [Acquire(f"jobs/{n:08}", "holder", _TTL_MS, f"held-{n}") for n in range(thousands)]
    rows = [
        ("held lock", bytes_per(_acquire, [])),
        ("waiter", bytes_per(_wait, locks)),
        ("session", bytes_per(_session, [])),
        ("slot, refused", bytes_per(lambda n: _numbered(n, "jobs/00000000"), locks)),
        ("slot and its lock", bytes_per(lambda n: _numbered(n, f"jobs/{n:08}"), [])),
        ("idempotency key, refused", bytes_per(lambda n: _once(n, "jobs/00000000"), locks)),
        ("idempotency key and its lock", bytes_per(lambda n: _once(n, f"jobs/{n:08}"), [])),
    ]
    for name, size in rows:
        print(f"{name:30} {size:6,} bytes")


def _acquire(n: int) -> Command:
    return Acquire(f"jobs/{n:08}", f"worker-{n:08}", _TTL_MS, f"secret-of-24-chars-{n:08}")


def _wait(n: int) -> Command:
    lock, secret = f"jobs/{n // 1_000:08}", f"secret-of-24-chars-{n:08}"
    return Acquire(lock, f"worker-{n:08}", _TTL_MS, secret, wait_ms=300_000)


def _session(n: int) -> Command:
    return OpenSession(f"secret-of-24-chars-{n:08}", f"worker-{n:08}", _TTL_MS)


def _numbered(n: int, lock: str) -> Command:
    return _once(n, lock, Requests(seed=n).acquire(lock).headers["Idempotency-Key"])


def _once(n: int, lock: str, key: str = "") -> Command:
    asked = Acquire(lock, f"worker-{n:08}", _TTL_MS, f"secret-of-24-chars-{n:08}")
    return IdempotentCommand(
        key or f"0b8f7a52-73d1-4b0e-9c55-{n:012}", n.to_bytes(16, "big"), asked
    )


def _bytes_per(count: int, make: Callable[[int], Command], before: Sequence[Command]) -> int:
    """Return how much a table grows by each of ``count`` commands."""
    table = LockTable()
    numbered = tuple(enumerate(before, start=1))
    table.apply(_entry(Batch("bench", 0, opens=True, commands=numbered), FEATURE_LEVEL))
    number = len(before)
    gc.collect()
    tracemalloc.start()
    for start in range(0, count, _PER_ENTRY):
        commands = tuple((number + n + 1, make(n)) for n in range(start, start + _PER_ENTRY))
        confirmed = number + start
        batch = Batch("bench", confirmed, opens=True, commands=commands)
        # Decode it as from the log, so that it shares no objects with its source.
        table.apply(_entry(codec.decode_batch(codec.encode_batch(batch))))
    table.apply(_entry(Batch("bench", number + count, opens=True, commands=())))
    del commands, batch
    gc.collect()
    grown, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return round(grown / count)


def _entry(batch: Batch, raises_to: int = 0) -> Entry:
    return Entry(ENTRY_VERSION, EntryStamp(1, 1, 1_700_000_000_000), (batch,), raises_to)


if __name__ == "__main__":
    main()
