"""The body of error responses (RFC 9457 problems), and its parts."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import (
    HolderBody,
    HolderLimit,
    LockMode,
    Milliseconds,
    Owner,
    Resource,
    RunBody,
    Seconds,
    Timestamp,
    WireBody,
)
from gorilla.wire.cluster import CheckBody
from gorilla.wire.hold_off import HoldOffBody
from gorilla.wire.job_pauses import PauseBody
from gorilla.wire.lock_views import ExplanationBody, LinkBody, LockDelayBody
from gorilla.wire.problems import FieldError, ProblemCode


class ConflictBody(WireBody, frozen=True, kw_only=True):
    """How the request conflicts with the state of a lock."""

    resource: Resource
    why: Literal["slots", "upgrade", "downgrade", "partly_held", "held_apart", "label"]
    mode: LockMode
    """The mode in which the lock is held, or requested by its waiters."""
    limit: HolderLimit | UnsetType = UNSET
    """The maximum number of holders, if the mode is exclusive."""


class BrokenRuleBody(WireBody, frozen=True, kw_only=True):
    """The policy rule that the request violated."""

    prefix: str
    """The policy's prefix."""
    rule: Literal["owners", "maxHolders"]
    allowed: int | UnsetType = UNSET
    """The maximum value that the rule allows."""


class PlaceBody(WireBody, frozen=True, kw_only=True):
    """The owner's place in the queue after a timed-out wait, and how long it stays reserved."""

    position: Annotated[int, Meta(ge=1)]
    """The position in the queue, counted from 1; for several locks, the largest of the
    positions."""
    kept_for: Seconds | UnsetType = UNSET
    """Seconds for which the place is reserved for the same owner; absent if it is not reserved."""
    kept_until: Timestamp | UnsetType = UNSET
    """When the reservation of the place expires."""
    kept_until_ms: Milliseconds | UnsetType = UNSET


class ProblemBody(WireBody, frozen=True, kw_only=True):
    """An error response in RFC 9457 format; clients should branch on ``code``."""

    type: Annotated[str, Meta(extra_json_schema={"format": "uri"})]
    title: str
    status: Annotated[int, Meta(ge=400, le=599)]
    detail: str
    code: ProblemCode
    error_message: str
    """The same text as detail."""
    request_id: str
    errors: tuple[FieldError, ...] | UnsetType = UNSET
    holder: HolderBody | UnsetType = UNSET
    retry_after: Seconds | UnsetType = UNSET
    """Seconds until a retry may succeed (for lock_held and cooling_down)."""
    remaining: Seconds | UnsetType = UNSET
    """Seconds for which the lock is still held (for timeout_too_short)."""
    reason: str | UnsetType = UNSET
    """The machine-readable reason for the refusal (for change_refused, and for starting from
    /_ready)."""
    checks: tuple[CheckBody, ...] | UnsetType = UNSET
    resource: Resource | UnsetType = UNSET
    """The lock that the problem is about, if several are possible."""
    reserved_for: Owner | UnsetType = UNSET
    """The owner that is first in the lock's queue (for lock_held)."""
    explain: ExplanationBody | UnsetType = UNSET
    """The same explanation that /explain returns (for lock_held and wait_timeout)."""
    waited: Seconds | UnsetType = UNSET
    """How many seconds the owner was in the queue, including earlier requests that kept the same
    place (for wait_timeout)."""
    place: PlaceBody | UnsetType = UNSET
    """The owner's place in the queue (for wait_timeout, unless the response is replayed)."""
    cycle: tuple[LinkBody, ...] | UnsetType = UNSET
    """The cycle of owners that wait for each other, ending at the caller (for deadlock)."""
    lock_delay: LockDelayBody | UnsetType = UNSET
    """The owner that lost the lock, and the remaining delay (for cooling_down after a lost
    hold)."""
    hold_off: HoldOffBody | UnsetType = UNSET
    """The remaining period after a restore in which no lock is granted (for recovering)."""
    done: RunBody | UnsetType = UNSET
    """The successful run: who completed it, and when (for already_done)."""
    last_attempt: RunBody | UnsetType = UNSET
    """The due time's last run, if the cluster still retains it (for attempts_exhausted)."""
    paused: PauseBody | UnsetType = UNSET
    """Until when the job is paused, by whom and why (for job_paused)."""
    schedule_warning: str | UnsetType = UNSET
    """Why this start of a scheduled job looks like a mistake; show it to a person."""
    conflict: ConflictBody | UnsetType = UNSET
    policy: BrokenRuleBody | UnsetType = UNSET
    bound: str | UnsetType = UNSET
    """The name of the limit that was reached (for quota_exceeded, and for lock_held if a shared
    lock has as many holders as the cluster allows)."""
