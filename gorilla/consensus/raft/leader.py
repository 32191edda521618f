"""The leader's side of Raft: batching, acknowledgements, reads, and snapshots for followers."""

import logging
from collections import defaultdict, deque
from collections.abc import Callable, Container, Sequence
from typing import Final

import msgspec

from gorilla.consensus.codec import MemberNode
from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.library import FailStopError, RaftCore, SafeguardedTransport
from gorilla.consensus.raft.offers import (
    HELD_BATCHES_MAX,
    NEVER,
    BatchingTimer,
    BatchQueue,
    HeldBatch,
    SubmittedBatch,
)
from gorilla.consensus.raft.reads import ReadIndexRounds
from gorilla.consensus.raft.safeguards import AckTracker, is_majority
from gorilla.consensus.snapshots.shipping import SnapshotSender
from gorilla.service.ports import EARLY_BATCH_DELAY_S_MAX, BatchUrgency, Replica

COMMIT_NOTIFICATION_DELAY_S_MAX: Final = 0.005
"""Maximum delay of a commit notification to a follower with no waiting callers (seconds)."""


class _FollowerNotificationState(msgspec.Struct):
    """Per-follower state: the commit index last sent, and the entries that its clients wait for."""

    awaited: deque[int] = msgspec.field(default_factory=deque)
    """Ascending indexes of the entries that hold commands from this follower's callers."""
    notified: int = -1
    """The largest commit index sent to this follower."""
    ack_requested_s: float = float("-inf")
    """When the last append that required an acknowledgement was sent (the leader's clock)."""
    deferred_until_s: float = NEVER
    """Deadline of a deferred commit notification (the leader's clock)."""


class CommitNotifier:
    """Decides whether each empty append (a commit notification) is sent now, later or never.

    Notifying every follower of every commit costs two messages and three wake-ups per follower, and
    on a node that shares its processors they delay the response to the caller. So the leader
    immediately notifies only the followers whose callers wait for the entry. The others learn of
    the commit with the next append, at the latest after :data:`COMMIT_NOTIFICATION_DELAY_S_MAX`.
    """

    def __init__(self, heartbeat_s: float) -> None:
        """Request an acknowledgement from each idle follower once or twice per ``heartbeat_s``."""
        self._answer_s = heartbeat_s / 2
        self._followers: defaultdict[str, _FollowerNotificationState] = defaultdict(
            _FollowerNotificationState
        )
        self._urgent = 0
        self.due_s = NEVER
        """When the next deferred notification is due (the leader's clock)."""

    def clear(self) -> None:
        """Reset the state of all followers, after a change of term or the loss of leadership."""
        self._followers.clear()
        self._urgent, self.due_s = 0, NEVER

    def forget(self, peer: str) -> None:
        """Reset the notification state of ``peer``, for example after it reconnects."""
        self._followers.pop(peer, None)
        self._update_due_time()

    def record_waiters(self, peer: str, index: int) -> None:
        """Record that clients of ``peer`` wait for the entry at ``index`` or one soon after."""
        self._followers[peer].awaited.append(index)

    def defer(self, peer: str, now: float) -> bool:
        """Briefly defer the append to ``peer``; return False if its clients are waiting."""
        follower = self._followers[peer]
        if follower.awaited:
            return False
        self._postpone(follower, now)
        return True

    def has_waiters(self, peer: str) -> bool:
        """Return whether clients of ``peer`` are waiting for an entry to commit."""
        return bool(self._followers[peer].awaited)

    def record_commit_by_follower(self, peer: str, index: int) -> None:
        """Record that ``peer`` will commit up to ``index`` by itself and needs no notification."""
        follower = self._followers[peer]
        follower.awaited.clear()
        follower.notified = index

    def mark_commit_urgent(self, index: int) -> None:
        """Mark the commit of ``index`` as urgent, as any follower may have a waiting client."""
        self._urgent = index

    def should_send(
        self, peer: str, append: Message, now: float, *, needs_ack: bool = False
    ) -> bool:
        """Return whether to send ``append`` now; mark it ``quiet`` if it needs no response.

        With ``needs_ack``, the append is always sent and requires an acknowledgement.
        """
        follower, commit = self._followers[peer], append["commit_index"]
        is_urgent = follower.notified < self._urgent <= commit
        while follower.awaited and follower.awaited[0] <= commit:
            is_urgent = True
            del follower.awaited[0]
        if needs_ack or append["entries"] or now - follower.ack_requested_s >= self._answer_s:
            follower.ack_requested_s = now
        elif commit <= follower.notified:
            return False
        elif is_urgent or now >= follower.deferred_until_s:
            append["quiet"] = True
        else:
            self._postpone(follower, now)
            return False
        follower.notified = commit
        if follower.deferred_until_s != NEVER:
            follower.deferred_until_s = NEVER
            self._update_due_time()
        return True

    def _postpone(self, follower: _FollowerNotificationState, now: float) -> None:
        if follower.deferred_until_s == NEVER:
            follower.deferred_until_s = now + COMMIT_NOTIFICATION_DELAY_S_MAX
            self.due_s = min(self.due_s, follower.deferred_until_s)

    def _update_due_time(self) -> None:
        self.due_s = min(
            [follower.deferred_until_s for follower in self._followers.values()], default=NEVER
        )


log = logging.getLogger(__name__)

SENT_BYTES_PER_ITERATION_MAX: Final = 8 * 1024 * 1024
"""Approximate limit on the bytes sent to one follower per iteration, because a link with too much
unsent data is aborted."""

NodeLookup = Callable[[str], MemberNode]


class LeaderRole:
    """The state and logic of the leader role. Unused on a follower; reset when leadership ends."""

    def __init__(
        self,
        core: RaftCore,
        transport: SafeguardedTransport,
        election: Election,
        shipper: SnapshotSender,
        replica: Replica,
        send: SendMessage,
        notifier: CommitNotifier,
    ) -> None:
        self._core = core
        self._log = core.log
        self._transport = transport
        self._election = election
        self._replica = replica
        self._send = send
        self._parked: set[str] = set()
        self._iteration_bytes: dict[str, int] = {}
        self._paused: dict[str, MemberNode] = {}
        self._deferred_for: set[str | None] | None = None
        """The nodes whose batches are in the current entries, or None if replication to the other
        followers is not deferred."""
        self.shipper = shipper
        self.notifier = notifier
        self.ledger = AckTracker()
        self.rounds = ReadIndexRounds()
        self.offers = BatchQueue()
        self._held: list[HeldBatch] = []
        self._dropped: dict[str, list[SubmittedBatch]] = {}
        """For each peer, the held-back batches that were dropped when its connection broke. They
        are refused when the peer reconnects."""
        self._deferrable_until_s = NEVER
        self._hands_lock_over = False
        """Whether a held-back batch has been queued since the last entry was written."""
        self._batching = BatchingTimer()
        self.may_vouch = False
        """Whether this iteration wrote an entry that :meth:`announce_leader_sync` should report to
        followers."""
        self._vouched = 0
        """Index of the newest entry that a follower may have applied before the leader committed
        it."""
        self._sent_commit_index = 0
        """The commit index in the latest appends, including those that the commit notifier
        suppressed."""
        self._pulse_s = NEVER
        """When the next pulse, an entry that lets leases expire, is due (this node's clock,
        seconds)."""
        self.sent = 0
        """Sequence number of the latest append sent."""
        self.is_open = False
        """Whether this node leads and has applied an entry of its own term: cluster time runs."""
        self.is_leaving = False
        """Whether the node is stopping, so that it accepts no batches and transfers leadership."""
        self.successor: MemberNode | None = None
        """The target of a leadership transfer, if any. A stopping node without a target picks a
        member that is fully caught up."""
        self._campaigning_member: str | None = None
        """The member that was told to campaign."""

    @property
    def _is_handing_over(self) -> bool:
        return self.is_leaving or self.successor is not None

    @property
    def is_in_steady_state(self) -> bool:
        """Whether the leader is serving, with no snapshot transfer, read or handover pending."""
        is_busy = (
            self._parked or self.rounds.waiting or self.rounds.running or self._is_handing_over
        )
        return self.is_open and not is_busy

    # -- role

    def delay_campaigns(self, seconds: float) -> None:
        """Delay this node's campaigns by ``seconds``, so that other members win elections first."""
        self._election.extra_delay_s = seconds

    def become_leader(
        self, term: int, now: float, peers: Sequence[str], get_node: NodeLookup
    ) -> None:
        """Become the leader of ``term``."""
        self.ledger.begin_term(term)
        self._election.became_leader(now, peers)
        self._end_snapshot_transfers(get_node)

    def start_serving(self, term: int) -> None:
        """Start serving as leader, now that all entries of earlier terms are applied."""
        self.is_open = True
        self._replica.start_leading(term)

    def stop_leading(self, get_node: NodeLookup) -> None:
        """Stop leading, and reject the batches not yet in the log, which have definitely failed."""
        self.is_open = False
        self.successor = self._campaigning_member = None
        self._replica.stop_leading()
        self._batching = BatchingTimer()
        self._pulse_s, self._vouched = NEVER, 0
        for offer in [held.offer for held in self._held] + self.offers.take_all():
            self.refuse_batch(offer)
        self._held.clear()
        self._dropped.clear()
        self.rounds.abandon()
        self.notifier.clear()
        self._end_snapshot_transfers(get_node)
        self._iteration_bytes.clear()
        self._resume()

    # -- appends to followers

    def annotate_append(self, peer: MemberNode, message: Message) -> Message | None:
        """Add a sequence number and state digest to an append; None if it is not to be sent now.

        A follower that needs entries that were compacted away gets a snapshot instead (H1, H36).
        """
        if "prevLogIdx" not in message:
            self.switch_to_snapshot(peer)
            return None
        self._sent_commit_index = message["commit_index"]
        needs_ack = bool(self.rounds.running)
        if not self.notifier.should_send(peer.id, message, self._core.now, needs_ack=needs_ack):
            return None
        applied = self._core.raftLastApplied
        self.sent += 1
        message["seq"] = self.sent
        message["chain"] = [applied, self._replica.state_digest_at(applied)]
        if message["entries"][1:]:  # a single entry is small, and ends PySyncObj's loop
            self._pause_follower_at_byte_limit(peer, message)
        return message

    def send_commit_index(self, now: float) -> None:
        """Notify the followers whose commit notification is due."""
        if self.notifier.due_s <= now:
            self._resume()
            self._core.send_appends()
        elif self._sent_commit_index < self._core.raftCommitIndex:
            self._core.send_appends()

    def announce_leader_sync(self) -> None:
        """Tell followers with waiting clients that the leader has synced its newest entry.

        Where two voters are a majority, such a follower knows after its own sync that the entry is
        committed, one round trip before a commit notification
        (docs/adr/0031-commit-at-a-follower.md).
        """
        is_urgent, self._hands_lock_over, self.may_vouch = self._hands_lock_over, False, False
        core, index = self._core, self._log.last_index
        voters = core.otherNodes
        # With all earlier entries committed, no membership change is in flight.
        if index != core.raftCommitIndex + 1 or not is_majority(2, len(voters) + 1):
            return
        for peer in voters:
            # When a lock passes to a waiter, the next waiter's node should send its early claim at
            # once.
            if (is_urgent or self.notifier.has_waiters(peer.id)) and core.isNodeConnected(peer):
                self._vouched = index
                self.notifier.record_commit_by_follower(peer.id, index)
                self.sent += 1
                self._send(
                    peer.id, build_leader_synced_append(core.raftCurrentTerm, index, self.sent)
                )

    def notify_all_on_commit(self, index: int) -> None:
        """Notify all followers as soon as ``index`` commits, as any may have a waiting client."""
        self._resume()
        self.notifier.mark_commit_urgent(index)
        self._sent_commit_index = 0

    def _pause_follower_at_byte_limit(self, peer: MemberNode, message: Message) -> None:
        """Pause a follower that has reached its byte limit for this iteration.

        PySyncObj would send its whole log at once, and start over when that overloads the link.
        """
        size = sum(len(command) for command, _, _ in message["entries"])
        self._iteration_bytes[peer.id] = total = self._iteration_bytes.get(peer.id, 0) + size
        if total >= SENT_BYTES_PER_ITERATION_MAX:
            self._pause(peer)  # ends PySyncObj's loop

    def _defer_followers_without_waiters(self, sources: set[str | None], now: float) -> None:
        """Defer replication to followers without waiting clients if the others form a quorum.

        A node responds to its callers only after it has written their entry. If all callers are at
        followers that form a majority with this node, replicating to the other followers speeds
        nobody up. Those get the entry with their next commit notification, and sync several entries
        at once.
        """
        if sources == self._deferred_for:
            return
        self._resume()
        if None in sources or not self.is_in_steady_state or self._replica.has_lock_waiters:
            return
        voters = self._core.otherNodes
        others = [peer for peer in voters if peer.id not in sources]
        if is_majority(len(voters) - len(others) + 1, len(voters) + 1):
            self._deferred_for = sources
            for peer in others:
                if self._core.isNodeConnected(peer) and self.notifier.defer(peer.id, now):
                    self._pause(peer)

    def _pause(self, peer: MemberNode) -> None:
        self._paused[peer.id] = peer
        self._transport.unlinked(peer)

    def _resume(self) -> None:
        """Resume appends to paused followers, except those at their limit for this iteration."""
        self._deferred_for = None
        for peer in list(self._paused):
            if self._iteration_bytes.get(peer, 0) < SENT_BYTES_PER_ITERATION_MAX:
                node = self._paused.pop(peer)
                if peer not in self._parked:
                    self._transport.linked(node)

    def switch_to_snapshot(self, peer: MemberNode) -> None:
        """Start sending a snapshot to ``peer``; meanwhile PySyncObj sees it as disconnected."""
        self._parked.add(peer.id)
        self.notifier.forget(peer.id)
        self._transport.unlinked(peer)
        if not self.shipper.start_transfer(peer.id):
            raise FailStopError(f"the log starts at {self._log.first_index}, no snapshot")

    def resume_log_replication(self, peer: MemberNode) -> None:
        """End the snapshot transfer to ``peer`` and resume normal log replication."""
        self.shipper.drop(peer.id)
        if peer.id in self._parked:
            self._parked.discard(peer.id)
            self._transport.linked(peer)

    def handle_disconnect(self, peer: str) -> None:
        """Drop the state of a disconnected peer; the engine notifies PySyncObj separately."""
        self.shipper.drop(peer)
        self.notifier.forget(peer)
        self._parked.discard(peer)
        self._paused.pop(peer, None)
        # If the peer has died, its held claim would grant a lock to a caller who never learns of
        # it.
        self._dropped[peer] = [held.offer for held in self._held if held.offer.source == peer]
        self._held = [held for held in self._held if held.offer.source != peer]

    def handle_reconnect(self, peer: str) -> None:
        """Reject the batches dropped when the peer last disconnected, so that it resends them."""
        for offer in self._dropped.pop(peer, ()):
            self.refuse_batch(offer)

    def forget(self, peer: MemberNode) -> None:
        """Discard the state of a peer that is no longer a member.

        PySyncObj again sees the peer as connected, which it is: the removal may still be
        overwritten.
        """
        self.resume_log_replication(peer)
        self.notifier.forget(peer.id)
        if self._paused.pop(peer.id, None) is not None:
            self._transport.linked(peer)
        self.rounds.forget(peer.id)

    def _end_snapshot_transfers(self, get_node: NodeLookup) -> None:
        self.shipper.clear()
        for peer in sorted(self._parked):
            self.resume_log_replication(get_node(peer))

    # -- responses from followers

    def process_ack(
        self,
        peer: MemberNode,
        ack: Message,
        now: float,
        *,
        counts_in_quorum: bool,
        has_lost_data: bool = False,
    ) -> Message | None:
        """Process a follower's acknowledgement; return the message for PySyncObj, or None.

        Without ``counts_in_quorum``, the acknowledgement only decides what the sender gets next. A
        learner still counts as heard from, since the next entry may make it a voter; a member that
        ``has_lost_data`` doesn't.
        """
        judged = self.ledger.validate_ack(peer.id, ack, self._log.last_index, self.sent)
        if judged is None:
            return None
        if judged["reset"] and not self.ledger.match_index(peer.id):
            self._core.reset_match_index(peer)
        if not has_lost_data:
            self._election.record_ack(peer.id, now)
        if counts_in_quorum and self.rounds.running:
            self.rounds.record_ack(peer.id, ack["term"], ack["echo"])
        if peer.id in self._parked:
            return self._handle_ack_during_snapshot(peer, judged)
        return judged

    def _handle_ack_during_snapshot(self, peer: MemberNode, ack: Message) -> Message:
        if not ack["success"]:
            return build_keepalive_ack()
        if ack["next_node_idx"] > self._log.first_index:
            self.resume_log_replication(peer)
            return ack
        self.shipper.restart_if_outdated(peer.id, ack["next_node_idx"] - 1)
        return build_keepalive_ack()

    def handle_snapshot_progress(
        self, peer: str, message: Message, now: float, *, counts_in_quorum: bool = True
    ) -> Message | None:
        """Record a follower's snapshot progress; return a keepalive for PySyncObj, or None."""
        if message["term"] != self.ledger.term:
            return None
        if counts_in_quorum:
            self._election.record_ack(peer, now)
        self.shipper.handle_ack(peer, message)
        return build_keepalive_ack()

    # -- offers

    def accept_batch(self, submitted: SubmittedBatch, now: float, peers: Sequence[str]) -> bool:
        """Queue a batch of commands for the log; return False if this node can't accept it now."""
        if not self.is_open or self._is_handing_over or not self._election.has_quorum(now, peers):
            return False
        urgency = (
            self._replica.urgency(submitted.batch)
            if self._replica.has_lock_waiters
            else BatchUrgency.NOW
        )
        number = submitted.number
        for batch, weight in self._replica.split_by_cost(submitted.batch):
            part = SubmittedBatch(submitted.source, number, batch, weight)
            if urgency is BatchUrgency.AFTER_LATER_BATCH and len(self._held) < HELD_BATCHES_MAX:
                self._held.append(HeldBatch(part, now + EARLY_BATCH_DELAY_S_MAX))
            elif not self.offers.put(part):
                return number is None
            elif (
                urgency is BatchUrgency.WITH_NEXT and self.offers.deferrable == len(self.offers) - 1
            ):
                if not self.offers.deferrable:
                    self._deferrable_until_s = now + EARLY_BATCH_DELAY_S_MAX
                self.offers.deferrable += 1
            else:
                # Commands that were sent early don't raise the batch size that the next entry waits
                # for.
                self._batching.record_queued(weight if urgency is BatchUrgency.NOW else 0, now)
            number = None
        return True

    def _queue_held_batches(self, now: float) -> None:
        """Queue each held-back batch whose delay has expired or that no longer needs to wait."""
        held, self._held = self._held, []
        for item in held:
            may_stay = now < item.until_s and not self._is_handing_over
            if (
                may_stay
                and self._replica.urgency(item.offer.batch) is BatchUrgency.AFTER_LATER_BATCH
            ):
                self._held.append(item)
            elif self.offers.put(item.offer):
                self._batching.record_queued(0, now)
                self._hands_lock_over = may_stay
            else:
                self.refuse_batch(item.offer)

    def refuse_batch(self, submitted: SubmittedBatch) -> None:
        """Notify the node that submitted a batch that it was rejected and is not in the log."""
        if submitted.number is None:
            return
        if submitted.source is None:
            self._replica.on_batch_refused(submitted.number)
        else:
            self._send(submitted.source, {"type": "refused", "id": submitted.number})

    def _batch_due_s(self) -> float:
        """Return when the queued batches are due to be written (this node's clock, seconds)."""
        committed = self._core.raftCommitIndex
        if committed < self._batching.awaited:
            return NEVER
        if self.offers.deferrable and self.offers.deferrable == len(self.offers):
            return min(self._deferrable_until_s, self._pulse_s)
        return self._batching.due_s(is_in_flight=committed < self._log.last_index)

    def can_defer_iteration(self, now: float) -> bool:
        """Return whether the batch just queued can wait for an already scheduled iteration.

        The iteration after the first queued batch has already scheduled the one that writes them
        all.
        """
        return len(self.offers) - self.offers.deferrable > 1 and now < self._batch_due_s()

    def schedule_expiry_entry(self, now: float) -> None:
        """Recompute when the next pulse (an entry that lets leases expire) is due."""
        pulse_in_s = self._replica.next_timed_entry_in_s()
        self._pulse_s = NEVER if pulse_in_s is None else now + pulse_in_s

    def propose_and_notify(self, now: float) -> float:
        """Write an entry and send commit notifications if due; return the next due time.

        Each iteration writes at most one entry: the queued batches, or a pulse for an expiry.
        """
        if self._held:
            self._queue_held_batches(now)
        if self.offers:
            if now >= self._batch_due_s():
                self._propose(now)
        elif now >= self._pulse_s:
            self._propose(now)
        self.send_commit_index(now)
        if self._iteration_bytes:
            self._iteration_bytes.clear()
            self._resume()
        due_s = self._batch_due_s() if self.offers else self._pulse_s
        return min(self.notifier.due_s, due_s, self._held[0].until_s if self._held else NEVER)

    def _propose(self, now: float) -> None:
        # No pulse during a handover: on a slow disk, each would outlast the wait for the next.
        if self._is_handing_over and not self.offers and self._core.otherNodes:
            self._pulse_s = NEVER
            return
        self._campaigning_member = None
        queued_weight = self.offers.weight
        offers = self.offers.take_for_entry()
        if offers:
            self._batching.record_dequeued(is_emptied=not self.offers)
        payload = self._replica.compose_entry([offer.batch for offer in offers])
        if payload is not None:
            index = self._log.last_index + 1
            self._batching.record_proposed(now, index, queued_weight - self.offers.weight)
            sources = {offer.source for offer in offers} or {None}
            self._defer_followers_without_waiters(sources, now)
            for source in sources:
                if source is not None:
                    self.notifier.record_waiters(source, index)
            self.may_vouch = self._replica.allows_fast_paths
            self._core.write(payload)
        if now >= self._pulse_s:
            self.schedule_expiry_entry(now)

    def hand_over(self, peers: Sequence[str], linked: Container[str], get_node: NodeLookup) -> None:
        """Tell the successor to campaign, once no batch is queued and every entry is committed.

        Retries go to the same member while it is connected: two candidates would split the vote.
        """
        core = self._core
        if not self._is_handing_over:
            self._campaigning_member = None
            return
        if not self.is_open or self.offers or core.raftCommitIndex < self._log.last_index:
            return
        wanted = peers if self.successor is None else [self.successor.id]
        able = [p for p in wanted if p in linked and core.match_index(p) == self._log.last_index]
        if self._campaigning_member not in able:
            self._campaigning_member = max(able, default=None)
        if self._campaigning_member is not None:
            core.hand_over(get_node(self._campaigning_member))

    # -- reads

    def start_read_round(self) -> None:
        """Start a ReadIndex round for the waiting reads; its appends go out with the next tick.

        A round starts only when no pulse is due, so that the state reflects every due expiry. Its
        index includes an entry that was vouched for, because a follower may already have
        acknowledged that entry to a caller.
        """
        if self.is_open and self.rounds.waiting and not self._replica.has_unapplied_expiry():
            self._resume()
            index = max(self._core.raftCommitIndex, self._vouched)
            self.rounds.start_round(self.ledger.term, self.sent, index)
            self._core.send_appends_next_tick()


def build_leader_synced_append(term: int, index: int, sequence: int) -> Message:
    """Build an empty append that reports that the leader has synced its entry at ``index``."""
    return {
        "type": "append_entries",
        "term": term,
        "prevLogIdx": index,
        "prevLogTerm": term,
        "entries": [],
        "commit_index": index - 1,
        "seq": sequence,
        "chain": [0, None],
        "quiet": True,
        "vouched": True,
    }


def build_keepalive_ack() -> Message:
    """Build an acknowledgement that only tells PySyncObj that the follower is alive."""
    return {"type": "next_node_idx", "next_node_idx": 1, "reset": False, "success": False}
