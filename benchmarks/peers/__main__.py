"""Acquires and releases a second beside etcd and ZooKeeper, three durable nodes of each.

Gorilla runs as under ``make run``: with a durable PostgreSQL, to which it writes the history. The
load is a small C program that speaks each service's own protocol: REST to Gorilla and to the JSON
gateway of etcd, and to ZooKeeper the recipe of its manual. The leases of etcd and the sessions of
ZooKeeper are opened before a run and closed after it.

Each service is started once and loaded in windows of ten seconds, with own locks and with one lock,
until both rates are steady: the last three windows are at most 5 % faster and 10 % slower than the
three before. Then the services take turns, so that a slow minute hits them all. The others are idle
meanwhile, not paused, which would cost them their leader. A turn ends when the history is written
and the service has come to rest. The default run takes about eleven minutes.

Figures are medians of the rounds, with the smallest and the largest in brackets.

``one lock``  all clients want the same one, and wait for it; otherwise each has its own.
``/s``        cycles (acquire, then release) a second, each client beginning the next one at once.
``to …``      the rate divided by that service's in the same round.
``p99``       milliseconds for a cycle at half the rate of the slowest service in the round, counted
              from when the cycle was due: whoever stands still is charged for all that had to wait.
``others``    the share of one processor that the idle services took during these runs.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from benchmarks.__main__ import counts, spread, table
from benchmarks.load import Figures
from benchmarks.machine import description, family_cpu_s, fdatasync_ms
from benchmarks.peers.clusters import Service, etcd, gorilla, zookeeper
from benchmarks.peers.plot import Rates, plot
from benchmarks.peers.warm_up import warm_up
from benchmarks.programs import compiled
from benchmarks.started import run_in_directory, say

SOURCES = Path(__file__).parent
LOAD_S_MAX = 60.0
RATE_PART = 0.5
PEERS = ("etcd", "zookeeper")
TITLES = {
    "gorilla": "Gorilla",
    "gorilla secured": "with TLS and tokens",
    "gorilla before": "Gorilla {version}",
    "etcd": "etcd",
    "zookeeper": "ZooKeeper",
}
"""The services in the plot, in its order."""

Start = Callable[[Path], AbstractContextManager[Service]]
Case = tuple[int, str]
"""How many clients there are, and whether they want ``ONE`` lock or their ``OWN``."""

WINDOW_S = 10.0
WINDOW: dict[Case, float] = {(64, "OWN"): 0.65, (16, "ONE"): 0.35}
"""The loads of a window of the warm-up, and their shares of it."""
RAMP_S = 0.25
"""What load.c runs before it counts."""

REST_S = 0.2
REST_CPU_PART = 0.15
REST_S_MAX = 5.0


@dataclass
class Cell:
    """What the rounds gave for one service in one case."""

    rates: list[float] = field(default_factory=list)
    p99_ms: list[float] = field(default_factory=list)
    errors: int = 0
    seconds: float = 0.0
    others_cpu_s: float = 0.0


class Bench:
    """Running services, and what their rounds gave."""

    def __init__(self, program: Path, services: dict[str, Service], seconds: float) -> None:
        self.program = program
        self.services = services
        self.seconds = seconds
        self.cells: dict[tuple[str, Case], Cell] = defaultdict(Cell)

    def warm(self, name: str, seconds_max: float) -> str:
        """Load a service until it is steady; return a line on how that went."""
        window_s = min(WINDOW_S, seconds_max)

        def window() -> list[float]:
            runs = [
                self.load(name, case, window_s * part - RAMP_S) for case, part in WINDOW.items()
            ]
            rates = [run.count / run.seconds for run in runs]
            say(f"{name} warms up: {' and '.join(f'{rate:,.0f}' for rate in rates)} a second")
            return rates

        found = warm_up(window, int(seconds_max / window_s))
        self.rest(name)
        rates = "; ".join(
            f"{label(case)}: from {one[0]:,.0f} to {one[-1]:,.0f}/s"
            for case, one in zip(WINDOW, found.rates, strict=True)
        )
        verdict = "steady" if found.is_steady else "NOT steady"
        version = self.services[name].version
        return f"{name} {version}: {verdict} after {found.windows * window_s:g} s ({rates})"

    def round(self, cases: list[Case]) -> None:
        """Measure the rate of each case, and its time at a rate that all services bear."""
        for case in cases:
            say(f"clients: {label(case)}")
            cells = {name: self.cells[name, case] for name in self.services}
            for name, cell in cells.items():
                figures = self.turn(name, case)
                cell.rates.append(figures.count / figures.seconds)
            rate = RATE_PART * min(cell.rates[-1] for cell in cells.values())
            for name, cell in cells.items():
                cell.p99_ms.append(self.turn(name, case, rate).p99_ms)

    def turn(self, name: str, case: Case, rate: float = 0.0) -> Figures:
        """Load one service, and note what the others did meanwhile."""
        cell = self.cells[name, case]
        others = [pid for other, one in self.services.items() if other != name for pid in one.pids]
        before_s, began_s = family_cpu_s(others), time.monotonic()
        figures = self.load(name, case, self.seconds, rate)
        cell.others_cpu_s += family_cpu_s(others) - before_s
        cell.seconds += time.monotonic() - began_s
        cell.errors += figures.errors
        self.rest(name)
        if not figures.count:
            raise SystemExit(f"{name} completed no cycle: use a quiet machine, or more --seconds")
        return figures

    def rest(self, name: str) -> None:
        """Wait until a service has done what a load left it: that must not slow down the next."""
        service = self.services[name]
        if service.history is not None:
            service.history.catch_up()
        until_s = time.monotonic() + REST_S_MAX
        while time.monotonic() < until_s:
            before_s = family_cpu_s(service.pids)
            time.sleep(REST_S)
            if family_cpu_s(service.pids) - before_s <= REST_S * REST_CPU_PART:
                return

    def load(self, name: str, case: Case, seconds: float, rate: float = 0.0) -> Figures:
        """Run the load program to its end."""
        clients, lock = case
        protocol, service = name.partition(" ")[0], self.services[name]
        ended = subprocess.run(
            [self.program, protocol, str(clients), str(seconds), f"{rate:.3f}", lock]
            + [str(port) for port in service.ports],
            env={**os.environ, "LOAD_TOKEN": service.token} if service.token else None,
            check=True,
            stdout=subprocess.PIPE,
            text=True,
            timeout=seconds + LOAD_S_MAX,
        )
        return Figures(**json.loads(ended.stdout))

    def rows(self, cases: list[Case]) -> list[tuple[str, ...]]:
        """Return the table."""
        bases = [*PEERS, "gorilla before", *(["gorilla"] * ("gorilla secured" in self.services))]
        peers = [peer for peer in bases if peer in self.services]
        found = [("", "clients", "/s", *(f"to {p}" for p in peers), "p99", "errors", "others")]
        for case in cases:
            for name in self.services:
                cell = self.cells[name, case]
                ratios = [
                    "-" if peer == name else ratio(cell, self.cells[peer, case]) for peer in peers
                ]
                rate, p99 = spread(cell.rates, ",.0f"), spread(cell.p99_ms, ".1f")
                others = f"{cell.others_cpu_s / cell.seconds:.0%}"
                found.append((name, label(case), rate, *ratios, p99, str(cell.errors), others))
        return found

    def rates(self, cases: list[Case]) -> Rates:
        """Return the medians of the rates, as the plot names them."""
        titles = {
            name: title.format(version=self.services[name].version)
            for name, title in TITLES.items()
            if name in self.services
        }
        return {
            f"Clients: {label(case)}": {
                title: statistics.median(self.cells[name, case].rates)
                for name, title in titles.items()
            }
            for case in cases
        }


def label(case: Case) -> str:
    clients, lock = case
    return f"{clients} on one lock" if lock == "ONE" else str(clients)


def ratio(cell: Cell, base: Cell) -> str:
    return spread([one / other for one, other in zip(cell.rates, base.rates, strict=True)], ".2f")


def main() -> int:
    """Measure and print; returns the exit code."""
    return run_in_directory(partial(measure, parse()))


def measure(arguments: argparse.Namespace, directory: Path) -> None:
    starts: dict[str, Start] = {"etcd": etcd, "zookeeper": zookeeper, "gorilla": gorilla}
    if arguments.secured:
        starts["gorilla secured"] = partial(gorilla, is_secured=True)
    if arguments.before:
        starts["gorilla before"] = partial(gorilla, tree=arguments.before.resolve())
    cases = [(clients, "OWN") for clients in arguments.clients]
    cases += [(clients, "ONE") for clients in arguments.contenders]
    print(f"{description()}; fdatasync {fdatasync_ms(directory):.2f} ms (median)\n", flush=True)
    program = compiled(directory / "load", sorted(SOURCES.glob("*.c")), with_tls=arguments.secured)
    with contextlib.ExitStack() as stack:
        services = {}
        for name, start in starts.items():
            if name not in arguments.without:
                place = directory / name.replace(" ", "-")
                place.mkdir()
                services[name] = stack.enter_context(start(place))
        bench = Bench(program, services, arguments.seconds)
        for name in services:
            own_s = arguments.zookeeper_warm_up_max if name == "zookeeper" else None
            print(bench.warm(name, max(own_s or 0, arguments.warm_up_max)), flush=True)
        for number in range(arguments.rounds):
            say(f"round {number + 1} of {arguments.rounds}")
            bench.round(cases)
        print(f"\n{table(bench.rows(cases))}\n", flush=True)
        if arguments.plot:
            arguments.plot.write_text(plot(bench.rates(cases)), encoding="utf-8")
        for name, service in services.items():
            if service.history is not None:
                print(f"{name}: {service.history.summary()}", flush=True)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.peers",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--clients", type=counts, default=[1, 8, 64, 256], help="1,8,64,256")
    parser.add_argument("--contenders", type=counts, default=[16], help="on one lock: 16")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="length of a run (default 3)")
    parser.add_argument(
        "--warm-up-max", type=float, default=180.0, help="seconds for each service (default 180)"
    )
    parser.add_argument(
        "--zookeeper-warm-up-max", type=float, help="more seconds than that, as Java compiles long"
    )
    parser.add_argument(
        "--secured", action="store_true", help="also Gorilla with TLS and access tokens"
    )
    parser.add_argument("--plot", type=Path, help="write the rates into this file, as SVG")
    parser.add_argument("--before", type=Path, help="another tree of Gorilla, to compare with")
    parser.add_argument(
        "--without",
        action="append",
        default=[],
        choices=[*PEERS, "gorilla"],
        help="leave a service out",
    )
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0 or arguments.warm_up_max < 1:
        parser.error("--rounds and --warm-up-max must be 1 or more, and --seconds more than 0")
    if {*PEERS, "gorilla"} <= set(arguments.without) and not arguments.before:
        parser.error("--without leaves no service to measure")
    if arguments.plot and not arguments.plot.parent.is_dir():
        parser.error(f"--plot: there is no directory {arguments.plot.parent}")
    return arguments


if __name__ == "__main__":
    sys.exit(main())
