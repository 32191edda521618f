"""Builds the API calls for groups: several locks that are acquired together."""

from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from gorilla.client.calls.call import (
    Call,
    Query,
    build_write_call,
    decode_empty,
    decoder,
    quote_segment,
    reject_mismatched_responses,
)
from gorilla.client.calls.locks import LOCKS_PATH, build_acquire_call, is_requested_grant
from gorilla.wire.lock_requests import AcquireAllBody, ExtendBody, GroupBody
from gorilla.wire.names import to_nfc

if TYPE_CHECKING:
    from gorilla.client.recurrence import Recurrence

_GROUPS_PATH: Final = "/api/v1/groups"


def acquire(
    body: AcquireAllBody,
    key: str | None = None,
    *,
    instance: str = "",
    start: "Recurrence | None" = None,
) -> Call[GroupBody]:
    """Acquire several locks atomically, waiting for up to ``body.wait``."""

    def fits(group: GroupBody) -> bool:
        is_whole = len(group.locks) == len({to_nfc(str(name)) for name in body.resources})
        return is_whole and all(
            is_requested_grant(body.resources, body.owner, one) for one in group.locks
        )

    decode = reject_mismatched_responses(decoder(GroupBody), fits)
    return build_acquire_call(
        LOCKS_PATH, decode, body, frozenset(body.resources), key, instance, start
    )


def extend(
    group: str, timeout_s: float, owner: str | None = None, key: str | None = None
) -> Call[GroupBody]:
    """Extend a group's remaining locks to ``timeout_s`` from now; all get new tokens."""
    body = ExtendBody(timeout=timeout_s, owner=UNSET if owner is None else owner)
    return build_write_call(
        "PUT", _group_path(group), decoder(GroupBody), body, key=key, is_for_hold=True
    )


def release(group: str, key: str | None = None, *, outcome: Query | None = None) -> Call[None]:
    """Release a group's remaining locks."""
    return build_write_call(
        "DELETE", _group_path(group), decode_empty, key=key, query=outcome, is_for_hold=True
    )


def _group_path(group: str) -> str:
    return f"{_GROUPS_PATH}/{quote_segment(group, 'group')}"
