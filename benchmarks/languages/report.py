"""The figures of a run, and the tables of all runs as Markdown."""

import math
import os
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import attrgetter

from benchmarks.languages.running import LANGUAGES, Printed
from benchmarks.peers import report as peers
from benchmarks.peers.report import MISSING, cell_text, markdown_table
from benchmarks.peers.results import Load

CONTENDERS = ("gorilla", "etcd", "etcd-lock", "before")
TITLES = {**peers.TITLES, "etcd-lock": "etcd's Lock"}
RAMP_S = 0.25
"""The callers start in step, so the cycles that end this early count only for processor time."""
BUSY_CORES = 0.25


@dataclass(frozen=True)
class Run:
    """One program under one load."""

    language: str
    load: Load
    contender: str
    seconds: float
    printed: Printed
    servers_s: float
    """The processor time of the nodes and their database, until they had come to rest."""
    other_cores: float
    """How many cores everything else on the machine took meanwhile, on average."""

    @property
    def rate(self) -> float:
        ends = (ended - RAMP_S for _, ended in self.printed.cycles)
        return sum(0 <= end < self.seconds for end in ends) / self.seconds

    @property
    def p99_ms(self) -> float:
        """Includes the cycles that end after the run, which may be the longest waits."""
        took = sorted(ended - began for began, ended in self.printed.cycles if ended >= RAMP_S)
        return 1e3 * took[math.ceil(0.99 * len(took)) - 1]

    @property
    def program_us(self) -> float:
        return 1e6 * self.printed.processor_s / len(self.printed.cycles)

    @property
    def servers_us(self) -> float:
        return 1e6 * self.servers_s / len(self.printed.cycles)

    @property
    def processor_us(self) -> float:
        return self.program_us + self.servers_us


Row = dict[str, list[Run]]
"""The runs of one language and load by contender, in the order of the rounds."""
Column = tuple[str, Callable[[Row], str]]


def markdown(runs: Sequence[Run], notes: Sequence[str]) -> str:
    """Return the tables and the notes; the runs may be those of an interrupted benchmark."""
    rows: dict[tuple[str, str], Row] = {}
    for run in runs:
        row = rows.setdefault((LANGUAGES[run.language], run.load.label), {})
        row.setdefault(run.contender, []).append(run)
    tables = {
        "Cycles per second": compared("rate", ",.0f"),
        "The 99th percentile of a cycle, in milliseconds": compared("p99_ms", ",.1f"),
        "Processor time of a cycle in µs, for the program and the servers together": [
            *compared("processor_us", ",.0f"),
            *map(parts_column, CONTENDERS),
        ],
    }
    parts = [f"{caption}:\n\n{table(rows, columns)}" for caption, columns in tables.items() if runs]
    lines = [*notes, *(summaries(runs) if runs else ["No run was completed."])]
    return "\n\n".join([*parts, "\n".join(f"- {line}" for line in lines)])


def compared(figure: str, form: str) -> list[Column]:
    """Return a column for each contender, and for the ratios between the runs of a round."""
    read = attrgetter(figure)

    def values(name: str) -> Column:
        return TITLES[name], lambda row: cell_text(list(map(read, row.get(name, []))), form)

    def ratios(name: str) -> Column:
        def cell(row: Row) -> str:
            pairs = zip(row.get("gorilla", []), row.get(name, []), strict=False)
            return cell_text([read(ours) / read(other) for ours, other in pairs], ".2f")

        return f"÷ {TITLES[name]}", cell

    columns = [values("gorilla")]
    for name in CONTENDERS[1:]:
        columns += [values(name), ratios(name)]
    return columns


def parts_column(name: str) -> Column:
    def cell(row: Row) -> str:
        if name not in row:
            return MISSING
        program = statistics.median(run.program_us for run in row[name])
        servers = statistics.median(run.servers_us for run in row[name])
        return f"{program:,.0f} + {servers:,.0f}"

    return f"{TITLES[name]}: program + servers", cell


def table(rows: dict[tuple[str, str], Row], columns: Sequence[Column]) -> str:
    filled = [one for one in columns if any(one[1](row) != MISSING for row in rows.values())]
    headings = ["program", "callers", *(title for title, _ in filled)]
    lines = [[*labels, *(cell(row) for _, cell in filled)] for labels, row in rows.items()]
    return markdown_table(headings, lines, labels=2)


def summaries(runs: Sequence[Run]) -> list[str]:
    failures = [
        f"{run.printed.failures:,} of {TITLES[run.contender]} ({LANGUAGES[run.language]}, "
        f"{run.load.label}; the last: {run.printed.failure})"
        for run in runs
        if run.printed.failures
    ]
    others = [run.other_cores for run in runs]
    busy = " (busy: the figures say less)" if statistics.median(others) > BUSY_CORES else ""
    return [
        f"Failed cycles: {'; '.join(failures) or 'none'}.",
        (
            f"During a run, everything else took {cell_text(others, '.2f')} of the "
            f"{os.cpu_count()} cores, including the idle contenders{busy}."
        ),
    ]
