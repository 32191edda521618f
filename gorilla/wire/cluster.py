"""Response bodies about the cluster, its nodes and their snapshots."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import Milliseconds, Timestamp, WireBody
from gorilla.wire.hold_off import HoldOffBody

AccessMode = Literal["open", "warn", "enforce"]


class AccessHealthBody(WireBody, frozen=True, kw_only=True):
    """The state of access control on the responding node."""

    mode: AccessMode
    """The effective access control mode. In mode open, callers are not authenticated."""
    setting: AccessMode
    """The configured access.mode. It differs from the effective mode only on a node of release
    0.2.0 whose cluster is at version 1."""
    exposed: bool
    """Whether other machines can reach the node's API although callers are not authenticated. If
    true, an operator should act."""


class MemberBody(WireBody, frozen=True, kw_only=True):
    """A member of the cluster, as the responding node sees it."""

    id: str
    name: str
    http: str
    """The address of the member's REST API."""
    peer: str
    """The address at which the other members reach this member."""
    role: Literal["leader", "follower", "candidate", "unknown"]
    connected: bool
    match_index: int | None
    """The last log entry that the member has on disk; known on the leader only."""
    lag: int | None
    """The number of log entries by which the member lags; known on the leader only."""
    heard: float | None
    """Seconds since the last message from the member."""
    version: str | None
    feature_level: int | None = None
    """The highest feature level that the member's release supports; null if unknown."""
    draining: bool = False
    """Whether the member should get no requests, because it is drained or stopping."""
    disk_losses: Annotated[int, Meta(ge=0)] = 0
    """How often the member's disk lost data that it had acknowledged."""
    relearning: bool = False
    """Whether the member is still recovering data that its disk lost; meanwhile, it does not
    vote."""
    lagging: bool = False
    """Whether the member lags far behind the majority, and so is not ready and refuses acquires.
    The other followers learn this from the leader, unless the leader runs 0.7.0."""
    slow_disk: bool = False
    """Whether the member's recent syncs were far slower than the leader's. Known on the leader
    only."""


class LeaderBody(WireBody, frozen=True, kw_only=True):
    """The current leader."""

    id: str
    name: str
    http: str


class SnapshotHealthBody(WireBody, frozen=True, kw_only=True):
    """Whether snapshots are being stored, as the responding node sees it."""

    configured: bool
    """Whether there is a database for snapshots."""
    stored_at: Timestamp | None
    """When the newest known snapshot was taken; null if there is none."""
    stored_at_ms: Milliseconds | UnsetType | None = UNSET
    failing_since: Timestamp | None
    """When storing snapshots began to fail; null if storing works. A failure needs an operator's
    attention."""
    failing_since_ms: Milliseconds | UnsetType | None = UNSET
    later_snapshot: int | UnsetType = UNSET
    """The id of a snapshot with changes that this node has lost. Present only if the machine of a
    sole member was reverted to an old image; the node then stores no more snapshots."""


class HistoryHealthBody(WireBody, frozen=True, kw_only=True):
    """Whether the history is being written, as the responding node sees it."""

    configured: bool
    """Whether a history is configured."""
    behind: Annotated[int, Meta(ge=0)] | None
    """The number of events that are not in the history yet; null if unknown."""
    failing_since: Timestamp | None
    """When this node's writes to the history began to fail; null if writing works, or is not
    needed. A failure needs an operator's attention."""
    failing_since_ms: Milliseconds | UnsetType | None = UNSET


class ChainLinkBody(WireBody, frozen=True, kw_only=True):
    """A node's certificate, or that of a CA above it."""

    subject: str
    ends_at: Timestamp
    ends_at_ms: Milliseconds
    lifetime: float
    """Seconds from the beginning of the certificate's validity to its end."""


class CertificateHealthBody(WireBody, frozen=True, kw_only=True):
    """The TLS certificate of the responding node. It ends with the earliest link of its chain."""

    ends_at: Timestamp
    ends_at_ms: Milliseconds
    left: float
    """Seconds until the certificate expires, by the node's clock; negative if it has expired."""
    refused_since: Timestamp | None
    """When the renewed certificate files became unusable; null while they are usable. The previous
    certificate is still served meanwhile, and an operator should act."""
    refused_since_ms: Milliseconds | None
    refusal: str | None = None
    """Why the renewed certificate files are unusable; null while they are usable."""
    chain: tuple[ChainLinkBody, ...] = ()
    """The certificate, followed by those of its CAs that the node's files contain."""


class HandoverBody(WireBody, frozen=True, kw_only=True):
    """The last time that the responding node gave up its leadership because it was slow."""

    reason: str
    """slow_disk if its syncs were far slower than the majority's. late_messages if most followers
    got its messages late, as with a slow uplink or a starved processor. Later releases may add
    reasons."""
    ago: Annotated[float, Meta(ge=0)]
    """Seconds since then."""


class PaceBody(WireBody, frozen=True, kw_only=True):
    """How fast the responding node is, and whether it has stepped aside for being slow."""

    sync: float | None
    """The mean duration in seconds of the node's latest syncs to disk, over about ten seconds; null
    before the first."""
    lag: float | None
    """Seconds by which the node's state is behind the leader's; null if unknown."""
    slow_leader: str | None
    """Why the node is a slow leader, as in lastHandover; otherwise null. A slow leader hands over,
    unless another did so a short while ago."""
    last_handover: HandoverBody | None
    """null if the node has not given up its leadership for slowness since it started."""


class ClusterBody(WireBody, frozen=True, kw_only=True):
    """The cluster, as the responding node sees it."""

    cluster_id: str
    """The cluster's id, which is generated when the cluster is formed; empty before that."""
    name: str
    """The name that the operator gave the cluster."""
    node: str
    """Name of the responding node."""
    role: Literal["leader", "follower", "candidate"]
    """The Raft role of the responding node."""
    term: int
    """The node's Raft term; each election begins a new one."""
    leader: LeaderBody | None
    """The current leader, or null if the node has no known leader."""
    commit_index: int
    """The last entry of the log that a majority has on disk."""
    applied_index: int
    """The last entry that this node has applied."""
    last_index: int
    """The index of the last entry in this node's log."""
    snapshot_index: int
    """The index of the last log entry in this node's snapshot on disk."""
    caught_up: bool
    """Whether this node has caught up with the leader since it started."""
    starting: str | None = None
    """The node's startup status: its progress in loading its data, or what it is waiting for before
    it can join a cluster. null once it can serve requests."""
    draining: bool
    """Whether the node should receive no requests."""
    held: Annotated[int, Meta(ge=0)]
    """Locks held, in this node's copy of the state."""
    waiting: Annotated[int, Meta(ge=0)]
    """The number of pending waits for locks, in this node's copy of the state."""
    sessions: Annotated[int, Meta(ge=0)]
    """Live sessions, in this node's copy of the state."""
    fencing_counter: Annotated[int, Meta(ge=0)]
    """The largest fencing token ever granted."""
    chain: str
    """A digest of all applied log entries; equal on all nodes with the same appliedIndex."""
    uptime: Annotated[float, Meta(ge=0)]
    """Seconds since this node started."""
    version: str
    """The release of this node."""
    cluster_version: Annotated[int, Meta(ge=1)] = 1
    """The feature level that the whole cluster uses; it rises when an upgrade is finalised."""
    hold_off: HoldOffBody | UnsetType | None = UNSET
    """The remaining period after a restore in which no lock is granted; null if there is no such
    hold-off. A hold-off needs an operator's attention."""
    snapshots: SnapshotHealthBody
    history: HistoryHealthBody
    certificate: CertificateHealthBody | None = None
    """The node's TLS certificate, or null if the node does not use TLS."""
    access: AccessHealthBody | UnsetType = UNSET
    pace: PaceBody | UnsetType = UNSET
    members: tuple[MemberBody, ...]


class SnapshotBody(WireBody, frozen=True, kw_only=True):
    """A snapshot in the database."""

    id: int
    """The snapshot's number."""
    cluster_id: str
    """The id of the cluster that the snapshot belongs to."""
    node: str
    """The name of the node that took the snapshot."""
    created_at: Timestamp
    created_at_ms: Milliseconds | UnsetType = UNSET
    term: int
    """The Raft term in which the snapshot was taken."""
    applied_index: int
    """The last log entry that the snapshot includes."""
    lock_count: int
    """The number of held locks in the snapshot."""
    fencing_counter: int
    """The largest fencing token granted before the snapshot was taken."""
    format_version: int
    """The version of the snapshot's format."""
    size_bytes: int
    """The size of the stored data."""
    digest: str
    """SHA-256 of the stored data, in hexadecimal."""


class SnapshotListBody(WireBody, frozen=True, kw_only=True):
    """Snapshots, the latest first."""

    snapshots: tuple[SnapshotBody, ...]


class HealthBody(WireBody, frozen=True, kw_only=True):
    """The response to a liveness check: the node's process is alive."""

    status: Literal["ok"] = "ok"
    """Always ok."""


class CheckBody(WireBody, frozen=True, kw_only=True):
    """One readiness check and its result."""

    name: str
    ok: bool
    detail: str


class ReadyBody(WireBody, frozen=True, kw_only=True):
    """The response to a successful readiness check: the node serves requests."""

    ready: Literal[True]
    """Always true; a node that is not ready responds with 503."""
    leader: bool
    """Whether this node is the leader."""
    checks: tuple[CheckBody, ...] | UnsetType = UNSET
