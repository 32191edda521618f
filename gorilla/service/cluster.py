"""This node and its cluster, for operators, load balancers and the dashboard."""

from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.service.certificate_health import CertificateHealth
from gorilla.service.errors import StartingError
from gorilla.service.history.writer import HistoryHealth
from gorilla.service.ports import Clock, Consensus, ConsensusView, Role
from gorilla.service.replication.replica import LockReplica
from gorilla.service.snapshots.writer import SnapshotHealth

_NO_ARCHIVE: Final = SnapshotHealth(configured=False)
_NO_HISTORY: Final = HistoryHealth(configured=False)


class ClusterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster as this node sees it."""

    name: str
    """The name that the operator gave the cluster."""
    consensus: ConsensusView
    now_ms: int
    """Cluster time; an estimate on any node but the leader."""
    held: int
    """Leases in this node's state."""
    waiting: int
    """Waits in this node's state."""
    sessions: int
    """Sessions in this node's state."""
    fencing_counter: int
    """The largest fencing token in this node's state."""
    chain: str
    """Running digest of everything applied, in hex: equal on nodes of equal ``applied_index``."""
    applied_index: int
    """Log index of the last entry that changed the state."""
    version: str
    """Release of this node."""
    level: int
    """The highest feature level that this node supports."""
    cluster_version: int
    """The feature level in use, in this node's state."""
    uptime_s: float
    is_draining: bool
    snapshots: SnapshotHealth
    history: HistoryHealth
    certificate: CertificateHealth | None = None
    """None without TLS."""
    starting: str | None = None
    """Progress of the start, in words; None once this node can serve."""


class Check(msgspec.Struct, frozen=True):
    """One condition of readiness."""

    name: str
    ok: bool
    detail: str


class Readiness(msgspec.Struct, frozen=True):
    """The readiness of a node: whether it should get requests, and the checks behind that."""

    ready: bool
    is_leader: bool
    checks: tuple[Check, ...]


class ClusterService:
    """The status of this node and its cluster, and whether the node is ready."""

    def __init__(
        self,
        consensus: Consensus,
        replica: LockReplica,
        clock: Clock,
        version: str,
        *,
        name: str = "gorilla",
        snapshots: Callable[[], SnapshotHealth] = lambda: _NO_ARCHIVE,
        history: Callable[[], HistoryHealth] = lambda: _NO_HISTORY,
        certificate: Callable[[], CertificateHealth | None] = lambda: None,
    ) -> None:
        """Report on these parts of the node; the uptime counts from now on."""
        self._consensus = consensus
        self._replica = replica
        self._clock = clock
        self._version = version
        self._name = name
        self._snapshots = snapshots
        self._history = history
        self._certificate = certificate
        self._started_s = clock.monotonic()
        self._has_started = False
        self._stopping = False
        self._drained = False

    def view(self) -> ClusterStatus:
        """Return the present state of the cluster, as far as this node knows."""
        table = self._replica.table
        return ClusterStatus(
            name=self._name,
            consensus=self._consensus.view(),
            now_ms=self._replica.now_ms(),
            held=table.held,
            waiting=len(table.waiters),
            sessions=table.session_count,
            fencing_counter=table.fencing_counter,
            chain=table.chain.hex(),
            applied_index=self._replica.applied_index,
            version=self._version,
            level=self._replica.supported,
            cluster_version=table.cluster_version,
            uptime_s=self._clock.monotonic() - self._started_s,
            is_draining=self._stopping or self._drained,
            snapshots=self._snapshots(),
            history=self._history(),
            certificate=self._certificate(),
            starting=self._awaited(),
        )

    def readiness(self) -> Readiness:
        """Return whether this node should get requests. The database plays no part in it."""
        view = self._consensus.view()
        if not view.cluster_id:
            why = view.unformed or "its log says what it is waiting for"
            alone = Check(
                "in_cluster", ok=False, detail=f"this node belongs to no cluster yet; {why}"
            )
            return Readiness(ready=False, is_leader=False, checks=(alone,))
        starting = self.starting()
        if starting is not None:
            # A node that can't follow a leader yet has no use for the check of the leader.
            still = Check("caught_up", ok=False, detail=f"this node is starting: {starting}")
            return Readiness(ready=False, is_leader=False, checks=(still, self._not_draining()))
        relearning = (_RELEARNING,) if view.relearning else ()
        caught_up = _FOUNDING if self._replica.is_founding else _caught_up(view)
        checks = (_leader_known(view), caught_up, self._not_draining(), *relearning)
        ready = all(check.ok for check in checks)
        is_leader = view.role is Role.LEADER and view.leader is not None
        return Readiness(ready, is_leader, checks)

    def starting(self) -> str | None:
        """Return the progress of applying what was committed before this node started.

        Returns:
            None when all of it is applied; always None once the node has caught up with a leader.

        """
        if self._has_started:
            return None
        view = self._consensus.view()
        if view.read_percent is not None:
            return f"it has read {view.read_percent} % of its data"
        self._has_started = view.caught_up
        if view.caught_up or view.applied_index >= view.commit_index:
            return None
        return f"it has applied {view.applied_index} of {view.commit_index} entries of its log"

    def require_started(self) -> bool:
        """Refuse a request that needs the whole state while the node is starting.

        Returns:
            Whether this must be checked again for the next request.

        Raises:
            StartingError: Nothing was done.

        """
        starting = self._awaited()
        if starting is not None:
            raise StartingError(f"this node is starting: {starting}")
        return not self._has_started

    def start_draining(self) -> None:
        """Report this node as not ready, so that load balancers leave it; requests are served."""
        self._stopping = True

    def drain(self, draining: bool) -> None:  # noqa: FBT001  a callback's one argument
        """Drain this node for an operator, so that it gets no requests, or end that."""
        self._drained = draining

    def _awaited(self) -> str | None:
        """Return what the start is waiting for: the node's own data, or a cluster."""
        return self.starting() or self._consensus.view().unformed

    def _not_draining(self) -> Check:
        detail = "this node takes requests"
        if self._drained:
            detail = "an operator drained this node"
        if self._stopping:
            detail = "this node is stopping"
        return Check("not_draining", not (self._stopping or self._drained), detail)


_FOUNDING: Final = Check("caught_up", ok=False, detail="the new cluster has no first entry yet")

_RELEARNING: Final = Check(
    "disk_whole",
    ok=False,
    detail="this node's disk lost confirmed data: the node is recovering it, and does not vote "
    "until a majority without it has confirmed everything",
)


def _leader_known(view: ConsensusView) -> Check:
    if view.leader is None:
        return Check("leader_known", ok=False, detail="no leader with a majority is known")
    return Check("leader_known", ok=True, detail=f"{view.leader.name} leads term {view.term}")


def _caught_up(view: ConsensusView) -> Check:
    detail = f"applied {view.applied_index} of {view.commit_index} committed entries"
    return Check("caught_up", view.caught_up, detail)
