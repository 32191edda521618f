"""Draining: an operator tells a member to stop serving requests and to avoid leadership.

Each node keeps its drain state in memory and reports it to its peers. The state ends with the
process, so no node refuses to work because of a command that was given a month ago.
"""

import logging
from collections.abc import Callable

from gorilla.consensus.membership.messages import DRAIN_REQUEST, DRAIN_STATE_REPORT
from gorilla.consensus.ports import Message

log = logging.getLogger(__name__)


class DrainTracker:
    """Tracks whether this node is draining, and which peers report that they are."""

    def __init__(
        self,
        send: Callable[[str, Message], None],
        others: set[str],
        on_change: Callable[[bool], None],
    ) -> None:
        """Create the tracker; initially this node is not draining.

        Args:
            send: Sends a message to a member.
            others: A set that is kept filled with the ids of connected members that are draining.
            on_change: Called when this node starts or stops draining.

        """
        self._send = send
        self._linked: set[str] = set()
        self._on_change = on_change
        self.is_draining = False
        self.others = others

    def set_draining(self, *, draining: bool) -> None:
        """Start or stop draining this node, and notify the peers."""
        if draining == self.is_draining:
            return
        self.is_draining = draining
        log.info("an operator %s this node", "drains" if draining else "ended draining")
        self._on_change(draining)
        for peer in sorted(self._linked):
            self._send_state(peer)

    def send_request(self, peer: str, *, draining: bool) -> None:
        """Send a member a request to start or stop draining."""
        self._send(peer, {"type": DRAIN_REQUEST, "on": draining})

    def connected(self, peer: str) -> None:
        """Register a new link, and notify the peer if this node is draining."""
        self._linked.add(peer)
        if self.is_draining:
            self._send_state(peer)

    def disconnected(self, peer: str) -> None:
        """Forget a disconnected peer's drain state, because its process may have exited."""
        self._linked.discard(peer)
        self.others.discard(peer)

    def receive_request(self, _peer: str, message: Message) -> None:
        """Handle a peer's request that this node start or stop draining."""
        self.set_draining(draining=bool(message["on"]))

    def receive_state(self, peer: str, message: Message) -> None:
        """Handle a peer's report of whether it is draining."""
        (self.others.add if message["on"] else self.others.discard)(peer)

    def _send_state(self, peer: str) -> None:
        self._send(peer, {"type": DRAIN_STATE_REPORT, "on": self.is_draining})
