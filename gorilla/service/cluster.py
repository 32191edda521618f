"""Status and readiness of this node and its cluster, for operators and load balancers."""

from collections.abc import Callable
from datetime import datetime
from typing import Final, Literal

import msgspec
from msgspec import UNSET

from gorilla.service.errors import StartingError
from gorilla.service.history.writer import HistoryHealth
from gorilla.service.hold_off import describe_hold_off
from gorilla.service.ports import (
    Clock,
    Consensus,
    ConsensusView,
    MemberProgress,
    Pace,
    Role,
    UnformedReason,
)
from gorilla.service.replication.replica import LockReplica
from gorilla.service.snapshots.writer import SnapshotHealth
from gorilla.values.expiry import ChainLink
from gorilla.wire.cluster import (
    CertificateHealthBody,
    ChainLinkBody,
    CheckBody,
    ClusterBody,
    HandoverBody,
    HistoryHealthBody,
    LeaderBody,
    MemberBody,
    PaceBody,
    SnapshotHealthBody,
)
from gorilla.wire.times import datetime_to_ms, datetime_to_timestamp

_SNAPSHOTS_NOT_CONFIGURED: Final = SnapshotHealth(configured=False)
_HISTORY_NOT_CONFIGURED: Final = HistoryHealth(configured=False)


class CertificateHealth(msgspec.Struct, frozen=True, kw_only=True):
    """Status of the TLS certificate in use. ``refused_since`` is set while reloading fails."""

    ends_at: datetime
    left_s: float
    """Seconds until the certificate expires; negative once it has expired."""
    refused_since: datetime | None = None
    """The time since which the certificate files on disk have been unusable, or None if they are
    usable. The previously loaded certificate stays in use meanwhile."""
    refusal: str | None = None
    chain: tuple[ChainLink, ...] = ()


class Readiness(msgspec.Struct, frozen=True):
    """Whether a node is ready to receive requests, with the results of the individual checks."""

    ready: bool
    is_leader: bool
    checks: tuple[CheckBody, ...]
    reason: UnformedReason | None = None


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
        snapshots: Callable[[], SnapshotHealth] = lambda: _SNAPSHOTS_NOT_CONFIGURED,
        history: Callable[[], HistoryHealth] = lambda: _HISTORY_NOT_CONFIGURED,
        certificate: Callable[[], CertificateHealth | None] = lambda: None,
    ) -> None:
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

    def view(self) -> ClusterBody:
        """Return this node's view of the cluster's current state."""
        view, table = self._consensus.view(), self._replica.table
        leader, certificate = view.leader, self._certificate()
        members = (
            self._own_member_body(view),
            *(_peer_member_body(view, one) for one in view.progress),
        )
        return ClusterBody(
            cluster_id=view.cluster_id,
            name=self._name,
            node=view.me.name,
            role=view.role.value,
            term=view.term,
            leader=None
            if leader is None
            else LeaderBody(id=leader.id, name=leader.name, http=leader.http),
            commit_index=view.commit_index,
            applied_index=view.applied_index,
            last_index=view.last_index,
            snapshot_index=view.snapshot_index,
            caught_up=view.caught_up,
            starting=self._describe_startup_delay(),
            draining=self._stopping or self._drained,
            held=table.lease_count,
            waiting=len(table.waiters),
            sessions=table.session_count,
            fencing_counter=table.fencing_counter,
            chain=table.chain.hex(),
            uptime=round(self._clock.monotonic() - self._started_s, 3),
            version=self._version,
            cluster_version=table.cluster_version,
            hold_off=describe_hold_off(self._replica),
            snapshots=_snapshots_body(self._snapshots()),
            history=_history_body(self._history()),
            certificate=None if certificate is None else _certificate_body(certificate),
            pace=_pace_body(view.pace, self._clock.monotonic()),
            members=tuple(sorted(members, key=lambda member: member.name)),
        )

    def readiness(self) -> Readiness:
        """Return whether this node should receive requests. The database does not affect this."""
        view = self._consensus.view()
        if not view.cluster_id:
            why = view.unformed or "its log says what it is waiting for"
            alone = CheckBody(
                name="in_cluster", ok=False, detail=f"this node belongs to no cluster yet; {why}"
            )
            return Readiness(
                ready=False, is_leader=False, checks=(alone,), reason=view.unformed_reason
            )
        starting = self.describe_startup_progress()
        if starting is not None:
            # The leader check is pointless on a node that can't follow a leader yet.
            still = CheckBody(
                name="caught_up", ok=False, detail=f"this node is starting: {starting}"
            )
            return Readiness(
                ready=False, is_leader=False, checks=(still, self._check_not_draining())
            )
        relearning = (_DISK_RECOVERY_CHECK,) if view.relearning else ()
        caught_up = (
            _NO_FIRST_ENTRY_CHECK if self._replica.awaits_first_entry else _check_caught_up(view)
        )
        checks = (_check_leader_known(view), caught_up, self._check_not_draining(), *relearning)
        if view.pace.is_lagging:
            checks += (_LAGGING_CHECK,)
        ready = all(check.ok for check in checks)
        is_leader = view.role is Role.LEADER and view.leader is not None
        return Readiness(ready, is_leader, checks)

    def describe_startup_progress(self) -> str | None:
        """Describe the node's startup progress in loading and applying its committed log.

        Returns:
            Return None once everything is applied, or once the node has caught up with a leader.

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
            Whether the check must be repeated for the next request.

        Raises:
            StartingError: Nothing was done.

        """
        starting = self._describe_startup_delay()
        if starting is not None:
            raise StartingError(f"this node is starting: {starting}")
        return not self._has_started

    def start_draining(self) -> None:
        """Report this node as not ready to load balancers; it still serves requests."""
        self._stopping = True

    def set_drained(self, draining: bool) -> None:  # noqa: FBT001  a callback's one argument
        """Set whether an operator has drained this node, so that load balancers avoid it."""
        self._drained = draining

    def _own_member_body(self, view: ConsensusView) -> MemberBody:
        return MemberBody(
            id=view.me.id,
            name=view.me.name,
            http=view.me.http,
            peer=view.me.peer,
            role=view.role.value,
            connected=True,
            match_index=view.last_index,
            lag=max(0, view.commit_index - view.applied_index),
            heard=0.0,
            version=self._version,
            feature_level=self._replica.supported,
            draining=self._stopping or self._drained,
            disk_losses=view.disk_losses,
            relearning=view.relearning,
            lagging=view.pace.is_lagging,
        )

    def _describe_startup_delay(self) -> str | None:
        """Describe what delays startup (loading data, or joining a cluster), or return None."""
        return self.describe_startup_progress() or self._consensus.view().unformed

    def _check_not_draining(self) -> CheckBody:
        detail = "this node takes requests"
        if self._drained:
            detail = "an operator drained this node"
        if self._stopping:
            detail = "this node is stopping"
        return CheckBody(
            name="not_draining", ok=not (self._stopping or self._drained), detail=detail
        )


_NO_FIRST_ENTRY_CHECK: Final = CheckBody(
    name="caught_up", ok=False, detail="the new cluster has no first entry yet"
)

_LAGGING_CHECK: Final = CheckBody(
    name="keeps_up", ok=False, detail="this node lags far behind the majority"
)

_DISK_RECOVERY_CHECK: Final = CheckBody(
    name="disk_whole",
    ok=False,
    detail="this node's disk lost confirmed data: the node is recovering it, and does not vote "
    "until a majority without it has confirmed everything",
)


def _check_leader_known(view: ConsensusView) -> CheckBody:
    if view.leader is None:
        return CheckBody(name="leader_known", ok=False, detail="no leader with a majority is known")
    return CheckBody(
        name="leader_known", ok=True, detail=f"{view.leader.name} leads term {view.term}"
    )


def _check_caught_up(view: ConsensusView) -> CheckBody:
    detail = f"applied {view.applied_index} of {view.commit_index} committed entries"
    return CheckBody(name="caught_up", ok=view.caught_up, detail=detail)


def _peer_member_body(view: ConsensusView, progress: MemberProgress) -> MemberBody:
    member, match = progress.member, progress.match_index
    return MemberBody(
        id=member.id,
        name=member.name,
        http=member.http,
        peer=member.peer,
        role=_peer_role(view, progress),
        connected=progress.connected,
        match_index=match,
        lag=None if match is None else max(0, view.last_index - match),
        heard=None if progress.heard_s is None else round(progress.heard_s, 3),
        version=progress.version,
        feature_level=progress.level,
        draining=progress.draining,
        disk_losses=progress.disk_losses,
        relearning=progress.relearning,
        lagging=progress.is_lagging,
        slow_disk=progress.has_slow_disk,
    )


def _pace_body(pace: Pace, now_s: float) -> PaceBody:
    last_handover = None
    if (handover := pace.last_handover) is not None:
        ago_s = max(0.0, round(now_s - handover.at_s, 3))
        last_handover = HandoverBody(reason=handover.slowness.value, ago=ago_s)
    return PaceBody(
        sync=None if pace.sync_s is None else round(pace.sync_s, 6),
        lag=None if pace.lag_s is None else round(pace.lag_s, 3),
        slow_leader=None if pace.slowness is None else pace.slowness.value,
        last_handover=last_handover,
    )


def _peer_role(
    view: ConsensusView, progress: MemberProgress
) -> Literal["leader", "follower", "unknown"]:
    """Return the role of another member, as seen from this node."""
    if view.leader is not None and view.leader.id == progress.member.id:
        return "leader"
    return "follower" if progress.connected and view.leader is not None else "unknown"


def _snapshots_body(health: SnapshotHealth) -> SnapshotHealthBody:
    stored_at = None if health.last_stored is None else health.last_stored.taken_at
    failing = health.failing_since
    return SnapshotHealthBody(
        configured=health.configured,
        stored_at=None if stored_at is None else datetime_to_timestamp(stored_at),
        stored_at_ms=None if stored_at is None else datetime_to_ms(stored_at),
        failing_since=None if failing is None else datetime_to_timestamp(failing),
        failing_since_ms=None if failing is None else datetime_to_ms(failing),
        later_snapshot=UNSET if health.later_snapshot is None else health.later_snapshot,
    )


def _history_body(health: HistoryHealth) -> HistoryHealthBody:
    failing = health.failing_since
    return HistoryHealthBody(
        configured=health.configured,
        behind=health.behind,
        failing_since=None if failing is None else datetime_to_timestamp(failing),
        failing_since_ms=None if failing is None else datetime_to_ms(failing),
    )


def _certificate_body(health: CertificateHealth) -> CertificateHealthBody:
    refused = health.refused_since
    return CertificateHealthBody(
        ends_at=datetime_to_timestamp(health.ends_at),
        ends_at_ms=datetime_to_ms(health.ends_at),
        left=round(health.left_s, 3),
        refused_since=None if refused is None else datetime_to_timestamp(refused),
        refused_since_ms=None if refused is None else datetime_to_ms(refused),
        refusal=health.refusal,
        chain=tuple(
            ChainLinkBody(
                subject=link.subject,
                ends_at=datetime_to_timestamp(link.ends_at),
                ends_at_ms=datetime_to_ms(link.ends_at),
                lifetime=link.lifetime_s,
            )
            for link in health.chain
        ),
    )
