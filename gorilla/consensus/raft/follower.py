"""The follower's side of replication: handles appends and snapshots, and acknowledges them."""

import logging
from collections.abc import Callable

from gorilla.consensus.codec import (
    MEMBERSHIP_ENTRY_TYPE,
    PAYLOAD_PREFIX,
    MemberNode,
    UnreadableEntryError,
    check_command,
)
from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import BlockingWorkRunner, Message, SendMessage
from gorilla.consensus.raft.compaction import Compactor, SnapshotPosition
from gorilla.consensus.raft.library import FailStopError, RaftCore
from gorilla.consensus.raft.membership import MembershipLog, decode_membership
from gorilla.consensus.raft.safeguards import (
    Conflict,
    find_conflict_start,
    reduce_to_heartbeat,
    rewrite_append,
)
from gorilla.consensus.remedies import SET_ASIDE_ADVICE
from gorilla.consensus.snapshots.format import SnapshotMeta
from gorilla.consensus.snapshots.shipping import SnapshotInstaller
from gorilla.consensus.snapshots.store import SnapshotReceiver, SnapshotStore
from gorilla.service.ports import Replica

log = logging.getLogger("gorilla.consensus.follower")

DeliverToLibrary = Callable[[MemberNode, Message], None]


class FollowerRole:
    """Handles the appends and snapshots that a follower receives from the leader."""

    def __init__(
        self,
        core: RaftCore,
        journal: Journal,
        compactor: Compactor,
        replica: Replica,
        store: SnapshotStore,
        offload: BlockingWorkRunner,
        *,
        membership: MembershipLog,
        send: SendMessage,
        to_library: DeliverToLibrary,
    ) -> None:
        self._core = core
        self._log = journal.log
        self._compactor = compactor
        self._replica = replica
        self._membership = membership
        self._send = send
        self._to_library = to_library
        self._installer = SnapshotInstaller(store, offload, send, replica.decode, self._install)
        self._offload = offload
        self._echo = 0
        self._ack_cap: int | None = None
        self._is_gap = self._is_quiet = False
        self._leader: str | None = None
        self._leader_chain: tuple[int, bytes] | None = None
        self._catch_up_to: int | None = None

    @property
    def commit_index(self) -> int:
        """The highest log index that this node knows to be committed."""
        committed, applied = self._core.raftCommitIndex, self._core.raftLastApplied
        return max(applied, committed)

    # -- appends

    def append(self, peer: MemberNode, message: Message) -> None:
        """Handle an append from a leader whose term is at least this node's."""
        if peer.id != self._leader:
            self._leader, self._catch_up_to = peer.id, message["commit_index"]
        if message["chain"][1] is not None:
            self._leader_chain = message["chain"]
        self._echo = message["seq"]
        plan = rewrite_append(message, self._log, self.commit_index)
        if isinstance(plan, Conflict):
            raise FailStopError(
                f"leader {peer.id} contradicts entry {plan.index}, which is committed here"
                f" (commit index {self.commit_index}): the data of one of the two is damaged"
            )
        for command, _, _ in plan.message["entries"]:
            if command[:2] != PAYLOAD_PREFIX:
                self._check_control_entry(command)
        previous = plan.message["prevLogIdx"]
        if previous is not None and previous < self._log.last_index:
            self._membership.mark_changed()  # the log may lose a membership change
        self._ack_cap, self._is_gap = plan.ack_cap, plan.is_gap
        self._is_quiet = "quiet" in message
        try:
            self._to_library(peer, plan.message)
        finally:
            self._echo, self._ack_cap, self._is_gap, self._is_quiet = 0, None, False, False

    def _check_control_entry(self, command: bytes) -> None:
        """Check a control entry: stop the node if its kind is unknown; note membership changes."""
        try:
            check_command(command)
        except UnreadableEntryError as error:
            raise FailStopError(f"the leader sent {error}: upgrade this node first") from error
        if command[0] == MEMBERSHIP_ENTRY_TYPE:
            self._membership.mark_changed()

    def annotate_ack(self, message: Message) -> Message | None:
        """Add the term and the append's sequence number to an ack, and cap its index (H6).

        Returns None for a successful append that asked for no acknowledgement.
        """
        if self._is_quiet and message["success"]:
            return None
        message["term"] = self._core.raftCurrentTerm
        message["echo"] = self._echo
        if message["success"]:
            if self._ack_cap is not None:
                message["next_node_idx"] = min(message["next_node_idx"], self._ack_cap)
        elif message["reset"] and not self._is_gap:
            message["next_node_idx"] = find_conflict_start(
                self._log, message["next_node_idx"], self.commit_index
            )
        return message

    def forget_leader(self) -> None:
        """Forget the current leader, so that catch-up is measured again against the next leader."""
        self._leader = None
        self._catch_up_to = None

    @property
    def caught_up(self) -> bool:
        """Whether this node has applied the commit index of the current leader's first append."""
        return self._catch_up_to is not None and self._core.raftLastApplied >= self._catch_up_to

    def check_state_digest(self) -> None:
        """Stop the node if its state digest differs from the leader's at the same index."""
        theirs = self._leader_chain
        if theirs is None or self._core.raftLastApplied < theirs[0]:
            return
        self._leader_chain = None
        mine = self._replica.state_digest_at(theirs[0])
        if mine is not None and mine != theirs[1]:
            raise FailStopError(
                f"the state at index {theirs[0]} differs from the leader's: one of the two nodes"
                f" is damaged. {SET_ASIDE_ADVICE}"
            )

    # -- snapshots

    def handle_snapshot_chunk(self, peer: MemberNode, message: Message) -> None:
        """Handle a snapshot chunk from the leader; it also counts as a heartbeat (H1)."""
        self._to_library(peer, reduce_to_heartbeat(message))
        if message["index"] <= self.commit_index:
            self._send_match_index(peer.id, self.commit_index)
        else:
            self._installer.receive(peer.id, message)

    def _send_match_index(self, peer: str, index: int) -> None:
        """Tell the leader the index up to which both logs are known to match (H11)."""
        self._send(
            peer,
            {
                "type": "next_node_idx",
                "next_node_idx": index + 1,
                "reset": True,
                "success": True,
                "term": self._core.raftCurrentTerm,
                "echo": 0,
            },
        )

    def _install(self, meta: SnapshotMeta, receiver: SnapshotReceiver, state: object) -> None:
        """Install a decoded snapshot, unless the log has meanwhile caught up with it."""
        is_known = self._log.term_at(meta.index) == meta.term
        if meta.index <= self.commit_index or is_known:
            receiver.abort()
        else:
            self._compactor.cancel()
            if not self._installer.publish(receiver):
                return  # the leader sends it again
            free_old = self._replica.install_state(meta.index, state)
            if free_old is not None:
                self._offload(free_old, _raise_if_failed)
            membership = decode_membership(meta.members)
            self._membership.replace(membership, meta.index)
            self._compactor.set_loaded_position(
                SnapshotPosition(meta.last, meta.previous, membership.members)
            )
            self._core.reset_to_snapshot(meta.index)
            log.info("snapshot %d installed", meta.index)
        leader = self._core.leader_id
        if leader is not None:
            # If index and term of an entry match, all entries before it are equal too.
            self._send_match_index(leader, max(meta.index, self.commit_index))

    def abort_install(self) -> None:
        """Discard a partly received snapshot, because its sender has disconnected."""
        self._installer.abort()


def _raise_if_failed(error: BaseException | None) -> None:
    if error is not None:
        raise error
