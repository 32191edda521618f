"""Request and response bodies for sessions."""

from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import (
    HeldLockBody,
    Metadata,
    Milliseconds,
    Owner,
    Reason,
    Resource,
    Seconds,
    SessionNumber,
    Timestamp,
    WireBody,
)
from gorilla.wire.lock_requests import AnyMetadata, RequestedSeconds


class OpenSessionBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to open a session."""

    owner: Owner
    ttl: RequestedSeconds
    """How long the session lasts after each heartbeat (seconds)."""
    metadata: AnyMetadata = UNSET


class KeepSessionBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A heartbeat request, which keeps a session alive. The body has no fields."""


class SessionBody(WireBody, frozen=True, kw_only=True):
    """A session, as its owner sees it."""

    id: Annotated[str, Meta(min_length=1)]
    """The session's id; it is a secret."""
    number: SessionNumber
    owner: Owner
    ttl: Seconds
    """How long the session lasts after each heartbeat."""
    metadata: Metadata
    created_at: Timestamp
    created_at_ms: Milliseconds | UnsetType = UNSET
    updated_at: Timestamp
    """When the session's last heartbeat arrived."""
    updated_at_ms: Milliseconds | UnsetType = UNSET
    expire_at: Timestamp
    expire_at_ms: Milliseconds | UnsetType = UNSET
    remaining: Seconds
    """Seconds until the session expires, counted from this response. 0 in a replayed response if
    the session has ended since."""


class SessionWaitBody(WireBody, frozen=True, kw_only=True):
    """A pending wait of a session."""

    resources: tuple[Resource, ...]
    any_one: bool | UnsetType = UNSET
    """Whether the session waits for any one of these locks instead of all of them."""
    position: Annotated[int, Meta(ge=1)]
    """The position in the queue; for several locks, the largest of the positions."""
    since: Timestamp
    since_ms: Milliseconds | UnsetType = UNSET
    reason: Reason | UnsetType = UNSET


class SessionStateBody(SessionBody, frozen=True, kw_only=True):
    """A session with its locks and waits."""

    locks: tuple[HeldLockBody, ...]
    """The locks that the session holds, oldest first and without their tokens."""
    waits: tuple[SessionWaitBody, ...]
    metadata_left_out: bool | UnsetType = UNSET
    """Whether the locks' metadata was left empty because the response would have been too large."""


class ListedSessionBody(WireBody, frozen=True, kw_only=True):
    """A session, as others see it: without its id, which is a secret."""

    number: SessionNumber
    owner: Owner
    ttl: Seconds
    """How long the session lasts after each heartbeat."""
    created_at: Timestamp
    created_at_ms: Milliseconds
    updated_at: Timestamp
    """When the session's last heartbeat arrived."""
    updated_at_ms: Milliseconds
    expire_at: Timestamp
    expire_at_ms: Milliseconds
    remaining: Seconds
    """Seconds until the session expires."""
    lock_count: Annotated[int, Meta(ge=0)]
    """The number of locks that the session holds."""


class SessionListBody(WireBody, frozen=True, kw_only=True):
    """The oldest sessions."""

    sessions: tuple[ListedSessionBody, ...]
    count: Annotated[int, Meta(ge=0)]
    """The total number of sessions."""
