"""The commands of the lock table, as they are stored in the log.

Everything that is not deterministic (time, secrets, identity) is an input here: the leader stamps
the time, and the node that handles a request generates its secrets.
"""

from typing import Annotated, ClassVar, Final

from typing_extensions import override

from gorilla.domain import limits
from gorilla.domain.access import (
    CreateAccessToken,
    RecordAccessTokenUse,
    RevokeAccessToken,
    RotateAccessToken,
)
from gorilla.domain.labels import parse_label_expression
from gorilla.domain.structs import (
    DurationMs,
    Holder,
    InclusiveBounds,
    Label,
    LockName,
    LockNameOrEmpty,
    Metadata,
    Name,
    Operator,
    Prefix,
    Reason,
    ReplicatedStruct,
    RequestedLocks,
    Secret,
    SecretOrEmpty,
    Slots,
    TtlMs,
    WaitMs,
)

SHARED: Final = 0
"""The ``slots`` value for shared mode: any number of holders, provided that all use shared mode."""

EXCLUSIVE: Final = 1
"""The ``slots`` value of an exclusive lock."""

ENTRY_VERSION: Final = 1
"""Version of the log entry format; an entry of a later version stops the node (never skipped)."""


class Acquire(ReplicatedStruct, frozen=True, tag=1):
    """Grant ``lock`` to ``holder``, queue for it, or refuse it."""

    lock: LockName
    holder: Holder
    ttl_ms: DurationMs
    secret: Secret
    """The lease's secret if a new lease is granted; at least 128 random bits."""
    metadata: Metadata = b"[]"
    """A JSON list, already encoded."""
    slots: Slots = 1
    """Number of simultaneous holders: 1 for an exclusive lock, ``SHARED`` for any number of
    sharers, above 1 for a counting semaphore."""
    wait_ms: WaitMs = 0
    """Longest time in the queue (cluster time), or 0 if the request must not queue."""
    session: SecretOrEmpty = ""
    """Id of the session that the lease belongs to. In a session, a ``ttl_ms`` of 0 means that the
    lease lasts as long as the session."""
    reason: Reason = ""
    """The caller's description of its purpose, shown to those who wait for the lock."""

    @override
    def find_inconsistency(self) -> str | None:
        return _find_missing_ttl(self)


class Release(ReplicatedStruct, frozen=True, tag=2):
    """End the lease of ``lock`` that carries ``secret``."""

    lock: LockName
    secret: Secret


class Renew(ReplicatedStruct, frozen=True, tag=3):
    """Extend the lease that carries ``secret``, and replace that secret with ``new_secret``."""

    leaves_group: ClassVar[bool] = False

    lock: LockName
    secret: Secret
    new_secret: Secret
    ttl_ms: TtlMs
    holder: Holder | None = None
    """If given, the lease must have this holder."""


class RenewAndLeaveGroup(Renew, frozen=True, tag=74, gc=False):
    """Like :class:`Renew`; afterwards, no command for the lease's group, if any, affects it."""

    feature_level: ClassVar[int] = 7
    leaves_group: ClassVar[bool] = True


class AcquireAll(ReplicatedStruct, frozen=True, tag=4):
    """Grant all of ``locks`` to ``holder`` at once, or none. Fields as in :class:`Acquire`.

    The lease of the lock at position *n* carries the secret ``secret.n``; ``secret`` itself is
    valid for the whole group (see :class:`ReleaseAll`).
    """

    locks: RequestedLocks
    """Distinct locks, in the order in which their leases are returned."""
    holder: Holder
    ttl_ms: DurationMs
    secret: Secret
    metadata: Metadata = b"[]"
    slots: Slots = 1
    wait_ms: WaitMs = 0
    session: SecretOrEmpty = ""
    reason: Reason = ""

    @override
    def find_inconsistency(self) -> str | None:
        return _find_repeated_lock(self.locks) or _find_missing_ttl(self)


class AcquireV3(ReplicatedStruct, frozen=True, tag=50):
    """An acquire with the added fields of cluster version 3; see :class:`Acquire` for the others.

    This is a separate command because a new field would change the encoding of every acquire. A
    node proposes it only for a request that the older commands can't express.
    """

    feature_level: ClassVar[int] = 3

    locks: RequestedLocks
    holder: Holder
    ttl_ms: DurationMs
    secret: Secret
    metadata: Metadata = b"[]"
    slots: Slots = 1
    wait_ms: WaitMs = 0
    session: SecretOrEmpty = ""
    reason: Reason = ""
    is_group: bool = False
    """Whether all of the locks are requested, as in :class:`AcquireAll`, or only the first that is
    free."""
    outer: Annotated[
        tuple[tuple[LockName, int, int], ...], InclusiveBounds(0, limits.OUTER_HOLDS_MAX)
    ] = ()
    """The locks that the caller declares it already holds (its outer holds), each as (lock, fencing
    token, wall-clock time of the grant in seconds)."""
    once_for: Label = ""
    """A label that identifies the work; the request is refused if a run with this label has
    succeeded. Not allowed for shared or counted locks, or for any one of several locks."""

    @override
    def find_inconsistency(self) -> str | None:
        if self.once_for and (self.slots != 1 or (self.locks[1:] and not self.is_group)):
            return "a label needs an exclusive lock, or a group of them"
        return _find_repeated_lock(self.locks) or _find_missing_ttl(self)


class DueTime(ReplicatedStruct, frozen=True):
    """The scheduled (cron) time that a job's start belongs to, computed by the proposing node."""

    expression: Annotated[str, InclusiveBounds(1)]
    """The cron expression, in its canonical form."""
    zone: Annotated[str, InclusiveBounds(0, limits.LABEL_CHARS_MAX)]
    grace_ms: int
    """Grace period of the schedule, or 0 to use the default."""
    started_wall_ms: Annotated[int, InclusiveBounds(1)]
    wall_ms: Annotated[int, InclusiveBounds(1, limits.WALL_MS_MAX)]
    previous_wall_ms: int
    """The schedule's previous due time."""


class AcquireV4(AcquireV3, frozen=True, tag=60, gc=False):
    """An acquire for a recurring job, whose run label is derived from a period or a schedule."""

    feature_level: ClassVar[int] = 4

    period_s: int = 0
    """The length of the period, or 0 if the request states no period."""
    due: DueTime | None = None

    @override
    def find_inconsistency(self) -> str | None:
        if self.due is not None and parse_label_expression(self.once_for) != self.due.expression:
            return "the label must name the schedule"
        return super().find_inconsistency()


class StartTerms(ReplicatedStruct, frozen=True):
    """How the table treats a start of a scheduled job, as judged by the proposing node."""

    is_off_schedule: bool = False
    """Whether to record the start as far from its due time."""
    overdue_wall_ms: Annotated[int, InclusiveBounds(0)] = 0
    """The wall time from which the request is refused and its wait ends, or 0 for never."""
    attempts: Annotated[int, InclusiveBounds(0)] = 0
    """How many runs of one due time may start, or 0 if the request states no limit."""

    @property
    def may_refuse(self) -> bool:
        """Whether the terms can keep a job from running, and so must never be dropped."""
        return bool(self.overdue_wall_ms or self.attempts)


class AcquireV5(AcquireV4, frozen=True, tag=62, gc=False):
    """An acquire for a scheduled job, with terms other than the default."""

    feature_level: ClassVar[int] = 5

    terms: StartTerms = StartTerms()


class Provenance(ReplicatedStruct, frozen=True):
    """What a job's start or registration says about itself; an empty name is unknown."""

    machine: Annotated[str, InclusiveBounds(0, limits.MACHINE_CHARS_MAX)] = ""
    user: Annotated[str, InclusiveBounds(0, limits.USER_CHARS_MAX)] = ""
    description: Annotated[str, InclusiveBounds(0, limits.DESCRIPTION_CHARS_MAX)] | None = None
    """None leaves the job's description as it is, and an empty text removes it."""
    is_crontab: bool = False
    is_explicit: bool = False
    """Whether a person made the start, or chose its time."""


class AcquireV6(AcquireV5, frozen=True, tag=71, gc=False):
    """An acquire with a schedule, a period or a label, which says where it comes from."""

    feature_level: ClassVar[int] = 6

    provenance: Provenance = Provenance()


AcquireCommand = Acquire | AcquireAll | AcquireV3


def _find_missing_ttl(command: AcquireCommand) -> str | None:
    return None if command.ttl_ms or command.session else "ttl_ms must not be 0 without a session"


def _find_repeated_lock(locks: tuple[str, ...]) -> str | None:
    return "locks must be distinct" if len(set(locks)) < len(locks) else None


def requested_locks(command: AcquireCommand) -> tuple[str, ...]:
    """Return the locks that an acquire command requests."""
    return (command.lock,) if isinstance(command, Acquire) else command.locks


def is_for_group(command: AcquireCommand) -> bool:
    return command.is_group if isinstance(command, AcquireV3) else isinstance(command, AcquireAll)


class ClaimTurn(ReplicatedStruct, frozen=True, tag=5):
    """Claim the locks of a waiter whose turn has come, confirming that its caller still waits."""

    ticket: int
    secret: Secret
    """The secret of the acquire command that was queued."""


class LeaveQueue(ReplicatedStruct, frozen=True, tag=6):
    """Remove a waiter from its queues, because its caller has disconnected."""

    ticket: int
    secret: Secret


class OpenSession(ReplicatedStruct, frozen=True, tag=7):
    """Open a session, whose leases last for as long as it is kept alive."""

    session: Secret
    """The session's id, which is a secret: 128 random bits or more."""
    holder: Holder
    ttl_ms: TtlMs
    metadata: Metadata = b"[]"


class KeepSessionAlive(ReplicatedStruct, frozen=True, tag=8):
    """A keepalive: restart the session's ttl."""

    session: Secret


class EndSession(ReplicatedStruct, frozen=True, tag=9):
    """Close a session, releasing its leases and cancelling its waits."""

    session: Secret


class ForceRelease(ReplicatedStruct, frozen=True, tag=10):
    """Force-release every lease of ``lock``, regardless of its holder."""

    lock: LockName
    reason: Reason
    by: Operator = ""
    """The operator's name, for the history."""


class AskRelease(ReplicatedStruct, frozen=True, tag=11):
    """Ask the holders of ``lock`` to release it; they see this on their next read or renewal."""

    lock: LockName
    by: Operator
    reason: Reason = ""


class ReleaseAll(ReplicatedStruct, frozen=True, tag=12):
    """Release the remaining leases that :class:`AcquireAll` granted under ``secret``."""

    secret: Secret


class RenewAll(ReplicatedStruct, frozen=True, tag=13):
    """Extend all leases of the group ``secret``, or none; ``new_secret`` replaces the secret.

    If the two are equal, each lease keeps its own secret too, from cluster version 5 on.
    """

    secret: Secret
    new_secret: Secret
    ttl_ms: TtlMs
    holder: Holder | None = None


class Policy(ReplicatedStruct, frozen=True):
    """Rules for locks whose names start with ``prefix``; only the longest matching prefix counts.

    0 means no rule, and an empty ``owners`` allows everybody.
    """

    prefix: Prefix
    ttl_ms_max: DurationMs = 0
    """Maximum ttl; a longer ttl is reduced to this."""
    lifetime_ms_max: DurationMs = 0
    """Longest time from the grant of a lease to its end, however often it is renewed."""
    wait_ms_max: WaitMs = 0
    """Maximum wait; a longer wait is reduced to this."""
    holders_max: Slots = 0
    """Maximum number of simultaneous holders of a shared or counted lock."""
    gap_ms: Annotated[int, InclusiveBounds(-limits.TTL_MS_MAX, limits.TTL_MS_MAX)] = 0
    """Minimum time between two grants of a lock. A negative value means the same duration, but no
    gap follows a failed run. The sign serves as the flag so that an older release can still decode
    the whole snapshot, and then reject it because of its cluster version."""
    owners: Annotated[tuple[Name, ...], InclusiveBounds(0, limits.POLICY_OWNERS_MAX)] = ()
    """The owners that may take the locks: names, or prefixes of names that end in ``*``."""

    @property
    def reuse(self) -> bool:
        """Whether a repeated acquire by the same owner returns its existing hold."""
        return True

    @property
    def lock_delay_ms(self) -> int:
        """How long the lock is not granted after a lease has expired or was force-released."""
        return 0

    @property
    def limit(self) -> int:
        """The limit of counted locks, which replaces the limits that their requests state."""
        return 0

    @property
    def min_gap_ms(self) -> int:
        """Minimum time between two grants of a lock: the absolute value of ``gap_ms``."""
        return abs(self.gap_ms)

    @property
    def has_gap_after_failure(self) -> bool:
        """Whether the gap also applies after a run that failed."""
        return self.gap_ms >= 0


class SetPolicy(ReplicatedStruct, frozen=True, tag=14):
    """Set ``policy``, which replaces an earlier one of the same prefix."""

    policy: Policy


class PolicyV3(Policy, frozen=True, gc=False):
    """A policy with the rules of cluster version 3; a subclass, so ``Policy`` encodes as before."""

    reuse: bool = True
    lock_delay_ms: Annotated[int, InclusiveBounds(0, limits.LOCK_DELAY_MS_MAX)] = 0


class SetPolicyV3(SetPolicy, frozen=True, tag=40, gc=False):
    """Like :class:`SetPolicy`, but for a :class:`PolicyV3`, which needs a separate tag."""

    feature_level: ClassVar[int] = 3

    policy: PolicyV3


class PolicyV7(PolicyV3, frozen=True, gc=False):
    """A policy with the rule of cluster version 7; a subclass, like :class:`PolicyV3`."""

    limit: Slots = 0


class SetPolicyV7(SetPolicy, frozen=True, tag=75, gc=False):
    """Like :class:`SetPolicy`, but for a :class:`PolicyV7`."""

    feature_level: ClassVar[int] = 7

    policy: PolicyV7


def make_set_policy_command(policy: Policy) -> SetPolicy:
    """Return the command of the lowest feature level that can carry ``policy``."""
    if isinstance(policy, PolicyV7):
        return SetPolicyV7(policy)
    if isinstance(policy, PolicyV3):
        return SetPolicyV3(policy)
    return SetPolicy(policy)


class DropPolicy(ReplicatedStruct, frozen=True, tag=15):
    """Remove the policy for this exact prefix."""

    prefix: Prefix


class RecordMembers(ReplicatedStruct, frozen=True, tag=16):
    """Record the cluster's new membership, so that watchers get an event."""

    index: int
    """Log index at which the membership was read; the command is ignored unless this is higher than
    the last recorded index."""
    members: Annotated[tuple[Name, ...], InclusiveBounds(0, limits.RECORDED_MEMBERS_MAX)]
    """The members' names, sorted."""


class UndoGrant(ReplicatedStruct, frozen=True, tag=18):
    """Undo a grant whose caller has disconnected, unless its owner has acquired it again since.

    An owner that has reacquired the lease knows about it, so the lease remains.
    """

    lock: LockNameOrEmpty
    """The lock to release, or empty for all locks that were granted together under ``secret``."""
    secret: Secret


class ReleaseAfterFailure(ReplicatedStruct, frozen=True, tag=19):
    """Release a lease after failed work; some policies then waive the gap before the next grant."""

    feature_level: ClassVar[int] = 2

    lock: LockNameOrEmpty
    """The lock to release, or empty for all locks that were granted together under ``secret``."""
    secret: Secret


class ForceReleaseOne(ReplicatedStruct, frozen=True, tag=20):
    """Force-release only the lease of ``lock`` that has ``fencing_token``."""

    feature_level: ClassVar[int] = 2

    lock: LockName
    fencing_token: int
    reason: Reason
    by: Operator = ""
    """The operator's name, for the history."""


class LiftGap(ReplicatedStruct, frozen=True, tag=21):
    """End the gap between grants, and any lock delay, so that ``lock`` can be granted now."""

    feature_level: ClassVar[int] = 2

    lock: LockName
    by: Holder
    """The operator, who appears as the owner in the history."""
    reason: Reason


class EndHoldOff(ReplicatedStruct, frozen=True, tag=70):
    """End the hold-off (no grants after a restore) as early as acknowledged keepalives allow."""

    feature_level: ClassVar[int] = 4


class WorkOutcome(ReplicatedStruct, frozen=True):
    """The outcome of the work done under a lock, as reported by its holder."""

    succeeded: bool
    exit_code: Annotated[int, InclusiveBounds(0, limits.EXIT_CODE_MAX)] | None = None
    signal: Annotated[str, InclusiveBounds(0, limits.SIGNAL_CHARS_MAX)] = ""


class ExplainedFailure(WorkOutcome, frozen=True, gc=False):
    """A failure with its text; a subclass, so ``WorkOutcome`` is encoded as before."""

    text: Annotated[str, InclusiveBounds(0, limits.FAILURE_TEXT_CHARS_MAX)] = ""

    def without_text(self) -> WorkOutcome:
        return WorkOutcome(self.succeeded, self.exit_code, self.signal)


class ReleaseWithOutcome(ReplicatedStruct, frozen=True, tag=41):
    """Release a lease and record the outcome of its work; a success marks its label as done."""

    feature_level: ClassVar[int] = 3

    lock: LockNameOrEmpty
    """The lock to release, or empty for all locks that were granted together under ``secret``."""
    secret: Secret
    ending: WorkOutcome


class ReleaseWithFailure(ReleaseWithOutcome, frozen=True, tag=66, gc=False):
    """Like :class:`ReleaseWithOutcome` or :class:`ReleaseUnstarted`, with a failure's text."""

    feature_level: ClassVar[int] = 5

    ending: ExplainedFailure
    has_started: bool = True


class ReleaseUnstarted(ReplicatedStruct, frozen=True, tag=63):
    """Release a lease under which no work began, so that its run does not count as an attempt."""

    feature_level: ClassVar[int] = 5

    lock: LockNameOrEmpty
    """The lock to release, or empty for all locks that were granted together under ``secret``."""
    secret: Secret
    ending: WorkOutcome | None = None


class SaveCheckpoint(ReplicatedStruct, frozen=True, tag=42):
    """Replace the checkpoint of ``lock``, if ``secret`` belongs to its exclusive lease."""

    feature_level: ClassVar[int] = 3

    lock: LockName
    secret: Secret
    value: Annotated[bytes, InclusiveBounds(0, limits.CHECKPOINT_BYTES_MAX)]
    """The checkpoint as encoded JSON, or empty to remove the checkpoint."""
    sequence: int = 0
    """Sequence number of the save, or 0 to skip the check. The save is refused if the same lease
    has saved with a higher number."""
    releases: bool = False
    ending: WorkOutcome | None = None
    """The outcome to record with the release."""


class SaveCheckpointWithFailure(SaveCheckpoint, frozen=True, tag=67, gc=False):
    """Like :class:`SaveCheckpoint`, but the release has a failure's text."""

    feature_level: ClassVar[int] = 5

    ending: ExplainedFailure | None = None


class DeleteCheckpoint(ReplicatedStruct, frozen=True, tag=43):
    """Remove the checkpoint of ``lock``, whoever holds it."""

    feature_level: ClassVar[int] = 3

    lock: LockName
    by: Operator = ""
    reason: Reason = ""


class ForgetRuns(ReplicatedStruct, frozen=True, tag=44):
    """Delete the recorded runs of ``lock`` for ``label``, so that the work can run again."""

    feature_level: ClassVar[int] = 3

    lock: LockName
    label: Label
    """The label whose runs are forgotten, or empty for all labels."""
    by: Operator = ""
    reason: Reason = ""


class RetireJob(ForgetRuns, frozen=True, tag=61, gc=False):
    """Delete the schedule whose cron expression is ``label``; if empty, all schedules and runs."""

    feature_level: ClassVar[int] = 4


class RegisterJob(ReplicatedStruct, frozen=True, tag=65):
    """Record a schedule of ``lock`` before its first start; ``due`` is its next due time."""

    feature_level: ClassVar[int] = 5

    lock: LockName
    holder: Holder
    due: DueTime


class RegisterJobV6(RegisterJob, frozen=True, tag=72, gc=False):
    """A registration that says where it comes from."""

    feature_level: ClassVar[int] = 6

    provenance: Provenance = Provenance()


class LeaveJob(ReplicatedStruct, frozen=True, tag=73):
    """Record that ``machine`` no longer starts ``schedules``, and end those that have no other."""

    feature_level: ClassVar[int] = 6

    lock: LockName
    machine: Name
    schedules: Annotated[
        tuple[tuple[Label, int], ...], InclusiveBounds(0, limits.SCHEDULES_PER_LOCK_MAX)
    ]
    """Each cron expression, with its last due time before ``STARTER_ABSENCE_MS_MAX`` ago. A machine
    that has started neither that one nor a later one does not keep the schedule alive."""
    holder: Operator = ""
    """The caller on the machine, who speaks only for its own identity and ``user``. Empty if an
    operator dismisses the machine."""
    user: Annotated[str, InclusiveBounds(0, limits.USER_CHARS_MAX)] = ""
    by: Operator = ""
    reason: Reason = ""


class PauseJob(ReplicatedStruct, frozen=True, tag=68):
    """End the pause of the job of ``lock``, and begin a new one unless ``duration_ms`` is 0."""

    feature_level: ClassVar[int] = 5

    lock: LockName
    duration_ms: Annotated[int, InclusiveBounds(0, limits.PAUSE_MS_MAX)]
    by: Operator = ""
    reason: Reason = ""


UnkeyedCommand = (
    Acquire
    | Release
    | Renew
    | RenewAndLeaveGroup
    | AcquireAll
    | AcquireV3
    | AcquireV4
    | AcquireV5
    | AcquireV6
    | ClaimTurn
    | LeaveQueue
    | OpenSession
    | KeepSessionAlive
    | EndSession
    | ForceRelease
    | AskRelease
    | ReleaseAll
    | RenewAll
    | SetPolicy
    | SetPolicyV3
    | SetPolicyV7
    | DropPolicy
    | RecordMembers
    | UndoGrant
    | ReleaseAfterFailure
    | ForceReleaseOne
    | LiftGap
    | EndHoldOff
    | ReleaseWithOutcome
    | ReleaseUnstarted
    | ReleaseWithFailure
    | SaveCheckpoint
    | SaveCheckpointWithFailure
    | DeleteCheckpoint
    | ForgetRuns
    | RetireJob
    | RegisterJob
    | RegisterJobV6
    | LeaveJob
    | PauseJob
    | CreateAccessToken
    | RotateAccessToken
    | RevokeAccessToken
    | RecordAccessTokenUse
)


class IdempotentCommand(ReplicatedStruct, frozen=True, tag=17):
    """Execute ``command`` at most once for ``key``; a repeat returns the first outcome.

    Unlike an origin's command numbers, the idempotency key is chosen by the client. It is therefore
    valid at every node, for the retention time in ``limits``.
    """

    key: Annotated[str, InclusiveBounds(1, limits.KEY_CHARS_MAX)]
    fingerprint: Annotated[bytes, InclusiveBounds(1, limits.FINGERPRINT_BYTES_MAX)]
    """Digest of the request as the client sent it, to detect a key that is reused for a different
    request."""
    command: UnkeyedCommand

    @override
    def find_inconsistency(self) -> str | None:
        return self.command.find_inconsistency()


Command = UnkeyedCommand | IdempotentCommand


class EntryStamp(ReplicatedStruct, frozen=True):
    """The term and timestamps that the leader assigns to an entry; ``now_ms`` is cluster time."""

    term: int
    now_ms: int
    wall_ms: int
    """Milliseconds since 1970 (UTC) on the leader's wall clock; no lease depends on it."""


class Batch(ReplicatedStruct, frozen=True, gc=True):
    """The numbered commands of one origin (a proposing node process).

    An origin numbers its commands 1, 2, 3, … and may propose one again after a failover: the
    table applies each number once and remembers its outcome until the origin confirms it
    (Ongaro, Raft dissertation 6.3).
    """

    origin: Annotated[str, InclusiveBounds(1, limits.ORIGIN_CHARS_MAX)]
    confirmed: Annotated[int, InclusiveBounds(0)]
    """The origin has resolved all commands up to this number, so their outcomes may be
    discarded."""
    opens: bool
    """Whether this batch may register the origin; true only for an origin's first batches."""
    commands: Annotated[
        tuple[tuple[Annotated[int, InclusiveBounds(1)], Command], ...],
        InclusiveBounds(0, limits.COMMANDS_PER_BATCH_MAX),
    ]

    @override
    def find_inconsistency(self) -> str | None:
        for number, command in self.commands:
            if error := command.find_inconsistency():
                return f"command {number}: {error}"
        return None


class Entry(ReplicatedStruct, frozen=True, gc=True):
    """A log entry: the leader's timestamps and command batches. An empty entry advances time."""

    version: int
    stamp: EntryStamp
    batches: tuple[Batch, ...] = ()
    raises_to: int = 0
    """The cluster version from this entry on (see ``versions``); 0 leaves it as it is."""
