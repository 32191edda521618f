"""What the lasting benchmarks watch in a default cluster, and print for each minute."""

import argparse
import contextlib
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.history import History
from benchmarks.peers.clusters import metrics
from benchmarks.started import add_directory_option
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cluster.nodes import Nodes
from tests.support.storage.postgres import execute

SAMPLE_S: Final = 5.0
HEADINGS: Final = ("memory", "keys", "behind", "data", "database", "WAL", "rows")
LEGEND: Final = """
``memory``    resident memory of each node, in MB.
``keys``      retained idempotency keys and slots.
``behind``    the history's largest backlog that was sampled in this minute, in events.
``data``      the largest data directory of a node, in MB.
``database``  PostgreSQL's tables and indexes in MB; ``WAL`` is its log, ``rows`` its holds.
"""

_CELL_CHARS: Final = 9
_MEMORY_CHARS: Final = 17


class Gauges:
    """Samples the nodes and the database, and counts the holds that reach the history."""

    def __init__(self, nodes: Nodes, database: EmbeddedPostgres) -> None:
        self._nodes, self._database, self._history = nodes, database, History(nodes)
        self._history.catch_up()
        self._behind_max = 0.0
        self._holds = self._last_fencing_token = 0
        self._first_term = self.highest("raft_term")

    def sample(self) -> None:
        """Note the backlog, and count the new holds before they can be pruned."""
        # Not from the history's route, which a busy node may refuse.
        happened = self.highest("event_number")
        [(count, last, written)] = execute(
            self._history.url,
            "SELECT count(*), max(fencing_token), (SELECT number FROM history_cursors)"
            " FROM history_holds"
            " WHERE cluster_id = (SELECT cluster_id FROM history_cursors)"
            f" AND fencing_token > {self._last_fencing_token}",
        )
        self._behind_max = max(self._behind_max, happened - written)
        self._holds += count
        self._last_fencing_token = last or self._last_fencing_token

    def cells(self) -> list[str]:
        """Return the cells under :data:`HEADINGS`, and begin the next minute."""
        self.sample()
        [(size, rows)] = execute(
            self._history.url,
            "SELECT pg_database_size(current_database()),"
            " (SELECT coalesce(sum(hold_count), 0) FROM history_cursors)",
        )
        data = max(disk_bytes(self._nodes.data(name)) for name in self._nodes.names)
        wal = disk_bytes(self._database.data / "pg_wal")
        behind, self._behind_max = self._behind_max, 0.0
        figures = (
            self.highest("idempotency_keys"),
            behind,
            data / 1e6,
            size / 1e6,
            wal / 1e6,
            rows,
        )
        memory = " ".join(f"{size / 1e6:,.0f}" for size in self.memory_bytes())
        return [memory, *(f"{figure:,.0f}" for figure in figures)]

    def highest(self, metric: str) -> float:
        """Return the highest value of a metric among the nodes that respond."""
        found = [metrics(port, "").get(f"gorilla_{metric}") for port in self._nodes.http.values()]
        return max((value for value in found if value is not None), default=float("nan"))

    def memory_bytes(self, *, is_peak: bool = False) -> list[int]:
        """Return each node's resident memory, now or at its peak."""
        pattern = rf"{'VmHWM' if is_peak else 'VmRSS'}:\s*(\d+)"
        files = [Path(f"/proc/{process.pid}/status") for process in self._nodes.processes.values()]
        return [int(re.findall(pattern, file.read_text())[0]) * 1_024 for file in files]

    def check_history(self, holds: int) -> str:
        """Wait for the history, and compare the database with the ``holds`` that have ended."""
        self._history.catch_up()
        self.sample()
        [(gaps, missing, written, unended)] = execute(
            self._history.url,
            "SELECT count(*), coalesce(sum(last_number - first_number + 1), 0),"
            " (SELECT number FROM history_cursors),"
            " (SELECT count(*) FROM history_holds WHERE ended_at IS NULL) FROM history_gaps",
        )
        missing += max(0, round(self.highest("event_number")) - written)
        absent, unended = max(0, holds - self._holds), unended - round(self.highest("locks_held"))
        verdict = "INCOMPLETE" if gaps or missing or absent or unended else "complete"
        return (
            f"elections: {self.highest('raft_term') - self._first_term:.0f}\n"
            f"history {verdict}: {gaps:,} gaps, {missing:,} events missing; of the clients' "
            f"{holds:,} holds, {absent:,} are missing and {unended:,} have no end"
        )


def disk_bytes(directory: Path) -> int:
    """Return the space that the files below a directory take."""
    blocks = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # it has just been deleted
            blocks += path.stat().st_blocks
    return blocks * 512


def print_row(own: Sequence[str], gauges: Sequence[str], remark: str = "") -> None:
    """Print a benchmark's own cells, then those of the gauges."""
    memory, *others = gauges
    cells = [*own, memory.rjust(_MEMORY_CHARS), *others]
    print(*(cell.rjust(_CELL_CHARS) for cell in cells), *filter(None, [remark]), flush=True)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be 1 or more")
    return int(text)


def build_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options that both lasting benchmarks have."""
    parser = argparse.ArgumentParser(
        prog=f"python -m benchmarks.{module}",
        description=f"{description}{LEGEND.lstrip()}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--minutes", type=positive, default=15, help="default 15")
    parser.add_argument("--minute-s", type=positive, default=60, help="shortens the minutes")
    add_directory_option(parser)
    return parser
