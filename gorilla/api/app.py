"""The request pipeline: routing, access check, handler, and metrics."""

import logging
import time
from typing import NoReturn

from gorilla.api.access.audited_actions import run_audited
from gorilla.api.access.check import AccessCheck
from gorilla.api.access.other_origins import reject_write_from_other_origin
from gorilla.api.calls import ApiCall
from gorilla.api.declaration import Route
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.http.request import Handler, Request
from gorilla.api.http.responses import Response, problem_response
from gorilla.api.http.server import HttpServer
from gorilla.api.problems import problem_for_error
from gorilla.api.router import Router, split_target
from gorilla.api.routes import all_routes
from gorilla.wire.idempotency import IDEMPOTENCY_KEY_HEADER
from gorilla.wire.problems import FieldError, InvalidFieldsError

log = logging.getLogger(__name__)


class Api:
    """The HTTP API of a node: routes each request, checks access and runs the handler."""

    def __init__(self, deps: ApiDependencies) -> None:
        self._deps = deps
        self._metrics = RequestMetrics()
        deps.registry.register(self._metrics)
        proposals = deps.commands.proposals
        self._access = None if deps.access is None else AccessCheck(deps.access, proposals)
        self._trail = None if deps.audit is None else deps.audit.trail
        self._may_be_starting = True
        self.router = Router(all_routes(deps, self._metrics, self._access))

    def create_server(self, handler: Handler | None = None) -> HttpServer:
        """Create a server that is not listening yet; ``handler`` may wrap :meth:`handle`."""
        return HttpServer(
            handler or self.handle,
            node=self._deps.node,
            limits=self._deps.limits,
            metrics=self._metrics,
            proposals=self._deps.commands.proposals,
            keeps_places=lambda: self._deps.locks.waits.keeps_any_place,
        )

    async def handle(self, request: Request) -> Response:
        """Handle a request; every failure becomes a problem response."""
        started_s = time.monotonic()
        template, access = UNKNOWN_ROUTE, self._access
        try:
            path, query = split_target(request.target)
            route, segments = self.router.find(request.method, path)
            template = route.template
            if self._may_be_starting and not route.while_starting:
                self._may_be_starting = self._deps.cluster.require_started()
            if route.writes and "Origin" in request.headers:
                reject_write_from_other_origin(request)
            if route.writes and not route.takes_key and IDEMPOTENCY_KEY_HEADER in request.headers:
                _reject_idempotency_key(route)
            call = ApiCall(request, route, path, segments, query)
            if access is not None and (access.is_on or route.permission.in_every_mode):
                await access.authorise_call(call)
            if route.is_audited and self._trail is not None:
                response = await run_audited(call, self._trail)
            else:
                response = await call.respond()
        except Exception as error:
            response = problem_response(
                problem_for_error(error, request.request_id), request.request_id
            )
        took_s = time.monotonic() - started_s
        self._metrics.observe(template, request.method, response.status, took_s)
        if log.isEnabledFor(logging.DEBUG):
            # Log the route's template: the path itself may contain a token.
            facts = (request.method, template, response.status, took_s * 1_000)
            log.debug("%s %s: %d in %.1f ms", *facts, extra={"request_id": request.request_id})
        return response


def _reject_idempotency_key(route: Route) -> NoReturn:
    """Reject an idempotency key on a route that ignores it, since retries would not be safe."""
    message = f"is not supported by this call: {route.instead_of_key}"
    raise InvalidFieldsError([FieldError(IDEMPOTENCY_KEY_HEADER, message)])
