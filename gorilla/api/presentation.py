"""Converts the services' data to response bodies."""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, TypeVar

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from gorilla.api.http.responses import encode_json
from gorilla.diagnosis.problems import (
    ENCODED_TWICE_REMEDY,
    SEPARATE_SPELLINGS_TEXT,
    describe_spellings,
)
from gorilla.domain import lease_clock
from gorilla.domain.commands import EXCLUSIVE, SHARED, Policy
from gorilla.domain.events import WaitLink
from gorilla.domain.explanations import Explanation, LimitInForce
from gorilla.domain.holders import HOLDER_PART_SEPARATOR, identity_of, owner_of
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import FinishedRun, Lease, Paused, Session
from gorilla.domain.state.results import Checkpoint, JobPause
from gorilla.domain.table import TableReader
from gorilla.service.locks.concerns import LockConcern, QueueSummary
from gorilla.service.locks.reads import LeaseView, LockView, WaiterView
from gorilla.service.locks.sessions import ListedSession, SessionView
from gorilla.wire.bodies import (
    CheckpointBody,
    ConcernBody,
    HeldLockBody,
    LimitInForceBody,
    LockBody,
    LockStateBody,
    QueueBody,
    ReleaseRequestBody,
    RunBody,
    WaiterBody,
)
from gorilla.wire.fields import NAME_CHARS_MAX, exceeds_depth
from gorilla.wire.hold_off import HoldOffBody
from gorilla.wire.job_pauses import PauseBody
from gorilla.wire.lock_requests import GroupBody
from gorilla.wire.lock_views import ExplainedHolderBody, ExplanationBody, LinkBody, LockDelayBody
from gorilla.wire.policies import PolicyBody
from gorilla.wire.schedules import format_due_time
from gorilla.wire.sessions import (
    ListedSessionBody,
    SessionBody,
    SessionStateBody,
    SessionWaitBody,
)
from gorilla.wire.times import format_timestamp, ms_to_seconds

LeaseBodyT = TypeVar("LeaseBodyT", LockBody, HeldLockBody)

RESPONSE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest response that the clients of every release accept."""

RESPONSE_METADATA_DEPTH_MAX: Final = 200
"""Maximum nesting of metadata that is returned unchanged. Releases up to 0.2.0 stored any depth."""


def lock_body(
    lease: Lease,
    remaining_ms: int,
    expires_wall_ms: int = 0,
    *,
    may_be_over: bool = False,
    repeated: bool | UnsetType = UNSET,
) -> LockBody:
    """Build the response body that a lease's holder receives, including the secret token.

    Args:
        lease: The lease.
        remaining_ms: Time for which its holder may rely on it.
        expires_wall_ms: The end of that time by the wall clock; default: the lease's expiry.
        may_be_over: Whether the response is a replay, so the lease may have ended. Otherwise the
            remaining time shown is never 0.
        repeated: For an acquire, whether the holder already had the lease.

    """
    holder, expires_wall_ms = lease.holder, expires_wall_ms or lease.expires_wall_ms
    created_ms, updated_ms = lease.created_wall_ms, lease.updated_wall_ms
    created_at = format_timestamp(created_ms)
    body = LockBody(
        id=lease.fencing_token,
        owner=owner_of(holder) if HOLDER_PART_SEPARATOR in holder else holder,
        resource=lease.lock,
        token=lease.secret,
        timeout=ms_to_seconds(max(0 if may_be_over else 1, remaining_ms)),
        metadata=_metadata_for_response(lease.metadata),
        created_at=created_at,
        created_at_ms=created_ms,
        updated_at=created_at if updated_ms == created_ms else format_timestamp(updated_ms),
        updated_at_ms=updated_ms,
        expire_at=format_timestamp(expires_wall_ms),
        expire_at_ms=expires_wall_ms,
        fencing_token=lease.fencing_token,
        repeated=repeated,
    )
    return _with_optional_fields(body, lease)


def with_checkpoint(body: LockBody, checkpoints: Mapping[str, Checkpoint]) -> LockBody:
    """Add the lock's checkpoint, if it has one, to the response body."""
    found = checkpoints.get(body.resource)
    if found is None:
        return body
    return replace(
        body,
        checkpoint=msgspec.Raw(found.value),
        checkpoint_saved_by=owner_of(found.holder),
        checkpoint_saved_at=format_timestamp(found.wall_ms),
        checkpoint_saved_at_ms=found.wall_ms,
        checkpoint_label=found.label or UNSET,
    )


def with_run_once_label(body: LockBody, table: TableReader) -> LockBody:
    """Add the run-once label and due time, if any, to the body of a hold that is still current."""
    work, lease = table.results.work.get(body.resource), table.lease(body.resource)
    if work is None or lease is None or lease.fencing_token != body.fencing_token:
        return body
    failed = table.results.failed_run(body.resource) if work.period_s else None
    if (
        failed is not None
        and failed.label != work.label
        and failed.schedule_or_period == work.period_s
    ):
        body = replace(body, failed_run=run_body(failed))
    runs = table.results.runs.items.get(body.resource) if work.due_wall_ms else None
    if runs is not None and runs.may_have_dropped(work.label, work.due_wall_ms):
        due = format_due_time(work.label, format_timestamp(work.due_wall_ms))
        warning = (
            f"The due time {due} is older than the runs that the cluster retains, so its work may "
            "have been done already."
        )
        body = replace(body, schedule_warning=warning)
    return replace(
        body,
        once_for=work.label or UNSET,
        due_at=format_timestamp(work.due_wall_ms) if work.due_wall_ms else UNSET,
        due_at_ms=work.due_wall_ms or UNSET,
    )


def checkpoint_body(checkpoint: Checkpoint) -> CheckpointBody:
    return CheckpointBody(
        resource=checkpoint.lock,
        checkpoint=msgspec.Raw(checkpoint.value),
        saved_by=owner_of(checkpoint.holder),
        saved_at=format_timestamp(checkpoint.wall_ms),
        saved_at_ms=checkpoint.wall_ms,
        fencing_token=checkpoint.fencing_token,
        label=checkpoint.label or UNSET,
    )


def run_body(run: FinishedRun) -> RunBody:
    return RunBody(
        label=run.label,
        owner=owner_of(run.holder),
        fencing_token=run.fencing_token,
        at=format_timestamp(run.wall_ms),
        at_ms=run.wall_ms,
        outcome=run.end.value,
        exit_code=UNSET if run.exit_code is None else run.exit_code,
        signal=run.signal or UNSET,
    )


def group_body(
    leases: tuple[Lease, ...],
    remaining_ms: int,
    *,
    may_be_over: bool,
    repeated: bool | UnsetType = UNSET,
) -> GroupBody:
    """Build the response body of a lock group; ``remaining_ms`` is the time to its first expiry."""
    locks = tuple(
        lock_body(lease, left_ms, may_be_over=may_be_over, repeated=repeated)
        for lease, left_ms in zip(
            leases, _remaining_ms_per_lease(leases, remaining_ms), strict=True
        )
    )
    return GroupBody(locks=locks, group=leases[0].group, repeated=repeated)


def _remaining_ms_per_lease(leases: tuple[Lease, ...], remaining_ms: int) -> list[int]:
    """Return the time left of each lease; a policy may let some last longer than others."""
    first_ms = min(lease.expires_at_ms for lease in leases)
    if not remaining_ms:
        return [0] * len(leases)
    return [
        remaining_ms
        if lease.expires_at_ms == NEVER_MS
        else remaining_ms + lease_clock.remaining_ms(first_ms, lease.expires_at_ms)
        for lease in leases
    ]


def held_lock_body(view: LeaseView) -> HeldLockBody:
    """Build the public body of a lease, without its secret."""
    lease = view.lease
    owner = owner_of(lease.holder)
    body = HeldLockBody(
        id=lease.fencing_token,
        owner=owner,
        identity=UNSET if owner == lease.holder else identity_of(lease.holder) or UNSET,
        resource=lease.lock,
        timeout=ms_to_seconds(max(1, view.remaining_ms)),
        metadata=_metadata_for_response(lease.metadata),
        created_at=format_timestamp(lease.created_wall_ms),
        created_at_ms=lease.created_wall_ms,
        updated_at=format_timestamp(lease.updated_wall_ms),
        updated_at_ms=lease.updated_wall_ms,
        expire_at=format_timestamp(view.expires_wall_ms),
        expire_at_ms=view.expires_wall_ms,
        fencing_token=lease.fencing_token,
    )
    if view.holders > 1 or view.waiting:
        body = replace(
            body, holders=view.holders if view.holders > 1 else UNSET, waiting=view.waiting or UNSET
        )
    if view.limit_in_force is not None:
        body = replace(body, limit_in_force=_limit_in_force_body(view.limit_in_force))
    return _with_optional_fields(body, lease)


def _with_optional_fields(body: LeaseBodyT, lease: Lease) -> LeaseBodyT:
    """Add the fields that only some leases have.

    They are not passed to the constructor, because Python passes more than 15 keywords through a
    dictionary, which takes longer than everything else.
    """
    is_plain = lease.slots == EXCLUSIVE and lease.release_request is None
    if is_plain and not (lease.session or lease.waited_ms or lease.reason):
        return body
    return replace(
        body,
        mode=_mode_or_unset(lease.slots),
        limit=_limit_or_unset(lease.slots),
        session=lease.session or UNSET,
        waited=ms_to_seconds(lease.waited_ms) if lease.waited_ms else UNSET,
        reason=lease.reason or UNSET,
        release_requested=_release_request_body(lease),
    )


def _release_request_body(lease: Lease) -> ReleaseRequestBody | UnsetType:
    request = lease.release_request
    if request is None:
        return UNSET
    return ReleaseRequestBody(
        by=truncate_requester_name(request.by),
        reason=request.reason or UNSET,
        at=format_timestamp(request.wall_ms),
        at_ms=request.wall_ms,
    )


def pause_body(pause: JobPause | Paused) -> PauseBody:
    until_ms = pause.until_wall_ms
    return PauseBody(
        until=format_timestamp(until_ms), until_ms=until_ms, by=pause.by, reason=pause.reason
    )


def truncate_requester_name(requester: str) -> str:
    """Truncate a requester's name to the maximum owner length; release 0.2.0 stored longer ones."""
    return requester[:NAME_CHARS_MAX]


def queue_body(queue: QueueSummary) -> QueueBody:
    return QueueBody(
        resource=queue.lock,
        waiting=queue.length,
        owner=owner_of(queue.first.holder),
        reason=queue.first.reason or UNSET,
        since=format_timestamp(queue.first.since_wall_ms),
        since_ms=queue.first.since_wall_ms,
        any_of=queue.any_of or UNSET,
        why=queue.why or UNSET,
    )


def lock_concern_body(concern: LockConcern) -> ConcernBody:
    hold, usual = concern.hold, concern.usual
    return ConcernBody(
        resource=concern.lock,
        kind=concern.kind.value,
        owner=owner_of(hold.holder),
        fencing_token=hold.fencing_token,
        since=format_timestamp(concern.since_wall_ms),
        since_ms=concern.since_wall_ms,
        length=ms_to_seconds(concern.length_ms) if concern.length_ms else UNSET,
        usual_min=UNSET if usual is None else ms_to_seconds(usual[0]),
        usual_max=UNSET if usual is None else ms_to_seconds(usual[1]),
        queue=UNSET if concern.queue is None else queue_body(concern.queue),
        run=run_body(hold) if isinstance(hold, FinishedRun) else UNSET,
    )


def lock_state_body(view: LockView, concern: LockConcern | None = None) -> LockStateBody:
    body = LockStateBody(
        resource=view.lock,
        held=view.held,
        mode="shared" if view.slots == SHARED else "exclusive",
        limit=max(1, view.slots),
        limit_in_force=_limit_in_force_body(view.limit_in_force),
        holders=tuple(map(held_lock_body, view.holders)),
        waiters=tuple(map(_waiter_body, view.waiters)),
        more_waiters=view.more_waiters or UNSET,
        fencing_token=view.fencing_token,
        checkpoint=UNSET if view.checkpoint is None else checkpoint_body(view.checkpoint),
        last_run=UNSET if view.last_run is None else run_body(view.last_run),
        concern=UNSET if concern is None else lock_concern_body(concern),
    )
    return trim_waiters_to_response_limit(body)


def trim_waiters_to_response_limit(body: LockStateBody) -> LockStateBody:
    """Drop waiters from the end of a lock's state until it fits the response size limit."""
    while body.waiters and (excess := len(encode_json(body)) - RESPONSE_BYTES_MAX) > 0:
        kept = list(body.waiters)
        while excess > 0 and kept:
            excess -= len(encode_json(kept.pop()))
        more = len(body.waiters) - len(kept) + (body.more_waiters or 0)
        body = replace(body, waiters=tuple(kept), more_waiters=more)
    return body


def _metadata_for_response(metadata_json: bytes) -> msgspec.Raw:
    """Return stored metadata, as a JSON string if it is nested too deeply for clients to parse."""
    if len(metadata_json) > 2 * RESPONSE_METADATA_DEPTH_MAX and exceeds_depth(
        metadata_json, RESPONSE_METADATA_DEPTH_MAX
    ):
        return msgspec.Raw(msgspec.json.encode([metadata_json.decode()]))
    return msgspec.Raw(metadata_json)


def _mode_or_unset(slots: int) -> Literal["shared"] | UnsetType:
    """Return ``"shared"`` for a shared lock, or UNSET for the default, exclusive mode."""
    return "shared" if slots == SHARED else UNSET


def _limit_or_unset(slots: int) -> int | UnsetType:
    """Return the limit on holders, or UNSET if the limit is 1 or the lock is shared."""
    return slots if slots > 1 else UNSET


def _limit_in_force_body(limit: LimitInForce | None) -> LimitInForceBody | UnsetType:
    if limit is None:
        return UNSET
    policy = UNSET if limit.policy_prefix is None else limit.policy_prefix
    return LimitInForceBody(limit=limit.holders, policy=policy)


def _waiter_body(view: WaiterView) -> WaiterBody:
    waiter = view.waiter
    return WaiterBody(
        owner=owner_of(waiter.holder),
        identity=identity_of(waiter.holder) or UNSET,
        position=view.position,
        since=format_timestamp(waiter.since_wall_ms),
        since_ms=waiter.since_wall_ms,
        reason=waiter.reason or None,
        mode=_mode_or_unset(waiter.slots),
        limit=_limit_or_unset(waiter.slots),
        session=waiter.session or UNSET,
        resources=waiter.locks if waiter.is_group else UNSET,
        any_of=waiter.locks if waiter.is_any else UNSET,
        ready=view.ready or UNSET,
    )


def explanation_body(
    explanation: Explanation, hold_off: HoldOffBody | None = None
) -> ExplanationBody:
    """Build the body that explains why a lock is not available."""
    estimate = None if explanation.estimate_ms is None else ms_to_seconds(explanation.estimate_ms)
    holders = (
        ExplainedHolderBody(
            owner=holder.holder,
            identity=holder.identity or UNSET,
            since=format_timestamp(holder.since_wall_ms),
            since_ms=holder.since_wall_ms,
            until=format_timestamp(holder.until_wall_ms),
            until_ms=holder.until_wall_ms,
            remaining=ms_to_seconds(holder.remaining_ms),
            reason=holder.reason or UNSET,
            fencing_token=holder.fencing_token,
            mode=_mode_or_unset(holder.slots),
            limit=_limit_or_unset(holder.slots),
            waits_for=tuple(map(wait_chain_link_body, holder.waits_for)),
        )
        for holder in explanation.holders
    )
    return ExplanationBody(
        resource=explanation.lock,
        owner=explanation.owner,
        held=explanation.held,
        position=explanation.position,
        ready=explanation.ready,
        ahead=explanation.ahead,
        holders=tuple(holders),
        has_it_for=UNSET if explanation.own_ms is None else ms_to_seconds(explanation.own_ms),
        first_waits_for=tuple(map(wait_chain_link_body, explanation.first_waits_for)) or UNSET,
        limit_in_force=_limit_in_force_body(explanation.limit),
        cooling=ms_to_seconds(explanation.cooling_ms) if explanation.cooling_ms else UNSET,
        lock_delay=lock_delay_body(explanation.lost_by, explanation.delay_ms)
        if explanation.delay_ms
        else UNSET,
        hold_off=hold_off or UNSET,
        estimate=max(estimate, hold_off.remaining)
        if hold_off and estimate is not None
        else estimate,
        sentence=f"{explanation.sentence} {hold_off.sentence}"
        if hold_off
        else explanation.sentence,
    )


def add_other_spellings(body: ExplanationBody, spellings: Sequence[str]) -> ExplanationBody:
    """Add a warning if the lock's name is also in use with another percent-encoding."""
    if not spellings:
        return body
    names = describe_spellings([body.resource, *spellings])
    warning = f"Warning: {names} {SEPARATE_SPELLINGS_TEXT}. {ENCODED_TWICE_REMEDY}."
    return replace(body, other_spellings=tuple(spellings), sentence=f"{body.sentence} {warning}")


def lock_delay_body(owner: str, remaining_ms: int) -> LockDelayBody:
    return LockDelayBody(owner=owner, remaining=ms_to_seconds(remaining_ms))


def wait_chain_link_body(link: WaitLink) -> LinkBody:
    return LinkBody(owner=link.waiter, waits_for=link.lock, held_by=link.holder, holds=link.holds)


def session_body(session: Session, remaining_ms: int, *, may_be_over: bool = False) -> SessionBody:
    """Build the response body for a session's owner. The arguments are as in :func:`lock_body`."""
    return SessionBody(
        id=session.id,
        number=session.number,
        owner=owner_of(session.holder),
        ttl=ms_to_seconds(session.ttl_ms),
        metadata=_metadata_for_response(session.metadata),
        created_at=format_timestamp(session.created_wall_ms),
        created_at_ms=session.created_wall_ms,
        updated_at=format_timestamp(session.updated_wall_ms),
        updated_at_ms=session.updated_wall_ms,
        expire_at=format_timestamp(session.expires_wall_ms),
        expire_at_ms=session.expires_wall_ms,
        remaining=ms_to_seconds(max(0 if may_be_over else 1, remaining_ms)),
    )


def listed_session_body(listed: ListedSession) -> ListedSessionBody:
    shown = session_body(listed.session, listed.remaining_ms, may_be_over=True)
    names = (name for name in ListedSessionBody.__struct_fields__ if hasattr(shown, name))
    return ListedSessionBody(
        **{name: getattr(shown, name) for name in names}, lock_count=listed.lock_count
    )


def session_state_body(view: SessionView) -> SessionStateBody:
    """Build the body of a session with its leases and waits; metadata is dropped if too large.

    No lock is ever left out: clients treat a missing lock as lost.
    """
    shown = session_body(view.session, view.remaining_ms)
    waits = (
        SessionWaitBody(
            resources=wait.locks,
            any_one=wait.is_any or UNSET,
            position=wait.position,
            since=format_timestamp(wait.since_wall_ms),
            since_ms=wait.since_wall_ms,
            reason=wait.reason or UNSET,
        )
        for wait in view.waits
    )
    body = SessionStateBody(
        **{name: getattr(shown, name) for name in shown.__struct_fields__},
        locks=tuple(map(held_lock_body, view.leases)),
        waits=tuple(waits),
    )
    if len(encode_json(body)) <= RESPONSE_BYTES_MAX:
        return body
    locks = tuple(replace(lock, metadata=msgspec.Raw(b"[]")) for lock in body.locks)
    return replace(body, locks=locks, metadata_left_out=True)


def policy_body(policy: Policy) -> PolicyBody:
    """Build the body of a policy, omitting the rules that are not set."""
    return PolicyBody(
        prefix=policy.prefix,
        max_timeout=_seconds_or_unset(policy.ttl_ms_max),
        max_lifetime=_seconds_or_unset(policy.lifetime_ms_max),
        max_wait=_seconds_or_unset(policy.wait_ms_max),
        max_holders=policy.holders_max or UNSET,
        min_gap=_seconds_or_unset(policy.min_gap_ms),
        failed_runs_count=UNSET if policy.has_gap_after_failure else False,
        owners=policy.owners or UNSET,
        reuse=UNSET if policy.reuse else False,
        lock_delay=_seconds_or_unset(policy.lock_delay_ms),
        limit=policy.limit or UNSET,
    )


def _seconds_or_unset(length_ms: int) -> float | UnsetType:
    return ms_to_seconds(length_ms) if length_ms else UNSET
