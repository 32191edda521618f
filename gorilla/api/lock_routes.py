"""The routes of locks, with their descriptions for the API document."""

from typing import Final

from gorilla.api.groups import GROUP_FOLLOWS
from gorilla.api.locks import LockCalls
from gorilla.api.route_parts import (
    AGE,
    BODY,
    CONSISTENCY,
    FAILED,
    NOT_SERVED,
    WRITE,
    follows,
    page_size,
)
from gorilla.api.router import Parameter, Route, Success
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS, LockBody, LockListBody, LockStateBody
from gorilla.wire.fields import NAME_CHARS_MAX
from gorilla.wire.lock_requests import (
    ONE_OF_TIMEOUT_AND_SESSION,
    AcquireAllBody,
    AcquireBody,
    ExtendBody,
    GroupBody,
)
from gorilla.wire.lock_views import ExplanationBody
from gorilla.wire.problems import ProblemCode as Code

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
