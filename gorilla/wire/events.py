"""The event stream: the body of each event type, and parsers for its query parameters."""

from collections.abc import Mapping
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.bodies import (
    ExitCode,
    FencingToken,
    Label,
    Milliseconds,
    Owner,
    Resource,
    Seconds,
    Signal,
    Timestamp,
    WireBody,
    WorkOutcome,
)
from gorilla.wire.fields import FieldRuleError, bounded_int
from gorilla.wire.lock_views import LinkBody

EVENT_NUMBER_MAX: Final = (1 << 53) - 1
"""The largest integer that every JSON parser represents exactly."""

EventNumber = Annotated[
    int,
    Meta(
        ge=1,
        le=EVENT_NUMBER_MAX,
        description="Increases by one with each event, and is the same on every node; the id of "
        "the event in the stream.",
    ),
]
SessionNumber = Annotated[int, Meta(ge=1, description="Public number of its session.")]
LockMode = Annotated[
    Literal["exclusive", "shared"],
    Meta(description="shared: any number may hold it at once. exclusive: at most limit."),
]
HolderLimit = Annotated[
    int, Meta(ge=1, description="How many may hold it at once; absent if it is shared.")
]
Reason = Annotated[str, Meta(description="The reason given; absent if there was none.")]


class _EventBase(WireBody, frozen=True, kw_only=True):
    """The fields common to all events."""

    number: EventNumber
    at: Timestamp
    at_ms: Milliseconds


class _LockEventBase(_EventBase, frozen=True, kw_only=True):
    """The fields common to all events about a lock."""

    resource: Resource
    owner: Owner


class _HoldEventBase(_LockEventBase, frozen=True, kw_only=True):
    """The fields common to all events about a hold."""

    fencing_token: FencingToken


class AcquiredEventBody(
    _HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="acquired"
):
    """A lock was granted."""

    mode: LockMode
    limit: HolderLimit | UnsetType = UNSET
    timeout: Seconds | UnsetType = UNSET
    """The duration of the lease in seconds; absent if the hold lasts as long as its session."""
    expire_at: Timestamp | UnsetType = UNSET
    expire_at_ms: Milliseconds | UnsetType = UNSET
    session: SessionNumber | UnsetType = UNSET
    waited: Seconds
    """Time that the request spent in the queue (seconds)."""
    ticket: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """The number of the wait that preceded the grant; absent if the owner did not wait."""
    reason: Reason | UnsetType = UNSET
    once_for: Label | UnsetType = UNSET


class ExtendedEventBody(
    _HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="extended"
):
    """A hold was extended."""

    timeout: Seconds | UnsetType = UNSET
    """The new duration of the lease in seconds, counted from this event."""
    expire_at: Timestamp | UnsetType = UNSET
    expire_at_ms: Milliseconds | UnsetType = UNSET


class ReleasedEventBody(
    _HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="released"
):
    """The owner released the lock, or ended the session of the hold."""

    held: Seconds
    """How many seconds the lock was held."""
    session: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """If the lock was released because its session was ended, the number of that session."""
    outcome: WorkOutcome | UnsetType = UNSET
    exit_code: ExitCode | UnsetType = UNSET
    signal: Signal | UnsetType = UNSET
    once_for: Label | UnsetType = UNSET
    """The label of the hold; present only together with outcome."""


class ExpiredEventBody(_HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="expired"):
    """A hold expired."""

    held: Seconds
    session: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """If the hold ended because its session expired, the number of that session."""


class ForcedEventBody(_HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="forced"):
    """An operator force-released a hold."""

    held: Seconds
    reason: Reason
    by: str | UnsetType = UNSET
    """Who forced the release; absent if not given."""


class HeldBody(WireBody, frozen=True, kw_only=True):
    """A hold that blocks a waiter."""

    owner: Owner
    since: Timestamp
    since_ms: Milliseconds | UnsetType = UNSET
    until: Timestamp
    """When the hold ends at the latest, unless it is extended."""
    until_ms: Milliseconds | UnsetType = UNSET
    reason: Reason | UnsetType = UNSET


class QueuedEventBody(_LockEventBase, frozen=True, kw_only=True, tag_field="type", tag="queued"):
    """An owner joined the queue of a lock."""

    ticket: Annotated[int, Meta(ge=1)]
    """The number that identifies the wait; the same for all locks of one request."""
    mode: LockMode
    limit: HolderLimit | UnsetType = UNSET
    position: Annotated[int, Meta(ge=1)]
    wait: Seconds
    """The maximum number of seconds that the owner will wait, including the time for which its
    place in the queue stays reserved."""
    blocked_by: tuple[str, ...]
    """The owners that block the waiter, because they hold the lock or are ahead in the queue; ten
    at most."""
    reason: Reason | UnsetType = UNSET
    held: HeldBody | UnsetType = UNSET
    """The current hold that will end first; absent if the lock is free."""
    chain: tuple[LinkBody, ...] | UnsetType = UNSET
    """The chain of waits behind the first blocking owner: the lock that it waits for, who blocks
    that lock, and so on. Absent if that owner is not waiting."""


class LeftEventBody(_LockEventBase, frozen=True, kw_only=True, tag_field="type", tag="left"):
    """An owner left the queue without the lock; with ``got_another``, it got a different lock."""

    ticket: Annotated[int, Meta(ge=1)]
    waited: Seconds
    why: Literal[
        "timeout",
        "hung_up",
        "node_lost",
        "unclaimed",
        "replaced",
        "session_ended",
        "refused",
        "got_another",
    ]
    already_done: bool | UnsetType = UNSET
    """Whether the wait ended because another holder completed the same run-once work (label or due
    time). This is not a failure, although the why field is then refused."""


class ReleaseRequestedEventBody(
    _HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="release_requested"
):
    """The holder (``owner``) was asked to release the lock."""

    by: str
    reason: Reason | UnsetType = UNSET


class GapLiftedEventBody(
    _LockEventBase, frozen=True, kw_only=True, tag_field="type", tag="gap_lifted"
):
    """A caller (``owner``) ended a lock's grant delay (``minGap`` or ``lockDelay``) early."""

    reason: Reason


class CheckpointSavedEventBody(
    _HoldEventBase, frozen=True, kw_only=True, tag_field="type", tag="checkpoint_saved"
):
    """The holder saved the checkpoint of its lock, or removed it."""

    size: Annotated[int, Meta(ge=0)]
    """The size of the value in bytes; 0 if it was removed."""


class _DeletionEventBase(_LockEventBase, frozen=True, kw_only=True):
    """The fields common to events that report a deletion."""

    by: str | UnsetType = UNSET
    """Who requested the deletion; absent if not given."""
    reason: Reason | UnsetType = UNSET


class CheckpointDeletedEventBody(
    _DeletionEventBase, frozen=True, kw_only=True, tag_field="type", tag="checkpoint_deleted"
):
    """An operator deleted the checkpoint that ``owner`` had saved."""


class LabelForgottenEventBody(
    _DeletionEventBase, frozen=True, kw_only=True, tag_field="type", tag="label_forgotten"
):
    """A lock's completed run-once labels were deleted or aged out; ``owner`` did the last run."""

    once_for: Label | UnsetType = UNSET
    """The forgotten label; absent if all labels were forgotten."""


class MemberEventBody(_EventBase, frozen=True, kw_only=True, tag_field="type", tag="member"):
    """The cluster's membership changed."""

    members: tuple[str, ...]
    """All members after the change."""


class GapEventBody(WireBody, frozen=True, kw_only=True, tag_field="type", tag="gap"):
    """A marker for missing events: the reader's view of the locks may be out of date."""

    from_: Annotated[int, Meta(ge=0)] = msgspec.field(name="from")
    """The number of the first missing event."""
    to: Annotated[int, Meta(ge=0)]
    """The number of the last missing event."""
    reason: Literal["history", "unknown_id"]
    """Why events are missing. history: this node no longer retains these events. unknown_id: no
    event of this cluster has the number; it comes from another cluster."""
    detail: str
    """Advice on how to recover."""


class PositionEventBody(WireBody, frozen=True, kw_only=True, tag_field="type", tag="position"):
    """A progress marker, sent when no event matched the filter; its id is the resume position."""

    number: Annotated[int, Meta(ge=0)]
    """The number of the last event that was examined."""


EventBody = (
    AcquiredEventBody
    | ExtendedEventBody
    | ReleasedEventBody
    | ExpiredEventBody
    | ForcedEventBody
    | QueuedEventBody
    | LeftEventBody
    | ReleaseRequestedEventBody
    | GapLiftedEventBody
    | CheckpointSavedEventBody
    | CheckpointDeletedEventBody
    | LabelForgottenEventBody
    | MemberEventBody
)
"""The body of any real event, as opposed to a gap or position marker."""

StreamBody = EventBody | GapEventBody | PositionEventBody
"""The body of any message in the event stream."""

EVENT_BODIES: Final[Mapping[str, type[msgspec.Struct]]] = {
    "acquired": AcquiredEventBody,
    "extended": ExtendedEventBody,
    "released": ReleasedEventBody,
    "expired": ExpiredEventBody,
    "forced": ForcedEventBody,
    "queued": QueuedEventBody,
    "left": LeftEventBody,
    "release_requested": ReleaseRequestedEventBody,
    "gap_lifted": GapLiftedEventBody,
    "checkpoint_saved": CheckpointSavedEventBody,
    "checkpoint_deleted": CheckpointDeletedEventBody,
    "label_forgotten": LabelForgottenEventBody,
    "member": MemberEventBody,
}
"""The body class of each event type that a query can filter by."""

STREAM_BODIES: Final[Mapping[str, type[msgspec.Struct]]] = {
    **EVENT_BODIES,
    "gap": GapEventBody,
    "position": PositionEventBody,
}

parse_event_number: Final = bounded_int(0, EVENT_NUMBER_MAX)
"""Parses an event number; 0 is the position before the first event."""


def parse_event_types(text: str) -> frozenset[str]:
    """Parse a comma-separated list of event types."""
    types = frozenset(part.strip() for part in text.split(","))
    if not types <= EVENT_BODIES.keys():
        raise FieldRuleError(
            f"must be one or more of these, separated by commas: {', '.join(EVENT_BODIES)}"
        )
    return types


keep_old_names(__name__)
