"""The rate of the Go client beside that of the load generator in C, on three nodes of this tree.

Each goroutine acquires and releases a lock of its own. The two programs take turns, and the ratios
compare the runs of one round. Figures are medians, with the smallest and the largest in brackets.
"""

import argparse
import json
import os
import resource
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.__main__ import spread, table
from benchmarks.machine import description
from benchmarks.peers.generator import compile_generator, generator_command, generator_environment
from benchmarks.peers.results import Load
from benchmarks.started import run_in_directory, say, started_nodes
from tests.support import go
from tools.programs import find

LATE_S_MAX = 60.0


class Result(NamedTuple):
    """Cycles per second, and the program's own processor time for each."""

    rate: float
    processor_us: float


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.go_client", description=__doc__)
    parser.add_argument("--goroutines", type=int, default=64, help="default 64")
    parser.add_argument("--rounds", type=int, default=7, help="runs of each program (default 7)")
    parser.add_argument("--seconds", type=float, default=5, help="of one run (default 5)")
    arguments = parser.parse_args()
    if min(arguments.goroutines, arguments.rounds, arguments.seconds) <= 0:
        parser.error("--goroutines, --rounds and --seconds must be more than 0")
    if find("go") is None:
        sys.exit("Go 1.25 or later is not installed (make programs)")
    return run_in_directory(partial(measure, arguments))


def measure(arguments: argparse.Namespace, directory: Path) -> None:
    print(f"{description()}\n{go.run('version')}load before: {os.getloadavg()[0]:.1f}\n")
    say("compiling")
    generator = compile_generator(directory)
    source = Path(__file__).with_name("go_load.go")
    program = go.build(source, directory / "go_load", is_optimised=True)
    load, seconds = Load("own", arguments.goroutines), arguments.seconds
    with started_nodes(directory) as nodes:
        ports, urls = list(nodes.http.values()), map(nodes.url, nodes.names)
        in_c = generator_command(generator, "gorilla", load, ports, seconds)
        in_go = [str(program), str(load.clients), str(seconds), *urls]
        runs = {
            "C generator": partial(run_load, in_c, generator_environment(load), seconds),
            "Go client": partial(run_load, in_go, {}, seconds),
        }
        results: dict[str, list[Result]] = {name: [] for name in runs}
        runs["C generator"]()  # warms the nodes up
        for number in range(arguments.rounds):
            for name in sorted(runs, reverse=number % 2 == 1):
                results[name].append(runs[name]())
    rows = [("", "cycles per second", "÷ C generator", "own processor time per cycle, µs")]
    for name, own in results.items():
        ratios = [one.rate / c.rate for one, c in zip(own, results["C generator"], strict=True)]
        rates, costs = zip(*own, strict=True)
        rows.append((name, spread(rates, ",.0f"), spread(ratios, ".2f"), spread(costs, ".0f")))
    print(table(rows), flush=True)


def run_load(command: Sequence[str], environment: Mapping[str, str], seconds: float) -> Result:
    """Run a program, which must have no failed cycle."""
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    printed = subprocess.check_output(command, env=environment, timeout=seconds + LATE_S_MAX)
    used_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s
    report = json.loads(printed)
    if report["errors"] or not report["count"]:
        sys.exit(f"{Path(command[0]).name} had failed cycles, or none: {report}")
    return Result(report["count"] / seconds, 1e6 * used_s / report["total"])


if __name__ == "__main__":
    sys.exit(main())
