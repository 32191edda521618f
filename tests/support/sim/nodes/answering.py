"""A node's stand-in for the API for queueing clients: calls the services, handles hang-ups."""

import hashlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from gorilla.domain.commands import (
    DropPolicy,
    ForceRelease,
    ForceReleaseOne,
    LiftGap,
    Policy,
    make_set_policy_command,
)
from gorilla.domain.outcomes import (
    CoolingDown,
    Deadlock,
    Done,
    ForceReleased,
    Granted,
    GrantedAll,
    Held,
    HoldMismatch,
    KeyConflict,
    Lease,
    LimitReached,
    NotFound,
    PolicyRefused,
    Released,
    ReleasedAll,
    Renewed,
    RenewedAll,
    Replayed,
    ReservedForWaiter,
    SessionAlive,
    SessionEnded,
    SessionNotFound,
    Superseded,
    TimedOut,
    TtlTooShort,
)
from gorilla.service.errors import NotServedError, OutcomeUnknownError, UpgradeUnfinishedError
from gorilla.service.locks.service import LockService
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.replication.submission import IdempotencyKey
from tests.support.service.acquiring import request_lock
from tests.support.sim.clients.queueing import Call, QueueResponse
from tests.support.sim.nodes.parts import Process, current_operation
from tests.support.sim.record.history import RequestKind, RequestSpec, Result

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode

Reply = Callable[[Call, QueueResponse], None]


def serve(node: "SimNode", call: Call, reply: Reply) -> None:
    """Serve one call on the node's loop; a dead node answers nothing."""
    if node.process is not None:
        call.life, call.hung_up = node.life, node.loop.create_future()
        call.task = node.run_task(_serve(node.process, call, reply))


def hang_up(node: "SimNode", call: Call) -> None:
    """Notify the process that serves a call that its caller has disconnected."""
    if call.hung_up is None or call.task is None or call.life != node.life:
        return
    if call.is_cancelled:
        call.task.cancel()
    elif not call.hung_up.done():
        call.hung_up.set_result(None)


async def _serve(process: Process, call: Call, reply: Reply) -> None:
    current_operation.set(call.operation)
    try:
        response = to_response(await _call_service(process, call))
    except UpgradeUnfinishedError:
        response = QueueResponse(Result.NOT_NOW)
    except NotServedError:
        response = QueueResponse(Result.DEFINITE)
    except OutcomeUnknownError:
        response = QueueResponse(Result.UNKNOWN)
    reply(call, response)


def _call_service(process: Process, call: Call) -> Awaitable[Any]:
    spec, owner, key = call.operation.spec, call.operation.client, _key(call.operation.spec)
    lock = spec.locks[0] if spec.locks else ""
    sessions, locks, submit = process.sessions, process.locks, process.commands.submit_if_supported
    ttl_ms = spec.timeout_ms
    calls: dict[RequestKind, Callable[[], Awaitable[Any]]] = {
        RequestKind.ACQUIRE: lambda: _acquire(locks, lock, call, key),
        RequestKind.SEVERAL: lambda: _acquire(locks, spec.locks, call, key),
        RequestKind.RELEASE: lambda: locks.release(
            lock, spec.token, failed=spec.is_failed, key=key
        ),
        RequestKind.EXTEND: lambda: locks.renew(
            lock,
            spec.token,
            ttl_ms=ttl_ms,
            keeps_secret=spec.keeps_token,
            leaves_group=spec.leaves_group,
            key=key,
        ),
        RequestKind.EXTEND_ALL: lambda: locks.renew_all(
            spec.token, ttl_ms=ttl_ms, keeps_secret=spec.keeps_token, key=key
        ),
        RequestKind.RELEASE_ALL: lambda: locks.release_all(
            spec.token, failed=spec.is_failed, key=key
        ),
        RequestKind.FORCE: lambda: submit(
            ForceReleaseOne(lock, spec.fencing, "simulated", owner)
            if spec.fencing
            else ForceRelease(lock, "simulated", owner),
            key,
        ),
        RequestKind.LIFT: lambda: submit(LiftGap(lock, owner, "simulated"), key),
        RequestKind.OPEN: lambda: sessions.open(holder=owner, ttl_ms=ttl_ms, key=key),
        RequestKind.KEEP: lambda: sessions.keep_alive(spec.session, key=key),
        RequestKind.END: lambda: sessions.end(spec.session, key=key),
        RequestKind.RULE: lambda: submit(
            make_set_policy_command(spec.policy or Policy(spec.prefix)), key
        ),
        RequestKind.DROP: lambda: submit(DropPolicy(spec.prefix), key),
    }
    return calls[spec.kind]()


async def _acquire(
    locks: LockService, lock: str | tuple[str, ...], call: Call, key: IdempotencyKey | None
) -> Any:
    spec, owner = call.operation.spec, call.operation.client
    return await request_lock(
        locks,
        lock=lock,
        holder=await locks.make_unique_owner(owner, key) if spec.job else owner,
        ttl_ms=spec.timeout_ms,
        slots=spec.slots,
        wait_ms=spec.wait_ms,
        keep_ms=spec.keep_ms,
        session=spec.session,
        key=key,
        hung_up=call.hung_up,
    )


def _key(spec: RequestSpec) -> IdempotencyKey | None:
    if not spec.key:
        return None
    parts = filter(None, (repr(spec), spec.identity))
    digests = (hashlib.blake2b(part.encode(), digest_size=16).digest() for part in parts)
    return IdempotencyKey(spec.key, b"".join(digests))


def to_response(outcome: Any) -> QueueResponse:
    """Convert a service's outcome into the response for the client."""
    match outcome:
        case Replayed(outcome=earlier):
            return to_response(earlier)
        case Granted(lease=lease, remaining_ms=left_ms):
            return QueueResponse(
                Result.GRANTED, (_row(lease),), lease.secret, left_ms, not lease.ttl_ms
            )
        case Renewed(lease=lease, remaining_ms=left_ms):
            return QueueResponse(
                Result.RENEWED, (_row(lease),), lease.secret, left_ms, not lease.ttl_ms
            )
        case (
            GrantedAll(leases=leases, remaining_ms=left_ms)
            | RenewedAll(leases=leases, remaining_ms=left_ms)
        ):
            return QueueResponse(
                Result.GRANTED if isinstance(outcome, GrantedAll) else Result.RENEWED,
                tuple(map(_row, leases)),
                leases[0].group,
                left_ms,
                not any(one.ttl_ms for one in leases),
            )
        case SessionAlive(session=session, remaining_ms=left_ms):
            return QueueResponse(Result.ALIVE, (), session.id, left_ms)
        case _:
            return QueueResponse(_PLAIN[type(outcome)], kept_ms=_kept_ms(outcome))


def _kept_ms(outcome: Any) -> int:
    place = outcome.place if isinstance(outcome, WaitEnded) else None
    return 0 if place is None else place.kept_ms


def _row(lease: Lease) -> tuple[str, int, str]:
    return (lease.lock, lease.fencing_token, lease.secret)


_PLAIN: dict[type, Result] = {
    Released: Result.RELEASED,
    ReleasedAll: Result.RELEASED,
    SessionEnded: Result.RELEASED,
    ForceReleased: Result.FORCED,
    Done: Result.RULED,
    NotFound: Result.NOT_FOUND,
    SessionNotFound: Result.NOT_FOUND,
    TtlTooShort: Result.TOO_SHORT,
    Held: Result.HELD,
    ReservedForWaiter: Result.NOT_NOW,
    Deadlock: Result.NOT_NOW,
    # While expiry is behind, the table refuses a wait that may close a cycle.
    LimitReached: Result.NOT_NOW,
    HoldMismatch: Result.NOT_NOW,
    CoolingDown: Result.NOT_NOW,
    PolicyRefused: Result.NOT_NOW,
    TimedOut: Result.NOT_NOW,
    WaitEnded: Result.NOT_NOW,
    KeyConflict: Result.CONFLICT,
    Superseded: Result.SUPERSEDED,
}
