"""Dispatches peer messages by type, after safety checks, to PySyncObj or the role's handler."""

import logging
from collections.abc import Callable, Mapping

from gorilla.consensus.codec import MemberNode
from gorilla.consensus.journal.losses import is_missing_data
from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.follower import FollowerRole
from gorilla.consensus.raft.leader import LeaderRole
from gorilla.consensus.raft.library import FailStopError, RaftCore
from gorilla.consensus.raft.membership import RemovedError, Voters
from gorilla.consensus.raft.offers import SubmittedBatch
from gorilla.consensus.raft.reads import PendingReads
from gorilla.consensus.raft.relearning import DataLossRecovery
from gorilla.consensus.raft.safeguards import VoteCounter, build_term_update
from gorilla.service.ports import Member, ReadPoint

log = logging.getLogger("gorilla.consensus.inbox")

DeliverToLibrary = Callable[[MemberNode, Message], None]
Handler = Callable[[MemberNode, Message], None]


class Inbox:
    """Dispatches the messages of authenticated peers."""

    def __init__(
        self,
        core: RaftCore,
        election: Election,
        leading: LeaderRole,
        following: FollowerRole,
        reads: PendingReads,
        *,
        voters: Voters,
        learners: Mapping[str, Member],
        others: Mapping[str, Callable[[str, Message], None]],
        send: SendMessage,
        to_library: DeliverToLibrary,
        on_refused: Callable[[int], None],
    ) -> None:
        """Replies go to ``send``; messages that pass the safeguards go to ``to_library``."""
        self._core = core
        self._election = election
        self._leading = leading
        self._following = following
        self._reads = reads
        self._voters = voters
        self._learners = learners
        self._others = others
        self._send = send
        self._to_library = to_library
        self._on_refused = on_refused
        self._votes = VoteCounter()
        self._frames = voters.frames
        self._loss_recovery = DataLossRecovery(core, leading, voters.frames, send)
        self._handlers: dict[str, Handler] = {
            "append_entries": self._on_append,
            "install": self._on_snapshot_chunk,
            "next_node_idx": self._on_ack,
            "installing": self._on_snapshot_progress,
            "request_vote": self._on_vote_request,
            "response_vote": self._on_vote,
            "prevote": self._on_pre_vote_request,
            "prevoted": self._on_pre_vote,
            "stale": self._adopt_later_term,
            "timeout_now": self._on_timeout_now,
            "relearned": self._on_loss_recovery_finished,
            "removed": self._on_removed,
            "offer": self._on_forwarded_batch,
            "refused": self._on_batch_refused,
            "read": self._on_read_request,
            "read_reply": self._on_read_reply,
        }

    def handle(self, peer: MemberNode, message: Message) -> None:
        if "stamps" in message:
            self._merge_synced_positions(message)
        kind = message["type"]
        if kind in self._handlers:
            self._handlers[kind](peer, message)
        elif kind in self._others:
            self._others[kind](peer.id, message)
        else:
            log.warning("%s sent a message of unknown type %r", peer.id, kind)

    def _merge_synced_positions(self, message: Message) -> None:
        """Record the synced journal positions in a message; they may reveal local data loss."""
        self._frames.merge_synced_positions(message["stamps"], self._voters.members)
        if self._frames.is_missing_data and self._core.leads:
            raise FailStopError("a leader whose disk lost confirmed data can't continue")

    # -- from a leader

    def _reject_if_stale(self, peer: MemberNode, message: Message) -> bool:
        """Return whether a message has a stale term, and if so notify its sender (H33)."""
        term = self._core.raftCurrentTerm
        if message["term"] >= term:
            return False
        self._send(peer.id, {"type": "stale", "term": term})
        return True

    def _accept_leader_message(self, peer: MemberNode, message: Message) -> bool:
        same_term = message["term"] == self._core.raftCurrentTerm
        if not same_term and self._reject_if_stale(peer, message):
            return False
        if same_term and self._core.leads:
            raise FailStopError(
                f"{peer.id} also leads term {message['term']}: there are two leaders in one term"
            )
        self._election.record_leader_contact(self._core.now)
        return True

    def _on_append(self, peer: MemberNode, message: Message) -> None:
        if self._accept_leader_message(peer, message):
            if "vouched" in message and self._voters.is_voter and not self._frames.is_missing_data:
                # Safe: PySyncObj adopts it only if the logs match, and an iteration syncs before
                # it applies.
                message["commit_index"] = message["prevLogIdx"]
            self._following.append(peer, message)

    def _on_snapshot_chunk(self, peer: MemberNode, message: Message) -> None:
        if self._accept_leader_message(peer, message):
            self._following.handle_snapshot_chunk(peer, message)

    def _on_timeout_now(self, peer: MemberNode, message: Message) -> None:
        is_leaders = (
            message["term"] == self._core.raftCurrentTerm and peer.id == self._core.leader_id
        )
        if is_leaders and self._voters.is_voter and not self._core.has_unapplied_entries:
            self._election.forced = True
            self._to_library(peer, message)

    def _on_loss_recovery_finished(self, _peer: MemberNode, message: Message) -> None:
        is_now = message["term"] == self._core.raftCurrentTerm
        is_this_loss = self._frames.is_missing_data and message["life"] == self._frames.losses.life
        if is_now and is_this_loss and self._frames.mark_recovered():
            log.info("this node has recovered everything that its disk had lost: it votes again")

    def _on_removed(self, peer: MemberNode, message: Message) -> None:
        raise RemovedError(
            f"this node was removed from the cluster (log index {message['index']}, according to "
            f"{peer.id})"
        )

    # -- to a leader

    def _replicates_to(self, peer: str) -> bool:
        """Return whether this node leads and replicates to ``peer``, as a voter or a learner."""
        if not self._core.leads:
            return False
        return peer in self._voters.members or peer in self._learners

    def _on_ack(self, peer: MemberNode, message: Message) -> None:
        if message["term"] > self._core.raftCurrentTerm:
            self._adopt_later_term(peer, message)
        elif self._replicates_to(peer.id):
            self._process_ack(peer, message)

    def _process_ack(self, peer: MemberNode, message: Message) -> None:
        incarnation = self._loss_recovery.record_incarnation(peer, message)
        if incarnation is None:
            return
        has_lost_data = is_missing_data(incarnation)
        if has_lost_data:
            self._loss_recovery.begin(peer, incarnation)
        counts_in_quorum = peer.id in self._voters.members and not has_lost_data
        ack = self._leading.process_ack(
            peer,
            message,
            self._core.now,
            counts_in_quorum=counts_in_quorum,
            has_lost_data=has_lost_data,
        )
        if ack is not None and has_lost_data:
            ack = self._loss_recovery.downgrade_ack(peer, ack)
        if ack is not None:
            self._core.deliver_ack(peer, ack)

    def _on_snapshot_progress(self, peer: MemberNode, message: Message) -> None:
        incarnation = self._loss_recovery.record_incarnation(peer, message)
        if incarnation is not None and self._replicates_to(peer.id):
            counts_in_quorum = not is_missing_data(incarnation)
            keepalive = self._leading.handle_snapshot_progress(
                peer.id, message, self._core.now, counts_in_quorum=counts_in_quorum
            )
            if keepalive is not None:
                self._to_library(peer, keepalive)

    def _on_forwarded_batch(self, peer: MemberNode, message: Message) -> None:
        offer = SubmittedBatch(peer.id, message["id"], message["batch"])
        if not self._leading.accept_batch(offer, self._core.now, self._voters.ids):
            self._leading.refuse_batch(offer)

    def _on_read_request(self, peer: MemberNode, message: Message) -> None:
        number = message["id"]

        def confirm(point: ReadPoint | None) -> None:
            answer = None if point is None else [point.index, point.now_ms]
            self._send(peer.id, {"type": "read_reply", "id": number, "point": answer})

        if self._leading.is_open:
            self._leading.rounds.add_read(confirm)
        else:
            confirm(None)

    # -- responses to this node's requests

    def _on_batch_refused(self, _peer: MemberNode, message: Message) -> None:
        self._on_refused(message["id"])

    def _on_read_reply(self, _peer: MemberNode, message: Message) -> None:
        point = message["point"]
        self._reads.record_response(message["id"], None if point is None else ReadPoint(*point))

    # -- elections

    # A node votes even if its own log doesn't list it as a member: the candidate's log, which may
    # be ahead, decides whether the vote counts. Otherwise a single-node cluster could not grow.

    def _on_vote_request(self, peer: MemberNode, message: Message) -> None:
        if self._reject_if_stale(peer, message):
            return
        alive = self._election.is_leader_alive(self._core.now, self._voters.ids)
        if alive and not message["forced"]:
            return
        if self._frames.is_missing_data:
            self._adopt_later_term(peer, message)  # it may have lost its vote of this term
        else:
            self._to_library(peer, message)

    def _on_vote(self, peer: MemberNode, message: Message) -> None:
        if self._frames.is_missing_data:
            return  # this candidate learned of its data loss only from the votes
        is_for_now = message["term"] == self._core.raftCurrentTerm and peer.id in self._voters.ids
        if is_for_now and self._votes.record_vote(peer.id, message["term"]):
            self._to_library(peer, message)

    def _on_pre_vote_request(self, peer: MemberNode, message: Message) -> None:
        may_vote = not self._frames.is_missing_data
        self._election.answer_pre_vote(
            peer.id, message, self._core.now, self._voters.ids, may_vote=may_vote
        )

    def _on_pre_vote(self, peer: MemberNode, message: Message) -> None:
        if message["term"] > self._core.raftCurrentTerm:
            self._adopt_later_term(peer, message)
        elif peer.id in self._voters.ids:
            self._election.count_pre_vote(peer.id, message)

    def _adopt_later_term(self, peer: MemberNode, message: Message) -> None:
        """Adopt a later term without casting a vote (H33)."""
        if message["term"] > self._core.raftCurrentTerm:
            self._to_library(peer, build_term_update(message["term"]))
