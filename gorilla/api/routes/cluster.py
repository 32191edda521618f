"""The call that shows the cluster."""

from collections.abc import Iterator
from typing import Final, Literal

import msgspec
from msgspec import UNSET
from prometheus_client import CollectorRegistry

from gorilla.api.http.answers import Answer, answer_json
from gorilla.api.requests import Call
from gorilla.api.router import Route, Success
from gorilla.diagnosis.checks import NodeReport, examine
from gorilla.service.access.authentication import AccessControl
from gorilla.service.certificate_health import CertificateHealth
from gorilla.service.cluster import ClusterService, ClusterStatus
from gorilla.service.ports import ConsensusView, Member, MemberProgress
from gorilla.wire.cluster import (
    CertificateHealthBody,
    ClusterBody,
    HistoryHealthBody,
    LeaderBody,
    MemberBody,
    SnapshotHealthBody,
)
from gorilla.wire.exposure import AccessHealthBody
from gorilla.wire.findings import FindingsBody
from gorilla.wire.times import milliseconds_of, timestamp_of

Role = Literal["leader", "follower", "candidate", "unknown"]


class ClusterCalls:
    """Handler of ``/api/v1/cluster``."""

    def __init__(self, cluster: ClusterService, access: AccessControl | None) -> None:
        """Take the service behind the call, and the check of callers if there is one."""
        self._cluster = cluster
        self._access = access

    async def view(self, _call: Call) -> Answer:
        """``GET /api/v1/cluster``; answered from this node's own view, also without a quorum."""
        return answer_json(cluster_body(self._cluster.view(), self._access))


def cluster_body(status: ClusterStatus, access: AccessControl | None) -> ClusterBody:
    """Return the cluster as this node sees it."""
    view = status.consensus
    others = (_other_member(view, progress) for progress in view.progress)
    members = sorted((_this_member(status), *others), key=lambda body: body.name)
    newest, failing = status.snapshots.last_stored, status.snapshots.failing_since
    unwritten_since = status.history.failing_since
    return ClusterBody(
        cluster_id=view.cluster_id,
        name=status.name,
        node=view.me.name,
        role=view.role.value,
        term=view.term,
        leader=None if view.leader is None else _leader_body(view.leader),
        commit_index=view.commit_index,
        applied_index=view.applied_index,
        last_index=view.last_index,
        snapshot_index=view.snapshot_index,
        caught_up=view.caught_up,
        starting=status.starting,
        draining=status.is_draining,
        held=status.held,
        waiting=status.waiting,
        sessions=status.sessions,
        fencing_counter=status.fencing_counter,
        chain=status.chain,
        uptime=round(status.uptime_s, 3),
        version=status.version,
        cluster_version=status.cluster_version,
        snapshots=SnapshotHealthBody(
            configured=status.snapshots.configured,
            stored_at=None if newest is None else timestamp_of(newest.taken_at),
            stored_at_ms=None if newest is None else milliseconds_of(newest.taken_at),
            failing_since=None if failing is None else timestamp_of(failing),
            failing_since_ms=None if failing is None else milliseconds_of(failing),
        ),
        history=HistoryHealthBody(
            configured=status.history.configured,
            behind=status.history.behind,
            failing_since=None if unwritten_since is None else timestamp_of(unwritten_since),
            failing_since_ms=None if unwritten_since is None else milliseconds_of(unwritten_since),
        ),
        certificate=None if status.certificate is None else _certificate_body(status.certificate),
        access=UNSET if access is None else _access_body(access),
        members=tuple(members),
    )


def _certificate_body(health: CertificateHealth) -> CertificateHealthBody:
    refused = health.refused_since
    return CertificateHealthBody(
        ends_at=timestamp_of(health.ends_at),
        ends_at_ms=milliseconds_of(health.ends_at),
        left=round(health.left_s, 3),
        refused_since=None if refused is None else timestamp_of(refused),
        refused_since_ms=None if refused is None else milliseconds_of(refused),
    )


def _access_body(access: AccessControl) -> AccessHealthBody:
    return AccessHealthBody(
        mode=access.mode.value, setting=access.mode.value, exposed=access.is_exposed
    )


def _leader_body(leader: Member) -> LeaderBody:
    return LeaderBody(id=leader.id, name=leader.name, http=leader.http)


def _this_member(status: ClusterStatus) -> MemberBody:
    view = status.consensus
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
        version=status.version,
        feature_level=status.level,
        draining=status.is_draining,
        disk_losses=view.disk_losses,
        relearning=view.relearning,
    )


def _other_member(view: ConsensusView, progress: MemberProgress) -> MemberBody:
    member, match = progress.member, progress.match_index
    return MemberBody(
        id=member.id,
        name=member.name,
        http=member.http,
        peer=member.peer,
        role=_role_of_other(view, progress),
        connected=progress.connected,
        match_index=match,
        lag=None if match is None else max(0, view.last_index - match),
        heard=None if progress.heard_s is None else round(progress.heard_s, 3),
        version=progress.version,
        feature_level=progress.level,
        draining=progress.draining,
        disk_losses=progress.disk_losses,
        relearning=progress.relearning,
    )


def _role_of_other(view: ConsensusView, progress: MemberProgress) -> Role:
    """Return the role of another member, as far as this node knows it."""
    if view.leader is not None and view.leader.id == progress.member.id:
        return "leader"
    return "follower" if progress.connected and view.leader is not None else "unknown"


_FIGURES: Final = (
    "gorilla_background_failing",
    "gorilla_data_free_bytes",
    "gorilla_journal_sync_seconds_count",
    "gorilla_journal_sync_seconds_sum",
    "process_open_fds",
    "process_max_fds",
)
"""The metrics that the checks need."""


class FindingCalls:
    """Handler of ``/api/v1/cluster/findings``."""

    def __init__(
        self, cluster: ClusterService, access: AccessControl | None, registry: CollectorRegistry
    ) -> None:
        """Examine what these say."""
        self._cluster = cluster
        self._access = access
        self._registry = registry

    async def list(self, _call: Call) -> Answer:
        """``GET /api/v1/cluster/findings``: from this node's memory alone."""
        readiness = self._cluster.readiness()
        failed = [check.detail for check in readiness.checks if not check.ok]
        view = cluster_body(self._cluster.view(), self._access)
        report = NodeReport(
            about=view.node,
            view=view,
            ready=readiness.ready,
            unready=f"{'; '.join(failed)}.",
            figures=dict(self._figures()),
        )
        return answer_json(msgspec.convert(examine(report), FindingsBody, from_attributes=True))

    def _figures(self) -> Iterator[tuple[str, float]]:
        for metric in self._registry.restricted_registry(_FIGURES).collect():
            yield from ((one.name, one.value) for one in metric.samples if not one.labels)


def finding_routes(calls: FindingCalls) -> tuple[Route, ...]:
    """Return the route of the findings."""
    return (
        Route(
            method="GET",
            template="/api/v1/cluster/findings",
            operation_id="listFindings",
            handler=calls.list,
            while_starting=True,
            tag="cluster",
            summary="Find out what is wrong",
            description="The findings of gorilla doctor, as far as the node that answers can have "
            "them: about itself, and about the cluster as it sees it. The command also asks the "
            "other nodes, and compares them.",
            success=Success(status=200, description="The findings.", body=FindingsBody),
        ),
    )
