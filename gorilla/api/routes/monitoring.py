"""Routes for load balancers and monitoring: health, readiness and metrics."""

from typing import Final

from msgspec import UNSET
from prometheus_client import CollectorRegistry, generate_latest

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import PUBLIC_PERMISSION, RouteGroup, route
from gorilla.api.http.responses import Response
from gorilla.api.parameters import RequestParameter, choice_parameter
from gorilla.api.shared_responses import ResponseCoalescer
from gorilla.service.cluster import ClusterService
from gorilla.wire.cluster import CheckBody, HealthBody, ReadyBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

METRICS_MEDIA_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

RECOMPUTE_PAUSE_FACTOR: Final = 10
"""Pause after collecting metrics, as a multiple of the time that the collection took. The route
needs no token and blocks the event loop, so without a pause one client could keep the node busy."""

RECOMPUTE_PAUSE_S_MAX: Final = 0.5


class MonitoringRoutes(RouteGroup):
    tag = "machines"

    def __init__(self, cluster: ClusterService, registry: CollectorRegistry) -> None:
        self._cluster = cluster
        self._registry = registry
        self._shared = ResponseCoalescer(RECOMPUTE_PAUSE_FACTOR, RECOMPUTE_PAUSE_S_MAX)

    @route("GET", "/_health", "getHealth", PUBLIC_PERMISSION, while_starting=True)
    async def get_health(self, _call: ApiCall) -> HealthBody:
        """Check whether the process is alive.

        200 as long as the process can respond at all.

        Returns:
            The process is alive.
        """
        return HealthBody()

    @route(
        "GET",
        "/_ready",
        "getReadiness",
        PUBLIC_PERMISSION,
        query=(
            RequestParameter(
                "verbose", "If set, the response lists checks.", str, {"type": "string"}
            ),
            choice_parameter("role", "leader: 200 only on the leader.", ("leader",)),
        ),
        while_starting=True,
        problems=(Code.NO_QUORUM, Code.STARTING, Code.DRAINING, Code.NOT_LEADER),
    )
    async def get_readiness(
        self, _call: ApiCall, verbose: str | None, role: str | None
    ) -> ReadyBody:
        """Check whether the node is ready for requests.

        200 if the node knows a leader, has caught up, does not lag far behind the majority and is
        not stopping. If a node without a cluster needs the operator, the 503 has the `reason`
        `waiting_to_be_added` or `restore_needed`.

        Returns:
            The node is ready.
        """
        readiness = self._cluster.readiness()
        extra: dict[str, object] = {} if verbose is None else {"checks": readiness.checks}
        if readiness.reason is not None:
            extra["reason"] = readiness.reason.value
        if not readiness.ready:
            raise _not_ready_problem([check for check in readiness.checks if not check.ok], extra)
        if role is not None and not readiness.is_leader:
            raise ProblemError(Code.NOT_LEADER, extra=extra)
        checks = UNSET if verbose is None else readiness.checks
        return ReadyBody(ready=True, leader=readiness.is_leader, checks=checks)

    @route(
        "GET",
        "/metrics",
        "getMetrics",
        PUBLIC_PERMISSION,
        while_starting=True,
        media_type=METRICS_MEDIA_TYPE,
    )
    async def get_metrics(self, _call: ApiCall) -> Response:
        """Metrics.

        The node's metrics, for Prometheus.

        Returns:
            Metrics.
        """
        return Response(
            200, await self._shared.get_or_compute(None, self._render_metrics), METRICS_MEDIA_TYPE
        )

    async def _render_metrics(self) -> bytes:
        return generate_latest(self._registry)


def _not_ready_problem(failed_checks: list[CheckBody], extra: dict[str, object]) -> ProblemError:
    names = {check.name for check in failed_checks}
    if "not_draining" in names or "keeps_up" in names:
        code = Code.DRAINING
    elif "leader_known" in names:
        code = Code.NO_QUORUM
    else:
        code = Code.STARTING
    detail = "Not ready: " + "; ".join(check.detail for check in failed_checks) + "."
    return ProblemError(code, detail, extra=extra)
