"""Routes for locks: acquire, extend, release and inspect.

If a client disconnects, its request continues: a write is never left half done, and every service
call finishes within its own deadline. There is one exception: a lock or a new token is useless to a
client that never receives it, so such a request is dropped if it has not started. A release is
still carried out.
"""

from collections.abc import Coroutine
from contextlib import closing
from functools import partial
from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from gorilla.api.acquires import AcquireRequestParser, ParsedAcquire
from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_NAMED_LOCK_PERMISSION,
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    WRITE_PROBLEMS,
    ArgumentReader,
    OpenApiLinks,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.job_provenance import PROVENANCE_HEADER_PARAMETERS
from gorilla.api.parameters import (
    CONSISTENCY_PARAMETER,
    OUTER_HOLDS_HEADER_PARAMETER,
    PERIOD_HEADER_PARAMETER,
    PREFIX_PARAMETER,
    START_HEADER_PARAMETER,
    UTC_OFFSET_HEADER_PARAMETER,
    name_parameter,
    page_size_parameter,
)
from gorilla.api.presentation import (
    add_other_spellings,
    explanation_body,
    group_body,
    held_lock_body,
    lock_body,
    lock_state_body,
    with_checkpoint,
    with_run_once_label,
)
from gorilla.api.problems import refusal_problem, token_refusal_problem
from gorilla.api.routes.groups import GROUP_LINKS
from gorilla.api.run_outcomes import (
    FAILURE_HEADER_PARAMETER,
    RELEASE_PARAMETERS,
    WorkReport,
    parse_outcome_leniently,
)
from gorilla.api.waiting_room import WaitingRoom
from gorilla.domain import holders
from gorilla.domain.access import Right
from gorilla.domain.commands import SHARED
from gorilla.domain.events import WaitEndReason
from gorilla.domain.explanations import Explanation, filter_visible_links
from gorilla.domain.outcomes import (
    Deadlock,
    Granted,
    GrantedAll,
    Held,
    InRestoreHoldOff,
    NotHolder,
    Released,
    Renewed,
    ReservedForWaiter,
)
from gorilla.domain.state.working_state import UsageKind
from gorilla.service.access.rights import UNRESTRICTED_CALLER, Caller
from gorilla.service.hold_off import describe_hold_off
from gorilla.service.locks.names import stored_name
from gorilla.service.locks.reads import LeaseView
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.replication.heavy_requests import HeavyRequestThrottle
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.bodies import HolderBody, LockBody, LockListBody, LockStateBody
from gorilla.wire.idempotency import INSTANCE_PREFIX
from gorilla.wire.lock_requests import (
    NEW_TOKEN_OUTSIDE_GROUP,
    ONE_OF_TIMEOUT_AND_SESSION,
    AcquireAllBody,
    AcquireAnyBody,
    AcquireBody,
    ExtendBody,
    GroupBody,
)
from gorilla.wire.lock_views import ExplanationBody
from gorilla.wire.outer_holds import parse_outer_holds
from gorilla.wire.problems import ProblemCode as Code, ProblemError

G = TypeVar("G", Granted, GrantedAll)

_LOCKS_PATH: Final = "/api/v1/locks"
_LOCK_PATH: Final = f"{_LOCKS_PATH}/{{resource}}"
_LEASE_PATH: Final = f"{_LOCK_PATH}/{{token}}"

_HOLDER_PERMISSION: Final = RequiredPermission(
    Right.LOCK, PermissionScope.LOCK, in_grace=True, rate_limited=False
)

_LEASE_LINKS: Final = OpenApiLinks(
    ("getLock", "extendLock", "releaseLock"),
    {"resource": "$response.body#/resource", "token": "$response.body#/token"},
)

_ACQUIRE_PROBLEMS: Final = (
    Code.LOCK_HELD,
    Code.MODE_CONFLICT,
    Code.NOT_OWNER,
    Code.DEADLOCK,
    Code.WAIT_TIMEOUT,
    Code.WAIT_REPLACED,
    Code.ALREADY_DONE,
    Code.OVERDUE,
    Code.JOB_PAUSED,
    Code.ATTEMPTS_EXHAUSTED,
    Code.COOLING_DOWN,
    Code.POLICY_REFUSED,
    Code.SESSION_NOT_FOUND,
    Code.QUOTA_EXCEEDED,
    Code.UPGRADE_UNFINISHED,
    Code.RECOVERING,
    *WRITE_PROBLEMS,
)

_NO_FREE_LOCK_PROBLEMS: Final = (Code.LOCK_HELD, Code.COOLING_DOWN)


_JOB_ACQUIRE_HEADERS: Final = (
    OUTER_HOLDS_HEADER_PARAMETER,
    PERIOD_HEADER_PARAMETER,
    START_HEADER_PARAMETER,
    UTC_OFFSET_HEADER_PARAMETER,
    *PROVENANCE_HEADER_PARAMETERS,
)


class LockRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._locks = deps.locks
        self._reader = AcquireRequestParser(deps.locks, HeavyRequestThrottle(deps.commands))
        self._room = WaitingRoom(deps)
        self._concerns = deps.overviews.concerns
        self._spellings = deps.overviews.spellings
        self._incidents = None if deps.audit is None else deps.audit.trail.incidents

    async def _read_acquire(self, call: ApiCall) -> ParsedAcquire:
        """Parse an acquire request, and resolve the parts that depend on the lock table."""
        parsed = await self._reader.read(call)
        locks, owner, session = parsed.locks, parsed.holder, parsed.session
        if parsed.wait_ms:
            parsed.outer = call.parse_header(
                OUTER_HOLDS_HEADER_PARAMETER.name, parse_outer_holds, ()
            )
        if parsed.once_for or parsed.start:
            await self._reader.add_period_or_due_time(call, parsed)
        if parsed.reuse is False or not self._locks.allows_reacquire(locks):
            parsed.holder = await self._locks.make_unique_owner(owner, parsed.key)
            if parsed.key is None:
                parsed.keep_ms = 0  # no later request could resume its place in the queue
        if call.caller is not UNRESTRICTED_CALLER or self._locks.replica.has_tokens:
            identity = call.caller.holder_identity
            parsed.holder = await self._locks.resolve_holder(
                parsed.holder, identity, locks, session
            )
        for number, lock in enumerate(locks):
            if (error := self._locks.find_name_error_for(lock, parsed.holder)) is None:
                continue
            if call.segments:
                call.errors.add("resource", error)
            else:
                call.errors.add("resources", f"number {number} {error}")
        return parsed

    @route(
        "POST",
        _LOCK_PATH,
        "acquireLock",
        RequiredPermission(
            Right.LOCK, PermissionScope.LOCK, stores_identity=True, undoes_grant=True
        ),
        headers=_JOB_ACQUIRE_HEADERS,
        body=AcquireBody,
        body_schema=ONE_OF_TIMEOUT_AND_SESSION,
        example={"owner": "worker-1", "timeout": 30, "reuse": False, "metadata": ["build", 7]},
        takes_key=True,
        in_batch=True,
        links=_LEASE_LINKS,
        problems=_ACQUIRE_PROBLEMS,
        common_rank=1,
    )
    async def acquire(
        self, call: ApiCall, parsed: Annotated[ParsedAcquire, ArgumentReader(_read_acquire)]
    ) -> LockBody:
        """Acquire a lock.

        Grants the lock if it is free. If the owner already holds it, the response has the same id
        and token, and the lock is held until the later of the old expiry and now + timeout. So you
        can safely repeat the request after a lost response. Such a response has repeated true. If
        two jobs may have the same owner, send reuse false. With wait, the request queues, first
        come, first served. With keepPlace, the owner's next request continues from the same place.
        If a holder has saved a checkpoint, the response includes it.

        Returns:
            The lock is granted.
        """
        granted = await self._acquire_or_raise(call, parsed, Granted)
        lease, repeated = granted.lease, _repeated_grant_flag(granted, parsed)
        body = lock_body(lease, granted.remaining_ms, may_be_over=call.replayed, repeated=repeated)
        if parsed.once_for:
            body = with_run_once_label(body, self._locks.replica.table)
            body = _with_schedule_warning(body, parsed)
        checkpoints = self._locks.replica.table.results.checkpoints.items
        return with_checkpoint(body, checkpoints) if checkpoints else body

    @route(
        "PUT",
        _LEASE_PATH,
        "extendLock",
        _HOLDER_PERMISSION,
        body=ExtendBody,
        body_schema=NEW_TOKEN_OUTSIDE_GROUP,
        example={"timeout": 60, "owner": "worker-1"},
        in_batch=True,
        links=_LEASE_LINKS,
        problems=(
            Code.LOCK_NOT_FOUND,
            Code.NOT_OWNER,
            Code.TIMEOUT_TOO_SHORT,
            Code.UPGRADE_UNFINISHED,
            *WRITE_PROBLEMS,
        ),
        common_rank=2,
    )
    async def extend(
        self,
        call: ApiCall,
        resource: str,
        token: str,
        timeout_ms: int,
        owner: str | None,
        keep_token: bool | None,
        leave_group: bool | None,
        key: IdempotencyKey | None,
    ) -> LockBody:
        """Extend a lock.

        Extends the lock: it is held for timeout from now on. Without keepToken, the token is
        replaced, and the old one is no longer valid. The id and createdAt stay the same. A lock
        that was granted in a group stays in that group, unless leaveGroup is true.

        Returns:
            The lock is extended, and has a new token unless keepToken is true.
        """
        if leave_group and keep_token:
            call.errors.add("keepToken", "can't be true with leaveGroup, which needs a new token")
            call.errors.raise_if_any()
        outcome = call.unwrap_replayed(
            await self._locks.renew(
                resource,
                token,
                ttl_ms=timeout_ms,
                holder=owner,
                keeps_secret=bool(keep_token),
                leaves_group=leave_group is True,
                key=key,
                is_gone=call.request.is_disconnected,
            )
        )
        if not isinstance(outcome, Renewed):
            raise token_refusal_problem(outcome, token)
        return lock_body(outcome.lease, outcome.remaining_ms, may_be_over=call.replayed)

    @route(
        "POST",
        _LOCKS_PATH,
        "acquireLocks",
        RequiredPermission(Right.LOCK, stores_identity=True, undoes_grant=True),
        headers=_JOB_ACQUIRE_HEADERS,
        body=AcquireAllBody,
        body_schema=ONE_OF_TIMEOUT_AND_SESSION,
        example={
            "resources": ["a", "b"],
            "owner": "worker-1",
            "timeout": 30,
            "wait": 10,
            "reuse": False,
        },
        takes_key=True,
        links=GROUP_LINKS,
        problems=_ACQUIRE_PROBLEMS,
    )
    async def acquire_group(
        self, call: ApiCall, parsed: Annotated[ParsedAcquire, ArgumentReader(_read_acquire)]
    ) -> GroupBody:
        """Acquire several locks at once.

        Grants all of the locks or none. With wait, the request queues for all of them. Such
        requests never deadlock with each other, whatever the order of the names.

        Returns:
            All of the locks are granted.
        """
        granted = await self._acquire_or_raise(call, parsed, GrantedAll)
        leases, repeated = granted.leases, _repeated_grant_flag(granted, parsed)
        body = group_body(
            leases, granted.remaining_ms, may_be_over=call.replayed, repeated=repeated
        )
        table = self._locks.replica.table
        checkpoints = table.results.checkpoints.items
        locks = tuple(
            with_checkpoint(with_run_once_label(lock, table), checkpoints) for lock in body.locks
        )
        locks = (*(_with_schedule_warning(lock, parsed) for lock in locks[:1]), *locks[1:])
        return msgspec.structs.replace(body, locks=locks)

    @route(
        "POST",
        "/api/v1/any-lock",
        "acquireAnyLock",
        RequiredPermission(Right.LOCK, stores_identity=True, undoes_grant=True),
        headers=(OUTER_HOLDS_HEADER_PARAMETER,),
        body=AcquireAnyBody,
        body_schema=ONE_OF_TIMEOUT_AND_SESSION,
        example={
            "resources": ["gpu/0", "gpu/1"],
            "owner": "worker-1",
            "timeout": 30,
            "reuse": False,
        },
        takes_key=True,
        links=_LEASE_LINKS,
        problems=_ACQUIRE_PROBLEMS,
    )
    async def acquire_any(
        self, call: ApiCall, parsed: Annotated[ParsedAcquire, ArgumentReader(_read_acquire)]
    ) -> LockBody:
        """Acquire any one of several locks.

        Grants the first of the locks that is free; resource says which. It is an ordinary lock, so
        lists may overlap. An owner that already holds one of them gets that one again. With wait,
        the request queues for all of them, and takes the first at which its turn comes. A lock is
        skipped if its policy refuses the request, or if it is in use with another limit.

        Returns:
            One of the locks is granted.
        """
        body: LockBody = await self.acquire.handler(self, call, parsed)
        return body

    @route(
        "DELETE",
        _LEASE_PATH,
        "releaseLock",
        _HOLDER_PERMISSION,
        query=RELEASE_PARAMETERS,
        headers=(FAILURE_HEADER_PARAMETER,),
        strict_query=False,
        in_batch=True,
        problems=(Code.LOCK_NOT_FOUND, *WRITE_PROBLEMS),
        common_rank=3,
    )
    async def release(
        self,
        call: ApiCall,
        resource: str,
        token: str,
        key: IdempotencyKey | None,
        work_outcome: Annotated[WorkReport, ArgumentReader(parse_outcome_leniently)],
    ) -> None:
        """Release a lock.

        Releases the hold that the token belongs to. The query may report the outcome of the work.

        Returns:
            The lock is released.
        """
        if work_outcome is None:
            outcome = call.unwrap_replayed(await self._locks.release(resource, token, key=key))
        else:
            outcome = call.unwrap_replayed(
                await self._locks.finish(resource, token, work_outcome, key=key)
            )
        if not isinstance(outcome, Released):
            raise token_refusal_problem(outcome, token)

    @route(
        "GET",
        _LEASE_PATH,
        "getLock",
        RequiredPermission(Right.LOCK, PermissionScope.LOCK, in_grace=True),
        in_batch=True,
        problems=(Code.LOCK_NOT_FOUND, *READ_PROBLEMS),
    )
    async def get_lock(self, _call: ApiCall, resource: str, token: str) -> LockBody:
        """Get a lock that you hold.

        Shows the remaining time of the hold that the token belongs to; the token of the lock's
        group works too. The read is linearizable.

        Returns:
            You hold the lock.
        """
        found = await self._locks.status(resource, token)
        if not isinstance(found, LeaseView):
            raise token_refusal_problem(found, token)
        body = lock_body(found.lease, found.remaining_ms, found.expires_wall_ms)
        table = self._locks.replica.table
        return with_checkpoint(with_run_once_label(body, table), table.results.checkpoints.items)

    @route(
        "GET",
        _LOCKS_PATH,
        "listLocks",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            name_parameter("owner", "Only locks of this owner."),
            page_size_parameter("locks"),
            name_parameter("cursor", "The cursor of the previous page, unchanged."),
            CONSISTENCY_PARAMETER,
        ),
        problems=READ_PROBLEMS,
        common_rank=6,
    )
    async def list_locks(
        self,
        call: ApiCall,
        prefix: str,
        owner: str | None,
        limit: int,
        cursor: str | None,
        stale: bool,
    ) -> LockListBody:
        """List held locks.

        Held locks in the order of their names, without tokens.

        Returns:
            A page of held locks.
        """
        visible_prefixes = call.caller.visible_prefixes
        page = await self._locks.list(
            prefix=prefix,
            holder=owner,
            after=cursor,
            limit=limit,
            stale=stale,
            visible_prefixes=visible_prefixes,
        )
        call.set_age_header(page.age_ms, stale=stale)
        return LockListBody(locks=tuple(map(held_lock_body, page.leases)), cursor=page.cursor)

    @route(
        "GET",
        _LOCK_PATH,
        "showLock",
        READ_NAMED_LOCK_PERMISSION,
        query=(CONSISTENCY_PARAMETER,),
        problems=READ_PROBLEMS,
        common_rank=4,
    )
    async def show_lock(self, call: ApiCall, resource: str, stale: bool) -> LockStateBody:
        """Inspect any lock.

        Shows who holds the lock, without tokens, and whether it needs attention. A lock that was
        never held is reported as free.

        Returns:
            The lock's state.
        """
        view = await self._locks.show(resource, stale=stale)
        call.set_age_header(view.age_ms, stale=stale)
        return lock_state_body(view, self._concerns.concern_for(view.lock))

    @route(
        "GET",
        f"{_LOCK_PATH}/explain",
        "explainLock",
        READ_NAMED_LOCK_PERMISSION,
        query=(
            name_parameter("owner", "The waiting owner; default: a new one."),
            CONSISTENCY_PARAMETER,
        ),
        problems=READ_PROBLEMS,
        common_rank=5,
    )
    async def explain_lock(
        self, call: ApiCall, resource: str, owner: str | None, stale: bool
    ) -> ExplanationBody:
        """Explain why a lock is not available.

        Shows who holds the lock and for how long at most, what the holders wait for themselves, who
        is first in the queue, and the estimated wait.

        Returns:
            The explanation.
        """
        caller = call.caller
        found, age_ms = await self._locks.explain(
            resource, owner, identity=caller.holder_identity, stale=stale, may_see=caller.may_see
        )
        call.set_age_header(age_ms, stale=stale)
        spellings = self._spellings.find_other_spellings(found.lock, caller.may_see)
        return add_other_spellings(self._explanation_body(found), spellings)

    async def _acquire_or_raise(self, call: ApiCall, parsed: ParsedAcquire, kind: type[G]) -> G:
        """Acquire a lock or a group and return the grant, or raise the problem for its refusal."""
        caller, request = call.caller, call.request
        if caller is not UNRESTRICTED_CALLER:
            await self._authorise_acquire(caller, parsed)
        if not parsed.wait_ms:
            call.admit_acquire(may_wait=False)
        elif self._room.admit_wait(call, parsed):
            await self._room.pace_wait(parsed)
        # Only waiting requests are watched for a disconnect.
        hung_up = request.disconnect_future() if parsed.wait_ms else None
        if hung_up is not None and caller is not UNRESTRICTED_CALLER:
            hung_up = caller.resolve_on_invalidation(hung_up)
        acquiring = self._locks.acquire(parsed, hung_up, request.is_disconnected)
        if caller is UNRESTRICTED_CALLER:
            outcome: object = await acquiring
        else:
            outcome = await self._acquire_as_caller(call, parsed, acquiring)
        if isinstance(outcome, kind) or isinstance(outcome := call.unwrap_replayed(outcome), kind):
            return outcome
        await self._room.pace_refusal(outcome)
        raise self._acquire_problem(call, parsed, outcome)

    async def _acquire_as_caller(
        self, call: ApiCall, parsed: ParsedAcquire, acquiring: Coroutine[Any, Any, object]
    ) -> object:
        """Run an acquire within the caller's quotas; undo it if the credential ended meanwhile."""
        caller = call.caller
        run = self._start_job_within_quota if parsed.once_for else self._run_within_quota
        outcome = await run(caller, parsed, acquiring)
        if call.has_lost_credential():
            await self._locks.undo_undelivered_grant(outcome, parsed.key)
            caller.refuse_ended_credential()
        return outcome

    async def _authorise_acquire(self, caller: Caller, parsed: ParsedAcquire) -> None:
        for lock in parsed.locks:
            caller.require(Right.LOCK, lock, holders.owner_of(parsed.holder))
        if parsed.wait_ms:
            # A token's name can be reused with other rights, so check the right on each outer hold,
            # not only the identity.
            parsed.outer = tuple(hold for hold in parsed.outer if caller.may(Right.LOCK, hold[0]))
            # The grant may come much later, so these locks are not counted as pending for the
            # quota.
            is_repeat = partial(self._locks.is_repeated_request, parsed.key)
            await caller.require_quota(
                UsageKind.LOCKS, self._count_additional_locks(parsed), is_repeat
            )

    def _count_additional_locks(self, acquire_request: ParsedAcquire) -> int:
        """Return how many additional locks the holder would have if the request is granted."""
        new = self._locks.count_locks_not_held(acquire_request.holder, acquire_request.locks)
        return int(new == len(acquire_request.locks)) if acquire_request.is_any else new

    def _count_additional_waits(self, acquire_request: ParsedAcquire) -> int:
        return int(
            not self._locks.has_queue_position(
                acquire_request.holder, acquire_request.session, acquire_request.locks
            )
        )

    async def _start_job_within_quota(
        self, caller: Caller, parsed: ParsedAcquire, acquiring: Coroutine[Any, Any, object]
    ) -> object:
        table = self._locks.replica.table
        lock, jobs = stored_name(table, parsed.locks[0]), table.results.runs.items
        is_repeat = partial(self._locks.is_repeated_request, parsed.key)
        with closing(acquiring):
            async with caller.reserve_job(lock, jobs, is_repeat):
                return await self._run_within_quota(caller, parsed, acquiring)

    def _run_within_quota(
        self,
        caller: Caller,
        acquire_request: ParsedAcquire,
        acquire_coroutine: Coroutine[Any, Any, object],
    ) -> Coroutine[Any, Any, object]:
        quota = UsageKind.WAITS if acquire_request.wait_ms else UsageKind.LOCKS
        more = partial(
            self._count_additional_waits
            if acquire_request.wait_ms
            else self._count_additional_locks,
            acquire_request,
        )
        return caller.run_within_quota(
            quota,
            more,
            acquire_coroutine,
            partial(self._locks.is_repeated_request, acquire_request.key),
        )

    def _acquire_problem(
        self, call: ApiCall, parsed: ParsedAcquire, outcome: object
    ) -> ProblemError:
        """Return the problem for a refused acquire, with an explanation if the lock is busy."""
        if isinstance(outcome, Deadlock):
            outcome = self._report_deadlock(call, outcome)
        if isinstance(outcome, NotHolder):
            return ProblemError(Code.NOT_OWNER, "The session belongs to another owner.")
        problem = refusal_problem(outcome)
        if parsed.due is not None and (warning := self._reader.warn_refused_start(parsed)):
            problem.extra["scheduleWarning"] = warning
        if isinstance(outcome, InRestoreHoldOff):
            hold_off = describe_hold_off(self._locks.replica, refused_ms=outcome.remaining_ms)
            assert hold_off is not None
            problem.args, problem.extra["holdOff"] = (hold_off.sentence,), hold_off
        if isinstance(outcome, Held | ReservedForWaiter):
            problem = _clarify_same_owner_conflict(problem, outcome, parsed.holder)
        # A replayed refusal is older than the lock's current state, which can't explain it.
        if isinstance(outcome, Held | ReservedForWaiter | WaitEnded) and not call.replayed:
            problem = self._add_blockers_to_problem(problem, outcome, parsed, call.caller)
        if len(parsed.locks) > 1 and parsed.is_any and problem.code in _NO_FREE_LOCK_PROBLEMS:
            problem.args = (f"None of the {len(parsed.locks)} locks is free. {problem}",)
        return problem

    def _report_deadlock(self, call: ApiCall, deadlock: Deadlock) -> Deadlock:
        """Record a new deadlock as an incident; return the part that the caller may see."""
        if self._incidents is not None and not call.replayed:
            wait = deadlock.cycle[0]
            self._incidents.record_deadlock(wait.lock, wait.waiter, wait.holder)
        may_see = call.caller.may_see
        if may_see is None:
            return deadlock
        return Deadlock(filter_visible_links(deadlock.cycle, may_see))

    def _add_blockers_to_problem(
        self,
        problem: ProblemError,
        outcome: Held | ReservedForWaiter | WaitEnded,
        parsed: ParsedAcquire,
        caller: Caller,
    ) -> ProblemError:
        """Add what blocks the request now, unless the caller has disconnected."""
        if isinstance(outcome, WaitEnded) and outcome.why is WaitEndReason.HUNG_UP:
            return problem
        if isinstance(outcome, Held) and parsed.slots == SHARED:
            problem = self._add_holder_limit_to_problem(problem, outcome.lock or parsed.locks[0])
        named = "" if isinstance(outcome, WaitEnded) else outcome.lock
        found = self._explain_first_blocked_lock(
            (named,) if named else parsed.locks, parsed, caller
        )
        _attach_explanation(problem, self._explanation_body(found))
        return problem

    def _explanation_body(self, explanation: Explanation) -> ExplanationBody:
        replica = self._locks.replica
        is_restored = replica.table.was_restored
        return explanation_body(
            explanation, describe_hold_off(replica, explanation.lock) if is_restored else None
        )

    def _add_holder_limit_to_problem(self, problem: ProblemError, lock: str) -> ProblemError:
        """Mention the ``slots_max`` limit in the error if it is why a shared lock is full."""
        table = self._locks.replica.table
        holding = table.holders(stored_name(table, lock))
        if len(holding) < table.bounds.slots or holding[0].slots != SHARED:
            return problem
        detail = (
            f"The cluster's limit slots_max is reached: {len(holding):,} owners share {lock!r}. "
            "Queue for a place (wait), or try again later."
        )
        return ProblemError(problem.code, detail, extra={**problem.extra, "bound": "slots_max"})

    def _explain_first_blocked_lock(
        self, locks: tuple[str, ...], parsed: ParsedAcquire, caller: Caller
    ) -> Explanation:
        """Return the explanation for the first blocked lock, or for ``locks[0]`` if none is."""
        first: Explanation | None = None
        for lock in locks:
            found = self._locks.explain_locally(lock, parsed.holder, parsed.session, caller.may_see)
            if found.holders or found.ahead or found.cooling_ms:
                return found
            first = first or found
        assert first is not None
        return first


def _with_schedule_warning(body: LockBody, parsed: ParsedAcquire) -> LockBody:
    warning = f"{body.schedule_warning or ''} {parsed.schedule_warning}".strip()
    return msgspec.structs.replace(body, schedule_warning=warning or UNSET)


def _repeated_grant_flag(granted: Granted | GrantedAll, parsed: ParsedAcquire) -> bool | UnsetType:
    """Return the response's ``repeated`` field; a false value is omitted for older clients."""
    if not granted.is_new:
        return True
    key = parsed.key
    understands_field = parsed.reuse is not None or (
        key is not None and key.key.startswith(INSTANCE_PREFIX)
    )
    return False if understands_field else UNSET


def _clarify_same_owner_conflict(
    problem: ProblemError, outcome: Held | ReservedForWaiter, holder: str
) -> ProblemError:
    """Reword the error message if the lock is blocked by an owner with the caller's own name."""
    owner = holders.owner_of(holder)
    if outcome.holder != owner:
        return problem
    if holders.instance_of(holder):
        how = "holds the lock" if isinstance(outcome, Held) else "queued for the lock earlier"
        detail = f"Another job with the owner name {owner!r} {how}, and reuse is off."
    elif isinstance(outcome, ReservedForWaiter):
        detail = (
            f"{owner!r} already queues for {outcome.lock!r}, in another job, in another session or "
            "together with other locks, and that request comes first: let it end, or queue too "
            "(wait)."
        )
    else:
        return problem
    return ProblemError(problem.code, detail, extra=problem.extra)


def _attach_explanation(problem: ProblemError, explanation: ExplanationBody) -> None:
    """Add a lock explanation to an error response, and the first holder if none is named yet."""
    problem.extra["explain"] = explanation
    if "holder" not in problem.extra and explanation.holders:
        first = explanation.holders[0]
        problem.extra["holder"] = HolderBody(
            owner=first.owner,
            expire_at=first.until,
            expire_at_ms=first.until_ms,
            fencing_token=first.fencing_token,
        )
