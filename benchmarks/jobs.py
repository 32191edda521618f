"""What 2,000 and 20,000 scheduled jobs cost a node: ``make bench-jobs``.

A node of its own gets the jobs through its API. Each job has its own daily time, and has run on
each of the last days; a tenth missed the last two. The columns are those of ``bench-overviews``.
"""

import argparse
import re
import sys
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks.machine import cpu_s, description
from benchmarks.overviews import HealthProbe, MeasuredNode
from benchmarks.restart import status, until
from benchmarks.started import run_in_directory
from tests.support.cluster.nodes import Nodes
from tests.support.costs.requests import Request, Requests

ZONES: Final = ("Europe/Berlin", "America/New_York", "UTC")
PER_BATCH: Final = 100
ROUNDS: Final = 10
IDLE_S: Final = 20


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.jobs",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--jobs", type=int, nargs="+", default=[2_000, 20_000])
    parser.add_argument("--runs", type=int, default=10, help="past runs of each job")
    given = parser.parse_args()
    print(description(), flush=True)
    return max(run_in_directory(partial(measure_all, jobs, given.runs)) for jobs in given.jobs)


def measure_all(jobs: int, runs: int, directory: Path) -> None:
    nodes = Nodes(directory, 1)
    try:
        nodes.start()
        (name,) = nodes.names
        port, pid = nodes.http[name], nodes.processes[name].pid
        until(lambda: status(port, "/_ready") == 200, nodes)
        node, empty_mb, empty_s = MeasuredNode(port, pid), _resident_mb(pid), cpu_s(pid)
        threads = [Requests() for _ in range(PER_BATCH)]
        for days_ago in reversed(range(runs)):
            for first in range(0, jobs, PER_BATCH):
                _run(node, threads, range(first, min(jobs, first + PER_BATCH)), days_ago)
        run_ms = (cpu_s(pid) - empty_s) * 1_000 / (jobs * runs)
        print(f"\n{jobs:,} jobs with {runs} runs each: CPU {run_ms:.2f} ms for a run")
        time.sleep(IDLE_S)  # the node stores its snapshot, and judges the last runs
        before_s = cpu_s(pid)
        with HealthProbe(port) as silence:
            time.sleep(IDLE_S)
        share = (cpu_s(pid) - before_s) / IDLE_S
        print(f"at rest: {share:.1%} of a processor, silence {silence.longest_s * 1_000:.0f} ms")
        print(f"memory: {_resident_mb(pid) - empty_mb:.0f} MB more than an empty node")
        node.measure("one job", "/api/v1/jobs/team-1%2Fjob-1", ROUNDS)
        node.measure("a team's problems", "/api/v1/jobs?prefix=team-0/&state=problem", ROUNDS)
        node.measure("the worst 100", "/api/v1/jobs", ROUNDS)
        node.measure("overview", "/api/v1/overview", ROUNDS, node.change)
        print(msgspec.json.decode(node.get("/api/v1/jobs?limit=1"))["counts"])
    finally:
        nodes.close()


def _run(node: MeasuredNode, threads: list[Requests], numbers: range, days_ago: int) -> None:
    """Let each of these jobs run once."""
    now = datetime.now(UTC)
    jobs = {number: f"team-{number % 20}%2Fjob-{number}" for number in numbers}
    starts = [
        threads[number % PER_BATCH].acquire(
            job,
            owner=f"deploy@worker-{number % 50}.example.org/{number + days_ago}-9f3a61c2",
            schedule=f"{number % 60} {number // 60 % 24} * * *",
            timeZone=ZONES[number // 1_440 % len(ZONES)],
            startedAt=(now - timedelta(days_ago + 2 * (number % 10 == 0))).isoformat(),
        )
        for number, job in jobs.items()
    ]
    releases = [
        threads[number % PER_BATCH].release_at(f"locks/{job}/{grant['token']}?exitCode=0")
        for (number, job), grant in zip(jobs.items(), _batch(node, starts), strict=True)
        if "token" in grant  # at a change of summer time, two starts may have one due time
    ]
    _batch(node, releases)


def _batch(node: MeasuredNode, requests: list[Request]) -> list[Any]:
    bodies = [result.get("body") or {} for result in node.send_batch(requests)]
    assert all(body.get("code") in {None, "already_done"} for body in bodies), bodies
    return bodies


def _resident_mb(pid: int) -> float:
    found = re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert found is not None
    return int(found[1]) * 1_024 / 1e6


if __name__ == "__main__":
    sys.exit(main())
