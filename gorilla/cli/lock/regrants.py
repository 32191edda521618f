"""Replaces the token of a hold that ``gorilla lock acquire`` was granted again.

The cluster gives an owner its existing hold with the same token. An earlier release of that token
may still be on its way, and would end the hold during the new work.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from gorilla.client import Client
from gorilla.client.core.extension import ROUNDING_MARGIN_S
from gorilla.client.errors import GorillaError, NotFound, OutcomeUnknown, TimeoutTooShort
from gorilla.client.outer_holds import OuterHold, outer_holds
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import RESOURCES_MAX, GroupBody

_ACQUIRES_MAX: Final = 3

_Grant = LockBody | GroupBody


def acquire_with_own_token(client: Client, acquire: Callable[[], _Grant]) -> _Grant:
    """Call ``acquire``, and return its grant with a token that no earlier release can have.

    Raises:
        OutcomeUnknown: The lock was granted, but its token could not be replaced.

    """
    for _ in range(_ACQUIRES_MAX):
        grant = acquire()
        if grant.repeated is False or _belongs_to_enclosing_run(grant):
            return grant
        try:
            replaced = _replace_token(client, grant)
        except NotFound:
            continue  # the earlier release has arrived
        except GorillaError as error:
            detail = f"the owner holds the lock, but its token could not be replaced: {error}"
            raise OutcomeUnknown(detail) from error
        if replaced is not None:
            return replaced
    raise OutcomeUnknown("another job with this owner keeps releasing or extending the lock")


def _locks_of(grant: _Grant) -> tuple[LockBody, ...]:
    return grant.locks if isinstance(grant, GroupBody) else (grant,)


def _belongs_to_enclosing_run(grant: _Grant) -> bool:
    """Return whether a ``gorilla run`` around this command still needs the token."""
    return any(OuterHold.of(lock) in outer_holds() for lock in _locks_of(grant))


def _replace_token(client: Client, grant: _Grant) -> _Grant | None:
    """Extend a hold by the time that it has left; return None if it has changed since the grant."""
    left_s = max(lock.timeout for lock in _locks_of(grant))
    # Each refusal reports one lock that lasts longer than the grant has shown.
    for _ in range(RESOURCES_MAX + 1):
        try:
            return _extend(client, grant, left_s + ROUNDING_MARGIN_S)
        except TimeoutTooShort as error:
            left_s = error.remaining_s or left_s
    return None


def _extend(client: Client, grant: _Grant, timeout_s: float) -> _Grant | None:
    # A single lock may be part of a group, whose token releases it too. Its own token is then the
    # group's token, a dot, and a number.
    group = grant.group if isinstance(grant, GroupBody) else grant.token.rpartition(".")[0]
    if isinstance(grant, LockBody) and not group:
        return _apply_extension(grant, client.extend(grant.resource, grant.token, timeout_s))
    extended = client.extend_group(group, timeout=timeout_s)
    by_id = {lock.id: lock for lock in extended.locks}
    if any(lock.id not in by_id for lock in _locks_of(grant)):
        return None
    locks = tuple(_apply_extension(lock, by_id[lock.id]) for lock in _locks_of(grant))
    if isinstance(grant, LockBody):
        return locks[0]
    return replace(grant, group=extended.group, locks=locks)


def _apply_extension(granted: LockBody, extended: LockBody) -> LockBody:
    """Return the grant with the new token and times; only a grant has the checkpoint and label."""
    fields = ("token", "timeout", "updated_at", "updated_at_ms", "expire_at", "expire_at_ms")
    return replace(granted, **{name: getattr(extended, name) for name in fields})
