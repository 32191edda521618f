"""Raw results as Markdown. Every ratio is that of two printed medians."""

import statistics
from collections.abc import Callable, Sequence

from benchmarks.__main__ import spread
from benchmarks.peers.plot import Rates
from benchmarks.peers.results import Load, Note, Record, Run

TITLES = {
    "gorilla": "Gorilla",
    "unkeyed": "without keys",
    "plain": "with plain keys",
    "secured": "with TLS and tokens",
    "etcd": "etcd",
    "zookeeper": "ZooKeeper",
    "before": "before",
}
"""The services, in the order of the columns."""
PUBLISHED = ("gorilla", "unkeyed", "plain", "secured", "etcd", "zookeeper")
MISSING = "-"

Column = tuple[str, Callable[[Load], str]]


class Report:
    """The tables of some records, which may be those of an interrupted benchmark."""

    def __init__(self, records: Sequence[Record]) -> None:
        self.notes = [record.text for record in records if isinstance(record, Note)]
        self.runs = [record for record in records if isinstance(record, Run)]
        self.loads = list(dict.fromkeys(run.load for run in self.runs))

    def markdown(self) -> str:
        """Return the tables that have figures, and the notes."""
        unpaced, paced = self.extent(is_paced=False), self.extent(is_paced=True)
        ratios = [self.ratio_column(peer) for peer in ("unkeyed", "plain", "etcd", "zookeeper")]
        parts = [
            self.table(
                f"Cycles per second; {unpaced}. Ratios are those of the medians:",
                [*map(self.rate_column, PUBLISHED), *ratios],
            ),
            self.table(
                "The 99th percentile of a cycle in milliseconds, counted from when it was due, at "
                f"half the slowest service's rate; {paced}:",
                [*map(self.p99_column, PUBLISHED)],
            ),
            self.table(
                "Log entries per cycle at the full rate:",
                [*map(self.entries_column, ("gorilla", "unkeyed", "plain", "secured"))],
            ),
        ]
        if any(run.service == "before" for run in self.runs):
            both = ("gorilla", "before")
            columns = [*map(self.rate_column, both), self.ratio_column("before")]
            for what, column in (("p99", self.p99_column), ("entries", self.entries_column)):
                columns += [(f"{what}, {title}", cell) for title, cell in map(column, both)]
            parts.append(self.table("Beside the other tree:", columns))
        parts.append("\n".join(f"- {note}" for note in [*self.notes, *self.summaries()]))
        return "\n\n".join(filter(None, parts))

    def rates(self) -> Rates:
        """Return the medians of the first table, for the plot."""
        rates = {
            f"Clients: {load.label}": {
                TITLES[name]: rate for name in PUBLISHED if (rate := self.median_rate(name, load))
            }
            for load in self.loads
        }
        return {title: of_load for title, of_load in rates.items() if of_load}

    def select(self, service: str, load: Load, *, is_paced: bool = False) -> list[Run]:
        wanted = (service, load, is_paced)
        return [run for run in self.runs if (run.service, run.load, run.pace > 0) == wanted]

    def median_rate(self, service: str, load: Load) -> int:
        """Return the median as it is printed; 0 if there is none."""
        rates = [run.rate for run in self.select(service, load)]
        return round(statistics.median(rates)) if rates else 0

    def rate_column(self, service: str) -> Column:
        return TITLES[service], lambda load: cell_text(
            [run.rate for run in self.select(service, load)], ",.0f"
        )

    def ratio_column(self, base: str) -> Column:
        def ratio(load: Load) -> str:
            own, other = self.median_rate("gorilla", load), self.median_rate(base, load)
            return f"{own / other:.2f}" if own and other else MISSING

        return f"Gorilla ÷ {TITLES[base]}", ratio

    def p99_column(self, service: str) -> Column:
        return TITLES[service], lambda load: cell_text(
            [run.p99_ms for run in self.select(service, load, is_paced=True)], ".1f"
        )

    def entries_column(self, service: str) -> Column:
        return TITLES[service], lambda load: cell_text(
            [run.entries / run.total for run in self.select(service, load) if run.entries], ".2f"
        )

    def table(self, caption: str, columns: list[Column]) -> str:
        """Return a table of the columns that have figures; nothing if none has."""
        filled = [
            (title, cell)
            for title, cell in columns
            if any(cell(load) != MISSING for load in self.loads)
        ]
        headings = ["clients", *(title for title, _ in filled)]
        rows = [[load.label, *(cell(load) for _, cell in filled)] for load in self.loads]
        return f"{caption}\n\n{markdown_table(headings, rows)}" if filled else ""

    def extent(self, *, is_paced: bool) -> str:
        """Describe how many runs each figure is based on, and their length."""
        cells = [
            self.select(name, load, is_paced=is_paced) for name in TITLES for load in self.loads
        ]
        counts = span([len(runs) for runs in cells if runs], "d")
        seconds = span([run.seconds for runs in cells for run in runs], "g")
        if counts == "1":
            return f"one run of {seconds} s"
        return f"the median of {counts} runs of {seconds} s, with the range"

    def summaries(self) -> list[str]:
        if not self.runs:
            return ["No run was completed."]
        errors, delays = [], []
        for name, title in TITLES.items():
            runs = [run for run in self.runs if run.service == name]
            if count := sum(run.errors for run in runs):
                errors.append(f"{title} {count:,}")
            if held_ms := [run.relayed_ms for run in runs if run.relayed_chunks]:
                delays.append(f"{title} {span(held_ms, '.2f')} ms")
        idle = statistics.fmean(run.others_cpu for run in self.runs)
        lines = [
            f"Failed cycles: {', '.join(errors) or 'none'}.",
            f"During a run, the idle services took {idle:.0%} of a core on average.",
        ]
        if delays:
            lines.append(f"Mean delay of the nodes' messages in a run: {', '.join(delays)}.")
        return lines


def markdown_table(headings: Sequence[str], rows: Sequence[Sequence[str]], labels: int = 1) -> str:
    """Return a table whose columns have figures, except for the first ``labels``."""
    rule = ["---"] * labels + ["---:"] * (len(headings) - labels)
    return "\n".join(f"| {' | '.join(row)} |" for row in (headings, rule, *rows))


def cell_text(values: Sequence[float], form: str) -> str:
    return spread(values, form) if len(values) > 1 else span(values, form)


def span(values: Sequence[float], form: str) -> str:
    """Return the range of some values, or the value if they are alike."""
    if not values:
        return MISSING
    return " to ".join(dict.fromkeys(f"{value:{form}}" for value in (min(values), max(values))))
