"""Measures what locks cost that the Python client keeps alive: ``make bench-held LOCKS=100000``.

Three nodes run in the default configuration, with their history in PostgreSQL. One ``Client``
acquires the locks, extends them in the background for all the minutes, and releases them. A lock's
bytes are the growth of a node's resident memory since it was empty, so they include the retained
responses and events, and whatever the allocator has not returned.

``held``      locks that the nodes hold.
``lost``      locks that the client has lost so far.
``B/lock``    bytes per lock, on the node that has grown most.
"""

import argparse
import logging
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.history import default_cluster
from benchmarks.machine import description
from benchmarks.minutes import HEADINGS, SAMPLE_S, Gauges, build_parser, positive, print_row
from benchmarks.started import run_in_directory, say
from gorilla.client import Client, GorillaError, HeldLock

THREADS: Final = 16


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = build_parser("held", __doc__)
    parser.add_argument("--locks", type=positive, default=100_000, help="default 100000")
    parser.add_argument("--timeout", type=positive, default=300, help="seconds (default 300)")
    arguments = parser.parse_args()
    logging.getLogger("gorilla").setLevel(logging.CRITICAL)  # a line for each lost lock
    return run_in_directory(partial(measure, arguments), arguments.directory)


def measure(arguments: argparse.Namespace, directory: Path) -> None:
    print(f"{description()}\n", flush=True)
    with default_cluster(directory) as (nodes, database):
        gauges = Gauges(nodes, database)
        empty = gauges.memory_bytes()

        def bytes_per_lock(*, is_peak: bool = False) -> list[float]:
            sizes = zip(gauges.memory_bytes(is_peak=is_peak), empty, strict=True)
            return [(now - before) / arguments.locks for now, before in sizes]

        with Client(*map(nodes.url, nodes.names)) as client:
            held = acquire_all(client, arguments.locks, arguments.timeout)
            print_row(("minute", "held", "lost", "B/lock"), HEADINGS)
            began_s, keys_max = time.monotonic(), 0.0
            for minute in range(arguments.minutes + 1):
                while (left_s := began_s + minute * arguments.minute_s - time.monotonic()) > 0:
                    time.sleep(min(left_s, SAMPLE_S))
                    gauges.sample()
                lost = sum(lock.lost is not None for lock in held)
                keys_max = max(keys_max, gauges.highest("idempotency_keys"))
                figures = (minute, gauges.highest("locks_held"), lost, max(bytes_per_lock()))
                print_row([f"{figure:,.0f}" for figure in figures], gauges.cells())
            print()
            for name, is_peak in (("at the end", False), ("at the peak", True)):
                sizes = " ".join(f"{size:,.0f}" for size in bytes_per_lock(is_peak=is_peak))
                print(f"bytes per lock on each node, {name}: {sizes}")
            print(f"retained keys: at most {keys_max:,.0f}\nlost locks: {lost:,}", flush=True)
            say("the locks are released")
        print(f"held after the client has closed: {gauges.highest('locks_held'):,.0f}")
        print(gauges.check_history(arguments.locks), flush=True)


def acquire_all(client: Client, locks: int, timeout_s: int) -> list[HeldLock]:
    """Acquire the locks from several threads."""

    def acquire(number: int) -> HeldLock:
        return client.lock(f"jobs/{number:08}", timeout=timeout_s).acquire()

    say(f"{locks:,} locks are acquired")
    began_s = time.monotonic()
    with ThreadPoolExecutor(THREADS) as pool:
        try:
            held = list(pool.map(acquire, range(locks)))
        except GorillaError as error:
            raise SystemExit(f"a lock was not acquired: {error}") from error
    say(f"that took {time.monotonic() - began_s:.0f} s")
    return held


if __name__ == "__main__":
    sys.exit(main())
