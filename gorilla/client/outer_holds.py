"""Outer holds: the locks that enclosing ``gorilla run`` processes hold while this program runs.

These locks are released only after the program exits, so it must not wait for them. Each ``gorilla
run`` passes its own hold and its outer holds to its command, in one environment variable. A
pipeline that holds a lock across its steps exports the lock's token instead.
"""

import os
from collections.abc import Iterable, Mapping
from typing import Final, Self

import msgspec
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.errors import AlreadyHeld
from gorilla.wire.bodies import HeldLockBody, LockBody, LockStateBody
from gorilla.wire.lock_requests import SHARED
from gorilla.wire.names import to_nfc

OUTER_HOLDS_VARIABLE: Final = "GORILLA_OUTER_HOLDS"
TOKEN_VARIABLE: Final = "GORILLA_LOCK_TOKEN"  # noqa: S105  a name

OUTER_HOLDS_MAX: Final = 64
"""Maximum number of outer holds passed to a command, because the size of the environment is
limited. The innermost holds are kept."""


class OuterHold(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A hold of an enclosing process, which lasts at least as long as this program."""

    resource: str
    owner: str
    fencing_token: int
    granted_at: str
    """The grant time on the cluster's clock; it distinguishes equal fencing tokens of different
    clusters."""

    @classmethod
    def of(cls, held: HeldLockBody | LockBody) -> Self:
        return cls(
            resource=held.resource,
            owner=held.owner,
            fencing_token=held.fencing_token,
            granted_at=held.created_at,
        )

    def matches(self, held: HeldLockBody) -> bool:
        """Return whether ``held``, a hold that the cluster reports, is this outer hold."""
        return self == self.of(held)


_decode: Final = msgspec.json.Decoder(tuple[OuterHold, ...]).decode


def outer_holds(environment: Mapping[str, str] = os.environ) -> tuple[OuterHold, ...]:
    """Return the holds of enclosing ``gorilla run`` processes, outermost first."""
    try:
        return _decode(environment.get(OUTER_HOLDS_VARIABLE, "[]"))
    except msgspec.MsgspecError:
        return ()  # the value was not set by gorilla run


def build_outer_holds_header() -> dict[str, str]:
    """Return the header in which a waiting request lists this program's outer holds, if any."""
    if not os.environ.get(OUTER_HOLDS_VARIABLE):
        return {}
    from gorilla.wire.outer_holds import OUTER_HOLDS_HEADER, format_outer_holds  # noqa: PLC0415  most have none

    value = format_outer_holds(
        [(one.resource, one.fencing_token, one.granted_at) for one in outer_holds()]
    )
    return {OUTER_HOLDS_HEADER: value} if value else {}


def filter_holds_by_resource(
    resources: Iterable[str], holds: Iterable[OuterHold]
) -> list[OuterHold]:
    """Return the ``holds`` whose lock is one of ``resources``."""
    wanted = set(map(to_nfc, resources))
    return [hold for hold in holds if to_nfc(hold.resource) in wanted]


def read_exported_lock_token() -> str:
    """Return the lock token that an enclosing pipeline exported; empty if there is none."""
    return os.environ.get(TOKEN_VARIABLE, "").strip()


def may_be_held_by_enclosing_process(resources: Iterable[str]) -> bool:
    """Return whether an enclosing process may hold one of these locks; sends no request."""
    return bool(read_exported_lock_token() or filter_holds_by_resource(resources, outer_holds()))


def encode_outer_holds(holds: Iterable[OuterHold], inner: OuterHold) -> str:
    """Return the ``GORILLA_OUTER_HOLDS`` value for a command that also runs under ``inner``."""
    return msgspec.json.encode([*holds, inner][-OUTER_HOLDS_MAX:]).decode()


class HeldOutside(AlreadyHeld):
    """An enclosing process holds the lock until this program exits, so a wait can't succeed."""

    def __init__(self, hold: OuterHold) -> None:
        super().__init__(hold.resource, hold.owner)
        self.args = (hold,)
        self.hold = hold

    @override
    def __str__(self) -> str:
        hold = self.hold
        return (
            f"{hold.resource!r} is already held around this command, by {hold.owner!r} since "
            f"{hold.granted_at.replace('T', ' ')} UTC (fencing token {hold.fencing_token}). It is "
            "released only when this command has ended, so a wait would never succeed. Acquire "
            "it in only one of the two places"
        )


def refuse_if_blocked_by_outer_hold(
    holds: Iterable[OuterHold], state: LockStateBody, mode: str
) -> None:
    """Refuse to wait for a lock that can't become free until this program exits.

    Args:
        holds: The outer holds of this program.
        state: The state of the lock. A wait may succeed if there is room once the other holders
            have released it.
        mode: The requested mode.

    Raises:
        HeldOutside: One of ``holds`` blocks the request.

    """
    around = [hold for one in state.holders for hold in holds if hold.matches(one)]
    if not around:
        return
    is_shared = state.mode == SHARED
    limit = state.limit_in_force.limit if state.limit_in_force else state.limit
    has_room = is_shared if mode == SHARED else not is_shared and len(around) < limit
    if not has_room:
        raise HeldOutside(around[-1])


keep_old_names(__name__)
