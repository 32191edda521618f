"""The rules of expiry: the end of due leases, waits, sessions, gaps and lock delays.

From cluster version 2 on, one entry ends only a bounded number of them, so that no node pauses when
very many are due at once. Later entries end the rest. Even so, whatever is due counts as expired:
before a command is applied, everything overdue at its locks and in its session is ended.

From cluster version 4 on, multi-lock waits are an exception: one entry removes at most
``entry_leaves`` of their queue positions. The remaining waits stay in their queues briefly, but are
granted nothing.
"""

from collections.abc import Callable, Iterable

from gorilla.domain.commands import (
    AcquireAll,
    AcquireCommand,
    AcquireV3,
    ClaimTurn,
    Command,
    EndSession,
    IdempotentCommand,
    KeepSessionAlive,
    LeaveQueue,
    OpenSession,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import Session
from gorilla.domain.rules import gaps, results, schedules
from gorilla.domain.state import timers
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import BOUNDED_APPLY_LEVEL, BOUNDED_DEQUEUES_LEVEL


def expire_due(state: WorkingState) -> None:
    """Expire the due items, leaving those beyond one entry's limit in ``state.overdue``."""
    is_bounded = state.cluster_version >= BOUNDED_APPLY_LEVEL
    most = state.bounds.entry_ends if is_bounded else 0
    was_due = has_due_expiries(state)
    if was_due:
        _expire_up_to(state, most)
    if state.gaps.aside:
        gaps.adjust_pending_gaps(state)
    if state.results.unused.due_ms:
        results.remove_expired_runs(state)
    if state.keys.expires_incrementally:
        state.keys.remove_expired(state.now_ms, most)
    if was_due and is_bounded and has_due_expiries(state):
        state.overdue = _OverdueExpirer(state)
    if state.touched:
        state.wake_waiters()


def _expire_up_to(state: WorkingState, count_max: int) -> None:
    """Expire up to ``count_max`` due leases and as many other due items; 0 means all."""
    ended = 0
    while (not count_max or ended < count_max) and _end_next_lease(state):
        ended += 1
    ended = 0
    while (not count_max or ended < count_max) and (places := _end_next_timer(state)):
        ended += places


def has_due_expiries(state: WorkingState) -> bool:
    """Return whether any lease, wait, session, gap or delay is past its deadline."""
    # Unlike finding the next lease deadline, this needs no sorting while that is far off.
    is_lease_due = state.expiry.first_due(state.now_ms) is not None
    return is_lease_due or _next_timer_ms(state, NEVER_MS) <= state.now_ms


def next_due_ms(state: WorkingState) -> int:
    """Return the cluster time of the next deadline of any kind, or NEVER_MS."""
    lease_ms = state.expiry.next_ms()
    return _next_timer_ms(state, NEVER_MS if lease_ms is None else lease_ms)


def _next_timer_ms(state: WorkingState, latest_ms: int) -> int:
    """Return the next deadline of a wait, session, gap or delay, or ``latest_ms`` if earlier."""
    for deadlines in (state.timers, state.gaps.current, state.delays.ends):
        due_ms = deadlines.next_ms() if deadlines.due_ms else None
        if due_ms is not None and due_ms < latest_ms:
            latest_ms = due_ms
    return latest_ms


def _end_next_lease(state: WorkingState) -> bool:
    lease = state.expiry.first_due(state.now_ms)
    if lease is None:
        return False
    state.end_lease(lease)
    state.record_lease_end(lease, expired=True)
    return True


def _end_next_timer(state: WorkingState) -> int:
    """End the next wait, session, gap or delay that is due; return the number of items ended."""
    if state.gaps.current.due_ms and _end_next_gap(state):
        return 1
    key = state.timers.pop_due(state.now_ms)
    if key is None:
        return _end_next_lock_delay(state) if state.delays.ends.due_ms else 0
    kind, what = key
    if kind == timers.SESSION:
        session = state.sessions.by_number(what)
        return 1 + state.end_session(session, WaitEndReason.SESSION_ENDED, expired=True)
    waiter = state.waiters.get(what)
    assert waiter is not None
    if not state.reserve_wait_removal(waiter):
        state.timers.set(key, waiter.due_ms)
        return 0
    _end_due_wait(state, waiter)
    return 1


def _end_next_gap(state: WorkingState) -> bool:
    """End the next gap that is due, unless a wait or session is due at the same time or earlier."""
    other_ms = state.timers.next_ms()
    latest_ms = state.now_ms if other_ms is None else min(state.now_ms, other_ms - 1)
    lock = state.gaps.current.pop_due(latest_ms)
    if lock is not None:
        state.mark_for_wake(lock)
    return lock is not None


def _end_next_lock_delay(state: WorkingState) -> bool:
    lock = state.delays.ends.pop_due(state.now_ms)
    if lock is not None:
        state.end_lock_delay(lock)
    return lock is not None


def _end_due_wait(state: WorkingState, waiter: Waiter) -> None:
    why = _wait_end_reason(state, waiter)
    may_be_refused = waiter.once_for and why is WaitEndReason.TIMEOUT
    state.end_wait(waiter, why, schedules.start_refusal(state, waiter) if may_be_refused else None)


def _wait_end_reason(state: WorkingState, waiter: Waiter) -> WaitEndReason:
    """Return why a due wait ends; an earlier entry may have ended it but deferred its removal."""
    if waiter.session and not state.sessions.has(waiter.session):
        return WaitEndReason.SESSION_ENDED
    is_standby = waiter.once_for and state.cluster_version >= BOUNDED_DEQUEUES_LEVEL
    if is_standby and state.results.find_successful_run(
        waiter.locks[0], waiter.once_for, waiter.period_s
    ):
        return WaitEndReason.ALREADY_DONE
    return WaitEndReason.UNCLAIMED if waiter.claim_by_ms else WaitEndReason.TIMEOUT


class _OverdueExpirer:
    """The due items that exceed one entry's limit; each ends as soon as a command touches it."""

    def __init__(self, state: WorkingState) -> None:
        """Create the tracker for a single entry, during which cluster time does not advance."""
        self._state = state
        self._examined_locks: set[str] = set()
        self._examined: set[int] = set()
        """Tickets of multi-lock waiters that were already examined in another queue."""
        self._expiries_left = state.bounds.entry_ends
        """Number of items that this entry may still end to make room."""

    def expire_for_command(self, command: Command) -> None:
        """Expire the overdue items at the locks and in the session of ``command``."""
        inner = command.command if isinstance(command, IdempotentCommand) else command
        if isinstance(inner, AcquireCommand | KeepSessionAlive | EndSession | OpenSession):
            self._end_session_if_overdue(self._state.sessions.get(inner.session))
        self.expire_at_locks(self._affected_locks(inner))
        self._state.wake_waiters()

    def _affected_locks(self, command: Command) -> Iterable[str]:
        state = self._state
        if isinstance(command, ClaimTurn | LeaveQueue):
            waiter = state.waiters.get(command.ticket)
            return () if waiter is None else waiter.locks
        if isinstance(command, EndSession):
            session = state.sessions.get(command.session)
            return () if session is None else dict(state.sessions.leases(session.number)).values()
        if isinstance(command, AcquireAll | AcquireV3):
            # A repeated acquire applies to every lock of the group that was granted together.
            held = [lease for lock in command.locks for lease in state.records.holders(lock)]
            groups = {lease.group: None for lease in held if lease.group}
            return [
                *command.locks,
                *(x.lock for group in groups for x in state.group_leases(group)),
            ]
        lock = getattr(command, "lock", "")
        if lock:
            return (lock,)
        return [lease.lock for lease in state.group_leases(getattr(command, "secret", ""))]

    def expire_at_locks(self, locks: Iterable[str]) -> bool:
        """Expire the overdue items at ``locks``; return whether there were any."""
        ended = False
        for lock in locks:
            if lock not in self._examined_locks:
                self._examined_locks.add(lock)
                ended = self._expire_at_lock(lock) or ended
        return ended

    def _expire_at_lock(self, lock: str) -> bool:
        state = self._state
        before = state.event_counter
        for lease in state.records.holders(lock):
            if lease.expires_at_ms <= state.now_ms:
                state.end_lease(lease)
                state.record_lease_end(lease, expired=True)
        if not state.is_cooling_down(lock):
            state.set_gap_end(lock, state.now_ms)
            state.end_lock_delay(lock)
        sessions = {lease.session for lease in state.records.holders(lock)}
        queue = state.waiters.queue(lock)
        for waiter in [queue[ticket] for ticket in sorted(queue.keys() - self._examined)]:
            if waiter.due_ms <= state.now_ms and state.reserve_wait_removal(waiter):
                _end_due_wait(state, waiter)
            else:
                sessions.add(waiter.session)
        if state.cluster_version >= BOUNDED_DEQUEUES_LEVEL:
            self._examined.update(queue)
        for number in sorted(filter(state.sessions.has, sessions)):
            self._end_session_if_overdue(state.sessions.by_number(number))
        return state.event_counter > before

    def _end_session_if_overdue(self, session: Session | None) -> None:
        """End a session, with its leases and waits, if it is overdue."""
        if session is not None and session.expires_at_ms <= self._state.now_ms:
            self._state.end_session(session, WaitEndReason.SESSION_ENDED, expired=True)

    def make_room(self, is_full: Callable[[], bool]) -> bool:
        """Expire overdue leases and timers while ``is_full()``; return whether there is room."""
        while self._expiries_left > 0 and is_full():
            ended = _end_next_lease(self._state) or _end_next_timer(self._state)
            self._expiries_left = self._expiries_left - ended if ended else 0
        return not is_full()
