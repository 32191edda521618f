"""A node of a release that takes every name as it comes, and what it writes."""

from unicodedata import normalize

from gorilla.domain.commands import Acquire, Batch, Command
from tests.support.service.node import Node

COMPOSED = "büro"
APART = normalize("NFD", COMPOSED)
OLD = "gorilla-2/old"
"""A node of a release that took every name as it came."""


class OldNode:
    """Commands of such a node, in the log."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.number = 0

    def write(self, command: Command) -> None:
        self.number += 1
        first = self.number == 1
        self.node.consensus.write(Batch(OLD, self.number - 1, first, ((self.number, command),)))

    def holds(self, lock: str, holder: str = "ann", wait_ms: int = 0) -> str:
        """Let ``holder`` ask for a lock for a minute; return the secret."""
        secret = f"secret {self.number}"
        self.write(Acquire(lock, holder, 60_000, secret, b"[]", 1, wait_ms, "", ""))
        return secret
