"""The handlers of calls on locks."""

import contextlib
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final, TypedDict, TypeVar

from msgspec import UNSET, UnsetType

from gorilla.api.http.answers import Answer, answer_json, no_content
from gorilla.api.presentation import (
    answer_lock_state,
    explanation_body,
    held_lock_body,
    lock_body,
    waiter_body,
)
from gorilla.api.problems import refused, refused_token
from gorilla.api.replays import opened
from gorilla.api.requests import Call
from gorilla.api.route_parts import (
    AGE,
    BODY,
    CONSISTENCY,
    FAILED,
    NOT_SERVED,
    WRITE,
    age_header,
    follows,
    is_failed,
    is_stale,
    page_size,
    page_size_in,
    replayed_header,
)
from gorilla.api.router import Parameter, Route, Success
from gorilla.api.routes.groups import GROUP_FOLLOWS, answer_group
from gorilla.domain import holders
from gorilla.domain.access import Right
from gorilla.domain.commands import SHARED
from gorilla.domain.events import WaitEndReason
from gorilla.domain.explanations import Explanation, seen_links
from gorilla.domain.outcomes import (
    Deadlock,
    Granted,
    GrantedAll,
    Held,
    Lease,
    NotHolder,
    Released,
    Renewed,
    Reserved,
)
from gorilla.domain.state.working_state import Used
from gorilla.service.access.rights import ANYBODY, Caller
from gorilla.service.audit.incidents import Incidents
from gorilla.service.errors import GorillaError
from gorilla.service.locks.names import stored_name
from gorilla.service.locks.reads import LeaseView
from gorilla.service.locks.service import LockService
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.replication.keys import Key
from gorilla.wire.bodies import (
    NO_CONTROL_CHARACTERS,
    HolderBody,
    LockBody,
    LockListBody,
    LockStateBody,
)
from gorilla.wire.fields import (
    NAME_CHARS_MAX,
    Body,
    Errors,
    bool_of,
    kept_place_ms_of,
    metadata_of,
    name_of,
    optional_owner_of,
    owner_of,
    prefix_of,
    text_of,
    timeout_ms_of,
    wait_ms_of,
)
from gorilla.wire.idempotency import INSTANCE_PREFIX
from gorilla.wire.lock_requests import (
    EXCLUSIVE,
    ONE_OF_TIMEOUT_AND_SESSION,
    AcquireAllBody,
    AcquireBody,
    ExtendBody,
    GroupBody,
    limit_of,
    mode_of,
    resources_of,
    session_of,
    slots_of,
)
from gorilla.wire.lock_views import ExplanationBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError

T = TypeVar("T")


class LockCalls:
    """Handlers of ``/api/v1/locks``.

    If a caller hangs up, its request goes on: a write is never left half done, and every call of
    the service ends within its own deadline. There is one exception: a lock or a new token would be
    of no use to a caller that never hears of it, so such a request is dropped if it has not begun.
    A release is still done.
    """

    def __init__(self, locks: LockService, incidents: Incidents | None = None) -> None:
        """Take the service behind the calls, and the record of refused waits, if there is one."""
        self._locks = locks
        self._incidents = incidents

    async def acquire(self, call: Call) -> Answer:
        """``POST /api/v1/locks/{resource}``."""
        lock = call.resource()
        body = await call.body()
        asked = _acquire_request_of(body, call.errors)
        caller, key = call.caller, call.key(body)
        reuse = body.optional("reuse", bool_of, None)
        replica = self._locks.replica
        may_be_rival = reuse is False or replica.table.policy_index.forbid_reuse
        if may_be_rival or caller is not ANYBODY or replica.has_tokens:
            await self._choose_holder(caller, asked, (lock,), key, reuse=reuse)
        if (fault := self._locks.name_fault(lock, asked["holder"])) is not None:
            call.errors.add("resource", fault)
        body.finish()
        if caller is not ANYBODY:
            self._require(caller, (lock,), asked)
        call.admit(waits=bool(asked["wait_ms"]))
        # Only waiting callers are watched.
        hung_up = call.hung_up() if asked["wait_ms"] else None
        if hung_up is not None and caller is not ANYBODY:
            hung_up = caller.until_over(hung_up)
        asking = self._locks.acquire(
            lock=lock, key=key, hung_up=hung_up, is_gone=call.is_gone, **asked
        )
        if caller is not ANYBODY:
            asking = self._limited(caller, (lock,), asked, asking)
        outcome, replayed = opened(await asking)
        if caller is not ANYBODY and caller.is_over:
            await self._refuse_late(caller, outcome, replayed=replayed)
        if isinstance(outcome, Granted):
            repeated = _repeated(outcome, key, reuse=reuse)
            return _answer_lease(
                outcome.lease, outcome.remaining_ms, replayed=replayed, repeated=repeated
            )
        raise self._not_granted(outcome, (lock,), asked, caller, replayed=replayed)

    async def acquire_all(self, call: Call) -> Answer:
        """``POST /api/v1/locks``."""
        body = await call.body()
        locks = body.required("resources", resources_of)
        asked = _acquire_request_of(body, call.errors)
        caller, key = call.caller, call.key(body)
        reuse = body.optional("reuse", bool_of, None)
        await self._choose_holder(caller, asked, locks or (), key, reuse=reuse)
        for number, lock in enumerate(locks or ()):
            if (fault := self._locks.name_fault(lock, asked["holder"])) is not None:
                call.errors.add("resources", f"number {number} {fault}")
        body.finish()
        assert locks is not None
        self._require(caller, locks, asked)
        call.admit(waits=bool(asked["wait_ms"]))
        hung_up = call.hung_up() if asked["wait_ms"] else None
        if hung_up is not None and caller is not ANYBODY:
            hung_up = caller.until_over(hung_up)
        asking = self._locks.acquire_all(
            locks=locks, key=key, hung_up=hung_up, is_gone=call.is_gone, **asked
        )
        if caller is not ANYBODY:
            asking = self._limited(caller, locks, asked, asking)
        outcome, replayed = opened(await asking)
        if caller is not ANYBODY and caller.is_over:
            await self._refuse_late(caller, outcome, replayed=replayed)
        if isinstance(outcome, GrantedAll):
            repeated = _repeated(outcome, key, reuse=reuse)
            return answer_group(
                outcome.leases, outcome.remaining_ms, replayed=replayed, repeated=repeated
            )
        raise self._not_granted(outcome, locks, asked, caller, replayed=replayed)

    async def _choose_holder(
        self,
        caller: Caller,
        asked: "_AcquireRequest",
        locks: tuple[str, ...],
        key: Key | None,
        *,
        reuse: bool | None,
    ) -> None:
        """Replace the owner in ``asked`` by the holder as which the caller asks."""
        owner = asked["holder"]
        if reuse is False or not self._locks.allows_reuse(locks):
            owner = await self._locks.rival(owner, key)
            if key is None:
                asked["keep_ms"] = 0  # no later request could continue from its place
        if caller is not ANYBODY or self._locks.replica.has_tokens:
            owner = await self._locks.holder(owner, caller.holder_identity, locks, asked["session"])
        asked["holder"] = owner

    def _require(self, caller: Caller, locks: tuple[str, ...], asked: "_AcquireRequest") -> None:
        """Check that the caller may acquire all of ``locks``."""
        if caller is ANYBODY:
            return
        for lock in locks:
            caller.require(Right.LOCK, lock, holders.owner_of(asked["holder"]))
        if asked["wait_ms"]:
            # It may get them much later, so they are not counted as asked for.
            caller.require_room(Used.LOCKS, self._locks.not_held(asked["holder"], locks))

    def _limited(
        self,
        caller: Caller,
        locks: tuple[str, ...],
        asked: "_AcquireRequest",
        asking: Coroutine[Any, Any, T],
    ) -> Coroutine[Any, Any, T]:
        """Return a request for locks that begins only if the caller may have that many more."""
        if asked["wait_ms"]:
            return caller.within(Used.WAITS, lambda: 1, asking)
        return caller.within(
            Used.LOCKS, partial(self._locks.not_held, asked["holder"], locks), asking
        )

    async def _refuse_late(self, caller: Caller, outcome: object, *, replayed: bool) -> None:
        """Refuse a caller whose proof ended while it was served, and release what it newly got."""
        leases: tuple[Lease, ...] = ()
        if isinstance(outcome, Granted | GrantedAll) and outcome.is_new and not replayed:
            leases = (outcome.lease,) if isinstance(outcome, Granted) else outcome.leases
        for lease in leases:
            with contextlib.suppress(GorillaError):  # it then expires by itself
                await self._locks.release(lease.lock, lease.secret)
        caller.check_valid()

    def _not_granted(
        self,
        outcome: object,
        locks: tuple[str, ...],
        asked: "_AcquireRequest",
        caller: Caller,
        *,
        replayed: bool,
    ) -> ProblemError:
        """Return the problem of a refusal, explained if the lock is held or was waited for."""
        if isinstance(outcome, Deadlock):
            if self._incidents is not None and not replayed:
                wait = outcome.cycle[0]
                self._incidents.deadlock(wait.lock, wait.waiter, wait.holder)
            if caller.sight is not None:
                outcome = Deadlock(seen_links(outcome.cycle, caller.sight))
        problem = refused(outcome, replayed=replayed)
        if isinstance(outcome, NotHolder):
            detail = "The session belongs to another owner."
            return ProblemError(problem.code, detail, headers=problem.headers)
        if isinstance(outcome, Held | Reserved):
            problem = _in_its_own_way(problem, outcome, asked["holder"])
        if isinstance(outcome, Held) and asked["slots"] == SHARED and not replayed:
            problem = self._with_bound(problem, outcome.lock or locks[0])
        is_gone = isinstance(outcome, WaitEnded) and outcome.why is WaitEndReason.HUNG_UP
        if isinstance(outcome, Held | Reserved | WaitEnded) and not (replayed or is_gone):
            named = "" if isinstance(outcome, WaitEnded) else outcome.lock
            _explain(problem, self._explained((named,) if named else locks, asked, caller))
        return problem

    def _with_bound(self, problem: ProblemError, lock: str) -> ProblemError:
        """Name the limit if that is why a shared lock takes no further holder."""
        table = self._locks.replica.table
        holding = table.holders(stored_name(table, lock))
        if len(holding) < table.bounds.slots or holding[0].slots != SHARED:
            return problem
        detail = (
            f"The cluster's limit slots_max is reached: {len(holding):,} owners share {lock!r}. "
            "Queue for a place (wait), or ask again later."
        )
        return ProblemError(problem.code, detail, extra={**problem.extra, "bound": "slots_max"})

    def _explained(
        self, locks: tuple[str, ...], asked: "_AcquireRequest", caller: Caller
    ) -> Explanation:
        """Explain the first of the locks that others block."""
        first: Explanation | None = None
        for lock in locks:
            found = self._locks.explained_now(lock, asked["holder"], asked["session"], caller.sight)
            if found.holders or found.ahead:
                return found
            first = first or found
        assert first is not None
        return first

    async def explain(self, call: Call) -> Answer:
        """``GET /api/v1/locks/{resource}/explain``."""
        lock = call.resource()
        query = call.query()
        owner = query.optional("owner", name_of, "")
        stale = is_stale(query)
        query.finish()
        caller = call.caller
        found, age_ms = await self._locks.explain(
            lock,
            owner or None,
            identity=caller.holder_identity,
            stale=stale,
            sight=caller.sight,
        )
        return answer_json(explanation_body(found), headers=age_header(age_ms, stale=stale))

    async def release(self, call: Call) -> Answer:
        """``DELETE /api/v1/locks/{resource}/{token}``."""
        lock, secret, key, failed = call.resource(), call.token(), call.key(), is_failed(call)
        call.errors.raise_if_any()
        outcome, replayed = opened(await self._locks.release(lock, secret, failed=failed, key=key))
        if isinstance(outcome, Released):
            return no_content(replayed_header(replayed=replayed))
        raise refused_token(outcome, secret, replayed=replayed)

    async def status(self, call: Call) -> Answer:
        """``GET /api/v1/locks/{resource}/{token}``."""
        lock, secret = call.resource(), call.token()
        call.errors.raise_if_any()
        found = await self._locks.status(lock, secret)
        if isinstance(found, LeaseView):
            return answer_json(lock_body(found.lease, found.remaining_ms, found.expires_wall_ms))
        raise refused_token(found, secret)

    async def extend(self, call: Call) -> Answer:
        """``PUT /api/v1/locks/{resource}/{token}``."""
        lock, secret = call.resource(), call.token()
        body = await call.body()
        ttl_ms = body.required("timeout", timeout_ms_of)
        holder = body.optional("owner", optional_owner_of, None)
        key = call.key(body)
        body.finish()
        assert ttl_ms is not None
        outcome, replayed = opened(
            await self._locks.renew(
                lock, secret, ttl_ms=ttl_ms, holder=holder, key=key, is_gone=call.is_gone
            )
        )
        if isinstance(outcome, Renewed):
            return _answer_lease(outcome.lease, outcome.remaining_ms, replayed=replayed)
        raise refused_token(outcome, secret, replayed=replayed)

    async def show(self, call: Call) -> Answer:
        """``GET /api/v1/locks/{resource}``."""
        lock = call.resource()
        query = call.query()
        stale = is_stale(query)
        query.finish()
        view = await self._locks.show(lock, stale=stale)
        holders = tuple(map(held_lock_body, view.holders))
        body = LockStateBody(
            resource=view.lock,
            held=view.held,
            mode="shared" if view.slots == SHARED else "exclusive",
            limit=max(1, view.slots),
            holders=holders,
            waiters=tuple(map(waiter_body, view.waiters)),
            more_waiters=view.more_waiters or UNSET,
            fencing_token=view.fencing_token,
        )
        return answer_lock_state(body, age_header(view.age_ms, stale=stale))

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/locks``."""
        query = call.query()
        prefix = query.optional("prefix", prefix_of, "")
        owner = query.optional("owner", name_of, "")
        limit = page_size_in(query)
        after = query.optional("cursor", name_of, "")
        stale = is_stale(query)
        query.finish()
        page = await self._locks.list(
            prefix=prefix,
            holder=owner or None,
            after=after or None,
            limit=limit,
            stale=stale,
            seen=call.caller.seen,
        )
        held = tuple(map(held_lock_body, page.leases))
        body = LockListBody(locks=held, cursor=page.cursor)
        return answer_json(body, headers=age_header(page.age_ms, stale=stale))


class _AcquireRequest(TypedDict):
    """The fields that requests for one and for several locks have in common."""

    holder: str
    ttl_ms: int
    metadata: bytes
    slots: int
    wait_ms: int
    keep_ms: int
    session: str
    reason: str


def _acquire_request_of(body: Body, errors: Errors) -> _AcquireRequest:
    """Read the fields that both kinds of acquire have; faults are recorded in ``errors``."""
    holder = body.required("owner", owner_of) or ""
    in_session = body.has("session")
    session = body.optional("session", session_of, "")
    if in_session:
        ttl_ms = body.optional("timeout", timeout_ms_of, 0)
    else:
        ttl_ms = body.required("timeout", timeout_ms_of) or 0
    if body.has("keepPlace") and not body.has("wait"):
        errors.add("keepPlace", "requires wait: say how long to queue, or leave keepPlace out")
    metadata = body.optional("metadata", metadata_of, b"[]")
    mode = body.optional("mode", mode_of, EXCLUSIVE)
    limit = body.optional("limit", limit_of, 1)
    return _AcquireRequest(
        holder=holder,
        ttl_ms=ttl_ms,
        metadata=metadata,
        slots=slots_of(mode, limit, errors),
        wait_ms=body.optional("wait", wait_ms_of, 0),
        keep_ms=body.optional("keepPlace", kept_place_ms_of, 0),
        session=session,
        reason=body.optional("reason", text_of, ""),
    )


def _repeated(
    outcome: Granted | GrantedAll, key: Key | None, *, reuse: bool | None
) -> bool | UnsetType:
    """Return the field ``repeated``; the answer to a plain first request stays as it always was."""
    if not outcome.is_new:
        return True
    knows_it = reuse is not None or (key is not None and key.key.startswith(INSTANCE_PREFIX))
    return False if knows_it else UNSET


def _in_its_own_way(problem: ProblemError, outcome: Held | Reserved, holder: str) -> ProblemError:
    """Return the problem, with a better detail if the caller's own owner name is in the way."""
    owner = holders.owner_of(holder)
    if outcome.holder != owner:
        return problem
    if holders.instance_of(holder):
        how = "holds the lock" if isinstance(outcome, Held) else "queued for the lock earlier"
        detail = f"Another job with the owner name {owner!r} {how}, and reuse is off."
    elif isinstance(outcome, Reserved):
        detail = (
            f"{owner!r} already queues for {outcome.lock!r}, in another job, in another session or "
            "together with other locks, and that request comes first: let it end, or queue too "
            "(wait)."
        )
    else:
        return problem
    return ProblemError(problem.code, detail, extra=problem.extra, headers=problem.headers)


def _explain(problem: ProblemError, found: Explanation) -> None:
    """Add an explanation to a problem, and the holder if it is not named yet."""
    shown = explanation_body(found)
    problem.extra["explain"] = shown
    if "holder" not in problem.extra and shown.holders:
        first = shown.holders[0]
        problem.extra["holder"] = HolderBody(
            owner=first.owner,
            expire_at=first.until,
            expire_at_ms=first.until_ms,
            fencing_token=first.fencing_token,
        )


def _answer_lease(
    lease: Lease, remaining_ms: int, *, replayed: bool, repeated: bool | UnsetType = UNSET
) -> Answer:
    least_ms = 0 if replayed else 1
    body = lock_body(
        lease, remaining_ms, lease.expires_wall_ms, least_ms=least_ms, repeated=repeated
    )
    return answer_json(body, headers=replayed_header(replayed=replayed))


_LOCK: Final = "/api/v1/locks/{resource}"
_LEASE: Final = "/api/v1/locks/{resource}/{token}"

_PREFIX: Final = {
    "type": "string",
    "maxLength": NAME_CHARS_MAX,
    "pattern": NO_CONTROL_CHARACTERS,
}
_NAME: Final = {**_PREFIX, "minLength": 1}

_NOT_GRANTED: Final = (
    *BODY,
    Code.LOCK_HELD,
    Code.MODE_CONFLICT,
    Code.NOT_OWNER,
    Code.DEADLOCK,
    Code.WAIT_TIMEOUT,
    Code.WAIT_REPLACED,
    Code.COOLING_DOWN,
    Code.POLICY_REFUSED,
    Code.FORBIDDEN,
    Code.SESSION_NOT_FOUND,
    Code.QUOTA_EXCEEDED,
    Code.UPGRADE_UNFINISHED,
    *WRITE,
    Code.RECOVERING,
)

LEASE_FOLLOWS: Final = follows(
    {"resource": "$response.body#/resource", "token": "$response.body#/token"},
    "getLock",
    "extendLock",
    "releaseLock",
)


def lock_routes(calls: LockCalls) -> tuple[Route, ...]:
    """Return the routes of locks."""
    return (
        *_grant_routes(calls),
        _several_route(calls),
        *_token_routes(calls),
        *_look_routes(calls),
        _explain_route(calls),
    )


def _grant_routes(calls: LockCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="POST",
            template=_LOCK,
            operation_id="acquireLock",
            handler=calls.acquire,
            tag="locks",
            is_operation=True,
            summary="Acquire a lock",
            description="Grants the lock if nobody holds it. If the owner already holds it, the "
            "answer has the same id and token, and the lock is held until the later of the old "
            "expiry and now + timeout. So you can safely repeat the request after a lost answer. "
            "Such an answer says repeated. If two jobs may have the same owner, send reuse false. "
            "With wait, the request queues, first come, first served. With keepPlace, the owner's "
            "next request continues from the same place.",
            takes_key=True,
            body=AcquireBody,
            body_rules=ONE_OF_TIMEOUT_AND_SESSION,
            example={"owner": "worker-1", "timeout": 30, "reuse": False, "metadata": ["build", 7]},
            success=Success(
                status=200, description="The lock is granted.", body=LockBody, follows=LEASE_FOLLOWS
            ),
            problems=_NOT_GRANTED,
        ),
        Route(
            method="PUT",
            template=_LEASE,
            operation_id="extendLock",
            handler=calls.extend,
            tag="locks",
            is_operation=True,
            summary="Extend a lock",
            description="Extends the lock: it is held for timeout from now on. The token is "
            "replaced; the old one is no longer valid. The id and createdAt stay the same.",
            takes_key=True,
            body=ExtendBody,
            example={"timeout": 60, "owner": "worker-1"},
            success=Success(
                status=200,
                description="The lock is extended and has a new token.",
                body=LockBody,
                follows=LEASE_FOLLOWS,
            ),
            problems=(
                *BODY,
                Code.LOCK_NOT_FOUND,
                Code.NOT_OWNER,
                Code.TIMEOUT_TOO_SHORT,
                *WRITE,
            ),
        ),
    )


def _several_route(calls: LockCalls) -> Route:
    return Route(
        method="POST",
        template="/api/v1/locks",
        operation_id="acquireLocks",
        handler=calls.acquire_all,
        tag="locks",
        summary="Acquire several locks at once",
        description="Grants all of the locks or none. With wait, the request queues for all of "
        "them. Such requests never block each other for good, whatever the order of the names.",
        takes_key=True,
        body=AcquireAllBody,
        body_rules=ONE_OF_TIMEOUT_AND_SESSION,
        example={
            "resources": ["a", "b"],
            "owner": "worker-1",
            "timeout": 30,
            "wait": 10,
            "reuse": False,
        },
        success=Success(
            status=200,
            description="All of the locks are granted.",
            body=GroupBody,
            follows=GROUP_FOLLOWS,
        ),
        problems=_NOT_GRANTED,
    )


def _token_routes(calls: LockCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="DELETE",
            template=_LEASE,
            operation_id="releaseLock",
            handler=calls.release,
            tag="locks",
            is_operation=True,
            summary="Release a lock",
            description="Ends the hold that the token belongs to.",
            takes_key=True,
            query=(FAILED,),
            success=Success(status=204, description="The lock is released."),
            problems=(Code.LOCK_NOT_FOUND, *WRITE),
        ),
        Route(
            method="GET",
            template=_LEASE,
            operation_id="getLock",
            handler=calls.status,
            tag="locks",
            is_operation=True,
            summary="Look at a lock that you hold",
            description="Says how much longer the hold that the token belongs to lasts. The answer "
            "is linearizable.",
            success=Success(status=200, description="You hold the lock.", body=LockBody),
            problems=(Code.LOCK_NOT_FOUND, *NOT_SERVED),
        ),
    )


def _look_routes(calls: LockCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template="/api/v1/locks",
            operation_id="listLocks",
            handler=calls.list,
            tag="locks",
            summary="List held locks",
            description="Held locks in the order of their names, without tokens.",
            query=(
                Parameter(
                    name="prefix",
                    description="Only locks whose names begin with this.",
                    schema=_PREFIX,
                ),
                Parameter(name="owner", description="Only locks of this owner.", schema=_NAME),
                page_size("locks"),
                Parameter(
                    name="cursor",
                    description="The cursor of the previous page, unchanged.",
                    schema=_NAME,
                ),
                CONSISTENCY,
            ),
            success=Success(
                status=200, description="A page of held locks.", body=LockListBody, headers=AGE
            ),
            problems=NOT_SERVED,
        ),
        Route(
            method="GET",
            template=_LOCK,
            operation_id="showLock",
            handler=calls.show,
            tag="locks",
            summary="Look at any lock",
            description="Says who holds the lock, without tokens. A lock that nobody ever held is "
            "reported as free.",
            query=(CONSISTENCY,),
            success=Success(
                status=200, description="The lock's state.", body=LockStateBody, headers=AGE
            ),
            problems=NOT_SERVED,
        ),
    )


def _explain_route(calls: LockCalls) -> Route:
    return Route(
        method="GET",
        template=f"{_LOCK}/explain",
        operation_id="explainLock",
        handler=calls.explain,
        tag="locks",
        summary="Ask why a lock is not available",
        description="Says who holds the lock and for how long at most, what the holders wait for "
        "themselves, who is first in the queue, and about how long the wait will be.",
        query=(
            Parameter(
                name="owner", description="The owner that asks; default: a newcomer.", schema=_NAME
            ),
            CONSISTENCY,
        ),
        success=Success(
            status=200, description="The explanation.", body=ExplanationBody, headers=AGE
        ),
        problems=NOT_SERVED,
    )
