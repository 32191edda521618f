"""Builds the API calls for groups: several locks that are acquired together."""

from typing import Final

from msgspec import UNSET

from gorilla.client.calls.call import (
    Call,
    Query,
    checked_decoder,
    decode_empty,
    decoder,
    quote_segment,
    write,
)
from gorilla.client.calls.locks import LOCKS, build_acquire, is_grant
from gorilla.wire.lock_requests import AcquireAllBody, ExtendBody, GroupBody
from gorilla.wire.names import composed

_GROUPS: Final = "/api/v1/groups"


def acquire(
    body: AcquireAllBody, key: str | None = None, *, instance: str = "", period_s: int | None = None
) -> Call[GroupBody]:
    """Acquire several locks atomically, waiting for up to ``body.wait``."""

    def fits(group: GroupBody) -> bool:
        is_whole = len(group.locks) == len({composed(str(name)) for name in body.resources})
        return is_whole and all(is_grant(body.resources, body.owner, one) for one in group.locks)

    decode = checked_decoder(decoder(GroupBody), fits)
    return build_acquire(LOCKS, decode, body, frozenset(body.resources), key, instance, period_s)


def extend(
    group: str, timeout_s: float, owner: str | None = None, key: str | None = None
) -> Call[GroupBody]:
    """Extend a group's remaining locks to ``timeout_s`` from now; all get new tokens."""
    body = ExtendBody(timeout=timeout_s, owner=UNSET if owner is None else owner)
    return write("PUT", _group_path(group), decoder(GroupBody), body, key=key)


def release(group: str, key: str | None = None, *, outcome: Query | None = None) -> Call[None]:
    """Release a group's remaining locks."""
    return write("DELETE", _group_path(group), decode_empty, key=key, query=outcome)


def _group_path(group: str) -> str:
    return f"{_GROUPS}/{quote_segment(group, 'group')}"
