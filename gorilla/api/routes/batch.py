"""The batch call: many operations in one request, each handled like the single call, concurrently.

Their commands are proposed in one turn of the event loop. So they form one batch to the leader, and
are in one entry of the log.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

import msgspec
from msgspec import UNSET
from typing_extensions import override

from gorilla.api.access.check import AccessCheck
from gorilla.api.http.answers import Answer, answer_json, problem_answer
from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.inner_calls import InnerCall
from gorilla.api.problems import problem_of
from gorilla.api.requests import Call
from gorilla.api.route_parts import BODY, NOT_SERVED
from gorilla.api.router import Route, Router, Success, split_target
from gorilla.service.replication.keys import Key
from gorilla.wire.fields import Body
from gorilla.wire.idempotency import REPLAYED_HEADER
from gorilla.wire.operations import (
    BatchBody,
    Operation,
    ResultBody,
    ResultsBody,
    operations_of,
    read_operation,
)
from gorilla.wire.problems import FieldError, InvalidFieldsError, ProblemCode, ProblemError

T = TypeVar("T")

PATH: Final = "/api/v1/batch"
_NO_WAIT: Final = (
    "is not allowed in a batch, because the other operations would wait too: leave it out, or send "
    "this operation as a single request"
)


class _OperationCall(InnerCall):
    """An operation of a batch, as the handler of the single call sees it."""

    __slots__ = ("_operation", "_path")

    def __init__(
        self, outer: Call, operation: Operation, parameters: tuple[str, ...], path: str, query: str
    ) -> None:
        """Take an operation whose route was found.

        Args:
            outer: The request that it came with.
            operation: The operation, as it was read.
            parameters: Path parameters, still percent-encoded.
            path: The whole path, without the query.
            query: The query, still percent-encoded.

        """
        super().__init__(outer, parameters, query)
        self._operation = operation
        self._path = path

    @override
    def admit(self, *, waits: bool) -> None:
        if waits:
            raise InvalidFieldsError([FieldError("wait", _NO_WAIT)])
        super().admit(waits=False)

    @override
    def header(self, name: str, rule: Callable[[str], T], default: T) -> T:
        return default

    @override
    def key(self, body: Body | None = None) -> Key | None:
        key = self._operation.key
        if key is None:
            return None
        return self._key_of(key, self._operation.method, self._path, body)

    @override
    async def _content(self) -> bytes:
        return self._operation.body


class OperationCalls:
    """Handler of ``/api/v1/batch``."""

    def __init__(self, metrics: RequestMetrics, access: AccessCheck) -> None:
        """Count every operation in ``metrics``, and check it by ``access``, like a single call."""
        self._metrics = metrics
        self._access = access
        self._router = Router(())

    def serve(self, router: Router) -> None:
        """Set the router that finds the handlers of operations."""
        self._router = router

    async def run(self, call: Call) -> Answer:
        """``POST /api/v1/batch``."""
        body = await call.body()
        given = body.required("operations", operations_of) or ()
        operations = [read_operation(number, one, call.errors) for number, one in enumerate(given)]
        body.finish()
        answering = [self._answer(call, operation) for operation in operations if operation]
        answers = await asyncio.gather(*answering)
        return answer_json(ResultsBody(results=tuple(map(_result_of, answers))))

    async def _answer(self, asked: Call, operation: Operation) -> Answer:
        """Answer one operation; every failure becomes a problem of the contract."""
        started_s = time.monotonic()
        template = UNKNOWN_ROUTE
        try:
            path, query = split_target(operation.path)
            route, parameters = self._router.find(operation.method, path)
            template = route.template
            handler = route.handler if route.is_operation else _refuse
            call = _OperationCall(asked, operation, parameters, path, query)
            self._access.check_operation(route, call)
            answer = await handler(call)
        except Exception as error:
            answer = problem_answer(problem_of(error, asked.request_id), asked.request_id)
        took_s = time.monotonic() - started_s
        self._metrics.observe(template, operation.method, answer.status, took_s)
        return answer


async def _refuse(_call: Call) -> Answer:
    detail = "This call can't be part of a batch: send it as a single request."
    raise ProblemError(ProblemCode.INVALID_REQUEST, detail)


def _result_of(answer: Answer) -> ResultBody:
    headers = dict(answer.more_headers)
    return ResultBody(
        status=answer.status,
        body=msgspec.Raw(answer.content) if answer.content else UNSET,
        retry_after=int(headers["Retry-After"]) if "Retry-After" in headers else UNSET,
        replayed=REPLAYED_HEADER in headers or UNSET,
    )


def operation_route(calls: OperationCalls, single: Sequence[Route]) -> Route:
    """Return the route of the batch call, which serves operations of the ``single`` routes."""
    served = ", ".join(route.operation_id for route in single if route.is_operation)
    return Route(
        method="POST",
        template=PATH,
        operation_id="runBatch",
        handler=calls.run,
        tag="batches",
        summary="Send many operations in one request",
        description="Each operation works like the single call and has its own result, whatever "
        f"happens to the others. These calls are served: {served}; an acquire can't wait. "
        "Operations run at the same time, in any order: if one depends on another, send it in the "
        "next request.",
        instead_of_key="give each operation an idempotencyKey of its own",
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
        success=Success(status=200, description="The result of each operation.", body=ResultsBody),
        problems=(*BODY, *NOT_SERVED),
    )
