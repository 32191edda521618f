"""Converts the services' refusals and failures to API problems."""

import logging
from functools import singledispatch
from typing import Final

from gorilla.api.presentation import lock_delay_body, pause_body, run_body, wait_chain_link_body
from gorilla.api.router import ESCAPE_SLASH_HINT
from gorilla.domain.commands import EXCLUSIVE, SHARED
from gorilla.domain.events import WaitEndReason, WaitLink
from gorilla.domain.outcomes import (
    AlreadyDone,
    AttemptsExhausted,
    CoolingDown,
    Deadlock,
    FinishedRun,
    Held,
    HoldMismatch,
    InLockDelay,
    InRestoreHoldOff,
    KeyConflict,
    LimitReached,
    MismatchKind,
    NotFound,
    NotHolder,
    Overdue,
    Paused,
    PolicyRefused,
    PolicyRule,
    ReservedForWaiter,
    RunEndStatus,
    SessionNotFound,
    StaleCheckpoint,
    Superseded,
    TimedOut,
    TtlTooShort,
)
from gorilla.service.access.quotas import QuotaExceededError, RateExceededError
from gorilla.service.access.rights import ForbiddenError
from gorilla.service.access.tokens import SenderRevokedError
from gorilla.service.errors import (
    AccessError,
    ArchiveError,
    ChangeRefusedError,
    DrainingError,
    MemberNotFoundError,
    NoLeaderError,
    NotServedError,
    OutcomeUnknownError,
    OverloadedError,
    StartingError,
    UpgradeUnfinishedError,
)
from gorilla.service.locks.waits import WaitEnded
from gorilla.service.replication.submission import SECRET_CHARS
from gorilla.service.snapshots.archive import StoreOutcomeUnknownError
from gorilla.text.quantities import format_count, format_duration
from gorilla.text.shell import format_command, shell_join
from gorilla.wire.bodies import HolderBody
from gorilla.wire.problem_body import BrokenRuleBody, ConflictBody, PlaceBody
from gorilla.wire.problems import ProblemCode, ProblemError
from gorilla.wire.schedules import ATTEMPTS_MAX, format_due_time
from gorilla.wire.times import format_timestamp, ms_to_seconds

log = logging.getLogger("gorilla.api.problem_answers")  # log lines have always had this name

_BEARER_CHALLENGE: Final = (("WWW-Authenticate", 'Bearer realm="gorilla"'),)

_CODES_BY_NOT_SERVED_ERROR: Final[tuple[tuple[type[NotServedError], ProblemCode], ...]] = (
    (NoLeaderError, ProblemCode.NO_QUORUM),
    (StartingError, ProblemCode.STARTING),
    (DrainingError, ProblemCode.DRAINING),
    (OverloadedError, ProblemCode.OVERLOADED),
    (NotServedError, ProblemCode.OVERLOADED),
)

LIMIT_RETRY_AFTER_S: Final = 5.0
"""The Retry-After value when a cluster-wide limit is reached, or while grants are suspended after a
restore."""

_LIMITS_REPORTED_AS_OVERLOAD: Final = {"locks_max", "fencing_token_max"}
"""The cluster-wide limits on leases that are reported with status 503, as the API promises."""

_PER_ITEM_LIMIT_NAMES: Final = {
    "waiters_per_lock_max",
    "session_leases_max",
    "deadlock_steps_max",
    "schedules_per_lock_max",
}
"""The limits that apply per lock, session or request; all other limits are cluster-wide."""

_DELETE_CHECKPOINTS_HINT: Final = (
    " Delete checkpoints that are no longer needed (DELETE /api/v1/checkpoints/NAME)."
)
_NUMBER_REQUESTS_HINT: Final = (
    " One identity may use only a part of it. A key is retained for 11 minutes, but numbered "
    "requests, as clients send from 0.5.0 on, share one record for each slot."
)
_REMEDY_BY_LIMIT_NAME: Final = {
    "idempotency_keys_max": _NUMBER_REQUESTS_HINT,
    "idempotency_keys_bytes_max": _NUMBER_REQUESTS_HINT,
    "checkpoints_max": _DELETE_CHECKPOINTS_HINT,
    "checkpoints_bytes_max": _DELETE_CHECKPOINTS_HINT,
    "labelled_locks_max": " Retire the jobs that are no longer used: gorilla job retire --prefix "
    "PREFIX, or DELETE /api/v1/jobs/NAME. gorilla doctor names the largest prefix.",
}

_CONFLICT_MESSAGES: Final = {
    MismatchKind.LABEL: (
        "The owner already holds {lock}, but not for this label: release it first, then acquire it."
    ),
    MismatchKind.UPGRADE: (
        "The owner holds {lock} in mode shared and requests it exclusively: release it first, then "
        "acquire it."
    ),
    MismatchKind.DOWNGRADE: (
        "The owner holds {lock} exclusively and requests it in mode shared: release it first, then "
        "acquire it."
    ),
    MismatchKind.PARTLY_HELD: (
        "The owner already holds some of the locks, such as {lock}, but not all of them: release "
        "those first, or request only the others."
    ),
    MismatchKind.HELD_APART: (
        "The owner already holds all of the locks, such as {lock}, but they were not granted "
        "together as this group: extend and release them by their tokens, or release them first, "
        "then try again."
    ),
}


_MESSAGES_BY_WAIT_END_REASON: Final = {
    WaitEndReason.NODE_LOST: "This node lost contact with the cluster while the request waited, so "
    "the request lost its place in the queue; nothing was done: try again.",
    WaitEndReason.UNCLAIMED: "The request's turn came and passed while this node had no contact "
    "with the cluster; nothing was done: try again.",
    WaitEndReason.HUNG_UP: "The caller has gone; nothing was done.",
    WaitEndReason.ALREADY_DONE: "The label was done while the request waited, and has been "
    "forgotten since; nothing was done.",
    WaitEndReason.REFUSED: "The cluster could not grant the lock to the waiting request; "
    "nothing was done: try again.",
}


def problem_for_error(error: Exception, request_id: str) -> ProblemError:
    """Convert an exception to the problem that the client receives.

    An unexpected error is logged here with the request id, and the client receives only that id.
    """
    match error:
        case ProblemError():
            return error
        case NotServedError():
            code = next(
                code for kind, code in _CODES_BY_NOT_SERVED_ERROR if isinstance(error, kind)
            )
            return ProblemError(code, str(error), retry_after_s=error.retry_after_s)
        case AccessError() | QuotaExceededError() | SenderRevokedError():
            return _access_problem(error)
        case MemberNotFoundError() | ChangeRefusedError() | UpgradeUnfinishedError():
            return _cluster_change_problem(error)
        case OutcomeUnknownError() | ArchiveError():
            return _unknown_outcome_or_archive_problem(error)
        case _:
            extra = {"request_id": request_id}
            log.error("request %s failed", request_id, exc_info=error, extra=extra)
            return ProblemError(ProblemCode.INTERNAL)


def _access_problem(error: AccessError | QuotaExceededError | SenderRevokedError) -> ProblemError:
    if isinstance(error, QuotaExceededError):
        is_rate = isinstance(error, RateExceededError)
        code = ProblemCode.RATE_LIMITED if is_rate else ProblemCode.QUOTA_EXCEEDED
        extra: dict[str, object] = {"bound": error.setting} if error.setting else {}
        return ProblemError(code, str(error), extra=extra, retry_after_s=error.retry_after_s)
    if not isinstance(error, ForbiddenError):
        return ProblemError(ProblemCode.UNAUTHENTICATED, str(error), headers=_BEARER_CHALLENGE)
    missing = {"right": error.right, "resource": error.lock, "owner": error.owner}
    given = {name: value for name, value in missing.items() if value is not None}
    return ProblemError(ProblemCode.FORBIDDEN, str(error), extra={"missing": given})


def _cluster_change_problem(
    error: MemberNotFoundError | ChangeRefusedError | UpgradeUnfinishedError,
) -> ProblemError:
    if isinstance(error, MemberNotFoundError):
        return ProblemError(ProblemCode.MEMBER_NOT_FOUND, str(error))
    if isinstance(error, UpgradeUnfinishedError):
        return ProblemError(ProblemCode.UPGRADE_UNFINISHED, str(error))
    return ProblemError(ProblemCode.CHANGE_REFUSED, str(error), extra={"reason": error.reason})


def _unknown_outcome_or_archive_problem(error: OutcomeUnknownError | ArchiveError) -> ProblemError:
    if isinstance(error, OutcomeUnknownError):
        return ProblemError(ProblemCode.OUTCOME_UNKNOWN, str(error))
    why = str(error)
    why = why if why.endswith("?") else f"{why}."  # the message may be a question
    if isinstance(error, StoreOutcomeUnknownError):
        detail = f"The snapshot may or may not have been stored: {why}"
        return ProblemError(ProblemCode.OUTCOME_UNKNOWN, detail)
    return ProblemError(ProblemCode.ARCHIVE_UNAVAILABLE, f"Nothing was done: {why}")


@singledispatch
def refusal_problem(outcome: object) -> ProblemError:
    """Convert a refusal by the lock table to the problem that the client receives."""
    raise AssertionError(f"{type(outcome).__name__} is no refusal")


def token_refusal_problem(outcome: object, token: str) -> ProblemError:
    """Convert a refusal to a problem, with a hint if ``token`` is too short to be a lock token."""
    problem = refusal_problem(outcome)
    if not isinstance(outcome, NotFound) or len(token) >= SECRET_CHARS:
        return problem
    hint = (
        ESCAPE_SLASH_HINT
        if token
        else "The token at the end of the path is empty: send the one from the acquire."
    )
    return ProblemError(problem.code, f"{problem} {hint}")


def holder_changed_problem(outcome: Held, token: int | None) -> ProblemError:
    """Return the problem for a hold that has ended, naming the current holder."""
    extra = refusal_problem(outcome).extra
    del extra["retryAfter"]
    return ProblemError(
        ProblemCode.HOLDER_CHANGED,
        f"The hold with fencing token {token} has ended: {outcome.holder!r} has the lock now, with "
        f"fencing token {outcome.fencing_token}. Nothing was done.",
        extra=extra,
    )


@refusal_problem.register
def _lock_held_problem(outcome: Held) -> ProblemError:
    extra: dict[str, object] = {
        "holder": HolderBody(
            owner=outcome.holder,
            expire_at=format_timestamp(outcome.expires_wall_ms),
            expire_at_ms=outcome.expires_wall_ms,
            fencing_token=outcome.fencing_token,
        ),
        "retryAfter": ms_to_seconds(outcome.remaining_ms),
    }
    if not outcome.lock:
        return ProblemError(ProblemCode.LOCK_HELD, extra=extra)
    extra["resource"] = outcome.lock
    return ProblemError(
        ProblemCode.LOCK_HELD, f"Another owner holds {outcome.lock!r}.", extra=extra
    )


@refusal_problem.register
def _lock_reserved_problem(outcome: ReservedForWaiter) -> ProblemError:
    return ProblemError(
        ProblemCode.LOCK_HELD,
        f"{outcome.holder!r} queued for {outcome.lock!r} earlier and comes first: queue too "
        "(wait), or try again later.",
        extra={"resource": outcome.lock, "reservedFor": outcome.holder, "retryAfter": 1},
    )


@refusal_problem.register
def _not_found_problem(_outcome: NotFound) -> ProblemError:
    return ProblemError(ProblemCode.LOCK_NOT_FOUND)


@refusal_problem.register
def _not_holder_problem(_outcome: NotHolder) -> ProblemError:
    return ProblemError(ProblemCode.NOT_OWNER)


@refusal_problem.register
def _timeout_too_short_problem(outcome: TtlTooShort) -> ProblemError:
    remaining = ms_to_seconds(outcome.remaining_ms)
    return ProblemError(
        ProblemCode.TIMEOUT_TOO_SHORT,
        f"The new timeout is shorter than the {format_duration(remaining)} that the lock has left; "
        "an extension can't shorten it.",
        extra={"remaining": remaining},
    )


@refusal_problem.register
def _limit_reached_problem(outcome: LimitReached) -> ProblemError:
    shared = "" if outcome.bound in _PER_ITEM_LIMIT_NAMES else "; all callers share it"
    detail = f"The cluster's limit {outcome.bound} is reached{shared}."
    if outcome.bound in _LIMITS_REPORTED_AS_OVERLOAD:
        return ProblemError(ProblemCode.OVERLOADED, detail)
    return ProblemError(
        ProblemCode.QUOTA_EXCEEDED,
        f"{detail} Nothing was done.{_REMEDY_BY_LIMIT_NAME.get(outcome.bound, '')}",
        extra={"bound": outcome.bound},
        retry_after_s=LIMIT_RETRY_AFTER_S,
    )


@refusal_problem.register
def _recovering_problem(outcome: InRestoreHoldOff) -> ProblemError:
    # Retry-After is capped: clients wait for all of it, but an operator may end the hold-off early.
    retry_after_s = min(outcome.remaining_ms / 1_000, LIMIT_RETRY_AFTER_S)
    return ProblemError(ProblemCode.RECOVERING, retry_after_s=retry_after_s)


@refusal_problem.register
def _deadlock_problem(outcome: Deadlock) -> ProblemError:
    words = "; ".join(map(_describe_wait_chain_link, outcome.cycle)) or "you can't see all of it"
    return ProblemError(
        ProblemCode.DEADLOCK,
        f"Waiting would cause a deadlock: {words}. Release what you hold, then start again.",
        extra={"cycle": list(map(wait_chain_link_body, outcome.cycle))},
    )


def _describe_wait_chain_link(link: WaitLink) -> str:
    how = "holds" if link.holds else "queued for earlier"
    return f"{link.waiter!r} waits for {link.lock!r}, which {link.holder!r} {how}"


@refusal_problem.register
def _mode_conflict_problem(outcome: HoldMismatch) -> ProblemError:
    is_shared = outcome.slots == SHARED
    conflict = ConflictBody(
        resource=outcome.lock,
        why=outcome.why.value,
        mode="shared" if is_shared else "exclusive",
        **({} if is_shared else {"limit": outcome.slots}),
    )
    words = _CONFLICT_MESSAGES.get(outcome.why)
    detail = (
        _describe_slots_conflict(outcome)
        if words is None
        else words.format(lock=repr(outcome.lock))
    )
    return ProblemError(ProblemCode.MODE_CONFLICT, detail, extra={"conflict": conflict})


def _describe_slots_conflict(outcome: HoldMismatch) -> str:
    if outcome.slots == EXCLUSIVE:
        how = "mode exclusive and limit 1"
    else:
        how = "mode shared" if outcome.slots == SHARED else f"a limit of {outcome.slots}"
    detail = (
        f"{outcome.lock!r} is held or queued for with {how}: request the same until the lock is "
        "free."
    )
    if outcome.slots > EXCLUSIVE:
        command = format_command("gorilla policy set", [outcome.lock], "--limit", "N")
        detail += (
            " To change the limit of a counted lock that is in use, let a policy set it: "
            f"{command}. Requests with any limit of 2 or more are then accepted."
        )
    return detail


@refusal_problem.register
def _policy_refused_problem(outcome: PolicyRefused) -> ProblemError:
    which = f"The policy of the prefix {outcome.prefix!r}"
    if outcome.rule is PolicyRule.OWNERS:
        rule = BrokenRuleBody(prefix=outcome.prefix, rule="owners")
        detail = f"{which} does not list this owner."
        return ProblemError(ProblemCode.FORBIDDEN, detail, extra={"policy": rule})
    rule = BrokenRuleBody(prefix=outcome.prefix, rule="maxHolders", allowed=outcome.allowed)
    return ProblemError(
        ProblemCode.POLICY_REFUSED,
        f"{which} allows at most {outcome.allowed} holders at once: request a lower limit.",
        extra={"policy": rule},
    )


@refusal_problem.register
def _cooling_down_problem(outcome: CoolingDown) -> ProblemError:
    left = ms_to_seconds(outcome.remaining_ms)
    return ProblemError(
        ProblemCode.COOLING_DOWN,
        f"The policy of {outcome.lock!r} allows the next grant in {format_duration(left)}: try "
        "again then, or queue (wait).",
        extra={"resource": outcome.lock, "retryAfter": left},
    )


@refusal_problem.register
def _run_already_done_problem(outcome: AlreadyDone) -> ProblemError:
    done = run_body(outcome.run)
    ended = done.at.replace("T", " ") if format_due_time(done.label) else done.at
    return ProblemError(
        ProblemCode.ALREADY_DONE,
        f"{done.owner!r} has done {outcome.lock!r} for {_name_label(done.label)}, at {ended} UTC.",
        extra={"resource": outcome.lock, "done": done},
    )


@refusal_problem.register
def _overdue_problem(outcome: Overdue) -> ProblemError:
    detail = (
        f"The start of {outcome.lock!r} for {_name_label(outcome.label)} is skipped, because the "
        f"next due time came at {format_timestamp(outcome.next_due_wall_ms).replace('T', ' ')} UTC."
    )
    running = " Another start for the same due time is still running." if outcome.is_running else ""
    return ProblemError(ProblemCode.OVERDUE, detail + running, extra={"resource": outcome.lock})


@refusal_problem.register
def _job_paused_problem(outcome: Paused) -> ProblemError:
    pause = pause_body(outcome)
    by, why = pause.by and f" by {pause.by!r}", pause.reason and f" ({pause.reason})"
    return ProblemError(
        ProblemCode.JOB_PAUSED,
        f"{outcome.lock!r} is paused until {pause.until} UTC{by}{why}, so this start is skipped.",
        extra={"resource": outcome.lock, "paused": pause},
    )


@refusal_problem.register
def _attempts_exhausted_problem(outcome: AttemptsExhausted) -> ProblemError:
    lock, label, allowed = outcome.lock, outcome.label, outcome.attempts + 1
    forget = shell_join("gorilla", "label", "forget", *["--"] * lock.startswith("-"), lock, label)
    if outcome.last is None:
        cause = "is older than the runs that the cluster retains, so it may have run already"
    else:
        used = format_count(outcome.attempts, "attempt")
        cause = f"has used its {used}; the last one {_describe_attempt(outcome.last)}"
    # Forgetting a label does not bring back the runs that were dropped.
    remedy = f"after you run `{forget}` as an operator"
    if allowed <= ATTEMPTS_MAX:
        remedy = f"with --attempts {allowed}" + (f", or {remedy}" if outcome.last else "")
    run = f"The run of {lock!r} for {_name_label(label)}"
    detail = f"{run} {cause}. To run it once more, start it {remedy}."
    last = {"lastAttempt": run_body(outcome.last)} if outcome.last else {}
    return ProblemError(ProblemCode.ATTEMPTS_EXHAUSTED, detail, extra={"resource": lock, **last})


def _name_label(label: str) -> str:
    due = format_due_time(label)
    return f"the due time {due}" if due else repr(label)


def _describe_attempt(run: FinishedRun) -> str:
    body = run_body(run)
    if run.end is RunEndStatus.LOST:
        end = "lost its lock"
    elif run.end is RunEndStatus.UNKNOWN:
        end = "ended without an outcome"
    elif run.signal or run.exit_code is not None:
        end = f"failed with {run.signal or f'exit code {run.exit_code}'}"
    else:
        end = "failed"
    return f"by {body.owner!r} {end} at {body.at.replace('T', ' ')} UTC"


@refusal_problem.register
def _checkpoint_outdated_problem(_outcome: StaleCheckpoint) -> ProblemError:
    return ProblemError(ProblemCode.CHECKPOINT_OUTDATED)


@refusal_problem.register
def _lock_delay_problem(outcome: InLockDelay) -> ProblemError:
    left = ms_to_seconds(outcome.remaining_ms)
    delay = lock_delay_body(outcome.holder, outcome.remaining_ms)
    return ProblemError(
        ProblemCode.COOLING_DOWN,
        f"{outcome.holder!r} lost {outcome.lock!r} without a release, and may still be at work. "
        f"The lockDelay of its policy allows the next grant in {format_duration(left)}: try again "
        "then, or queue (wait).",
        extra={"resource": outcome.lock, "retryAfter": left, "lockDelay": delay},
    )


@refusal_problem.register
def _session_not_found_problem(_outcome: SessionNotFound) -> ProblemError:
    return ProblemError(ProblemCode.SESSION_NOT_FOUND)


@refusal_problem.register
def _idempotency_conflict_problem(_outcome: KeyConflict) -> ProblemError:
    return ProblemError(ProblemCode.IDEMPOTENCY_CONFLICT)


@refusal_problem.register
def _superseded_problem(_outcome: Superseded) -> ProblemError:
    return ProblemError(ProblemCode.REQUEST_SUPERSEDED)


@refusal_problem.register
def _timed_out_problem(outcome: TimedOut) -> ProblemError:
    waited = ms_to_seconds(outcome.waited_ms)
    return ProblemError(
        ProblemCode.WAIT_TIMEOUT,
        f"The lock was not granted within {format_duration(waited)}, and the place in the queue is "
        "given up: try again with a longer wait.",
        extra={"waited": waited},
    )


def _wait_timeout_problem(outcome: WaitEnded) -> ProblemError:
    problem, place = _timed_out_problem(TimedOut(outcome.waited_ms)), outcome.place
    if place is None:
        return problem
    problem.extra["place"] = PlaceBody(position=place.position)
    if not place.kept_ms:
        return problem
    kept = ms_to_seconds(place.kept_ms)
    body = PlaceBody(
        position=place.position,
        kept_for=kept,
        kept_until=format_timestamp(place.kept_until_wall_ms),
        kept_until_ms=place.kept_until_wall_ms,
    )
    detail = (
        f"The lock was not granted within {format_duration(outcome.waited_ms / 1_000)}. Place "
        f"{place.position} in the queue is kept for {format_duration(kept)}: try again as the same "
        "owner to continue from there."
    )
    return ProblemError(problem.code, detail, extra={**problem.extra, "place": body})


@refusal_problem.register
def _wait_ended_problem(outcome: WaitEnded) -> ProblemError:
    if outcome.why is WaitEndReason.TIMEOUT:
        return _wait_timeout_problem(outcome)
    if outcome.why is WaitEndReason.REPLACED:
        return ProblemError(ProblemCode.WAIT_REPLACED)
    if outcome.why is WaitEndReason.SESSION_ENDED:
        return ProblemError(ProblemCode.SESSION_NOT_FOUND)
    return ProblemError(
        ProblemCode.NO_QUORUM, _MESSAGES_BY_WAIT_END_REASON[outcome.why], retry_after_s=1.0
    )
