"""Reports of fault tests as a table and as JSON. To merge several into a Markdown table:"""

import dataclasses
import json
import statistics
import sys
from pathlib import Path
from typing import Any

from tests.support.chaos.readiness import format_reaction
from tests.support.chaos.round import Verdict

HEAD = (
    "fault", "rounds", "undecided", "faults", "operations",
    "longest gap (s)", "first success (s)", "holders kept", "locks lost",
    "overloaded", "violations",
)  # fmt: skip


class Report:
    """The verdicts of all rounds so far; the file is rewritten after each round."""

    def __init__(self, directory: Path, about: dict[str, Any]) -> None:
        """Write to ``directory``/report.json; ``about`` says what was run."""
        self.directory = directory
        self.path = directory / "report.json"
        self.about = about
        self.verdicts: list[Verdict] = []

    def add(self, verdict: Verdict) -> None:
        self._between_rounds(verdict)
        self.verdicts.append(verdict)
        self.path.write_text(json.dumps(self.document(), indent=1))

    def _between_rounds(self, verdict: Verdict) -> None:
        """Check that this round's fencing tokens are greater than those of all earlier rounds."""
        before = [one.fencing[1] for one in self.verdicts if one.fencing]
        if verdict.fencing and before and verdict.fencing[0] <= max(before):
            verdict.violations.append(
                f"fencing: {verdict.fencing[0]} in this round, {max(before)} in an earlier one"
            )

    def document(self) -> dict[str, Any]:
        return {**self.about, "rounds": [dataclasses.asdict(one) for one in self.verdicts]}

    @property
    def has_failed(self) -> bool:
        return any(one.violations for one in self.verdicts)

    @property
    def is_unsafe(self) -> bool:
        """Whether a safety property was violated, after which later rounds would mean nothing."""
        texts = [text for one in self.verdicts for text in one.violations]
        return any(not text.startswith(("bound: ", "promise: ")) for text in texts)

    def table(self) -> str:
        """Return a text table with a row for each fault, followed by the summary."""
        rounds = self.document()["rounds"]
        rows = [list(HEAD), *build_rows(rounds)]
        widths = [max(len(row[at]) for row in rows) for at in range(len(HEAD))]
        lines = (
            "  ".join(
                cell.ljust(width) if at == 0 else cell.rjust(width)
                for at, (cell, width) in enumerate(zip(row, widths, strict=True))
            )
            for row in rows
        )
        return "\n".join([*lines, summary(rounds)])


def build_rows(rounds: list[dict[str, Any]]) -> list[list[str]]:
    """One row for every fault, and one for all."""
    names = sorted({one["nemesis"] for one in rounds})
    rows = [_row(name, [one for one in rounds if one["nemesis"] == name]) for name in names]
    return [*rows, _row("all", rounds)]


def _row(name: str, rounds: list[dict[str, Any]]) -> list[str]:
    acted = [one for one in rounds if one["proof"] is not None]
    firsts = [one["first_s"] for one in acted if one["first_s"] is not None]
    return [
        name,
        str(len(rounds)),
        str(sum(bool(one["undecided"]) for one in rounds)),
        str(sum(one["faults"] for one in rounds)),
        str(sum(one["operations"] for one in rounds)),
        _spread([one["gap_s"] for one in acted]),
        _spread(firsts),
        str(sum(verdict.get("holders_kept", 0) for verdict in rounds)),
        _format_losses(rounds),
        str(sum(one["is_overloaded"] for one in rounds)),
        str(sum(len(one["violations"]) for one in rounds)),
    ]


def _format_losses(rounds: list[dict[str, Any]]) -> str:
    """Count the lost locks; those of rounds without the promise are in parentheses."""
    lost = {True: 0, False: 0}
    for verdict in rounds:
        lost[verdict.get("is_promised", False)] += len(verdict.get("locks_lost", ()))
    return f"{lost[True]} ({lost[False]})" if lost[False] else str(lost[True])


def _format_reactions(rounds: list[dict[str, Any]]) -> str:
    times: dict[str, list[float]] = {}
    for verdict in rounds:
        for what, took_s in verdict.get("reactions", {}).items():
            times.setdefault(what, []).extend([] if took_s is None else [took_s])
    return "; ".join(f"{what} {_spread(values)}" for what, values in times.items()) or "none"


def _spread(values: list[float]) -> str:
    """Format the minimum, median and maximum."""
    if not values:
        return "-"
    return " / ".join(f"{v:.2f}" for v in (min(values), statistics.median(values), max(values)))


def summary(rounds: list[dict[str, Any]]) -> str:
    """Summarise operations by status, the minorities' responses, and the machine's other load."""
    statuses, minority = _sum_by_status(rounds, "statuses"), _sum_by_status(rounds, "minority")
    foreign = [one["business"]["foreign"] for one in rounds if one["business"]]
    lates = [one["business"]["late_s"] for one in rounds if one["business"]]
    late = [f"{one['nemesis']} {one['number']}: {text}" for one in rounds for text in one["late"]]
    lines = [
        f"{sum(one['took_s'] for one in rounds) / 60:.1f} minutes;"
        f" {sum(statuses.values())} operations by status: {_format_statuses(statuses)};"
        f" {sum(one.get('waited', 0) for one in rounds)} grants were queued for",
        f"nodes without a majority answered: {_format_statuses(minority)}",
        f"reactions to slow nodes (s): {_format_reactions(rounds)}",
        f"those who queued: {_queued(rounds)}",
        f"share of the processors that others had: {_spread(foreign)};"
        f" longest wait for one (s): {_spread(lates)}",
        *(f"not judged, the machine was overloaded: {text}" for text in late),
    ]
    return "\n".join(lines)


def _sum_by_status(rounds: list[dict[str, Any]], key: str) -> dict[str, int]:
    found: dict[str, int] = {}
    for one in rounds:
        for status, count in one[key].items():
            number = status.rpartition(" ")[2]
            found[number] = found.get(number, 0) + count
    return found


def _queued(rounds: list[dict[str, Any]]) -> str:
    """Sum up the queueing clients' counters, which older reports lack."""
    found: dict[str, int] = {}
    for one in rounds:
        for what, count in one.get("queue", {}).items():
            found[what] = found.get(what, 0) + count
    return ", ".join(f"{what} {count}" for what, count in found.items()) or "nobody"


def _format_statuses(counts: dict[str, int]) -> str:
    said = ("none" if status == "0" else status for status in sorted(counts))
    return ", ".join(
        f"{name} {counts[status]}" for name, status in zip(said, sorted(counts), strict=True)
    )


def format_verdict(verdict: Verdict) -> str:
    """Format the verdict of one round."""
    first = "" if verdict.first_s is None else f", first success after {verdict.first_s:.2f} s"
    minority = f", minority said {_format_statuses(verdict.minority)}" if verdict.minority else ""
    business = verdict.business
    load = f", others had {business.foreign:.0%}, waited {business.late_s} s" if business else ""
    overload = " OVERLOADED" if verdict.is_overloaded else ""
    reactions = "".join(f", {format_reaction(*item)}" for item in verdict.reactions.items())
    promise = "" if verdict.is_promised else " (no promise)"
    holders = f"{verdict.holders_kept} holders kept their locks, {len(verdict.locks_lost)} lost"
    lines = [
        f"{verdict.number:4} {verdict.nemesis}: {verdict.proof or 'no proof'};"
        f" {verdict.operations} operations, gap {verdict.gap_s:.2f} s{first}{minority}"
        f"{reactions}, {holders}{promise},"
        f" took {verdict.took_s:.0f} s{load}{overload}"
    ]
    lines += [f"     UNDECIDED {text}" for text in verdict.undecided]
    lines += [f"     NOT JUDGED {text}" for text in verdict.late]
    lines += [f"     VIOLATION {text}" for text in verdict.violations]
    return "\n".join(lines)


def markdown(documents: list[dict[str, Any]]) -> str:
    """Merge several reports into one Markdown table."""
    rounds = [one for document in documents for one in document["rounds"]]
    rows = [list(HEAD), ["---", *["---:"] * (len(HEAD) - 1)], *build_rows(rounds)]
    lines = ["| " + " | ".join(row) + " |" for row in rows]
    runs = [
        f"seed {one['seed']}, {one['nodes']} nodes, {len(one['rounds'])} rounds"
        for one in documents
    ]
    return "\n".join([*lines, "", *runs, summary(rounds)])


if __name__ == "__main__":
    print(markdown([json.loads(Path(path).read_text()) for path in sys.argv[1:]]))
