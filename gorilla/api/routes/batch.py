"""The batch route: many operations in one request, each handled like a single call, concurrently.

Their commands are proposed in one iteration of the event loop. So they form one batch to the
leader, and share one log entry unless that is full.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from functools import partial
from operator import attrgetter
from typing import Annotated, Final

import msgspec
from msgspec import UNSET
from multidict import CIMultiDict, CIMultiDictProxy
from typing_extensions import override

from gorilla.api.access.check import AccessCheck
from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_PROBLEMS,
    ArgumentReader,
    RequiredPermission,
    Route,
    RouteGroup,
    route,
)
from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.http.responses import Response, problem_response
from gorilla.api.problems import problem_for_error
from gorilla.api.router import Router, split_target
from gorilla.domain.access import Right
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.idempotency import REPLAYED_HEADER
from gorilla.wire.operations import BatchBody, Operation, ResultBody, ResultsBody, read_operation
from gorilla.wire.problems import FieldError, InvalidFieldsError, ProblemCode, ProblemError

_NO_WAIT_MESSAGE: Final = (
    "is not allowed in a batch, because the other operations would wait too: leave it out, or send "
    "this operation as a single request"
)
_NO_HEADERS: Final = CIMultiDictProxy(CIMultiDict[str]())

OperationTracer = Callable[[str, str, Callable[[], Awaitable[Response]]], Awaitable[Response]]
"""Runs an operation within a span, which is named by the operation's method and path."""

operation_tracer: Final[ContextVar[OperationTracer | None]] = ContextVar(
    "operation_tracer", default=None
)
"""Set while a request is traced."""


class _BatchOperationCall(ApiCall):
    """One operation of a batch, with its own body and key but the batch's connection and caller."""

    __slots__ = ("_key",)

    def __init__(self, batch: ApiCall, operation: Operation, router: Router) -> None:
        path, query = split_target(operation.path)
        found, segments = router.find(operation.method, path)
        super().__init__(batch.request, found, path, segments, query)
        self.caller, self.gate = batch.caller, batch.gate
        self.headers = _NO_HEADERS
        self.buffered_body = operation.body
        self._key = operation.key

    @override
    def parse_idempotency_key(self) -> IdempotencyKey | None:
        return None if self._key is None else self._add_fingerprint(self._key)

    @override
    def admit_acquire(self, *, may_wait: bool) -> None:
        if may_wait:
            raise InvalidFieldsError([FieldError("wait", _NO_WAIT_MESSAGE)])
        super().admit_acquire(may_wait=False)


async def _parse_operations(call: ApiCall) -> list[Operation]:
    given = (await call.body()).required("operations", call.route.rules["operations"]) or ()
    operations = [read_operation(number, one, call.errors) for number, one in enumerate(given)]
    return [operation for operation in operations if operation is not None]


class BatchRoutes(RouteGroup):
    tag = "batches"

    def __init__(
        self, routes: Sequence[Route], metrics: RequestMetrics, access: AccessCheck | None
    ) -> None:
        """Use ``metrics`` and ``access`` to count and check each operation like a single call."""
        self._router = Router(routes)
        self._metrics = metrics
        self._access = access

    @route(
        "POST",
        "/api/v1/batch",
        "runBatch",
        # A batch may contain extensions, so it is checked as leniently as they are. Each operation
        # is authorised and rate-limited separately.
        RequiredPermission(Right.LOOK, in_grace=True, rate_limited=False),
        body=BatchBody,
        example={
            "operations": [
                {
                    "method": "POST",
                    "path": "/api/v1/locks/shards%2F1",
                    "body": {"owner": "worker-1", "timeout": 30},
                    "idempotencyKey": "7f9d1c",
                },
                {"method": "DELETE", "path": "/api/v1/locks/shards%2F2/n1xQb0Jb6hT3jKp7Vv2YwE9s"},
            ]
        },
        instead_of_key="give each operation an idempotencyKey of its own",
        problems=READ_PROBLEMS,
    )
    async def run_batch(
        self,
        call: ApiCall,
        operations: Annotated[list[Operation], ArgumentReader(_parse_operations)],
    ) -> ResultsBody:
        """Send many operations in one request.

        Each operation works like the single call and has its own result, whatever happens to the
        others. These calls are served: {in_batch}; an acquire can't wait. Operations run at the
        same time, in any order: if one depends on another, send it in the next request.

        Returns:
            The result of each operation.
        """
        trace, run = operation_tracer.get(), partial(self._run_operation, call)
        responses = await asyncio.gather(
            *[
                run(one) if trace is None else trace(one.method, one.path, partial(run, one))
                for one in operations
            ]
        )
        call.closes_connection = any(map(attrgetter("is_last"), responses))
        return ResultsBody(results=tuple(map(_result_body, responses)))

    async def _run_operation(self, batch: ApiCall, operation: Operation) -> Response:
        """Handle one operation; every failure becomes a problem response."""
        started_s = time.monotonic()
        template = UNKNOWN_ROUTE
        try:
            call = _BatchOperationCall(batch, operation, self._router)
            template = call.route.template
            if self._access is not None:
                self._access.authorise_batch_operation(call)
            response = await (call.respond() if call.route.in_batch else _reject_unbatchable_call())
        except Exception as error:
            request_id = batch.request.request_id
            response = problem_response(problem_for_error(error, request_id), request_id)
        took_s = time.monotonic() - started_s
        self._metrics.observe(template, operation.method, response.status, took_s)
        return response


async def _reject_unbatchable_call() -> Response:
    detail = "This call can't be part of a batch: send it as a single request."
    raise ProblemError(ProblemCode.INVALID_REQUEST, detail)


def _result_body(response: Response) -> ResultBody:
    body = msgspec.Raw(response.content) if response.content else UNSET
    if not response.more_headers:
        return ResultBody(status=response.status, body=body)
    headers = dict(response.more_headers)
    return ResultBody(
        status=response.status,
        body=body,
        retry_after=int(headers["Retry-After"]) if "Retry-After" in headers else UNSET,
        replayed=REPLAYED_HEADER in headers or UNSET,
    )
