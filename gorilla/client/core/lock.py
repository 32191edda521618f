"""The common part of a lock on both faces: its options, and the owner that asks for it."""

from abc import abstractmethod
from dataclasses import replace
from math import inf
from typing import Any, Final, NoReturn, TypedDict, TypeVar

from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.calls import locks
from gorilla.client.core.acquire import Acquisition, LockAcquirer, LockSpec
from gorilla.client.core.cleanup import lock_keys
from gorilla.client.core.extension import Extension
from gorilla.client.core.hold import Callbacks, HoldBase, HoldRegistry, OnExtended, OnLost, log
from gorilla.client.core.holder import Binding, HolderBase
from gorilla.client.core.owners import Owners, instance_of
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtimes
from gorilla.client.core.session import SessionBase
from gorilla.client.errors import AlreadyHeld, CoolingDown, ForkedError, LockHeld
from gorilla.client.outer_holds import holds_of, refuse_endless
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED, AcquireBody

H = TypeVar("H", bound=HoldBase)

RESERVE_AGAIN_S: Final = 0.05
"""Interval between checks while another hold of the same owner is awaited (seconds)."""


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
    """Called once with the :class:`LockLost` when the lock is lost, by a thread or task of the
    client or by the one that finds out. It delays no other hold. Exceptions in it are logged."""
    on_extended: OnExtended | None
    """Called after every extension with the held lock, by a thread or task of the client or by the
    caller of ``extend()``. It may release the lock, and delays no extension. Exceptions in it are
    logged."""


class AsyncLockOptions(LockOptions, total=False):
    """Options of a lock of an ``AsyncClient``."""

    cancel_on_lost: bool
    """Whether the task that entered the block is cancelled when the lock is lost; the block then
    ends with :class:`LockLost`."""


ELECTIONS: Final = "elections/"
"""Prefix of the names of the locks behind elections."""

ELECTION_S: Final = 10.0
"""How long leadership outlives its last extension (seconds)."""


def lock_of_election(name: str) -> str:
    """Return the name of the lock behind an election.

    Raises:
        ValueError: It begins with white space, so it would look like the election without it.

    """
    if name[:1].isspace():
        raise ValueError("name: must not begin with white space")
    return ELECTIONS + name


def parse_options(
    resources: tuple[str, ...],
    options: LockOptions | AsyncLockOptions,
    within: SessionBase | None = None,
    *,
    is_group: bool = False,
) -> tuple[LockSpec, Callbacks, SessionBase | None]:
    """Return the request that ``options`` describe, the program's callbacks, and the session.

    Raises:
        TypeError: There is no such option.
        ValueError: A value is invalid; the message names it.

    """
    if unknown := options.keys() - AsyncLockOptions.__optional_keys__:
        known = ", ".join(sorted(LockOptions.__optional_keys__))
        raise TypeError(f"unknown options of a lock: {', '.join(sorted(unknown))} (valid: {known})")
    given: dict[str, Any] = dict(options)
    callbacks = Callbacks(
        given.pop("on_lost", None),
        given.pop("on_extended", None),
        bool(given.pop("cancel_on_lost", False)),
    )
    session: SessionBase | None = given.pop("session", None) or within
    wait_s, extends = given.pop("wait", 0.0), given.pop("extend", True)
    max_lifetime_s = given.pop("max_lifetime", None)
    reuse, mode = given.pop("reuse", None), given.pop("mode", EXCLUSIVE)
    if not isinstance(reuse, bool | None):
        raise TypeError("reuse: must be True, False or None")
    if mode not in {EXCLUSIVE, SHARED}:
        raise ValueError(f"mode: must be {EXCLUSIVE!r} or {SHARED!r}")
    # All other options are fields of the request. Defaults are not sent: earlier releases would
    # refuse a field that they don't know.
    given["owner"] = given.get("owner") or ""
    given["mode"] = SHARED if mode == SHARED else None
    given["reuse"] = False if reuse is False else None
    given["session"] = None if session is None else session.hold.secret
    spec = LockSpec(
        resources=resources,
        body=AcquireBody(**{name: value for name, value in given.items() if value is not None}),
        is_group=is_group,
        wait_s=wait_s,
        session=None if session is None else session.hold,
        extends=extends,
        max_lifetime_s=max_lifetime_s,
        accepts_reuse=reuse is True,
    )
    return spec, callbacks, session


class LockBase(HolderBase[H]):
    """A lock that can be acquired."""

    def __init__(
        self,
        asker: Requester,
        owners: Owners,
        registered: HoldRegistry,
        wanted: LockSpec,
        wishes: Callbacks,
        within: SessionBase | None = None,
        runtimes: Runtimes[Any] | None = None,
    ) -> None:
        # The arguments keep the names that they have in the releases.
        super().__init__(asker, owners, registered, runtimes, is_exclusive=wanted.is_exclusive)
        self._spec = wanted
        self._callbacks = wishes
        self._session = within

    def locked(self) -> bool:
        """Return whether something is held that was acquired through this object.

        It sends no request: ``client.show`` tells what others hold.

        Raises:
            ForkedError: What is held was acquired before a fork, and is the parent's.

        """
        binding = self._bound()
        is_locked = any(not held.is_over for held in binding.table.holds())
        is_inherited = binding.is_inherited and any(not held.is_over for held in binding.earlier)
        if (is_inherited and not is_locked) or binding.registry.is_forked:
            raise ForkedError
        return is_locked

    @abstractmethod
    def _held_type(self) -> type[H]:
        """Return the class of the holds that the program gets."""

    @override
    async def _begin(self, acquisition: Acquisition) -> H:
        spec, session, registry = self._spec, self._session, acquisition.registry
        actor = registry.owners.current()
        # A session has one owner, whoever acquires in it.
        named = spec.body.owner or (None if session is None else session.owner)
        owner = holder = named or actor
        instance = instance_of(actor)
        if named is not None and spec.body.reuse is False:
            # The cluster tells it from all others with that owner, so this client need not.
            instance += "-rival"
            holder = f"{owner} ({instance})"
        try:
            await self._reserve(acquisition, holder)
        except AlreadyHeld as error:
            if registry.is_inside_block(acquisition.keys):
                # The wait would never end: the block that holds it can't end before this call.
                raise
            if named is None:
                owner = await self._reserve_for_another(acquisition, error)
            else:
                spec = await self._reserve_later(acquisition, holder, error)
        extension = await _acquire(acquisition, spec, owner, instance)
        held = acquisition.held = self._held_type()(
            extension, spec, owner, registry.keeper, registry, self._callbacks, acquisition.keys
        )
        await held.begin()
        if session is not None:
            session.adopt(held)
        return held

    async def _reserve(self, acquisition: Acquisition, holder: str) -> None:
        """Let nothing else in this client ask for it as ``holder``.

        Raises:
            AlreadyHeld: That one already holds it, or asks for it.

        """
        acquisition.keys = lock_keys(self._spec.resources, holder)
        await acquisition.registry.cleanup.wait(acquisition.keys)
        acquisition.registry.reserve(acquisition.keys, acquisition)

    async def _reserve_for_another(self, acquisition: Acquisition, error: AlreadyHeld) -> str:
        """Reserve it for another owner, which can wait for the first one of this thread or task.

        A thread or task may serve several requests, and begin one between the halves of another.
        """
        if self._spec.is_exclusive and self._spec.wait_s == 0:
            raise error
        owner = acquisition.registry.owners.another()
        log.debug("%s; it is now requested as %r", error, owner)
        await self._reserve(acquisition, owner)
        return owner

    async def _reserve_later(
        self, acquisition: Acquisition, holder: str, error: AlreadyHeld
    ) -> LockSpec:
        """Wait until the named owner has released it: the cluster would return the same lock."""
        spec, now_s = self._spec, acquisition.requester.now_s
        until_s = inf if spec.wait_s is None else now_s() + spec.wait_s
        while now_s() < until_s:
            await acquisition.requester.pause(min(RESERVE_AGAIN_S, until_s - now_s()))
            try:
                await self._reserve(acquisition, holder)
            except AlreadyHeld:
                continue
            left_s = None if spec.wait_s is None else max(0.0, until_s - now_s())
            return replace(spec, wait_s=left_s)
        raise error


async def _acquire(
    acquisition: Acquisition, spec: LockSpec, owner: str, instance: str
) -> Extension:
    """Acquire it, but don't wait for a lock that is held until this program ends."""
    outer = holds_of(spec.resources, acquisition.registry.outer)
    if outer and spec.wait_s != 0:
        try:
            at_once = replace(spec, wait_s=0.0)
            return await LockAcquirer(acquisition, at_once, owner, instance).acquire()
        except (LockHeld, CoolingDown):
            for name in {one.resource for one in outer}:
                state = await acquisition.requester.value(locks.show(name))
                refuse_endless(outer, state, spec.mode)
    return await LockAcquirer(acquisition, spec, owner, instance).acquire()


def raise_nothing_held(binding: Binding[Any]) -> NoReturn:
    if binding.is_inherited:
        raise ForkedError
    raise RuntimeError(
        "this thread or task has acquired nothing through this object: keep the result of "
        "acquire(), and call its release(); a block releases its lock at its end"
    )


keep_old_names(__name__)
