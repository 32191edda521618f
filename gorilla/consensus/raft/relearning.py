"""The leader's handling of a member that lost data: it gets the log, but counts in no quorum.

The member's earlier acknowledgements are no longer valid, and its past votes and terms are unknown.
It counts again once it has an entry that this leader wrote after learning of the loss, and that a
majority without any recovering member has. See docs/adr/0018 for why that is enough.
"""

import logging
from typing import Final

from gorilla.consensus.codec import MemberNode
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.leader import LeaderRole
from gorilla.consensus.raft.library import RaftCore

log = logging.getLogger("gorilla.consensus.relearning")


class DataLossRecovery:
    """Handles acknowledgements from members that are recovering from data loss."""

    def __init__(
        self, core: RaftCore, leading: LeaderRole, frames: DataLossDetector, send: SendMessage
    ) -> None:
        self._core = core
        self._leading = leading
        self._frames: Final = frames
        self._send = send
        self._begun: dict[str, tuple[int, int, int]] = {}
        """By member: the term, journal incarnation and last log index when its recovery began."""

    def record_incarnation(self, peer: MemberNode, message: Message) -> int | None:
        """Record the sender's synced position; return its journal's incarnation, None if stale.

        A release that sends no stamp is assumed never to have lost data.
        """
        return (
            self._frames.record_synced_position(peer.id, message["stamp"])
            if "stamp" in message
            else 0
        )

    def begin(self, peer: MemberNode, incarnation: int) -> None:
        """Start a peer's recovery: discard its acknowledgements and write a no-op entry."""
        term = self._leading.ledger.term
        if self._begun.get(peer.id, (0, 0, 0))[:2] == (term, incarnation):
            return
        self._begun[peer.id] = (term, incarnation, self._core.log.last_index)
        self._leading.ledger.forget(peer.id)
        self._core.reset_match_index(peer)
        self._core.write_no_op()
        log.warning(
            "%s reports that its disk lost confirmed data: it does not count for a majority until "
            "it has recovered everything",
            peer.member.name or peer.id,
        )

    def downgrade_ack(self, peer: MemberNode, ack: Message) -> Message | None:
        """Keep a recovering member's ack from counting towards a commit; None if fully handled."""
        self._finish_if_recovered(peer)
        if ack["success"] and not ack["reset"]:
            self._core.advance_next_index(peer, ack["next_node_idx"])
            return None
        return ack | {"success": False}

    def _finish_if_recovered(self, peer: MemberNode) -> None:
        term, incarnation, since = self._begun[peer.id]
        core = self._core
        if min(core.raftCommitIndex, self._leading.ledger.match_index(peer.id)) > since:
            self._send(peer.id, {"type": "relearned", "term": term, "life": incarnation})
