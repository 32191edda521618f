"""Response bodies for incidents: elections, lost members and deadlocks."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import Milliseconds, Owner, Resource, Timestamp, WireBody
from gorilla.wire.history import CompleteSinceTimestamp

IncidentKind = Literal["election", "member_lost", "member_back", "deadlock"]


class IncidentBody(WireBody, frozen=True, kw_only=True):
    """Something that happened to the cluster, or a wait that was refused as a deadlock."""

    id: Annotated[int, Meta(ge=0)]
    """The incident's unique id, the same on every node."""
    kind: IncidentKind
    """The kind of incident. election: a new leader took over at lastAt; there had been no leader
    since firstAt. member_lost: the connection to a member broke. member_back: the member is
    connected again. deadlock: a wait for a lock was refused, because it would never end."""
    node: str
    """The node that observed the incident."""
    leader: str | UnsetType = UNSET
    """The new leader, if the incident is an election."""
    previous_leader: str | UnsetType = UNSET
    """The previous leader, if the incident is an election; absent if unknown."""
    member: str | UnsetType = UNSET
    """The member that was lost or came back."""
    resource: Resource | UnsetType = UNSET
    owner: Owner | UnsetType = UNSET
    holder: str | UnsetType = UNSET
    """The owner that holds the lock or is ahead in its queue, if the incident is a deadlock."""
    count: Annotated[int, Meta(ge=1)]
    """The number of occurrences between firstAt and lastAt."""
    first_at: Timestamp
    first_at_ms: Milliseconds
    last_at: Timestamp
    last_at_ms: Milliseconds


class IncidentsBody(WireBody, frozen=True, kw_only=True):
    """Incidents, newest first by their start time."""

    incidents: tuple[IncidentBody, ...]
    cursor: str | None
    """The cursor for the next page; null on the last page."""
    source: Literal["database", "node"]
    """Where the incidents come from. database: the incidents of all nodes. node: only the incidents
    that the responding node observed since it started."""
    detail: str | UnsetType = UNSET
    """Why the database was not available; present only if source is node."""
    complete_since: CompleteSinceTimestamp | UnsetType = UNSET
    complete_since_ms: Milliseconds | UnsetType | None = UNSET
