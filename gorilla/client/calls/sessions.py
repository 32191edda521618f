"""Builds the API calls for sessions."""

from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from gorilla import keep_old_names
from gorilla.client.calls.call import (
    EXTENSIONS_LANE,
    Call,
    build_read_call,
    build_write_call,
    decode_empty,
    decoder,
    mark_unsafe_without_key,
    quote_segment,
    reject_mismatched_responses,
    require_json,
)

if TYPE_CHECKING:
    from gorilla.wire.sessions import SessionBody, SessionListBody, SessionStateBody

_SESSIONS_PATH: Final = "/api/v1/sessions"


def open(  # noqa: A001  the name of the operation
    owner: str, ttl_s: float, metadata: object = UNSET, key: str | None = None
) -> Call["SessionBody"]:
    """Open a session that expires ``ttl_s`` seconds after its last heartbeat."""
    from gorilla.wire.sessions import OpenSessionBody, SessionBody  # noqa: PLC0415  not for a plain lock

    require_json("metadata", metadata)
    body = OpenSessionBody(owner=owner, ttl=ttl_s, metadata=metadata)
    return mark_unsafe_without_key(
        build_write_call("POST", _SESSIONS_PATH, decoder(SessionBody), body, key=key)
    )


def send_heartbeat(session: str, key: str | None = None) -> Call["SessionBody"]:
    """Send a heartbeat for a session."""
    from gorilla.wire.sessions import SessionBody  # noqa: PLC0415  not for a plain lock

    decode = reject_mismatched_responses(decoder(SessionBody), lambda kept: kept.id == session)
    return build_write_call(
        "PUT", _session_path(session), decode, key=key, batch_lane=EXTENSIONS_LANE, is_for_hold=True
    )


def show(session: str) -> Call["SessionStateBody"]:
    """Request the remaining time of a session, and the locks that are held in it."""
    from gorilla.wire.sessions import SessionStateBody  # noqa: PLC0415  not for a plain lock

    decode = reject_mismatched_responses(
        decoder(SessionStateBody), lambda state: state.id == session
    )
    # A session's locks count as extended only after this read.
    return Call(method="GET", path=_session_path(session), decode=decode, is_for_hold=True)


def list_sessions(limit: int | None = None) -> Call["SessionListBody"]:
    """Request the oldest sessions."""
    from gorilla.wire.sessions import SessionListBody  # noqa: PLC0415  not for a plain lock

    return build_read_call(_SESSIONS_PATH, SessionListBody, {"limit": limit})


def end(session: str, key: str | None = None) -> Call[None]:
    """End a session, and release all of its locks."""
    return build_write_call(
        "DELETE", _session_path(session), decode_empty, key=key, is_for_hold=True
    )


def _session_path(session: str) -> str:
    return f"{_SESSIONS_PATH}/{quote_segment(session, 'session')}"


keep_old_names(__name__)
