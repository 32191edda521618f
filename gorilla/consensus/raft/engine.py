"""One node of the consensus, without I/O: messages and time in, messages and applied entries out.

A turn does everything that is due, in an order that makes every promise durable before it leaves
(docs/architecture.md): sync what arrived, decide, apply, send appends, sync what was decided, send
the rest. The driver calls it when something has arrived or is due; the simulation does the same.
"""

import math
import random
from collections.abc import Callable, Mapping, Sequence

from gorilla.consensus.codec import RosterChange
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.losses import is_lossy
from gorilla.consensus.ports import Message, Offload, Wire
from gorilla.consensus.raft.clock import RunningClock
from gorilla.consensus.raft.compaction import (
    Compactor,
    LocalState,
    Position,
    load_local,
    read_local,
)
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.follower import FollowerSide
from gorilla.consensus.raft.inbox import Inbox
from gorilla.consensus.raft.leader import CommitNotes, LeaderSide, Offer
from gorilla.consensus.raft.library import GuardedTransport, RaftCore
from gorilla.consensus.raft.links import Links
from gorilla.consensus.raft.outbox import Outbox
from gorilla.consensus.raft.reads import OnReadPoint, PendingReads
from gorilla.consensus.raft.roster import Roster, RosterLog, Voters
from gorilla.consensus.raft.roster_changes import RosterSide
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots.shipping import Shipper
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.service.ports import ConsensusView, Member, MemberProgress, Replica, Role


class Engine:
    """Raft on one node: PySyncObj behind its guards."""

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
        wire: Wire,
        monotonic: Callable[[], float],
        random: random.Random,
        offload: Offload,
        joining: Member | None = None,
        found: LocalState | None = None,
        on_role: Callable[[Role, int], None] | None = None,
    ) -> None:
        """Recover from journal and snapshot.

        Args:
            me: Member id of this node.
            members: The roster that the cluster was formed with; the log's own changes follow.
            cluster_id: Identity of the cluster.
            settings: Timing and compaction.
            replica: The state; empty, it is loaded here.
            journal: Opened, not aligned.
            snapshots: Local snapshots.
            wire: Where messages go.
            monotonic: This node's clock (seconds).
            random: For election timeouts.
            offload: Runs blocking work beside the loop.
            joining: This node as invited: it does not campaign until its log names it.
            found: The result of ``read_local``; without it, the snapshot is read here.
            on_role: Told of each new role or term.

        """
        self.journal = journal
        self._on_role = on_role
        self._settings, self._replica = settings, replica
        self.now = self._now = RunningClock(monotonic)
        self._rng, self._cluster_id = random, cluster_id
        self._outbox = Outbox(wire, journal)
        self.send = self._send = self._outbox.put
        self._subscribed: dict[str, Callable[[str, Message], None]] = {}
        self._links = Links(monotonic)
        self._reads = PendingReads(random.getrandbits(48))
        self._was_leader = self._more = False
        self._seen: tuple[int, str | None] = (-1, None)
        self._role_seen: tuple[Role, int] = (Role.FOLLOWER, -1)
        self._log_roster = RosterLog(Roster.of(members), 0, lambda: journal[:])
        self._compactor = Compactor(
            snapshots,
            offload,
            cluster_id=cluster_id,
            freeze=replica.freeze,
            roster=self._log_roster,
            monotonic=monotonic,
        )
        self._start_core(me, found or read_local(snapshots, cluster_id, replica), joining)
        self._build_sides(snapshots, offload)

    # -- composition

    def _start_core(self, me: str, found: LocalState | None, joining: Member | None) -> None:
        # Before the library looks at the journal: it would drop one that does not fit (H2).
        position = load_local(found, self._replica, self.journal, self._log_roster)
        committed = self._replays_to = self.journal.getRaftCommitIndex()
        self._voters = Voters(self._log_roster, me, joining, committed, self.journal.frames)
        others = tuple(self._voters.members.values())
        self._transport = GuardedTransport(self._library_sends)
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
            on_roster=self._apply_roster,
            on_change=self._log_roster.touch,
        )
        if position is not None:
            self._compactor.prepare(Position(position.last, position.previous, others))
            self._core.load_at_start()
        if not others and self._voters.counts_me:
            self._core.election_deadline = 0.0  # nobody to ask

    def _build_sides(self, store: SnapshotStore, offload: Offload) -> None:
        settings, core, send = self._settings, self._core, self._send
        self._election = Election(core, self._now, self.journal, self._rng, settings, send)
        self._leading = LeaderSide(
            core,
            self._transport,
            self._election,
            Shipper(store, send, settings.heartbeat_s, offload),
            self._replica,
            send,
            CommitNotes(settings.heartbeat_s),
        )
        self._following = FollowerSide(
            core,
            self.journal,
            self._compactor,
            self._replica,
            store,
            offload,
            roster=self._log_roster,
            send=send,
            to_library=self._transport.deliver,
        )
        self.roster = RosterSide(
            self._core,
            self.journal,
            self._log_roster,
            self._voters,
            self._leading,
            self._links,
            send=self._send,
        )
        self._inbox = Inbox(
            self._core,
            self._election,
            self._leading,
            self._following,
            self._reads,
            now=self._now,
            voters=self._voters,
            learners=self.roster.learners,
            others=self._subscribed,
            send=self._send,
            to_library=self._transport.deliver,
            on_refused=self._replica.refused,
        )

    def subscribe(self, handlers: Mapping[str, Callable[[str, Message], None]]) -> None:
        """Pass on messages that are not Raft's, by their type."""
        self._subscribed.update(handlers)

    # -- inputs

    def connected(self, peer: str, version: str | None = None, level: int = 1) -> None:
        """Note a new connection to ``peer``, with its version and feature level."""
        self._core.enter(self._now)
        self._links.up(peer, version, level)
        self._outbox.greet(peer)
        self._transport.linked(self._voters.node_of(peer))

    def disconnected(self, peer: str) -> None:
        self._core.enter(self._now)
        self._links.down(peer)
        self._leading.lost_link(peer)
        self._transport.unlinked(self._voters.node_of(peer))
        if peer == self._core.leader_id:
            self._following.abort_install()
            self._following.forget_leader()
        self._election.lost_link(peer, self._now())

    def unreachable(self, peer: str) -> None:
        """Note that nobody listens at the address of ``peer``: its process is dead."""
        self._core.enter(self._now)
        self._election.lost_link(peer, self._now())

    def received(self, peer: str, message: Message) -> bool:
        """Take a message of an authenticated peer; returns whether a turn is due for it."""
        self._core.enter(self._now)
        self._links.touch(peer)
        self._inbox.handle(self._voters.node_of(peer), message)
        self._follow_role()
        return bool(self._outbox) or self._leading.is_news(message, self._now())

    def offer(self, offer: int, batch: bytes) -> bool:
        """Hand a batch to the leader: see ``service.ports.Consensus.offer``."""
        now = self._now()
        if self._core.leads:
            return self._leading.take_offer(Offer(None, offer, batch), now, self._voters.ids)
        leader = self.known_leader(now)
        if leader is None or leader not in self._links:
            return False
        self._send(leader, {"type": "offer", "id": offer, "batch": batch})
        return True

    def is_patient(self) -> bool:
        """Return whether the offer that was just taken needs no turn of its own."""
        return not self._outbox and self._leading.is_patient(self._now())

    def read(self, done: OnReadPoint, deadline: float) -> None:
        """Ask for a linearizable read; ``done`` gets the point, or None at the deadline."""
        self._reads.add(done, deadline)

    def leave(self) -> None:
        """Take no more offers, and hand leadership over: this node is going to stop."""
        self._leading.is_leaving = True

    def stay(self) -> None:
        """Take offers again: nobody took leadership over."""
        self._leading.is_leaving = False

    # -- the turn

    def turn(self) -> bool:
        """Do everything that is due; returns whether there is more to do at once.

        Raises:
            Exception: Any exception means that the node must stop (fail-stop).

        """
        core, now = self._core, self._now()
        core.enter(self._now)
        self._more = False
        self.journal.sync()  # the commit rule may count only what is on disk (H7)
        if self._voters.counts_me:
            self._election.before_tick(now, self._voters.ids)
        self._ask_reads(now)
        self._leading.propose(now)
        # A leader that serves applies all that is committed: no read shows a lease that is over.
        core.tick(math.inf if self._leading.is_open else self._settings.turn_commands)
        self._election.forced = False
        self._follow_role()
        self._close_reads(now)
        self._compact()
        if self._was_leader:
            self._leading.shipper.step(now, core.raftCurrentTerm)
            self._leading.hand_over(self._voters.ids, self._links, self._voters.node_of)
        self._leading.resume()
        self._following.compare_chain()
        self._outbox.flush()
        alone = self._was_leader and not self._voters.ids
        uncommitted = alone and core.raftCommitIndex < self.journal.last_index
        offered = bool(self._leading.offers) and not self._leading.is_gathering(now)
        return self._more or offered or core.is_behind or uncommitted

    def _follow_role(self) -> None:
        """Notice a change of role or leader, whichever call caused it."""
        core, term = self._core, self._core.raftCurrentTerm
        if self._voters.is_stale or core.peer_ids() != self._voters.members.keys():
            self.roster.follow(leads=core.leads)
        is_leader = core.leads
        if self._was_leader and (not is_leader or term != self._leading.ledger.term):
            self._was_leader = False
            self._leading.end(self._voters.node_of)
            self.roster.follow(leads=False)
        if is_leader and not self._was_leader:
            self._was_leader = True
            self._leading.begin(term, self._now(), self._voters.ids, self._voters.node_of)
        opens = is_leader and not self._leading.is_open
        if opens and self.journal.term_at(core.raftLastApplied) == term:
            self._leading.open(term)
        seen = (term, core.leader_id)
        if seen != self._seen:
            self._seen = seen
            self._reads.put_back(self._now(), everything=True)
            if seen[1] is None or is_leader:
                self._following.forget_leader()
        if self._on_role is not None and (role := (self._role(), term)) != self._role_seen:
            self._role_seen = role
            self._on_role(*role)

    def _compact(self) -> None:
        core, compactor = self._core, self._compactor
        # What the journal retains behind a snapshot doesn't count towards the next one.
        fresh_bytes = self.journal.bytes_held - self.journal.retain_bytes
        applied = core.raftLastApplied
        if applied >= self._replays_to and compactor.is_due(applied, fresh_bytes, self._settings):
            core.forceLogCompaction()
        self._more |= compactor.step()

    def next_due(self) -> float:
        """Return when the next turn is due if nothing arrives (this node's clock, seconds)."""
        now = self._now()
        if self._was_leader:
            due = self._leading.next_due()
            pulse = self._replica.next_pulse_in_s()
            if pulse is not None:
                due = min(due, now + pulse)
        else:
            due = self._election.due if self._voters.counts_me else math.inf
        if self._reads.any:
            due = min(due, now + self._settings.heartbeat_s / 4)
        return max(now + 0.001, min(due, now + self._settings.turn_s))

    # -- reads

    def _ask_reads(self, now: float) -> None:
        reads = self._reads
        if reads.any:
            reads.put_back(now, everything=False)
        if reads.unsent:
            leader = self.known_leader(now)
            if self._leading.is_open:
                number = reads.take(now)
                self._leading.rounds.ask(lambda point: reads.answered(number, point))
            elif leader is not None and leader in self._links and leader != self.me.id:
                self._send(leader, {"type": "read", "id": reads.take(now)})
        self._leading.send_soon(now)

    def _close_reads(self, now: float) -> None:
        if self._leading.rounds.running:
            self._leading.rounds.close(len(self._voters.ids) + 1, self._replica.now_ms)
        if self._reads.any:
            self._reads.resolve(self._core.raftLastApplied)
            self._reads.expire(now)

    # -- callbacks of the library

    def _library_sends(self, peer: str, message: Message) -> None:
        """Stamp a message of the library, and queue it until the end of the turn."""
        kind = message["type"]
        if kind == "append_entries":
            stamped = self._leading.prepare_append(self._voters.node_of(peer), message, self._now())
        elif kind == "next_node_idx":
            stamped = self._following.stamp_ack(message)
        elif kind == "request_vote":
            stamped = message | {"forced": self._election.forced}
        elif kind in ("response_vote", "timeout_now"):
            stamped = message
        else:
            return  # the library's own forwarding is not used (H17, H28)
        if stamped is not None:
            self._send(peer, stamped)

    def _apply(self, index: int, payload: bytes) -> None:
        commands = self._replica.apply(index, payload)
        if self._replica.gave_turns:
            self._leading.notes.concerns_all(index)
        if self._leading.rounds.waiting:
            self._more = True  # what was due is applied now, or more of it may follow at once
        self._core.room -= commands
        self._compactor.commands += commands

    def _apply_roster(self, index: int, change: RosterChange) -> None:
        self.roster.committed(index, change)

    # -- status

    @property
    def me(self) -> Member:
        """This node, as in the newest roster that names it."""
        return self._voters.me

    @property
    def is_behind(self) -> bool:
        """Whether committed entries wait to be applied: a long log takes many turns."""
        return self._core.is_behind

    def leadership(self) -> tuple[int, str | None]:
        """Return (term, leader id), cheap enough for every turn."""
        return self._core.raftCurrentTerm, self.known_leader(self._now())

    def known_leader(self, now: float) -> str | None:
        """Return the id of a leader believed to have its majority, None if there is none."""
        core, peers = self._core, self._voters.ids
        if core.leads:
            serves = self._leading.is_open and self._election.has_quorum(now, peers)
            return self._voters.me.id if serves else None
        return core.leader_id if self._election.leader_alive(now, peers) else None

    def _role(self) -> Role:
        if self._core.leads:
            return Role.LEADER
        return Role.CANDIDATE if self._core.is_candidate else Role.FOLLOWER

    def view(self) -> ConsensusView:
        core, me, frames = self._core, self.me, self.journal.frames
        leader = None
        if (leader_id := self.known_leader(self._now())) is not None:
            leader = me if leader_id == me.id else self._voters.node_of(leader_id).member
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
            progress=tuple(map(self._progress, self._voters.members.values())),
            disk_losses=frames.losses.count,
            relearning=frames.is_lossy,
        )

    def _progress(self, member: Member) -> MemberProgress:
        core, ledger, frames = self._core, self._leading.ledger, self.journal.frames
        match = (core.match_index(member.id) or ledger.match(member.id)) if core.leads else None
        return MemberProgress(
            member=member,
            connected=member.id in self._links,
            match_index=match,
            heard_s=self._links.heard_s(member.id),
            version=self._links.versions.get(member.id),
            level=self._links.levels.get(member.id),
            draining=member.id in self._links.drained,
            disk_losses=frames.losses_of(member.id),
            relearning=is_lossy(frames.life_of(member.id)),
        )
