"""Measures a cluster's useful throughput under overload.

``python -m benchmarks.overload --rate 2,4 --crowd 4000`` first measures the capacity of three nodes
with 64 clients that never give up. Then clients with a timeout offer the given multiples of that
capacity: each starts a cycle (acquire, then release) on its own schedule, regardless of the
previous one, and hangs up when it takes longer than ``--patience``. ``--crowd N`` lets N clients
retry at once after every failure, ignoring ``Retry-After``. The load is a small C program, because
a slow load generator would hang up on nodes that respond in time.

``cycles/s``   cycles completed within the clients' timeout, and their share of the capacity.
``refused``    responses with status 503, per second.
``given up``   cycles that timed out, per second.
``errors``     other failures, per second.
``health``     how long ``/_health`` took over a connection of its own: p99 and longest (ms).
``held up``    the load generator's longest scheduling delay (ms). A value near the timeout makes
               the figures worse than they are.
"""

import argparse
import http.client
import sys
import threading
import time
from functools import partial
from pathlib import Path

from benchmarks.machine import description
from benchmarks.overload.crowd import Crowd
from benchmarks.started import run_in_directory, started_nodes
from tests.support.costs.requests import KEYS

STEADY_CLIENTS = 64
STEADY_TIMEOUT_S = 10.0
PROBE_EVERY_S = 0.05
PROBE_S_MAX = 30.0


class Probe(threading.Thread):
    """Repeatedly requests one node's ``/_health``, as a liveness probe does."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.port = port
        self.took_s = [0.0]
        self.is_over = threading.Event()

    def run(self) -> None:
        while not self.is_over.wait(PROBE_EVERY_S):
            asked_s = time.perf_counter()
            connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PROBE_S_MAX)
            try:
                connection.request("GET", "/_health")
                assert connection.getresponse().status == 200
            finally:
                connection.close()
            self.took_s.append(time.perf_counter() - asked_s)


class Bench:
    """Runs loads on one cluster, one after the other."""

    def __init__(self, crowd: Crowd) -> None:
        self.crowd = crowd
        self.best = 0.0

    def load(self, name: str, clients: int, rate: float, patience_s: float) -> None:
        """Run a load and print its row; the first load is the baseline for the others."""
        probes = [Probe(port) for port in self.crowd.ports]
        for probe in probes:
            probe.start()
        found = self.crowd.ask(clients, rate, patience_s)
        for probe in probes:
            probe.is_over.set()
            probe.join()
        took_s = sorted(took_s for probe in probes for took_s in probe.took_s)
        done, refused, given_up, errors = (
            found[key] / self.crowd.seconds for key in ("done", "refused", "given_up", "errors")
        )
        self.best = self.best or done
        print(
            f"{name:18} {done:8,.0f} {done / self.best:5.0%} {refused:8,.0f} {given_up:9,.0f}"
            f" {errors:7,.0f} {took_s[int(len(took_s) * 0.99)] * 1e3:9,.0f}"
            f" {took_s[-1] * 1e3:6,.0f} {found['late_ms']:8,.0f}",
            flush=True,
        )


def measure(arguments: argparse.Namespace, directory: Path) -> None:
    print(description(), flush=True)
    with started_nodes(directory, arguments.nodes) as nodes:
        bench = Bench(
            Crowd(directory, list(nodes.http.values()), arguments.seconds, arguments.keys)
        )
        print(f"\n{'':18} cycles/s        refused  given up  errors    health        held up")
        bench.load("at its best", STEADY_CLIENTS, 0, STEADY_TIMEOUT_S)
        for times in arguments.rate:
            rate = times * bench.best
            clients = max(STEADY_CLIENTS, round(rate * arguments.patience))
            bench.load(f"{times:g} times as much", clients, rate, arguments.patience)
        for clients in arguments.crowd:
            bench.load(f"a crowd of {clients:,}", clients, 0, arguments.patience)
        views = [nodes.ask(name, "/api/v1/cluster", PROBE_S_MAX) for name in nodes.names]
        print(f"terms at the end: {[view and view['term'] for view in views]}", flush=True)


def numbers(text: str) -> list[float]:
    return [float(part) for part in text.split(",") if part]


def counts(text: str) -> list[int]:
    return [int(number) for number in numbers(text)]


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.overload",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rate", type=numbers, default=[2.0, 4.0])
    parser.add_argument("--crowd", type=counts, default=[4_000])
    parser.add_argument("--patience", type=float, default=0.4)
    parser.add_argument("--seconds", type=float, default=8.0)
    parser.add_argument("--keys", choices=KEYS, default="numbered")
    return run_in_directory(partial(measure, parser.parse_args()))


if __name__ == "__main__":
    sys.exit(main())
