"""The outgoing messages of a turn, in an order that keeps their promises."""

from typing import Final

from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import Message, Wire
from gorilla.consensus.raft.guards import coalesce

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
    """Keeps messages until the turn's end."""

    def __init__(self, wire: Wire, journal: Journal) -> None:
        self._wire = wire
        self._journal = journal
        self._messages: list[tuple[str, Message]] = []
        self._until_stamps: dict[str, int] = {}

    def __len__(self) -> int:
        """Return how many messages wait for the turn's end."""
        return len(self._messages)

    def greet(self, peer: str) -> None:
        """Tell ``peer`` with the next append what is remembered of it: its connection is new."""
        self._until_stamps.pop(peer, None)

    def put(self, peer: str, message: Message) -> None:
        self._messages.append((peer, message))

    def flush(self) -> None:
        """Send appends, then make durable what the rest promises, then send the rest.

        Followers write an entry while this node does (Ongaro, Raft dissertation 10.2.1): the
        leader counts itself only at the next turn, after its own sync.
        """
        messages, self._messages = self._messages, []
        promises = []
        for peer, message in coalesce(messages):
            if message["type"] in PROMISES:
                promises.append((peer, message))
                continue
            self._remember(peer, message)
            self._wire.send(peer, message)
        self._wire.flush()
        self._journal.sync()
        for peer, message in promises:
            self._remember(peer, message)
            self._wire.send(peer, message)
        if promises:
            self._wire.flush()
        self._journal.frames.mark()

    def _remember(self, peer: str, message: Message) -> None:
        """Add to a message what members remember of each other's journals."""
        kind, frames = message["type"], self._journal.frames
        if kind in ANSWERS:
            message["stamp"] = frames.stamp
        elif kind == "append_entries":
            left = self._until_stamps.get(peer, 0)
            self._until_stamps[peer] = left - 1 if left else APPENDS_BETWEEN
            if not left:
                message["stamps"] = frames.stamps()
        elif kind in MEMORIES:
            message["stamps"] = frames.stamps()
