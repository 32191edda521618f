"""The adapter to PySyncObj. All uses and overrides of its private names are in this module.

PySyncObj is pinned, and its audited sources are identified by hash. The safeguards around it rely
on the exact behaviour of its handlers, so another version needs a new audit, not just an upgrade
(docs/adr/0004). The module-level names replaced below are PySyncObj's seams: its journal, its
snapshot serializer, its clock, its poller, its pickle.
"""

import hashlib
import math
import random
from collections.abc import Callable
from importlib import metadata, resources
from typing import Any, Final, NamedTuple, Protocol

from pysyncobj import SyncObj, SyncObjConf, syncobj
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from typing_extensions import override

from gorilla.consensus.codec import (
    MEMBERSHIP_ENTRY_TYPE,
    NO_OP_ENTRY_TYPE,
    PAYLOAD_PREFIX,
    LogCodec,
    LogEntry,
    MemberNode,
    MembershipChange,
    check_command,
    decode_membership_change,
)
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.log import EntryList
from gorilla.consensus.ports import Message
from gorilla.service.ports import Member

NEVER: Final = 1 << 60
_FOLLOWER_STATE: Final = 0
_CANDIDATE_STATE: Final = 1
_LEADER_STATE: Final = 2


class RaftTimeouts(NamedTuple):
    """PySyncObj's heartbeat interval and timeouts (seconds)."""

    heartbeat: float
    election_min: float
    election_max: float
    fallback: float


class LibrarySnapshots(Protocol):
    """Replacement for PySyncObj's ``Serializer`` (H10, H21, H22, H36, H38)."""

    def checkSerializing(self) -> tuple[int, int | None]:
        """Return the state of the snapshot in progress, and the log position that it covers."""
        ...

    def serialize(self, data: tuple[Any, LogEntry, LogEntry, set[Node]], position: int) -> None:
        """Start a snapshot as of the last applied entry, without waiting for it to finish."""
        ...

    def deserialize(self) -> tuple[None, LogEntry, LogEntry, list[Node]]:
        """Return (None, the snapshot's last entry, the entry before that, the other members)."""
        ...

    def getTransmissionData(self, peer: Node) -> None:
        """Return None, because Gorilla transfers snapshots itself."""
        ...

    def cancelTransmisstion(self, peer: Node) -> None:
        """Do nothing. The misspelled name comes from PySyncObj."""
        ...


def build_library_conf(
    timing: RaftTimeouts,
    journal: Journal,
    snapshots: LibrarySnapshots,
    append_bytes_max: int,
    on_state: Callable[[int, int], None],
) -> SyncObjConf:
    return SyncObjConf(
        autoTick=False,  # H45: its thread starts inside the constructor
        commandsWaitLeader=False,  # H29: commands must not run long after the caller gave up
        appendEntriesUseBatch=False,  # entries are sent in the tick that adds them
        appendEntriesPeriod=timing.heartbeat,
        raftMinTimeout=timing.election_min,
        raftMaxTimeout=timing.election_max,
        connectionTimeout=timing.election_max,  # unused, but PySyncObj checks it
        leaderFallbackTimeout=timing.fallback,  # H43
        appendEntriesBatchSizeBytes=append_bytes_max,
        logCompactionMinEntries=NEVER,  # the engine decides when to compact
        logCompactionMinTime=NEVER,
        dynamicMembershipChange=True,
        useFork=False,  # H38
        journalFile=journal,
        fullDumpFile=None,
        serializeChecker=snapshots,
        tcp_keepalive=None,
        onStateChanged=on_state,
    )


AUDITED_VERSION: Final = "0.3.17"
AUDITED_SHA256: Final = {
    "syncobj.py": "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4",
    "config.py": "fbbc7ff9f18e4d15a7fd563376e42f5bd192956879d4b810b056d5248b955698",
    "fast_queue.py": "8477fe5fdf36d9766df933310d3d66ee953d1afc195b1e6482b3a1498fc517bd",
    "node.py": "e4a3f027cd8291f558334bb9c977e952f6b6989e7e1fa1588d3005ef0b990e2c",
    "transport.py": "0c9d89f9c4781ec9772df8011d7975a1a4a1a5f541357e12eae85a813e92b50b",
}
APPEND_BYTES_MAX: Final = 4 * 1024 * 1024


class LibraryMismatchError(Exception):
    """The installed PySyncObj is not the audited one."""


class FailStopError(Exception):
    """The node can't continue without risking its safety guarantees; the process must exit."""


def check_library() -> None:
    """Check that the installed PySyncObj is exactly the audited version.

    Raises:
        LibraryMismatchError: Says which file differs and how to get the right one.

    """
    version = metadata.version("pysyncobj")
    if version != AUDITED_VERSION:
        raise LibraryMismatchError(
            f"pysyncobj {version} is installed, Gorilla is audited with {AUDITED_VERSION} only:"
            f" pip install pysyncobj=={AUDITED_VERSION}"
        )
    for name, expected in AUDITED_SHA256.items():
        source = resources.files("pysyncobj").joinpath(name).read_bytes()
        if hashlib.sha256(source).hexdigest() != expected:
            raise LibraryMismatchError(
                f"pysyncobj/{name} differs from the audited {AUDITED_VERSION}: reinstall it with"
                f" pip install --force-reinstall pysyncobj=={AUDITED_VERSION}"
            )


_JOURNAL_METHODS: Final = (
    "add",
    "clear",
    "deleteEntriesFrom",
    "deleteEntriesTo",
    "setRaftCommitIndex",
    "getRaftCommitIndex",
    "setCurrentTerm",
    "getCurrentTerm",
    "getVotedForNodeId",
    "onOneSecondTimer",
    "_destroy",
)


def _adapt_journal(journal: Journal) -> EntryList:
    """Return the journal's entry list, with the methods that PySyncObj calls attached to it.

    PySyncObj reads its log about forty times per entry; reading a list runs no Python code.
    """
    entries = journal.log.entries
    vars(entries).update({name: getattr(journal, name) for name in _JOURNAL_METHODS})
    return entries


class _NoPoller:
    """A no-op replacement for PySyncObj's poller, because the event loop owns all sockets."""

    def poll(self, timeout: float) -> None:
        """Return immediately without polling."""


syncobj.createJournal = _adapt_journal
syncobj.Serializer = lambda *arguments: arguments[-1]
syncobj.createPoller = lambda _kind: _NoPoller()
syncobj.monotonicTime = lambda: 0.0  # see ``RaftCore.freeze_clock``
syncobj.pickle = LogCodec
syncobj.PIPE_NOTIFIER_ENABLED = False


class SafeguardedTransport(Transport):
    """PySyncObj's transport. It is always ready, and routes messages through Gorilla's checks."""

    ready = True

    def __init__(self, send: Callable[[MemberNode, Message], None]) -> None:
        super().__init__(None, None, [])
        self.send = send
        self.deliver: Callable[[Node, Message], None] = self._onMessageReceived
        """Delivers a message that has passed the safeguards to PySyncObj."""

    def linked(self, node: Node) -> None:
        """Report ``node`` as connected, so that PySyncObj sends messages to it."""
        self._onNodeConnected(node)

    def unlinked(self, node: Node) -> None:
        """Report ``node`` as disconnected, so that PySyncObj stops sending to it."""
        self._onNodeDisconnected(node)

    def addNode(self, node: Node) -> None:
        """Do nothing: the engine reads the membership from the log."""

    def dropNode(self, node: Node) -> None:
        """Do nothing: the engine reads the membership from the log."""


class RaftCore(SyncObj):
    """PySyncObj adapted to replicate raw bytes, with accessors for its private state."""

    def __init__(
        self,
        *,
        me: Member,
        others: list[Member],
        timing: RaftTimeouts,
        journal: Journal,
        snapshots: LibrarySnapshots,
        transport: SafeguardedTransport,
        now: Callable[[], float],
        rng: random.Random,
        on_apply: Callable[[int, bytes], int],
        on_membership_change: Callable[[int, MembershipChange], None],
        on_change: Callable[[], None],
    ) -> None:
        self.now = self.freeze_clock(now)
        """The time at which the current iteration or message began (this node's clock, seconds)."""
        self.leads = False
        """Whether this node believes that it leads its term."""
        self.log: Final = journal.log
        self.election_deadline = math.inf
        """Time of the next election (this node's clock, seconds); PySyncObj sets it."""
        self._rng = rng
        self._on_apply = on_apply
        self._on_membership_change = on_membership_change
        self.on_change = on_change
        """Called when this leader writes a membership change."""
        self.is_changing_membership = False
        """Whether a membership change waits to be written at the next tick."""
        self.may_campaign = False
        """Whether PySyncObj may start an election at this tick, as set by ``election`` (H32)."""
        self._timing = timing
        self._transport = transport
        self._snapshots = snapshots
        super().__init__(
            MemberNode(me),
            [MemberNode(member) for member in others],
            build_library_conf(
                timing, journal, snapshots, APPEND_BYTES_MAX, self._on_raft_state_change
            ),
            nodeClass=MemberNode,
            transport=transport,
        )
        self._SyncObj__needLoadDumpFile = False

    def _on_raft_state_change(self, _before: int, state: int) -> None:
        self.leads = state == _LEADER_STATE

    def tick(self) -> None:
        """Run PySyncObj's tick: it campaigns, commits, sends heartbeats and compacts."""
        self._onTick(0.0)
        self.may_campaign = False
        self.is_changing_membership = False  # what was not written now is not written later

    def write(self, payload: bytes) -> None:
        """Add an entry to this leader's log, and send it to the followers."""
        self._applyCommand(PAYLOAD_PREFIX + payload, None)
        self._checkCommandsToApply()

    def send_appends(self) -> None:
        """Send each follower its missing entries and the commit index."""
        self._SyncObj__sendAppendEntries()

    def deliver_ack(self, node: MemberNode, ack: Message) -> None:
        """Pass an acknowledgement to PySyncObj without resending in-flight entries (H51)."""
        indices: dict[Node, int] = self._SyncObj__raftNextIndex
        sent_to = indices[node]
        self._transport.deliver(node, ack)
        if not ack["reset"] and indices[node] < sent_to:
            indices[node] = sent_to

    def apply(self, commands_max: float) -> bool:
        """Apply up to roughly ``commands_max`` committed commands; return whether more remain.

        A membership change takes effect only once, when it enters the log (H13). PySyncObj would
        apply it again, and so restore a member that a later entry has removed.
        """
        log, index = self.log, self.raftLastApplied + 1
        while index <= self._SyncObj__raftCommitIndex:
            if commands_max <= 0:
                return True
            command = log.entries[index - log.first_index][0]
            if command[:2] == PAYLOAD_PREFIX:
                commands_max -= self._on_apply(index, command[2:])
            elif (change := decode_membership_change(command)) is not None:
                self._on_membership_change(index, change)
            else:
                check_command(command)
            self._SyncObj__raftLastApplied = index
            index += 1
        return False

    def change_membership(self, kind: str, member: Member) -> None:
        """Propose one membership change; ``membership.check_change`` has allowed it (H12)."""
        self.is_changing_membership = True
        node = MemberNode(member)
        command = LogCodec.dumps([kind, member.id, node])
        self._applyCommand(command, None, MEMBERSHIP_ENTRY_TYPE)

    def hand_over(self, to: MemberNode) -> None:
        """Transfer leadership to a member that has the whole log, by telling it to campaign."""
        self.transferLeadership(to)

    def resign(self, *, campaign_delay_s: float) -> None:
        """Stop leading, in the same way as PySyncObj does when a leader has lost its majority."""
        self._SyncObj__setState(_FOLLOWER_STATE)
        self._SyncObj__raftLeader = None
        self.election_deadline = self.now + campaign_delay_s

    def add_learner(self, member: Member, *, is_linked: bool) -> None:
        """Start replicating to a non-voting node, which counts towards no quorum."""
        node = MemberNode(member)
        self._SyncObj__onReadonlyNodeConnected(node)
        if not is_linked:
            self._SyncObj__onNodeDisconnected(node)

    def drop_learner(self, member: Member, *, is_linked: bool) -> None:
        """Stop replicating to a non-voting node."""
        node = MemberNode(member)
        self._SyncObj__onReadonlyNodeDisconnected(node)
        if is_linked:
            self._SyncObj__onNodeConnected(node)

    def write_no_op(self) -> None:
        """Append a no-op entry in this leader's term."""
        self._applyCommand(b"", None, NO_OP_ENTRY_TYPE)

    def reset_match_index(self, node: MemberNode) -> None:
        """Reset the leader's match index for ``node`` to 0."""
        self._SyncObj__raftMatchIndex[node] = 0

    def advance_next_index(self, node: MemberNode, index: int) -> None:
        """Raise the next index of ``node`` to ``index``, as the node has all earlier entries."""
        indices: dict[Node, int] = self._SyncObj__raftNextIndex
        indices[node] = max(indices[node], index)

    def peer_ids(self) -> set[str]:
        """Return the ids of the other voters in PySyncObj's own membership."""
        return {node.id for node in self.otherNodes}

    # -- PySyncObj's private methods, overridden

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Draw an election timeout from the injected generator."""
        _, low, high, _ = self._timing
        return low + (high - low) * self._rng.random()

    @property
    def _SyncObj__raftElectionDeadline(self) -> float:
        """Return the election deadline, or infinity if this tick must not start one (H32)."""
        return self.election_deadline if self.may_campaign else math.inf

    @_SyncObj__raftElectionDeadline.setter
    def _SyncObj__raftElectionDeadline(self, at: float) -> None:
        self.election_deadline = at

    @override
    def _SyncObj__applyLogEntries(self) -> bool:
        """Apply nothing during a tick; :meth:`apply` applies entries in chunks instead (H39)."""
        return False

    def _SyncObj__changeCluster(self, request: list[Any]) -> bool:
        """Accept only changes proposed by :meth:`change_membership`, one at a time (H12)."""
        if not self.is_changing_membership:
            return False
        self.is_changing_membership = False
        self.on_change()
        kind, _, node = request
        if kind == "set":
            return True  # PySyncObj knows no addresses
        self._SyncObj__readonlyNodes.discard(node)  # a learner that becomes a voter
        return self._SyncObj__doChangeCluster(request)

    @override
    def _applyCommand(self, command: bytes, callback: Any, commandType: int | None = None) -> None:
        if commandType == MEMBERSHIP_ENTRY_TYPE and not self.is_changing_membership:
            raise FailStopError("a membership change bypassed the membership procedure")
        super()._applyCommand(command, callback, commandType)

    # -- accessors for PySyncObj's private state

    def freeze_clock(self, clock: Callable[[], float]) -> float:
        """Read ``clock``, and freeze PySyncObj's time at that value until the next call.

        Call this before any other use of PySyncObj, whose clock is a module-level global.
        """
        self.now = now = clock()
        syncobj.monotonicTime = now.__float__
        return now

    def role_fingerprint(self) -> object:
        """Return an opaque value that changes whenever the role, term or known leader changes."""
        return self._SyncObj__raftState, self._SyncObj__raftCurrentTerm, self._SyncObj__raftLeader

    @property
    def has_unapplied_entries(self) -> bool:
        """Whether some committed entries have not been applied yet."""
        return self.raftLastApplied < self.raftCommitIndex

    @property
    def is_candidate(self) -> bool:
        return self._SyncObj__raftState == _CANDIDATE_STATE

    @property
    def leader_id(self) -> str | None:
        """Member id of the known leader, or None."""
        leader = self._getLeader()
        return None if leader is None else leader.id

    def draw_election_timeout(self) -> float:
        return self._SyncObj__generateRaftTimeout()

    def match_index(self, peer: str) -> int:
        """Return the largest index that ``peer`` acknowledged to this leader."""
        matches: dict[Node, int] = self._SyncObj__raftMatchIndex
        return next((index for node, index in matches.items() if node.id == peer), 0)

    def next_append_at(self) -> float:
        """Return when the next heartbeat is due (this node's clock, seconds)."""
        return self._SyncObj__newAppendEntriesTime

    def send_appends_next_tick(self) -> None:
        """Send AppendEntries messages at the next tick, even if they are not due."""
        self._SyncObj__newAppendEntriesTime = 0

    def load_initial_snapshot(self) -> None:
        """At start-up, load the snapshot's log position; the journal must already be aligned."""
        self._load_snapshot(clear=False)

    def reset_to_snapshot(self, index: int) -> None:
        """Reset PySyncObj's log to a received snapshot that is already durable and applied."""
        self._load_snapshot(clear=True)
        self._SyncObj__raftCommitIndex = max(index, self.raftCommitIndex)
        self._SyncObj__raftLog.setRaftCommitIndex(self.raftCommitIndex)
        if self.raftLastApplied != index:
            raise FailStopError(f"snapshot {index} was not taken: applied {self.raftLastApplied}")

    def _load_snapshot(self, *, clear: bool) -> None:
        # PySyncObj swallows every exception while loading, so the result is checked afterwards.
        expected = self._snapshots.deserialize()[1][1]
        self._SyncObj__loadDumpFile(clear)
        if self.raftLastApplied != expected:
            raise FailStopError(f"position {expected} expected, {self.raftLastApplied} taken")
