"""All errors of the client, by the outcome of the request.

- :class:`RequestRefused`: a definite refusal. Nothing was done.
- :class:`Unavailable`: no node could serve. Nothing was done.
- :class:`OutcomeUnknown`: the request may have taken effect. Retrying is safe.
- :class:`LockLost`: a lock that was held is no longer held.

Every error can be pickled, so it can pass through a pool of processes.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, TypeVar

import msgspec
from typing_extensions import override

import gorilla.wire  # it loads the type of Refusal.problem for whoever reads that
from gorilla.text.quantities import format_duration

if TYPE_CHECKING:
    from collections.abc import Iterable

    import gorilla.wire.problem_body
    from gorilla.wire.bodies import HolderBody, RunBody
    from gorilla.wire.cluster import CheckBody
    from gorilla.wire.lock_views import ExplanationBody, LinkBody, LockDelayBody
    from gorilla.wire.problem_body import BrokenRuleBody, ConflictBody, PlaceBody, ProblemBody
    from gorilla.wire.problems import FieldError

T = TypeVar("T")


class GorillaError(Exception):
    """Base of all errors of the client."""

    @override
    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of an error response."""

    code: str
    """A ``ProblemCode``; another string when the cluster is newer than this client."""
    status: int
    detail: str
    request_id: str = ""
    retry_after_s: float | None = None
    problem: gorilla.wire.problem_body.ProblemBody | None = None
    """The full problem document; None if it did not come from Gorilla, or came from a newer
    release."""
    lost: int = 0
    """The number of earlier tries that got no response."""


class RequestRefused(GorillaError):
    """The cluster refused the request, so nothing was done; ``code`` and ``detail`` say why."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal)
        self.refusal = refusal

    @override
    def __str__(self) -> str:
        return self.refusal.detail

    @property
    def code(self) -> str:
        """The machine-readable reason: a ``ProblemCode``, or another string of a newer cluster."""
        return self.refusal.code

    @property
    def status(self) -> int:
        """The HTTP status."""
        return self.refusal.status

    @property
    def detail(self) -> str:
        """The human-readable reason."""
        return self.refusal.detail

    @property
    def request_id(self) -> str:
        """The id of the request in the node's log."""
        return self.refusal.request_id

    @property
    def retry_after_s(self) -> float | None:
        """The number of seconds after which a retry makes sense, if known."""
        return self.refusal.retry_after_s

    @property
    def problem(self) -> ProblemBody | None:
        """The full problem document, if this client can decode it."""
        return self.refusal.problem


class InvalidRequest(RequestRefused):
    """The request has missing or invalid fields."""

    @property
    def errors(self) -> tuple[FieldError, ...]:
        """Every invalid field, with the rule that it breaks."""
        return (self.problem.errors or ()) if self.problem else ()


class Unauthenticated(RequestRefused):
    """The request has no valid credential."""


class Forbidden(RequestRefused):
    """The caller lacks the permission for this request, or a policy forbids it."""

    @property
    def policy(self) -> BrokenRuleBody | None:
        """The policy and rule that refused the request, if any."""
        return _unset_to_none(self.problem.policy) if self.problem else None


class NotFound(RequestRefused):
    """The requested object does not exist."""


class LockNotFound(NotFound):
    """The lock token is no longer valid.

    The lock was released, has expired or was force-released, or an extension has replaced the token
    with a new one.
    """


class SessionNotFound(NotFound):
    """There is no open session with that id; all of its locks are released."""


class MemberNotFound(NotFound):
    """The cluster has no member with that id or name."""


class Conflict(RequestRefused):
    """The request conflicts with the current state."""

    @property
    def resource(self) -> str | None:
        """In a request for several locks, the conflicting lock, if known."""
        return _unset_to_none(self.problem.resource) if self.problem else None


class _LockContentionError(Conflict):
    """Base of the errors for a lock that another owner holds or waits for."""

    @override
    def __str__(self) -> str:
        found = self.explain
        if found is None or not found.holders:
            return self.detail
        first, more = found.holders[0], len(found.holders) - 1
        who = repr(first.owner) + (f" ({first.reason})" if first.reason else "")
        held = (
            f"{found.resource!r} is held by {who} since {_format_timestamp(first.since)}, "
            f"for at most {format_duration(first.remaining)} more unless it is extended."
        )
        others = " There are more holders." if more else ""
        is_said = self.detail.startswith("Another owner holds")
        return f"{held}{others}" if is_said else f"{self.detail} {held}{others}"

    @property
    @override
    def resource(self) -> str | None:
        """The contended lock, if known."""
        return super().resource or (self.explain.resource if self.explain else None)

    @property
    def holder(self) -> HolderBody | None:
        """The holder of the lock."""
        return _unset_to_none(self.problem.holder) if self.problem else None

    @property
    def explain(self) -> ExplanationBody | None:
        """The full explanation, if there is one."""
        return _unset_to_none(self.problem.explain) if self.problem else None


class LockHeld(_LockContentionError):
    """Another owner holds the lock, or is ahead of the caller in the lock's queue."""

    @property
    def reserved_for(self) -> str | None:
        """The owner that is first in the queue, if that is the reason."""
        return _unset_to_none(self.problem.reserved_for) if self.problem else None


class WaitTimeout(_LockContentionError):
    """The lock did not become free while the request waited for it."""

    @property
    def waited_s(self) -> float | None:
        """How long the request waited (seconds)."""
        return _unset_to_none(self.problem.waited) if self.problem else None

    @property
    def place(self) -> PlaceBody | None:
        """The waiter's place in the queue when the wait timed out, if known."""
        return _unset_to_none(self.problem.place) if self.problem else None


class Overdue(WaitTimeout):
    """The job's next due time came before the lock was granted, so this run is skipped.

    This is raised only with ``skip_overdue``. While the cluster is unreachable, the client can't
    tell when the next due time comes, and raises this error when the same job starts again.
    """


class Deadlock(Conflict):
    """Waiting would complete a cycle of owners that wait for each other."""

    @property
    def cycle(self) -> tuple[LinkBody, ...]:
        """The cycle of owners that wait for each other, starting and ending at the caller."""
        return (self.problem.cycle or ()) if self.problem else ()


class NotOwner(Conflict):
    """The lock or the session belongs to another owner."""


class TimeoutTooShort(Conflict):
    """The lock has more time left than the requested timeout; a lease can't be shortened."""

    @property
    def remaining_s(self) -> float | None:
        """The remaining time of the lock (seconds)."""
        return _unset_to_none(self.problem.remaining) if self.problem else None


class IdempotencyConflict(Conflict):
    """The idempotency key was already used for a different request."""


class ModeConflict(Conflict):
    """The request's ``mode`` or ``limit`` differs from that of the lock's holders or waiters."""

    @property
    def conflict(self) -> ConflictBody | None:
        """The conflicting mode or limit, and the lock that has it."""
        return _unset_to_none(self.problem.conflict) if self.problem else None


class WaitReplaced(Conflict):
    """A newer request of the same owner has replaced this request in the queue."""


class CoolingDown(Conflict):
    """The ``min_gap`` or ``lock_delay`` of the lock's policy does not allow the next grant yet."""

    @property
    def lock_delay(self) -> LockDelayBody | None:
        """If a lock delay is the reason: the owner that lost the lock, and the remaining delay."""
        return _unset_to_none(self.problem.lock_delay) if self.problem else None


class PolicyRefused(Conflict):
    """The policy of the lock does not allow the request."""

    @property
    def policy(self) -> BrokenRuleBody | None:
        """The policy and rule that refused the request."""
        return _unset_to_none(self.problem.policy) if self.problem else None


class AlreadyDone(Conflict):
    """The work for this due time or label has already succeeded."""

    @property
    def done(self) -> RunBody | None:
        """The run that succeeded: its label, its owner, and when it ended."""
        return _unset_to_none(self.problem.done) if self.problem else None


class AttemptsExhausted(Conflict):
    """The job has run as often for this due time as ``attempts`` allows, and never succeeded."""


class JobPaused(Conflict):
    """An operator has paused the job, so this start is skipped, and its work is not done."""


class ChangeRefused(Conflict):
    """The cluster would not be safe or usable after the change; nothing was changed."""

    @property
    def reason(self) -> str | None:
        """The machine-readable reason for the refusal."""
        return _unset_to_none(self.problem.reason) if self.problem else None

    @property
    def checks(self) -> tuple[CheckBody, ...]:
        """The checks that were made."""
        return (self.problem.checks or ()) if self.problem else ()


class QuotaExceeded(RequestRefused):
    """The request would exceed a limit of the cluster; ``bound`` is the name of that limit."""

    @property
    def bound(self) -> str | None:
        """The name of the limit."""
        return _unset_to_none(self.problem.bound) if self.problem else None


class RateLimited(RequestRefused):
    """Too many requests; ``retry_after_s`` says when to retry."""


class ServerError(RequestRefused):
    """An internal error of the node; its log has the ``request_id``.

    Only reads raise this error; a write raises :class:`OutcomeUnknown` instead.
    """


class UnexpectedAnswer(RequestRefused):
    """The response does not come from Gorilla, but from another server or a proxy."""


class Silence(StrEnum):
    """A connection failure that suggests a wrong address; the value is its description."""

    REFUSED = "connection refused"
    HUNG_UP = "it closed the connection without an answer"


class _NoDefiniteResponse(GorillaError):
    """Base of the errors for a call that got no definite response in time.

    Attributes:
        detail: Human-readable description of the failure.
        refusal: The response of the last node, or None if there was no response.
        attempts: The number of HTTP tries.
        silences: The known kinds of connection failure that occurred.

    """

    def __init__(
        self,
        detail: str,
        refusal: Refusal | None = None,
        attempts: int = 0,
        silences: Iterable[Silence | None] = (),
    ) -> None:
        super().__init__(detail, refusal, attempts)
        self.detail = detail
        self.refusal = refusal
        self.attempts = attempts
        self.silences = frozenset(filter(None, silences))

    @override
    def __str__(self) -> str:
        return self.detail

    @property
    def code(self) -> str | None:
        """The problem code in the last node's response; None if there was no response."""
        return None if self.refusal is None else self.refusal.code

    @property
    def problem(self) -> ProblemBody | None:
        """The last node's full problem document, if this client can decode it."""
        return None if self.refusal is None else self.refusal.problem


class Unavailable(_NoDefiniteResponse):
    """No node could serve the request in time. The request had no effect, and never will.

    The attribute ``attempts`` counts the client's HTTP tries, not the runs of a job.
    """


class OutcomeUnknown(_NoDefiniteResponse):
    """No definite response came in time: the request may have taken effect, or may still do so.

    Retrying is safe. A retry with the same idempotency key gets the response to the first request.
    An acquire with the same owner gets the lock that the first request was granted, unless
    ``reuse`` is False. If a lock was granted and you do not retry, it expires after its timeout.
    The attribute ``attempts`` counts the client's HTTP tries, not the runs of a job.
    """


class LossReason(StrEnum):
    """The reason why a lock or session is no longer held."""

    EXPIRED = "expired"
    """The client could not extend the lease before it ran out, by the client's own clock."""
    NOT_FOUND = "not_found"
    """The cluster no longer has the hold: it expired there, or was force-released."""
    SESSION = "session"
    """The lock's session has ended."""
    LIFETIME = "lifetime"
    """The hold has reached its ``max_lifetime``."""
    RELEASED = "released"
    """The hold was released normally."""
    CLOSED = "closed"
    """The client was closed."""


_LOSS_MESSAGES: dict[LossReason, str] = {
    LossReason.EXPIRED: "it expired before it could be extended",
    LossReason.NOT_FOUND: "the cluster no longer has it: it expired, or was force-released",
    LossReason.SESSION: "its session has ended",
    LossReason.LIFETIME: "it has reached its max_lifetime",
    LossReason.RELEASED: "it was released",
    LossReason.CLOSED: "the client was closed",
}


class LockLost(GorillaError):
    """A lock is no longer held: the work that it protects must stop."""

    def __init__(self, resource: str, fencing_token: int, reason: LossReason) -> None:
        super().__init__(resource, fencing_token, reason)
        self.resource = resource
        self.fencing_token = fencing_token
        self.reason = reason

    @override
    def __str__(self) -> str:
        number = f" (fencing token {self.fencing_token})" if self.fencing_token else ""
        return f"{self.resource!r}{number} is no longer held: {_LOSS_MESSAGES[self.reason]}"


class SessionLost(LockLost):
    """A session has ended, and all of its locks are lost."""


class AlreadyHeld(GorillaError):
    """This client already holds or is requesting the lock under the same owner.

    The client does not send the request, because the cluster would treat it as a retry, and return
    the existing hold.
    """

    _remedy = "use that hold, or name another owner"

    def __init__(self, resource: str, owner: str) -> None:
        super().__init__(resource, owner)
        self.resource = resource
        self.owner = owner

    @override
    def __str__(self) -> str:
        return f"{self.owner!r} already holds {self.resource!r}, or is acquiring it: {self._remedy}"


class ForkedError(GorillaError):
    """A child process used a held lock, an event stream or a call from before its fork."""

    @override
    def __str__(self) -> str:
        return (
            "this object was created before a fork, in another process: ask for it again in this "
            "one (locks stay with the process that acquired them)"
        )


class ClosedError(GorillaError):
    """The client was closed."""

    @override
    def __str__(self) -> str:
        return "the client is closed: create a new one"


def make_type_error(argument: str, wanted: str, value: object) -> TypeError:
    """Return a ``TypeError`` for an argument; it omits the value, which may be a secret."""
    return TypeError(f"{argument}: must be {wanted}, not {type(value).__name__}")


def _format_timestamp(timestamp: str) -> str:
    return f"{timestamp.replace('T', ' ')} UTC"


def _unset_to_none(value: msgspec.UnsetType | T | None) -> T | None:
    return None if isinstance(value, msgspec.UnsetType) else value
