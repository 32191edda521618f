"""Writes the data directory of a node with many locks in seconds, using the real engine."""

import uuid
from typing import Final

from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.identity import DirectoryIdentity, save
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.service.ports import Member
from tests.support.cluster.nodes import Nodes
from tests.support.consensus.engines import Node, TestClock, acquires

LOCKS_PER_ENTRY: Final = 1_000
ENTRY_S: Final = 0.1
"""The simulated time between two entries, so that not all leases expire at once."""
TTL_MS: Final = 24 * 3600 * 1000
NEVER: Final = 1 << 60
USUAL_COMMANDS: Final = 150_000
"""The approximate number of commands between snapshots; round numbers of locks leave some in the
log."""

KEPT: Final = ("usual", "journal", "snapshot")
"""Where the locks are stored: mostly in a snapshot with the rest in the log, or all in either."""


def fill(nodes: Nodes, locks: int, kept: str) -> None:
    """Write the data directory of a single-node cluster that holds ``locks`` locks."""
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
        node.run_until_idle()
        for first in range(1, locks + 1, LOCKS_PER_ENTRY):
            clock.now += ENTRY_S
            assert node.engine.submit_batch(first, acquires(first, LOCKS_PER_ENTRY, TTL_MS))
            node.run_until_idle()
        assert node.replica.table.lease_count == locks
        node.run_until_idle()  # a snapshot that the last entry made due begins only now
        has_all = node.engine.view().snapshot_index == node.applied
        assert kept == "usual" or has_all == (kept == "snapshot")
        node.journal.close()


def _settings(kept: str, locks: int) -> EngineSettings:
    """Return compaction settings that store the locks where ``kept`` says."""
    commands = {"usual": USUAL_COMMANDS, "journal": NEVER, "snapshot": locks}[kept]
    return EngineSettings(compact_entries=NEVER, compact_bytes=NEVER, compact_commands=commands)
