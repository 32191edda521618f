"""The outgoing messages of a turn, in an order that keeps their promises."""

from typing import Final

from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import Message, Wire

PROMISES: Final = frozenset(("next_node_idx", "request_vote", "response_vote", "installing"))
"""Messages that speak of this node's log, term or vote: they are sent after the sync."""

ANSWERS: Final = frozenset(("next_node_idx", "installing"))
"""Messages that tell how far this node's own journal is durable."""

MEMORIES: Final = frozenset(("request_vote", "response_vote", "prevote", "prevoted", "install"))
"""Messages that tell the same of all members: one whose disk lost data hears of it before it
votes."""

APPENDS_BETWEEN: Final = 7
"""Number of appends to a member without this information, after one that carries it."""


class Outbox:
    """Keeps messages until a turn sends them."""

    def __init__(self, wire: Wire, journal: Journal) -> None:
        self._wire = wire
        self._journal = journal
        self.messages: list[tuple[str, Message]] = []
        self._until_stamps: dict[str, int] = {}

    def greet(self, peer: str) -> None:
        """Tell ``peer`` with the next append what is remembered of it: its connection is new."""
        self._until_stamps.pop(peer, None)

    def put(self, peer: str, message: Message) -> None:
        self.messages.append((peer, message))

    def flush(self) -> None:
        """Send appends, then make durable what the rest promises, then send the rest.

        Followers write an entry while this node does (Ongaro, Raft dissertation 10.2.1): the
        leader counts itself only at the next turn, after its own sync.
        """
        promises: list[tuple[str, Message]] = []
        others: list[tuple[str, Message]] = []
        for one in self.messages:
            (promises if one[1]["type"] in PROMISES else others).append(one)
        self.messages = []
        if others:
            self._send(others)
        self._journal.sync()
        if promises:
            self._send(promises)

    def _send(self, messages: list[tuple[str, Message]]) -> None:
        """Send messages, with what members remember of each other's journals."""
        frames = self._journal.frames
        for peer, message in messages:
            kind = message["type"]
            if kind in ANSWERS:
                message["stamp"] = frames.stamp
            elif kind == "append_entries":
                left = self._until_stamps.get(peer, 0)
                self._until_stamps[peer] = left - 1 if left else APPENDS_BETWEEN
                if not left:
                    message["stamps"] = frames.stamps()
            elif kind in MEMORIES:
                message["stamps"] = frames.stamps()
            self._wire.send(peer, message)
        self._wire.flush()
