"""The outcomes of commands. A refusal is a value, never an exception."""

from enum import StrEnum

import msgspec

from gorilla.domain.events import Link, WaitEndReason
from gorilla.domain.structs import Record


class Clash(StrEnum):
    SLOTS = "slots"
    """Others hold it, or queue for it, with another limit."""
    UPGRADE = "upgrade"
    """The caller shares it, and asks for it exclusively."""
    DOWNGRADE = "downgrade"
    """The caller has it exclusively, and asks to share it."""
    PARTLY_HELD = "partly_held"
    """The caller holds only some of the locks that it asks for."""
    HELD_APART = "held_apart"
    """The caller holds all of the locks, but they were not granted together as just this group."""
    LABEL = "label"
    """The caller holds it, but not for the label that it asks for."""


class Rule(StrEnum):
    OWNERS = "owners"
    HOLDERS = "holders_max"


class ReleaseRequest(Record, frozen=True):
    by: str
    reason: str
    wall_ms: int


class Lease(Record, frozen=True):
    """The right of ``holder`` to ``lock`` until ``expires_at_ms``. Replaced, never changed."""

    lock: str
    holder: str
    secret: str
    fencing_token: int
    """Number of the grant, strictly increasing over the whole cluster; also its ``id``."""
    ttl_ms: int
    """The time promised to the holder at the last grant or renewal."""
    expires_at_ms: int
    """Cluster time at which it ends; later than the promise by the clock rate allowance.
    ``NEVER_MS``: only its session ends it."""
    metadata: bytes
    created_wall_ms: int
    updated_wall_ms: int
    expires_wall_ms: int
    restored: bool = False
    """Whether it came back with a restore and its holder has not renewed it since."""
    slots: int = 1
    """Number of holders that the lock may have at once: 1 exclusive, 0 shared, above 1 counted."""
    session: int = 0
    """Number of its session, with which it ends; 0: none."""
    group: str = ""
    """The secret of the group that it was granted with; empty: it was granted alone."""
    granted_ms: int = 0
    """Cluster time of its grant."""
    waited_ms: int = 0
    reason: str = ""
    release_request: ReleaseRequest | None = None
    """The last request to its holder to release it."""
    is_known: bool = False
    """Whether its holder certainly knows of it, because it was told again or has extended it."""


class Granted(Record, frozen=True, tag=1):
    """The caller has the lease: a new grant, or (``is_new`` false) the one it already had."""

    lease: Lease
    remaining_ms: int
    is_new: bool


class Renewed(Record, frozen=True, tag=2):
    """The lease was renewed, under its new secret."""

    lease: Lease
    remaining_ms: int


class Released(Record, frozen=True, tag=3):
    fencing_token: int


class Held(Record, frozen=True, tag=4):
    """Refused: another holder has the lock. With several holders, the one that ends first."""

    holder: str
    fencing_token: int
    expires_wall_ms: int
    remaining_ms: int
    lock: str = ""
    """The lock, if several were asked for."""


class NotFound(Record, frozen=True, tag=5):
    """Refused: the secret belongs to no live lease of that lock."""


class NotHolder(Record, frozen=True, tag=6):
    """Refused: the caller named a holder, and the lease has another one."""

    holder: str


class TtlTooShort(Record, frozen=True, tag=7):
    """Refused: a renewal may not end earlier than the lease already does."""

    remaining_ms: int


class Full(Record, frozen=True, tag=8):
    """Refused: a bound of ``limits`` is reached. ``bound`` is its name, in lower case."""

    bound: str


class Recovering(Record, frozen=True, tag=9):
    """Refused: after a restore no new grant is made before a lost one must have ended."""

    remaining_ms: int


class Forgotten(Record, frozen=True, tag=10):
    """Not applied: the table no longer knows the origin, so it may have applied the command before.

    This is never presented as a refusal, since the effect of an earlier copy is unknown.
    """


class GrantedAll(Record, frozen=True, tag=11):
    """The caller has all of the leases, in the order of the request."""

    leases: tuple[Lease, ...]
    remaining_ms: int
    """Time left of the lease that ends first."""
    is_new: bool


class Queued(Record, frozen=True, tag=12):
    """The caller waits from now on; a :class:`Turn` with this ticket tells how the wait goes on."""

    ticket: int
    position: int
    """Place in the queue, from 1; with several locks the largest."""


class Deadlock(Record, frozen=True, tag=13):
    """Refused: a wait would close this cycle of owners that wait for each other."""

    cycle: tuple[Link, ...]
    """The links from the caller back to the caller."""


class Mismatch(Record, frozen=True, tag=14):
    """Refused: the request clashes with the lock as it is held or queued for."""

    lock: str
    why: Clash
    slots: int
    """The slots of those that hold the lock or queue for it."""


class PolicyRefused(Record, frozen=True, tag=15):
    """Refused by the policy of a prefix."""

    prefix: str
    rule: Rule
    allowed: int = 0
    """The limit of the rule: a number of holders, or milliseconds."""


class Cooling(Record, frozen=True, tag=16):
    """Refused: the lock is within the gap that its policy sets before the next grant."""

    lock: str
    remaining_ms: int


class Delayed(Record, frozen=True, tag=50):
    """Refused: ``holder`` has lost the lock, and the delay that its policy sets is not over."""

    lock: str
    remaining_ms: int
    holder: str


class Session(Record, frozen=True):
    """A session: its leases last for as long as it is kept alive. Replaced, never changed."""

    id: str
    """The secret that proves it."""
    number: int
    """Its public number, which is never used twice."""
    holder: str
    ttl_ms: int
    expires_at_ms: int
    metadata: bytes
    created_wall_ms: int
    updated_wall_ms: int
    expires_wall_ms: int


class SessionAlive(Record, frozen=True, tag=17):
    """The session is alive, and ends after ``remaining_ms`` unless it is kept."""

    session: Session
    remaining_ms: int


class SessionNotFound(Record, frozen=True, tag=18):
    """Refused: the session never existed, was ended, or expired; everything in it is gone."""


class SessionEnded(Record, frozen=True, tag=19):
    released: int


class Revoked(Record, frozen=True, tag=20):
    """The leases of these holders have ended (none: the lock was free)."""

    holders: tuple[str, ...]
    fencing_tokens: tuple[int, ...]


class ReleaseRequested(Record, frozen=True, tag=21):
    """These holders were asked for a release (none: the lock is free)."""

    holders: tuple[str, ...]


class KeyConflict(Record, frozen=True, tag=22):
    """Refused: the idempotency key was used for another request."""


class Gone(Record, frozen=True, tag=23):
    """The wait with this ticket is over."""


class ReleasedAll(Record, frozen=True, tag=24):
    """The leases with these fencing tokens have ended."""

    fencing_tokens: tuple[int, ...]


class RenewedAll(Record, frozen=True, tag=25):
    """The leases were renewed, under new secrets."""

    leases: tuple[Lease, ...]
    remaining_ms: int
    """Time left of the lease that ends first."""


class Reserved(Record, frozen=True, tag=28):
    """Refused: no holder blocks ``lock``, but ``holder`` queued for it before."""

    lock: str
    holder: str


class TimedOut(Record, frozen=True, tag=29):
    """Refused: the wait ended before its turn came."""

    waited_ms: int


class Done(Record, frozen=True, tag=26):
    """The command was done; ``changed`` is false if the state was already so."""

    changed: bool = True


class Saved(Record, frozen=True, tag=40):
    """The checkpoint was saved. Its value is left out, as outcomes are remembered."""

    holder: str
    fencing_token: int
    wall_ms: int


class Outdated(Record, frozen=True, tag=41):
    """Refused: the lease has saved a checkpoint with a larger sequence."""


class RunEnd(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    LOST = "lost"
    """Its lease expired, or was forced."""
    UNKNOWN = "unknown"
    """Its lease was released without an outcome."""


class Run(Record, frozen=True):
    """A hold for a label that has ended."""

    label: str
    holder: str
    fencing_token: int
    wall_ms: int
    """When it ended."""
    end: RunEnd
    exit_code: int | None = None
    signal: str = ""


class AlreadyDone(Record, frozen=True, tag=42):
    """Refused: ``run`` succeeded for the label."""

    lock: str
    run: Run


Fresh = (
    Granted
    | Renewed
    | Released
    | Held
    | NotFound
    | NotHolder
    | TtlTooShort
    | Full
    | Recovering
    | Forgotten
    | GrantedAll
    | Queued
    | Deadlock
    | Mismatch
    | PolicyRefused
    | Cooling
    | Delayed
    | SessionAlive
    | SessionNotFound
    | SessionEnded
    | Revoked
    | ReleaseRequested
    | KeyConflict
    | Gone
    | ReleasedAll
    | RenewedAll
    | Done
    | Reserved
    | TimedOut
    | Saved
    | Outdated
    | AlreadyDone
)


class Replayed(Record, frozen=True, tag=27):
    """The outcome of the first command with this idempotency key; nothing was done now.

    A lease in it is as it was then; ``remaining_ms`` is the time left of it now (0: none).
    """

    outcome: Fresh


Outcome = Fresh | Replayed


class Turn(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message to the node of a waiting caller: the wait's turn has come, or it is over."""

    origin: str
    ticket: int
    secret: str
    """The secret of the command that queued; it identifies the call."""
    left: WaitEndReason | None
    """The reason why the wait is over; None: its turn has come, and the node must claim it."""
