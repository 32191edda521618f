"""Response bodies for lock explanations, forced releases and fencing token checks."""

from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import (
    FencingToken,
    HolderIdentity,
    HolderLimit,
    LimitInForceBody,
    LockMode,
    Milliseconds,
    Owner,
    Reason,
    Resource,
    Seconds,
    Timestamp,
    WireBody,
)
from gorilla.wire.hold_off import HoldOffBody


class LinkBody(WireBody, frozen=True, kw_only=True):
    """One link in a chain of waits: an owner waits for a lock that another owner blocks."""

    owner: Owner
    waits_for: Resource
    held_by: Owner
    """Who holds the lock, or is ahead in its queue."""
    holds: bool
    """True if heldBy holds the lock; false if heldBy is only ahead in the lock's queue."""


class ExplainedHolderBody(WireBody, frozen=True, kw_only=True):
    """A holder of the lock, and the locks that it is waiting for itself."""

    owner: Owner
    identity: HolderIdentity | UnsetType = UNSET
    since: Timestamp
    since_ms: Milliseconds | UnsetType = UNSET
    until: Timestamp
    until_ms: Milliseconds | UnsetType = UNSET
    remaining: Seconds
    reason: Reason | UnsetType = UNSET
    fencing_token: FencingToken
    mode: LockMode | UnsetType = UNSET
    """The lock mode; present only if the lock is shared."""
    limit: HolderLimit | UnsetType = UNSET
    """The maximum number of holders; present only if above 1."""
    waits_for: tuple[LinkBody, ...]
    """The holder's chain of waits: which lock it waits for, who holds that, and so on."""


class LockDelayBody(WireBody, frozen=True, kw_only=True):
    """The delay before a lock is granted again, because the holder that lost it may still run."""

    owner: Owner
    """The owner that lost the lock."""
    remaining: Seconds
    """Seconds until the lock can be granted again."""


class ExplanationBody(WireBody, frozen=True, kw_only=True):
    """Why a lock is not available, and when it may be."""

    resource: Resource
    owner: Owner | None
    """The owner that the explanation is for, or null if it is for any new requester."""
    held: bool
    """Whether the lock is held."""
    position: Annotated[int, Meta(ge=1)] | None
    """The owner's place in the queue, or null if the owner is not queued."""
    ready: bool
    """Whether the owner's turn has come."""
    ahead: Annotated[int, Meta(ge=0)]
    """The number of waiters ahead of the owner."""
    holders: tuple[ExplainedHolderBody, ...]
    """The lock's holders other than the owner; a hold of the owner in another session is
    included."""
    has_it_for: Seconds | UnsetType = UNSET
    """The maximum number of seconds for which the owner still holds the lock; absent if the owner
    does not hold it."""
    first_waits_for: tuple[LinkBody, ...] | UnsetType = UNSET
    """What the first waiter in the queue is waiting for, at this lock or others, as a chain of
    waits."""
    limit_in_force: LimitInForceBody | UnsetType = UNSET
    """Present while the lock is held or waited for as a counted lock."""
    cooling: Seconds | UnsetType = UNSET
    """Seconds for which a policy still delays the next grant."""
    lock_delay: LockDelayBody | UnsetType = UNSET
    hold_off: HoldOffBody | UnsetType = UNSET
    other_spellings: tuple[Resource, ...] | UnsetType = UNSET
    """Locks in use whose names differ from this one only in percent-encoding. They are separate
    locks, so a client has probably encoded the name twice. Never present in a refusal."""
    estimate: Seconds | None
    """Estimated seconds until the owner's turn, based on the lock's recent hold times. null if too
    little is known, or if the current hold is already longer than all of them."""
    sentence: str
    """The explanation in human-readable form."""


class ReleasedHoldBody(WireBody, frozen=True, kw_only=True):
    """A hold that was force-released."""

    owner: Owner
    fencing_token: FencingToken


class ForcedBody(WireBody, frozen=True, kw_only=True):
    """The result of a forced release."""

    resource: Resource
    released: tuple[ReleasedHoldBody, ...]
    lock_delay: Seconds | UnsetType = UNSET
    """Seconds for which the lock's policy now delays the next grant."""


class FencingBody(WireBody, frozen=True, kw_only=True):
    """Whether a fencing token belongs to a current holder."""

    resource: Resource
    fencing_token: FencingToken
    current: bool
    """Whether a current holder has exactly this fencing token."""
    held: bool
    """Whether anybody holds the lock."""
    largest: FencingToken | None
    """The largest fencing token ever granted for the lock; null if none is remembered."""
