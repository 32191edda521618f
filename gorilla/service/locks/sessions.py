"""The session service: a single heartbeat keeps all locks and waits of a session alive."""

import msgspec

from gorilla.domain.commands import EndSession, KeepSessionAlive, OpenSession
from gorilla.domain.holders import identity_of
from gorilla.domain.lease_clock import deadline_ms, remaining_ms
from gorilla.domain.outcomes import (
    Lease,
    Outcome,
    Session,
    SessionNotFound,
)
from gorilla.domain.rules.hold_off import is_restored
from gorilla.domain.state.waiters import Waiter
from gorilla.service.locks.reads import LeaseView
from gorilla.service.replication.proposals import IsCallerGone
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.submission import (
    CommandSubmitter,
    IdempotencyKey,
    has_secret_length,
)


class SessionWait(msgspec.Struct, frozen=True):
    """A pending wait for locks that belongs to a session."""

    locks: tuple[str, ...]
    position: int
    """Position in the queue, counted from 1; see ``WaitQueues.overall_position``."""
    since_wall_ms: int
    reason: str
    is_any: bool = False


class SessionView(msgspec.Struct, frozen=True):
    """A session at one moment, with its leases and waits."""

    session: Session
    remaining_ms: int
    leases: tuple[LeaseView, ...]
    """The session's leases, in the order in which they were granted."""
    waits: tuple[SessionWait, ...]


class ListedSession(msgspec.Struct, frozen=True):
    """A summary of a session, as a list of sessions shows it."""

    session: Session
    remaining_ms: int
    lock_count: int
    """Number of locks that the session holds."""


class SessionService:
    """Opens, extends, closes and reads sessions. Raises the lock service's errors."""

    def __init__(self, commands: CommandSubmitter, reads: ReadBarrier) -> None:
        self._commands = commands
        self._reads = reads
        self._replica = commands.replica
        self._settings = commands.settings
        self._make_secret = commands.make_secret

    async def open(
        self,
        *,
        holder: str,
        ttl_ms: int,
        metadata: bytes = b"[]",
        key: IdempotencyKey | None = None,
        is_gone: IsCallerGone | None = None,
    ) -> Outcome:
        """Open a session that lives for ``ttl_ms`` after each heartbeat.

        Args:
            holder: The owner of the session and of everything in it.
            ttl_ms: At least 1 (milliseconds); lowered to the cluster's maximum.
            metadata: A JSON list, encoded.
            key: The idempotency key, if there is one.
            is_gone: As in :meth:`LockService.acquire`.

        """
        capped_ms = min(ttl_ms, self._settings.max_timeout_ms)
        command = OpenSession(self._make_secret(), holder, capped_ms, metadata)
        return await self._commands.submit(command, key, is_gone)

    async def keep_alive(self, session_id: str, *, key: IdempotencyKey | None = None) -> Outcome:
        """Extend a session and all its locks, so that they expire one TTL from now.

        A restored session is not extended beyond the hold-off (the period without grants after a
        restore). Its owner may rely on locks acquired after the snapshot, and those can be granted
        to others once the hold-off ends.
        """
        if not has_secret_length(session_id):
            return SessionNotFound()
        table = self._replica.table
        session = table.session(session_id) if table.was_restored else None
        if session is not None and is_restored(session, table.session_counter):
            now_ms = await self._reads.wait_for_linearizable_read()
            if deadline_ms(now_ms, session.ttl_ms) > table.hold_until_ms:
                return SessionNotFound()
        return await self._commands.submit(KeepSessionAlive(session_id), key)

    async def end(self, session_id: str, *, key: IdempotencyKey | None = None) -> Outcome:
        """Close a session, which releases its locks and cancels its waits."""
        if not has_secret_length(session_id):
            return SessionNotFound()
        return await self._commands.submit(EndSession(session_id), key)

    async def show(self, session_id: str) -> SessionView | SessionNotFound:
        """Return a session with its leases and waits (linearizable)."""
        now_ms = await self._reads.wait_for_linearizable_read()
        table = self._replica.table
        session = table.session(session_id)
        if session is None:
            return SessionNotFound()
        waiters = table.waiters.session_waits(session.number)
        return SessionView(
            session,
            remaining_ms(now_ms, session.expires_at_ms),
            tuple(self._lease_view(lease, now_ms) for lease in table.session_leases(session)),
            tuple(map(self._to_session_wait, waiters)),
        )

    async def list(self, limit: int) -> tuple[list[ListedSession], int]:
        """Return the oldest sessions, and the total number of sessions.

        The result comes from this node's own state, which may be stale.

        Args:
            limit: Maximum number of sessions to return.

        Raises:
            StartingError: This node has no state yet.

        """
        now_ms, _ = await self._reads.read_time(stale=True)
        table = self._replica.table
        listed = [
            ListedSession(session, remaining_ms(now_ms, session.expires_at_ms), locks)
            for session, locks in table.oldest_sessions(limit)
        ]
        return listed, table.session_count

    async def holder_and_locks(self, session_id: str, identity: str) -> tuple[str, tuple[str, ...]]:
        """Return a session's holder and its held and awaited locks; empty if it is unknown."""
        session = self._replica.table.session(session_id)
        if session is None or identity_of(session.holder) not in {"", identity}:
            # The session may have been opened, or granted a lock, at another node a moment ago.
            await self._reads.wait_for_linearizable_read()
        table = self._replica.table
        session = table.session(session_id)
        if session is None:
            return "", ()
        held = table.session_locks(session)
        waiters = table.waiters.session_waits(session.number)
        return session.holder, (*held, *(lock for waiter in waiters for lock in waiter.locks))

    def _lease_view(self, lease: Lease, now_ms: int) -> LeaseView:
        left = remaining_ms(now_ms, self._replica.table.lease_end_ms(lease))
        return LeaseView(lease, left, now_ms + self._replica.table.wall_offset_ms + left)

    def _to_session_wait(self, waiter: Waiter) -> SessionWait:
        waiters = self._replica.table.waiters
        position = waiters.overall_position(waiter.ticket, waiter.locks, is_group=waiter.is_group)
        return SessionWait(
            waiter.locks, position, waiter.since_wall_ms, waiter.reason, waiter.is_any
        )
