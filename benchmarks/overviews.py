"""What an overview of a million locks and a search through them cost: ``make bench-overviews``.

A single node holds the locks. All requests use one connection, and a lock is acquired and released
between two overviews.

``CPU``      processor time of the node for one request: what it would take on an idle machine.
``answer``   the response time, which depends on what else the machine does.
``silence``  longest time in which the node did not respond to ``/_health`` meanwhile.
"""

import argparse
import http.client
import statistics
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks.machine import cpu_s, description
from benchmarks.restart import ANSWER_S_MAX, POLL_S, status, until
from benchmarks.sending import exchange
from benchmarks.started import run_in_directory, say
from tests.support.cluster.filled import fill
from tests.support.cluster.nodes import Nodes
from tests.support.costs.requests import Request, Requests

ROUNDS: Final = 200


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.overviews",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--locks", type=int, default=1_000_000)
    locks = parser.parse_args().locks
    print(description(), flush=True)
    return run_in_directory(partial(measure_all, locks))


def measure_all(locks: int, directory: Path) -> None:
    nodes = Nodes(directory, 1)
    try:
        say(f"{locks:,} locks are written")
        fill(nodes, locks, "snapshot")
        nodes.start()
        (name,) = nodes.names
        port, pid = nodes.http[name], nodes.processes[name].pid
        until(lambda: status(port, "/_ready") == 200, nodes)
        time.sleep(2)  # after the start, it still frees memory
        node = MeasuredNode(port, pid)
        node.measure("one lock", "/api/v1/locks/none?consistency=stale", ROUNDS)
        node.measure("first overview", "/api/v1/overview", 1)
        node.measure("next overviews", "/api/v1/overview", ROUNDS, node.change)
        node.measure("search that finds nothing", "/api/v1/search?q=nowhere%20at%20all", 5)
    finally:
        nodes.close()


class MeasuredNode:
    """A connection to a node, which measures the node's cost of requests."""

    def __init__(self, port: int, pid: int) -> None:
        self._port = port
        self._pid = pid
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=ANSWER_S_MAX)
        self._requests = Requests()

    def get(self, path: str) -> bytes:
        self._connection.request("GET", path)
        response = self._connection.getresponse()
        content = response.read()
        assert response.status < 300, content
        return content

    def send_batch(self, requests: list[Request]) -> list[Any]:
        """Send requests as one batch, and return their results."""
        body = {"operations": [request.as_operation() for request in requests]}
        return exchange(self._connection, self._requests.build("POST", "batch", body))["results"]

    def change(self) -> None:
        """Acquire a lock and release it."""
        grant = exchange(self._connection, self._requests.acquire("bench"))
        exchange(self._connection, self._requests.release("bench", grant["token"]))

    def measure(
        self, what: str, path: str, rounds: int, between: Callable[[], None] = lambda: None
    ) -> None:
        answers_s, spent_s = [], []
        with HealthProbe(self._port) as silence:
            for _ in range(rounds):
                between()
                before_s, started_s = cpu_s(self._pid), time.monotonic()
                self.get(path)
                answers_s.append(time.monotonic() - started_s)
                spent_s.append(cpu_s(self._pid) - before_s)
        print(
            f"{what:26} CPU {statistics.mean(spent_s) * 1_000:8.1f} ms"
            f"  answer {statistics.median(answers_s) * 1_000:8.1f} ms"
            f"  silence {silence.longest_s * 1_000:6.0f} ms",
            flush=True,
        )


class HealthProbe(threading.Thread):
    """Polls a node's ``/_health``, and records the longest response time."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self._port = port
        self._is_over = threading.Event()
        self.longest_s = 0.0

    def __enter__(self) -> "HealthProbe":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self.join()

    def run(self) -> None:
        while not self._is_over.wait(POLL_S):
            asked_s = time.monotonic()
            assert status(self._port, "/_health") == 200
            self.longest_s = max(self.longest_s, time.monotonic() - asked_s)


if __name__ == "__main__":
    sys.exit(main())
