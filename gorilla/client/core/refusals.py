"""Parses error responses, and maps them to the client's exceptions."""

import re
from typing import TYPE_CHECKING, Final

import msgspec

from gorilla import keep_old_names
from gorilla.client import errors
from gorilla.client.calls.call import decoder
from gorilla.client.core.ports import HttpResponse
from gorilla.client.errors import (
    GorillaError,
    OutcomeUnknown,
    Refusal,
    RequestRefused,
    Unavailable,
)
from gorilla.wire.lock_requests import SCHEDULE_OPTIONS
from gorilla.wire.problems import PROBLEMS, ProblemCode

if TYPE_CHECKING:
    from gorilla.wire.problem_body import ProblemBody

PROBLEM_JSON: Final = "application/problem+json"

UNEXPECTED_RESPONSE_CODE: Final = "unexpected_answer"
"""The code of a refusal that does not come from Gorilla."""

RETRY_AFTER_S_MAX: Final = 3_600.0

NODE_HEADER: Final = "x-gorilla-node"

_BODY_EXCERPT_CHARS: Final = 120
_REDIRECT_EXCERPT_CHARS: Final = 400
_SECRET_IN_PATH_PATTERN: Final = r"(/api/v1/(?:locks/[^/?]+|groups|sessions)/)[^/?]+"  # noqa: S105  a pattern

_UNKNOWN_FIELD_PATTERN: Final = (
    f"(leaveGroup|onceFor|schedule|{'|'.join(SCHEDULE_OPTIONS.values())}): is not a known field"
)

ERROR_CLASSES: Final[dict[ProblemCode, type[GorillaError]]] = {
    ProblemCode.INVALID_REQUEST: errors.InvalidRequest,
    ProblemCode.INVALID_JSON: errors.InvalidRequest,
    ProblemCode.UNAUTHENTICATED: errors.Unauthenticated,
    ProblemCode.FORBIDDEN: errors.Forbidden,
    ProblemCode.LOCK_NOT_FOUND: errors.LockNotFound,
    ProblemCode.SESSION_NOT_FOUND: errors.SessionNotFound,
    ProblemCode.MEMBER_NOT_FOUND: errors.MemberNotFound,
    ProblemCode.CHECKPOINT_NOT_FOUND: errors.NotFound,
    ProblemCode.NOT_FOUND: errors.NotFound,
    ProblemCode.METHOD_NOT_ALLOWED: errors.InvalidRequest,
    ProblemCode.LOCK_HELD: errors.LockHeld,
    ProblemCode.NOT_OWNER: errors.NotOwner,
    ProblemCode.TIMEOUT_TOO_SHORT: errors.TimeoutTooShort,
    ProblemCode.WAIT_TIMEOUT: errors.WaitTimeout,
    ProblemCode.DEADLOCK: errors.Deadlock,
    ProblemCode.IDEMPOTENCY_CONFLICT: errors.IdempotencyConflict,
    ProblemCode.REQUEST_SUPERSEDED: errors.Conflict,  # of one attempt; `retry.py` never raises it
    ProblemCode.MODE_CONFLICT: errors.ModeConflict,
    ProblemCode.WAIT_REPLACED: errors.WaitReplaced,
    ProblemCode.COOLING_DOWN: errors.CoolingDown,
    ProblemCode.POLICY_REFUSED: errors.PolicyRefused,
    ProblemCode.ALREADY_DONE: errors.AlreadyDone,
    ProblemCode.OVERDUE: errors.Overdue,
    ProblemCode.ATTEMPTS_EXHAUSTED: errors.AttemptsExhausted,
    ProblemCode.JOB_PAUSED: errors.JobPaused,
    ProblemCode.CHECKPOINT_OUTDATED: errors.Conflict,
    ProblemCode.CHANGE_REFUSED: errors.ChangeRefused,
    ProblemCode.HOLDER_CHANGED: errors.LockHeld,
    ProblemCode.UPGRADE_UNFINISHED: errors.Conflict,
    ProblemCode.TOKEN_EXISTS: errors.Conflict,
    ProblemCode.BODY_TOO_LARGE: errors.InvalidRequest,
    ProblemCode.UNSUPPORTED_MEDIA_TYPE: errors.InvalidRequest,
    ProblemCode.RATE_LIMITED: errors.RateLimited,
    ProblemCode.QUOTA_EXCEEDED: errors.QuotaExceeded,
    ProblemCode.INTERNAL: errors.ServerError,
    ProblemCode.NO_QUORUM: Unavailable,
    ProblemCode.STARTING: Unavailable,
    ProblemCode.DRAINING: Unavailable,
    ProblemCode.OVERLOADED: Unavailable,
    ProblemCode.RECOVERING: Unavailable,
    ProblemCode.NOT_LEADER: Unavailable,
    ProblemCode.ARCHIVE_UNAVAILABLE: Unavailable,
    ProblemCode.OUTCOME_UNKNOWN: OutcomeUnknown,
}
"""The exception class for each problem code."""

_ERROR_CLASSES_BY_STATUS: Final[dict[int, type[RequestRefused]]] = {
    400: errors.InvalidRequest,
    401: errors.Unauthenticated,
    403: errors.Forbidden,
    404: errors.NotFound,
    409: errors.Conflict,
    429: errors.RateLimited,
}
"""The exception class for a problem code that this client does not know, by HTTP status."""


def parse_refusal(response: HttpResponse) -> Refusal | None:
    """Parse the problem in an error response; None if the response does not come from Gorilla.

    A problem of a newer cluster keeps its code as a string, and has no ``problem`` body.
    """
    from gorilla.wire.problem_body import ProblemBody  # noqa: PLC0415  not for a success

    if not response.headers.get("content-type", "").startswith(PROBLEM_JSON):
        return None
    try:
        fields = decoder(_ProblemFields)(response.body)
    except msgspec.MsgspecError:
        return None
    if fields.status != response.status or not fields.code:
        return None
    try:
        problem = decoder(ProblemBody)(response.body)
    except msgspec.MsgspecError:
        problem = None
    return Refusal(
        code=fields.code if problem is None else problem.code,
        status=fields.status,
        detail=fields.detail or fields.title or fields.code,
        request_id=fields.request_id,
        retry_after_s=_retry_after_s(response, problem),
        problem=problem,
    )


def describe_non_gorilla_response(response: HttpResponse) -> Refusal:
    """Return a refusal that describes a response from a server other than Gorilla."""
    location = response.headers.get("location")
    if location is not None and response.status // 100 == 3:  # noqa: PLR2004  a redirect
        shown = _printable(
            re.sub(_SECRET_IN_PATH_PATTERN, r"\1…", location)[:_REDIRECT_EXCERPT_CHARS]
        )
        what = f"a redirect to {shown!r}, which is not followed: correct the endpoint"
    else:
        what = repr(_printable(response.body[:_BODY_EXCERPT_CHARS].decode(errors="replace")))
    return Refusal(
        code=UNEXPECTED_RESPONSE_CODE,
        status=response.status,
        detail=f"the response does not come from Gorilla: status {response.status}, {what}",
        request_id=response.headers.get("x-request-id", ""),
        retry_after_s=_retry_after_s(response, None),
    )


def _printable(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in text).strip()


def require_empty_success(response: HttpResponse) -> None:
    """Check that a successful response without a body comes from a Gorilla node.

    Raises:
        ValueError: The response may come from any server.

    """
    if response.status != 204 or NODE_HEADER not in response.headers:  # noqa: PLR2004  no content
        raise ValueError("a node responds with 204 and the header X-Gorilla-Node")


def explain_missing_feature(feature: str, endpoint: str, refusal: Refusal) -> Refusal:
    """Return ``refusal``, reworded as advice to upgrade if the node lacks ``feature``."""
    is_unknown = (
        refusal.code == ProblemCode.METHOD_NOT_ALLOWED
        or refusal.detail.startswith(PROBLEMS[ProblemCode.NOT_FOUND].detail)
        or (
            refusal.code == ProblemCode.INVALID_REQUEST
            and re.search(_UNKNOWN_FIELD_PATTERN, refusal.detail)
        )
    )
    if not is_unknown:
        return refusal
    code = ProblemCode.UPGRADE_UNFINISHED
    detail = (
        f"The node at {endpoint} does not know {feature}; nothing was done. Upgrade all nodes, "
        "and finalise the upgrade (gorilla cluster finalise)."
    )
    return Refusal(
        code=code, status=PROBLEMS[code].status, detail=detail, request_id=refusal.request_id
    )


def format_refusal(refusal: Refusal) -> str:
    """Format a refusal as one line of text."""
    is_ours = refusal.code != UNEXPECTED_RESPONSE_CODE
    return f"{refusal.code}: {refusal.detail}" if is_ours else refusal.detail


def make_error(refusal: Refusal) -> RequestRefused:
    """Return the exception to raise for a definite refusal."""
    if refusal.code == UNEXPECTED_RESPONSE_CODE:
        return errors.UnexpectedAnswer(refusal)
    if refusal.code in ERROR_CLASSES:
        kind = ERROR_CLASSES[ProblemCode(refusal.code)]
        if issubclass(kind, RequestRefused):
            return kind(refusal)
    return _ERROR_CLASSES_BY_STATUS.get(refusal.status, RequestRefused)(refusal)


class _ProblemFields(msgspec.Struct, rename="camel"):
    """The fields that the problem documents of all releases have."""

    code: str
    status: int
    detail: str = ""
    title: str = ""
    request_id: str = ""


def _retry_after_s(response: HttpResponse, problem: "ProblemBody | None") -> float | None:
    seconds = None if problem is None else problem.retry_after
    if isinstance(seconds, int | float):
        return float(seconds)
    text = response.headers.get("retry-after", "")
    # Proxies may send a date; ignore it, because it refers to another clock.
    is_number = text.isascii() and text.isdigit()
    return min(float(text[:9]), RETRY_AFTER_S_MAX) if is_number else None


keep_old_names(__name__)
