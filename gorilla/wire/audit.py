"""The bodies of the audit trail."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import Milliseconds, Timestamp, WireBody
from gorilla.wire.history import CompleteSinceTimestamp


class AuditRecordBody(WireBody, frozen=True, kw_only=True):
    """An audit record: one privileged action, or all access refusals of one kind at one node."""

    id: Annotated[int, Meta(ge=0)]
    """The record's unique id, the same on every node."""
    node: str
    """The node that received the requests."""
    kind: Literal["act", "refused", "warned"]
    """The kind of record. act: a caller used the break or operate right, or tried to. refused:
    requests without the required right. warned: such requests that were served, because access
    control is not enforced yet."""
    identity: str | None
    """The authenticated identity; null if there is none."""
    address: str | None
    """The request's source address; behind a load balancer, the balancer's address."""
    operation: str
    """The operation id of the audited request."""
    right: Literal["look", "lock", "break", "operate"] | UnsetType = UNSET
    """The access right that the caller lacked; absent if the caller had no valid token."""
    target: str | UnsetType = UNSET
    """The name of the affected lock, prefix, member or token. An empty prefix means all locks."""
    by: str | UnsetType = UNSET
    """The caller's self-reported name."""
    reason: str | UnsetType = UNSET
    """The caller's reason for an action; for refusals, the error message."""
    outcome: str | UnsetType = UNSET
    """The outcome of an audited action: done, or the problem code of the response."""
    count: Annotated[int, Meta(ge=1)]
    """The number of occurrences between firstAt and lastAt."""
    first_at: Timestamp
    first_at_ms: Milliseconds
    last_at: Timestamp
    last_at_ms: Milliseconds


class AuditBody(WireBody, frozen=True, kw_only=True):
    """Records of the audit trail, newest first by their start time."""

    records: tuple[AuditRecordBody, ...]
    cursor: str | None
    """The cursor for the next page; null on the last page."""
    node: str
    """The responding node."""
    source: Literal["database", "node"]
    """Where the records come from. database: the records of all nodes. node: only the responding
    node's records since it started; query every member for the rest."""
    detail: str | UnsetType = UNSET
    """Why the database was not available; present only if source is node."""
    since: Timestamp
    """When the responding node started."""
    since_ms: Milliseconds
    lost: Annotated[int, Meta(ge=0)]
    """The number of records that the responding node had to drop: because the database was down for
    too long or, without a database, to free memory."""
    complete_since: CompleteSinceTimestamp | UnsetType = UNSET
    complete_since_ms: Milliseconds | UnsetType | None = UNSET
