"""The outcomes of commands. A refusal is a value, never an exception."""

from enum import StrEnum

import msgspec

from gorilla.domain.events import WaitEndReason, WaitLink
from gorilla.domain.structs import ReplicatedStruct


class MismatchKind(StrEnum):
    """How a request conflicts with the way in which a lock is held or waited for."""

    SLOTS = "slots"
    """Others hold the lock, or wait for it, with a different limit."""
    UPGRADE = "upgrade"
    """The caller holds the lock in shared mode and requests it exclusively."""
    DOWNGRADE = "downgrade"
    """The caller holds the lock exclusively and requests it in shared mode."""
    PARTLY_HELD = "partly_held"
    """The caller holds only some of the requested locks."""
    HELD_APART = "held_apart"
    """The caller holds all of the locks, but they were not granted as exactly this group."""
    LABEL = "label"
    """The caller holds the lock, but not for the requested label."""


class PolicyRule(StrEnum):
    """The rule of a policy that refused a request."""

    OWNERS = "owners"
    HOLDERS = "holders_max"


class ReleaseRequest(ReplicatedStruct, frozen=True):
    """A request that the holder release its lock."""

    by: str
    reason: str
    wall_ms: int


class Lease(ReplicatedStruct, frozen=True):
    """The right of ``holder`` to ``lock`` until ``expires_at_ms``. Immutable."""

    lock: str
    holder: str
    secret: str
    fencing_token: int
    """Number of the grant, strictly increasing over the whole cluster; also its ``id``."""
    ttl_ms: int
    """The time promised to the holder at the last grant or renewal."""
    expires_at_ms: int
    """Cluster time at which the lease expires, or ``NEVER_MS`` if it ends only with its session.
    This is later than promised by the clock drift allowance."""
    metadata: bytes
    created_wall_ms: int
    updated_wall_ms: int
    expires_wall_ms: int
    restored: bool = False
    """Whether the lease was restored from a backup and its holder has not renewed it since."""
    slots: int = 1
    """The lock mode: 1 for exclusive, 0 for shared, or the holder limit of a counted lock."""
    session: int = 0
    """Number of the session that the lease ends with, or 0 if it has no session."""
    group: str = ""
    """The secret of the lease's group, or empty if the lease was granted alone."""
    granted_ms: int = 0
    """Cluster time of its grant."""
    waited_ms: int = 0
    reason: str = ""
    release_request: ReleaseRequest | None = None
    """The latest request that the holder release the lock."""
    is_known: bool = False
    """Whether the holder has reacquired or extended the lease, which proves that it received the
    grant."""


class Granted(ReplicatedStruct, frozen=True, tag=1):
    """The caller has the lease: a new grant, or its existing lease if ``is_new`` is false."""

    lease: Lease
    remaining_ms: int
    is_new: bool


class Renewed(ReplicatedStruct, frozen=True, tag=2):
    """The lease was renewed, under its new secret."""

    lease: Lease
    remaining_ms: int


class Released(ReplicatedStruct, frozen=True, tag=3):
    fencing_token: int


class Held(ReplicatedStruct, frozen=True, tag=4):
    """Refused: the lock is held. Of several holders, this describes the one that expires first."""

    holder: str
    fencing_token: int
    expires_wall_ms: int
    remaining_ms: int
    lock: str = ""
    """The lock that is held, if several were requested."""


class NotFound(ReplicatedStruct, frozen=True, tag=5):
    """Refused: the secret belongs to no live lease of that lock."""


class NotHolder(ReplicatedStruct, frozen=True, tag=6):
    """Refused: the caller named a holder, and the lease has another one."""

    holder: str


class TtlTooShort(ReplicatedStruct, frozen=True, tag=7):
    """Refused: a renewal may not end earlier than the lease already does."""

    remaining_ms: int


class LimitReached(ReplicatedStruct, frozen=True, tag=8):
    """Refused: a limit is reached. ``bound`` is its name in ``limits``, in lower case."""

    bound: str


class InRestoreHoldOff(ReplicatedStruct, frozen=True, tag=9):
    """Refused: after a restore, nothing is granted until lost grants have certainly expired."""

    remaining_ms: int


class OriginForgotten(ReplicatedStruct, frozen=True, tag=10):
    """Not applied: the origin (proposing process) is no longer tracked, so this may be a repeat.

    This is never presented as a refusal, since the effect of an earlier copy is unknown.
    """


class GrantedAll(ReplicatedStruct, frozen=True, tag=11):
    """The caller has all of the leases, in the order of the request."""

    leases: tuple[Lease, ...]
    remaining_ms: int
    """Remaining time of the lease that expires first."""
    is_new: bool


class Queued(ReplicatedStruct, frozen=True, tag=12):
    """The request was queued; a :class:`WaiterNotification` with this ticket reports the result."""

    ticket: int
    position: int
    """Position in the queue, starting at 1; for a group of locks, the largest."""


class Deadlock(ReplicatedStruct, frozen=True, tag=13):
    """Refused: a wait would close this cycle of owners that wait for each other."""

    cycle: tuple[WaitLink, ...]
    """The links from the caller back to the caller."""


class HoldMismatch(ReplicatedStruct, frozen=True, tag=14):
    """Refused: the request conflicts with the mode in which the lock is held or waited for."""

    lock: str
    why: MismatchKind
    slots: int
    """The ``slots`` of the lock's holders or waiters."""


class PolicyRefused(ReplicatedStruct, frozen=True, tag=15):
    """Refused by the policy of a prefix."""

    prefix: str
    rule: PolicyRule
    allowed: int = 0
    """The limit of the rule: a number of holders, or milliseconds."""


class CoolingDown(ReplicatedStruct, frozen=True, tag=16):
    """Refused: the policy's minimum time between two grants of the lock has not elapsed."""

    lock: str
    remaining_ms: int


class InLockDelay(ReplicatedStruct, frozen=True, tag=50):
    """Refused: ``holder`` lost the lock, and the policy's lock delay has not elapsed."""

    lock: str
    remaining_ms: int
    holder: str


class Session(ReplicatedStruct, frozen=True):
    """A session, whose leases last for as long as it is kept alive. Immutable."""

    id: str
    """The session's secret id."""
    number: int
    """The session's public number, which is never reused."""
    holder: str
    ttl_ms: int
    expires_at_ms: int
    metadata: bytes
    created_wall_ms: int
    updated_wall_ms: int
    expires_wall_ms: int


class SessionAlive(ReplicatedStruct, frozen=True, tag=17):
    """The session is alive, and expires after ``remaining_ms`` without a keepalive."""

    session: Session
    remaining_ms: int


class SessionNotFound(ReplicatedStruct, frozen=True, tag=18):
    """Refused: the session never existed, was closed or expired; its leases and waits are gone."""


class SessionEnded(ReplicatedStruct, frozen=True, tag=19):
    """The session was closed, which released ``released`` leases."""

    released: int


class ForceReleased(ReplicatedStruct, frozen=True, tag=20):
    """The leases of these holders were force-released; there are none if the lock was free."""

    holders: tuple[str, ...]
    fencing_tokens: tuple[int, ...]


class ReleaseRequested(ReplicatedStruct, frozen=True, tag=21):
    """These holders were asked to release the lock; there are none if the lock is free."""

    holders: tuple[str, ...]


class KeyConflict(ReplicatedStruct, frozen=True, tag=22):
    """Refused: the idempotency key was used for another request."""


class Superseded(ReplicatedStruct, frozen=True, tag=80):
    """Not applied: the key's slot has moved on to another request.

    An earlier attempt under the same key may have taken effect.
    """


class WaitAlreadyEnded(ReplicatedStruct, frozen=True, tag=23):
    """The wait with this ticket has already ended."""


class ReleasedAll(ReplicatedStruct, frozen=True, tag=24):
    """The leases with these fencing tokens have ended."""

    fencing_tokens: tuple[int, ...]


class RenewedAll(ReplicatedStruct, frozen=True, tag=25):
    """The leases were renewed, under new secrets."""

    leases: tuple[Lease, ...]
    remaining_ms: int
    """Remaining time of the lease that expires first."""


class ReservedForWaiter(ReplicatedStruct, frozen=True, tag=28):
    """Refused: no holder blocks ``lock``, but ``holder`` is ahead in its queue."""

    lock: str
    holder: str


class TimedOut(ReplicatedStruct, frozen=True, tag=29):
    """Refused: the wait timed out before the waiter's turn came."""

    waited_ms: int


class Done(ReplicatedStruct, frozen=True, tag=26):
    """The command succeeded; ``changed`` is false if it left the state unchanged."""

    changed: bool = True


class Departed(ReplicatedStruct, frozen=True, tag=84):
    """A machine, or one of its users, has left schedules; both fields have cron expressions."""

    left: tuple[str, ...]
    ended: tuple[str, ...]
    """Those of ``left`` that have ended as a result."""


class CheckpointStored(ReplicatedStruct, frozen=True, tag=40):
    """The checkpoint was saved. The value is omitted, because outcomes are stored in the state."""

    holder: str
    fencing_token: int
    wall_ms: int


class StaleCheckpoint(ReplicatedStruct, frozen=True, tag=41):
    """Refused: the lease has already saved a checkpoint with a higher sequence number."""


class RunEndStatus(StrEnum):
    """How a run (work under a run-once label) ended."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    LOST = "lost"
    """The lease expired or was force-released."""
    UNKNOWN = "unknown"
    """The lease was released without reporting an outcome."""


class FinishedRun(ReplicatedStruct, frozen=True):
    """The record of a finished run: a hold of a lock under a run-once label."""

    label: str
    holder: str
    fencing_token: int
    wall_ms: int
    """When the run ended."""
    end: RunEndStatus
    exit_code: int | None = None
    signal: str = ""


class AlreadyDone(ReplicatedStruct, frozen=True, tag=42):
    """Refused: ``run`` has already succeeded for the requested label."""

    lock: str
    run: FinishedRun


class Overdue(ReplicatedStruct, frozen=True, tag=81):
    """Refused: the due time after that of ``label`` has come."""

    lock: str
    label: str
    next_due_wall_ms: int
    is_running: bool
    """Whether another holder is running the work of ``label``."""


class AttemptsExhausted(ReplicatedStruct, frozen=True, tag=82):
    """Refused: ``attempts`` runs for ``label`` may have started, and no more are allowed."""

    lock: str
    label: str
    attempts: int
    last: FinishedRun | None
    """The last attempt, or None if the lock no longer retains all runs of that time."""


class Paused(ReplicatedStruct, frozen=True, tag=83):
    """The job is paused: the outcome of the pause itself, and the refusal of a start."""

    lock: str
    until_wall_ms: int
    by: str
    reason: str


StartRefusal = Overdue | AttemptsExhausted | Paused
"""Why a job's start is refused, even if it is already waiting."""

UnreplayedOutcome = (
    Granted
    | Renewed
    | Released
    | Held
    | NotFound
    | NotHolder
    | TtlTooShort
    | LimitReached
    | InRestoreHoldOff
    | OriginForgotten
    | GrantedAll
    | Queued
    | Deadlock
    | HoldMismatch
    | PolicyRefused
    | CoolingDown
    | InLockDelay
    | SessionAlive
    | SessionNotFound
    | SessionEnded
    | ForceReleased
    | ReleaseRequested
    | KeyConflict
    | Superseded
    | WaitAlreadyEnded
    | ReleasedAll
    | RenewedAll
    | Done
    | ReservedForWaiter
    | TimedOut
    | CheckpointStored
    | StaleCheckpoint
    | AlreadyDone
    | Overdue
    | AttemptsExhausted
    | Paused
    | Departed
)


class Replayed(ReplicatedStruct, frozen=True, tag=27):
    """The outcome of the first command with this idempotency key; nothing was executed again.

    A lease in it has its original values, but ``remaining_ms`` is current (0: it has ended).
    """

    outcome: UnreplayedOutcome


Outcome = UnreplayedOutcome | Replayed


class WaiterNotification(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message to the node of a waiting caller: the waiter's turn has come, or the wait ended."""

    origin: str
    ticket: int
    secret: str
    """The secret of the queued command, which identifies the call."""
    left: WaitEndReason | None
    """Why the wait ended, or None if the waiter's turn has come and the node must claim the
    lock."""


class WaitRefused(WaiterNotification, frozen=True, gc=False):
    """The notification of a wait that ended with a refusal of the job's start."""

    refusal: StartRefusal
