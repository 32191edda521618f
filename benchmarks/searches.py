"""What searching, pruning and writing a large history cost PostgreSQL: ``make bench-history``.

The same rows are measured on the tables of 0.3.0 (0004), and again after the migration. They cover
29 days: most holds are short, some last minutes or days, and 1 % ends abnormally.

``ms``       processor time of PostgreSQL, the least of three runs.
``buffers``  pages of 8 kB that it accessed in the history's tables and indexes.

``--disk`` instead measures the size of the holds table at its row limit, under steady pruning.
"""

import argparse
import asyncio
import shutil
import sys
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from benchmarks.machine import description
from benchmarks.started import run_in_directory, say
from gorilla.service.history.records import (
    EndedBy,
    HistoryChanges,
    HistoryQuery,
    HistoryStart,
    Hold,
    Retention,
    WriterTerm,
)
from gorilla.service.history.writer import EVENTS_PER_BATCH_MAX, PRUNED_ROWS_PER_STEP_MAX
from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from gorilla.storage.history import PostgresHistory
from tests.support.storage.large_history import CLUSTER, fill, what_happened
from tests.support.storage.postgres import FAST, execute

RUNS: Final = 3
TURNOVERS: Final = 4
HOLDS_PER_LOCK: Final = 2_000
VACUUMS_PER_TURNOVER: Final = 5
"""By default, autovacuum starts when a fifth of a table's rows are dead."""
WRITER: Final = WriterTerm(CLUSTER, 1)

_BUFFERS: Final = text(
    "SELECT pg_backend_pid(), sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class"
    " WHERE relname LIKE 'history%'"
)


class MeasuredHistory(PostgresHistory):
    """Adds up the processor time and the buffers of its transactions."""

    cpu_ms = 0.0
    buffers = 0

    @asynccontextmanager
    async def transaction(self, statement_ms: int) -> AsyncIterator[AsyncConnection]:
        async with super().transaction(max(statement_ms, 25_000)) as connection:
            # The work of parallel workers would not be counted.
            await connection.execute(text("SET LOCAL max_parallel_workers_per_gather = 0"))
            pid, buffers = (await connection.execute(_BUFFERS)).one()
            cpu_ms = _cpu_ms(pid)
            yield connection
            self.cpu_ms += _cpu_ms(pid) - cpu_ms
            self.buffers += int((await connection.execute(_BUFFERS)).one()[1] - buffers)

    async def cost(self, work: Callable[[], Awaitable[object]]) -> str:
        runs = []
        for _ in range(RUNS):
            self.cpu_ms, self.buffers = 0.0, 0
            await work()
            runs.append((self.cpu_ms, self.buffers))
        return "{:8.0f} {:9,}".format(*min(runs))


def _cpu_ms(pid: int) -> float:
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


async def search(history: PostgresHistory, queries: list[HistoryQuery]) -> None:
    for query in queries:
        await history.find(CLUSTER, query)


async def write(history: PostgresHistory, *, is_long: bool) -> None:
    """Write a batch of holds: complete, or their grants first and then their ends."""
    now_ms = time.time_ns() // 1_000_000
    state = await history.state(CLUSTER)
    assert state is not None
    end = {"ended_ms": now_ms + (5_000 if is_long else 5), "ended_by": EndedBy.RELEASED}
    steps = [(True, {}), (False, end)] if is_long else [(True, end)]
    for number, (is_grant, fields) in enumerate(steps, state.number):
        holds = tuple(
            Hold(
                fencing_token=(state.number << 32) + one,
                resource=f"team-{one % 10}/lock-{one % 500}",
                owner=f"worker-{one % 50}",
                granted_ms=now_ms,
                is_grant_known=is_grant,
                **fields,
            )
            for one in range(EVENTS_PER_BATCH_MAX)
        )
        changes = HistoryChanges(last_number=number + 1, last_ms=now_ms, holds=holds, waits=())
        await history.append(WRITER, number, changes)


async def costs(url: str, rows: int) -> dict[str, str]:
    history = MeasuredHistory(url)
    night_ms = time.time_ns() // 1_000_000 - 30_000_000
    searches = {
        "What happened: latest": what_happened(None),
        "What happened: last night": what_happened(night_ms),
        "What happened: latest, a team": what_happened(None, "team-3/"),
        "What happened: last night, a team": what_happened(night_ms, "team-3/"),
        "history --at": [HistoryQuery(at_ms=night_ms)],
        "history LOCK --at": [HistoryQuery(at_ms=night_ms, resource="team-3/lock-3")],
    }
    work = {name: partial(search, history, queries) for name, queries in searches.items()} | {
        f"write {EVENTS_PER_BATCH_MAX:,} short holds": partial(write, history, is_long=False),
        f"grant, then end {EVENTS_PER_BATCH_MAX:,} holds": partial(write, history, is_long=True),
        f"prune {PRUNED_ROWS_PER_STEP_MAX:,} rows": partial(
            history.prune, WRITER, Retention(days=30, rows=rows // 2), PRUNED_ROWS_PER_STEP_MAX
        ),
    }
    try:
        return {name: await history.cost(one) for name, one in work.items()}
    finally:
        await history.close()


def measure(server: EmbeddedPostgres, rows: int) -> None:
    execute(server.url(), f"CREATE DATABASE rows_{rows}")
    url = server.url(f"rows_{rows}")
    migrating.upgrade(url, "0004")
    say(f"writing {rows:,} rows")
    fill(url, rows)
    size = "SELECT pg_total_relation_size('history_holds') >> 20"
    before, [(before_mib,)] = asyncio.run(costs(url, rows)), execute(url, size)
    started_s = time.monotonic()
    migrating.upgrade(url)
    migration_s = time.monotonic() - started_s
    after, [(after_mib,)] = asyncio.run(costs(url, rows)), execute(url, size)
    print(f"\n{f'{rows:,} rows':34} 0004: ms   buffers  0005: ms   buffers")
    for name, cost in before.items():
        print(f"{name:34} {cost}  {after[name]}")
    print(f"migration: {migration_s:.1f} s; holds: {before_mib} MiB, then {after_mib} MiB")


def make_holds(first_token: int, locks: int, *, is_grant: bool, is_end: bool) -> tuple[Hold, ...]:
    """Return the grants, the ends or both of a batch of holds."""
    now_ms = time.time_ns() // 1_000_000
    held_ms = 5 if is_grant else 5_000
    end = {"ended_ms": now_ms + held_ms, "ended_by": EndedBy.RELEASED, "held_ms": held_ms}
    return tuple(
        Hold(
            fencing_token=token,
            resource=f"team-{token % locks % 10}/lock-{token % locks}",
            owner=f"worker-{token % 50}",
            granted_ms=now_ms,
            is_grant_known=is_grant,
            slots=1,
            session=0,
            waited_ms=0,
            until_ms=now_ms + 60_000,
            extensions=0,
            timeout_ms=60_000,
            **(end if is_end else {}),
        )
        for token in range(first_token, first_token + EVENTS_PER_BATCH_MAX)
    )


async def measure_disk(url: str, rows: int, *, is_long: bool) -> list[int]:
    """Return the MiB per million holds when the row limit is reached, and after each turnover."""
    history, writer = PostgresHistory(url), WriterTerm(uuid.uuid4().hex, 1)
    steps = [(True, False), (False, True)] if is_long else [(True, True)]
    batches = max(VACUUMS_PER_TURNOVER * 2, rows // EVENTS_PER_BATCH_MAX)
    keep = Retention(days=30, rows=batches * EVENTS_PER_BATCH_MAX)
    # The end of a long hold leaves a dead row too.
    batches_per_vacuum = batches // (VACUUMS_PER_TURNOVER * len(steps))
    sizes_mib = []
    try:
        start = HistoryStart(number=0, at_ms=0, is_whole=True, fencing_floor=0)
        state = await history.begin(writer, start)
        for batch in range(1, batches * (1 + TURNOVERS) + 1):
            for is_grant, is_end in steps:
                first_token, locks = batch * EVENTS_PER_BATCH_MAX, keep.rows // HOLDS_PER_LOCK
                holds = make_holds(first_token, locks, is_grant=is_grant, is_end=is_end)
                changes = HistoryChanges(
                    last_number=state.number + 1, last_ms=0, holds=holds, waits=()
                )
                state = await history.append(writer, state.number, changes)
            while (
                await history.prune(writer, keep, PRUNED_ROWS_PER_STEP_MAX)
                == PRUNED_ROWS_PER_STEP_MAX
            ):
                continue
            if batch % batches_per_vacuum == 0:
                execute(url, "VACUUM history_holds")
            if batch % batches == 0:
                [(size,)] = execute(url, "SELECT pg_total_relation_size('history_holds')")
                sizes_mib.append(int(str(size)) * 1_000_000 // keep.rows >> 20)
    finally:
        await history.close()
    return sizes_mib


def print_disk_sizes(server: EmbeddedPostgres, rows: int) -> None:
    for kind in ("short", "long"):
        execute(server.url(), f"CREATE DATABASE {kind}_{rows}")
        url = server.url(f"{kind}_{rows}")
        migrating.upgrade(url)
        sizes_mib = asyncio.run(measure_disk(url, rows, is_long=kind == "long"))
        print(
            f"{rows:,} {kind} holds, MiB per million after each turnover: {sizes_mib}", flush=True
        )


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.searches",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rows", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--disk", action="store_true")
    chosen = parser.parse_args()
    print(description(), flush=True)

    def measure_all(directory: Path) -> None:
        server = EmbeddedPostgres(directory / "postgres", settings=FAST)
        try:
            server.start()
            for rows in chosen.rows:
                (print_disk_sizes if chosen.disk else measure)(server, rows)
        finally:
            server.stop()
            # It is elsewhere if the server's account can't enter the tree.
            shutil.rmtree(server.directory, ignore_errors=True)

    return run_in_directory(measure_all)


if __name__ == "__main__":
    sys.exit(main())
