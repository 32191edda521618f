"""Compares Gorilla's acquire-release rate with etcd and ZooKeeper, three durable nodes each.

Gorilla runs as under ``make run``: with a durable PostgreSQL, to which it writes the history. The
load is a small C program that speaks each service's own protocol. Gorilla gets the requests of its
Python client; etcd (3.5 or later) gets the calls of its own Mutex over gRPC, and for one lock those
of its Lock service, which runs that Mutex in the node; ZooKeeper gets the recipe of its manual. The
leases of etcd and the sessions of ZooKeeper are opened before a run and closed after it. Clients
are spread over the nodes, followers first, so a single client is at a follower in every service.

The services ``unkeyed`` and ``plain`` are further clusters of Gorilla, whose requests have no
idempotency keys, or plain keys. Those fill the table after about 200,000 cycles, and runs that are
refused for that are left out; so measure ``plain`` in few and short runs.

``own``       each client has its own lock.
``one-lock``  all clients want the same lock, and wait for it.
``zones``     one client at a follower, while a relay delays all traffic between the nodes (except
              ZooKeeper's elections). This load has clusters of its own, started after the others
              have stopped, because even without a delay the relay would slow the other loads down.

Each cluster is warmed up in windows of ten seconds, with own locks and with one lock, until its
time is over or both rates are steady: the last three windows are at most 5 % faster and 10 % slower
than the three before. Then the services take turns, so that a slow minute hits them all. The others
are idle meanwhile, not paused, which would cost them their leader. A turn ends when the history is
written and the service has come to rest.

A round has two runs for each service and load. The first gives the rate: each client begins its
next cycle (acquire, then release) at once. The second gives the p99 at half the rate of the slowest
service, counted from when a cycle was due, so a stall also counts for every cycle that it delays.
The default takes about 30 minutes. The output is Markdown.
"""

import argparse
import contextlib
import sys
import time
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import get_args

from benchmarks.__main__ import counts
from benchmarks.machine import description, fdatasync_ms
from benchmarks.peers import relay
from benchmarks.peers.bench import Bench
from benchmarks.peers.clusters import NODES, Service, etcd, find_etcd, gorilla, zookeeper
from benchmarks.peers.generator import compile_generator
from benchmarks.peers.plot import plot
from benchmarks.peers.report import TITLES, Report
from benchmarks.peers.results import Kind, Load, Note, Results
from benchmarks.programs import compiled
from benchmarks.started import add_directory_option, run_in_directory, say
from tests.support.tree import ROOT

DEFAULT_SERVICES = ("gorilla", "unkeyed", "etcd", "zookeeper")
WARM_UP_S, ZOOKEEPER_WARM_UP_S = 10.0, 180.0
DELAY_MS_MAX = 100.0


def main() -> int:
    """Measure and print the results, even if interrupted; return the exit code."""
    arguments = parse()
    results = Results(arguments.report or arguments.raw)
    if arguments.report:
        publish(results, arguments.plot)
        return 0
    if "etcd" in arguments.services:
        find_etcd()
    results.path.parent.mkdir(parents=True, exist_ok=True)
    results.path.touch()
    say(f"raw results go to {results.path}")
    try:
        return run_in_directory(partial(measure, arguments, results), arguments.directory)
    finally:
        publish(results, arguments.plot)


def publish(results: Results, plot_file: Path | None) -> None:
    report = Report(results.read())
    print(report.markdown(), flush=True)
    if plot_file and (rates := report.rates()):
        plot_file.write_text(plot(rates), encoding="utf-8")


def measure(arguments: argparse.Namespace, results: Results, directory: Path) -> None:
    results.add(Note(f"{description()}; fdatasync {fdatasync_ms(directory):.2f} ms (median)."))
    program = compile_generator(directory, with_tls="secured" in arguments.services)
    loads = [Load("own", clients) for clients in arguments.clients]
    loads += [Load("one-lock", clients) for clients in arguments.contenders]
    if loads := [load for load in loads if load.kind in arguments.loads]:
        with contextlib.ExitStack() as stack:
            services = start_services(arguments, stack, directory / "near")
            run_rounds(arguments, Bench(program, services, arguments.seconds, results), loads)
    if "zones" in arguments.loads:
        relay_program = compiled(directory / "relay", [relay.SOURCE])
        added_ms = relay.added_delay_ms(relay_program, arguments.delay_ms)
        results.add(Note(f"A probe through the relay took {added_ms:.2f} ms longer each way."))
        with contextlib.ExitStack() as stack:
            services = start_services(arguments, stack, directory / "far", relay_program)
            loads = [Load("zones", 1, arguments.delay_ms)]
            run_rounds(arguments, Bench(program, services, arguments.seconds, results), loads)


def start_services(
    arguments: argparse.Namespace,
    stack: contextlib.ExitStack,
    directory: Path,
    relay_program: Path | None = None,
) -> dict[str, Service]:
    starts = {
        "etcd": etcd,
        "zookeeper": zookeeper,
        "secured": partial(gorilla, is_secured=True),
        "gorilla": gorilla,
        "unkeyed": partial(gorilla, keys="none"),
        "plain": partial(gorilla, keys="plain"),
        "before": partial(gorilla, tree=arguments.before and arguments.before.resolve()),
    }
    services = {}
    for name, start in starts.items():
        if name in arguments.services:
            place = directory.with_name(f"{directory.name}-{name}")
            place.mkdir()
            own = relay_program and stack.enter_context(relay.running_relay(relay_program, NODES))
            services[name] = stack.enter_context(start(place, relay=own))
    return services


def run_rounds(arguments: argparse.Namespace, bench: Bench, loads: list[Load]) -> None:
    seconds_max = arguments.warm_up_max or WARM_UP_S
    java_s = arguments.zookeeper_warm_up_max or arguments.warm_up_max or ZOOKEEPER_WARM_UP_S
    for name in bench.services:
        bench.warm(name, java_s if name == "zookeeper" else seconds_max)
    for number in range(arguments.rounds):
        say(f"round {number + 1} of {arguments.rounds}")
        has_p99 = arguments.p99_rounds is None or number < arguments.p99_rounds
        for load in loads:
            bench.compare(load, arguments.p99_services if has_p99 else ())
    for name, service in bench.services.items():
        if service.history is not None:
            bench.note(name, service.history.summary())


def make_names_parser(choices: Collection[str]) -> Callable[[str], list[str]]:
    """Return the parser of a list of some of these names."""

    def names(text: str) -> list[str]:
        if not set(found := text.split(",")) <= set(choices):
            raise argparse.ArgumentTypeError(f"choose from {','.join(choices)}")
        return found

    return names


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.peers",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add, services, kinds = parser.add_argument, make_names_parser(TITLES), get_args(Kind)
    add("--services", type=services, default=DEFAULT_SERVICES, help=f"of {','.join(TITLES)}")
    add("--without", action="append", default=[], choices=TITLES, help="leave a service out")
    add("--secured", action="store_true", help="also Gorilla with TLS and access tokens")
    add("--before", type=Path, help="also another tree of Gorilla, to compare with")
    add("--loads", type=make_names_parser(kinds), default=kinds, help=",".join(kinds))
    add("--clients", type=counts, default=[1, 8, 64, 256], help="with own locks: 1,8,64,256")
    add("--contenders", type=counts, default=[16], help="on one lock: 16")
    add("--delay-ms", type=float, default=1.0, help="between zones, each way (default 1)")
    add("--rounds", type=int, default=3, help="default 3")
    add("--seconds", type=float, default=10.0, help="length of a run (default 10)")
    add("--p99-rounds", type=int, help="measure the p99 only in the first N rounds; may be 0")
    add("--p99-services", type=services, default=TITLES, help="measure the p99 only of these")
    add("--warm-up-max", type=float, help="seconds for each cluster (default 10, ZooKeeper 180)")
    add("--zookeeper-warm-up-max", type=float, help="seconds for ZooKeeper, whose JIT is slow")
    add("--plot", type=Path, help="write the rates into this file, as SVG")
    raw = ROOT / ".gorilla" / time.strftime("peers-%Y%m%d-%H%M%S.jsonl")
    add("--raw", type=Path, default=raw, help="a new file for raw results (default in .gorilla/)")
    add("--report", type=Path, help="measure nothing: print and plot this file of raw results")
    add_directory_option(parser)
    return parser


def parse() -> argparse.Namespace:
    parser = build_parser()
    arguments = parser.parse_args()
    added = {name for name in ("secured", "before") if getattr(arguments, name)}
    arguments.services = {*arguments.services, *added} - set(arguments.without)
    warm_ups = (arguments.warm_up_max, arguments.zookeeper_warm_up_max)
    if any(value is not None and value < 1 for value in (arguments.rounds, *warm_ups)):
        parser.error("--rounds and the seconds of a warm-up must be 1 or more")
    if arguments.seconds <= 0 or (arguments.p99_rounds or 0) < 0:
        parser.error("--seconds must be more than 0, and --p99-rounds 0 or more")
    if not 0 < arguments.delay_ms <= DELAY_MS_MAX:
        parser.error(f"--delay-ms must be more than 0, and at most {DELAY_MS_MAX:g}")
    if not arguments.services:
        parser.error("--without leaves no service to measure")
    if "before" in arguments.services and not (
        arguments.before and (arguments.before / "gorilla").is_dir()
    ):
        parser.error("--before must name another tree of Gorilla")
    if arguments.plot and not arguments.plot.parent.is_dir():
        parser.error(f"--plot: there is no directory {arguments.plot.parent}")
    if arguments.raw.exists() and not arguments.report:
        parser.error(f"--raw: {arguments.raw} exists; name a new file, or print it with --report")
    return arguments


if __name__ == "__main__":
    sys.exit(main())
