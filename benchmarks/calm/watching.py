"""Witnesses of a load, from when it begins to when it is over."""

import contextlib
from typing import TYPE_CHECKING

import msgspec

from benchmarks.__main__ import child
from benchmarks.calm.witness import CLIENTS, Seen
from tests.support.cluster.nodes import Nodes

if TYPE_CHECKING:
    from subprocess import Popen


class Watch(contextlib.ExitStack):
    """Watches nodes during one load; those who are told of it say when it begins."""

    def __init__(self, nodes: Nodes) -> None:
        """Begin with nothing."""
        super().__init__()
        self.nodes = nodes
        self.term = 0
        self.witnesses: list[Popen[str]] = []

    def begin(self, *names: str) -> None:
        """Watch nodes (all, when none is named), also as a client of each."""
        self.term = self.newest_term()
        self._watch(CLIENTS, names or tuple(self.nodes.names))

    def probe(self, name: str) -> None:
        """Watch another node, which nobody uses yet."""
        self._watch("health", (name,))

    def _watch(self, what: str, names: tuple[str, ...]) -> None:
        addresses = [
            f"127.0.0.1:{self.nodes.http[name]}/{self.nodes.processes[name].pid}" for name in names
        ]
        self.witnesses.append(
            self.enter_context(child("benchmarks.calm.witness", what, *addresses))
        )

    def end(self) -> tuple[Seen, int]:
        """Return what was seen, and how many elections there were."""
        whole = Seen()
        for witness in self.witnesses:
            printed, _ = witness.communicate()
            seen = msgspec.json.decode(printed, type=Seen)
            whole.pause_ms = max(whole.pause_ms, seen.pause_ms)
            whole.own_ms = max(whole.own_ms, seen.own_ms)
            whole.acquires_ms += seen.acquires_ms
            whole.refused += seen.refused
            whole.failed += seen.failed
        return whole, self.newest_term() - self.term

    def newest_term(self) -> int:
        views = [self.nodes.ask(name, "/api/v1/cluster", 10.0) for name in self.nodes.names]
        return max(view["term"] for view in views if view is not None)
