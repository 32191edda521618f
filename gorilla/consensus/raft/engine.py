"""The Raft engine of one node, without I/O: messages and time in, messages and applied entries out.

Each *iteration* does the work that is due, in an order that syncs data before any message
acknowledges it (gorilla/DESIGN.md): sync received entries, commit, respond, apply, write new
entries, sync them. The driver, or the simulation, runs an iteration when input arrives or a timer
is due.

That is all that replicating entries needs. Everything else is *housekeeping*: elections,
heartbeats, reads, membership, compaction, snapshots for followers, leadership transfer and the
comparison of speeds. An iteration includes housekeeping only when it is due, or while the node is
not in its *steady* state.
"""

import math
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from gorilla.consensus.codec import PAYLOAD_PREFIX, MemberNode, MembershipChange
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.losses import is_missing_data
from gorilla.consensus.pace.signals import FIELD as PACE_FIELD
from gorilla.consensus.ports import BlockingWorkRunner, Message, PeerTransport
from gorilla.consensus.raft.clock import PauseExcludingClock
from gorilla.consensus.raft.compaction import (
    Compactor,
    LocalSnapshotContents,
    SnapshotPosition,
    load_local_snapshot,
    read_local_snapshot,
)
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.follower import FollowerRole
from gorilla.consensus.raft.inbox import Inbox
from gorilla.consensus.raft.leader import CommitNotifier, LeaderRole
from gorilla.consensus.raft.library import RaftCore, SafeguardedTransport
from gorilla.consensus.raft.links import ConnectedPeers
from gorilla.consensus.raft.membership import Membership, MembershipLog, Voters
from gorilla.consensus.raft.membership_changes import MembershipManager
from gorilla.consensus.raft.offers import SubmittedBatch
from gorilla.consensus.raft.outbox import Outbox
from gorilla.consensus.raft.pace import PaceMonitor
from gorilla.consensus.raft.reads import OnReadPoint, PendingReads
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots.shipping import SnapshotSender
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.service.ports import ConsensusView, Member, MemberProgress, Replica, Role

_ROUTINE_MESSAGE_TYPES: Final = frozenset(("append_entries", "next_node_idx", "offer"))
"""Message types that need no housekeeping, unless they change the role, leader or membership."""


class Engine:
    """The Raft state machine of one node: PySyncObj wrapped in Gorilla's safeguards."""

    def __init__(
        self,
        *,
        me: str,
        members: Sequence[Member],
        cluster_id: str,
        settings: EngineSettings,
        replica: Replica,
        journal: Journal,
        snapshots: SnapshotStore,
        wire: PeerTransport,
        monotonic: Callable[[], float],
        random: random.Random,
        offload: BlockingWorkRunner,
        joining: Member | None = None,
        found: LocalSnapshotContents | None = None,
        on_role: Callable[[Role, int], None] | None = None,
    ) -> None:
        """Build the engine, and restore its state from the journal and the snapshot.

        Args:
            me: Member id of this node.
            members: The cluster's initial members; changes in the log are applied on top.
            cluster_id: Identity of the cluster.
            settings: Timing and compaction.
            replica: The empty state machine, into which the snapshot is loaded.
            journal: The open journal, not yet aligned with the snapshot.
            snapshots: Local snapshots.
            wire: The transport for outgoing messages.
            monotonic: This node's clock (seconds).
            random: For election timeouts.
            offload: Runs blocking work off the event loop.
            joining: This node's member record if it was invited. It does not campaign until its log
                lists it as a member.
            found: The result of ``read_local_snapshot``; without it, the snapshot is read here.
            on_role: Called whenever the role or term changes.

        """
        self.journal = journal
        self._on_role = on_role
        self._settings, self._replica = settings, replica
        self.now = self._now = PauseExcludingClock(monotonic)
        self._rng, self._cluster_id = random, cluster_id
        self._wire = wire
        self._outbox = Outbox(wire, journal)
        self.send = self._send = self._outbox.put
        self._subscribed: dict[str, Callable[[str, Message], None]] = {}
        self._links = ConnectedPeers(monotonic)
        self._reads = PendingReads(random.getrandbits(48))
        self._was_leader = self._is_steady = False
        self._housekeeping_due_s = -math.inf
        self.due_s = -math.inf
        """When the next iteration is due if no input arrives (this node's clock, seconds)."""
        self.leadership: tuple[int, str | None] = (-1, None)
        """The term and the known leader's id, as of the last housekeeping."""
        self._role_fingerprint: object = None
        self._previewed_entry: object = None
        self._seen: tuple[int, str | None] = (-1, None)
        self._role_seen: tuple[Role, int] = (Role.FOLLOWER, -1)
        self._membership_log = MembershipLog(
            Membership.from_members(members), 0, lambda: journal[:]
        )
        self._compactor = Compactor(
            snapshots,
            offload,
            journal=journal,
            settings=settings,
            cluster_id=cluster_id,
            freeze=replica.freeze,
            membership=self._membership_log,
            monotonic=monotonic,
        )
        self._start_core(me, found or read_local_snapshot(snapshots, cluster_id, replica), joining)
        self._build_components(snapshots, offload)

    # -- composition

    def _start_core(
        self, me: str, local_snapshot: LocalSnapshotContents | None, joining: Member | None
    ) -> None:
        # Must come first: PySyncObj would discard a journal that doesn't match the snapshot (H2).
        position = load_local_snapshot(
            local_snapshot, self._replica, self.journal, self._membership_log
        )
        committed = self._compactor.replays_to = self.journal.getRaftCommitIndex()
        self._voters = Voters(self._membership_log, me, joining, committed, self.journal.frames)
        others = tuple(self._voters.members.values())
        self._transport = SafeguardedTransport(self._handle_library_send)
        self._core = RaftCore(
            me=self.me,
            others=list(others),
            timing=self._settings.timing,
            journal=self.journal,
            snapshots=self._compactor,
            transport=self._transport,
            now=self._now,
            rng=self._rng,
            on_apply=self._apply,
            on_membership_change=self._apply_membership_change,
            on_change=self._membership_log.mark_changed,
        )
        if position is not None:
            self._compactor.set_loaded_position(
                SnapshotPosition(position.last, position.previous, others)
            )
            self._core.load_initial_snapshot()
        if not others and self._voters.is_voter:
            self._core.election_deadline = 0.0  # a sole voter campaigns immediately

    def _build_components(self, store: SnapshotStore, offload: BlockingWorkRunner) -> None:
        settings, core, send = self._settings, self._core, self._send
        self._election = Election(core, self._now, self.journal, self._rng, settings, send)
        self._leading = LeaderRole(
            core,
            self._transport,
            self._election,
            SnapshotSender(store, send, settings.heartbeat_s, offload),
            self._replica,
            send,
            CommitNotifier(settings.heartbeat_s),
        )
        self._following = FollowerRole(
            core,
            self.journal,
            self._compactor,
            self._replica,
            store,
            offload,
            membership=self._membership_log,
            send=send,
            to_library=self._transport.deliver,
        )
        self.membership = MembershipManager(
            self._core,
            self.journal,
            self._membership_log,
            self._voters,
            self._leading,
            self._links,
            send=self._send,
        )
        self.pace = PaceMonitor(
            core,
            self.now,
            self.journal,
            self._voters,
            self._links,
            self._leading,
            heartbeat_s=settings.heartbeat_s,
            send=send,
            reset_link=self._wire.reset,
            is_caught_up=lambda: self._following.caught_up,
            hears_leader=lambda: self._election.is_leader_alive(core.now, self._voters.ids),
        )
        self._inbox = Inbox(
            self._core,
            self._election,
            self._leading,
            self._following,
            self._reads,
            voters=self._voters,
            learners=self.membership.learners,
            others=self._subscribed,
            send=self._send,
            to_library=self._transport.deliver,
            on_refused=self._replica.on_batch_refused,
        )

    def subscribe(self, handlers: Mapping[str, Callable[[str, Message], None]]) -> None:
        """Register handlers for non-Raft messages, by message type."""
        self._subscribed.update(handlers)

    # -- inputs

    def request_housekeeping(self) -> None:
        """Make the next iteration also handle elections, heartbeats, reads and snapshots."""
        self._is_steady = False

    def connected(self, peer: str, version: str | None = None, level: int = 1) -> None:
        """Record a new connection to ``peer``, with its version and feature level."""
        self.request_housekeeping()
        self._links.add_connection(peer, version, level)
        self._outbox.resend_sync_positions(peer)
        self._leading.handle_reconnect(peer)
        self.pace.handle_reconnect(peer)
        self._transport.linked(self._voters.get_node(peer))

    def disconnected(self, peer: str) -> None:
        self.request_housekeeping()
        self._links.remove_connection(peer)
        self._leading.handle_disconnect(peer)
        self.pace.handle_disconnect(peer)
        self._transport.unlinked(self._voters.get_node(peer))
        if peer == self._core.leader_id:
            self._following.abort_install()
            self._following.forget_leader()
        self._election.handle_disconnect(peer, self._now())

    def unreachable(self, peer: str) -> None:
        """Record that ``peer`` refused a TCP connection, which means that its process is dead."""
        self.request_housekeeping()
        self._election.handle_disconnect(peer, self._now())

    def received(self, peer: str, message: Message) -> bool:
        """Handle a message from an authenticated peer; return whether an iteration is needed."""
        core, kind = self._core, message["type"]
        now = core.freeze_clock(self._now)
        self._links.record_contact(peer, now + self.now.missed)
        self._inbox.handle(self._voters.get_node(peer), message)
        # An idle follower does its housekeeping on each heartbeat, and needs no other iteration.
        is_heartbeat = kind == "append_entries" and not (message["entries"] or "quiet" in message)
        if self._handle_state_change() or is_heartbeat or kind not in _ROUTINE_MESSAGE_TYPES:
            self.request_housekeeping()
        if PACE_FIELD in message or self.pace.suspicion.is_counting:
            self.pace.receive(peer, message)
        if not self._is_steady or self._outbox.messages or not core.leads:
            return True
        if kind == "offer":
            return not self._leading.can_defer_iteration(now)
        # An acknowledgement of an entry that is already committed changes nothing.
        return kind != "next_node_idx" or int(message["next_node_idx"]) > core.raftCommitIndex + 1

    def submit_batch(self, offer: int, batch: bytes) -> bool:
        """Submit a batch of commands to the leader: see ``Consensus.submit_batch``."""
        now = self._now()
        if self._core.leads:
            return self._leading.accept_batch(
                SubmittedBatch(None, offer, batch), now, self._voters.ids
            )
        leader = self.known_leader(now)
        if leader is None or leader not in self._links:
            return False
        # This message doesn't depend on a sync, so it need not wait for an iteration.
        self._wire.send(leader, {"type": "offer", "id": offer, "batch": batch})
        self._wire.flush()
        return True

    def can_defer_iteration(self) -> bool:
        """Return whether the batch just accepted can wait for an already scheduled iteration."""
        return not self._core.leads or self._leading.can_defer_iteration(self._now())

    def request_read(self, done: OnReadPoint, deadline: float) -> None:
        """Request a linearizable read; ``done`` receives the read index, or None on timeout."""
        self.request_housekeeping()
        self._reads.add(done, deadline)

    def begin_step_down(self) -> None:
        """Stop accepting batches and start a leadership transfer, because the node is stopping."""
        self.request_housekeeping()
        self._leading.is_leaving = True

    def cancel_step_down(self) -> None:
        """Accept command batches again after a leadership transfer has failed."""
        self._leading.is_leaving = False

    # -- one iteration

    def run_iteration(self) -> bool:
        """Do all work that is due; return whether another iteration should follow immediately.

        Raises:
            Exception: Any exception means that the node must stop (fail-stop).

        """
        # This stays one function: every further method that an iteration always calls adds six
        # calls to an acquire and its release (`make costs`, one client).
        core, leading, outbox = self._core, self._leading, self._outbox
        now = core.freeze_clock(self._now)
        self.journal.sync()  # the commit rule may count only what is on disk (H7)
        has_housekeeping = (
            not self._is_steady or now >= self._housekeeping_due_s or core.is_changing_membership
        )
        if has_housekeeping:
            self._begin_housekeeping(now)
        if has_housekeeping or (core.leads and core.raftCommitIndex < core.log.last_index):
            core.tick()
            has_housekeeping |= self._handle_state_change()
            if core.leads and not leading.offers:
                leading.send_commit_index(now)
        if outbox.messages:
            outbox.flush()  # peers need not wait while this node applies
        more = self._apply_committed(now, has_housekeeping=has_housekeeping)
        due_s = leading.propose_and_notify(now) if core.leads else math.inf
        if has_housekeeping:
            more |= self._end_housekeeping(now)
        if outbox.messages:
            outbox.flush()
        elif core.leads or has_housekeeping:
            self.journal.sync()
        if leading.may_vouch:  # the new entry is synced only now
            leading.announce_leader_sync()
            outbox.flush()
        self.journal.frames.write_sync_mark()
        if self._replica.wants_uncommitted_entries and core.raftCommitIndex < core.log.last_index:
            self._preview_newest_entry()
        self.due_s = min(self._housekeeping_due_s, due_s)
        if core.leads and not self._voters.ids:
            more |= core.raftCommitIndex < core.log.last_index  # nobody will acknowledge it
        return more or (due_s <= now and bool(leading.offers))

    def _apply_committed(self, now: float, *, has_housekeeping: bool) -> bool:
        """Apply a chunk of the committed entries; return whether more work is ready."""
        core, leading = self._core, self._leading
        applies = core.raftLastApplied < core.raftCommitIndex
        # A serving leader applies everything committed, so that no read shows an expired lease.
        commands_max = math.inf if leading.is_open else self._settings.iteration_commands
        has_unapplied_entries = applies and core.apply(commands_max)
        if not core.leads:
            self._following.check_state_digest()
        elif applies or has_housekeeping:
            term = core.raftCurrentTerm
            if not leading.is_open and core.log.term_at(core.raftLastApplied) == term:
                leading.start_serving(term)
            leading.schedule_expiry_entry(now)
        # A snapshot is due, or entries that reads were waiting for have been applied.
        if applies and (self._compactor.is_due(core.raftLastApplied) or leading.rounds.waiting):
            self.request_housekeeping()
            return True
        return has_unapplied_entries

    def _preview_newest_entry(self) -> None:
        """Let the state machine preview the newest uncommitted entry, once per entry."""
        entry = self._core.log.entries[-1]
        if entry is not self._previewed_entry and entry[0][:2] == PAYLOAD_PREFIX:
            self._previewed_entry = entry
            self._replica.preview_entry(entry[0][2:])

    def _handle_state_change(self) -> bool:
        """React to any change of role, leader or membership; return whether there was one."""
        role_fingerprint = (
            self._core.role_fingerprint(),
            self._membership_log.version,
            self.journal.frames.losses,
        )
        if role_fingerprint == self._role_fingerprint:
            return False
        self._role_fingerprint = role_fingerprint
        self._handle_role_change()
        return True

    def _handle_role_change(self) -> None:
        core, term = self._core, self._core.raftCurrentTerm
        if self._voters.is_stale or core.peer_ids() != self._voters.members.keys():
            self.membership.apply_latest_membership(is_leader=core.leads)
        is_leader = core.leads
        if self._was_leader and (not is_leader or term != self._leading.ledger.term):
            self._was_leader = False
            self._leading.stop_leading(self._voters.get_node)
            self.membership.apply_latest_membership(is_leader=False)
        if is_leader and not self._was_leader:
            self._was_leader = True
            self._leading.become_leader(term, self._now(), self._voters.ids, self._voters.get_node)
        seen = (term, core.leader_id)
        if seen != self._seen:
            self._seen = seen
            self.pace.forget_leader()
            self._reads.requeue(self._now(), everything=True)
            if seen[1] is None or is_leader:
                self._following.forget_leader()
        if self._on_role is not None and (role := (self._role(), term)) != self._role_seen:
            self._role_seen = role
            self._on_role(*role)

    # -- housekeeping

    def _begin_housekeeping(self, now: float) -> None:
        """Before PySyncObj's tick, start any election, read round or compaction that is due."""
        core = self._core
        if now + self.now.missed >= self.pace.due_s:
            self._handle_state_change()
            self.pace.sample()
        self._handle_state_change()
        if self._voters.is_voter:
            self._election.run_pre_vote_phase(now, self._voters.ids)
        self._send_read_requests(now)
        if self._compactor.is_due(core.raftLastApplied):
            core.forceLogCompaction()

    def _end_housekeeping(self, now: float) -> bool:
        """Advance reads, snapshots and any handover; return whether more work is ready."""
        core, leading, settings = self._core, self._leading, self._settings
        self._election.forced = False
        self._complete_reads(now)
        more = self._compactor.write_next_chunk()
        if core.leads:
            leading.shipper.send_due_chunks(now, core.raftCurrentTerm)
            leading.hand_over(self._voters.ids, self._links, self._voters.get_node)
            due_s = core.next_append_at()
        else:
            due_s = self._election.next_pre_vote_at if self._voters.is_voter else math.inf
        pause_s = (
            settings.heartbeat_s / 4 if self._reads.has_pending else settings.iteration_interval_s
        )
        self._housekeeping_due_s = min(due_s, now + pause_s, now + settings.iteration_interval_s)
        self.leadership = (core.raftCurrentTerm, self.known_leader(now))
        is_busy = more or self._reads.has_pending or (core.leads and not leading.is_in_steady_state)
        self._is_steady = self.leadership[1] is not None and not is_busy
        return more

    # -- reads

    def _send_read_requests(self, now: float) -> None:
        reads = self._reads
        if reads.has_pending:
            reads.requeue(now, everything=False)
        if reads.has_unsent:
            leader = self.known_leader(now)
            if self._leading.is_open:
                number = reads.mark_sent(now)
                self._leading.rounds.add_read(lambda point: reads.record_response(number, point))
            elif leader is not None and leader in self._links and leader != self.me.id:
                self._send(leader, {"type": "read", "id": reads.mark_sent(now)})
        self._leading.start_read_round()

    def _complete_reads(self, now: float) -> None:
        if self._leading.rounds.running:
            self._leading.rounds.confirm_acked_rounds(
                len(self._voters.ids) + 1, self._replica.now_ms
            )
        if self._reads.has_pending:
            self._reads.complete_applied(self._core.raftLastApplied)
            self._reads.expire(now)

    # -- callbacks of PySyncObj

    def _handle_library_send(self, peer: MemberNode, message: Message) -> None:
        """Add Gorilla's fields to a message from PySyncObj, and queue it in the outbox."""
        kind = message["type"]
        if kind == "append_entries":
            stamped = self._leading.annotate_append(peer, message)
        elif kind == "next_node_idx":
            stamped = self._following.annotate_ack(message)
        elif kind == "request_vote":
            stamped = message | {"forced": self._election.forced}
        elif kind in ("response_vote", "timeout_now"):
            stamped = message
        else:
            return  # PySyncObj's own forwarding is not used (H17, H28)
        if stamped is not None:
            if peer.id in self.pace.outgoing and kind in _ROUTINE_MESSAGE_TYPES:
                stamped[PACE_FIELD] = self.pace.outgoing.pop(peer.id)
            self._send(peer.id, stamped)

    def _apply(self, index: int, payload: bytes) -> int:
        commands = self._replica.apply(index, payload)
        if self._replica.last_entry_woke_remote_waiter:
            self._leading.notify_all_on_commit(index)
        self._compactor.commands += commands
        return commands

    def _apply_membership_change(self, index: int, change: MembershipChange) -> None:
        self.membership.on_change_committed(index, change)

    # -- status

    @property
    def me(self) -> Member:
        """This node's member record, from the latest membership that includes it."""
        return self._voters.me

    @property
    def has_unapplied_entries(self) -> bool:
        """Whether committed entries are waiting to be applied; a backlog takes many iterations."""
        return self._core.has_unapplied_entries

    def known_leader(self, now: float) -> str | None:
        """Return the id of the leader if it is believed to have a quorum; otherwise None."""
        core, peers = self._core, self._voters.ids
        if core.leads:
            serves = self._leading.is_open and self._election.has_quorum(now, peers)
            return self._voters.me.id if serves else None
        return core.leader_id if self._election.is_leader_alive(now, peers) else None

    def _role(self) -> Role:
        if self._core.leads:
            return Role.LEADER
        return Role.CANDIDATE if self._core.is_candidate else Role.FOLLOWER

    def view(self) -> ConsensusView:
        core, me, frames = self._core, self.me, self.journal.frames
        leader = None
        if (leader_id := self.known_leader(self._now())) is not None:
            leader = me if leader_id == me.id else self._voters.get_node(leader_id).member
        return ConsensusView(
            cluster_id=self._cluster_id,
            me=me,
            role=self._role(),
            term=core.raftCurrentTerm,
            leader=leader,
            commit_index=core.raftCommitIndex,
            applied_index=core.raftLastApplied,
            last_index=self.journal.last_index,
            snapshot_index=self._compactor.snapshot_index,
            caught_up=self._leading.is_open or self._following.caught_up,
            progress=tuple(map(self._build_member_progress, self._voters.members.values())),
            disk_losses=frames.losses.count,
            relearning=frames.is_missing_data,
            pace=self.pace.status,
            has_learner=bool(self.membership.learners),
        )

    def _build_member_progress(self, member: Member) -> MemberProgress:
        core, ledger, frames = self._core, self._leading.ledger, self.journal.frames
        match = (
            (core.match_index(member.id) or ledger.match_index(member.id)) if core.leads else None
        )
        return MemberProgress(
            member=member,
            connected=member.id in self._links,
            match_index=match,
            heard_s=self._links.seconds_since_contact(member.id),
            version=self._links.versions.get(member.id),
            level=self._links.levels.get(member.id),
            draining=member.id in self._links.drained,
            disk_losses=frames.count_losses(member.id),
            relearning=is_missing_data(frames.known_incarnation(member.id)),
            is_lagging=member.id in self.pace.lagging_followers,
            has_slow_disk=member.id in self.pace.slow_disk_followers,
        )
