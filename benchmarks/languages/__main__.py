"""Runs the same small program in each language on Gorilla and on etcd, three durable nodes each.

The callers of a program (threads, tasks or goroutines) share one client, and each takes and
releases a lock again and again. docs/performance.md describes the clients and the method.

``waiting``   each caller has its own lock, and asks for it with ``wait=60``. In Python and
              JavaScript, the contender ``etcd-lock`` also uses the Lock call of etcd's servers.
``own``       each caller has its own lock, and leaves ``wait`` at its client's default.
``one-lock``  all callers wait for the same lock. Two holders at once end the benchmark.

For each language and load, every contender's program warms up; then they take turns.
Figures are medians with their range, and a ratio compares the runs of one round. The output is
Markdown. With --before, the default takes about twelve minutes; the first run also installs and
compiles etcd's clients.
"""

import argparse
import contextlib
import itertools
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.__main__ import counts
from benchmarks.languages.report import CONTENDERS, RAMP_S, TITLES, Run, markdown
from benchmarks.languages.running import (
    LANGUAGES,
    Command,
    Printed,
    Program,
    etcd_command,
    etcd_script_command,
    gorilla_command,
    started,
)
from benchmarks.machine import busy_s, description, family_cpu_s, fdatasync_ms
from benchmarks.peers.__main__ import make_names_parser
from benchmarks.peers.clusters import NODES, Service, etcd, find_etcd, gorilla
from benchmarks.peers.results import WAIT_S, Load
from benchmarks.started import add_directory_option, run_in_directory, say
from tests.support.tree import ROOT

KINDS = ("waiting", "own", "one-lock")
ON_ETCD = frozenset({"etcd", "etcd-lock"})


@dataclass
class Bench:
    """What is to be measured, and the results so far."""

    arguments: argparse.Namespace
    runs: list[Run] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    versions: dict[str, str] = field(default_factory=dict)
    verdict: str = "The benchmark did not finish: it has failed, or was interrupted."

    def measure(self, directory: Path) -> None:
        arguments = self.arguments
        self.notes.append(f"{description()}; fdatasync {fdatasync_ms(directory):.2f} ms (median).")
        self.notes.append(
            f"Rounds: {arguments.rounds}, of {arguments.seconds:g} s for each contender. "
            f"Members with a client: {arguments.members}, followers first."
        )
        commands = {language: self.prepare(language, directory) for language in arguments.languages}
        with contextlib.ExitStack() as stack:
            shared = {
                name: stack.enter_context(gorilla(make_directory(directory, name), tree))
                for name, tree in self.trees.items()
            }
            for language, load in self.list_rows():
                with self.new_etcd(directory) as own:
                    self.compare(language, load, commands[language], shared | own)
            for name, service in shared.items():
                assert service.history is not None
                self.notes.append(f"{TITLES[name]}: {service.history.summary()}.")
        holds = sum(len(run.printed.cycles) for run in self.runs if run.load.kind == "one-lock")
        self.verdict = f"Overlaps among the {holds:,} holds of one lock: none."

    def list_rows(self) -> list[tuple[str, Load]]:
        """Return the language and load of each row; those with calls that may wait come first."""
        arguments = self.arguments
        waiting = [Load("waiting", callers) for callers in arguments.waiters]
        others = [Load("own", callers) for callers in arguments.callers]
        others += [Load("one-lock", callers) for callers in arguments.rivals]
        rows = [
            *itertools.product(arguments.languages, waiting),
            *itertools.product(arguments.languages, others),
        ]
        return [(language, load) for language, load in rows if load.kind in arguments.loads]

    @property
    def trees(self) -> dict[str, Path]:
        trees = {"gorilla": ROOT, "before": self.arguments.before}
        return {name: tree for name, tree in trees.items() if name in self.arguments.contenders}

    def prepare(self, language: str, directory: Path) -> dict[str, Command]:
        say(f"preparing the programs for {LANGUAGES[language]}")
        commands = {
            name: gorilla_command(language, tree, make_directory(directory, name))
            for name, tree in self.trees.items()
        }
        if "etcd" in self.arguments.contenders:
            commands["etcd"] = etcd_command(language, make_directory(directory, "etcd"))
        # Go's client already has the lock that the servers use for this call.
        if "etcd-lock" in self.arguments.contenders and language != "go":
            commands["etcd-lock"] = etcd_script_command(language, "etcd-lock")
        return commands

    @contextlib.contextmanager
    def new_etcd(self, directory: Path) -> Iterator[dict[str, Service]]:
        """Run etcd for one row, if it is a contender.

        Its Python clients leave a lease behind for each cycle. A minute later, their expiry would
        count as the work of another row.
        """
        if ON_ETCD.isdisjoint(self.arguments.contenders):
            yield {}
            return
        with tempfile.TemporaryDirectory(dir=directory) as place, etcd(Path(place)) as service:
            yield {"etcd": service}

    def compare(
        self, language: str, load: Load, commands: dict[str, Command], services: dict[str, Service]
    ) -> None:
        """Measure one row of the tables."""
        lock = f"bench-{language}-{load.clients}" + ("" if load.kind == "one-lock" else "-#")
        wait_s = 0 if load.kind == "own" else WAIT_S
        self.versions |= {TITLES[name]: service.version for name, service in services.items()}
        ports = {name: service.followers_first() for name, service in services.items()}
        with contextlib.ExitStack() as stack:
            programs = {}
            for name in select_contenders(commands, load):
                chosen = ports[service_name(name)][: self.arguments.members]
                program = started(commands[name], load.clients, lock, chosen, wait_s=wait_s)
                programs[name] = stack.enter_context(program)
            for number, seconds in enumerate(self.lengths_s(language)):
                for name in sorted(programs, reverse=number % 2 == 1):
                    measured = observe(programs[name], services[service_name(name)], load, seconds)
                    run = Run(language, load, name, seconds, *measured)
                    self.record(run, is_warm_up=number == 0)
        self.notes += [
            f"The leader of {TITLES[name]} changed during {LANGUAGES[language]}, {load.label}."
            for name, service in services.items()
            if service.followers_first() != ports[name]
        ]

    def lengths_s(self, language: str) -> list[float]:
        """Return the length of the warm-up, and of each round. Node.js compiles while it runs."""
        seconds = self.arguments.seconds
        warm_up_s = 3 * seconds if language == "javascript" else seconds / 2
        return [warm_up_s, *[seconds] * self.arguments.rounds]

    def record(self, run: Run, *, is_warm_up: bool) -> None:
        """Check a run, and keep it unless it only warmed up."""
        what = f"{LANGUAGES[run.language]}, {run.load.label}, {TITLES[run.contender]}"
        printed = run.printed
        if printed.overlaps:
            raise SystemExit(f"{what}: {printed.overlaps:,} holds of one lock overlapped")
        say(f"{what}: {run.rate:,.0f} a second{' (warm-up)' if is_warm_up else ''}")
        if is_warm_up:
            if printed.failures:
                self.notes.append(f"{what}: {printed.failures:,} cycles of the warm-up failed.")
        elif run.rate:
            self.runs.append(run)
        else:
            reason = printed.failure or "use a quiet machine, or more --seconds"
            raise SystemExit(f"{what}: no cycle was completed in time: {reason}")

    def publish(self) -> None:
        versions = ", ".join(map(" ".join, self.versions.items()))
        notes = [*self.notes, f"Versions: {versions}."] if versions else self.notes
        print(markdown(self.runs, [self.verdict, *notes]), flush=True)


def select_contenders(names: Iterable[str], load: Load) -> list[str]:
    return [name for name in names if name != "etcd-lock" or load.kind == "waiting"]


def service_name(contender: str) -> str:
    return "etcd" if contender in ON_ETCD else contender


def observe(
    program: Program, service: Service, load: Load, seconds: float
) -> tuple[Printed, float, float]:
    """Return a run's report, its servers' processor time, and the cores that others took."""
    before_s, all_before_s, began_s = family_cpu_s(service.pids), busy_s(), time.monotonic()
    printed = program.run(RAMP_S + seconds, is_exclusive=load.kind == "one-lock")
    took_s, all_s = time.monotonic() - began_s, busy_s() - all_before_s
    others_s = all_s - printed.processor_s - (family_cpu_s(service.pids) - before_s)
    service.rest()
    return printed, family_cpu_s(service.pids) - before_s, max(0, others_s) / took_s


def make_directory(parent: Path, name: str) -> Path:
    (parent / name).mkdir(exist_ok=True)
    return parent / name


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.languages",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add, names = parser.add_argument, make_names_parser
    add("--languages", type=names(LANGUAGES), default=[*LANGUAGES], help=",".join(LANGUAGES))
    contenders = "gorilla,etcd,etcd-lock, and with --before also before"
    add("--contenders", type=names(CONTENDERS), help=contenders)
    add("--before", type=Path, help="another tree of Gorilla, whose nodes and clients also run")
    add("--loads", type=names(KINDS), default=KINDS, help=",".join(KINDS))
    add("--waiters", type=counts, default=[64], help="callers of the load waiting: 64")
    add("--callers", type=counts, default=[1, 64], help="with own locks: 1,64")
    add("--rivals", type=counts, default=[16], help="callers on one lock: 16")
    members = "with a client each, which the callers take in turn (default 1, a follower)"
    add("--members", type=int, choices=range(1, NODES + 1), default=1, help=members)
    add("--rounds", type=int, default=3, help="default 3")
    add("--seconds", type=float, default=2.0, help="length of a run (default 2)")
    add_directory_option(parser)
    arguments = parser.parse_args()
    default = [name for name in CONTENDERS if name != "before" or arguments.before]
    arguments.contenders = arguments.contenders or default
    if min(arguments.rounds, arguments.seconds) <= 0:
        parser.error("--rounds and --seconds must be more than 0")
    if "before" in arguments.contenders:
        if not (arguments.before and (arguments.before / "gorilla").is_dir()):
            parser.error("--before must name another tree of Gorilla")
        arguments.before = arguments.before.resolve()
        if "go" in arguments.languages and not (arguments.before / "clients" / "go").is_dir():
            parser.error("the tree of --before has no Go client: choose other --languages")
    return arguments


def main() -> int:
    """Measure and print the results, even if interrupted; return the exit code."""
    arguments = parse()
    if ON_ETCD.intersection(arguments.contenders):
        find_etcd()
    bench = Bench(arguments)
    try:
        return run_in_directory(bench.measure, arguments.directory)
    finally:
        bench.publish()


if __name__ == "__main__":
    sys.exit(main())
