"""All problem codes with their HTTP status and text, from which error responses are built.

A problem is an RFC 9457 document. Codes are stable: clients switch on them, so one is never
renamed and never changes its status.
"""

from enum import StrEnum
from typing import Final

import msgspec


class ProblemCode(StrEnum):
    """The machine-readable code of an error response."""

    INVALID_REQUEST = "invalid_request"
    INVALID_JSON = "invalid_json"
    UNAUTHENTICATED = "unauthenticated"
    FORBIDDEN = "forbidden"
    LOCK_NOT_FOUND = "lock_not_found"
    SESSION_NOT_FOUND = "session_not_found"
    CHECKPOINT_NOT_FOUND = "checkpoint_not_found"
    MEMBER_NOT_FOUND = "member_not_found"
    NOT_FOUND = "not_found"
    METHOD_NOT_ALLOWED = "method_not_allowed"
    LOCK_HELD = "lock_held"
    NOT_OWNER = "not_owner"
    TIMEOUT_TOO_SHORT = "timeout_too_short"
    WAIT_TIMEOUT = "wait_timeout"
    DEADLOCK = "deadlock"
    IDEMPOTENCY_CONFLICT = "idempotency_conflict"
    REQUEST_SUPERSEDED = "request_superseded"
    MODE_CONFLICT = "mode_conflict"
    WAIT_REPLACED = "wait_replaced"
    COOLING_DOWN = "cooling_down"
    ALREADY_DONE = "already_done"
    OVERDUE = "overdue"
    ATTEMPTS_EXHAUSTED = "attempts_exhausted"
    JOB_PAUSED = "job_paused"
    CHECKPOINT_OUTDATED = "checkpoint_outdated"
    POLICY_REFUSED = "policy_refused"
    CHANGE_REFUSED = "change_refused"
    HOLDER_CHANGED = "holder_changed"
    UPGRADE_UNFINISHED = "upgrade_unfinished"
    TOKEN_EXISTS = "token_exists"  # noqa: S105  a code
    BODY_TOO_LARGE = "body_too_large"
    UNSUPPORTED_MEDIA_TYPE = "unsupported_media_type"
    RATE_LIMITED = "rate_limited"
    QUOTA_EXCEEDED = "quota_exceeded"
    INTERNAL = "internal"
    NO_QUORUM = "no_quorum"
    STARTING = "starting"
    DRAINING = "draining"
    OVERLOADED = "overloaded"
    RECOVERING = "recovering"
    NOT_LEADER = "not_leader"
    ARCHIVE_UNAVAILABLE = "archive_unavailable"
    OUTCOME_UNKNOWN = "outcome_unknown"


class ProblemKind(msgspec.Struct, frozen=True):
    """The HTTP status, title and default text of a problem code."""

    status: int
    title: str
    detail: str
    """The default text, used when the code that raises the problem gives no more specific one."""


PROBLEMS: Final[dict[ProblemCode, ProblemKind]] = {
    ProblemCode.INVALID_REQUEST: ProblemKind(
        400, "Invalid request", "The request has missing or invalid parts."
    ),
    ProblemCode.INVALID_JSON: ProblemKind(
        400, "Invalid JSON", "The body is not a JSON object in UTF-8."
    ),
    ProblemCode.UNAUTHENTICATED: ProblemKind(
        401, "Unauthenticated", "The request does not say who sends it."
    ),
    ProblemCode.FORBIDDEN: ProblemKind(403, "Forbidden", "The caller may not do this."),
    ProblemCode.LOCK_NOT_FOUND: ProblemKind(
        404,
        "Lock not found",
        "The token does not belong to any hold of this lock: the lock was released, has expired or "
        "was forced away, or an extension has replaced the token.",
    ),
    ProblemCode.SESSION_NOT_FOUND: ProblemKind(
        404,
        "Session not found",
        "There is no live session with that id: it was ended, it expired, or it never existed. All "
        "of its locks are released; begin a new session.",
    ),
    ProblemCode.CHECKPOINT_NOT_FOUND: ProblemKind(
        404, "Checkpoint not found", "The lock has no checkpoint."
    ),
    ProblemCode.MEMBER_NOT_FOUND: ProblemKind(
        404, "Member not found", "The cluster has no member with that id or name."
    ),
    ProblemCode.NOT_FOUND: ProblemKind(404, "Not found", "There is nothing at this path."),
    ProblemCode.METHOD_NOT_ALLOWED: ProblemKind(
        405, "Method not allowed", "This path does not serve that method; see the Allow header."
    ),
    ProblemCode.LOCK_HELD: ProblemKind(409, "Lock held", "Another owner holds the lock."),
    ProblemCode.NOT_OWNER: ProblemKind(
        409, "Not the owner", "The lock is held, but not by the owner that the request names."
    ),
    ProblemCode.TIMEOUT_TOO_SHORT: ProblemKind(
        409,
        "Timeout too short",
        "The new timeout is shorter than the time that the lock has left; an extension can't "
        "shorten it.",
    ),
    ProblemCode.WAIT_TIMEOUT: ProblemKind(
        409, "Wait timed out", "The lock did not become free while the request waited for it."
    ),
    ProblemCode.DEADLOCK: ProblemKind(
        409,
        "Deadlock",
        "Waiting would cause a deadlock: owners would wait for each other in a cycle.",
    ),
    ProblemCode.IDEMPOTENCY_CONFLICT: ProblemKind(
        409, "Idempotency conflict", "The Idempotency-Key was used with another request."
    ),
    ProblemCode.REQUEST_SUPERSEDED: ProblemKind(
        409,
        "Request superseded",
        "The slot in the Idempotency-Key has already been used with this number or a higher one. "
        "This attempt did nothing, but an earlier attempt may have. Use a slot for one call at a "
        "time, and raise its number for each.",
    ),
    ProblemCode.MODE_CONFLICT: ProblemKind(
        409,
        "Mode conflict",
        "The lock is held or queued for in a way that conflicts with the request.",
    ),
    ProblemCode.WAIT_REPLACED: ProblemKind(
        409,
        "Wait replaced",
        "The same owner sent a newer request, which waits instead of this one.",
    ),
    ProblemCode.COOLING_DOWN: ProblemKind(
        409, "Cooling down", "The lock's policy does not allow the next grant yet."
    ),
    ProblemCode.ALREADY_DONE: ProblemKind(
        409, "Already done", "A hold for this label was released with outcome succeeded."
    ),
    ProblemCode.OVERDUE: ProblemKind(
        409, "Overdue", "The schedule's next due time has come, so this start is skipped."
    ),
    ProblemCode.ATTEMPTS_EXHAUSTED: ProblemKind(
        409, "Attempts exhausted", "This due time has used all of its attempts, without a success."
    ),
    ProblemCode.JOB_PAUSED: ProblemKind(
        409, "Job paused", "The job is paused, so this start is skipped."
    ),
    ProblemCode.CHECKPOINT_OUTDATED: ProblemKind(
        409,
        "Checkpoint outdated",
        "This hold has already saved a checkpoint with a larger sequence; nothing was done.",
    ),
    ProblemCode.POLICY_REFUSED: ProblemKind(
        409, "Policy refused", "The lock's policy does not allow the request."
    ),
    ProblemCode.CHANGE_REFUSED: ProblemKind(
        409,
        "Change refused",
        "The cluster would not be safe or usable after the change; nothing was changed.",
    ),
    ProblemCode.HOLDER_CHANGED: ProblemKind(
        409,
        "Holder changed",
        "The hold with that fencing token has ended, and there is a newer hold of the lock; "
        "nothing was done.",
    ),
    ProblemCode.UPGRADE_UNFINISHED: ProblemKind(
        409,
        "Upgrade unfinished",
        "The cluster can do this once its upgrade is finalised; nothing was done.",
    ),
    ProblemCode.TOKEN_EXISTS: ProblemKind(
        409, "Token exists", "There is an access token of that name already."
    ),
    ProblemCode.BODY_TOO_LARGE: ProblemKind(
        413, "Body too large", "The body is larger than 65536 bytes."
    ),
    ProblemCode.UNSUPPORTED_MEDIA_TYPE: ProblemKind(
        415,
        "Unsupported media type",
        "The body must be application/json in UTF-8, uncompressed. Send the header Content-Type: "
        "application/json; curl -d alone declares a form.",
    ),
    ProblemCode.RATE_LIMITED: ProblemKind(
        429, "Rate limited", "Too many requests; the Retry-After header says when to try again."
    ),
    ProblemCode.QUOTA_EXCEEDED: ProblemKind(
        429, "Quota exceeded", "There are too many of that kind already; nothing was done."
    ),
    ProblemCode.INTERNAL: ProblemKind(
        500,
        "Internal error",
        "An unexpected error occurred; look for the requestId in the node's log.",
    ),
    ProblemCode.NO_QUORUM: ProblemKind(
        503, "No quorum", "No leader with a majority is known; nothing was done."
    ),
    ProblemCode.STARTING: ProblemKind(
        503, "Not ready", "The node is not ready for this yet; nothing was done."
    ),
    ProblemCode.DRAINING: ProblemKind(
        503, "Draining", "The node is stopping; nothing was done. Try another node."
    ),
    ProblemCode.OVERLOADED: ProblemKind(
        503, "Overloaded", "A limit of the node or the cluster is reached; nothing was done."
    ),
    ProblemCode.NOT_LEADER: ProblemKind(
        503, "Not the leader", "The node is ready and does not lead; nothing was done."
    ),
    ProblemCode.ARCHIVE_UNAVAILABLE: ProblemKind(
        503,
        "Database unavailable",
        "The database for snapshots and history is unavailable; nothing was done. Locks still "
        "work.",
    ),
    ProblemCode.RECOVERING: ProblemKind(
        503,
        "Recovering",
        "After a restore, no lock is granted, even to its last holder, until every lock that was "
        "lost must have expired; nothing was done.",
    ),
    ProblemCode.OUTCOME_UNKNOWN: ProblemKind(
        504,
        "Outcome unknown",
        "The command may or may not take effect; you can safely repeat the request.",
    ),
}


class FieldError(msgspec.Struct, frozen=True):
    """A validation error in one field of a request's body, path or query."""

    field: str
    message: str


class ProblemError(Exception):
    """An error that is sent to the client as a problem response.

    Raised while a request is parsed; ``gorilla.api.problems`` converts the services' refusals and
    failures to it.
    """

    def __init__(
        self,
        code: ProblemCode,
        detail: str | None = None,
        *,
        extra: dict[str, object] | None = None,
        retry_after_s: float | None = None,
        headers: tuple[tuple[str, str], ...] = (),
    ) -> None:
        """Describe the problem.

        Args:
            code: Its key in ``PROBLEMS``.
            detail: A more specific text than the default of ``code``.
            extra: Additional members of the response body, by their JSON names.
            retry_after_s: Seconds after which a retry makes sense.
            headers: Additional response headers.

        """
        super().__init__(detail or PROBLEMS[code].detail)
        self.code = code
        self.extra = extra or {}
        self.retry_after_s = retry_after_s
        self.headers = headers


class InvalidFieldsError(ProblemError):
    """The request has invalid values; all of them are in ``errors``."""

    def __init__(self, errors: list[FieldError]) -> None:
        """Build the detail from all validation errors; ``errors`` must not be empty."""
        detail = "; ".join(f"{error.field}: {error.message}" for error in errors)
        super().__init__(ProblemCode.INVALID_REQUEST, detail, extra={"errors": errors})
        self.errors = errors
