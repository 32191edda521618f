"""The common part of a lock on both faces: the owner that asks for it, and what it holds."""

from abc import abstractmethod
from dataclasses import replace
from math import inf
from typing import Any, Final, Generic, Self, TypedDict, TypeVar

from typing_extensions import override

from gorilla.client.calls import locks
from gorilla.client.core.acquire import Beginning, Wanted, take
from gorilla.client.core.blocks import Acquired, HolderBase
from gorilla.client.core.cleanup import about
from gorilla.client.core.extension import Extension
from gorilla.client.core.hold import Callbacks, HoldBase, OnExtended, OnLost, Registered, log
from gorilla.client.core.owners import Owners, instance_of
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtime, Runtimes
from gorilla.client.core.session import SessionBase
from gorilla.client.errors import AlreadyHeld, CoolingDown, ForkedError, LockHeld
from gorilla.client.outer_holds import holds_of, refuse_endless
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


H = TypeVar("H", bound=HoldBase)

LOOK_S: Final = 0.05
"""Interval between checks while another hold of the same owner is awaited (seconds)."""


class LockBase(HolderBase[H], Generic[H]):
    """A lock that can be acquired."""

    def __init__(
        self,
        requester: Requester,
        owners: Owners,
        registered: Registered,
        wanted: Wanted,
        wishes: Callbacks,
        within: SessionBase | None = None,
        runtimes: Runtimes[Any] | None = None,
    ) -> None:
        """Describe the lock and its session; no request is sent yet."""
        self._requester = requester
        self._owners = owners
        self._registered = registered
        self._wanted = wanted
        self._wishes = wishes
        self._within = within
        self._runtimes = runtimes
        self._acquired: Acquired[H] = Acquired()
        self._have_blocks(is_exclusive=wanted.is_exclusive)

    def locked(self) -> bool:
        """Return whether something is held that was acquired through this object.

        It sends no request: ``client.show`` tells what others hold.

        Raises:
            ForkedError: What is held was acquired before a fork, and is the parent's.

        """
        if (here := self._here()) is not self:
            return here.locked()
        is_locked = any(not held.is_over for held in self._all())
        is_inherited = not is_locked and any(not held.is_over for held in self._inherited)
        if is_inherited or self._registered.is_forked:
            raise ForkedError
        return is_locked

    @override
    def _anew(self, runtime: Runtime[Any]) -> Self:
        parts = (runtime.requester, runtime.owners, runtime.registered)
        return type(self)(*parts, self._wanted, self._wishes)

    @override
    def _all(self) -> list[H]:
        return [*super()._all(), *self._acquired.all()]

    def _own(self, actor: str) -> H:
        """Return what ``actor`` holds through this object.

        Raises:
            RuntimeError: It holds nothing, or it is unclear what.

        """
        if (acquired := self._acquired.last(actor)) is not None:
            return acquired
        everything = self._all()
        own = [held for held in everything if held.actor == actor]
        if not own and len(everything) == 1:
            own = everything  # of a block whose halves run in two threads
        # A lost hold stays in the list until its block ends.
        return min(own, key=lambda held: held.is_over) if own else self._nothing()

    def _nothing(self) -> H:
        if self._inherited:
            raise ForkedError
        raise RuntimeError(
            "this thread or task has acquired nothing through this object: keep the result of "
            "acquire(), and call its release(); a block releases its lock at its end"
        )

    @abstractmethod
    def _held(self, extension: Extension, owner: str) -> H:
        """Return the hold as the program gets it."""

    @abstractmethod
    def _actor(self) -> str:
        """Return the owner of this thread or task, which asks unless another is named."""

    @override
    async def _begin(self, begun: Beginning[H]) -> H:
        """Acquire it, waiting as long as its options say."""
        wanted, within = self._wanted, self._within
        # A session has one owner, whoever acquires in it.
        named = wanted.owner or (None if within is None else within.owner)
        owner = named or self._actor()
        instance, requester = instance_of(self._actor()), owner
        if named is not None and wanted.reuse is False:
            # The cluster tells it from all others with that owner, so this client need not.
            instance += "-rival"
            requester = f"{owner} ({instance})"
        try:
            await self._reserve(begun, requester)
        except AlreadyHeld as error:
            if self._registered.is_around(begun.locks):
                # The wait would never end: the block that holds it can't end before this call.
                raise
            if named is None:
                owner = await self._reserve_beside(begun, error)
            else:
                wanted = await self._reserve_later(begun, requester, error)
        extension = await self._take(begun, replace(wanted, instance=instance), owner)
        held = begun.held = self._held(extension, owner)
        held.registered_as = begun.locks
        await held.begin()
        if within is not None:
            within.adopt(held)
        return held

    async def _take(self, begun: Beginning[H], wanted: Wanted, owner: str) -> Extension:
        """Acquire ``wanted``, but don't wait for a lock that is held until this program ends."""
        around = holds_of(wanted.resources, self._registered.outer)
        if around and wanted.wait_s != 0:
            try:
                return await take(begun, self._requester, replace(wanted, wait_s=0.0), owner)
            except (LockHeld, CoolingDown):
                for name in {one.resource for one in around}:
                    state = await self._requester.value(locks.show(name))
                    refuse_endless(around, state, wanted.mode)
        return await take(begun, self._requester, wanted, owner)

    async def _reserve(self, begun: Beginning[H], owner: str) -> None:
        """Let nothing else in this client ask for it under ``owner``.

        Raises:
            AlreadyHeld: The owner already holds it, or asks for it.

        """
        begun.locks = about(self._wanted.resources, owner)
        await begun.errands.over(begun.locks)
        self._registered.reserve(begun.locks, begun)

    async def _reserve_beside(self, begun: Beginning[H], error: AlreadyHeld) -> str:
        """Reserve it for another owner, which can wait for the first one of this thread or task.

        A thread or task may serve several requests, and begin one between the halves of another.
        """
        if self._wanted.is_exclusive and self._wanted.wait_s == 0:
            raise error
        owner = self._owners.another()
        log.debug("%s; it is now requested as %r", error, owner)
        await self._reserve(begun, owner)
        return owner

    async def _reserve_later(self, begun: Beginning[H], owner: str, error: AlreadyHeld) -> Wanted:
        """Wait until the named owner has released it: the cluster would return the same lock."""
        wanted, now_s = self._wanted, self._requester.now_s
        until_s = inf if wanted.wait_s is None else now_s() + wanted.wait_s
        while now_s() < until_s:
            await self._requester.pause(min(LOOK_S, until_s - now_s()))
            try:
                await self._reserve(begun, owner)
            except AlreadyHeld:
                continue
            left_s = None if wanted.wait_s is None else max(0.0, until_s - now_s())
            return replace(wanted, wait_s=left_s)
        raise error
