"""Builds the API calls for single locks."""

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec import UNSET
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls.call import (
    EXTENSIONS_LANE,
    HOLDS_LANE,
    Call,
    Query,
    add_instance_id_to_key,
    build_post_read_call,
    build_read_call,
    build_waiting_call,
    build_write_call,
    decode_empty,
    decoder,
    mark_required_feature,
    mark_unsafe_without_key,
    quote_segment,
    reject_mismatched_responses,
    require_json,
)
from gorilla.client.calls.options import normalise_reason
from gorilla.wire.bodies import CheckpointBody, HeldLockBody, LockBody, LockListBody, LockStateBody
from gorilla.wire.lock_requests import (
    AcquireAllBody,
    AcquireAnyBody,
    AcquireBody,
    AskedHoldersBody,
    AskReleaseBody,
    CheckFencingBody,
    ExtendBody,
    LiftGapBody,
)
from gorilla.wire.names import to_nfc

if TYPE_CHECKING:
    from gorilla.client.recurrence import Recurrence
    from gorilla.wire.lock_views import ExplanationBody, FencingBody, ForcedBody

T = TypeVar("T")
N = TypeVar("N", LockBody, CheckpointBody)

AcquireRequestBody = AcquireBody | AcquireAllBody | AcquireAnyBody

LOCKS_PATH: Final = "/api/v1/locks"
STALE_CONSISTENCY: Final = "stale"


def consistency_parameter(*, stale: bool) -> str | None:
    """Return the ``consistency`` parameter of a read, or None for a linearizable read."""
    return STALE_CONSISTENCY if stale else None


def requested_wait_s(body: AcquireRequestBody) -> float:
    """Return how long an acquire request waits (seconds)."""
    return 0.0 if body.wait is UNSET else float(body.wait)


def acquire(
    resource: str,
    body: AcquireBody,
    key: str | None = None,
    *,
    instance: str = "",
    start: "Recurrence | None" = None,
) -> Call[LockBody]:
    """Acquire a lock, waiting for up to ``body.wait``."""
    return build_acquire_call(
        _lock_path(resource),
        _grant_decoder((resource,), body),
        body,
        resource,
        key,
        instance,
        start,
    )


def acquire_any(
    body: AcquireAnyBody, key: str | None = None, *, instance: str = ""
) -> Call[LockBody]:
    """Acquire the first free lock of several, waiting for up to ``body.wait``."""
    wanted = ("any", frozenset(body.resources))
    return build_acquire_call(
        "/api/v1/any-lock", _grant_decoder(body.resources, body), body, wanted, key, instance
    )


def _grant_decoder(
    resources: Sequence[str], body: AcquireRequestBody
) -> Callable[[bytes], LockBody]:
    return reject_mismatched_responses(
        decoder(LockBody), partial(is_requested_grant, resources, body.owner)
    )


def is_requested_grant(resources: Sequence[str], owner: str, lock: LockBody) -> bool:
    """Return whether ``lock`` is one of ``resources``, and is held by ``owner``."""
    if lock.resource in resources and lock.owner == owner:
        return True
    is_named = to_nfc(lock.resource) in map(_canonical_name, resources)
    return is_named and to_nfc(lock.owner) == _canonical_name(owner)


def _canonical_name(name: str | bytes) -> str:
    return to_nfc(name.decode(errors="replace") if isinstance(name, bytes) else str(name))


def decoder_for_lock(resource: str, body: type[N]) -> Callable[[bytes], N]:
    """Return a decoder that rejects a response about any lock other than ``resource``."""
    return reject_mismatched_responses(
        decoder(body), lambda one: to_nfc(one.resource) == _canonical_name(resource)
    )


def build_acquire_call(
    path: str,
    decode: Callable[[bytes], T],
    body: AcquireRequestBody,
    requested_locks: Hashable,
    key: str | None,
    instance: str,
    start: "Recurrence | None" = None,
) -> Call[T]:
    """Build the acquire call for one lock, a group, or any one of several locks.

    ``requested_locks`` identifies the locks; ``start`` supplies the headers of recurring work.
    """
    if body.metadata is not UNSET:
        require_json("metadata", body.metadata)
    feature = None
    if isinstance(body, AcquireAnyBody):
        feature = "requests for any one of several locks"
    elif body.once_for is not UNSET:
        feature = "labels (once for, once per)"
    elif body.skip_overdue or body.attempts:
        feature = "the options to skip overdue starts and to limit attempts"
    elif body.schedule is not UNSET:
        feature = "schedules"
    # A batch takes only single locks, and can't wait.
    lane = HOLDS_LANE if type(body) is AcquireBody and not body.wait else None

    def make(wait_s: float) -> "Call[T]":
        keep_place = body.keep_place if wait_s else UNSET
        asked = replace(body, wait=wait_s or UNSET, keep_place=keep_place)
        call = mark_required_feature(
            feature,
            add_instance_id_to_key(
                build_write_call("POST", path, decode, asked, key=key, batch_lane=lane), instance
            ),
        )
        return call if start is None else replace(call, headers=start.build_headers())

    return build_waiting_call(
        make, requested_wait_s(body), fixed=key is not None, waiter=(requested_locks, body.owner)
    )


def release(
    resource: str, token: str, key: str | None = None, *, outcome: Query | None = None
) -> Call[None]:
    """Release the lock that is held with ``token``; ``outcome`` reports the work's outcome."""
    return build_write_call(
        "DELETE",
        lease_path(resource, token),
        decode_empty,
        key=key,
        query=outcome,
        batch_lane=HOLDS_LANE,
        is_for_hold=True,
    )


def extend(
    resource: str,
    token: str,
    timeout_s: float,
    owner: str | None = None,
    key: str | None = None,
    *,
    leaves_group: bool = False,
) -> Call[LockBody]:
    """Extend a hold to ``timeout_s`` from now on; this replaces its token."""
    body = ExtendBody(
        timeout=timeout_s,
        owner=UNSET if owner is None else owner,
        leave_group=leaves_group or UNSET,
    )
    return build_write_call(
        "PUT",
        lease_path(resource, token),
        decoder_for_lock(resource, LockBody),
        body,
        key=key,
        batch_lane=EXTENSIONS_LANE,
        is_for_hold=True,
    )


def status(resource: str, token: str) -> Call[LockBody]:
    """Request the state and remaining time of a hold."""
    return Call(
        method="GET", path=lease_path(resource, token), decode=decoder_for_lock(resource, LockBody)
    )


def show(resource: str, *, stale: bool = False) -> Call[LockStateBody]:
    """Request the holders and waiters of a lock."""
    return build_read_call(
        _lock_path(resource), LockStateBody, {"consistency": consistency_parameter(stale=stale)}
    )


def explain(
    resource: str, owner: str | None = None, *, stale: bool = False
) -> Call["ExplanationBody"]:
    """Request an explanation of why ``owner``, or a new owner, can't acquire a lock now."""
    from gorilla.wire.lock_views import ExplanationBody  # noqa: PLC0415  not for a plain lock

    query = {"owner": owner, "consistency": consistency_parameter(stale=stale)}
    return build_read_call(f"{_lock_path(resource)}/explain", ExplanationBody, query)


def list_page(
    *,
    prefix: str | None = None,
    owner: str | None = None,
    limit: int | None = None,
    cursor: str | None = None,
    stale: bool = False,
) -> Call[LockListBody]:
    """Request a page of held locks, ordered by name."""
    query = {
        "prefix": prefix,
        "owner": owner,
        "limit": limit,
        "cursor": cursor,
        "consistency": consistency_parameter(stale=stale),
    }
    return build_read_call(LOCKS_PATH, LockListBody, query)


def make_page_call_builder(
    prefix: str | None, owner: str | None, limit: int | None, *, stale: bool
) -> Callable[[str | None], Call[LockListBody]]:
    """Return a function that builds the call for the page at a given cursor."""
    return lambda cursor: list_page(
        prefix=prefix, owner=owner, limit=limit, cursor=cursor, stale=stale
    )


def split_items_and_cursor(body: LockListBody) -> tuple[tuple[HeldLockBody, ...], str | None]:
    """Return the locks of a page, and the cursor of the next page."""
    return body.locks, body.cursor


def force_release(
    resource: str,
    reason: str,
    by: str | None = None,
    key: str | None = None,
    *,
    fencing_token: int | None = None,
) -> Call["ForcedBody"]:
    """Force-release all holds of a lock, or only the hold with ``fencing_token``."""
    from gorilla.wire.lock_views import ForcedBody  # noqa: PLC0415  not for a plain lock

    query = {"reason": normalise_reason(reason), "by": by, "fencingToken": fencing_token}
    # A retry without the idempotency key might release the next owner's hold.
    forced = decoder(ForcedBody)
    return mark_unsafe_without_key(
        build_write_call("DELETE", _lock_path(resource), forced, key=key, query=query)
    )


def lift_min_gap(resource: str, owner: str, reason: str, key: str | None = None) -> Call[None]:
    """Allow a lock to be granted again before the ``min_gap`` of its policy has elapsed."""
    body = LiftGapBody(owner=owner, reason=normalise_reason(reason) or "")
    # A retry without the idempotency key might also lift the ``min_gap`` that follows the next
    # owner's grant.
    return mark_unsafe_without_key(
        build_write_call("POST", f"{_lock_path(resource)}/lift-gap", decode_empty, body, key=key)
    )


def request_release(
    resource: str, owner: str, reason: str | None = None, key: str | None = None
) -> Call[AskedHoldersBody]:
    """Ask the holders of a lock to release it."""
    body = AskReleaseBody(owner=owner, reason=normalise_reason(reason) or UNSET)
    path = f"{_lock_path(resource)}/request-release"
    return build_write_call("POST", path, decoder(AskedHoldersBody), body, key=key)


def check_fencing(resource: str, fencing_token: int, *, stale: bool = False) -> Call["FencingBody"]:
    """Check whether a fencing token belongs to a current holder; read-only."""
    from gorilla.wire.lock_views import FencingBody  # noqa: PLC0415  not for a plain lock

    return build_post_read_call(
        f"/api/v1/fencing/{quote_segment(resource, 'resource')}",
        decoder(FencingBody),
        CheckFencingBody(fencing_token=fencing_token),
        {"consistency": consistency_parameter(stale=stale)},
    )


def _lock_path(resource: str) -> str:
    return f"{LOCKS_PATH}/{quote_segment(resource, 'resource')}"


def lease_path(resource: str, token: str) -> str:
    return f"{_lock_path(resource)}/{quote_segment(token, 'token')}"


keep_old_names(__name__)
