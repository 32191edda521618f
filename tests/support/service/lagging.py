"""A second node of an in-memory cluster, which has not applied the latest entries."""

from gorilla.domain.table import LockTable
from gorilla.service.locks.service import LockService
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import CommandSubmitter
from gorilla.service.settings import LockSettings
from tests.support.service.node import Node


class LaggingNode:
    """A node whose replica lags until the test lets it catch up."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._replica = LockReplica(node.clock, lambda *_: None, lambda _: None, "behind")
        commands = CommandSubmitter(node.proposals, self._replica, node.loop, LockSettings())
        reads = ReadBarrier(node.consensus, self._replica, node.loop, LockSettings())
        self.locks = LockService(commands, reads)
        self.catch_up()

    def catch_up(self) -> None:
        state = LockTable.load(self._node.replica.table.freeze().chunks())
        self._replica.install_state(self._node.consensus.index, state)
