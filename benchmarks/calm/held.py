"""Writes the data of a new cluster that starts with many locks, as a restore does.

``python -m benchmarks.calm.held DIRECTORY NODE LOCKS SECONDS`` runs in its own process, because the
state is large. As after a restore, all leases last equally long from when the cluster starts to
serve.
"""

import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from gorilla.consensus.restored_state import write_genesis
from gorilla.domain import codec
from gorilla.domain.commands import EntryStamp
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.cluster.local_cluster import ROOT
from tests.support.cluster.nodes import Nodes
from tests.support.consensus.engines import acquires

PER_ENTRY: Final = 1_000


def hold(nodes: Nodes, locks: int, seconds: int) -> None:
    """Prepare a cluster that was never started to begin with ``locks`` held locks."""
    first = nodes.names[0]
    arguments = [str(nodes.data(first)), first, str(locks), str(seconds)]
    subprocess.run([sys.executable, "-m", __name__, *arguments], cwd=ROOT, check=True)


def main() -> None:
    directory, node, locks, seconds = sys.argv[1:]
    table, wall_ms = LockTable(), time.time_ns() // 1_000_000
    for first in range(1, int(locks) + 1, PER_ENTRY):
        batch = acquires(first, min(PER_ENTRY, int(locks) + 1 - first), int(seconds) * 1_000)
        entry = codec.encode_entry(
            EntryStamp(1, 1, wall_ms), [batch], FEATURE_LEVEL if first == 1 else 0
        )
        table.apply(codec.decode_entry(entry))
    write_genesis(
        Path(directory), node, build_restored_table(table, 0, 0, wall_ms).freeze().chunks()
    )


if __name__ == "__main__":
    main()
