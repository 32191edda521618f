"""Counts what a lock costs: ``make costs [BEFORE=another-tree] [KEEP=1] [KEYS=plain|none]``.

For another tree take ``git worktree add ../before COMMIT``.
"""

import argparse
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import msgspec

from tests.support.costs import allowed
from tests.support.costs.counting import Cost, count
from tests.support.costs.loads import LOADS
from tests.support.costs.requests import KEYS

PARTS_MAX = 15
"""The most changed items that are shown for each load, largest first."""

Costs = dict[str, Cost]


def main() -> None:
    """Count the costs of all loads, and print, compare or store them."""
    arguments = _arguments()
    now = {name: count(replace(load, keys=arguments.keys)) for name, load in LOADS.items()}
    if arguments.json:
        sys.stdout.buffer.write(msgspec.json.encode(now))
        return
    figures = {name: cost.figures for name, cost in now.items()}
    print(allowed.table(figures))
    if arguments.before is not None:
        _compare(now, _count_in(arguments.before))
    if arguments.keys != "numbered":
        return  # the allowed figures are those of the shipped clients
    if arguments.keep:
        allowed.write(figures)
    for load, of_load in figures.items():
        for risen in allowed.excess(load, of_load, allowed.read()):
            print(risen)


def _count_in(tree: Path) -> Costs:
    command = [sys.executable, "-m", __package__, "--json"]
    done = subprocess.run(command, cwd=tree, stdout=subprocess.PIPE, check=True)
    return msgspec.json.decode(done.stdout, type=Costs)


def _compare(now: Costs, before: Costs) -> None:
    """Print the messages and functions whose counts differ most from another tree's."""
    for load, cost in now.items():
        old = before[load].parts
        grown = {name: cost.parts.get(name, 0) - old.get(name, 0) for name in cost.parts | old}
        changed = sorted(grown.items(), key=lambda item: -abs(item[1]))[:PARTS_MAX]
        print(f"\n{load}:")
        for name, by in changed:
            if by:
                print(f"{old.get(name, 0):10.3f} {by:+10.3f}  {name}")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make costs", description=__doc__)
    parser.add_argument("--before", type=Path, help="tree to compare messages and functions with")
    parser.add_argument("--keep", action="store_true", help="store the figures as allowed")
    parser.add_argument("--json", action="store_true", help="print all counts as JSON")
    parser.add_argument("--keys", choices=KEYS, default="numbered", help="this tree's requests")
    arguments = parser.parse_args()
    if arguments.keep and arguments.keys != "numbered":
        parser.error("--keep stores only the figures of numbered keys")
    return arguments


if __name__ == "__main__":
    main()
