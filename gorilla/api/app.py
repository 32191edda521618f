"""The API as a whole: it finds the route of a request, runs its handler, and presents failures.

This is aiohttp's low-level server: one callable takes every request. Its ``Application`` would
decode and normalise paths before they are matched, and resolve routes and middlewares anew for
each request.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, cast

from aiohttp import web

from gorilla.api.access.acts import recorded
from gorilla.api.access.check import AccessCheck
from gorilla.api.access.visibility import filtered
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.answers import Answer, Stamp
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.http.plain import PlainCall, PlainRequest
from gorilla.api.http.request_ids import RequestIds
from gorilla.api.http.shedding import Shedding
from gorilla.api.problem_answers import problem_answer, problem_of
from gorilla.api.requests import (
    StreamedCall,
    check_head,
    check_key,
    request_id_of,
    request_id_of_trace,
)
from gorilla.api.router import Router, split_target
from gorilla.api.routes import routes
from gorilla.api.routes.batch import OperationCalls
from gorilla.api.routes.pages import Documents

if TYPE_CHECKING:
    from gorilla.api.http.connection import Connection

log = logging.getLogger(__name__)


class Api:
    """The handler of all requests; made by :func:`build_app`."""

    def __init__(
        self,
        router: Router,
        stamp: Stamp,
        *,
        metrics: RequestMetrics,
        limits: HttpLimits,
        shedding: Shedding,
        access: AccessCheck,
        require_started: Callable[[], bool],
    ) -> None:
        """Take the routes, the common header lines, the metrics, the limits, and the checks.

        ``require_started`` refuses requests until the node has started. It returns False once it
        need not be called again.
        """
        self.router = router
        self.stamp = stamp
        self.shedding = shedding
        self.ids = RequestIds()
        self._access = access
        self.limits = limits
        self._metrics = metrics
        self._require_started = require_started
        self._may_be_starting = True
        self.entry: Callable[[web.BaseRequest], Awaitable[Answer]] = self.handle
        """What the server passes requests to; tracing puts itself before :meth:`handle`."""

    async def handle(self, request: web.BaseRequest | PlainRequest) -> Answer:
        """Answer a request; every failure becomes a problem of the contract."""
        started_s = time.monotonic()
        request_id = request_id_of(request.headers) or self.ids.next()
        template = UNKNOWN_ROUTE
        check = partial(
            self.shedding.check, request, cast("Connection", request.protocol).handled()
        )
        try:
            if not isinstance(request, PlainRequest):
                request_id = request_id_of_trace(request.headers) or request_id
                check_head(request)
            path, query = split_target(request.raw_path)
            route, parameters = self.router.find(request.method, path)
            template = route.template
            if self._may_be_starting and not route.while_starting:
                self._may_be_starting = self._require_started()
            check_key(request, route)
            asked = (parameters, query, request_id, self.limits, check)
            call = (
                PlainCall(request, *asked)
                if isinstance(request, PlainRequest)
                else StreamedCall(request, *asked)
            )
            if self._access.is_on:
                await self._access.admit(request, route, call)
                answer = await route.handler(call)
                self._access.check_answered(route, call)
            else:
                answer = await route.handler(call)
        except Exception as error:
            answer = self._failed(error, request_id)
        answer.stamp(self.stamp.lines(request_id), self.limits.reader_s_max)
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
    stamp = Stamp(deps.node)
    shedding = Shedding(deps.locks.proposals, metrics, stamp)
    return Api(
        router,
        stamp,
        metrics=metrics,
        limits=deps.limits,
        shedding=shedding,
        access=access,
        require_started=deps.cluster.require_started,
    )
