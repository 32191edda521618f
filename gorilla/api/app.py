"""The API as a whole: it finds the route of a request, runs its handler, and presents failures."""

import logging
import time
from collections.abc import Callable

from gorilla.api.access.acts import recorded
from gorilla.api.access.check import AccessCheck
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.answers import Answer, problem_answer
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.http.request import Handler, Request
from gorilla.api.http.server import HttpServer
from gorilla.api.problems import problem_of
from gorilla.api.requests import (
    RequestCall,
    check_key,
)
from gorilla.api.router import Router, split_target
from gorilla.api.routes import routes
from gorilla.api.routes.batch import OperationCalls
from gorilla.api.routes.pages import Documents
from gorilla.api.visibility import filtered
from gorilla.service.replication.proposals import Proposals

log = logging.getLogger(__name__)


class Api:
    """The handler of all requests; made by :func:`build_app`."""

    def __init__(
        self,
        router: Router,
        *,
        node: str,
        metrics: RequestMetrics,
        limits: HttpLimits,
        proposals: Proposals,
        access: AccessCheck,
        require_started: Callable[[], bool],
    ) -> None:
        """Take the routes, the name of the node, the metrics, the limits, and the checks.

        ``require_started`` refuses requests until the node has started. It returns False once it
        need not be called again.
        """
        self.router = router
        self._node = node
        self._proposals = proposals
        self._access = access
        self._limits = limits
        self._metrics = metrics
        self._require_started = require_started
        self._may_be_starting = True
        self.entry: Handler = self.handle
        """What the server passes requests to; tracing puts itself before :meth:`handle`."""

    def server(self) -> HttpServer:
        """Return a server for this API, which does not listen yet."""
        return HttpServer(
            self.entry,
            node=self._node,
            limits=self._limits,
            metrics=self._metrics,
            proposals=self._proposals,
        )

    async def handle(self, request: Request) -> Answer:
        """Answer a request; every failure becomes a problem of the contract."""
        started_s = time.monotonic()
        request_id = request.request_id
        template = UNKNOWN_ROUTE
        try:
            path, query = split_target(request.target)
            route, parameters = self.router.find(request.method, path)
            template = route.template
            if self._may_be_starting and not route.while_starting:
                self._may_be_starting = self._require_started()
            check_key(request, route)
            call = RequestCall(request, parameters, query)
            if self._access.is_on:
                await self._access.admit(request, route, call)
                answer = await route.handler(call)
                self._access.check_answered(route, call)
            else:
                answer = await route.handler(call)
        except Exception as error:
            answer = self._failed(error, request_id)
        took_s = time.monotonic() - started_s
        self._metrics.observe(template, request.method, answer.status, took_s)
        if log.isEnabledFor(logging.DEBUG):
            self._tell(request.method, template, answer.status, took_s, request_id)
        return answer

    def _tell(
        self, method: str, template: str, status: int, took_s: float, request_id: str
    ) -> None:
        """Log a request by its route: the path itself may hold a token."""
        said = {"request_id": request_id}
        log.debug("%s %s: %d in %.1f ms", method, template, status, took_s * 1_000, extra=said)

    def _failed(self, error: Exception, request_id: str) -> Answer:
        return problem_answer(problem_of(error, request_id), request_id)


def build_app(deps: ApiDependencies) -> Api:
    """Build the API of a node."""
    metrics = RequestMetrics()
    deps.registry.register(metrics)
    documents = Documents(deps.dashboard)
    access = AccessCheck(deps.access)
    operations = OperationCalls(metrics, access)
    trail = None if deps.audit is None else deps.audit.trail
    served = recorded(routes(deps, documents, operations, access), trail)
    router = Router(filtered(served) if access.is_on else served)
    operations.serve(router)
    documents.describe(router.routes, deps.version)
    return Api(
        router,
        node=deps.node,
        metrics=metrics,
        limits=deps.limits,
        proposals=deps.locks.proposals,
        access=access,
        require_started=deps.cluster.require_started,
    )
