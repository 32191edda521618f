"""The interfaces (ports) that the services depend on; ``daemon`` supplies the implementations."""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum, StrEnum, auto
from typing import Final, Protocol

import msgspec

from gorilla.domain.events import Event


class Clock(Protocol):
    """A source of monotonic and wall time; the simulation supplies a virtual one."""

    def monotonic(self) -> float:
        """Return monotonic time in seconds; only differences are meaningful."""
        ...

    def wall_ms(self) -> int:
        """Return milliseconds since 1970 (UTC), for display only."""
        ...


class FrozenState(Protocol):
    """A copy of the replicated state at one point; later entries don't change it."""

    def chunks(self) -> Iterator[bytes]:
        """Yield the canonical encoding, identical on every node, in chunks of up to ~256 KiB."""
        ...

    def steps(self) -> Iterator[bytes | None]:
        """Like :meth:`chunks`, but also yield None wherever the caller may pause for other work."""
        ...


class EventSource(Protocol):
    """The latest events of the lock table, as this node has applied them.

    Event numbers are consecutive and the same on every node; a node that lags behind has a smaller
    ``last_number``.
    """

    @property
    def first_number(self) -> int:
        """Number of the oldest retained event; ``last_number + 1`` when there is none."""
        ...

    @property
    def last_number(self) -> int:
        """Number of the last event applied on this node; 0 before the first."""
        ...

    def after(self, event_number: int, limit: int) -> Sequence[Event]:
        """Return up to ``limit`` events after event ``event_number``, oldest first.

        The result starts at ``first_number`` if earlier events have been dropped.
        """
        ...

    def wait_for_next_event(self) -> asyncio.Future[None]:
        """Return a future that resolves when the next event is applied.

        All waiting callers share the future. Await it with ``asyncio.wait``, which does not cancel
        it; a cancelled future is replaced at the next call.
        """
        ...


EARLY_BATCH_DELAY_S_MAX: Final = 0.02
"""Maximum time for which the leader delays a batch so that it can share a log entry with a later
one (seconds)."""


class BatchUrgency(Enum):
    """When the leader should append a batch; a batch that is not due now is called *early*."""

    NOW = auto()
    WITH_NEXT = auto()
    """The batch can wait for the next entry, but must stay ahead of later batches."""
    AFTER_LATER_BATCH = auto()
    """The batch is useful only after another batch, which has not arrived yet."""


class Replica(Protocol):
    """The replicated state machine that consensus drives. All calls come from one event loop.

    An exception from any of these methods stops the node (fail-stop).
    """

    def start_leading(self, term: int) -> None:
        """Start the cluster clock: this node leads ``term`` and has applied all earlier terms."""
        ...

    def stop_leading(self) -> None:
        """Stop the cluster clock, because this node is not the leader."""
        ...

    @property
    def last_entry_woke_remote_waiter(self) -> bool:
        """Whether the last applied entry ended a wait at another node or gave a waiter its turn."""
        ...

    @property
    def has_lock_waiters(self) -> bool:
        """Whether any lock has waiters, in which case a new entry may be urgent for any node."""
        ...

    @property
    def allows_fast_paths(self) -> bool:
        """Whether the cluster version allows the optimisations: follower commits, early claims."""
        ...

    @property
    def wants_uncommitted_entries(self) -> bool:
        """Whether the replica needs uncommitted entries, because callers wait at this node."""
        ...

    def preview_entry(self, payload: bytes) -> None:
        """Preview a log entry that may never be committed, without changing replicated state."""
        ...

    def compose_entry(self, batches: Sequence[bytes]) -> bytes | None:
        """Join batches into one timestamped log entry; return None if there is nothing to write.

        Called only after :meth:`start_leading`, with as many batches as fit one entry, or
        with none to check whether a pulse (an entry that only advances cluster time) is due. A
        batch that can't be decoded or exceeds a limit is left out of the entry.
        """
        ...

    def urgency(self, batch: bytes) -> BatchUrgency:
        """Return how soon the leader must append a batch; called while any lock has waiters."""
        ...

    def split_by_cost(self, batch: bytes) -> list[tuple[bytes, int]]:
        """Return the batch with its cost, split into parts if it is too costly for one entry."""
        ...

    def apply(self, index: int, payload: bytes) -> int:
        """Apply one committed entry deterministically, and complete this node's commands in it.

        Returns:
            The amount of work, in commands.

        """
        ...

    def has_unapplied_expiry(self) -> bool:
        """Return whether something has expired by the leader's clock but not yet in the state."""
        ...

    def next_timed_entry_in_s(self) -> float | None:
        """Return seconds until an entry must advance cluster time; None if nothing can expire."""
        ...

    def now_ms(self) -> int:
        """Return cluster time: exact on the leader, and an estimate for display on other nodes."""
        ...

    def state_digest_at(self, index: int) -> bytes | None:
        """Return the state digest as of log index ``index``; None if it is no longer retained."""
        ...

    def on_batch_refused(self, batch_number: int) -> None:
        """Handle the leader's refusal of batch ``batch_number``; nothing was appended."""
        ...

    def freeze(self) -> FrozenState:
        """Copy the state as of the last applied entry, in about constant time per lock."""
        ...

    def load(self, index: int, chunks: Iterator[bytes]) -> None:
        """Replace the state by the one encoded in ``chunks``, taken at log index ``index``."""
        ...

    def decode(self, chunks: Iterator[bytes]) -> object:
        """Decode a state for :meth:`install_state`, without changing the current state.

        This is slow for a large state. It is the only method that may run in another thread.
        """
        ...

    def install_state(self, index: int, state: object) -> Callable[[], None] | None:
        """Install a decoded state that was taken at log index ``index``; this is fast.

        Returns:
            A function that frees the old state, to be run in another thread; None if freeing it
            takes negligible time.

        """
        ...


class Role(StrEnum):
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A voting member of the cluster."""

    id: str
    """The id of the member's data directory; a node with a wiped directory is a new member."""
    name: str
    peer: str
    """Advertised ``host:port`` for the other nodes."""
    http: str
    """Advertised ``host:port`` of its REST API."""


class MemberProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The replication state of another member, as seen from this node."""

    member: Member
    connected: bool
    match_index: int | None = None
    """The highest log index that the member has on disk; known on the leader only."""
    heard_s: float | None = None
    """Seconds since the member's last message."""
    version: str | None = None
    level: int | None = None
    """The highest feature level that the member reported; None if it has never been connected."""
    draining: bool = False
    """Whether the member reports that an operator drained it."""
    disk_losses: int = 0
    """How many times the member's disk is known to have lost acknowledged data."""
    relearning: bool = False
    """Whether the member is recovering data that its disk lost; it does not vote meanwhile."""
    is_lagging: bool = False
    """Whether the member has stepped aside because of its lag, as far as the leader knows."""
    has_slow_disk: bool = False
    """Whether the member's syncs are far slower than the leader's; known on the leader only."""


class LeaderSlowness(StrEnum):
    """Why a leader counts as far slower than the majority; the values are part of the API."""

    SLOW_DISK = "slow_disk"
    LATE_MESSAGES = "late_messages"


class Handover(msgspec.Struct, frozen=True):
    """A leader's decision to hand over because it was slow."""

    slowness: LeaderSlowness
    at_s: float
    """The time on this node's monotonic clock (seconds)."""


class Pace(msgspec.Struct, frozen=True, kw_only=True):
    """How fast this node is, and whether it has stepped aside for being slow."""

    sync_s: float | None = None
    """The mean duration of the journal's latest syncs; None before the first."""
    lag_s: float | None = None
    """How far the applied state is behind the leader's; None if that is unknown."""
    is_lagging: bool = False
    """Whether this follower lags far more than the majority, and so turns clients away."""
    slowness: LeaderSlowness | None = None
    """Why this leader is slow, if it is. It hands over unless the last handover was too recent."""
    last_handover: Handover | None = None
    handover_counts: Mapping[LeaderSlowness, int] = {}


class UnformedReason(StrEnum):
    """Why a node without a cluster needs the operator; the values are part of the API."""

    WAITING_TO_BE_ADDED = "waiting_to_be_added"
    RESTORE_NEEDED = "restore_needed"


class ConsensusView(msgspec.Struct, frozen=True, kw_only=True):
    """This node's view of the Raft state; cheap enough to read for every request."""

    cluster_id: str
    me: Member
    role: Role
    term: int
    leader: Member | None
    """The leader, or None if no leader is known or the known leader has lost its majority."""
    commit_index: int
    applied_index: int
    last_index: int
    snapshot_index: int
    caught_up: bool
    """Whether this node has applied everything that was committed when it first heard of the
    current leader."""
    progress: tuple[MemberProgress, ...]
    disk_losses: int = 0
    """Number of times that this node's disk lost confirmed data."""
    relearning: bool = False
    """Whether this node is recovering data that its disk lost; it does not vote meanwhile."""
    has_learner: bool = False
    """Whether this node leads, and sends its log to a node that is being added."""
    pace: Pace = Pace()
    read_percent: int | None = None
    """Percentage of its data that this node has loaded from disk; None once loading is complete.
    The node takes no part in consensus until then."""
    unformed: str | None = None
    """If this node has no cluster yet, a description of what it is waiting for; safe to show to
    unauthenticated callers."""
    unformed_reason: UnformedReason | None = None
    """The machine-readable form of ``unformed``, if it has one."""


class ReadPoint(msgspec.Struct, frozen=True):
    """A log position at which a linearizable read may be served."""

    index: int
    now_ms: int
    """The leader's cluster time when the read was confirmed; use it for remaining times only."""


class Consensus(Protocol):
    def view(self) -> ConsensusView: ...

    def submit_batch(self, batch_number: int, batch: bytes) -> bool:
        """Send one encoded ``Batch`` to the leader, which may be this node or a peer.

        Returns:
            False if the batch was not sent (no known leader, or no connection to it). True if it
            may be appended, unless :meth:`Replica.on_batch_refused` is called for it.

        """
        ...

    async def read_point(self, deadline_s: float) -> ReadPoint:
        """Wait until this node can serve a linearizable read from its own state.

        Args:
            deadline_s: Event loop time (seconds) after which to give up.

        Raises:
            NoLeaderError: No leader confirmed the read in time.

        """
        ...


class AddMember(msgspec.Struct, frozen=True, kw_only=True, tag="add"):
    """Add the node that listens at the address ``peer`` to the cluster."""

    name: str
    peer: str
    http: str
    replaces: str | None = None
    """Id or name of the member that the new node replaces."""


class RemoveMember(msgspec.Struct, frozen=True, kw_only=True, tag="remove"):
    """Permanently remove a member, given by id or name."""

    member: str


class MoveMember(msgspec.Struct, frozen=True, kw_only=True, tag="move"):
    """Change a member's advertised addresses; None leaves an address as it is."""

    member: str
    peer: str | None = None
    http: str | None = None


class TransferLeadership(msgspec.Struct, frozen=True, kw_only=True, tag="transfer"):
    """Transfer leadership to the named member, or else to the one with the most recent log."""

    to: str | None = None


class DrainMember(msgspec.Struct, frozen=True, kw_only=True, tag="drain"):
    """Drain or undrain a member. A drained member takes no new requests and does not lead."""

    member: str
    draining: bool


class FinaliseUpgrade(msgspec.Struct, frozen=True, kw_only=True, tag="finalise"):
    """Raise the cluster version to ``level``. A leader on release 0.3.0 or older refuses this."""

    level: int


Change = AddMember | RemoveMember | MoveMember | TransferLeadership | DrainMember | FinaliseUpgrade
"""The changes of the cluster that an operator can request."""


class ChangeReport(msgspec.Struct, frozen=True, kw_only=True):
    """The report of a change: what it did or, for a dry run, what it would do."""

    done: bool
    steps: tuple[str, ...]
    """Human-readable descriptions of the steps, in order."""
    members: tuple[Member, ...]
    """The membership after the change."""
    quorum: int
    """Number of members that must be up."""
    tolerates: int
    """Number of members that may be down at once."""


class UpgradePort(Protocol):
    """The interface through which the leader raises the cluster version."""

    @property
    def is_active_leader(self) -> bool:
        """Whether this node leads, and has applied everything that earlier leaders wrote."""
        ...

    @property
    def cluster_version(self) -> int: ...

    @property
    def required_level(self) -> int:
        """The cluster version, or the higher one to which this leader has begun to raise it."""
        ...

    def finalise(self, target: int, *, dry_run: bool = False) -> str | None:
        """Raise the cluster version, or return why not; call this on the active leader only."""
        ...


class MembershipPort(Protocol):
    """The interface for membership and leadership changes; any node accepts such a request."""

    async def change(
        self, change: Change, *, force: bool, dry_run: bool, deadline_s: float
    ) -> ChangeReport:
        """Make a change, and wait until it is committed.

        Args:
            change: The change to make.
            force: Skip the health checks, but never the consistency checks.
            dry_run: Only report what would be done.
            deadline_s: Event loop time (seconds) after which to give up.

        Raises:
            ChangeRefusedError: The change is refused; nothing was changed.
            MemberNotFoundError: There is no such member; nothing was changed.
            NoLeaderError: No leader was reachable; nothing was changed.
            OutcomeUnknownError: The change was proposed, but its commit was not seen in time.

        """
        ...
