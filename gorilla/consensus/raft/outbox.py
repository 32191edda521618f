"""The outgoing message queue: syncs the journal before acknowledgements and votes are sent."""

from typing import Final

from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import Message, PeerTransport

TYPES_SENT_AFTER_SYNC: Final = frozenset(
    ("next_node_idx", "request_vote", "response_vote", "installing")
)
"""Message types that depend on this node's log, term or vote, and are sent only after a sync."""

TYPES_WITH_OWN_SYNC_POSITION: Final = frozenset(("next_node_idx", "installing"))
"""Message types that carry this node's last synced journal position (see ``journal.losses``)."""

TYPES_WITH_ALL_SYNC_POSITIONS: Final = frozenset(
    ("request_vote", "response_vote", "prevote", "prevoted", "install")
)
"""Message types that carry the last synced journal positions of all members, so that a member whose
disk lost data detects the loss before it votes."""

APPENDS_BETWEEN_SYNC_POSITIONS: Final = 7
"""Number of appends sent between two appends that carry the members' synced journal positions."""


class Outbox:
    """Queues outgoing messages until an engine iteration flushes them."""

    def __init__(self, wire: PeerTransport, journal: Journal) -> None:
        self._wire = wire
        self._journal = journal
        self.messages: list[tuple[str, Message]] = []
        self._until_stamps: dict[str, int] = {}

    def resend_sync_positions(self, peer: str) -> None:
        """Include the synced journal positions in the next append to a reconnected ``peer``."""
        self._until_stamps.pop(peer, None)

    def put(self, peer: str, message: Message) -> None:
        self.messages.append((peer, message))

    def flush(self) -> None:
        """Send the messages that need no sync, then sync the journal, then send the rest.

        Followers write an entry in parallel with the leader (Ongaro, Raft dissertation 10.2.1),
        which counts its own copy only in the next iteration, after its sync.
        """
        promises: list[tuple[str, Message]] = []
        others: list[tuple[str, Message]] = []
        for one in self.messages:
            (promises if one[1]["type"] in TYPES_SENT_AFTER_SYNC else others).append(one)
        self.messages = []
        if others:
            self._send(others)
        self._journal.sync()
        if promises:
            self._send(promises)

    def _send(self, messages: list[tuple[str, Message]]) -> None:
        """Send the messages, adding synced journal positions to the types that carry them."""
        frames = self._journal.frames
        for peer, message in messages:
            kind = message["type"]
            if kind in TYPES_WITH_OWN_SYNC_POSITION:
                message["stamp"] = frames.stamp
            elif kind == "append_entries":
                left = self._until_stamps.get(peer, 0)
                self._until_stamps[peer] = left - 1 if left else APPENDS_BETWEEN_SYNC_POSITIONS
                if not left:
                    message["stamps"] = frames.synced_positions()
            elif kind in TYPES_WITH_ALL_SYNC_POSITIONS:
                message["stamps"] = frames.synced_positions()
            self._wire.send(peer, message)
        self._wire.flush()
