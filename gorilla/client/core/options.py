"""The options of a lock: one list for both faces and for sessions."""

from typing import Any, Final, TypedDict

from gorilla.client.core.acquire import Wanted
from gorilla.client.core.hold import Callbacks, OnExtended, OnLost
from gorilla.client.core.session import SessionBase
from gorilla.wire.lock_requests import EXCLUSIVE


class LockOptions(TypedDict, total=False):
    """Options of a lock; all may be left out, except for ``timeout`` outside of a session."""

    timeout: float | None
    """How long the lock outlives its last extension (seconds). In a session it may be left out: the
    lock then lasts as long as the session."""
    wait: float | None
    """How long to queue for it (seconds), first come, first served; 0, the default: not at all;
    None: as long as it takes."""
    mode: str
    """``exclusive``, the default, or ``shared``."""
    limit: int | None
    """How many owners may hold it at once; all of them must give the same number."""
    owner: str | None
    """The owner that holds it. By default, every thread or task is an owner of its own, and all
    that is acquired in a session belongs to the session's owner. An owner that asks twice gets the
    same lock, so programs that must exclude each other need different owners, or
    ``reuse=False``."""
    reuse: bool | None
    """False: a hold of the same owner in another thread, task or program counts as somebody else's;
    this needs cluster version 3. True: take that hold over. By default it is taken over too, with a
    warning in the log."""
    metadata: Any
    """Data that others can read: any JSON value of at most 4 KiB."""
    reason: str | None
    """What it is held for, in words; those who wait see it."""
    session: SessionBase | None
    """The session in which it is held."""
    extend: bool
    """Whether it is extended in the background, as it is by default."""
    max_lifetime: float | None
    """How long it is extended at most (seconds); if it is still held after that, it is lost."""
    on_lost: OnLost | None
    """Called once with the :class:`LockLost` when the lock is lost, by the thread or task that
    extends it or that finds out. Exceptions in it are logged."""
    on_extended: OnExtended | None
    """Called after every extension with the held lock, by the thread or task that extended it. It
    may release the lock. Exceptions in it are logged."""


class AsyncLockOptions(LockOptions, total=False):
    """Options of a lock of an ``AsyncClient``."""

    cancel_on_lost: bool
    """Whether the task that entered the block is cancelled when the lock is lost; the block then
    ends with :class:`LockLost`."""


ELECTIONS: Final = "elections/"
"""Prefix of the names of the locks behind elections."""

ELECTION_S: Final = 10.0
"""How long leadership outlives its last extension (seconds)."""

_NAMES: Final = {
    "timeout": "timeout_s",
    "wait": "wait_s",
    "extend": "extends",
    "max_lifetime": "max_lifetime_s",
    "mode": "mode",
    "limit": "limit",
    "owner": "owner",
    "reuse": "reuse",
    "metadata": "metadata",
    "reason": "reason",
}
_OTHERS: Final = ("session", "on_lost", "on_extended")


def lock_of_election(name: str) -> str:
    """Return the name of the lock behind an election.

    Raises:
        ValueError: It begins with white space, so it would look like the election without it.

    """
    if name[:1].isspace():
        raise ValueError("name: must not begin with white space")
    return ELECTIONS + name


def described(
    resources: tuple[str, ...],
    options: LockOptions | AsyncLockOptions,
    within: SessionBase | None,
    *,
    is_group: bool = False,
) -> tuple[Wanted, Callbacks, SessionBase | None]:
    """Return the request that ``options`` describe, the program's callbacks, and the session.

    Raises:
        TypeError: There is no such option.
        ValueError: A value is invalid; the message names it.

    """
    given: dict[str, Any] = dict(options)
    cancels = bool(given.pop("cancel_on_lost", False))
    unknown = given.keys() - _NAMES.keys() - set(_OTHERS)
    if unknown:
        known = ", ".join(sorted((*_NAMES, *_OTHERS)))
        raise TypeError(f"unknown options of a lock: {', '.join(sorted(unknown))} (valid: {known})")
    session = given.pop("session", None) or within
    wishes = Callbacks(given.pop("on_lost", None), given.pop("on_extended", None), cancels)
    fields = {_NAMES[name]: value for name, value in given.items()}
    fields.setdefault("timeout_s", None)
    fields.setdefault("mode", EXCLUSIVE)
    hold = None if session is None else session.hold
    wanted = Wanted(resources=resources, is_group=is_group, session=hold, **fields)
    return wanted, wishes, session
