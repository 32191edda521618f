"""Measures whether the full rate lasts: ``make bench-lasting MINUTES=15``.

Three nodes run in the default configuration, with their history in PostgreSQL. Each client acquires
and releases its own lock without a break, with the requests of the Python client. At the end, the
history in the database is compared with the cycles that the clients completed.

``cycles/s``  acquires with their release, per second; ``p99`` and ``max`` are their milliseconds.
``failed``    cycles that failed; the codes of the refusals end the row.
``nodes µs``  processor time of a cycle in all nodes; ``DB µs`` is that in PostgreSQL, and
              ``load µs`` that in the generator, whose constant work shows the machine's speed.
"""

import argparse
import contextlib
import queue
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.calm.callers import format_counts
from benchmarks.history import default_cluster
from benchmarks.machine import description, family_cpu_s, fdatasync_ms
from benchmarks.minutes import HEADINGS, SAMPLE_S, Gauges, build_parser, positive, print_row
from benchmarks.peers.bench import LOAD_S_MAX
from benchmarks.peers.generator import compile_generator, generator_command, generator_environment
from benchmarks.peers.results import Load, Run
from benchmarks.started import defer_interrupts, run_in_directory
from tests.support.costs.requests import KEYS

OWN_HEADINGS = ("minute", "cycles/s", "p99", "max", "failed", "nodes µs", "DB µs", "load µs")


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = build_parser("lasting", __doc__)
    parser.add_argument("--clients", type=positive, default=64, help="default 64")
    parser.add_argument("--keys", choices=KEYS, default="numbered", help="the idempotency keys")
    arguments = parser.parse_args()
    return run_in_directory(partial(measure, arguments), arguments.directory)


def measure(arguments: argparse.Namespace, directory: Path) -> None:
    print(f"{description()}; fdatasync {fdatasync_ms(directory):.2f} ms (median)\n", flush=True)
    program, load = compile_generator(directory), Load("own", arguments.clients)
    environment = generator_environment(load, arguments.keys)
    environment["LOAD_PERIODS"] = str(arguments.minutes)
    runs: list[Run] = []
    with default_cluster(directory) as (nodes, database):
        gauges, ports = Gauges(nodes, database), list(nodes.http.values())
        command = generator_command(program, "gorilla", load, ports, arguments.minute_s)
        print_row(OWN_HEADINGS, HEADINGS)
        with printed_lines(command, environment) as (generator, lines):
            postmaster = int((database.data / "postmaster.pid").read_text().split()[0])
            parts = [
                [process.pid for process in nodes.processes.values()],
                [postmaster],
                [generator],
            ]
            used_s = [family_cpu_s(pids) for pids in parts]
            for minute in range(1, arguments.minutes + 1):
                line = next_line(lines, gauges, arguments.minute_s + LOAD_S_MAX)
                runs.append(run := Run("gorilla", load, 0.0, **msgspec.json.decode(line)))
                before_s, used_s = used_s, [family_cpu_s(pids) for pids in parts]
                us_per_cycle = [
                    1e6 * (now - then) / max(1, run.total)
                    for then, now in zip(before_s, used_s, strict=True)
                ]
                figures = (minute, run.rate, run.p99_ms, run.max_ms, run.errors, *us_per_cycle)
                cells = [f"{figure:,.0f}" for figure in figures]
                print_row(cells, gauges.cells(), format_counts(Counter(run.refusals)))
        ratio = f"{runs[-1].rate / runs[0].rate:.2f}" if runs[0].rate else "-"
        refusals = sum((Counter(run.refusals) for run in runs), Counter[str]())
        peaks = " ".join(f"{size / 1e6:,.0f}" for size in gauges.memory_bytes(is_peak=True))
        print(f"\nminute {len(runs)} ÷ minute 1: {ratio}")
        print(f"refusals: {format_counts(refusals) or 'none'}")
        print(f"peak memory: {peaks} MB")
        print(gauges.check_history(sum(run.total for run in runs)), flush=True)


@contextlib.contextmanager
def printed_lines(
    command: list[str], environment: dict[str, str]
) -> Iterator[tuple[int, queue.Queue[str]]]:
    """Run a command until the block ends; give its pid and its lines, then an empty line."""
    lines = queue.Queue[str]()

    def read() -> None:
        for line in process.stdout or ():
            lines.put(line)
        lines.put("")

    with contextlib.ExitStack() as stack:
        with defer_interrupts():
            process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            reader = threading.Thread(target=read)
            reader.start()
            stack.callback(reader.join)
            stack.callback(process.kill)
        yield process.pid, lines


def next_line(lines: queue.Queue[str], gauges: Gauges, timeout_s: float) -> str:
    """Wait for the generator's next figures, and sample the gauges meanwhile."""
    until_s = time.monotonic() + timeout_s
    while time.monotonic() < until_s:
        try:
            line = lines.get(timeout=SAMPLE_S)
        except queue.Empty:
            gauges.sample()
        else:
            if not line:
                break
            return line
    raise SystemExit("the load generator has ended early, or prints nothing")


if __name__ == "__main__":
    sys.exit(main())
