"""What happened in a run, for the checkers: operations of clients and events of nodes."""

import math
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from typing_extensions import override

from gorilla.domain.commands import Command, Policy
from gorilla.domain.events import Event
from gorilla.domain.limits import IDEMPOTENCY_KEY_RETENTION_MS
from gorilla.domain.outcomes import Outcome, WaiterNotification
from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.sim.record.jobs import Jobs
from tests.support.sim.record.recorded import DatabaseRecord
from tests.support.sim.record.votes import VoteCast
from tests.support.sim.record.watch_history import WatchRecord


class Kind(StrEnum):
    """The kind of a client's operation."""

    ACQUIRE = "acquire"
    RELEASE = "release"
    RENEW = "renew"
    STATUS = "status"
    LOOK = "look"


class Result(StrEnum):
    """The result of a client's operation."""

    GRANTED = "granted"
    """The lock is the caller's (acquire)."""
    RENEWED = "renewed"
    RELEASED = "released"
    HELD = "held"
    """Another holder has it (acquire), or this is the holder (look)."""
    FREE = "free"
    """Nobody holds it (look)."""
    VALID = "valid"
    """The token belongs to a current hold (status)."""
    NOT_FOUND = "not found"
    """The token belongs to no current hold (release, renew, status)."""
    TOO_SHORT = "too short"
    """A renewal that would end the lease earlier: refused."""
    NOT_NOW = "not now"
    """Others come first, or did until the wait was over (acquire): no grant, now or later."""
    DEFINITE = "definite failure"
    """Nothing was done and never will be (503)."""
    UNKNOWN = "unknown"
    """No answer, or one that says so (504): it may take effect, now or later."""
    ALIVE = "alive"
    """The session lives (open, keep)."""
    FORCED = "forced"
    """The holder was released by force (force)."""
    CONFLICT = "conflict"
    """The key belongs to another request, which no simulated client should cause."""
    SUPERSEDED = "superseded"
    """The key's slot has moved on, so this attempt did nothing."""
    RULED = "ruled"
    """The policy was set or dropped."""
    HUNG_UP = "hung up"
    """The caller did not wait for the answer and told the node so."""


@dataclass(slots=True, kw_only=True)
class Operation:
    """One request of one client. Times are true seconds."""

    number: int
    client: str
    kind: Kind
    resource: str
    node: str
    invoked_at: float
    certain_until: float = math.inf
    """Request time + timeout on the client's own clock (acquire, renew)."""
    token: str | None = None
    """The lock token that the request presented (release, renew, status)."""
    returned_at: float = math.inf
    result: Result = Result.UNKNOWN
    effect_by: float = math.inf
    """For an unanswered request: the last instant at which it may have taken effect."""
    fencing: int | None = None
    given_token: str | None = None
    """The lock token in the response (acquire, renew)."""
    holder: str | None = None
    """The holder that the response names (held)."""
    mark: bytes | None = None
    """Bytes that identify its command in the log; identical releases share them."""

    @override
    def __str__(self) -> str:
        answer = f"{self.result}"
        for word in (self.holder, self.fencing, self.given_token):
            answer += f" {word}" if word is not None else ""
        asked = f"{self.kind} {self.resource} {self.token or ''}".strip()
        span = f"[{self.invoked_at:.4f}, {self.returned_at:.4f}]"
        return f"#{self.number} {self.client}@{self.node} {asked} -> {answer} {span}"


class RequestKind(StrEnum):
    """The kind of a queueing client's request."""

    ACQUIRE = "acquire"
    SEVERAL = "acquire several"
    RELEASE = "release"
    RELEASE_ALL = "release several"
    EXTEND = "extend"
    EXTEND_ALL = "extend several"
    OPEN = "open session"
    KEEP = "keep session"
    END = "end session"
    FORCE = "force"
    LIFT = "lift a gap"
    RULE = "set policy"
    DROP = "drop policy"


@dataclass(slots=True, frozen=True)
class RequestSpec:
    """The content of a queueing client's request, which stays the same in every retry."""

    kind: RequestKind
    locks: tuple[str, ...] = ()
    slots: int = 1
    timeout_ms: int = 0
    wait_ms: int = 0
    session: str = ""
    token: str = ""
    keep_ms: int = 0
    """How long the queue place is to be reserved after the wait times out."""
    key: str = ""
    """Idempotency key; empty: none."""
    prefix: str = ""
    """The prefix of the policy to set or drop."""
    policy: Policy | None = None
    fencing: int = 0
    """The fencing token of the hold to release by force; 0 for any holder."""
    is_failed: bool = False
    """Whether the release reports failed work."""
    identity: str = ""
    """The authenticated caller, as far as keys and slots are concerned; empty: anonymous."""
    job: str = ""
    """For an acquire with ``"reuse": false``, the job that sends it; its long polls share this."""
    keeps_token: bool = False
    """Whether the extension leaves the token unchanged."""
    leaves_group: bool = False
    """Whether the extension takes the lock out of its group."""


@dataclass(slots=True, kw_only=True)
class QueueOperation:
    """One request of a queueing client, and its result. Times are true seconds."""

    number: int
    client: str
    spec: RequestSpec
    node: str
    invoked_at: float
    returned_at: float = math.inf
    result: Result = Result.UNKNOWN
    fencing: tuple[int, ...] = ()
    """The granted fencing tokens, in the order of the requested locks."""
    tokens: tuple[str, ...] = ()
    mark: bytes | None = None
    """The secret that its grant would carry, which identifies its command in the log."""
    kept_ms: int = 0
    """For how long the response said that the queue place is reserved."""
    kept_from: float = 0.0
    """When that response left the node."""

    @property
    def kind(self) -> RequestKind:
        """The kind of the request."""
        return self.spec.kind

    @override
    def __str__(self) -> str:
        spec = self.spec
        words = [f"#{self.number} {self.client}@{self.node} {spec.kind}", *spec.locks]
        words += [f"slots {spec.slots}", f"wait {spec.wait_ms}", f"session {spec.session[:6]}"]
        words += [f"key {spec.key}", f"-> {self.result} {self.fencing}"]
        return " ".join(words) + f" [{self.invoked_at:.4f}, {self.returned_at:.4f}]"


class InspectionKind(StrEnum):
    """The kind of an inspector's read."""

    SHOW = "show"
    EXPLAIN = "explain"
    LIST = "list"
    CHECK = "check"
    """Check whether a fencing token belongs to a current holder."""


@dataclass(slots=True, kw_only=True)
class Inspection:
    """One read of an inspector, and its response. Times are true seconds."""

    kind: InspectionKind
    lock: str
    """The lock to read; for a list, the lock after which the page begins."""
    owner: str | None
    """The owner to explain for (None: a newcomer), or to list (None: all owners)."""
    number: int
    """The fencing token (check), or how many at most (list)."""
    is_stale: bool
    node: str
    invoked_at: float
    index: int = 0
    """The node's applied index at the time of the read."""
    answer: Any = None
    """The service's result; None if there was no response."""


@dataclass(slots=True)
class Hold:
    """An interval (true seconds) in which a queueing client relies on a lock."""

    client: str
    session: str
    lock: str
    slots: int
    fencing: int
    since: float
    until: float
    job: str = ""
    """See ``RequestSpec.job``."""


@dataclass(slots=True, frozen=True)
class Step:
    """The effects of one command of an entry or, without a command, of the passing of time."""

    command: Command | None
    origin: str
    outcome: Outcome | None
    events: tuple[Event, ...]


@dataclass(slots=True, frozen=True)
class Effects:
    """What an entry caused on the node that applied it first."""

    at: float
    """True seconds."""
    index: int
    now_ms: int
    """Cluster time from this entry on."""
    heard: tuple[str, ...]
    """The origins of its batches."""
    steps: tuple[Step, ...]
    turns: tuple[WaiterNotification, ...] = ()
    leaves_over: bool = False
    """Whether the entry left overdue expiries for the next entry."""
    cluster_version: int = FEATURE_LEVEL


@dataclass(slots=True, frozen=True)
class LeaderElected:
    """A node became leader of a term."""

    at: float
    node: str
    term: int
    lacks: tuple[int, ...] = ()
    """Indices applied in earlier terms whose entries are missing or different in its log."""


@dataclass(slots=True, frozen=True)
class JournalOpened:
    """A process opened its journal, and found this term and this vote in it."""

    at: float
    node: str
    term: int
    vote: str | None


@dataclass(slots=True, frozen=True)
class AckCounted:
    """A leader counted an index as acknowledged; ``is_there`` says if the follower has it."""

    at: float
    leader: str
    node: str
    term: int
    index: int
    is_there: bool


@dataclass(slots=True, frozen=True)
class Committed:
    """The first application of an entry, with the nodes that had synced it at that moment."""

    at: float
    node: str
    index: int
    term: int
    holders: tuple[str, ...]
    memberships: tuple[tuple[str, ...], ...]
    """The memberships that may have committed it: the newest of every log that has it."""


@dataclass(slots=True, frozen=True)
class Vouched:
    """A leader told a follower that it has synced the entry at ``index``."""

    at: float
    leader: str
    index: int
    synced_index: int
    """The last index that the leader had really synced."""


@dataclass(slots=True, frozen=True)
class ReadConfirmed:
    """A node received the index that a linearizable read has to wait for."""

    at: float
    node: str
    index: int
    applied_before: int
    """The highest index that any node had applied when the read was requested."""


@dataclass(slots=True, frozen=True)
class SentChange:
    """A leader sent a membership change of its own term."""

    node: str
    term: int
    index: int
    commit_index: int
    """The leader's commit index at that moment."""


@dataclass(slots=True, frozen=True)
class MembershipChanged:
    """A node applied a membership change."""

    at: float
    node: str
    index: int
    kind: str
    member: str
    address: str


@dataclass(slots=True, frozen=True)
class Applied:
    """A node applied an entry; ``digest`` is that of its table afterwards."""

    at: float
    node: str
    life: int
    """Which start of the node: 1, 2, 3, …"""
    index: int
    term: int
    payload: bytes
    digest: str


@dataclass(slots=True, frozen=True)
class SnapshotLoaded:
    """A node loaded a snapshot: its own at its start, or the leader's later."""

    at: float
    node: str
    life: int
    index: int
    digest: str


@dataclass(slots=True, frozen=True)
class LogSample:
    """What a node's journal held: entries by index, each its term and a checksum."""

    at: float
    node: str
    entries: dict[int, tuple[int, int]]


@dataclass(slots=True, frozen=True)
class FinalNodeState:
    """A node's state at the end of the run, long after the last fault."""

    node: str
    up: bool
    applied: int
    digest: str
    membership: tuple[str, ...] = ()
    """The voters according to its log; empty if the node is down."""


@dataclass(slots=True, frozen=True)
class LagVerdict:
    """A node steps aside because it lags, or that ends: by its verdict, or with its process."""

    at: float
    node: str
    is_lagging: bool
    voters: tuple[str, ...] = ()


@dataclass(slots=True)
class History:
    """The record of a run that the checkers examine."""

    operations: list[Operation] = field(default_factory=list)
    asks: list[QueueOperation] = field(default_factory=list)
    """Requests of the queueing clients, which are not in ``operations``."""
    looks: list[Inspection] = field(default_factory=list)
    """Reads of the inspectors."""
    recorded: DatabaseRecord = field(default_factory=DatabaseRecord)
    """The writes, reads and final rows of the history database."""
    jobs: Jobs = field(default_factory=Jobs)
    watching: WatchRecord = field(default_factory=WatchRecord)
    holds: list[Hold] = field(default_factory=list)
    effects: list[Effects] = field(default_factory=list)
    """What each entry caused, by index."""
    key_kept_ms: int = IDEMPOTENCY_KEY_RETENTION_MS
    """How long the table must retain keys and slots."""
    calm_from: float = math.inf
    """Start (true seconds) of the fault-free period in which clients still send requests."""
    led: list[LeaderElected] = field(default_factory=list)
    lag_verdicts: list[LagVerdict] = field(default_factory=list)
    has_forged_signals: bool = False
    """Whether nodes were told lies about the speed of their peers."""
    votes: list[VoteCast] = field(default_factory=list)
    opened: list[JournalOpened] = field(default_factory=list)
    counted: list[AckCounted] = field(default_factory=list)
    commits: list[Committed] = field(default_factory=list)
    vouched: list[Vouched] = field(default_factory=list)
    reads: list[ReadConfirmed] = field(default_factory=list)
    changes: list[MembershipChanged] = field(default_factory=list)
    sent_changes: list[SentChange] = field(default_factory=list)
    applied: list[Applied] = field(default_factory=list)
    loaded: list[SnapshotLoaded] = field(default_factory=list)
    logs: list[LogSample] = field(default_factory=list)
    standings: list[FinalNodeState] = field(default_factory=list)
    unavailable: list[str] = field(default_factory=list)
    """Resources that nobody could acquire any more at the end."""
    leftovers: list[str] = field(default_factory=list)
    """Unfinished business at the end, such as removed nodes that still run or stuck changes."""
    mishaps: list[str] = field(default_factory=list)
    """Errors that no fault excuses, such as an unprovoked exception or a bad message."""


@dataclass(slots=True, frozen=True)
class Violation:
    """A violation of an invariant, and the checker that found it."""

    checker: str
    text: str

    @override
    def __str__(self) -> str:
        return f"{self.checker}: {self.text}"
