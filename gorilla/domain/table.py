"""The lock table, which applies committed entries in order, identically on every node."""

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from itertools import islice
from typing import Final, assert_never

import msgspec

from gorilla.domain import limits
from gorilla.domain.access import (
    CreateAccessToken,
    RecordAccessTokenUse,
    RevokeAccessToken,
    RotateAccessToken,
)
from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    AcquireV3,
    AskRelease,
    Batch,
    ClaimTurn,
    Command,
    DeleteCheckpoint,
    DropPolicy,
    EndHoldOff,
    EndSession,
    Entry,
    EntryStamp,
    ForceRelease,
    ForceReleaseOne,
    ForgetRuns,
    IdempotentCommand,
    KeepSessionAlive,
    LeaveJob,
    LeaveQueue,
    LiftGap,
    OpenSession,
    PauseJob,
    Policy,
    RecordMembers,
    RegisterJob,
    Release,
    ReleaseAfterFailure,
    ReleaseAll,
    ReleaseUnstarted,
    ReleaseWithOutcome,
    Renew,
    RenewAll,
    SaveCheckpoint,
    SetPolicy,
    UndoGrant,
    UnkeyedCommand,
)
from gorilla.domain.events import Event, WaitEndReason
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Lease, Outcome, Session, UnreplayedOutcome, WaiterNotification
from gorilla.domain.rules import (
    acquire,
    administration,
    departures,
    expiry,
    gaps,
    held_locks,
    hold_off,
    idempotency,
    pauses,
    registration,
    results,
    sessions,
)
from gorilla.domain.rules.acquire import NO_REQUEST_KEY, RequestKey
from gorilla.domain.state import snapshot_format
from gorilla.domain.state.deadlocks import WaitGraph
from gorilla.domain.state.origins import ORIGIN_FORGOTTEN, OriginStore
from gorilla.domain.state.snapshot_format import FrozenTable, StateScalars
from gorilla.domain.state.timers import LockDelay
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import (
    BOUNDED_APPLY_LEVEL,
    FEATURE_LEVEL,
    GAP_LIFT_AND_FORCE_ONE_LEVEL,
    require_support,
)


class TableReader:
    """The read-only interface of :class:`~gorilla.domain.table.LockTable`."""

    wall_offset_ms: int
    """Wall time minus cluster time, according to the last entry; for display only."""

    def __init__(self, state: WorkingState) -> None:
        self._state = state
        self.was_restored = state.fencing_counter >= limits.FENCING_EPOCH_SIZE
        """Whether the cluster was created by a restore. A plain attribute for speed: every acquire
        reads it."""
        self.access = state.access
        """The access tokens; for reading only."""
        self.waiters = state.waiters
        """All waiters; for reading only."""
        self.usage = state.usage
        """The resource counts of each identity; for reading only."""
        self.policy_index = state.policies
        """The policies by prefix; for reading only."""
        self.results = state.results
        """The checkpoints and recorded runs; read-only."""

    @property
    def term(self) -> int:
        """The highest Raft term of any applied entry."""
        return self._state.term

    @property
    def now_ms(self) -> int:
        """Cluster time of the last entry."""
        return self._state.now_ms

    @property
    def is_new(self) -> bool:
        """Whether no leader's entry has been applied yet, and the state was not restored."""
        return not (self._state.term or self._state.now_ms)

    @property
    def cluster_version(self) -> int:
        """The feature level in use (see ``versions``); it only grows."""
        return self._state.cluster_version

    @property
    def fencing_counter(self) -> int:
        """The largest fencing token ever issued."""
        return self._state.fencing_counter

    @property
    def event_counter(self) -> int:
        """The number of the last event."""
        return self._state.event_counter

    @property
    def hold_until_ms(self) -> int:
        """Cluster time before which no new grant is made after a restore."""
        return self._state.hold_until_ms

    @property
    def session_counter(self) -> int:
        """The number of the last session."""
        return self._state.session_counter

    @property
    def lease_count(self) -> int:
        """Number of leases."""
        return self._state.records.held

    @property
    def wait_graph(self) -> WaitGraph:
        """The graph of holders and waiters, for searches."""
        return self._state.wait_graph

    @property
    def session_count(self) -> int:
        return len(self._state.sessions)

    @property
    def idempotency_key_count(self) -> int:
        return len(self._state.keys)

    def idempotency_key_shares(self) -> dict[bytes, float]:
        """Return the used fraction of each large identity's share of the key table, by its digest.

        The empty digest stands for the whole table.
        """
        return self._state.keys.used_shares()

    @property
    def gap_count(self) -> int:
        return len(self._state.gaps)

    @property
    def lock_delay_count(self) -> int:
        return len(self._state.delays)

    @property
    def members(self) -> tuple[str, ...]:
        """The sorted names of the members, as last recorded."""
        return self._state.members

    @property
    def recent_events(self) -> Sequence[Event]:
        """The latest events, the oldest first; at most ``Bounds.events``."""
        return self._state.recent_events

    @property
    def policies(self) -> list[Policy]:
        """The policies in order of their prefixes."""
        return list(self._state.policies)

    def policy_of(self, lock: str) -> Policy:
        """Return the policy that applies to ``lock``; if none does, an empty one without prefix."""
        return self._state.policies.for_lock(lock)

    def lease(self, lock: str) -> Lease | None:
        """Return the lease of ``lock`` that was granted first, or None when it is free."""
        holders = self._state.records.holders(lock)
        return holders[0] if holders else None

    def holders(self, lock: str) -> tuple[Lease, ...]:
        """Return the leases of ``lock`` in order of their grants."""
        return self._state.records.holders(lock)

    def lease_end_ms(self, lease: Lease) -> int:
        """Return the cluster time at which a lease ends, by itself or with its session."""
        return self._state.lease_end_ms(lease)

    def cooling_until_ms(self, lock: str) -> int:
        """Return the cluster time before which ``lock`` is not granted again, or 0 if none."""
        return self._state.cooling_until_ms(lock)

    def lock_delay(self, lock: str) -> LockDelay | None:
        """Return the lock delay of ``lock``, which may have just elapsed, or None."""
        return self._state.delays.get(lock)

    def find_lease(self, lock: str, secret: str) -> Lease | None:
        """Return the lease of ``lock`` that has ``secret``, or None."""
        return self._state.records.find_lease(lock, secret)

    def is_repeated_request(self, key: str, fingerprint: bytes) -> bool:
        """Return whether the request with this idempotency key and fingerprint was made before."""
        return idempotency.is_repeated_request(self._state, key, fingerprint)

    def group_leases(self, secret: str) -> list[Lease]:
        """Return the leases of the group with this secret, in order of their fencing tokens."""
        return self._state.group_leases(secret)

    def session(self, session_id: str) -> Session | None:
        """Return the session with the secret id ``session_id``, or None."""
        return self._state.sessions.get(session_id)

    def session_of(self, lease: Lease) -> Session | None:
        return self._state.sessions.by_number(lease.session) if lease.session else None

    def session_ttl_ms(self, number: int) -> int | None:
        """Return the ttl of a session that is open, or whose end this node applied recently."""
        return self._state.sessions.find_ttl_ms(number)

    def oldest_sessions(self, count: int) -> list[tuple[Session, int]]:
        """Return the first ``count`` sessions, each with the number of its leases."""
        sessions = self._state.sessions
        return [(one, sessions.lease_count(one.number)) for one in sessions.oldest(count)]

    def session_locks(self, session: Session) -> list[str]:
        """Return the names of the locks that a session holds."""
        return [lock for _, lock in self._state.sessions.leases(session.number)]

    def session_leases(self, session: Session) -> list[Lease]:
        """Return the leases of a session, in order of their grants."""
        found = []
        for token, lock in self._state.sessions.leases(session.number):
            found += [lease for lease in self.holders(lock) if lease.fencing_token == token]
        return found

    def find_waiter(self, ticket: int, secret: str) -> Waiter | None:
        """Return the waiter with this ticket and secret, or None."""
        waiter = self._state.waiters.get(ticket)
        return None if waiter is None or waiter.secret != secret else waiter

    def has_turn(self, waiter: Waiter, lock: str) -> bool:
        """Return whether ``waiter`` would get ``lock`` by claiming now, under current policies."""
        return (
            waiter.competes_for(lock)
            and bool(waiter.claim_by_ms)
            and self._state.is_grantable(waiter)
        )

    def leases(self, prefix: str = "", after: str = "", limit: int = 100) -> list[Lease]:
        """Return up to ``limit`` leases in order of lock names.

        Args:
            prefix: Only locks whose name starts with this.
            after: Only locks whose name comes after this one (the last of the page before).
            limit: The maximum number of leases, except that all leases of the last lock are
                included.

        """
        return _take_page(self._state.records.leases(prefix, after), max(0, limit))

    def held_lock_names(self, prefix: str = "", after: str = "", limit: int = 100) -> list[str]:
        """Return the names of up to ``limit`` held locks in order; arguments as in :meth:`leases`.

        This is many times faster than :meth:`leases`, which has to find each record.
        """
        return list(islice(self._state.records.held_lock_names(prefix, after), limit))

    def partition_leases(self, number: int) -> list[Lease]:
        """Return the leases in one hash partition, 0 to ``leases.PARTITION_COUNT`` - 1.

        Reading partition by partition is the fastest way to visit all leases. A lock stays in the
        same partition for the life of the process, even if the table is replaced.
        """
        return self._state.records.partition_leases(number)

    def count_held_locks(self, prefix: str = "") -> int:
        """Return how many held locks start with ``prefix``, without iterating over them."""
        return self._state.records.count(prefix)

    def recently_freed_locks(self) -> list[str]:
        """Return the names of the locks that were held most recently and have no holder now."""
        return self._state.records.recently_freed_locks()

    def largest_fencing_token(self, lock: str) -> int | None:
        """Return the largest fencing token granted for ``lock``; None if it is not remembered."""
        return self._state.records.largest_fencing_token(lock)


def _take_page(leases: Iterable[Lease], limit: int) -> list[Lease]:
    """Return the first ``limit`` leases, plus the remaining leases of the last lock among them."""
    remaining = iter(leases)
    page = list(islice(remaining, limit))
    for lease in remaining:
        if not page or lease.lock != page[-1].lock:
            break
        page.append(lease)
    return page


_RUNNING_DIGEST_BYTES: Final = 16
_INITIAL_SCALARS: Final = StateScalars(0, 0, 0, 0, 0, 0, bytes(_RUNNING_DIGEST_BYTES))
_EMPTY_STATE: Final = FrozenTable(marks=_INITIAL_SCALARS, records=[], fencing_tokens=[], origins=[])
_encoder: Final = msgspec.msgpack.Encoder()


class AppliedEntry(msgspec.Struct, frozen=True):
    """The effects of one entry."""

    outcomes: list[tuple[str, int, Outcome]]
    """(origin, command number, outcome) in entry order; commands that were already confirmed are
    omitted."""
    events: list[Event]
    turns: list[WaiterNotification] = []
    """Notifications, in order, for the nodes whose waiters have their turn or whose waits ended."""


class LockTable(TableReader):
    """The replicated state. Only :meth:`apply` changes it, and it depends on nothing else.

    Cluster time comes from the leaders' timestamps in the entries, and never decreases. A lease
    whose deadline has passed expires before any command that concerns it is applied.

    Attributes:
        now_ms: Cluster time of the last entry.
        term: The highest Raft term of any applied entry.
        wall_offset_ms: Wall time minus cluster time, according to the last entry; for display only.
        fencing_counter: The largest fencing token ever issued.
        event_counter: The number of the last event.
        hold_until_ms: Cluster time before which no new grant is made after a restore.
        chain: Running digest (16 bytes) of the effects of all entries: a cheap comparison of nodes
            that have applied the same entries.
        bounds: The bounds of the state; only tests change them.

    """

    def __init__(self, frozen: FrozenTable = _EMPTY_STATE, bounds: Bounds = limits.BOUNDS) -> None:
        """Build the table from ``frozen``, which is empty by default.

        Args:
            frozen: The initial state. Its origins become part of this table, so it must not be used
                again.
            bounds: The same on every node; only tests change them.

        """
        marks = frozen.marks
        self.wall_offset_ms = marks.wall_offset_ms
        self.chain = marks.chain
        self.bounds = bounds
        super().__init__(WorkingState(frozen, bounds))
        self._origins = OriginStore(bounds, frozen.origins)

    @classmethod
    def load(
        cls,
        chunks: Iterable[bytes],
        bounds: Bounds = limits.BOUNDS,
        supported: int = FEATURE_LEVEL,
    ) -> "LockTable":
        """Return the table that :meth:`FrozenTable.chunks` wrote.

        Raises:
            UnknownVersionError: The snapshot has a later format version.
            ClusterVersionError: The snapshot uses features that this release doesn't have.
            MalformedSnapshotError: The bytes are truncated, damaged, or not a snapshot.

        """
        frozen = snapshot_format.decode_snapshot(chunks)
        require_support(frozen.marks.cluster_version, supported)
        return cls(frozen, bounds)

    def freeze(self) -> FrozenTable:
        """Return a shallow snapshot of the state, which later changes to the table don't affect."""
        state = self._state
        return FrozenTable(
            marks=StateScalars(
                state.term,
                state.now_ms,
                self.wall_offset_ms,
                state.fencing_counter,
                state.event_counter,
                state.hold_until_ms,
                self.chain,
                self.cluster_version,
                state.members_index,
                state.session_counter,
                state.members,
            ),
            records=state.records.freeze(),
            fencing_tokens=state.records.copy_fencing_tokens(),
            origins=self._origins.copy_origins(),
            waiters=state.waiters.copy_waiters(),
            sessions=state.sessions.copy_sessions(),
            keys=state.keys.copy_records(),
            policies=list(state.policies),
            cooling=state.gaps.copy_current(),
            gap_changes=state.gaps.copy_deferred(),
            delays=state.delays.copy_delays(),
            events=list(state.recent_events),
            access=list(state.access),
            checkpoints=state.results.checkpoints.freeze(),
            runs=state.results.runs.freeze(),
            work=state.results.copy_runs_in_progress(),
        )

    def digest(self) -> str:
        """Return the SHA-256 of the whole state, in hex. Costs as much as a snapshot."""
        return self.freeze().digest()

    def next_expiry_ms(self) -> int | None:
        """Return the cluster time of the next expiry, of whatever kind, or None."""
        state = self._state
        due_ms = expiry.next_due_ms(state)
        if state.waiters.queues:
            due_ms = min(due_ms, *map(self._heartbeat_deadline_ms, state.waiters.origins()))
        return None if due_ms == limits.NEVER_MS else due_ms

    def next_cleanup_ms(self) -> int | None:
        """Return the cluster time when gaps must next be adjusted or keys removed, or None.

        Unlike an expiry, this changes no response, so reads don't wait for it.
        """
        state = self._state
        if state.gaps.aside:
            return state.now_ms
        old_ms = state.keys.next_expiry_ms() if state.keys.expires_incrementally else None
        return None if old_ms is None else old_ms + limits.IDEMPOTENCY_KEY_CLEANUP_DELAY_MS

    def count_stored_outcomes(self, origin: str) -> int:
        """Return the number of outcomes stored for a proposing process until it confirms them."""
        return self._origins.count_stored_outcomes(origin)

    # Applying log entries

    def apply(self, entry: Entry) -> AppliedEntry:
        """Apply one committed entry and return its effects. This never refuses and never raises.

        Args:
            entry: A well-formed entry, whose values may exceed any limit.

        """
        state = self._state
        self._advance_time(entry.stamp)
        if entry.raises_to > state.cluster_version:
            self._raise_cluster_version(entry.raises_to)
        outcomes: list[tuple[str, int, Outcome]] = []
        for batch in entry.batches:
            self._apply_batch(batch, outcomes)
        if state.waiters.queues:
            self._drop_waits_of_lost_nodes()
        events = state.take_events()
        # Unless the version is raised, the digest equals that of releases that predate cluster
        # versions.
        raised = (self.cluster_version,) if entry.raises_to else ()
        caused = _encoder.encode((self.chain, state.term, state.now_ms, outcomes, events, *raised))
        self.chain = blake2b(caused, digest_size=_RUNNING_DIGEST_BYTES).digest()
        return AppliedEntry(outcomes, events, state.take_turns() if state.turns else [])

    def _raise_cluster_version(self, cluster_version: int) -> None:
        state = self._state
        before, state.cluster_version = state.cluster_version, cluster_version
        state.keys.set_cluster_version(cluster_version)
        if before < GAP_LIFT_AND_FORCE_ONE_LEVEL <= cluster_version:
            gaps.shorten_legacy_gaps(state)
            state.wake_waiters()

    def _advance_time(self, stamp: EntryStamp) -> None:
        """Advance cluster time, and end what is due before anything else happens."""
        state = self._state
        if stamp.term != state.term:
            state.term = max(state.term, stamp.term)
        if stamp.now_ms > state.now_ms:
            state.now_ms = min(stamp.now_ms, limits.CLUSTER_MS_MAX)
        state.wall_ms = stamp.wall_ms
        if not 0 <= stamp.wall_ms <= limits.WALL_MS_MAX:
            state.wall_ms = 0 if stamp.wall_ms < 0 else limits.WALL_MS_MAX
        self.wall_offset_ms = state.wall_ms - state.now_ms
        expiry.expire_due(state)
        self._origins.forget_idle(state.now_ms)

    def _drop_waits_of_lost_nodes(self) -> None:
        """End the waits of nodes without a heartbeat for too long, as they may be dead."""
        state = self._state
        # If the entry's limit leaves some waits behind, the next entry is due immediately.
        most = self.bounds.entry_ends if self.cluster_version >= BOUNDED_APPLY_LEVEL else None
        for origin in state.waiters.origins():
            if self._heartbeat_deadline_ms(origin) <= state.now_ms:
                waiters = state.waiters.origin_waits(origin, most)
                for waiter in filter(state.reserve_wait_removal, waiters):
                    state.end_wait(waiter, WaitEndReason.NODE_LOST)
                most = None if most is None else most - len(waiters)
        state.wake_waiters()

    def _heartbeat_deadline_ms(self, origin: str) -> int:
        """Return the cluster time at which ``origin`` counts as lost without a heartbeat."""
        used_ms = self._origins.last_batch_ms(origin)
        return 0 if used_ms is None else used_ms + self.bounds.waiter_origin_idle_ms

    def _apply_batch(self, batch: Batch, outcomes: list[tuple[str, int, Outcome]]) -> None:
        """Apply each command that was not applied before, and append the outcomes of all."""
        name, state = batch.origin, self._state
        origin = self._origins.register_batch(batch, state.now_ms)
        if origin is None:
            outcomes += [(name, number, ORIGIN_FORGOTTEN) for number, _ in batch.commands]
            return
        remembered, confirmed = origin.outcomes, origin.confirmed
        room = self.bounds.outcomes_per_origin - len(remembered)
        for number, command in batch.commands:
            if number <= confirmed:
                continue
            outcome: Outcome
            if number in remembered:
                outcome = remembered[number]
            elif room <= 0:
                outcome = ORIGIN_FORGOTTEN
            else:
                room -= 1
                if state.overdue is not None:
                    state.overdue.expire_for_command(command)
                outcome = remembered[number] = self._execute(command, name)
                if state.touched:
                    state.wake_waiters()
            outcomes.append((name, number, outcome))

    def _execute(self, command: Command, origin: str) -> Outcome:
        if isinstance(command, IdempotentCommand):
            return idempotency.execute_once(self._state, command, origin, self._dispatch)
        return self._dispatch(origin, command, NO_REQUEST_KEY)

    def _dispatch(  # noqa: C901  one case a command
        self, origin: str, command: UnkeyedCommand, request_key: RequestKey
    ) -> UnreplayedOutcome:
        state = self._state
        # Almost every command is one of these two kinds, and a pattern is slower to match.
        if isinstance(command, Acquire):
            return acquire.acquire(state, command, origin, request_key)
        if isinstance(command, Release):
            return held_locks.release(state, command)
        match command:
            case Renew():
                return held_locks.renew(state, command)
            case ClaimTurn():
                return acquire.claim_turn(state, command)
            case LeaveQueue():
                return acquire.leave_queue(state, command)
            case AcquireV3():
                return acquire.acquire_v3(state, command, origin, request_key)
            case AcquireAll():
                return acquire.acquire_all(state, command, origin, request_key)
            case KeepSessionAlive():
                return sessions.keep_session_alive(state, command)
            case OpenSession():
                return sessions.open_session(state, command)
            case EndSession():
                return sessions.end_session(state, command)
            case ReleaseAll():
                return held_locks.release_all(state, command)
            case RenewAll():
                return held_locks.renew_all(state, command)
            case ForceRelease():
                return held_locks.force_release(state, command)
            case AskRelease():
                return held_locks.ask_release(state, command)
            case SetPolicy():
                return administration.set_policy(state, command)
            case DropPolicy():
                return administration.drop_policy(state, command)
            case RecordMembers():
                return administration.record_members(state, command)
            case UndoGrant():
                return held_locks.undo_grant(state, command)
            case ReleaseAfterFailure():
                return held_locks.release_failed(state, command)
            case ForceReleaseOne():
                return held_locks.force_one(state, command)
            case LiftGap():
                return gaps.lift_gap(state, command)
            case EndHoldOff():
                return hold_off.end_hold_off(state)
            case ReleaseWithOutcome() | ReleaseUnstarted():
                return results.finish_run(state, command)
            case SaveCheckpoint():
                return results.save_checkpoint(state, command)
            case DeleteCheckpoint():
                return results.delete_checkpoint(state, command)
            case ForgetRuns():
                return results.forget_runs(state, command)
            case RegisterJob():
                return registration.register_job(state, command)
            case LeaveJob():
                return departures.leave_job(state, command)
            case PauseJob():
                return pauses.pause_job(state, command)
            case CreateAccessToken():
                return administration.create_token(state, command)
            case RotateAccessToken():
                return administration.rotate_token(state, command)
            case RevokeAccessToken():
                return administration.revoke_token(state, command)
            case RecordAccessTokenUse():
                return administration.record_token_use(state, command)
            case _:
                assert_never(command)
