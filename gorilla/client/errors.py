"""All errors of the client, by the outcome of the request.

- :class:`RequestRefused`: a definite refusal. Nothing was done.
- :class:`Unavailable`: no node could serve. Nothing was done.
- :class:`OutcomeUnknown`: it may have been done. Asking again is safe.
- :class:`LockLost`: a lock that was held is no longer held.

Every error can be pickled, so it can pass through a pool of processes.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, TypeVar

import msgspec
from typing_extensions import override

import gorilla.wire  # it loads the type of Refusal.problem for whoever reads that
from gorilla.durations import duration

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
    """The contents of an answer that was no success."""

    code: str
    """A ``ProblemCode``; another string when the cluster is newer than this client."""
    status: int
    detail: str
    request_id: str = ""
    retry_after_s: float | None = None
    problem: gorilla.wire.problem_body.ProblemBody | None = None
    """The whole answer; None if it did not come from Gorilla, or came from a newer release."""
    lost: int = 0
    """How many earlier attempts got no answer."""


class RequestRefused(GorillaError):
    """The cluster refused; nothing was done. ``code`` says why, ``detail`` in words."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal)
        self.refusal = refusal

    @override
    def __str__(self) -> str:
        return self.refusal.detail

    @property
    def code(self) -> str:
        """The reason, for programs: a ``ProblemCode``, or another string of a newer cluster."""
        return self.refusal.code

    @property
    def status(self) -> int:
        """The HTTP status."""
        return self.refusal.status

    @property
    def detail(self) -> str:
        """The reason, in words."""
        return self.refusal.detail

    @property
    def request_id(self) -> str:
        """The id that finds the request in the node's log."""
        return self.refusal.request_id

    @property
    def retry_after_s(self) -> float | None:
        """After how many seconds asking again makes sense, if that is known."""
        return self.refusal.retry_after_s

    @property
    def problem(self) -> ProblemBody | None:
        """The whole answer, where this client can read it."""
        return self.refusal.problem


class InvalidRequest(RequestRefused):
    """The request has missing or invalid parts; correct it."""

    @property
    def errors(self) -> tuple[FieldError, ...]:
        """Every invalid field, with the rule that it breaks."""
        return (self.problem.errors or ()) if self.problem else ()


class Unauthenticated(RequestRefused):
    """The request does not say who sends it."""


class Forbidden(RequestRefused):
    """The caller may not do this."""

    @property
    def policy(self) -> BrokenRuleBody | None:
        """The rule and the policy that refused, if one did."""
        return _or_none(self.problem.policy) if self.problem else None


class NotFound(RequestRefused):
    """What was asked for does not exist."""


class LockNotFound(NotFound):
    """The token proves no hold of that lock: it was released, expired, forced, or extended."""


class SessionNotFound(NotFound):
    """There is no open session with that id; everything that was held in it is released."""


class MemberNotFound(NotFound):
    """The cluster has no member with that id or name."""


class Conflict(RequestRefused):
    """The request conflicts with the present state."""

    @property
    def resource(self) -> str | None:
        """The one of several locks that is in conflict, if that is known."""
        return _or_none(self.problem.resource) if self.problem else None


class _Contended(Conflict):
    """Another owner is in the way."""

    @override
    def __str__(self) -> str:
        found = self.explain
        if found is None or not found.holders:
            return self.detail
        first, more = found.holders[0], len(found.holders) - 1
        who = repr(first.owner) + (f" ({first.reason})" if first.reason else "")
        held = (
            f"{found.resource!r} is held by {who} since {_shown(first.since)}, for at most "
            f"{duration(first.remaining)} more unless it is extended."
        )
        others = " There are more holders." if more else ""
        is_said = self.detail.startswith("Another owner holds")
        return f"{held}{others}" if is_said else f"{self.detail} {held}{others}"

    @property
    @override
    def resource(self) -> str | None:
        """The lock that is in the way, if that is known."""
        return super().resource or (self.explain.resource if self.explain else None)

    @property
    def holder(self) -> HolderBody | None:
        """The holder of the lock."""
        return _or_none(self.problem.holder) if self.problem else None

    @property
    def explain(self) -> ExplanationBody | None:
        """The full explanation, if there is one."""
        return _or_none(self.problem.explain) if self.problem else None


class LockHeld(_Contended):
    """Another owner holds the lock, or queued for it before."""

    @property
    def reserved_for(self) -> str | None:
        """The owner that is first in the queue, if that is the reason."""
        return _or_none(self.problem.reserved_for) if self.problem else None


class WaitTimeout(_Contended):
    """The lock did not become free while the request waited for it."""

    @property
    def waited_s(self) -> float | None:
        """How long it waited (seconds)."""
        return _or_none(self.problem.waited) if self.problem else None

    @property
    def place(self) -> PlaceBody | None:
        """The place in the queue at the end, if that is known."""
        return _or_none(self.problem.place) if self.problem else None


class Deadlock(Conflict):
    """Waiting would close a circle of owners that wait for each other."""

    @property
    def cycle(self) -> tuple[LinkBody, ...]:
        """The owners that wait for each other, from the caller round to the caller."""
        return (self.problem.cycle or ()) if self.problem else ()


class NotOwner(Conflict):
    """The lock or the session belongs to another owner."""


class TimeoutTooShort(Conflict):
    """The lock has more time left than was asked for; it can only be extended."""

    @property
    def remaining_s(self) -> float | None:
        """How much time it has left (seconds)."""
        return _or_none(self.problem.remaining) if self.problem else None


class IdempotencyConflict(Conflict):
    """The idempotency key was used with another request."""


class ModeConflict(Conflict):
    """The lock is held, or queued for, in another mode or with another limit."""

    @property
    def conflict(self) -> ConflictBody | None:
        """The difference."""
        return _or_none(self.problem.conflict) if self.problem else None


class WaitReplaced(Conflict):
    """The same owner asked again, and waits with its newer request."""


class CoolingDown(Conflict):
    """The policy of the lock does not allow its next grant yet."""

    @property
    def lock_delay(self) -> LockDelayBody | None:
        """Who has lost the lock, if that is the reason, and how long the delay still lasts."""
        return _or_none(self.problem.lock_delay) if self.problem else None


class PolicyRefused(Conflict):
    """The policy of the lock does not allow what was asked for."""

    @property
    def policy(self) -> BrokenRuleBody | None:
        """The rule and the policy that refused."""
        return _or_none(self.problem.policy) if self.problem else None


class AlreadyDone(Conflict):
    """The work for this due time or label has already succeeded."""

    @property
    def done(self) -> RunBody | None:
        """The run that succeeded: its label, its owner, and when it ended."""
        return _or_none(self.problem.done) if self.problem else None


class ChangeRefused(Conflict):
    """The cluster would not be safe or usable after the change; nothing was changed."""

    @property
    def reason(self) -> str | None:
        """The reason, for programs."""
        return _or_none(self.problem.reason) if self.problem else None

    @property
    def checks(self) -> tuple[CheckBody, ...]:
        """The checks that were made."""
        return (self.problem.checks or ()) if self.problem else ()


class QuotaExceeded(RequestRefused):
    """A limit is reached: there are too many of that kind already."""

    @property
    def bound(self) -> str | None:
        """The name of the limit."""
        return _or_none(self.problem.bound) if self.problem else None


class RateLimited(RequestRefused):
    """Too many requests; ``retry_after_s`` says when to go on."""


class ServerError(RequestRefused):
    """An internal error of the node; its log has the ``request_id``.

    Raised for reads only: after a write, it is an :class:`OutcomeUnknown`.
    """


class UnexpectedAnswer(RequestRefused):
    """The answer does not come from Gorilla: something else is at that address, or in between."""


class Silence(StrEnum):
    """A cause of a missing answer that points to a wrong address; the value says it in words."""

    REFUSED = "connection refused"
    HUNG_UP = "it closed the connection without an answer"


class _NoAnswer(GorillaError):
    """No definite answer came in time.

    Attributes:
        detail: What happened, in words.
        refusal: The answer of the last node; None if there was none.
        attempts: The number of attempts.
        silences: Why nodes gave no answer, as far as it is of a known kind.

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
        """The code in the last node's answer; None if there was no answer."""
        return None if self.refusal is None else self.refusal.code

    @property
    def problem(self) -> ProblemBody | None:
        """The whole answer of the last node, if this client can read it."""
        return None if self.refusal is None else self.refusal.problem


class Unavailable(_NoAnswer):
    """No node could serve before the deadline; nothing was done, and nothing will be."""


class OutcomeUnknown(_NoAnswer):
    """No definite answer came in time: the request may have taken effect, or may still do so.

    Asking again is safe: the same idempotency key gets the first answer again, and the same owner
    gets the same lock, unless reuse is off. A lock that was granted without an answer expires after
    its timeout.
    """


class LossReason(StrEnum):
    """The reason why something is no longer held."""

    EXPIRED = "expired"
    """Its time is over on the client's own clock: it could not be extended."""
    NOT_FOUND = "not_found"
    """The cluster does not know it any more: it expired there, or was released by force."""
    SESSION = "session"
    """The session in which it was held is over."""
    LIFETIME = "lifetime"
    """It was held for as long as ``max_lifetime`` allows."""
    RELEASED = "released"
    """It was released: nothing is wrong, but it is not held."""
    CLOSED = "closed"
    """The client was closed."""


_WHY: dict[LossReason, str] = {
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
        return f"{self.resource!r}{number} is no longer held: {_WHY[self.reason]}"


class SessionLost(LockLost):
    """A session is over; everything that was held in it is lost."""


class AlreadyHeld(GorillaError):
    """This client already holds the lock, or asks for it, under the same owner.

    The cluster would take the request for a retry and give the same lock again.
    """

    def __init__(self, resource: str, owner: str) -> None:
        super().__init__(resource, owner)
        self.resource = resource
        self.owner = owner

    @override
    def __str__(self) -> str:
        return (
            f"{self.owner!r} already holds {self.resource!r}, or is acquiring it: use that hold, "
            "or name another owner"
        )


class ForkedError(GorillaError):
    """A hold, stream or call from before a fork was used in the child process."""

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


def wrong_type(argument: str, wanted: str, value: object) -> TypeError:
    """Return the error for an argument of a wrong type; its value may be a secret."""
    return TypeError(f"{argument}: must be {wanted}, not {type(value).__name__}")


def _shown(timestamp: str) -> str:
    return f"{timestamp.replace('T', ' ')} UTC"


def _or_none(value: msgspec.UnsetType | T | None) -> T | None:
    return None if isinstance(value, msgspec.UnsetType) else value
