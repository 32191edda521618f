"""All limits of the replicated state. The refusal of a command names the limit that it exceeds."""

from typing import Final

import msgspec

LOCK_NAME_CHARS_MAX: Final = 255
OWNER_CHARS_MAX: Final = 255
IDENTITY_CHARS_MAX: Final = 255
"""Longest identity of a caller, which is also the longest name of an access token."""

HOLDER_CHARS_MAX: Final = OWNER_CHARS_MAX + 1 + IDENTITY_CHARS_MAX
"""Maximum length of a holder: an owner, a separator and an identity (see ``holders``)."""

METADATA_BYTES_MAX: Final = 4 * 1024 + 2
"""Maximum stored size of metadata: a value of 4 KiB, plus the brackets of the enclosing list."""
SECRET_CHARS_MAX: Final = 64

LOCKS_MAX: Final = 2_000_000
"""Maximum number of locks held at once; more are refused with
:class:`~gorilla.domain.outcomes.LimitReached`."""

REMEMBERED_FENCING_TOKENS_MAX: Final = 100_000
"""Maximum number of free locks whose largest fencing token is remembered; the oldest are forgotten
first."""

ORIGINS_MAX: Final = 1_024
"""Maximum number of origins (proposing node processes) tracked for exactly-once execution."""

OUTCOMES_PER_ORIGIN_MAX: Final = 65_536
"""Maximum number of unconfirmed outcomes per origin (proposing process); a batch beyond this is
refused."""

ORIGIN_IDLE_MS_MAX: Final = 600_000
"""Cluster time after which an idle origin (proposing process) is forgotten."""

ORIGIN_CHARS_MAX: Final = 128

COMMANDS_PER_BATCH_MAX: Final = 4_096

FENCING_EPOCH_SIZE: Final = 1 << 40
"""How many fencing tokens a restore skips: more than a cluster issues between two snapshots."""

FENCING_TOKEN_MAX: Final = (1 << 53) - 1
"""The largest integer that every JSON parser represents exactly."""

TTL_MS_MAX: Final = 10 * 365 * 24 * 3600 * 1000
"""Upper bound of a lease's ttl, regardless of the configured ``max_timeout``."""

REASON_CHARS_MAX: Final = 255
"""Maximum length of the reason for a hold, a forced release or a release request."""

SLOTS_MAX: Final = 1_024
"""Maximum ``limit`` of a counted lock, and maximum number of sharers of one lock."""

LOCKS_PER_COMMAND_MAX: Final = 64
"""Maximum number of locks in one command."""

WAIT_MS_MAX: Final = 24 * 3600 * 1000
"""Upper bound of a wait, regardless of the configured ``max_wait``."""

WAITERS_MAX: Final = 200_000
"""Maximum number of simultaneous waits in the whole cluster."""

WAITERS_PER_LOCK_MAX: Final = 10_000

TURN_CLAIM_MS_MAX: Final = 5_000
"""Cluster time that a waiter's node has to claim a lock once it is the waiter's turn."""

QUEUE_RESERVATION_MS_MAX: Final = TURN_CLAIM_MS_MAX
"""Maximum time for which a place in the queue is reserved for the owner's next request. This does
not exceed the time to claim a turn, so a lock is idle no longer than when a node dies
(docs/adr/0017-places-kept-between-requests.md)."""

WAITER_ORIGIN_IDLE_MS_MAX: Final = 5_000
"""Cluster time without a heartbeat from a node after which its waiters leave their queues."""

DEADLOCK_STEPS_MAX: Final = 50_000
"""Maximum number of waiters and holders that deadlock detection examines for one wait (about 20
ms). A wait that needs more is refused with :class:`~gorilla.domain.outcomes.LimitReached`."""

ENTRY_DEADLOCK_STEPS_MAX: Final = 200_000
"""Maximum deadlock search steps for all waits of one entry together (some 50 ms), from cluster
version 2 on."""

ENTRY_EXPIRIES_MAX: Final = 500
"""Maximum number of leases that one entry expires, from cluster version 2 on; the same limit
applies to waits, gaps and leases of sessions (about 5 ms each). From version 3 on, it also limits
the idempotency keys forgotten and the gaps adjusted to a changed policy."""

ENTRY_DEQUEUES_MAX: Final = 2_048
"""Maximum number of queue positions that one log entry removes when multi-lock waits end without a
command, as by timeout (about 20 ms). It applies from cluster version 4 on, and is at least
``LOCKS_PER_COMMAND_MAX``."""

ENTRY_WEIGHT_MAX: Final = 1_024
"""The estimated work (see ``weights``) up to which the leader fills an entry. No outcome depends on
it."""

SESSIONS_MAX: Final = 200_000

SESSION_LEASES_MAX: Final = 10_000
"""Maximum leases in one session: they all end in one entry (about 20 ms), on every node."""

IDEMPOTENCY_KEYS_MAX: Final = 500_000
"""Maximum idempotency keys stored, where a slot counts as one. A new key gets ``LimitReached``;
none is evicted early."""

IDEMPOTENCY_KEYS_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum total encoded size of the outcomes stored with idempotency keys. A waiting request counts
as its largest possible grant. In memory, the outcomes take up to about twice this size."""

IDENTITY_KEYS_PER_FREE_KEY: Final = 4
"""From cluster version 5 on, an identity may store this many times the keys and bytes that are
still free. That is four fifths of what the others leave, so a fifth remains for them."""

KEY_BYTES_RESERVE_DIVISOR: Final = 8
"""Slots in use may exceed the limit of bytes by this part of it, so that their clients outlast a
flood of new keys."""

IDEMPOTENCY_KEY_RETENTION_MS: Final = 660_000
"""Cluster time for which an idempotency key is retained: ten minutes, plus a minute's margin."""

IDEMPOTENCY_KEY_CLEANUP_DELAY_MS: Final = 10_000
"""How long an expired key may remain before an entry is written just to remove it; the delay lets
one entry remove many keys."""

KEY_CHARS_MAX: Final = 255
FINGERPRINT_BYTES_MAX: Final = 32

POLICIES_MAX: Final = 256
POLICY_OWNERS_MAX: Final = 64

GAPS_MAX: Final = 1_000_000
"""Maximum number of locks in a gap (a policy's minimum time between grants), from cluster version 3
on. No gap is ever dropped: a grant that would begin another is refused with ``LimitReached``."""

GAP_CHANGES_MAX: Final = POLICIES_MAX
"""Maximum number of policy changes still being applied to active gaps between grants. With very
many gaps, applying a change takes seconds."""

CHECKPOINT_BYTES_MAX: Final = 4 * 1024

CHECKPOINTS_MAX: Final = 100_000
"""Maximum number of locks with a checkpoint. Checkpoints are never evicted; at the limit, a lock
can't save its first one."""

CHECKPOINTS_BYTES_MAX: Final = 64 * 1024 * 1024
"""Total size of all checkpoints above which no new checkpoint is accepted; existing ones may still
grow."""

LABEL_CHARS_MAX: Final = 255
SIGNAL_CHARS_MAX: Final = 32
EXIT_CODE_MAX: Final = (1 << 32) - 1

LABELS_PER_LOCK_MAX: Final = 100
"""Maximum number of successfully completed run-once labels that are recorded per lock."""

UNSUCCESSFUL_RUNS_MAX: Final = 20
"""Maximum number of unsuccessful runs that a lock remembers."""

SCHEDULES_PER_LOCK_MAX: Final = 16
"""Maximum schedules of one lock; a new schedule replaces the least recently started."""

OFF_SCHEDULE_STARTS_MAX: Final = 8
"""Maximum number of starts far from their due times that a schedule remembers."""

REGULAR_STARTER_STREAK: Final = 3
"""Number of consecutive due times that a machine must start to count as a regular starter."""

REGULAR_STARTERS_MAX: Final = 8
NEW_STARTERS_MAX: Final = 4
"""Maximum machines of a schedule that are not regular yet. They never displace regular ones."""

USERS_PER_STARTER_MAX: Final = 4
"""Maximum users of one machine that a schedule records. New users never displace known ones."""

SHARED_STARTS_APART_MS_MAX: Final = 60_000
"""Starts of two users that are this close together come from the same crontab line."""

ENDED_SCHEDULES_MAX: Final = 4
"""Maximum number of ended schedules that a job remembers."""

STARTER_ABSENCE_MS_MAX: Final = 7 * 24 * 3600 * 1000
"""A machine counts as removed for good this long after the first due time that it did not start."""

MACHINE_CHARS_MAX: Final = 128
USER_CHARS_MAX: Final = 64
DESCRIPTION_CHARS_MAX: Final = 200

FAILURE_TEXT_CHARS_MAX: Final = 1_024
FAILURE_TEXTS_PER_LOCK_MAX: Final = 3

LOCKS_WITH_FAILURE_TEXTS_MAX: Final = 5_000
"""Maximum number of locks whose runs have failure texts; beyond that, the lock with the oldest
latest text loses its texts."""

PAUSES_PER_LOCK_MAX: Final = 8
"""Maximum number of pauses that a job remembers."""

STARTS_PER_PAUSE_MAX: Final = 3 * SCHEDULES_PER_LOCK_MAX
"""A pause remembers each schedule's start before it, a late one in it, and an early one."""

PAUSE_MS_MAX: Final = 30 * 24 * 3600 * 1000

ORDERED_WAITERS_MAX: Final = 256
"""Number of waiters, from the front of a queue, among which a job's earliest due time goes
first."""

PAUSE_AFTER_HOLD_OFF_MS: Final = 8_000
"""How long after a hold-off the waiting starts of a job are collected; clients retry every 5 s."""

LABELLED_LOCKS_MAX: Final = 20_000
"""Maximum number of locks with recorded run-once labels; at the limit, a labelled grant of any
other lock is refused."""

RUNS_RETENTION_MS: Final = 90 * 24 * 3600 * 1000
"""How long (cluster time) a lock's recorded runs are retained after a label was last requested or
held. A lock with a schedule retains them until its job is retired."""

LOCK_DELAY_MS_MAX: Final = 3_600_000

LOCK_DELAYS_MAX: Final = 1_000_000
"""Maximum active lock delays. None is ever dropped or skipped: at this limit, a grant that could
lead to another delay is refused with ``LimitReached``."""

OUTER_HOLDS_MAX: Final = 64
"""Maximum number of already held locks (outer holds) that one request may declare."""

RECORDED_MEMBERS_MAX: Final = 64

ACCESS_TOKENS_MAX: Final = 10_000
"""Maximum number of access tokens; at the limit, a new token replaces an expired one."""

TOKEN_GRACE_MS: Final = 24 * 3600 * 1000
"""How long an expired or replaced token can still extend and release its holds."""

FORMER_SECRETS_MAX: Final = 32
"""Maximum former secrets of an access token: enough for hourly rotation during the grace period."""

ACCESS_GRANTS_MAX: Final = 16
"""Maximum number of grants in one access token."""

NAMES_PER_GRANT_MAX: Final = 64
"""Maximum number of prefixes, and of owners, in one grant."""

EVENTS_REMEMBERED_MAX: Final = 4_096
"""Number of recent events stored in the state, so that a node that installs a snapshot can serve
them to watchers that resume."""

CLOCK_DRIFT_PPM: Final = 1_000
"""Rate at which two clocks may drift apart (parts per million: 500 each, what NTP slewing allows).

A lease lasts this much longer than its holder assumes, so it never ends early for a holder with a
slow clock.
"""

CLUSTER_MS_MAX: Final = 1 << 52
"""Cluster time stops here (about 142,000 years), so every deadline fits 64 bits."""

NEVER_MS: Final = CLUSTER_MS_MAX << 1
"""A deadline that is never reached."""

WALL_MS_MAX: Final = 200_000_000_000_000
"""Latest wall time shown (the year 8307); adding any ttl still gives a valid date."""


class Bounds(msgspec.Struct, frozen=True, kw_only=True):
    """The limits that affect outcomes. Nodes run with the defaults; tests use smaller values."""

    locks: int = LOCKS_MAX
    remembered_fencing_tokens: int = REMEMBERED_FENCING_TOKENS_MAX
    origins: int = ORIGINS_MAX
    outcomes_per_origin: int = OUTCOMES_PER_ORIGIN_MAX
    origin_idle_ms: int = ORIGIN_IDLE_MS_MAX
    fencing_token: int = FENCING_TOKEN_MAX
    slots: int = SLOTS_MAX
    waiters: int = WAITERS_MAX
    waiters_per_lock: int = WAITERS_PER_LOCK_MAX
    claim_ms: int = TURN_CLAIM_MS_MAX
    waiter_origin_idle_ms: int = WAITER_ORIGIN_IDLE_MS_MAX
    deadlock_steps: int = DEADLOCK_STEPS_MAX
    entry_deadlock_steps: int = ENTRY_DEADLOCK_STEPS_MAX
    entry_ends: int = ENTRY_EXPIRIES_MAX
    entry_leaves: int = ENTRY_DEQUEUES_MAX
    sessions: int = SESSIONS_MAX
    session_leases: int = SESSION_LEASES_MAX
    keys: int = IDEMPOTENCY_KEYS_MAX
    keys_bytes: int = IDEMPOTENCY_KEYS_BYTES_MAX
    key_kept_ms: int = IDEMPOTENCY_KEY_RETENTION_MS
    policies: int = POLICIES_MAX
    gaps: int = GAPS_MAX
    gap_changes: int = GAP_CHANGES_MAX
    lock_delays: int = LOCK_DELAYS_MAX
    events: int = EVENTS_REMEMBERED_MAX
    access_tokens: int = ACCESS_TOKENS_MAX
    checkpoints: int = CHECKPOINTS_MAX
    checkpoints_bytes: int = CHECKPOINTS_BYTES_MAX
    labels_per_lock: int = LABELS_PER_LOCK_MAX
    labelled_locks: int = LABELLED_LOCKS_MAX
    locks_with_failure_texts: int = LOCKS_WITH_FAILURE_TEXTS_MAX
    runs_kept_ms: int = RUNS_RETENTION_MS


BOUNDS: Final = Bounds()
"""The limits on every node of every cluster; replicas only stay identical with equal limits."""

assert LOCKS_MAX < FENCING_EPOCH_SIZE
assert TTL_MS_MAX < FENCING_TOKEN_MAX
