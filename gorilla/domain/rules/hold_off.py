"""The rules for ending the hold-off, the period after a restore in which nothing is granted.

A keepalive confirms to the owner of a restored session that all its locks are safe, including those
lost in the restore. So no keepalive extends a session beyond the hold-off, and the hold-off does
not end before the time promised by the last keepalive.
"""

from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.domain.outcomes import Done, Session
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import HOLD_OFF_LEVEL


def end_hold_off(state: WorkingState) -> Done:
    """End the hold-off as early as possible. Repeating this is harmless."""
    if state.hold_until_ms <= state.now_ms:
        return Done(changed=False)
    promised_ms = (
        session.expires_at_ms
        for session in state.sessions.copy_sessions()
        # A restore also moves a session's expiry, but only a keepalive sets its update time.
        if session.expires_wall_ms == session.updated_wall_ms + session.ttl_ms
        and is_restored(session, state.session_counter)
    )
    before_ms = state.hold_until_ms
    state.hold_until_ms = min(before_ms, max([state.now_ms, *promised_ms]))
    return Done(changed=state.hold_until_ms < before_ms)


def refuses_keepalive(state: WorkingState, session: Session) -> bool:
    """Return whether a keepalive would extend a restored session beyond the hold-off.

    Nodes check this before proposing a keepalive, but the hold-off may be ended in between.
    """
    return (
        state.cluster_version >= HOLD_OFF_LEVEL
        and is_restored(session, state.session_counter)
        and deadline_ms(state.now_ms, session.ttl_ms) > state.hold_until_ms
    )


def is_restored(session: Session, session_counter: int) -> bool:
    """Return whether ``session`` predates a restore, which moves session numbers to a new epoch."""
    return session.number // FENCING_EPOCH_SIZE < session_counter // FENCING_EPOCH_SIZE
