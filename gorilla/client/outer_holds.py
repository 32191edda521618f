"""The locks that are held around a program, by each ``gorilla run`` under which it runs.

They end only after the program has, so it must not wait for them. Each ``gorilla run`` tells its
command of its own hold and of those around it, in one variable of the environment. A pipeline that
holds a lock over its steps exports the lock's token instead.
"""

import os
from collections.abc import Iterable, Mapping
from typing import Final, Self

import msgspec
from typing_extensions import override

from gorilla.client.errors import AlreadyHeld
from gorilla.wire.bodies import HeldLockBody, LockBody, LockStateBody
from gorilla.wire.lock_requests import SHARED
from gorilla.wire.names import composed

VARIABLE: Final = "GORILLA_OUTER_HOLDS"
TOKEN_VARIABLE: Final = "GORILLA_LOCK_TOKEN"  # noqa: S105  a name

HOLDS_MAX: Final = 64
"""A command is told of this many holds, the innermost ones: the environment has a limited size."""


class OuterHold(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A hold that lasts for as long as this program, at least."""

    resource: str
    owner: str
    fencing_token: int
    granted_at: str
    """On the clock of its cluster: another one may have a hold with the same number."""

    @classmethod
    def of(cls, held: HeldLockBody | LockBody) -> Self:
        return cls(
            resource=held.resource,
            owner=held.owner,
            fencing_token=held.fencing_token,
            granted_at=held.created_at,
        )

    def is_one(self, held: HeldLockBody) -> bool:
        """Return whether ``held``, a hold as the cluster describes it, is this one."""
        return self == self.of(held)


_decode: Final = msgspec.json.Decoder(tuple[OuterHold, ...]).decode


def outer_holds(environment: Mapping[str, str] = os.environ) -> tuple[OuterHold, ...]:
    """Return the holds around this program, the outermost first."""
    try:
        return _decode(environment.get(VARIABLE, "[]"))
    except msgspec.MsgspecError:
        return ()  # the value is not one that gorilla run has set


def outer_headers() -> dict[str, str]:
    """Return the header by which a wait names the holds around this program, if there are any."""
    if not os.environ.get(VARIABLE):
        return {}
    from gorilla.wire.outer_holds import HEADER, header_of  # noqa: PLC0415  most have none

    value = header_of([(one.resource, one.fencing_token, one.granted_at) for one in outer_holds()])
    return {HEADER: value} if value else {}


def holds_of(resources: Iterable[str], holds: Iterable[OuterHold]) -> list[OuterHold]:
    """Return those of ``holds`` that hold one of these locks."""
    wanted = set(map(composed, resources))
    return [hold for hold in holds if composed(hold.resource) in wanted]


def exported_token() -> str:
    """Return the token of a lock that is held around this program; empty if there is none."""
    return os.environ.get(TOKEN_VARIABLE, "").strip()


def may_be_held_outside(resources: Iterable[str]) -> bool:
    """Return whether one of these locks may be held around this program; it sends no request."""
    return bool(exported_token() or holds_of(resources, outer_holds()))


def with_inner(holds: Iterable[OuterHold], inner: OuterHold) -> str:
    """Return the value of the variable for a command that runs under ``inner``."""
    return msgspec.json.encode([*holds, inner][-HOLDS_MAX:]).decode()


class HeldOutside(AlreadyHeld):
    """The lock is held around this program until that ends, so a wait would never succeed."""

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


def refuse_endless(holds: Iterable[OuterHold], state: LockStateBody, mode: str) -> None:
    """Refuse to wait for a lock that can't become free before this program has ended.

    Args:
        holds: The holds around this program.
        state: The state of the lock. If others may release it, and there is room then, a wait may
            succeed.
        mode: The mode that is asked for.

    Raises:
        HeldOutside: One of ``holds`` is in the way.

    """
    around = [hold for one in state.holders for hold in holds if hold.is_one(one)]
    if not around:
        return
    is_shared = state.mode == SHARED
    has_room = is_shared if mode == SHARED else not is_shared and len(around) < state.limit
    if not has_room:
        raise HeldOutside(around[-1])
