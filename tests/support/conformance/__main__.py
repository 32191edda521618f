"""``make test-conformance``: prints the table of scenarios and clients."""

import argparse
import pprint
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

from tests.support.conformance.clients import CLIENTS, select
from tests.support.conformance.runner import Result, is_in_subset, run
from tests.support.conformance.table import TABLE
from tests.support.tree import ROOT

COLUMN = 19


def verdict(result: Result) -> str:
    if result.not_applicable:
        return "n/a"
    if not result.violations:
        return "ok (2nd attempt)" if result.first_attempt else "ok"
    numbers = [one.rule.split()[0] for one in result.violations if one.rule[0].isdigit()]
    return "FAIL " + (",".join(numbers) or result.violations[0].rule)


def report(results: list[Result]) -> Iterator[str]:
    clients = [client.name for client in CLIENTS if any(one.client is client for one in results)]
    width = max(len(one.scenario.name) for one in results) + 2

    def line(first: str, cells: list[object]) -> str:
        return (first.ljust(width) + "".join(f"{cell!s:<{COLUMN}} " for cell in cells)).rstrip()

    yield line("scenario", clients)
    for name, row in groupby(results, lambda one: one.scenario.name):
        verdicts = {one.client.name: verdict(one) for one in row}
        yield line(name, [verdicts.get(client, "-") for client in clients])
    yield ""
    reasons = {(one.client.name, one.not_applicable) for one in results if one.not_applicable}
    yield from (f"n/a for {client}: {reason}" for client, reason in sorted(reasons))
    for one in results:
        earlier = [] if one.violations else one.first_attempt
        for note, violations in (("", one.violations), ("first attempt only: ", earlier)):
            for rule, detail in violations:
                text = " ".join(detail.split())[:300]
                yield f"{one.scenario.name} | {one.client.name} | {note}{rule}: {text}"
    yield ""
    counts = Counter((rule, one.client.name) for one in results for rule, _ in one.violations)
    played = [one for one in results if not one.not_applicable]
    counts.update(("cells played", one.client.name) for one in played)
    counts.update(("cells failed", one.client.name) for one in played if one.violations)
    counts.update(("second attempts", one.client.name) for one in played if one.first_attempt)
    rules = sorted({rule for one in results for rule, _ in one.violations})
    yield line("violations", clients)
    for rule in (*rules, "cells failed", "second attempts", "cells played"):
        yield line(rule, [counts[rule, client] for client in clients])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--subset", action="store_true", help="only the scenarios of make ci")
    parser.add_argument("--only", default="", help="a regular expression for names of scenarios")
    parser.add_argument("--client", default="", help="a regular expression for names of clients")
    parser.add_argument("--tree", type=Path, default=ROOT, help="another installed checkout")
    parser.add_argument("--once", action="store_true", help="play no cell a second time")
    parser.add_argument("--histories", action="store_true", help="print failed cells' histories")
    given = parser.parse_args()
    cells = [
        (scenario, client)
        for scenario in TABLE
        if re.search(given.only, scenario.name)
        for client in select(given.client)
        if is_in_subset(scenario, client) or not given.subset
    ]
    if not cells:
        parser.error("no scenario and client match")
    began = time.monotonic()
    results = run(cells, given.tree.resolve(), repeats=not given.once)
    failed = [one for one in results if one.violations]
    for one in failed if given.histories else ():
        print(f"{one.scenario.name} | {one.client.name}\n{pprint.pformat(one.history, width=160)}")
    print(*report(results), sep="\n")
    repeated = sum(bool(one.first_attempt) for one in results)
    print(f"\n{repeated} cells needed a second attempt")
    print(f"{len(failed)} cells failed, in {time.monotonic() - began:.0f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
