"""Request and response bodies, as JSON structs.

The API document is generated from them, and clients encode requests with them. A node parses each
request field with the rule in its type (``ParsedBy``), and reports all invalid fields at once. The
string below a field is its description in the API document.
"""

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.fields import NAME_CHARS_MAX, ParsedBy, parse_free_text, parse_owner_field

HOLDERS_MAX: Final = 1_024
"""The largest number of simultaneous holders that a lock's ``limit`` may allow."""

NO_CONTROL_CHARACTERS = r"^[^\u0000-\u001f\u007f-\u009f]*$"

Name = Annotated[str, Meta(min_length=1, max_length=NAME_CHARS_MAX, pattern=NO_CONTROL_CHARACTERS)]
Owner = Annotated[
    Name, Meta(description="Who holds or requests the lock."), ParsedBy(parse_owner_field)
]
Resource = Annotated[Name, Meta(description="The name of the lock.")]
HolderIdentity = Annotated[
    str, Meta(description="The owner's authenticated identity; absent unless access was enforced.")
]
Timestamp = Annotated[
    str,
    Meta(
        pattern=r"^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}$",
        description="UTC, without a fraction or zone suffix.",
        examples=["2025-05-04T10:11:12"],
    ),
]
Milliseconds = Annotated[
    int, Meta(ge=0, description="The same time in milliseconds since 1970 (UTC), exact.")
]
"""A time in Unix milliseconds. Every :data:`Timestamp` field has a matching field of this type, but
nodes of release 0.1.0 omit most of them."""
Metadata = Annotated[
    msgspec.Raw,
    Meta(
        extra_json_schema={"type": "array", "description": "The owner's own data."},
    ),
]
FencingToken = Annotated[
    int,
    Meta(
        ge=1,
        description="The grant's number. Protected systems refuse anything smaller than the "
        "largest that they have seen.",
    ),
]
Seconds = Annotated[
    int | float, Meta(description="Seconds: an integer if whole, otherwise with three decimals.")
]
LockMode = Annotated[
    Literal["exclusive", "shared"],
    Meta(
        description="shared: any number of owners may hold the lock at once, as long as all of "
        "them use this mode."
    ),
]
HolderLimit = Annotated[
    int,
    Meta(ge=1, le=HOLDERS_MAX, description="The maximum number of simultaneous holders."),
]
SessionNumber = Annotated[
    int, Meta(ge=1, description="Public number of the session that the lock belongs to.")
]
Reason = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=NAME_CHARS_MAX,
        pattern=NO_CONTROL_CHARACTERS,
        description="The purpose, as free text. It is visible to other callers.",
    ),
    ParsedBy(parse_free_text),
]
RepeatedFlag = Annotated[
    bool,
    Meta(
        description="In acquire responses. true: the owner already held the lock, so another job "
        "with the same owner name may be running. false, only if the request has reuse or its "
        "Idempotency-Key names an instance: it began the hold, or an attempt under its key did."
    ),
]
Label = Annotated[
    Name,
    Meta(description="Identifies work that must be done only once, such as a date or a version."),
]
Checkpoint = Annotated[
    msgspec.Raw,
    Meta(extra_json_schema={"description": "The JSON value that a holder of the lock saved last."}),
]
CheckpointLabel = Annotated[
    Name,
    Meta(
        description="The label of the hold that saved the checkpoint. If it equals onceFor, the "
        "checkpoint is from an earlier attempt at the same work."
    ),
]
DueAt = Annotated[Timestamp, Meta(description="The due time of the run, if it has a schedule.")]
WorkOutcome = Annotated[
    Literal["succeeded", "failed"], Meta(description="The work's outcome, as its holder reported.")
]
ExitCode = Annotated[int, Meta(ge=0, description="The exit code of the work.")]
Signal = Annotated[str, Meta(description="The signal that ended the work.")]


class WireBody(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """Base class of all request and response bodies; field names are camel case in JSON."""


class ReleaseRequestBody(WireBody, frozen=True, kw_only=True):
    """A request that the holder release the lock."""

    by: Owner
    """The owner that requested the release."""
    reason: Reason | UnsetType = UNSET
    at: Timestamp
    at_ms: Milliseconds | UnsetType = UNSET


class CheckpointBody(WireBody, frozen=True, kw_only=True):
    """A checkpoint: a value that a holder saves with a lock, and that later holders receive."""

    resource: Resource
    checkpoint: Checkpoint
    saved_by: Owner
    saved_at: Timestamp
    saved_at_ms: Milliseconds
    fencing_token: FencingToken
    label: CheckpointLabel | UnsetType = UNSET

    @property
    def value(self) -> Any:  # noqa: ANN401  whatever was saved
        """The checkpoint, decoded."""
        return msgspec.json.decode(self.checkpoint)


class RunBody(WireBody, frozen=True, kw_only=True):
    """One execution of run-once work: a hold of a lock for a label (onceFor), and how it ended."""

    label: Label
    owner: Owner
    fencing_token: FencingToken
    at: Timestamp
    """When the hold ended."""
    at_ms: Milliseconds
    outcome: Literal["succeeded", "failed", "lost", "unknown"]
    """How the run ended. lost: the hold expired, or was force-released. unknown: the hold was
    released without an outcome. Only succeeded marks the label as done."""
    exit_code: ExitCode | UnsetType = UNSET
    signal: Signal | UnsetType = UNSET


class LockBody(WireBody, frozen=True, kw_only=True):
    """A held lock as its owner sees it, including the token."""

    id: Annotated[int, Meta(ge=1)]
    """The unique number of this grant; numbers are never reused."""
    owner: Owner
    resource: Resource
    token: Annotated[str, Meta(min_length=1)]
    """The secret that authorises extending and releasing the hold; extending replaces it."""
    timeout: Seconds
    """Seconds for which the lock is still held, counted from this response. 0 in a replayed
    response if the hold has ended since."""
    metadata: Metadata
    created_at: Timestamp
    created_at_ms: Milliseconds | UnsetType = UNSET
    updated_at: Timestamp
    updated_at_ms: Milliseconds | UnsetType = UNSET
    expire_at: Timestamp
    expire_at_ms: Milliseconds | UnsetType = UNSET
    fencing_token: FencingToken
    mode: LockMode | UnsetType = UNSET
    """The lock mode; present only if the lock is shared."""
    limit: HolderLimit | UnsetType = UNSET
    """The maximum number of holders; present only if above 1."""
    session: SessionNumber | UnsetType = UNSET
    waited: Seconds | UnsetType = UNSET
    """How many seconds the owner waited for the lock; absent if the owner did not wait."""
    reason: Reason | UnsetType = UNSET
    release_requested: ReleaseRequestBody | UnsetType = UNSET
    repeated: RepeatedFlag | UnsetType = UNSET
    checkpoint: Checkpoint | UnsetType = UNSET
    checkpoint_saved_by: Owner | UnsetType = UNSET
    checkpoint_saved_at: Timestamp | UnsetType = UNSET
    checkpoint_saved_at_ms: Milliseconds | UnsetType = UNSET
    checkpoint_label: CheckpointLabel | UnsetType = UNSET
    once_for: Label | UnsetType = UNSET
    """The run-once label of the hold; absent in the response to an extension."""
    due_at: DueAt | UnsetType = UNSET
    due_at_ms: Milliseconds | UnsetType = UNSET
    failed_run: RunBody | UnsetType = UNSET
    """The job's last run, if it failed in an earlier period; present only if the request has the
    Gorilla-Period header. This hold is not a retry of that run."""
    schedule_warning: str | UnsetType = UNSET
    """Why this start of a scheduled job looks like a mistake; show it to a person."""


class LimitInForceBody(WireBody, frozen=True, kw_only=True):
    """The limit that decides about the next grant of a counted lock, and where it comes from."""

    limit: Annotated[int, Meta(ge=1)]
    """The lock is not granted while this many hold it. After a limit was lowered, more may."""
    policy: str | UnsetType = UNSET
    """The prefix of the policy that sets the limit. If absent, the limit is the smallest that the
    holders and the first waiter requested."""


class HeldLockBody(WireBody, frozen=True, kw_only=True):
    """A held lock as other callers see it: without its token."""

    id: Annotated[int, Meta(ge=1)]
    owner: Owner
    identity: HolderIdentity | UnsetType = UNSET
    resource: Resource
    timeout: Seconds
    metadata: Metadata
    created_at: Timestamp
    created_at_ms: Milliseconds | UnsetType = UNSET
    updated_at: Timestamp
    updated_at_ms: Milliseconds | UnsetType = UNSET
    expire_at: Timestamp
    expire_at_ms: Milliseconds | UnsetType = UNSET
    fencing_token: FencingToken
    mode: LockMode | UnsetType = UNSET
    """The lock mode; present only if the lock is shared."""
    limit: HolderLimit | UnsetType = UNSET
    """The maximum number of holders; present only if above 1."""
    session: SessionNumber | UnsetType = UNSET
    waited: Seconds | UnsetType = UNSET
    """How many seconds the owner waited for the lock; absent if the owner did not wait."""
    reason: Reason | UnsetType = UNSET
    release_requested: ReleaseRequestBody | UnsetType = UNSET
    holders: Annotated[int, Meta(ge=2)] | UnsetType = UNSET
    """The number of holders; present only in lists, for a lock with several holders."""
    waiting: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """The number of waiters; present only in lists, for a lock that has waiters."""
    limit_in_force: LimitInForceBody | UnsetType = UNSET
    """Present only in lists, for a counted lock."""


class LockListBody(WireBody, frozen=True, kw_only=True):
    """Held locks in the order of their names."""

    locks: tuple[HeldLockBody, ...]
    cursor: str | None
    """The cursor for the next page; null on the last page. With the owner filter, a page before the
    last may be short or empty."""


class WaiterBody(WireBody, frozen=True, kw_only=True):
    """An owner that waits in a lock's queue."""

    owner: Owner
    identity: HolderIdentity | UnsetType = UNSET
    position: Annotated[int, Meta(ge=1)]
    since: Timestamp
    since_ms: Milliseconds | UnsetType = UNSET
    reason: str | None = None
    mode: LockMode | UnsetType = UNSET
    """The requested lock mode; present only if it is shared."""
    limit: HolderLimit | UnsetType = UNSET
    """The maximum number of holders; present only if above 1."""
    session: SessionNumber | UnsetType = UNSET
    resources: tuple[Resource, ...] | UnsetType = UNSET
    """All locks that the waiter requests together, if there are several."""
    any_of: tuple[Resource, ...] | UnsetType = UNSET
    """The candidate locks, if the waiter takes whichever of several is free first."""
    ready: bool | UnsetType = UNSET
    """Whether the waiter's turn has come, so that the lock is reserved for this waiter."""


class QueueBody(WireBody, frozen=True, kw_only=True):
    """A lock's queue: its length and its first waiter."""

    resource: Resource
    waiting: Annotated[int, Meta(ge=1)]
    owner: Owner
    reason: Reason | UnsetType = UNSET
    since: Timestamp
    since_ms: Milliseconds
    any_of: tuple[Resource, ...] | UnsetType = UNSET
    """The locks that these waiters accept as alternatives, without those that the caller may not
    see. Present only in the queues of an overview."""
    why: str | UnsetType = UNSET
    """Why the lock is not granted, in words. Present only in the unheldQueues of an overview."""


class ConcernBody(WireBody, frozen=True, kw_only=True):
    """Why a lock needs attention."""

    resource: Resource
    kind: Literal["silent", "overdue", "failed"]
    """The kind of concern. silent: the lock has waiters, and the holder has shown no activity for a
    long time. overdue: the lock has been held far longer than usual. failed: its
    last run for a label failed or was lost, even if the next run is in progress."""
    owner: Owner
    fencing_token: FencingToken
    since: Timestamp
    """When the concern began: the holder's last activity (silent), the grant (overdue), or the end
    of the run (failed)."""
    since_ms: Milliseconds
    length: Seconds | UnsetType = UNSET
    """How many seconds the holder has been silent, or has held the lock."""
    usual_min: Seconds | UnsetType = UNSET
    """The lower bound of the lock's usual hold time in seconds, if known."""
    usual_max: Seconds | UnsetType = UNSET
    """The upper bound of the lock's usual hold time in seconds, if known."""
    queue: QueueBody | UnsetType = UNSET
    run: RunBody | UnsetType = UNSET


class LockStateBody(WireBody, frozen=True, kw_only=True):
    """The state of one lock, held or free."""

    resource: Resource
    held: bool
    """Whether the lock is held."""
    mode: LockMode
    limit: Annotated[int, Meta(ge=1)]
    """The maximum number of simultaneous holders, as the first holder or waiter requested it."""
    limit_in_force: LimitInForceBody | UnsetType = UNSET
    """Present while the lock is held or waited for as a counted lock."""
    holders: tuple[HeldLockBody, ...]
    waiters: tuple[WaiterBody, ...]
    more_waiters: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """The number of further waiters, which the list omits."""
    fencing_token: FencingToken | None
    """The largest fencing token ever granted for the lock; null if none is remembered."""
    checkpoint: CheckpointBody | UnsetType = UNSET
    last_run: RunBody | UnsetType = UNSET
    """The most recent finished run, which is a hold for a label (onceFor)."""
    concern: ConcernBody | UnsetType = UNSET


class HolderBody(WireBody, frozen=True, kw_only=True):
    """The holder of the requested lock."""

    owner: Owner
    expire_at: Timestamp
    expire_at_ms: Milliseconds | UnsetType = UNSET
    fencing_token: FencingToken


keep_old_names(__name__)
