"""Calls on several locks that are held at once."""

from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from gorilla.client.calls.call import Call, decoder, nothing, of_instance, segment, waiting, write
from gorilla.client.calls.locks import LOCKS, wait_of
from gorilla.wire.lock_requests import AcquireAllBody, ExtendBody, GroupBody

_GROUPS: Final = "/api/v1/groups"


def acquire(body: AcquireAllBody, key: str | None = None, *, instance: str = "") -> Call[GroupBody]:
    """Acquire several locks, all or none, and queue for them as long as the body says."""

    def make(wait_s: float) -> Call[GroupBody]:
        keep_place = body.keep_place if wait_s else UNSET
        asked = replace(body, wait=wait_s or UNSET, keep_place=keep_place)
        return of_instance(write("POST", LOCKS, decoder(GroupBody), asked, key=key), instance)

    waiter = (frozenset(body.resources), body.owner)
    return waiting(make, wait_of(body), fixed=key is not None, waiter=waiter)


def extend(
    group: str, timeout_s: float, owner: str | None = None, key: str | None = None
) -> Call[GroupBody]:
    """Extend what is left of a group to ``timeout_s`` from now on; this replaces all secrets."""
    body = ExtendBody(timeout=timeout_s, owner=UNSET if owner is None else owner)
    return write("PUT", f"{_GROUPS}/{segment(group)}", decoder(GroupBody), body, key=key)


def release(group: str, key: str | None = None, *, failed: bool = False) -> Call[None]:
    """Release what is left of a group."""
    query = {"failed": failed or None}
    return write("DELETE", f"{_GROUPS}/{segment(group)}", nothing, key=key, query=query)
