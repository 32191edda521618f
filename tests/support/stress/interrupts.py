"""Stress test for leaked locks: programs are interrupted at random moments.

``python -m tests.support.stress.interrupts --seconds 60 --seed 7`` runs one by itself. When all
blocks have ended, and the programs live on, nothing may be held after the time of a lease.
"""

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.stress.interrupts_program import LEASE_S
from tests.support.tree import ROOT

PROGRAMS = ("signals", "threads", "tasks", "forks", "signals")
END_S_MAX = 45.0
FREE_S_MAX = LEASE_S + 8.0
PROMPT_S = 1.0


@dataclass
class Observations:
    """The observations and violations of one stress test.

    Attributes:
        ends: How often each outcome occurred, by the kind of program.
        late: Locks that were still held shortly after the end, and then expired.
        wrong: The violations.

    """

    ends: dict[str, Counter[str]] = field(default_factory=dict)
    late: list[str] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)

    def take(self, kind: str, told: str) -> None:
        """Add the counters that a program prints at its end."""
        self.ends[kind] = self.ends.get(kind, Counter()) + Counter(json.loads(told))
        self.wrong += [f"{kind}: {end}" for end in self.ends[kind] if end.startswith("WRONG")]


def run_stress_test(urls: Sequence[str], seconds: float, seed: int) -> Observations:
    """Run one stress test on a cluster, and judge it."""
    found = Observations()
    with contextlib.ExitStack() as stack:
        programs = []
        for number, kind in enumerate(PROGRAMS):
            what = [kind, f"{seed}-{number}", str(seconds), urls[number % len(urls)]]
            program = subprocess.Popen(
                [sys.executable, "-m", "tests.support.stress.interrupts_program", *what],
                cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                stderr=stack.enter_context(tempfile.TemporaryFile("w+")),
            )  # fmt: skip
            stack.enter_context(program)
            stack.callback(program.kill)
            programs.append((kind, program))
        for kind, program in programs:
            assert program.stdout is not None
            told = program.stdout.readline()
            if told:
                found.take(kind, told)
            else:
                found.wrong.append(f"{kind}: the program failed with {program.wait(END_S_MAX)}")
        time.sleep(PROMPT_S)
        found.late = held(urls[0])
        until_s = time.monotonic() + FREE_S_MAX
        while (left := held(urls[0])) and time.monotonic() < until_s:
            time.sleep(0.1)
        found.wrong += [f"nobody lets go of {name}" for name in left]
    return found


def held(url: str) -> list[str]:
    """Return the names of the programs' locks that are currently held."""
    reply = call(url, "GET", "/api/v1/locks?limit=1000")
    names = [str(one["resource"]) for one in reply.body["locks"]]
    return [name for name in names if "cut/" in name]


def main() -> int:
    parser = argparse.ArgumentParser(prog="interrupts")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=1)
    chosen = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="gorilla-interrupts-") as directory,
        running_nodes(Path(directory)) as nodes,
    ):
        found = run_stress_test(
            [nodes.url(name) for name in nodes.names], chosen.seconds, chosen.seed
        )
    for kind, ends in found.ends.items():
        print(f"{kind:8} {dict(ends)}")
    print(f"seed {chosen.seed}: {len(found.late)} ran out by themselves: {found.late[:8]}")
    for line in found.wrong:
        print(f"VIOLATION {line}")
    return 1 if found.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
