"""The rules for sessions: open, keep alive, end."""

from gorilla.domain.commands import (
    EndSession,
    KeepSessionAlive,
    OpenSession,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.holders import HOLDER_PART_SEPARATOR
from gorilla.domain.lease_clock import deadline_ms, remaining_ms
from gorilla.domain.outcomes import (
    LimitReached,
    Session,
    SessionAlive,
    SessionEnded,
    SessionNotFound,
    UnreplayedOutcome,
)
from gorilla.domain.rules import hold_off
from gorilla.domain.state import timers
from gorilla.domain.state.working_state import UsageKind, WorkingState


def open_session(state: WorkingState, command: OpenSession) -> UnreplayedOutcome:
    known = state.sessions.get(command.session)
    if known is not None:
        return SessionAlive(known, remaining_ms(state.now_ms, known.expires_at_ms))
    if state.is_full_after_expiry(lambda: len(state.sessions) >= state.bounds.sessions):
        return LimitReached("sessions_max")
    state.session_counter += 1
    session = Session(
        command.session,
        state.session_counter,
        command.holder,
        command.ttl_ms,
        deadline_ms(state.now_ms, command.ttl_ms),
        command.metadata,
        state.wall_ms,
        state.wall_ms,
        state.wall_ms + command.ttl_ms,
    )
    state.sessions.add(session)
    if HOLDER_PART_SEPARATOR in session.holder:
        state.usage.adjust_count(UsageKind.SESSIONS, session.holder, 1)
    state.timers.set((timers.SESSION, session.number), session.expires_at_ms)
    return SessionAlive(session, session.ttl_ms)


def keep_session_alive(state: WorkingState, command: KeepSessionAlive) -> UnreplayedOutcome:
    """Extend a session. Its leases are extended implicitly, without being modified."""
    old = state.sessions.get(command.session)
    if old is None or (state.hold_until_ms and hold_off.refuses_keepalive(state, old)):
        return SessionNotFound()
    session = Session(
        old.id,
        old.number,
        old.holder,
        old.ttl_ms,
        deadline_ms(state.now_ms, old.ttl_ms),
        old.metadata,
        old.created_wall_ms,
        state.wall_ms,
        state.wall_ms + old.ttl_ms,
    )
    state.sessions.replace(session)
    state.timers.set((timers.SESSION, session.number), session.expires_at_ms)
    return SessionAlive(session, session.ttl_ms)


def end_session(state: WorkingState, command: EndSession) -> UnreplayedOutcome:
    """End a session, with its leases and waits."""
    session = state.sessions.get(command.session)
    if session is None:
        return SessionNotFound()
    return SessionEnded(state.end_session(session, WaitEndReason.SESSION_ENDED, expired=False))
