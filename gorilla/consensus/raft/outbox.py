"""The outgoing messages of a turn, in an order that keeps their promises."""

from collections.abc import Callable
from typing import Final

from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import Message, Wire
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.follower import FollowerSide
from gorilla.consensus.raft.guards import coalesce
from gorilla.consensus.raft.leader import LeaderSide, NodeOf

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
        """Send over ``wire``; promises only when ``journal`` is durable."""
        self._wire = wire
        self._journal = journal
        self._messages: list[tuple[str, Message]] = []
        self._untold: dict[str, int] = {}

    def __len__(self) -> int:
        """Return how many messages wait for the turn's end."""
        return len(self._messages)

    def greet(self, peer: str) -> None:
        """Tell ``peer`` with the next append what is remembered of it: its connection is new."""
        self._untold.pop(peer, None)

    def put(self, peer: str, message: Message) -> None:
        """Keep a message for ``peer``."""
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
            left = self._untold.get(peer, 0)
            self._untold[peer] = left - 1 if left else APPENDS_BETWEEN
            if not left:
                message["stamps"] = frames.stamps()
        elif kind in MEMORIES:
            message["stamps"] = frames.stamps()


class Dispatch:
    """Receives the library's messages (an :class:`~gorilla.consensus.raft.library.Outgoing`)."""

    def __init__(
        self,
        election: Election,
        leading: LeaderSide,
        following: FollowerSide,
        *,
        node_of: NodeOf,
        now: Callable[[], float],
        tell: Callable[[str, Message], None],
    ) -> None:
        """Send through ``tell``."""
        self._election = election
        self._leading = leading
        self._following = following
        self._node_of = node_of
        self._now = now
        self._tell = tell

    def library_sends(self, peer: str, message: Message) -> None:
        """Stamp a message of the library, and queue it until the end of the turn."""
        kind = message["type"]
        if kind == "append_entries":
            stamped = self._leading.prepare_append(self._node_of(peer), message, self._now())
        elif kind == "next_node_idx":
            stamped = self._following.stamp_ack(message)
        elif kind == "request_vote":
            stamped = message | {"forced": self._election.forced}
        elif kind in ("response_vote", "timeout_now"):
            stamped = message
        else:
            return  # the library's own forwarding is not used (H17, H28)
        if stamped is not None:
            self._tell(peer, stamped)
