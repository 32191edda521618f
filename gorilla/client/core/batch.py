"""Sends many calls in one request (``POST /api/v1/batch``); each call has its own outcome.

A batched call has the same idempotency key as the single call, so either can be a retry of the
other.
"""

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from math import inf
from typing import Any, Final

import msgspec
from msgspec import UNSET

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, decoder
from gorilla.client.core.ports import AttemptFailed, HttpResponse, NotSent, ResponseLost
from gorilla.client.core.refusals import (
    PROBLEM_JSON,
    describe_non_gorilla_response,
    format_refusal,
    make_error,
    parse_refusal,
)
from gorilla.client.core.retry import IDEMPOTENCY_KEY_QUOTAS, CallResult, Requester
from gorilla.client.errors import (
    GorillaError,
    NotFound,
    OutcomeUnknown,
    Refusal,
    TimeoutTooShort,
    Unavailable,
)
from gorilla.wire.fields import BODY_BYTES_MAX
from gorilla.wire.idempotency import REPLAYED_HEADER
from gorilla.wire.operations import OPERATIONS_MAX, OperationBody, ResultBody, ResultsBody
from gorilla.wire.problems import ProblemCode

BATCH_PATH: Final = "/api/v1/batch"

BATCHING_SUSPENSION_S: Final = 60.0
"""Seconds for which an endpoint gets only single calls after it refused a batch."""

BatchedCallOutcome = CallResult[Any] | GorillaError | None
"""The outcome of one batched call. After ``Unavailable`` or ``OutcomeUnknown`` the call may be
retried; None means that it must be resent as a single call, with the full retry logic."""

_ENVELOPE_BYTES: Final = 64
"""Upper bound for the size of the JSON that wraps the operations."""

_FIRST_ERROR_STATUS: Final = 300

_encode: Final = msgspec.json.Encoder().encode
_decode: Final = decoder(ResultsBody)


class BatchBuilder:
    """Collects the calls for one batch request, up to its limits of count and size."""

    def __init__(self) -> None:
        self.calls: list[Call[Any]] = []
        self._operations: list[bytes] = []
        self._size = _ENVELOPE_BYTES

    def add(self, call: Call[Any]) -> bool:
        """Add a call if it fits into the batch, and return whether it was added."""
        operation = _encode(
            OperationBody(
                method=call.method,  # type: ignore[arg-type]  # one of those of the API
                path=call.path,
                body=UNSET if call.body is None else msgspec.Raw(call.body),
                idempotency_key=UNSET if call.key is None else call.key,
            )
        )
        size = self._size + len(operation) + 1
        if len(self.calls) >= OPERATIONS_MAX or (size > BODY_BYTES_MAX and self.calls):
            return False
        self.calls.append(call)
        self._operations.append(operation)
        self._size = size
        return True

    def call(self, headers: Mapping[str, str] | None = None) -> Call[ResultsBody]:
        body = b'{"operations":[%b]}' % b",".join(self._operations)
        return Call(
            method="POST",
            path=BATCH_PATH,
            decode=_decode,
            body=body,
            writes=True,
            headers=headers,
            is_for_hold=all(call.is_for_hold for call in self.calls),
        )


def is_batch_refused(response: HttpResponse) -> bool:
    """Return whether an endpoint did nothing with a batch, but may serve its calls one by one.

    It may be a 0.1.0 node, or a proxy that forwards only known paths or small bodies. Single calls
    would also get a 429, or a node's 401.
    """
    status = response.status
    if status == HTTPStatus.UNAUTHORIZED:
        return parse_refusal(response) is None
    is_refusal = HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.INTERNAL_SERVER_ERROR
    return is_refusal and status != HTTPStatus.TOO_MANY_REQUESTS


def split_response(response: HttpResponse, count: int) -> list[HttpResponse]:
    """Return the response to each of the ``count`` calls of a batch, as if it was sent alone.

    Raises:
        ResponseLost: The response is a success, but not that of this batch.

    """
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        return [response] * count
    try:
        results = _decode(response.body).results
    except (msgspec.MsgspecError, ValueError) as error:
        raise ResponseLost(f"the response does not fit the batch: {error}") from error
    if len(results) != count:
        raise ResponseLost(f"the response does not fit the batch: it has {len(results)} results")
    return [_build_single_response(result, response.headers) for result in results]


def _build_single_response(result: ResultBody, headers: Mapping[str, str]) -> HttpResponse:
    if result.status >= _FIRST_ERROR_STATUS:
        headers = {**headers, "content-type": PROBLEM_JSON}
    if result.retry_after is not UNSET:
        headers = {**headers, "retry-after": str(result.retry_after)}
    if result.replayed:
        headers = {**headers, REPLAYED_HEADER.lower(): "true"}
    return HttpResponse(result.status, headers, b"" if result.body is UNSET else bytes(result.body))


class BatchSender:
    """Sends each batch in a single attempt; the caller retries failed calls in another batch."""

    SIZE: Final = OPERATIONS_MAX

    def __init__(self, requester: Requester) -> None:
        self._requester = requester
        self._unbatched_until_s: dict[str, float] = {}

    @property
    def is_supported(self) -> bool:
        """Whether the preferred endpoint has not refused a batch recently."""
        endpoint = self._requester.endpoints.order()[0]
        return self._requester.now_s() >= self._unbatched_until_s.get(endpoint, -inf)

    async def send(
        self, calls: Sequence[Call[Any]], timeout_s: float
    ) -> Sequence[BatchedCallOutcome]:
        """Send as many of the first ``calls`` as fit into one batch, and return their outcomes.

        Raises:
            GorillaError: The client was closed, or this process was forked.

        """
        if not self.is_supported:
            return [None] * len(calls)
        requester, batch = self._requester, BatchBuilder()
        endpoints, sent_s = requester.endpoints, requester.now_s()
        is_table_full = endpoints.omits_keys(sent_s)
        for call in calls:
            sending = call.begin_sending(is_table_full=is_table_full)
            if not batch.add(sending):
                sending.mark_not_done()
                break
        endpoint = endpoints.order()[0]
        outcomes: Sequence[BatchedCallOutcome]
        try:
            response = await requester.io.send(endpoint, batch.call(), timeout_s)
            outcomes = self._parse_outcomes(batch, response, endpoint, sent_s)
        except AttemptFailed as error:
            failure = _make_failed_attempt_error(
                endpoint, str(error), None, is_definite=isinstance(error, NotSent)
            )
            outcomes = [failure] * len(batch.calls)
        for call, outcome in zip(batch.calls, outcomes, strict=True):
            if outcome is None or isinstance(outcome, Unavailable):
                call.mark_not_done()
        if any(map(is_retryable, outcomes)):
            endpoints.failed(endpoint)
        return outcomes

    @staticmethod
    def is_internal_error(error: GorillaError) -> bool:
        """Return whether a call failed with an internal error of a node."""
        refusal = error.refusal if isinstance(error, OutcomeUnknown) else None
        return refusal is not None and refusal.code == ProblemCode.INTERNAL

    def pause_s(self, failures: int, error: GorillaError) -> float:
        """Return the backoff after ``failures`` consecutive failures, the last with ``error``."""
        endpoints = self._requester.endpoints
        refusal = error.refusal if isinstance(error, Unavailable | OutcomeUnknown) else None
        pause_s = endpoints.pause_s(1 + failures // len(endpoints))
        if refusal is not None and refusal.status == HTTPStatus.TOO_MANY_REQUESTS:
            return max(pause_s, refusal.retry_after_s or 0.0)
        return pause_s

    def _parse_outcomes(
        self, batch: BatchBuilder, response: HttpResponse, endpoint: str, sent_s: float
    ) -> Sequence[BatchedCallOutcome]:
        if response.status != HTTPStatus.OK:
            outcome = _classify_error(response, endpoint)
            if not is_retryable(outcome):
                # The endpoint has no batch API: it is a 0.1.0 node, or a proxy that forwards only
                # known paths.
                self._unbatched_until_s[endpoint] = self._requester.now_s() + BATCHING_SUSPENSION_S
                outcome = None
            return [outcome] * len(batch.calls)
        results = zip(batch.calls, split_response(response, len(batch.calls)), strict=True)
        try:
            return [_parse_outcome(call, result, endpoint, sent_s) for call, result in results]
        except (msgspec.MsgspecError, ValueError) as error:
            raise ResponseLost(f"the response does not fit the batch: {error}") from error


def is_retryable(outcome: BatchedCallOutcome) -> bool:
    return isinstance(outcome, Unavailable | OutcomeUnknown)


def _parse_outcome(
    call: Call[Any], response: HttpResponse, endpoint: str, sent_s: float
) -> BatchedCallOutcome:
    if response.status < _FIRST_ERROR_STATUS:
        return CallResult(value=call.decode(response.body), sent_s=sent_s, endpoint=endpoint)
    return _classify_error(response, endpoint)


def _classify_error(response: HttpResponse, endpoint: str) -> BatchedCallOutcome:
    problem = parse_refusal(response)
    refusal = problem or describe_non_gorilla_response(response)
    if response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        is_definite = problem is not None and response.status == HTTPStatus.SERVICE_UNAVAILABLE
        return _make_failed_attempt_error(
            endpoint, format_refusal(refusal), refusal, is_definite=is_definite
        )
    if response.status == HTTPStatus.TOO_MANY_REQUESTS:
        if refusal.problem is not None and refusal.problem.bound in IDEMPOTENCY_KEY_QUOTAS:
            return None
        return _make_failed_attempt_error(
            endpoint, format_refusal(refusal), refusal, is_definite=True
        )
    # The cluster stores these refusals under the idempotency key, so they are final for all earlier
    # attempts of the call too.
    error = make_error(refusal)
    return error if isinstance(error, NotFound | TimeoutTooShort) else None


def _make_failed_attempt_error(
    endpoint: str, why: str, refusal: Refusal | None, *, is_definite: bool
) -> GorillaError:
    if is_definite:
        return Unavailable(f"no node could do it ({endpoint}: {why})", refusal, 1)
    return OutcomeUnknown(
        f"no definite response, so it may have been done ({endpoint}: {why})", refusal, 1
    )


keep_old_names(__name__)
