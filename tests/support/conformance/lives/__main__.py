"""``make test-lives``: plays random lives of the clients, and prints what has happened in them."""

import argparse
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.support.conformance.clients import select
from tests.support.conformance.lives.runner import Result, run
from tests.support.tree import ROOT

COLUMN = 13


def report(results: list[Result]) -> Iterator[str]:
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for one in results:
        counts[one.client.name] += one.count()
        counts[one.client.name].update(f"VIOLATED {rule}" for rule, _ in one.violations)
    rows = sorted({row for some in counts.values() for row in some}, key=lambda x: x.swapcase())
    width = max(map(len, rows))
    yield " " * width + "".join(f"{client:>{COLUMN}}" for client in counts)
    for row in rows:
        yield row.ljust(width) + "".join(f"{some[row]:>{COLUMN}}" for some in counts.values())


def print_failure(result: Result) -> None:
    if result.violations:
        print(result.describe(), end="\n\n", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=40, help="how many, for each client")
    parser.add_argument("--client", default="", help="a regular expression for names of clients")
    parser.add_argument("--tree", type=Path, default=ROOT, help="another installed checkout")
    given = parser.parse_args()
    seeds = range(given.seed, given.seed + given.seeds)
    lives = [(seed, client) for seed in seeds for client in select(given.client)]
    if not lives:
        parser.error("no seed and client match")
    began = time.monotonic()
    results = run(lives, given.tree.resolve(), print_failure)
    failed = [one for one in results if one.violations]
    print(*report(results), *(one.describe(with_history=False) for one in failed), sep="\n")
    print(f"\n{len(failed)} of {len(results)} lives failed, in {time.monotonic() - began:.0f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
