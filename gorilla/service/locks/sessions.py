"""The session service: one heartbeat keeps everything in a session alive."""

import msgspec

from gorilla.domain.commands import EndSession, KeepSession, OpenSession
from gorilla.domain.holders import identity_of
from gorilla.domain.lease_clock import remaining_ms
from gorilla.domain.outcomes import (
    Full,
    KeyConflict,
    Lease,
    Outcome,
    Replayed,
    Session,
    SessionAlive,
    SessionEnded,
    SessionNotFound,
)
from gorilla.domain.state.waiters import Waiter
from gorilla.service.locks.reads import LeaseView
from gorilla.service.locks.repairs import KeyRefusal
from gorilla.service.replication.keys import Key
from gorilla.service.replication.moments import ReadPoints, left_ms, replayed_now
from gorilla.service.replication.proposals import IsGone
from gorilla.service.replication.submission import Submitter, may_be_secret


class SessionWait(msgspec.Struct, frozen=True):
    """A wait of a session."""

    locks: tuple[str, ...]
    position: int
    """Place in the queue, from 1; with several locks the largest."""
    since_wall_ms: int
    reason: str


class SessionView(msgspec.Struct, frozen=True):
    """A session at one moment, with its leases and waits."""

    session: Session
    remaining_ms: int
    leases: tuple[LeaseView, ...]
    """In order of their grants."""
    waits: tuple[SessionWait, ...]


class ListedSession(msgspec.Struct, frozen=True):
    """A session in a list."""

    session: Session
    remaining_ms: int
    lock_count: int
    """The number of locks that it holds."""


class SessionService:
    """The operations on sessions. Raises as the lock service does."""

    def __init__(self, commands: Submitter, moments: ReadPoints) -> None:
        """Submit through ``commands``; read at the points that ``moments`` confirms."""
        self._commands = commands
        self._moments = moments
        self._replica = commands.replica
        self._loop = commands.loop
        self._settings = commands.settings
        self._make_secret = commands.make_secret

    async def open(
        self,
        *,
        holder: str,
        ttl_ms: int,
        metadata: bytes = b"[]",
        key: Key | None = None,
        is_gone: IsGone | None = None,
    ) -> SessionAlive | Full | Replayed | KeyConflict:
        """Open a session that lives for ``ttl_ms`` after each heartbeat.

        Args:
            holder: The owner of the session and of everything in it.
            ttl_ms: At least 1 (milliseconds); lowered to the cluster's maximum.
            metadata: A JSON list, encoded.
            key: The idempotency key, if there is one.
            is_gone: As in :meth:`LockService.acquire`.

        """
        capped_ms = min(ttl_ms, self._settings.max_timeout_ms)
        outcome = await self._lived(
            OpenSession(self._make_secret(), holder, capped_ms, metadata), key, is_gone
        )
        assert isinstance(outcome, SessionAlive | Replayed | KeyRefusal)
        return outcome

    async def keep(
        self, session_id: str, *, key: Key | None = None
    ) -> SessionAlive | SessionNotFound | Replayed | KeyRefusal:
        """Extend a session, and everything in it, by its ttl from now on."""
        if not may_be_secret(session_id):
            return SessionNotFound()
        outcome = await self._lived(KeepSession(session_id), key)
        assert isinstance(outcome, SessionAlive | SessionNotFound | Replayed | KeyRefusal)
        return outcome

    async def end(
        self, session_id: str, *, key: Key | None = None
    ) -> SessionEnded | SessionNotFound | Replayed | KeyRefusal:
        """End a session and everything in it."""
        if not may_be_secret(session_id):
            return SessionNotFound()
        outcome = await self._commands.submit(EndSession(session_id), key)
        assert isinstance(outcome, SessionEnded | SessionNotFound | Replayed | KeyRefusal)
        return outcome

    async def show(self, session_id: str) -> SessionView | SessionNotFound:
        """Return a session with its leases and waits (linearizable)."""
        now_ms = await self._moments.confirmed_ms()
        table = self._replica.table
        session = table.session(session_id)
        if session is None:
            return SessionNotFound()
        waiters = table.waiters.of_session(session.number)
        return SessionView(
            session,
            remaining_ms(now_ms, session.expires_at_ms),
            tuple(self._view(lease, now_ms) for lease in table.session_leases(session)),
            tuple(map(self._wait, waiters)),
        )

    async def list(self, limit: int) -> tuple[list[ListedSession], int]:
        """Return the sessions that began first, and the number of all.

        The answer is from this node's own state, which may be old.

        Args:
            limit: The most sessions to return.

        Raises:
            StartingError: This node has no state yet.

        """
        now_ms, _ = await self._moments.moment(stale=True)
        table = self._replica.table
        listed = [
            ListedSession(session, remaining_ms(now_ms, session.expires_at_ms), locks)
            for session, locks in table.first_sessions(limit)
        ]
        return listed, table.session_count

    async def holder_and_locks(self, session_id: str, asker: str) -> tuple[str, tuple[str, ...]]:
        """Return the holder of a session and the locks that it has and waits for, or nothing."""
        session = self._replica.table.session(session_id)
        if session is None or identity_of(session.holder) not in {"", asker}:
            # It may have been opened, or given a lock, at another node a moment ago.
            await self._moments.confirmed_ms()
        table = self._replica.table
        session = table.session(session_id)
        if session is None:
            return "", ()
        held = table.session_locks(session)
        waiters = table.waiters.of_session(session.number)
        return session.holder, (*held, *(lock for waiter in waiters for lock in waiter.locks))

    def _view(self, lease: Lease, now_ms: int) -> LeaseView:
        left = remaining_ms(now_ms, self._replica.table.ends_ms(lease))
        return LeaseView(lease, left, now_ms + self._replica.table.wall_offset_ms + left)

    def _wait(self, waiter: Waiter) -> SessionWait:
        waiters = self._replica.table.waiters
        position = max(waiters.position(lock, waiter.ticket) for lock in waiter.locks)
        return SessionWait(waiter.locks, position, waiter.since_wall_ms, waiter.reason)

    async def _lived(
        self,
        command: OpenSession | KeepSession,
        key: Key | None,
        is_gone: IsGone | None = None,
    ) -> Outcome:
        asked_s = self._loop.time()
        outcome = await self._commands.submit(command, key, is_gone)
        passed_s = self._loop.time() - asked_s
        if isinstance(outcome, Replayed):
            return replayed_now(outcome, passed_s)
        if not isinstance(outcome, SessionAlive):
            return outcome
        left = left_ms(outcome.remaining_ms, passed_s)
        return SessionAlive(outcome.session, left)
