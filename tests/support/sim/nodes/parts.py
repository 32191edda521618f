"""Assembles a simulated node from the real components; only this module constructs them."""

import asyncio
import contextvars
import hashlib
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec
from typing_extensions import override

from gorilla.consensus.codec import MembershipChange
from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.journal import Journal
from gorilla.consensus.peers.handshake import PeerInfo
from gorilla.consensus.ports import Message, PeerTransport
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.membership import Membership
from gorilla.consensus.raft.reads import OnReadPoint
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.domain import codec
from gorilla.domain.commands import Acquire, AcquireAll, Command, IdempotentCommand, Release, Renew
from gorilla.domain.outcomes import Outcome
from gorilla.domain.versions import FEATURE_LEVEL, FIRST_LEVEL
from gorilla.service.events import EventLog
from gorilla.service.locks.service import LockService
from gorilla.service.locks.sessions import SessionService
from gorilla.service.ports import BatchUrgency, FrozenState, Member, Role
from gorilla.service.replication import replica
from gorilla.service.replication.proposals import IsCallerGone, OnOutcome, Proposal, Proposals
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import CommandSubmitter
from gorilla.service.replication.upgrade import CHECK_INTERVAL_S, UpgradeFinaliser
from gorilla.service.settings import LockSettings
from tests.support.sim.checkers.raft.logs import checksum
from tests.support.sim.faults.forgetting import ObservedFrames
from tests.support.sim.machine.disk import MachineDisk
from tests.support.sim.machine.loop import NodeLoop
from tests.support.sim.nodes import observed_table
from tests.support.sim.nodes.history_writers import record
from tests.support.sim.nodes.streaming import EventEndpoint
from tests.support.sim.record.history import (
    Applied,
    History,
    MembershipChanged,
    Operation,
    QueueOperation,
)

if TYPE_CHECKING:
    from tests.support.sim.machine.scheduler import NodeClock
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.world import World

CLUSTER_ID = "simulated-cluster"
DIGEST_EVERY = 4
"""The whole state is digested only at every n-th index, because that is slow."""
DEADLINE_S = 1.5
"""How long a node works on one request."""


class Machine:
    """The parts of a node that survive a restart: disk, clock and identity."""

    def __init__(
        self, world: "World", number: int, member: Member, members: Sequence[Member]
    ) -> None:
        self.member = member
        """This node's member record, with its current addresses."""
        self.member_id = member.id
        self.members = members
        """The founding members or, for a joining node, the members named in its invitation."""
        self.joining: Member | None = None
        """This node's member record, if it was invited into an existing cluster."""
        self.is_waiting = not members
        """Whether it is empty and waits for that invitation."""
        # Policies, and a history that followers write, need the later feature level.
        profile = world.profile
        needs_later = profile.rulers or profile.machines or profile.is_recorded or profile.is_latest
        is_later = (needs_later or world.seed % 2 == 0) and not profile.is_upgraded
        self.level = FEATURE_LEVEL if is_later else FIRST_LEVEL
        """The highest feature level that the software on it supports."""
        self.first_level = profile.first_version or self.level
        """The cluster version that its cluster began with."""
        self.was_upgraded = False
        """Whether it ever ran the newer release; only then may the older one be too old."""
        self.allowed_level = FIRST_LEVEL
        """How far its operator lets the cluster version be raised."""
        self.profile = world.profile
        self.recording = world.recording
        self.history: History = world.history
        self.clock: NodeClock = world.make_clock()
        self.busy_until = 0.0
        self.is_formed = False
        """Whether a process has opened a journal here, which must exist from then on."""
        self.has_forgotten = False
        """Whether its disk lost synced data that the node has not yet received again."""
        self.disk = MachineDisk(world.scheduler.random(f"disk {number}"), self._spend, self._stall)
        self.secrets = world.scheduler.random(f"secrets {number}")
        self.events_kept = world.scheduler.random(f"events {number}").choice(
            world.profile.events_kept
        )

    def make_secret(self) -> str:
        """Return a random secret that is reproducible from the seed."""
        return f"{self.secrets.getrandbits(128):032x}"

    def _spend(self, seconds: float) -> None:
        self.busy_until = max(self.busy_until, self.clock.true_s) + seconds

    def _stall(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, NodeLoop)
        if loop.thread_stalled_s is None:
            self.clock.stall(seconds)
        else:
            loop.thread_stalled_s += seconds


def make_machines(world: "World") -> list[Machine]:
    """Return the machines of a new cluster, all disks empty."""
    members = [make_member(world.seed, number) for number in range(world.profile.nodes)]
    return [Machine(world, number, one, members) for number, one in enumerate(members)]


def make_member(seed: int, number: int, like: Member | None = None) -> Member:
    """Return the member of a new data directory; ``like`` is the one whose place it takes."""
    id_ = f"n{number}-{hashlib.sha256(f'{seed}/{number}'.encode()).hexdigest()[:8]}"
    if like is not None:
        return msgspec.structs.replace(like, id=id_)
    return Member(id=id_, name=f"n{number}", peer=f"n{number}:1", http=f"n{number}:2")


class _Wire(PeerTransport):
    """Passes the engine's messages to the simulated network."""

    def __init__(self, node: "SimNode") -> None:
        self._node = node

    @override
    def send(self, peer: str, message: Message) -> None:
        if not self._node.machine.disk.is_dead:
            self._node.world.sends(self._node.id, peer, message)

    @override
    def flush(self) -> None:
        pass

    @override
    def reset(self, peer: str) -> None:
        node = self._node
        node.world.resets(node.id, peer)


current_operation: contextvars.ContextVar[Operation | QueueOperation | None] = (
    contextvars.ContextVar("operation")
)
"""The operation that the running task serves."""


class _ObservedProposals(Proposals):
    """The real ``Proposals``, which also records the bytes that identify a command in the log."""

    @override
    def propose(
        self,
        command: Command,
        deadline_s: float,
        done: OnOutcome,
        is_gone: IsCallerGone | None = None,
    ) -> Proposal:
        operation = current_operation.get(None)
        # A wait's later commands are identified by its first one.
        if operation is not None and operation.mark is None:
            operation.mark = _log_marker(command)
        return super().propose(command, deadline_s, done, is_gone)


def _log_marker(command: Command) -> bytes | None:
    match command:
        case IdempotentCommand():
            return _log_marker(command.command)
        case Acquire() | AcquireAll():
            return command.secret.encode()
        case Renew():
            return command.new_secret.encode()
        case Release():
            return msgspec.msgpack.encode(command)
        case _:
            return None


class _ObservedReplica(LockReplica):
    """The real replica, which also reports snapshots and rejects a newer release's commands."""

    on_load: Callable[[], None] | None = None
    on_freeze: Callable[[], None] | None = None
    on_early: Callable[[], None] | None = None
    is_mixed = False
    """Whether there are commands that an older release does not know."""

    @override
    def apply(self, index: int, payload: bytes) -> int:
        if self.is_mixed:
            for batch in codec.decode_entry(payload).batches:
                needed = replica.batch_level(batch)
                if needed > self.supported:
                    raise UnknownCommandError(f"{index} is of level {needed} > {self.supported}")
        return super().apply(index, payload)

    @override
    def urgency(self, batch: bytes) -> BatchUrgency:
        urgency = super().urgency(batch)
        if urgency is not BatchUrgency.NOW and self.on_early is not None:
            self.on_early()
        return urgency

    @override
    def freeze(self) -> FrozenState:
        if self.on_freeze is not None:
            self.on_freeze()
        return super().freeze()

    @override
    def install_state(self, index: int, state: object) -> Callable[[], None] | None:
        freeing = super().install_state(index, state)
        if self.on_load is not None:
            self.on_load()
        return freeing


class _ObservedEngine(Engine):
    """The real engine, which also reports reads, and the entries and changes that it applies."""

    on_membership_change: Callable[[int, MembershipChange], None]
    on_apply: Callable[[int, int, bytes], None]
    record_read: Callable[[OnReadPoint], OnReadPoint]

    @override
    def request_read(self, done: OnReadPoint, deadline: float) -> None:
        super().request_read(self.record_read(done), deadline)

    @override
    def _apply(self, index: int, payload: bytes) -> int:
        commands = super()._apply(index, payload)
        self.on_apply(index, self.journal.term_at(index) or 0, payload)
        return commands

    @override
    def _apply_membership_change(self, index: int, change: MembershipChange) -> None:
        self.on_membership_change(index, change)
        super()._apply_membership_change(index, change)


class UnknownCommandError(Exception):
    """A node met a command that only a newer release knows."""


class Process:
    """One process of a node, from start to crash: journal, engine and services."""

    def __init__(self, node: "SimNode") -> None:
        machine, profile = node.machine, node.machine.profile
        loop = node.loop
        self._node = node
        origin = f"{node.id}/{node.life}"
        begun = observed_table.begun(machine.first_level)
        self.replica = _ObservedReplica(machine.clock, self._resolved, self._refused, origin, begun)
        self.replica.supported = self.level = machine.level
        self.replica.is_mixed = profile.is_upgraded
        self.events = EventLog(self.replica, events_max=machine.events_kept)
        self.journal = Journal.open(
            machine.disk.files,
            node=node.id,
            retain_entries=profile.retain,
            retain_bytes=1 << 30,
            segment_bytes=profile.rotate_bytes,
            must_exist=machine.is_formed,
            frames=ObservedFrames(machine),
        )
        machine.is_formed = True
        self.snapshots = SnapshotStore(machine.disk.files)
        self.engine = _ObservedEngine(
            me=node.id,
            members=machine.members,
            cluster_id=CLUSTER_ID,
            settings=EngineSettings(compact_entries=profile.compact_after),
            replica=self.replica,
            journal=self.journal,
            snapshots=self.snapshots,
            wire=_Wire(node),
            monotonic=machine.clock.monotonic,
            random=node.rng,
            offload=self._offload,
            joining=machine.joining,
            on_role=self._changed_role,
        )
        self.engine.on_membership_change = self._committed
        self.engine.on_apply = self._applied
        self.engine.record_read = node.record_read
        self.role = Role.FOLLOWER
        self.driver = EngineDriver(
            lambda _: self.engine, on_change=self._poke, on_failure=node.failed
        )
        self.proposals = _ObservedProposals(self.driver, loop, origin)
        settings = LockSettings(request_deadline_s=DEADLINE_S)
        commands = CommandSubmitter(
            self.proposals, self.replica, loop, settings, machine.make_secret
        )
        reads = ReadBarrier(self.driver, self.replica, loop, settings)
        self.locks = LockService(commands, reads)
        self.sessions = SessionService(commands, reads)
        self.commands = commands
        self.replica.on_load = node.record_loaded
        self.replica.on_freeze = lambda: node.world.happens("snapshots begun")
        self.replica.on_early = lambda: node.world.happens("shortcut: a batch is found early")
        if self.journal.recovered.bytes_cut:
            node.world.happens("disk: torn tails cut at a start")
        self.edge = EventEndpoint(self, node) if profile.watchers else None
        self.driver.start()
        self.history = record(node, self) if profile.is_recorded else None
        if machine.profile.is_upgraded:
            self._raising = UpgradeFinaliser(self.driver, self.replica, machine.allowed_level)
            node.post(CHECK_INTERVAL_S, self._raise_version)

    def _raise_version(self) -> None:
        self._raising.finalise_if_possible()
        self._node.post(CHECK_INTERVAL_S, self._raise_version)

    # Forwarders that resolve circular references between the components

    def _resolved(self, number: int, outcome: Outcome) -> None:
        self.proposals.resolve(number, outcome)

    def _refused(self, offer: int) -> None:
        self.proposals.on_batch_refused(offer)

    def _poke(self) -> None:
        self.proposals.retry_now()
        is_lagging = self.driver.view().pace.is_lagging
        self.locks.waits.set_lagging(is_lagging=is_lagging)
        self._node.record_lagging(is_lagging=is_lagging)

    def _offload(
        self, work: Callable[[], None], done: Callable[[BaseException | None], None]
    ) -> None:
        self.driver.offload(work, done)

    # Records for the checkers

    def _changed_role(self, role: Role, term: int) -> None:
        self.role = role
        self._node.record_role(str(role), term)

    def _applied(self, index: int, term: int, payload: bytes) -> None:
        node = self._node
        node.world.applies(node, index, term)
        table, now = self.replica.table, node.scheduler.now
        observed_table.record(table, index, now, node.machine.history)
        node.machine.history.applied.append(
            Applied(
                node.scheduler.now, node.id, node.life, index, term, payload, self._digest(index)
            )
        )

    def _committed(self, index: int, change: MembershipChange) -> None:
        node, member = self._node, change.member
        node.world.commits_change(
            MembershipChanged(
                node.scheduler.now, node.id, index, change.kind, member.id, member.peer
            )
        )

    def _digest(self, index: int = 0) -> str:
        """Return the digest of all applied entries and, at every n-th index, of the whole state."""
        chain = self.replica.table.chain.hex()[:16]
        return chain if index % DIGEST_EVERY else f"{self.replica.table.digest()[:16]} {chain}"

    # Queries and commands of the simulation

    def position(self) -> tuple[int, str]:
        """Return the applied index (of entries of ours) and the digest of the state there."""
        index = self.replica.applied_index
        return index, self._digest(index)

    def hand_over(self, *, is_leaving: bool) -> None:
        """Give up leadership, or become eligible for it again."""
        if is_leaving:
            self.engine.begin_step_down()
        else:
            self.engine.cancel_step_down()
        self.driver.wake()

    def finalise(self) -> None:
        """Raise the cluster version to this release's level, if this node can do so now."""
        UpgradeFinaliser(self.driver, self.replica, self.level).finalise_if_possible()
        self.driver.wake()

    def compact(self) -> None:
        """Make a snapshot now, unless one is being made."""
        if self.engine._compactor.may_start_snapshot():
            self.engine._core.forceLogCompaction()
            self.driver.wake()

    def counts(self, peer: str) -> tuple[int, int, int | None]:
        """Return the leader's term, a peer's match index, and the term of the entry there.

        An entry that has been compacted has no term; one beyond the log has term -1.
        """
        index = self.engine._core.match_index(peer)  # what the commit rule itself looks at
        term = self.journal.term_at(index) if index <= self.journal.last_index else -1
        return self.engine._core.raftCurrentTerm, index, term

    def is_leader(self) -> bool:
        """Return whether this process believes that it is the leader."""
        return self.role is Role.LEADER

    def voters(self) -> tuple[str, ...]:
        """Return the sorted ids of the voters in the newest membership in the log."""
        voters = self.engine._voters
        mine = [self._node.id] if voters.is_voter else []
        return tuple(sorted([*voters.members, *mine]))

    def knows(self, name: str) -> bool:
        """Return whether the process dials this name: that of a voter or of a learner."""
        known = (*self.engine._voters.members.values(), *self.engine.membership.learners.values())
        return any(member.name == name for member in known)

    def committed_membership(self) -> Membership:
        """Return the newest membership that this node knows to be committed."""
        return self.membership_at(self.engine._core.raftCommitIndex)

    def membership_at(self, index: int) -> Membership:
        """Return the membership as of a log index."""
        return self.engine._membership_log.as_of(index)

    def log_entries(self) -> dict[int, tuple[int, int]]:
        """Return its log: by index, the term and a checksum of the command."""
        return {index: (term, checksum(command)) for command, index, term in self.journal[:]}

    def describe(self) -> str:
        """Return its state in a few words."""
        view = self.engine.view()
        return (
            f"{view.role} term {view.term} log {self.journal.first_index}-{view.last_index}"
            f" commit {view.commit_index} applied {view.applied_index}"
            f" snapshot {view.snapshot_index}"
        )


def peer_info(peer: str, level: int) -> PeerInfo:
    """Return the information about a peer that a link's handshake would authenticate."""
    name = peer.partition("-")[0]
    return PeerInfo(name=name, id=peer, version="1", cluster_id=CLUSTER_ID, protocol=1, level=level)
