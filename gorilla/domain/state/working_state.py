"""The working state: the replicated state with its indexes, as the rules change it.

The rules (``gorilla.domain.rules``) make every change through the methods here, which keep all
indexes up to date and record every event.
"""

from collections import deque
from collections.abc import Callable, Iterable
from enum import StrEnum
from functools import cache, partial
from operator import attrgetter
from typing import Final, Protocol

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.access import AccessTokens
from gorilla.domain.commands import Command, Policy
from gorilla.domain.events import (
    Event,
    Expired,
    ForceReleasedEvent,
    LeftEvent,
    ReleasedEvent,
    WaitEndReason,
)
from gorilla.domain.holders import HOLDER_PART_SEPARATOR, identity_of, owner_of
from gorilla.domain.lease_clock import remaining_ms
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    InRestoreHoldOff,
    Lease,
    LimitReached,
    RunEndStatus,
    Session,
    StartRefusal,
    TimedOut,
    WaiterNotification,
    WaitRefused,
)
from gorilla.domain.state import timers
from gorilla.domain.state.capacity import Capacity
from gorilla.domain.state.deadlocks import WaitGraph
from gorilla.domain.state.idempotency_keys import IdempotencyKeyStore
from gorilla.domain.state.leases import ExpiryIndex, LockRecord, LockRecords
from gorilla.domain.state.policies import PolicyIndex
from gorilla.domain.state.results import JobRun, WorkResultStore
from gorilla.domain.state.sessions import SessionStore
from gorilla.domain.state.snapshot_format import FrozenTable
from gorilla.domain.state.timers import ActiveGaps, LockDelays, Timers
from gorilla.domain.state.wait_for import WaitForGraph
from gorilla.domain.state.waiters import Party, Waiter, WaitQueues, unblocked_waiters
from gorilla.domain.versions import BOUNDED_DEQUEUES_LEVEL, JOB_PROVENANCE_LEVEL, JOBS_LEVEL

_GET_CLAIM_DEADLINE: Final = attrgetter("claim_by_ms")


class UsageKind(StrEnum):
    """The kinds of resources that are counted for each identity."""

    LOCKS = "locks"
    WAITS = "waits"
    SESSIONS = "sessions"
    CHECKPOINTS = "checkpoints"
    JOBS = "jobs"
    """The locks with recorded runs or schedules, by ``RunHistory.holder``."""


class IdentityUsage:
    """Resource counts for each identity; holders without an identity are not counted."""

    def __init__(self) -> None:
        self._counts: dict[tuple[UsageKind, str], int] = {}

    def get_count(self, kind: UsageKind, identity: str) -> int:
        """Return how many resources of one kind an identity has."""
        return self._counts.get((kind, identity), 0)

    def adjust_count(self, kind: UsageKind, holder: str, delta: int) -> None:
        """Add ``delta``, which may be negative, to the count of the holder's identity."""
        key = (kind, identity_of(holder))
        count = self._counts.get(key, 0) + delta
        if count:
            self._counts[key] = count
        else:
            del self._counts[key]

    def adjust_job_count(self, holder: str, delta: int) -> None:
        if HOLDER_PART_SEPARATOR in holder:
            self.adjust_count(UsageKind.JOBS, holder, delta)


class OverdueExpirer(Protocol):
    """The due items that exceed one entry's limit; ``rules.expiry`` expires them on demand."""

    def expire_for_command(self, command: Command) -> None: ...
    def expire_at_locks(self, locks: Iterable[str]) -> bool: ...
    def make_room(self, is_full: Callable[[], bool]) -> bool: ...


class WorkingState:
    """The state and its indexes. Attributes are as in :class:`~gorilla.domain.table.LockTable`."""

    def __init__(self, frozen: FrozenTable, bounds: Bounds) -> None:
        """Build the state from ``frozen``, which must not be used again."""
        marks = frozen.marks
        self.bounds = bounds
        self._default_capacity = Capacity(bounds.slots)
        self.cluster_version = marks.cluster_version
        self.term = marks.term
        self.now_ms = marks.now_ms
        self.wall_ms = 0
        self.fencing_counter = marks.fencing_counter
        self.event_counter = marks.event_counter
        self.hold_until_ms = marks.hold_until_ms
        self.members_index = marks.members_index
        self.members = marks.members
        self.session_counter = marks.session_counter
        self.records = LockRecords(bounds, frozen.records, frozen.fencing_tokens)
        self.expiry = ExpiryIndex()
        self.usage = IdentityUsage()
        self.waiters = WaitQueues()
        self.sessions = SessionStore(frozen.sessions)
        self.policies = PolicyIndex(frozen.policies)
        self.access = AccessTokens(frozen.access)
        self.results = WorkResultStore(
            bounds, frozen.checkpoints, frozen.runs, frozen.work, self.usage.adjust_job_count
        )
        self.keys = IdempotencyKeyStore(bounds, frozen.keys)
        self.keys.set_cluster_version(self.cluster_version)
        self.gaps = ActiveGaps(frozen.cooling, frozen.gap_changes)
        self.delays = LockDelays(frozen.delays)
        self.timers = Timers[tuple[int, int]]()
        self.groups: dict[str, dict[int, Lease]] = {}
        """For each group's secret: its leases by fencing token."""
        self.events: Final[list[Event]] = []
        self.record = self.events.append
        """Appends an event, which must already be numbered."""
        self.recent_events: deque[Event] = deque(frozen.events, maxlen=bounds.events)
        self.turns: list[WaiterNotification] = []
        self.overdue: OverdueExpirer | None = None
        """The due items that the current entry could not expire within its limit, if any."""
        self._leaves_left = bounds.entry_leaves
        """The number of queue positions that this entry may still remove; negative once a wait's
        removal was deferred."""
        self._wait_for: WaitForGraph | None = None
        self._contended: dict[Party, int] = {}
        """For each party: the number of its locks that have waiters."""
        self.touched: dict[str, None] = {}
        """The locks at which :meth:`wake_waiters` must check for waiters whose turn has come."""
        self._is_group_grantable: Callable[[int], bool] | None = None
        """The result of :meth:`_cached_group_grantable_check`, until :meth:`wake_waiters` changes a
        queue."""
        self._build_indexes(frozen.records, frozen.waiters)

    def _build_indexes(self, records: Iterable[LockRecord], waiters: Iterable[Waiter]) -> None:
        for record in records:
            for lease in record.holders:
                self._index_lease(lease)
        for waiter in waiters:
            self.enqueue(waiter)
        for session in self.sessions.copy_sessions():
            self.timers.set((timers.SESSION, session.number), session.expires_at_ms)
            if HOLDER_PART_SEPARATOR in session.holder:
                self.usage.adjust_count(UsageKind.SESSIONS, session.holder, 1)
        for checkpoint in self.results.checkpoints.items.values():
            if HOLDER_PART_SEPARATOR in checkpoint.holder:
                self.usage.adjust_count(UsageKind.CHECKPOINTS, checkpoint.holder, 1)

    # Time

    def lease_end_ms(self, lease: Lease) -> int:
        """Return the cluster time at which ``lease`` ends, by itself or with its session."""
        if not lease.session:
            return lease.expires_at_ms
        return min(lease.expires_at_ms, self.sessions.by_number(lease.session).expires_at_ms)

    def remaining_ms(self, lease: Lease) -> int:
        """Return the time for which the holder may rely on ``lease``."""
        return remaining_ms(self.now_ms, self.lease_end_ms(lease))

    def capacity(self, lock: str) -> Capacity:
        """Return what the policy of ``lock`` and the table's bounds allow of its holders."""
        if not self.policies.limits_holders:
            return self._default_capacity
        policy = self.policies.for_lock(lock)
        return Capacity(policy.holders_max or self.bounds.slots, policy.limit)

    def is_cooling_down(self, lock: str) -> bool:
        """Return whether a gap between grants or a lock delay prevents a grant of ``lock``."""
        gaps = self.gaps
        if gaps.current.due_ms or gaps.aside or self.delays.ends.due_ms:
            return self.cooling_until_ms(lock) > self.now_ms
        return False

    def cooling_until_ms(self, lock: str) -> int:
        """Return the cluster time by which the gap and delay of ``lock`` end, or 0 if none."""
        return max(self.gaps.until_ms(lock), self.delays.ends.due_ms.get(lock, 0))

    def end_lock_delay(self, lock: str) -> None:
        if self.delays.discard(lock):
            self.mark_for_wake(lock)

    def _begin_lock_delay(self, lost_lease: Lease) -> None:
        """Begin the policy's lock delay after a lost lease, whose holder may still be working."""
        delay_ms = self.policies.for_lock(lost_lease.lock).lock_delay_ms
        if delay_ms:
            self.delays.begin(lost_lease.lock, self.now_ms + delay_ms, owner_of(lost_lease.holder))

    def set_gap_end(self, lock: str, until_ms: int) -> None:
        """Block new grants of ``lock`` until ``until_ms``; if that has passed, end its gap."""
        if until_ms > self.now_ms:
            self.gaps.set(lock, until_ms)
        elif self.gaps.discard(lock):
            self.mark_for_wake(lock)

    def adjust_gap(self, lock: str) -> None:
        """Apply pending policy changes to the gap of ``lock``, so that it expires on time."""
        if lock not in self.gaps.current.due_ms:
            self.set_gap_end(lock, self.gaps.until_ms(lock))

    def grant_refusal(self, lease_count: int = 1) -> InRestoreHoldOff | LimitReached | None:
        """Return the cluster-wide reason to refuse ``lease_count`` more leases, or None."""
        if self.now_ms < self.hold_until_ms:
            return InRestoreHoldOff(self.hold_until_ms - self.now_ms)
        most = self.bounds.locks - lease_count
        if self.records.held > most and self.is_full_after_expiry(
            partial(self._has_more_leases_than, most)
        ):
            return LimitReached("locks_max")
        if self.fencing_counter + lease_count > self.bounds.fencing_token:
            return LimitReached("fencing_token_max")
        return None

    def _has_more_leases_than(self, count: int) -> bool:
        return self.records.held > count

    def is_full_after_expiry(self, is_limit_reached: Callable[[], bool]) -> bool:
        """Return whether a limit is still reached after expiring overdue items to make room."""
        if self.overdue is None:
            return is_limit_reached()
        return not self.overdue.make_room(is_limit_reached)

    # Leases

    def add_lease(self, lease: Lease) -> None:
        """Add a new lease."""
        self.records.grant(lease)
        self._index_lease(lease)
        if lease.lock in self.waiters.queues:
            self._adjust_contended_count(lease, 1)
            if self._wait_for is not None:
                self._wait_for.add_holder(lease)

    def replace_lease(self, old: Lease, lease: Lease) -> None:
        """Replace ``old`` by ``lease``, which has the same grant, lock, holder and session."""
        if old.expires_at_ms != limits.NEVER_MS:
            self.expiry.remove(old)
        if lease.expires_at_ms != limits.NEVER_MS:
            self.expiry.add(lease)
        if old.group != lease.group:
            self._leave_group(old)
        if lease.group:
            self._join_group(lease)
        self.records.replace(lease)

    def end_lease(self, lease: Lease) -> None:
        """End ``lease``; :meth:`wake_waiters` then finds the next waiters of its lock."""
        if lease.expires_at_ms != limits.NEVER_MS:
            self.expiry.remove(lease)
        self.records.end_lease(lease)
        if HOLDER_PART_SEPARATOR in lease.holder:
            self.usage.adjust_count(UsageKind.LOCKS, lease.holder, -1)
        if lease.session:
            self.sessions.detach(lease)
        if lease.group:
            self._leave_group(lease)
        if lease.lock in self.waiters.queues:
            self._adjust_contended_count(lease, -1)
            self.touched[lease.lock] = None

    def record_run_end(
        self,
        lease: Lease,
        end: RunEndStatus,
        exit_code: int | None = None,
        signal: str = "",
        *,
        has_started: bool = True,
        failure: str = "",
        is_forced: bool = False,
    ) -> str:
        """Record the outcome of a lease's run if it has a run-once label, and return that label."""
        work = self.results.work.pop(lease.lock, None)
        if work is None or not work.label:
            return ""
        has_jobs = self.cluster_version >= JOBS_LEVEL
        fields = (work.label, lease.holder, lease.fencing_token, self.wall_ms, end)
        held_ms = self.now_ms - lease.granted_ms if has_jobs else None
        run = JobRun(
            *fields, exit_code, signal, held_ms, work.period_s, work.due_wall_ms, failure=failure
        )
        version = self.cluster_version
        if version >= JOB_PROVENANCE_LEVEL:
            is_lost = end is RunEndStatus.LOST
            run = replace(run, machine=work.machine, is_forced=is_forced if is_lost else None)
        self.results.add_run(
            lease.lock, run, self.now_ms, cluster_version=version, has_started=has_started
        )
        return work.label

    def group_leases(self, secret: str) -> list[Lease]:
        """Return the leases of the group with this secret, in order of their fencing tokens."""
        members = self.groups.get(secret, {})
        return [members[token] for token in sorted(members)]

    def _index_lease(self, lease: Lease) -> None:
        if HOLDER_PART_SEPARATOR in lease.holder:
            self.usage.adjust_count(UsageKind.LOCKS, lease.holder, 1)
        if lease.expires_at_ms != limits.NEVER_MS:
            self.expiry.add(lease)
        if lease.session:
            self.sessions.attach(lease)
        if lease.group:
            self._join_group(lease)

    def _join_group(self, lease: Lease) -> None:
        self.groups.setdefault(lease.group, {})[lease.fencing_token] = lease

    def _leave_group(self, lease: Lease) -> None:
        members = self.groups[lease.group]
        del members[lease.fencing_token]
        if not members:
            del self.groups[lease.group]

    # Waiters

    @property
    def wait_graph(self) -> WaitGraph:
        """The graph of holders and waiters."""
        return WaitGraph(self.waiters, self.records.holders, self.capacity)

    @property
    def wait_for_graph(self) -> WaitForGraph:
        """The wait-for graph for the waits of one entry."""
        if self._wait_for is None:
            self._wait_for = WaitForGraph(
                self.wait_graph,
                self.bounds.entry_deadlock_steps,
                self.bounds.deadlock_steps,
                is_free=lambda: not self.policies.limits_holders,
            )
        return self._wait_for

    def is_waited_for(self, party: Party) -> bool:
        """Return whether anybody waits for ``party``; only then can its own wait close a cycle."""
        return party in self._contended or self.waiters.has_waiter_behind(party)

    def enqueue(self, waiter: Waiter) -> None:
        for lock in waiter.locks:
            if not self.waiters.queue(lock):
                if self.gaps.aside:
                    self.adjust_gap(lock)
                for lease in self.records.holders(lock):
                    self._adjust_contended_count(lease, 1)
        self.waiters.add(waiter)
        if HOLDER_PART_SEPARATOR in waiter.holder:
            self.usage.adjust_count(UsageKind.WAITS, waiter.holder, 1)
        self.timers.set((timers.WAIT, waiter.ticket), waiter.due_ms)

    def replace_waiter(self, waiter: Waiter) -> None:
        """Replace the waiter that has the same ticket."""
        self.waiters.replace(waiter)
        self.timers.set((timers.WAIT, waiter.ticket), waiter.due_ms)

    def dequeue(self, waiter: Waiter) -> None:
        """Remove ``waiter`` from its queues; those behind it may be next."""
        self.waiters.remove(waiter)
        if HOLDER_PART_SEPARATOR in waiter.holder:
            self.usage.adjust_count(UsageKind.WAITS, waiter.holder, -1)
        self.timers.discard((timers.WAIT, waiter.ticket))
        for lock in waiter.locks:
            if self.waiters.queue(lock):
                self.touched[lock] = None
            else:
                for lease in self.records.holders(lock):
                    self._adjust_contended_count(lease, -1)

    def end_wait(
        self, waiter: Waiter, why: WaitEndReason, refusal: StartRefusal | None = None
    ) -> None:
        """End a wait without a grant, and notify the waiter's node; ``refusal`` is its outcome."""
        self.dequeue(waiter)
        self.record_wait_end(waiter, why)
        if waiter.key:
            if refusal is not None or why is WaitEndReason.TIMEOUT:
                outcome = refusal or TimedOut(self.now_ms - waiter.since_ms)
                self.keys.finish_wait(
                    waiter.key, waiter.fingerprint, waiter.ticket, outcome, self.now_ms
                )
            else:
                self.keys.forget_wait(waiter.key, waiter.fingerprint, waiter.ticket, self.now_ms)
        fields = (waiter.origin, waiter.ticket, waiter.secret, why)
        self.turns.append(
            WaiterNotification(*fields) if refusal is None else WaitRefused(*fields, refusal)
        )

    def record_wait_end(self, waiter: Waiter, why: WaitEndReason) -> None:
        waited_ms = self.now_ms - waiter.since_ms
        for lock in waiter.locks:
            self.record(
                LeftEvent(
                    *self.next_event_fields(lock, waiter.holder), waiter.ticket, waited_ms, why
                )
            )

    def reserve_wait_removal(self, waiter: Waiter) -> bool:
        """Count an ended wait against the entry's removal limit; return whether it fits."""
        if len(waiter.locks) == 1 or self.cluster_version < BOUNDED_DEQUEUES_LEVEL:
            return True
        self._leaves_left -= len(waiter.locks)
        return self._leaves_left >= 0

    def end_or_defer_wait(
        self, waiter: Waiter, why: WaitEndReason, refusal: StartRefusal | None = None
    ) -> None:
        """End a wait now if the entry's removal limit allows, or else defer it to a later entry."""
        if self.reserve_wait_removal(waiter):
            self.end_wait(waiter, why, refusal)
        else:
            self.replace_waiter(replace(waiter, until_ms=self.now_ms, claim_by_ms=0, turn_at=""))

    def _is_removal_deferred(self, waiter: Waiter) -> bool:
        """Return whether a wait has ended but its removal was deferred; it is granted nothing."""
        return len(waiter.locks) > 1 and waiter.due_ms <= self.now_ms

    def mark_for_wake(self, lock: str) -> None:
        """Mark ``lock`` so that :meth:`wake_waiters` checks its waiters."""
        if self.waiters.queue(lock):
            self.touched[lock] = None

    def wake_waiters(self) -> None:
        """Notify each waiter that can now be granted a lock marked by :meth:`mark_for_wake`."""
        while self.touched:
            locks, self.touched = self.touched, {}
            for lock in locks:
                if not self.is_cooling_down(lock):
                    self._wake_waiters_of_lock(lock)
            self._is_group_grantable = None

    def _wake_waiters_of_lock(self, lock: str) -> None:
        if self.overdue is not None:
            if self.overdue.expire_at_locks((lock,)):
                self._is_group_grantable = None
            if self.is_cooling_down(lock):
                return  # a lease has ended, and the lock delay has begun
        holders, queue = self.records.holders(lock), self.waiters.queue(lock)
        if self.waiters.multi_lock_count and all(map(_GET_CLAIM_DEADLINE, queue.values())):
            return  # avoids one scan per claim when many claims touch the same locks
        ready = [
            waiter
            for waiter in unblocked_waiters(lock, holders, queue, self.capacity(lock))
            if not waiter.claim_by_ms
            and (not waiter.is_group or self._cached_group_grantable_check()(waiter.ticket))
        ]
        for waiter in ready:
            if self._leaves_left >= 0 or not self._is_removal_deferred(waiter):
                self.give_turn(waiter)

    def _cached_group_grantable_check(self) -> Callable[[int], bool]:
        """Return a cached :meth:`is_grantable` for group tickets, which scans each queue only once.

        A thousand shared waiters can become ready at once, each for the same 64 locks.
        """
        if self._is_group_grantable is None:

            @cache
            def next_at(lock: str) -> set[int]:
                holders, queue = self.records.holders(lock), self.waiters.queue(lock)
                line = unblocked_waiters(lock, holders, queue, self.capacity(lock))
                return set() if self.is_cooling_down(lock) else {waiter.ticket for waiter in line}

            self._is_group_grantable = cache(
                lambda ticket: all(
                    ticket in next_at(x) for x in self.waiters.requested_locks(ticket)
                )
            )
        return self._is_group_grantable

    def is_grantable(self, waiter: Waiter) -> bool:
        """Return whether ``waiter`` can have its locks now."""
        if self._leaves_left < 0 and self._is_removal_deferred(waiter):
            return False
        for lock in (waiter.turn_at,) if waiter.turn_at else waiter.locks:
            if not self._is_grantable_at(waiter, lock):
                return False
        return True

    def _is_grantable_at(self, waiter: Waiter, lock: str) -> bool:
        if self.is_cooling_down(lock):
            return False
        holders, queue = self.records.holders(lock), self.waiters.queue(lock)
        capacity = self.capacity(lock)
        # Without this shortcut, each full lock of a pool needs a scan of all waiters whose turn has
        # come.
        if waiter.locks[1:] and len(holders) >= capacity.allowed_by(waiter.slots):
            return False
        for first in unblocked_waiters(lock, holders, queue, capacity):
            if first.ticket == waiter.ticket:
                return True
        return False

    def give_turn(self, waiter: Waiter) -> None:
        """Reserve the locks of ``waiter`` until they are claimed, and notify its node."""
        turn_at = ""
        if waiter.is_any:
            turn_at = next(lock for lock in waiter.locks if self._is_grantable_at(waiter, lock))
            # The waiters behind this waiter can get the other locks without waiting for its claim.
            self.touched.update(dict.fromkeys(waiter.locks))
            self._is_group_grantable = None
        claim_by_ms = self.now_ms + self.bounds.claim_ms
        self.replace_waiter(replace(waiter, claim_by_ms=claim_by_ms, turn_at=turn_at))
        self.turns.append(WaiterNotification(waiter.origin, waiter.ticket, waiter.secret, None))

    def _adjust_contended_count(self, lease: Lease, delta: int) -> None:
        party = (lease.holder, lease.session)
        count = self._contended.get(party, 0) + delta
        if count:
            self._contended[party] = count
        else:
            del self._contended[party]

    # Sessions, policies

    def end_session(
        self, session: Session, wait_end_reason: WaitEndReason, *, expired: bool
    ) -> int:
        """End ``session`` with its leases and waits; return the number of leases."""
        self.timers.discard((timers.SESSION, session.number))
        for waiter in self.waiters.session_waits(session.number):
            self.end_or_defer_wait(waiter, wait_end_reason)
        ended = 0
        for token, lock in self.sessions.leases(session.number):
            for lease in self.records.holders(lock):
                if lease.fencing_token == token:
                    self.end_lease(lease)
                    self.record_lease_end(lease, expired=expired, session=session.number)
                    ended += 1
        self.sessions.remove(session)
        if HOLDER_PART_SEPARATOR in session.holder:
            self.usage.adjust_count(UsageKind.SESSIONS, session.holder, -1)
        return ended

    def set_policy(self, policy: Policy | None, prefix: str) -> None:
        """Set the policy of ``prefix``, or remove it (None)."""
        if policy is None:
            self.policies.drop(prefix)
        else:
            self.policies.set(policy)
        # Waiters of these locks may be next now.
        for lock in self.waiters.queued_locks(prefix):
            self.mark_for_wake(lock)

    # Events

    def next_event_fields(self, lock: str, holder: str) -> tuple[int, int, int, str, str]:
        """Allocate an event number, and return the leading fields of a lock event."""
        self.event_counter += 1
        return (self.event_counter, self.now_ms, self.wall_ms, lock, holder)

    def record_lease_end(self, lease: Lease, *, expired: bool, session: int = 0) -> None:
        """Record the end of ``lease``: it expired, or was released."""
        if expired:
            self._begin_lock_delay(lease)
        if lease.lock in self.results.work:
            self.record_run_end(lease, RunEndStatus.LOST if expired else RunEndStatus.UNKNOWN)
        self.event_counter += 1
        self.record(
            (Expired if expired else ReleasedEvent)(
                self.event_counter,
                self.now_ms,
                self.wall_ms,
                lease.lock,
                lease.holder,
                lease.fencing_token,
                self.now_ms - lease.granted_ms,
                session,
            )
        )

    def record_force_release(self, lease: Lease, reason: str, by: str) -> None:
        self.record_run_end(lease, RunEndStatus.LOST, is_forced=True)
        fields = (*self.next_event_fields(lease.lock, lease.holder), lease.fencing_token)
        self._begin_lock_delay(lease)
        self.record(ForceReleasedEvent(*fields, self.now_ms - lease.granted_ms, reason, by))

    def take_events(self) -> list[Event]:
        """Return the events of the finished entry, and reset the per-entry state."""
        self._wait_for = self.overdue = None
        self._leaves_left = self.bounds.entry_leaves
        events, self.events[:] = self.events[:], ()
        self.recent_events += events
        return events

    def take_turns(self) -> list[WaiterNotification]:
        """Return and clear the pending notifications of turns and ended waits."""
        turns, self.turns = self.turns, []
        return turns
