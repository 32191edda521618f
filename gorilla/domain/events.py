"""The events that watchers of the lock table receive, numbered consecutively across the cluster.

Events contain no secrets, so the right to watch does not allow a release. Every event begins with
the same fields; ``now_ms`` is cluster time, ``wall_ms`` wall time for display. A ``holder`` may
have an identity (:mod:`gorilla.domain.holders`).
"""

from enum import StrEnum

import msgspec

from gorilla.domain.holders import HOLDER_PART_SEPARATOR, owner_of
from gorilla.domain.structs import ReplicatedStruct


class WaitLink(ReplicatedStruct, frozen=True):
    """A link in a chain of waits: ``holder`` blocks ``waiter`` at ``lock``."""

    waiter: str
    lock: str
    holder: str
    holds: bool
    """Whether ``holder`` holds the lock; otherwise ``holder`` is ahead in the queue."""


def make_link(waiter: str, lock: str, holder: str, holds: bool) -> WaitLink:  # noqa: FBT001  as in Link
    """Return a link that names owners only, without identities or instances."""
    if HOLDER_PART_SEPARATOR in waiter:
        waiter = owner_of(waiter)
    if HOLDER_PART_SEPARATOR in holder:
        holder = owner_of(holder)
    return WaitLink(waiter, lock, holder, holds)


class WaitEndReason(StrEnum):
    """Why a waiter left a queue without being granted that lock."""

    TIMEOUT = "timeout"
    """The wait timed out."""
    HUNG_UP = "hung_up"
    """The caller closed the connection."""
    NODE_LOST = "node_lost"
    """The caller's node sent no heartbeat for too long."""
    UNCLAIMED = "unclaimed"
    """The waiter's turn came, but its node did not claim the lock in time."""
    REPLACED = "replaced"
    """A newer request of the same owner replaced the wait, or the waiter queued again behind an
    earlier due time of its job."""
    SESSION_ENDED = "session_ended"
    """The waiter's session was closed or expired."""
    REFUSED = "refused"
    """The waiter's turn came, but a policy, a limit or the terms of a job refused the grant; or
    a policy change left the wait deadlocked. Below cluster version 4, also used instead of
    ``ALREADY_DONE``."""
    ALREADY_DONE = "already_done"
    """Another holder has completed the work for the same label."""
    GOT_ANOTHER = "got_another"
    """The request was for any one of several locks, and was granted a different lock."""


class _LockEventBase(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leading fields of every event that concerns one lock and one owner."""

    number: int
    now_ms: int
    wall_ms: int
    lock: str
    holder: str


class Acquired(_LockEventBase, frozen=True, tag=1, gc=False):
    """A new lease began."""

    fencing_token: int
    ttl_ms: int
    """The ttl of the lease, or 0 if it lasts as long as its session."""
    slots: int = 1
    """The lock mode: 1 for exclusive, 0 for shared, or the holder limit of a counted lock."""
    session: int = 0
    """Public number of the lease's session, or 0 if it has no session."""
    waited_ms: int = 0
    """The time in the queue."""
    reason: str = ""
    ticket: int = 0
    """Ticket of the wait that led to this grant, or 0 if the lock was granted immediately."""


class Extended(_LockEventBase, frozen=True, tag=2, gc=False):
    """A lease was extended to ``ttl_ms`` from now, by a renewal or by a repeated acquire."""

    fencing_token: int
    ttl_ms: int


class ReleasedEvent(_LockEventBase, frozen=True, tag=3, gc=False):
    """A holder released a lease, or ended its session."""

    fencing_token: int
    held_ms: int = 0
    session: int = 0
    """Number of the session that was ended, or 0 if the lease itself was released."""


class Expired(_LockEventBase, frozen=True, tag=4, gc=False):
    """A lease expired; ``now_ms`` is the time at which the table ended it, not its deadline."""

    fencing_token: int
    held_ms: int = 0
    session: int = 0
    """Number of the session that expired, or 0 if the lease itself expired."""


class ForceReleasedEvent(_LockEventBase, frozen=True, tag=5, gc=False):
    """An operator ended a lease."""

    fencing_token: int
    held_ms: int
    reason: str
    by: str


class HoldRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A description of the hold that blocks a waiter."""

    holder: str
    since_wall_ms: int
    until_wall_ms: int
    """When the hold ends at the latest, unless it is extended."""
    reason: str = ""


class QueuedEvent(_LockEventBase, frozen=True, tag=6, gc=False):
    """``holder`` began to wait for a lock."""

    ticket: int
    """Number of the wait; a wait for several locks has the same ticket in each queue."""
    slots: int
    position: int
    """Position in this lock's queue, starting at 1."""
    wait_ms: int
    blocked_by: tuple[str, ...]
    """Owners that block this waiter, as holders or earlier waiters; at most ten."""
    reason: str = ""
    held: HoldRecord | None = None
    """The hold that ends first, unless it is extended."""
    chain: tuple[WaitLink, ...] = ()
    """The chain of blockers of the first owner in ``blocked_by``, if that owner is waiting too."""


class LeftEvent(_LockEventBase, frozen=True, tag=7, gc=False):
    """A waiter left the queue of a lock without being granted the lock."""

    ticket: int
    waited_ms: int
    why: WaitEndReason


class ReleaseAsked(_LockEventBase, frozen=True, tag=8, gc=False):
    """Somebody asked a holder to release its lock."""

    fencing_token: int
    by: str
    reason: str


class MembersChanged(msgspec.Struct, frozen=True, array_like=True, tag=9, gc=False):
    """The members of the cluster changed. This event has no lock and no holder."""

    number: int
    now_ms: int
    wall_ms: int
    members: tuple[str, ...]


class GapLifted(_LockEventBase, frozen=True, tag=10, gc=False):
    """An operator, named in ``holder``, ended a gap between grants or a lock delay early."""

    fencing_token: int
    """Identifies this event among the holds in the history; no lease has this token."""
    reason: str


class AcquiredWithLabel(Acquired, frozen=True, tag=40, gc=False):
    """A new lease with a run-once label; a subclass, so ``Acquired`` is encoded as before."""

    label: str = ""


class AcquiredJob(AcquiredWithLabel, frozen=True, tag=60, gc=False):
    """A new lease for a periodic or scheduled job, from cluster version 4 on.

    The history stores these fields, so that a restore can carry the run over.
    """

    period_s: int = 0
    due_wall_ms: int = 0
    zone: str = ""
    grace_ms: int = 0


class ReleasedWithOutcome(ReleasedEvent, frozen=True, tag=41, gc=False):
    """A holder released a lease and reported the outcome of its work."""

    succeeded: bool = False
    exit_code: int | None = None
    signal: str = ""
    label: str = ""


class ReleasedWithFailure(ReleasedWithOutcome, frozen=True, tag=61, gc=False):
    """A release that said why its work failed. The text is for the history, not for watchers."""

    failure: str = ""

    def without_text(self) -> ReleasedWithOutcome:
        return ReleasedWithOutcome(*msgspec.structs.astuple(self)[:-1])


class CheckpointSaved(_LockEventBase, frozen=True, tag=42, gc=False):
    """A holder saved the checkpoint of its lock."""

    fencing_token: int
    size: int
    """Size of the checkpoint in bytes, or 0 if the checkpoint was removed."""


class CheckpointDeleted(_LockEventBase, frozen=True, tag=43, gc=False):
    """An operator deleted the checkpoint that ``holder`` had saved."""

    by: str
    reason: str


class LabelForgotten(_LockEventBase, frozen=True, tag=44, gc=False):
    """A lock's recorded runs for a label were deleted; ``holder`` performed the last of them."""

    label: str
    """The label whose runs were forgotten, or empty for all labels."""
    by: str
    reason: str


LockEvent = (
    Acquired
    | Extended
    | ReleasedEvent
    | Expired
    | ForceReleasedEvent
    | QueuedEvent
    | LeftEvent
    | ReleaseAsked
    | GapLifted
    | AcquiredWithLabel
    | AcquiredJob
    | ReleasedWithOutcome
    | ReleasedWithFailure
    | CheckpointSaved
    | CheckpointDeleted
    | LabelForgotten
)
"""Any event that concerns one lock and one owner, and so has ``lock`` and ``holder``."""

Event = LockEvent | MembersChanged
