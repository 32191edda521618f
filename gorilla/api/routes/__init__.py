"""The table of all routes, with their descriptions for the API document."""

from typing import Final

from gorilla.api.access.check import AccessCheck
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.route_parts import page_size
from gorilla.api.router import Parameter, Route, Success
from gorilla.api.routes.audit import audit_routes, incident_routes
from gorilla.api.routes.batch import OperationCalls, operation_route
from gorilla.api.routes.cluster import ClusterCalls, FindingCalls, finding_routes
from gorilla.api.routes.events import event_routes
from gorilla.api.routes.groups import GroupCalls, group_routes
from gorilla.api.routes.history import HistoryCalls, history_routes
from gorilla.api.routes.locks import LockCalls, lock_routes
from gorilla.api.routes.membership import MembershipCalls, membership_routes
from gorilla.api.routes.monitoring import METRICS_TYPE, MachineCalls
from gorilla.api.routes.overviews import OverviewCalls, overview_routes
from gorilla.api.routes.pages import Documents
from gorilla.api.routes.policies import PolicyCalls, policy_routes
from gorilla.api.routes.repairs import RepairCalls, repair_routes
from gorilla.api.routes.sessions import SessionCalls, session_routes
from gorilla.api.routes.snapshots import SnapshotCalls
from gorilla.api.routes.tokens import token_routes
from gorilla.service.membership import MembershipService
from gorilla.wire.cluster import ClusterBody, HealthBody, ReadyBody, SnapshotBody, SnapshotListBody
from gorilla.wire.problems import ProblemCode as Code

HTML: Final = "text/html; charset=utf-8"


def routes(
    deps: ApiDependencies, documents: Documents, operations: OperationCalls, access: AccessCheck
) -> tuple[Route, ...]:
    """Return every route of a node."""
    single = (
        *_single_routes(deps, documents),
        *token_routes(deps.tokens, access, deps.node),
        *audit_routes(deps.node, deps.audit, access),
    )
    return (*single, operation_route(operations, single))


def _single_routes(deps: ApiDependencies, documents: Documents) -> tuple[Route, ...]:
    return (
        # Before the locks: a literal segment, like request-release, is not a token.
        *repair_routes(RepairCalls(deps.repairs)),
        *lock_routes(
            LockCalls(deps.locks, None if deps.audit is None else deps.audit.trail.incidents)
        ),
        *overview_routes(OverviewCalls(deps.overviews)),
        *group_routes(GroupCalls(deps.repairs)),
        *session_routes(SessionCalls(deps.sessions)),
        *policy_routes(PolicyCalls(deps.policies)),
        *event_routes(deps.feed),
        *history_routes(HistoryCalls(deps.history)),
        *incident_routes(deps.audit),
        *_cluster_routes(ClusterCalls(deps.cluster, deps.access), SnapshotCalls(deps.snapshots)),
        *finding_routes(FindingCalls(deps.cluster, deps.access, deps.registry)),
        *_change_routes(deps.membership),
        *_machine_routes(MachineCalls(deps.cluster, deps.registry), documents),
        *_page_routes(documents),
    )


def _cluster_routes(cluster: ClusterCalls, snapshots: SnapshotCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template="/api/v1/cluster",
            operation_id="getCluster",
            handler=cluster.view,
            while_starting=True,
            tag="cluster",
            summary="Look at the cluster",
            description="Members, leader, term and progress, as this node sees them. This also "
            "works without a quorum.",
            success=Success(status=200, description="The cluster.", body=ClusterBody),
        ),
        Route(
            method="GET",
            template="/api/v1/snapshots",
            operation_id="listSnapshots",
            handler=snapshots.list,
            while_starting=True,
            tag="cluster",
            summary="List snapshots",
            description="Snapshots in the database, the latest first.",
            query=(page_size("snapshots"),),
            success=Success(status=200, description="Snapshots.", body=SnapshotListBody),
            problems=(Code.ARCHIVE_UNAVAILABLE,),
        ),
        Route(
            method="POST",
            template="/api/v1/snapshots",
            operation_id="takeSnapshot",
            handler=snapshots.take,
            tag="cluster",
            summary="Take a snapshot",
            description="Stores this node's state in the database now. Takes no body.",
            success=Success(status=201, description="The stored snapshot.", body=SnapshotBody),
            problems=(Code.ARCHIVE_UNAVAILABLE, Code.STARTING, Code.OUTCOME_UNKNOWN),
        ),
    )


def _change_routes(membership: MembershipService | None) -> tuple[Route, ...]:
    return () if membership is None else membership_routes(MembershipCalls(membership))


def _machine_routes(machines: MachineCalls, documents: Documents) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template="/_health",
            operation_id="getHealth",
            handler=machines.health,
            while_starting=True,
            tag="machines",
            summary="Check whether the process is alive",
            description="200 as long as the process can answer at all.",
            success=Success(status=200, description="The process is alive.", body=HealthBody),
        ),
        Route(
            method="GET",
            template="/_ready",
            operation_id="getReadiness",
            handler=machines.ready,
            while_starting=True,
            tag="machines",
            summary="Check whether the node is ready for requests",
            description="200 if the node knows a leader, has caught up and is not stopping.",
            query=(
                Parameter(
                    name="verbose",
                    description="If given, the answer lists the checks.",
                    schema={"type": "string"},
                ),
                Parameter(
                    name="role",
                    description="leader: 200 only on the leader.",
                    schema={"type": "string", "enum": ["leader"]},
                ),
            ),
            success=Success(status=200, description="The node is ready.", body=ReadyBody),
            problems=(Code.NO_QUORUM, Code.STARTING, Code.DRAINING, Code.NOT_LEADER),
        ),
        Route(
            method="GET",
            template="/metrics",
            operation_id="getMetrics",
            handler=machines.metrics,
            while_starting=True,
            tag="machines",
            summary="Metrics",
            description="The node's metrics, for Prometheus.",
            success=Success(status=200, description="Metrics.", media_type=METRICS_TYPE),
        ),
        Route(
            method="GET",
            template="/openapi.json",
            operation_id="getApiDocument",
            handler=documents.openapi,
            while_starting=True,
            tag="machines",
            summary="This document",
            description="The API as OpenAPI 3.1.",
            success=Success(status=200, description="The document.", media_type="application/json"),
        ),
    )


def _page_routes(documents: Documents) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template="/docs",
            operation_id="getDocsPage",
            handler=documents.docs,
            while_starting=True,
            tag="people",
            summary="This document as a page",
            description="Every call of the API, as a web page.",
            success=Success(status=200, description="The page.", media_type=HTML),
        ),
        Route(
            method="GET",
            template="/",
            operation_id="getDashboard",
            handler=documents.dashboard,
            while_starting=True,
            tag="people",
            summary="Dashboard",
            description="Members, leader and held locks, live.",
            success=Success(status=200, description="The page.", media_type=HTML),
        ),
    )
