"""The data of a node that holds many locks: the product's own engine writes them, in seconds."""

import uuid
from typing import Final

from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.identity import DirectoryIdentity, save
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.service.ports import Member
from tests.support.cluster.nodes import Nodes
from tests.support.consensus.engines import Node, TestClock, acquires

PER_ENTRY: Final = 1_000
ENTRY_S: Final = 0.1
"""Between two entries, so that not all leases end at once."""
TTL_MS: Final = 24 * 3600 * 1000
NEVER: Final = 1 << 60
USUAL_COMMANDS: Final = 150_000
"""Between two snapshots, about; chosen so that round numbers of locks leave some to the log."""

KEPT: Final = ("usual", "journal", "snapshot")
"""Where the locks may be: most in a snapshot and the rest in the log, or all in one of the two."""


def fill(nodes: Nodes, locks: int, kept: str) -> None:
    """Write the data directory of a cluster of one that holds so many locks."""
    (name,) = nodes.names
    me = Member(
        id=uuid.uuid4().hex,
        name=name,
        peer=f"127.0.0.1:{nodes.peer[name]}",
        http=f"127.0.0.1:{nodes.http[name]}",
    )
    with DirectoryDisk(nodes.data(name)) as disk:
        save(disk, DirectoryIdentity(node_id=me.id, name=name, cluster_id="cluster", members=(me,)))
        clock = TestClock()
        node = Node(me.id, [me], clock, disk, _settings(kept, locks))
        node.turn()
        for first in range(1, locks + 1, PER_ENTRY):
            clock.now += ENTRY_S
            assert node.engine.offer(first, acquires(first, PER_ENTRY, TTL_MS))
            node.turn()
        assert node.replica.table.held == locks
        node.turn()  # a snapshot that the last entry made due begins only now
        has_all = node.engine.view().snapshot_index == node.applied
        assert kept == "usual" or has_all == (kept == "snapshot")
        node.journal.close()


def _settings(kept: str, locks: int) -> EngineSettings:
    """Say when the log is to be compacted."""
    commands = {"usual": USUAL_COMMANDS, "journal": NEVER, "snapshot": locks}[kept]
    return EngineSettings(compact_entries=NEVER, compact_bytes=NEVER, compact_commands=commands)
