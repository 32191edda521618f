"""Routes for sessions."""

from functools import partial
from typing import Final

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    OPERATE_PERMISSION,
    READ_PROBLEMS,
    WRITE_PROBLEMS,
    OpenApiLinks,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.parameters import page_size_parameter
from gorilla.api.presentation import listed_session_body, session_body, session_state_body
from gorilla.domain.access import Right
from gorilla.domain.holders import make_holder
from gorilla.domain.outcomes import SessionAlive, SessionEnded
from gorilla.domain.state.working_state import UsageKind
from gorilla.service.access.rights import UNRESTRICTED_CALLER, Caller
from gorilla.service.locks.sessions import SessionView
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.sessions import (
    KeepSessionBody,
    OpenSessionBody,
    SessionBody,
    SessionListBody,
    SessionStateBody,
)

_SESSIONS_PATH: Final = "/api/v1/sessions"
_SESSION_PATH: Final = f"{_SESSIONS_PATH}/{{session}}"

_HOLDER_PERMISSION: Final = RequiredPermission(Right.LOCK, in_grace=True, rate_limited=False)

_SESSION_LINKS: Final = OpenApiLinks(
    ("keepSession", "showSession", "endSession"), {"session": "$response.body#/id"}
)


class SessionRoutes(RouteGroup):
    tag = "sessions"

    def __init__(self, deps: ApiDependencies) -> None:
        self._sessions = deps.sessions
        self._locks = deps.locks

    @route(
        "POST",
        _SESSIONS_PATH,
        "openSession",
        RequiredPermission(Right.LOCK, stores_identity=True),
        body=OpenSessionBody,
        example={"owner": "worker-1", "ttl": 15, "metadata": ["host-a"]},
        in_batch=True,
        status=201,
        links=_SESSION_LINKS,
        problems=(Code.QUOTA_EXCEEDED, *WRITE_PROBLEMS),
    )
    async def open_session(
        self,
        call: ApiCall,
        owner: str,
        ttl_ms: int,
        metadata: bytes = b"[]",
        key: IdempotencyKey | None = None,
    ) -> SessionBody:
        """Open a session.

        Locks that are acquired with the session's id last as long as the session. The session lasts
        for ttl after each heartbeat. When it ends, all of its locks are released.

        Returns:
            The session is open.
        """
        caller = call.caller
        caller.require(Right.LOCK, owner=owner)
        opening = self._sessions.open(
            holder=make_holder(owner, caller.holder_identity),
            ttl_ms=ttl_ms,
            metadata=metadata,
            key=key,
            is_gone=call.request.is_disconnected,
        )
        is_repeat = partial(self._locks.is_repeated_request, key)
        outcome = await caller.run_within_quota(UsageKind.SESSIONS, lambda: 1, opening, is_repeat)
        alive = call.expect_outcome(outcome, SessionAlive)
        return session_body(alive.session, alive.remaining_ms, may_be_over=call.replayed)

    @route(
        "PUT",
        _SESSION_PATH,
        "keepSession",
        _HOLDER_PERMISSION,
        body=KeepSessionBody,
        body_required=False,
        example={},
        in_batch=True,
        links=_SESSION_LINKS,
        problems=(Code.SESSION_NOT_FOUND, *WRITE_PROBLEMS),
    )
    async def keep_alive(
        self, call: ApiCall, session: str, key: IdempotencyKey | None
    ) -> SessionBody:
        """Keep a session alive.

        A heartbeat: the session and all of its locks last for ttl from now on.

        Returns:
            The session is extended.
        """
        await self._authorise_session(call.caller, session)
        alive = call.expect_outcome(await self._sessions.keep_alive(session, key=key), SessionAlive)
        return session_body(alive.session, alive.remaining_ms, may_be_over=call.replayed)

    @route(
        "GET",
        _SESSIONS_PATH,
        "listSessions",
        OPERATE_PERMISSION,
        query=(page_size_parameter("sessions"),),
        problems=(Code.STARTING,),
    )
    async def list_sessions(self, _call: ApiCall, limit: int) -> SessionListBody:
        """List the sessions.

        The oldest sessions, without their ids, which are secrets. The response comes from the
        node's local state, so this also works without a quorum.

        Returns:
            The sessions.
        """
        listed, count = await self._sessions.list(limit)
        return SessionListBody(sessions=tuple(map(listed_session_body, listed)), count=count)

    @route(
        "GET",
        _SESSION_PATH,
        "showSession",
        _HOLDER_PERMISSION,  # like an extension, this call confirms the session's locks
        problems=(Code.SESSION_NOT_FOUND, *READ_PROBLEMS),
    )
    async def show_session(self, call: ApiCall, session: str) -> SessionStateBody:
        """Get a session.

        Shows how much longer the session lasts, which locks it holds and what it waits for. The
        read is linearizable. This call is not a heartbeat.

        Returns:
            The session is alive.
        """
        await self._authorise_session(call.caller, session)
        return session_state_body(
            call.expect_outcome(await self._sessions.show(session), SessionView)
        )

    @route(
        "DELETE",
        _SESSION_PATH,
        "endSession",
        _HOLDER_PERMISSION,
        in_batch=True,
        problems=(Code.SESSION_NOT_FOUND, *WRITE_PROBLEMS),
    )
    async def end_session(self, call: ApiCall, session: str, key: IdempotencyKey | None) -> None:
        """End a session.

        Releases all locks of the session and cancels its waits.

        Returns:
            The session has ended.
        """
        await self._authorise_session(call.caller, session)
        call.expect_outcome(await self._sessions.end(session, key=key), SessionEnded)

    async def _authorise_session(self, caller: Caller, session: str) -> None:
        if caller is not UNRESTRICTED_CALLER:
            holder, locks = await self._sessions.holder_and_locks(session, caller.identity.name)
            caller.require_session_access(holder, locks)
