"""Example responses for the API document: for the most common calls, and for problems."""

from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from gorilla.wire.bodies import HeldLockBody, LockBody, LockListBody, LockStateBody
from gorilla.wire.lock_views import (
    ExplainedHolderBody,
    ExplanationBody,
    ForcedBody,
    ReleasedHoldBody,
)
from gorilla.wire.problems import PROBLEMS, ProblemCode

_GRANTED_LOCK_EXAMPLE: Final = LockBody(
    id=41,
    owner="worker-1",
    resource="example/report",
    token="n1xQb0Jb6hT3jKp7Vv2YwE9s",  # noqa: S106 - an example
    timeout=30,
    metadata=msgspec.Raw(b'["build",7]'),
    created_at="2025-05-04T10:10:42",
    created_at_ms=1746353442000,
    updated_at="2025-05-04T10:10:42",
    updated_at_ms=1746353442000,
    expire_at="2025-05-04T10:11:12",
    expire_at_ms=1746353472000,
    fencing_token=41,
)
_HELD_LOCK_EXAMPLE: Final = HeldLockBody(
    **{
        k: v
        for k, v in asdict(_GRANTED_LOCK_EXAMPLE).items()
        if k in HeldLockBody.__struct_fields__
    }
)

_RESPONSE_EXAMPLES: Final[dict[str, msgspec.Struct]] = {
    "acquireLock": replace(_GRANTED_LOCK_EXAMPLE, repeated=False),
    "extendLock": replace(
        _GRANTED_LOCK_EXAMPLE,
        token="Zk4Rw8Lc2mHs7Tq0Ua5XdB3e",  # noqa: S106 - an example
        timeout=60,
        updated_at="2025-05-04T10:10:52",
        updated_at_ms=1746353452000,
        expire_at="2025-05-04T10:11:52",
        expire_at_ms=1746353512000,
    ),
    "showLock": LockStateBody(
        resource=_HELD_LOCK_EXAMPLE.resource,
        held=True,
        mode="exclusive",
        limit=1,
        holders=(_HELD_LOCK_EXAMPLE,),
        waiters=(),
        fencing_token=_HELD_LOCK_EXAMPLE.fencing_token,
    ),
    "explainLock": ExplanationBody(
        resource=_HELD_LOCK_EXAMPLE.resource,
        owner=None,
        held=True,
        position=None,
        ready=False,
        ahead=0,
        holders=(
            ExplainedHolderBody(
                owner=_HELD_LOCK_EXAMPLE.owner,
                since=_HELD_LOCK_EXAMPLE.created_at,
                since_ms=_HELD_LOCK_EXAMPLE.created_at_ms,
                until=_HELD_LOCK_EXAMPLE.expire_at,
                until_ms=_HELD_LOCK_EXAMPLE.expire_at_ms,
                remaining=_HELD_LOCK_EXAMPLE.timeout,
                fencing_token=_HELD_LOCK_EXAMPLE.fencing_token,
                waits_for=(),
            ),
        ),
        estimate=None,
        sentence="'worker-1' holds 'example/report' for at most 30s more, unless it is extended.",
    ),
    "listLocks": LockListBody(locks=(_HELD_LOCK_EXAMPLE,), cursor=None),
    "forceRelease": ForcedBody(
        resource=_HELD_LOCK_EXAMPLE.resource,
        released=(
            ReleasedHoldBody(
                owner=_HELD_LOCK_EXAMPLE.owner, fencing_token=_HELD_LOCK_EXAMPLE.fencing_token
            ),
        ),
    ),
}


def response_example(operation_id: str) -> object:
    """Return an operation's example response as JSON values, or None if it has none."""
    return msgspec.json.decode(msgspec.json.encode(_RESPONSE_EXAMPLES.get(operation_id)))


def problem_example(code: ProblemCode) -> dict[str, object]:
    kind = PROBLEMS[code]
    return {
        "type": f"urn:gorilla:problem:{code}",
        "title": kind.title,
        "status": kind.status,
        "detail": kind.detail,
        "code": code.value,
        "errorMessage": kind.detail,
        "requestId": "0f3a5c7e9b1d-2a",
        **_PROBLEM_EXAMPLE_FIELDS.get(code, {}),
    }


_PROBLEM_EXAMPLE_FIELDS: Final[dict[ProblemCode, dict[str, object]]] = {
    ProblemCode.INVALID_REQUEST: {
        "errors": [{"field": "timeout", "message": "must be more than 0 and a finite number"}]
    },
    ProblemCode.LOCK_HELD: {
        "holder": {
            "owner": "worker-2",
            "expireAt": "2025-05-04T10:11:12",
            "fencingToken": 41,
        },
        "retryAfter": 12.5,
    },
    ProblemCode.HOLDER_CHANGED: {
        "holder": {
            "owner": "worker-3",
            "expireAt": "2025-05-04T10:12:12",
            "fencingToken": 42,
        },
    },
    ProblemCode.TIMEOUT_TOO_SHORT: {"remaining": 21.25},
    ProblemCode.CHANGE_REFUSED: {"reason": "no_quorum"},
    ProblemCode.WAIT_TIMEOUT: {"waited": 10},
    ProblemCode.ALREADY_DONE: {
        "resource": "cron/backup",
        "done": {
            "label": "2025-05-04",
            "owner": "worker-3",
            "fencingToken": 42,
            "at": "2025-05-04T10:12:12",
            "atMs": 1_746_353_532_000,
            "outcome": "succeeded",
        },
    },
    ProblemCode.COOLING_DOWN: {"retryAfter": 2.5},
    ProblemCode.QUOTA_EXCEEDED: {"bound": "waiters_per_lock_max"},
    ProblemCode.MODE_CONFLICT: {
        "conflict": {"resource": "reports", "why": "upgrade", "mode": "shared"}
    },
    ProblemCode.POLICY_REFUSED: {
        "policy": {"prefix": "deploy/", "rule": "maxHolders", "allowed": 2}
    },
    ProblemCode.DEADLOCK: {
        "cycle": [
            {"owner": "anna", "waitsFor": "b", "heldBy": "bert", "holds": True},
            {"owner": "bert", "waitsFor": "a", "heldBy": "anna", "holds": True},
        ]
    },
}
