"""The calls on sessions, with their routes."""

from typing import Final

from gorilla.api.http.answers import Answer, answer_json, no_content
from gorilla.api.presentation import (
    answer_session_state,
    listed_session_body,
    session_body,
    session_state_body,
)
from gorilla.api.problems import refused
from gorilla.api.replays import opened
from gorilla.api.requests import Call
from gorilla.api.route_parts import (
    BODY,
    NOT_SERVED,
    WRITE,
    follows,
    page_size,
    page_size_in,
    replayed_header,
)
from gorilla.api.router import Route, Success
from gorilla.domain.access import Right
from gorilla.domain.holders import holder_of
from gorilla.domain.outcomes import SessionAlive, SessionEnded, SessionNotFound
from gorilla.domain.state.working_state import Used
from gorilla.service.access.rights import ANYBODY, Caller
from gorilla.service.locks.sessions import SessionService
from gorilla.wire.fields import metadata_of, owner_of, timeout_ms_of
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.sessions import (
    KeepSessionBody,
    OpenSessionBody,
    SessionBody,
    SessionListBody,
    SessionStateBody,
)

_SESSIONS: Final = "/api/v1/sessions"
_SESSION: Final = f"{_SESSIONS}/{{session}}"

_FOLLOWS: Final = follows(
    {"session": "$response.body#/id"}, "keepSession", "showSession", "endSession"
)


class SessionCalls:
    """Handlers of ``/api/v1/sessions``."""

    def __init__(self, sessions: SessionService) -> None:
        """Take the service behind the calls."""
        self._sessions = sessions

    async def open(self, call: Call) -> Answer:
        """``POST /api/v1/sessions``."""
        body = await call.body()
        holder = body.required("owner", owner_of)
        ttl_ms = body.required("ttl", timeout_ms_of)
        metadata = body.optional("metadata", metadata_of, b"[]")
        key = call.key(body)
        body.finish()
        assert holder is not None
        assert ttl_ms is not None
        caller = call.caller
        if caller is not ANYBODY:
            caller.require(Right.LOCK, owner=holder)
        asked = self._sessions.open(
            holder=holder_of(holder, caller.holder_identity),
            ttl_ms=ttl_ms,
            metadata=metadata,
            key=key,
            is_gone=call.is_gone,
        )
        if caller is not ANYBODY:
            asked = caller.within(Used.SESSIONS, lambda: 1, asked)
        return _answer(opened(await asked), status=201)

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/sessions``."""
        query = call.query()
        limit = page_size_in(query)
        query.finish()
        listed, count = await self._sessions.list(limit)
        sessions = tuple(map(listed_session_body, listed))
        return answer_json(SessionListBody(sessions=sessions, count=count))

    async def keep(self, call: Call) -> Answer:
        """``PUT /api/v1/sessions/{session}``; the body may be left out."""
        session = call.secret("session")
        body = await call.optional_body()
        key = call.key(body)
        body.finish()
        await self._require(call.caller, session)
        return _answer(opened(await self._sessions.keep(session, key=key)), status=200)

    async def show(self, call: Call) -> Answer:
        """``GET /api/v1/sessions/{session}``."""
        session = call.secret("session")
        call.errors.raise_if_any()
        await self._require(call.caller, session)
        found = await self._sessions.show(session)
        if isinstance(found, SessionNotFound):
            raise refused(found, replayed=False)
        return answer_session_state(session_state_body(found))

    async def end(self, call: Call) -> Answer:
        """``DELETE /api/v1/sessions/{session}``; a body is not read."""
        session, key = call.secret("session"), call.key()
        call.errors.raise_if_any()
        await self._require(call.caller, session)
        outcome, replayed = opened(await self._sessions.end(session, key=key))
        if isinstance(outcome, SessionEnded):
            return no_content(replayed_header(replayed=replayed))
        raise refused(outcome, replayed=replayed)

    async def _require(self, caller: Caller, session: str) -> None:
        if caller is not ANYBODY:
            holder, locks = await self._sessions.holder_and_locks(session, caller.identity.name)
            caller.require_session(holder, locks)


def _answer(given: tuple[object, bool], *, status: int) -> Answer:
    outcome, replayed = given
    if not isinstance(outcome, SessionAlive):
        raise refused(outcome, replayed=replayed)
    least_ms = 0 if replayed else 1
    body = session_body(outcome.session, outcome.remaining_ms, least_ms=least_ms)
    return answer_json(body, status, replayed_header(replayed=replayed))


def session_routes(calls: SessionCalls) -> tuple[Route, ...]:
    """Return the routes of sessions."""
    return (*_life_routes(calls), *_end_routes(calls))


def _life_routes(calls: SessionCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="POST",
            template=_SESSIONS,
            operation_id="openSession",
            handler=calls.open,
            tag="sessions",
            is_operation=True,
            summary="Begin a session",
            description="Locks that are acquired with the session's id last as long as the "
            "session. The session lasts for ttl after each heartbeat. When it ends, all of its "
            "locks are released.",
            takes_key=True,
            body=OpenSessionBody,
            example={"owner": "worker-1", "ttl": 15, "metadata": ["host-a"]},
            success=Success(
                status=201, description="The session has begun.", body=SessionBody, follows=_FOLLOWS
            ),
            problems=(*BODY, Code.QUOTA_EXCEEDED, *WRITE),
        ),
        Route(
            method="PUT",
            template=_SESSION,
            operation_id="keepSession",
            handler=calls.keep,
            tag="sessions",
            is_operation=True,
            summary="Keep a session alive",
            description="A heartbeat: the session and all of its locks last for ttl from now on.",
            takes_key=True,
            body=KeepSessionBody,
            body_required=False,
            example={},
            success=Success(
                status=200,
                description="The session is extended.",
                body=SessionBody,
                follows=_FOLLOWS,
            ),
            problems=(*BODY, Code.SESSION_NOT_FOUND, *WRITE),
        ),
    )


def _end_routes(calls: SessionCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template=_SESSIONS,
            operation_id="listSessions",
            handler=calls.list,
            tag="sessions",
            summary="List the sessions",
            description="The sessions that began first, without their ids, which are secrets. The "
            "answer comes from the node's own copy, so this also works without a quorum.",
            query=(page_size("sessions"),),
            success=Success(status=200, description="The sessions.", body=SessionListBody),
            problems=(Code.STARTING,),
        ),
        Route(
            method="GET",
            template=_SESSION,
            operation_id="showSession",
            handler=calls.show,
            tag="sessions",
            summary="Look at a session",
            description="Says how much longer the session lasts, which locks it holds and what it "
            "waits for. The answer is linearizable. This call is not a heartbeat.",
            success=Success(status=200, description="The session is alive.", body=SessionStateBody),
            problems=(Code.SESSION_NOT_FOUND, *NOT_SERVED),
        ),
        Route(
            method="DELETE",
            template=_SESSION,
            operation_id="endSession",
            handler=calls.end,
            tag="sessions",
            is_operation=True,
            summary="End a session",
            description="Releases all locks of the session and ends its waits.",
            takes_key=True,
            success=Success(status=204, description="The session has ended."),
            problems=(Code.SESSION_NOT_FOUND, *WRITE),
        ),
    )
