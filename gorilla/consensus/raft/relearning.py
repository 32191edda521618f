"""The leader's handling of a member whose disk lost data: it gets the log, but doesn't count.

Its earlier acknowledgements no longer hold, and nobody knows what it promised in which term. It
counts again once it has an entry that this leader wrote after it had heard of the loss, and that a
majority without any such member has. See docs/adr/0018 for why that is enough.
"""

import logging
from typing import Final

from gorilla.consensus.codec import MemberNode
from gorilla.consensus.journal.losses import SyncedFrames
from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.leader import LeaderSide
from gorilla.consensus.raft.library import RaftCore

log = logging.getLogger("gorilla.consensus.relearning")


class Relearning:
    """Judges the acknowledgements of members whose disks lost data."""

    def __init__(
        self, core: RaftCore, leading: LeaderSide, frames: SyncedFrames, send: SendMessage
    ) -> None:
        self._core = core
        self._leading = leading
        self._frames: Final = frames
        self._send = send
        self._begun: dict[str, tuple[int, int, int]] = {}
        """By member: term, the life of its journal, and the log's last index at that time."""

    def life(self, peer: MemberNode, message: Message) -> int | None:
        """Return the life of the journal that ``message`` speaks of; None if that life is over.

        A release that sends none is taken to have a journal without a loss.
        """
        return self._frames.heard(peer.id, message["stamp"]) if "stamp" in message else 0

    def begin(self, peer: MemberNode, life: int) -> None:
        """Discard what ``peer`` acknowledged, and write the entry that it needs to count again."""
        term = self._leading.ledger.term
        if self._begun.get(peer.id, (0, 0, 0))[:2] == (term, life):
            return
        self._begun[peer.id] = (term, life, self._core.log.last_index)
        self._leading.ledger.forget(peer.id)
        self._core.forget_match(peer)
        self._core.write_no_op()
        log.warning(
            "%s reports that its disk lost confirmed data: it does not count for a majority until "
            "it has recovered everything",
            peer.member.name or peer.id,
        )

    def weakened(self, peer: MemberNode, ack: Message) -> Message | None:
        """Reduce an acknowledgement to where the log continues; None if the library needs none."""
        self._end_if_whole(peer)
        if ack["success"] and not ack["reset"]:
            self._core.advance_next_index(peer, ack["next_node_idx"])
            return None
        return ack | {"success": False}

    def _end_if_whole(self, peer: MemberNode) -> None:
        term, life, since = self._begun[peer.id]
        core = self._core
        if min(core.raftCommitIndex, self._leading.ledger.match(peer.id)) > since:
            self._send(peer.id, {"type": "relearned", "term": term, "life": life})
