"""Acquires a lock, waiting for it if asked to, and releases it."""

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf, isfinite
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from msgspec import UNSET

from gorilla.client.calls import Call, groups, locks
from gorilla.client.core.batch import with_others
from gorilla.client.core.cleanup import ERRAND_S, About, Cleanup, Errand, is_interruption, undo
from gorilla.client.core.extension import Extension, Group, Kind, OneLock
from gorilla.client.core.lease import Hold
from gorilla.client.core.remarks import warn_if_repeated
from gorilla.client.core.retry import LAST_S, Answered, Requester
from gorilla.client.core.wait import AT_ONCE, Patience, Slice, ask as ask_slice
from gorilla.client.errors import (
    GorillaError,
    InvalidRequest,
    LockLost,
    LossReason,
    ModeConflict,
    NotFound,
    OutcomeUnknown,
    RequestRefused,
    SessionNotFound,
    Unavailable,
    WaitReplaced,
    WaitTimeout,
)
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import (
    EXCLUSIVE,
    RESOURCES_MAX,
    SHARED,
    AcquireAllBody,
    AcquireBody,
    GroupBody,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from gorilla.client.core.hold import HoldBase, Registered

# A hold on its way from the cluster to the program, which may be interrupted at any point.
#
# An exception from a signal handler (Ctrl-C, the time limit of a job queue) or a cancellation may
# come after the grant, but before the program has the hold. Nobody would release it then. So the
# client knows at any moment how to undo what it has asked for so far, and does so when it is
# interrupted.

H = TypeVar("H", bound="HoldBase")


class Beginning(Generic[H]):
    """One acquisition under way, and how to undo it.

    Attributes:
        errands: Runs the errand that undoes it.
        remarks: Warns the program if the grant is short.
        locks: The locks asked for, each with its owner.
        undoing: Makes the errand that undoes what was done so far; None: nothing was done.
        held: The hold that the program is about to get.

    """

    __slots__ = ("_registered", "errands", "held", "locks", "remarks", "undoing")

    def __init__(self, registered: "Registered") -> None:
        """Begin with nothing asked for."""
        self._registered = registered
        self.errands: Cleanup = registered.errands
        self.remarks = registered.remarks
        self.locks: About = frozenset()
        self.undoing: Callable[[], Errand] | None = None
        self.held: H | None = None

    def failed(self, error: BaseException) -> None:
        """Give it up; after an interruption, also undo what was done."""
        held, undoing = self.held, self.undoing
        if held is not None:
            held.discard()
        try:
            if undoing is not None and is_interruption(error):
                self.errands.begin(undoing(), self.locks)
        finally:
            # Closing the client waits for this, so that a lock it releases is not granted here.
            self._registered.give_up(self.locks, self)


WAITED_SHARE: Final = 0.1
"""If a grant took longer than this share of its lease, the client asks when the lease ends."""

RELEASE_S: Final = 5.0
"""Longest time that the end of a block waits for its release (seconds)."""

HEARD_S: Final = 1.0
"""A request without an answer for this long counts as received: it is in the queue (seconds)."""

LOOK_AGAIN_S: Final = 0.5
"""Time allowed for a request that was interrupted early to take effect (seconds)."""

UNDONE_S: Final = 5.0
"""Longest timeout of the requests that look for what an interrupted call was granted (seconds)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """A request for one or several locks, and how to hold them.

    Attributes:
        resources: Names of locks.
        is_group: Whether they are acquired as a group, even if there is only one.
        timeout_s: Timeout of the lease (seconds); None, only in a session: as long as that lives.
        wait_s: How long to queue (seconds); None: as long as it takes.
        extends: Whether to extend it in the background.
        max_lifetime_s: How long it is extended at most (seconds).
        reuse: Whether to accept a hold that the owner has already; None: with a warning.
        instance: Names the thread or task that asks, so that it is not its own rival.

    """

    resources: tuple[str, ...]
    is_group: bool = False
    timeout_s: float | None
    wait_s: float | None = 0.0
    mode: str = EXCLUSIVE
    limit: int | None = None
    owner: str | None = None
    metadata: Any = None
    reason: str | None = None
    session: Hold | None = None
    extends: bool = True
    max_lifetime_s: float | None = None
    reuse: bool | None = None
    instance: str = ""

    def __post_init__(self) -> None:
        """Check what can be checked here.

        Raises:
            ValueError: A value is invalid; the message names it and says what is allowed.

        """
        if not 1 <= len(self.resources) <= RESOURCES_MAX:
            raise ValueError(f"resources: must be 1 to {RESOURCES_MAX} names")
        if self.timeout_s is None and self.session is None:
            raise ValueError(
                "timeout: is missing; it says how long a lock is held after each extension"
            )
        _positive("timeout", self.timeout_s)
        _positive("max_lifetime", self.max_lifetime_s)
        if self.wait_s is not None and not (isfinite(self.wait_s) and self.wait_s >= 0):
            raise ValueError("wait: must be 0 or more seconds, or None to wait without a limit")
        if not isinstance(self.reuse, bool | None):
            raise TypeError("reuse: must be True, False or None")
        if self.mode not in {EXCLUSIVE, SHARED}:
            raise ValueError(f"mode: must be {EXCLUSIVE!r} or {SHARED!r}")

    @property
    def name(self) -> str:
        """The name for messages and logs."""
        return ", ".join(self.resources)

    @property
    def is_exclusive(self) -> bool:
        """Whether only one owner at a time can hold it."""
        return self.mode == EXCLUSIVE and self.limit in {None, 1}

    def call(self, owner: str, one: Slice = AT_ONCE, at_most_s: float = inf) -> Call[Any]:
        """Return the call that acquires it, with a timeout of at most ``at_most_s`` seconds."""
        fields = self._fields(owner, one)
        if self.timeout_s is not None:
            fields["timeout"] = min(self.timeout_s, at_most_s)
        if self.is_group:
            body = AcquireAllBody(resources=self.resources, **fields)
            return groups.acquire(body, instance=self.instance)
        return locks.acquire(self.resources[0], AcquireBody(**fields), instance=self.instance)

    def kind_of(self, body: GroupBody | LockBody) -> "OneLock | Group":
        """Return the kind of hold that ``body`` grants."""
        return Group(body) if isinstance(body, GroupBody) else OneLock(body)

    def release_of(self, body: GroupBody | LockBody) -> Call[None]:
        """Return the call that releases what ``body`` grants."""
        if isinstance(body, GroupBody):
            return groups.release(body.group)
        return locks.release(body.resource, body.token)

    def _fields(self, owner: str, one: Slice) -> dict[str, Any]:
        """Return the fields of the request."""
        session = UNSET if self.session is None else self.session.secret
        return {
            "owner": owner,
            "timeout": _or_unset(self.timeout_s),
            "metadata": _or_unset(self.metadata),
            "wait": one.wait_s or UNSET,
            "keep_place": one.keep_s or UNSET,
            "mode": UNSET if self.mode == EXCLUSIVE else self.mode,
            "limit": _or_unset(self.limit),
            "session": session,
            "reason": _or_unset(self.reason),
            "reuse": False if self.reuse is False else UNSET,
        }


def _or_unset(value: object) -> object:
    return UNSET if value is None else value


def _positive(name: str, value: float | None) -> None:
    if value is not None and not (isfinite(value) and value > 0):
        raise ValueError(f"{name}: must be more than 0 seconds")


async def take(
    begun: Beginning[Any], requester: Requester, wanted: Wanted, owner: str
) -> Extension:
    """Acquire ``wanted`` for ``owner``, waiting as long as it says.

    An interrupted call leaves nothing behind: see :mod:`gorilla.client.core.acquire`.

    Raises:
        GorillaError: It was not acquired. After :class:`OutcomeUnknown` it may be held until its
            timeout; if the same owner asks again, it gets the same lock.

    """
    patience = Patience(requester, wanted)
    errands = begun.errands
    while True:
        try:
            answered = await _ask(begun, requester, wanted, owner, patience.slice())
            if await _is_new(requester, errands, wanted, owner, answered.value):
                return await _begun(begun, requester, wanted, answered)
        except ModeConflict as error:
            if not patience.is_own(error):
                raise
            await _clear(requester, errands, wanted, owner, error)
        except (WaitTimeout, WaitReplaced, InvalidRequest, Unavailable, OutcomeUnknown) as error:
            if not patience.is_left(error):
                raise
            if isinstance(error, Unavailable | OutcomeUnknown):
                await requester.pause(patience.pause_s())


async def _ask(
    begun: Beginning[Any], requester: Requester, wanted: Wanted, owner: str, one: Slice
) -> Answered[GroupBody | LockBody]:
    """Ask once; an interrupted call releases what it was granted, or leaves the queue."""
    call = wanted.call(owner, one)
    begun.undoing = partial(_undo, begun.errands, requester, wanted, owner, call, requester.now_s())
    try:
        return await ask_slice(requester, one, call)
    except SessionNotFound as error:
        lost = None if wanted.session is None else wanted.session.lose(LossReason.NOT_FOUND)
        if lost is None:
            raise
        raise lost from error


def _undo(
    errands: Cleanup,
    requester: Requester,
    wanted: Wanted,
    owner: str,
    call: Call[Any],
    asked_s: float,
) -> Errand:
    """Return an errand that finds out what ``call`` was granted, and releases it."""
    looks, pause_s = _looks(wanted, owner, call, requester.now_s() - asked_s)
    return undo(requester, looks, partial(_give_back, requester, errands, wanted), pause_s)


def _looks(
    wanted: Wanted, owner: str, call: Call[Any], after_s: float
) -> tuple[list[Call[Any]], float]:
    """Return the calls that find what ``call`` was granted, and the pause between them."""
    # Without a wait, the same owner gets the lock that it was granted before, or one that is free
    # now. It does not queue again, where it would be in the way of others.
    look = wanted.call(owner, AT_ONCE, UNDONE_S)
    if not call.wait_s:
        return [call, look], 0.0
    if after_s >= HEARD_S:
        return [look], 0.0
    return [look, wanted.call(owner, AT_ONCE, UNDONE_S)], LOOK_AGAIN_S


async def _give_back(
    requester: Requester, errands: Cleanup, wanted: Wanted, body: GroupBody | LockBody
) -> None:
    """Release what was granted but is no longer wanted."""
    with errands.doubts.unless_definite(lambda: wanted.kind_of(body).secrets):
        release = wanted.release_of(body)
        await requester.ask(release, deadline_s=ERRAND_S, attempt_s=ERRAND_S / 2)


async def _clear(
    requester: Requester, errands: Cleanup, wanted: Wanted, owner: str, error: ModeConflict
) -> None:
    """Release what ``owner`` still holds: a request with the same mode and limit returns it."""
    conflict = error.conflict
    assert conflict is not None
    limit = None if conflict.limit is UNSET else conflict.limit
    left = replace(
        wanted, resources=(conflict.resource,), is_group=False, mode=conflict.mode, limit=limit
    )
    look = left.call(owner, AT_ONCE, UNDONE_S)
    with suppress(RequestRefused):
        await undo(requester, [look], partial(_give_back, requester, errands, left))


async def _is_new(
    requester: Requester, errands: Cleanup, wanted: Wanted, owner: str, body: GroupBody | LockBody
) -> bool:
    """Return whether the grant can be used; if it is left over from an earlier hold, release it.

    The cluster says whether it is new. If it is not, or an older cluster does not say, only this
    client knows whether it has held it before.
    """
    kind: OneLock | Group = wanted.kind_of(body)
    given = kind.locks
    if body.repeated is not False and _was_held(errands, kind, owner):
        with suppress(NotFound):
            await requester.ask(wanted.release_of(body), deadline_s=RELEASE_S)
        errands.doubts.discard(kind.secrets)
        return False
    for lock in given:
        errands.numbers.note(lock.resource, owner, lock.fencing_token)
    # Nobody else has an owner that was made here, but others may know the id of a session.
    if wanted.reuse is None and (wanted.owner is not None or wanted.session is not None):
        warn_if_repeated(body)
    return True


def _was_held(errands: Cleanup, kind: OneLock | Group, owner: str) -> bool:
    """Return whether this client has had the hold before, or may still be releasing it."""
    seen = (errands.numbers.is_old(lock.resource, owner, lock.fencing_token) for lock in kind.locks)
    return any(seen) or any(secret in errands.doubts for secret in kind.secrets)


async def _begun(
    begun: Beginning[Any], requester: Requester, wanted: Wanted, answered: Answered[Any]
) -> Extension:
    """Return the extension of what was granted, once it is settled how long that surely lasts."""
    errands = begun.errands
    kind: OneLock | Group = wanted.kind_of(answered.value)
    kept = kind.read(answered.value)
    hold = Hold(
        resource=", ".join(lock.resource for lock in kind.locks),
        secret=kept.secret,
        fencing_token=kind.fencing_token,
        timeout_s=inf if wanted.timeout_s is None else wanted.timeout_s,
        sent_s=answered.sent_s,
        expires_s=inf if wanted.timeout_s is None else answered.sent_s + kept.left_s,
        session=wanted.session,
    )
    extension = Extension(requester, hold, kind)
    begun.undoing = partial(let_go, requester, errands, extension, ERRAND_S)
    if wanted.timeout_s is not None:
        begun.remarks.granted(wanted.name, wanted.timeout_s, kept.left_s, kind.locks)
        await _count_from_now(requester, hold, kind, kept.left_s)
    if wanted.max_lifetime_s is not None:
        hold.ends_s = requester.now_s() + wanted.max_lifetime_s
    if hold.look(requester.now_s()) is not None:
        # It was granted, but was over before its answer came.
        await let_go(requester, errands, extension)
    hold.check(requester.now_s())
    return extension


async def _count_from_now(requester: Requester, hold: Hold, kind: Kind[Any], left_s: float) -> None:
    """Ask how long the lease lasts if the request was sent long before its grant, as after a wait.

    Without an answer, the lease counts from the first request: that is short, and never too long.
    """
    took_s = requester.now_s() - hold.sent_s
    if took_s <= WAITED_SHARE * left_s:
        return
    deadline_s = max(0.1, left_s / 3)
    try:
        looked = await requester.ask(kind.status(hold), deadline_s=deadline_s)
    except NotFound:
        hold.lose(LossReason.NOT_FOUND)
    except GorillaError as error:
        hold.trouble = error
    else:
        hold.confirmed(hold.secret, looked.value.timeout, looked.sent_s)


async def let_go(
    requester: Requester,
    errands: Cleanup,
    extension: Extension,
    deadline_s: float = RELEASE_S,
    *,
    joins: bool = False,
) -> None:
    """Release a hold, whatever is left of it; afterwards it counts as released.

    Args:
        requester: Sends the request.
        errands: Remembers releases whose outcome is unknown.
        extension: The extension of the hold.
        deadline_s: Longest time that it may take (seconds).
        joins: Whether many are released, and the request may be sent together with others.

    Raises:
        LockLost: It was no longer held: somebody had ended it.
        GorillaError: The release failed, or its outcome is unknown; the hold expires by itself.

    """
    hold = extension.hold
    hold.released()
    until_s = requester.now_s() + deadline_s
    try:
        with errands.doubts.unless_definite(lambda: extension.kind.secrets):
            await extension.resolve(deadline_s)
            left_s = max(LAST_S, until_s - requester.now_s())
            release = replace(extension.kind.release(hold), insists=True)
            await requester.ask(with_others(release) if joins else release, deadline_s=left_s)
    except NotFound as error:
        lost = LockLost(hold.resource, hold.fencing_token, LossReason.NOT_FOUND)
        raise (hold.error or lost) from error
