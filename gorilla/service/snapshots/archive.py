"""The snapshot archive: its record types, its interface, and cluster lookup by name or id.

The archive is used only for restores; no request depends on it. A cluster gets a new id whenever it
is formed, so only its ``cluster.name`` links it to its predecessors.
"""

from collections.abc import Collection, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Final, Protocol

import msgspec

from gorilla.domain.limits import FENCING_TOKEN_MAX
from gorilla.service.errors import ArchiveError
from gorilla.service.history.records import Hold
from gorilla.text.quantities import format_count

DEFAULT_CLUSTER_NAME: Final = "gorilla"
SHORT_CLUSTER_ID_CHARS: Final = 8
"""Length of the id prefix that lists show, which is enough to identify a cluster."""

LISTED_ITEMS_MAX: Final = 20

SURVIVING_MEMBER_SNAPSHOT_ID: Final = -1
"""The placeholder snapshot id of a state read from a surviving member's data directory."""

FORGET_RUNS_OPERATION: Final = "forgetRuns"
RETIRE_JOB_OPERATION: Final = "retireJob"
"""The audit trail's operation id for retiring a job."""

PAUSE_JOB_OPERATION: Final = "pauseJob"
RESUME_JOB_OPERATION: Final = "resumeJob"
LEAVE_JOB_OPERATION: Final = "leaveJob"
DISMISS_MACHINE_OPERATION: Final = "dismissMachine"

CLOCK_SKEW_ALLOWANCE_MS: Final = 10 * 60 * 1000
"""Clock skew between nodes that is tolerated when searching for records made after a snapshot."""


class StoreOutcomeUnknownError(ArchiveError):
    """Indefinite failure: the commit got no response, so the snapshot may have been stored."""


class SnapshotNotFoundError(ArchiveError):
    """No snapshot has the requested id, or the archive has no snapshots."""


class SnapshotCorruptError(ArchiveError):
    """The stored snapshot is damaged; another one must be used."""


class SnapshotFromLaterReleaseError(ArchiveError):
    """The snapshot was stored by a later release, or uses features that this release lacks."""


class SeveralClustersError(ArchiveError):
    """More than one cluster matches; the message lists them, one per line."""


class SnapshotInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot's metadata. The snapshots of one cluster are ordered by ``applied_index``."""

    cluster_id: str
    node: str
    """Name of the node that took the snapshot."""
    taken_at: datetime
    """The wall time (UTC) on the node that took the snapshot. It is for display only, and does not
    order a cluster's snapshots."""
    term: int
    applied_index: int
    cluster_now_ms: int
    lock_count: int
    fencing_counter: int
    chain: str
    """Running digest of the state. It changes whenever a lock or an access token changes, but not
    when only time passes."""
    format_version: int
    digest: str
    """SHA-256 of the packed bytes, hexadecimal."""
    size_bytes: int
    """Length of the packed bytes."""

    @property
    def taken_ms(self) -> int:
        return int(self.taken_at.timestamp() * 1000)


class StoredSnapshot(SnapshotInfo, frozen=True, kw_only=True):
    """A snapshot in the archive; a larger id was stored later."""

    id: int


class LoadedSnapshot(msgspec.Struct, frozen=True):
    """A stored snapshot with its packed bytes; their digest has been verified."""

    meta: StoredSnapshot
    pieces: tuple[bytes, ...]


class KnownCluster(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster that has snapshots, a history or a registered name in the archive."""

    id: str
    name: str | None = None
    """The cluster's ``cluster.name`` setting, or None if no name was recorded."""
    newest: StoredSnapshot | None = None
    replaces: str | None = None
    """The id of the cluster that this cluster was restored from or replaced. It is None if there is
    no such cluster, or if that cluster stored a snapshot afterwards."""


class TokenOperation(StrEnum):
    """Operations on an access token; the values are the operation ids in the audit trail."""

    CREATE = "createToken"
    ROTATE = "rotateToken"
    REVOKE = "revokeToken"


class TokenChange(msgspec.Struct, frozen=True):
    """An audited operation on an access token that took effect, or may have."""

    act: TokenOperation
    name: str
    at_ms: int
    """Wall time of the node that handled the request."""


class RunRemoval(msgspec.Struct, frozen=True, kw_only=True):
    """An audited deletion of a lock's run labels or job, which took effect or may have."""

    lock: str
    retires: bool
    reason: str
    """The audit record's reason; it begins with the label or schedule if the operation named
    one."""
    at_ms: int


class PauseChange(msgspec.Struct, frozen=True, kw_only=True):
    """An audited pause or resume of a job, which took effect or may have."""

    lock: str
    pauses: bool
    by: str
    reason: str
    """The audit record's reason; that of a pause begins with its duration."""
    at_ms: int


class MachineDeparture(msgspec.Struct, frozen=True, kw_only=True):
    """An audited request by which a machine left a job, or was dismissed."""

    lock: str
    is_dismissal: bool
    by: str
    reason: str
    """The audit record's reason, which begins with the machine and the effect."""
    at_ms: int


class PostSnapshotHistory(msgspec.Struct, frozen=True, kw_only=True):
    """What the history recorded after a snapshot was taken. Times are wall times."""

    until_ms: int
    """The time of the history's last event."""
    is_complete: bool
    """Whether no record since the snapshot is missing because of a gap, pruning or the row
    limit."""
    runs: Sequence[Hold]
    """The holds of job runs (holds with a label) that had not ended when the snapshot was taken, in
    grant order."""
    run_removals: Sequence[RunRemoval]
    """Removals of runs since ``CLOCK_SKEW_ALLOWANCE_MS`` before the snapshot, oldest first."""
    pause_changes: Sequence[PauseChange] = ()
    """Pauses and resumes since the snapshot, oldest first."""
    departures: Sequence[MachineDeparture] = ()
    """Departures of machines since the snapshot, oldest first."""
    hold_count: int
    longest_timeout_ms: int
    """The longest timeout among the latest ``hold_count`` holds, even those before the snapshot."""
    unknown_timeout_count: int = 0
    """How many of those holds have a timeout that the history does not know."""
    now_ms: int
    """The present time by the database's clock."""


class SnapshotArchive(Protocol):
    """The store of snapshots. Every method is bounded in time and raises :class:`ArchiveError`.

    Calls may come from every node at once.
    """

    async def store(self, meta: SnapshotInfo, pieces: Sequence[bytes]) -> StoredSnapshot:
        """Store a snapshot atomically, and verify that the archive received it intact.

        Args:
            meta: Its ``digest`` and ``size_bytes`` are those of the pieces joined.
            pieces: Packed bytes (see ``packing``), each of at most 8 MiB.

        Raises:
            StoreOutcomeUnknownError: The snapshot may have been stored; any other
                :class:`ArchiveError` means that it was not.

        """
        ...

    async def list(self, limit: int = 100) -> Sequence[StoredSnapshot]:
        """Return up to ``limit`` snapshots of all clusters, most recently stored first."""
        ...

    async def latest(self, cluster_id: str | None = None) -> StoredSnapshot | None:
        """Return a cluster's newest snapshot; the default cluster is the one that stored last."""
        ...

    async def register(self, cluster_id: str, name: str) -> bool:
        """Record a cluster's name; return False if the schema has no table for it yet."""
        ...

    async def clusters(self) -> Sequence[KnownCluster]:
        """Return all clusters, ordered by their latest snapshot, newest first."""
        ...

    async def token_changes(self, cluster_id: str, from_ms: int) -> Sequence[TokenChange] | None:
        """Return the access token changes since ``from_ms`` in order; None if they are unknown.

        Changes in clusters that were restored from this one are included.
        """
        ...

    async def history_after_snapshot(
        self, snapshot: StoredSnapshot, last_event: int, tokens: Collection[int]
    ) -> PostSnapshotHistory | None:
        """Return what the history recorded after a snapshot; None if it records no run labels.

        Clusters that were restored from this one under the same name are included.

        Args:
            last_event: The number of the snapshot's last event.
            tokens: The fencing tokens of the snapshot's runs in progress.

        """
        ...

    async def load(self, snapshot_id: int) -> LoadedSnapshot:
        """Read a snapshot and verify its digest.

        Raises:
            SnapshotNotFoundError: No snapshot has that id.
            SnapshotCorruptError: Its bytes differ from those that were stored.

        """
        ...

    async def prune(self, keep_count: int, keep_days: float, cluster_id: str | None = None) -> int:
        """Delete snapshots beyond ``keep_count`` of their cluster, or older than ``keep_days``.

        The newest snapshot of every cluster is always retained, however old. With ``cluster_id``,
        only that cluster and those with the same recorded name lose snapshots.

        Returns:
            The number of deleted snapshots.

        """
        ...

    async def reserve_fencing_floor(
        self,
        snapshot_id: int | None,
        *,
        node: str,
        hold_ms: int,
        below: int = FENCING_TOKEN_MAX,
        given_up: str = "",
        at_least: int = 0,
    ) -> int:
        """Record a restore and return the fencing counter that its cluster starts from.

        The counter exceeds every token that a cluster of this archive can have issued so far, and
        is never returned twice (see ``floors``).

        Args:
            snapshot_id: None if the cluster starts empty; may be ``SURVIVING_MEMBER_SNAPSHOT_ID``.
            node: The name of the node being prepared; only recorded.
            hold_ms: The hold-off; only recorded.
            below: An upper bound; enough fencing tokens must remain below it.
            given_up: The id of the cluster that is replaced, if no stored snapshot names it.
            at_least: A number that the counter must exceed.

        """
        ...


def find_clusters_by_name(clusters: Sequence[KnownCluster], name: str | None) -> list[KnownCluster]:
    """Return the clusters named ``name`` (any name if None) that no later cluster replaced.

    Releases before 0.3.0 recorded no name. Their clusters match any name, unless the operator chose
    a name that the database knows.
    """
    names = {cluster.id: cluster.name for cluster in clusters}
    replaced = {
        cluster.replaces
        for cluster in clusters
        # A cluster restored under another name does not replace the original.
        if cluster.name is None or names.get(cluster.replaces or "") in (None, cluster.name)
    }
    left = [cluster for cluster in clusters if cluster.id not in replaced]
    if name is None:
        return left
    own = [cluster for cluster in left if (cluster.name or DEFAULT_CLUSTER_NAME) == name]
    return own or [cluster for cluster in left if cluster.name is None]


def find_clusters_by_id(clusters: Sequence[KnownCluster], id_prefix: str) -> list[KnownCluster]:
    """Return the clusters whose id is ``id_prefix`` or begins with it."""
    is_enough = len(id_prefix) >= SHORT_CLUSTER_ID_CHARS
    return [
        one
        for one in clusters
        if one.id == id_prefix or (is_enough and one.id.startswith(id_prefix))
    ]


def format_cluster_name(cluster_id: str, name: str | None) -> str:
    """Format a cluster's id and name for display."""
    return cluster_id if name is None else f"{cluster_id} ({name})"


def describe_cluster(cluster: KnownCluster) -> str:
    """Describe a cluster and its newest snapshot in one line."""
    named, newest = format_cluster_name(cluster.id, cluster.name), cluster.newest
    if newest is None:
        return f"{named}: no snapshot"
    return (
        f"{named}: snapshot {newest.id} of {newest.taken_at:%Y-%m-%d %H:%M:%S} UTC by "
        f"{newest.node}, {format_count(newest.lock_count, 'lock')}"
    )


def format_cluster_list(clusters: Sequence[KnownCluster]) -> str:
    """Format clusters as an indented list, each line preceded by a line break."""
    lines = [describe_cluster(cluster) for cluster in clusters[:LISTED_ITEMS_MAX]]
    if len(clusters) > LISTED_ITEMS_MAX:
        lines.append(f"and {len(clusters) - LISTED_ITEMS_MAX} older ones")
    return "".join(f"\n  {line}" for line in lines)
