"""Measures what a program gains from batch requests, on three durable nodes.

It does the same work alternately by single calls and by batches, and prints medians and their
ratios:

``operations``  locks are acquired and released over one connection. How many operations a second,
                and the nodes' processor time per 1,000 of them.
``kept alive``  the Python client holds locks with a ``timeout`` of 3 s, so each is extended once a
                second. What that takes of the processor time of the program, and of the nodes, in a
                second.

Both ways share the machine in one run, so the ratios say more than the figures.
"""

import argparse
import http.client
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks.machine import cpu_s, description, fdatasync_ms
from benchmarks.sending import exchange
from benchmarks.started import run_in_directory, say, started_nodes
from gorilla.client import Client
from tests.support.cluster.nodes import Nodes
from tests.support.costs.requests import Request, Requests

LEASE_S: Final = 3.0
SETTLE_S: Final = 1.5
"""Time to skip the first extensions, whose timing still follows that of the acquires."""

KEPT_S: Final = 4.0

SINGLE: Final = "single"
BATCH: Final = "batch"


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.batches",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--locks", type=int, default=200, help="locks held at once (default 200)")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each kind (default 5)")
    arguments = parser.parse_args()
    return run_in_directory(partial(measure, arguments.locks, arguments.rounds))


def measure(locks: int, rounds: int, directory: Path) -> None:
    print(f"{description()}; fdatasync {fdatasync_ms(directory):.2f} ms (median)", flush=True)
    with started_nodes(directory) as nodes:
        say(f"{locks} locks are acquired and released")
        compare(("operations/s", "CPU of nodes, s"), rounds, partial(operate, nodes, locks))
        say(f"{locks} locks are kept alive")
        compare(("CPU of program, s", "CPU of nodes, s"), rounds, partial(keep_alive, nodes, locks))


def compare(names: Sequence[str], rounds: int, work: Callable[[str], tuple[float, float]]) -> None:
    """Measure single calls and batches alternately; a ratio above 1 favours batches."""
    found: dict[str, list[tuple[float, float]]] = {SINGLE: [], BATCH: []}
    for _ in range(rounds):
        for way, figures in found.items():
            figures.append(work(way))
    for name, *both in zip(names, *(zip(*found[way], strict=True) for way in found), strict=True):
        single, batch = map(statistics.median, both)
        ratio = batch / single if name.endswith("/s") else single / batch
        print(
            f"{name:18} single {single:9,.3f}  batch {batch:9,.3f}  ratio {ratio:.1f}", flush=True
        )


def operate(nodes: Nodes, locks: int, way: str) -> tuple[float, float]:
    """Acquire and release locks; return operations per second, and CPU seconds per 1,000."""
    connection = http.client.HTTPConnection("127.0.0.1", nodes.http[nodes.names[0]])
    ask = partial(send_as_batch if way == BATCH else send_singly, connection)
    # The operations of a batch are in flight together, so each has a slot of its own.
    threads = [Requests() for _ in range(locks)] if way == BATCH else [Requests()] * locks
    count, before_s, began_s = 0, nodes_cpu_s(nodes), time.perf_counter()
    while time.perf_counter() < began_s + 1.0:
        given = ask([thread.acquire(f"bench-{n}") for n, thread in enumerate(threads)])
        ask([threads[n].release(lock["resource"], lock["token"]) for n, lock in enumerate(given)])
        count += 2 * locks
    took_s = time.perf_counter() - began_s
    connection.close()
    return count / took_s, (nodes_cpu_s(nodes) - before_s) / count * 1_000


def send_singly(connection: http.client.HTTPConnection, asked: Sequence[Request]) -> list[Any]:
    return [exchange(connection, one) for one in asked]


def send_as_batch(connection: http.client.HTTPConnection, asked: Sequence[Request]) -> list[Any]:
    operations = [request.as_operation() for request in asked]
    answer = exchange(connection, Requests().build("POST", "batch", {"operations": operations}))
    assert all(result["status"] in {200, 204} for result in answer["results"]), answer
    return [result.get("body") for result in answer["results"]]


def keep_alive(nodes: Nodes, locks: int, way: str) -> tuple[float, float]:
    """Keep locks alive for a while; return the CPU share of this process and of the nodes."""
    with Client(*map(nodes.url, nodes.names)) as client:
        if way == SINGLE:
            refused = client._registry.keeper.batches._unbatched_until_s  # noqa: SLF001
            refused.update(dict.fromkeys(client.settings.endpoints, float("inf")))
        held = [client.lock(f"kept-{number}", timeout=LEASE_S).acquire() for number in range(locks)]
        time.sleep(SETTLE_S)
        before_s = time.process_time(), nodes_cpu_s(nodes)
        time.sleep(KEPT_S)
        after_s = time.process_time(), nodes_cpu_s(nodes)
        assert all(lock.lost is None for lock in held)
    return (after_s[0] - before_s[0]) / KEPT_S, (after_s[1] - before_s[1]) / KEPT_S


def nodes_cpu_s(nodes: Nodes) -> float:
    return sum(cpu_s(process.pid) for process in nodes.processes.values())


if __name__ == "__main__":
    sys.exit(main())
