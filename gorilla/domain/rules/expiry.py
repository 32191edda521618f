"""The rules of expiry: the end of due leases, waits, sessions, and gaps between grants.

From cluster version 2 on, one entry ends only a bounded number of them, so that no node pauses when
very many are due at once. The entries after it end the rest. Even so, whatever is due counts as
over: before a command is applied, everything overdue ends at its locks and in its session.
"""

from collections.abc import Callable, Iterable

from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    Claim,
    Command,
    EndSession,
    KeepSession,
    Leave,
    Once,
    OpenSession,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import Session
from gorilla.domain.rules import gaps
from gorilla.domain.state import timers
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import BOUNDED_LEVEL


def end_due(book: WorkingState) -> None:
    """End what is due; if that is too much for one entry, keep the rest as ``book.overdue``."""
    is_bounded = book.cluster_version >= BOUNDED_LEVEL
    most = book.bounds.entry_ends if is_bounded else 0
    ended = 0
    while (not most or ended < most) and _end_next_lease(book):
        ended += 1
    ended = 0
    while (not most or ended < most) and (places := _end_next_timer(book)):
        ended += places
    if book.gaps.aside:
        gaps.adjust_some(book)
    if book.keys.is_portioned:
        book.keys.forget_old(book.now_ms, most)
    if is_bounded and is_any_due(book):
        book.overdue = Overdue(book)
    book.wake()


def is_any_due(book: WorkingState) -> bool:
    """Return whether something is due that has not been ended."""
    return next_due_ms(book) <= book.now_ms


def next_due_ms(book: WorkingState) -> int:
    """Return the cluster time at which the next lease, wait, session or gap ends, or NEVER_MS."""
    first_ms, gap_ends = NEVER_MS, book.gaps.current
    gap_ms = gap_ends.next_ms() if gap_ends.due_ms else None
    for due_ms in (book.expiry.next_ms(), book.timers.next_ms(), gap_ms):
        if due_ms is not None and due_ms < first_ms:
            first_ms = due_ms
    return first_ms


def _end_next_lease(book: WorkingState) -> bool:
    lease = book.expiry.pop_due(book.now_ms)
    if lease is None:
        return False
    book.forget(lease)
    book.record_end(lease, expired=True)
    return True


def _end_next_timer(book: WorkingState) -> int:
    """End the next wait, session or gap that is due; return the number of things ended."""
    if book.gaps.current.due_ms and _end_next_gap(book):
        return 1
    key = book.timers.pop_due(book.now_ms)
    if key is None:
        return 0
    kind, what = key
    if kind == timers.SESSION:
        session = book.sessions.numbered(what)
        return 1 + book.end_session(session, WaitEndReason.SESSION_ENDED, expired=True)
    waiter = book.waiters.get(what)
    assert waiter is not None
    book.leave(waiter, _why_over(waiter))
    return 1


def _end_next_gap(book: WorkingState) -> bool:
    """End the next gap that is due, unless a wait or session is due as early."""
    other_ms = book.timers.next_ms()
    latest_ms = book.now_ms if other_ms is None else min(book.now_ms, other_ms - 1)
    lock = book.gaps.current.pop_due(latest_ms)
    if lock is not None:
        book.touch(lock)
    return lock is not None


def _why_over(waiter: Waiter) -> WaitEndReason:
    return WaitEndReason.UNCLAIMED if waiter.claim_by_ms else WaitEndReason.TIMEOUT


class Overdue:
    """The due items that one entry left over: they end as soon as a command concerns them."""

    def __init__(self, book: WorkingState) -> None:
        """Serve one entry of ``book``, during which its time stands still."""
        self._book = book
        self._looked_at: set[str] = set()
        self._more = book.bounds.entry_ends
        """Number of items that this entry may still end to make room."""

    def end_before(self, command: Command) -> None:
        """End everything overdue that ``command`` concerns."""
        plain = command.command if isinstance(command, Once) else command
        if isinstance(plain, Acquire | AcquireAll | KeepSession | EndSession | OpenSession):
            self._end_session(self._book.sessions.get(plain.session))
        self.end_at(self._locks_of(plain))
        self._book.wake()

    def _locks_of(self, command: Command) -> Iterable[str]:
        book = self._book
        if isinstance(command, Claim | Leave):
            waiter = book.waiters.get(command.ticket)
            return () if waiter is None else waiter.locks
        if isinstance(command, EndSession):
            session = book.sessions.get(command.session)
            return () if session is None else dict(book.sessions.leases(session.number)).values()
        if isinstance(command, AcquireAll):
            # Locks that were granted together are also repeated together.
            held = [lease for lock in command.locks for lease in book.records.holders(lock)]
            groups = {lease.group: None for lease in held if lease.group}
            return [*command.locks, *(x.lock for group in groups for x in book.grouped(group))]
        lock = getattr(command, "lock", "")
        if lock:
            return (lock,)
        return [lease.lock for lease in book.grouped(getattr(command, "secret", ""))]

    def end_at(self, locks: Iterable[str]) -> bool:
        """End everything overdue at ``locks``; return whether there was anything."""
        ended = False
        for lock in locks:
            if lock not in self._looked_at:
                self._looked_at.add(lock)
                ended = self._end_at(lock) or ended
        return ended

    def _end_at(self, lock: str) -> bool:
        book = self._book
        before = book.event_counter
        for lease in book.records.holders(lock):
            if lease.expires_at_ms <= book.now_ms:
                book.end(lease)
                book.record_end(lease, expired=True)
        if not book.is_cooling(lock):
            book.cool(lock, book.now_ms)
        for waiter in [x for x in book.waiters.queue(lock).values() if x.due_ms <= book.now_ms]:
            book.leave(waiter, _why_over(waiter))
        sessions = {lease.session for lease in book.records.holders(lock)}
        sessions |= {waiter.session for waiter in book.waiters.queue(lock).values()}
        for number in sorted(sessions - {0}):
            self._end_session(book.sessions.numbered(number))
        return book.event_counter > before

    def _end_session(self, session: Session | None) -> None:
        """End a session with everything in it, if it is overdue."""
        if session is not None and session.expires_at_ms <= self._book.now_ms:
            self._book.end_session(session, WaitEndReason.SESSION_ENDED, expired=True)

    def makes_room(self, is_full: Callable[[], bool]) -> bool:
        """End overdue leases and timers until a bound has room; return whether it has."""
        while self._more > 0 and is_full():
            ended = _end_next_lease(self._book) or _end_next_timer(self._book)
            self._more = self._more - ended if ended else 0
        return not is_full()
