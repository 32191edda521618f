"""The API's routes, one module per subject; ``gorilla.api.declaration`` explains their form."""

from gorilla.api.access.check import AccessCheck
from gorilla.api.declaration import Route, RouteGroup
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.metrics import RequestMetrics
from gorilla.api.routes.audit import AuditRoutes, IncidentRoutes
from gorilla.api.routes.batch import BatchRoutes
from gorilla.api.routes.cluster import ClusterRoutes
from gorilla.api.routes.events import EventRoutes
from gorilla.api.routes.groups import GroupRoutes
from gorilla.api.routes.history import HistoryRoutes
from gorilla.api.routes.hold_off import HoldOffRoutes
from gorilla.api.routes.job_departures import JobDepartureRoutes
from gorilla.api.routes.job_pauses import JobPauseRoutes
from gorilla.api.routes.job_registration import JobRegistrationRoutes
from gorilla.api.routes.jobs import JobRoutes
from gorilla.api.routes.locks import LockRoutes
from gorilla.api.routes.membership import MembershipRoutes
from gorilla.api.routes.monitoring import MonitoringRoutes
from gorilla.api.routes.overviews import OverviewRoutes
from gorilla.api.routes.pages import DashboardRoutes, DocumentRoutes
from gorilla.api.routes.policies import PolicyRoutes
from gorilla.api.routes.repairs import RepairRoutes
from gorilla.api.routes.results import ResultRoutes
from gorilla.api.routes.sessions import SessionRoutes
from gorilla.api.routes.tokens import TokenRoutes
from gorilla.api.waiting_room import WaitingRoom


def all_routes(
    deps: ApiDependencies, metrics: RequestMetrics, access: AccessCheck | None
) -> tuple[Route, ...]:
    """Return the routes of a node, in the order of the API document."""
    feed, audit, tokens, control = deps.feed, deps.audit, deps.tokens, deps.access
    first = _bind_routes(
        RepairRoutes(deps),
        LockRoutes(deps),
        OverviewRoutes(deps),
        GroupRoutes(deps),
        ResultRoutes(deps),
        JobRoutes(deps),
        JobRegistrationRoutes(deps),
        JobDepartureRoutes(deps),
        JobPauseRoutes(deps),
        SessionRoutes(deps),
        PolicyRoutes(deps),
        None if feed is None else EventRoutes(feed, WaitingRoom(deps)),
        HistoryRoutes(deps),
        None if audit is None else IncidentRoutes(audit),
        ClusterRoutes(deps),
        HoldOffRoutes(deps),
        None if deps.membership is None else MembershipRoutes(deps.membership),
        MonitoringRoutes(deps.cluster, deps.registry),
    )
    last = _bind_routes(
        DashboardRoutes(deps.dashboard),
        None if control is None or tokens is None else TokenRoutes(tokens, control, deps.node),
        None if control is None or audit is None else AuditRoutes(audit, deps.node),
    )
    # The document and batch routes need the list of all routes, including their own.
    declared = (*first, *DocumentRoutes.declared_routes(), *last, *BatchRoutes.declared_routes())
    documents = DocumentRoutes(declared, deps.version, deps.dashboard)
    batch = BatchRoutes(declared, metrics, access)
    return (*first, *documents.bound_routes(), *last, *batch.bound_routes())


def _bind_routes(*subjects: RouteGroup | None) -> tuple[Route, ...]:
    return tuple(route for one in subjects if one is not None for route in one.bound_routes())
