"""The life of a hold, seen from the program: one logic for both faces."""

import inspect
import logging
import os
import warnings
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, TypeVar

from typing_extensions import override

from gorilla.client.core.acquire import let_go
from gorilla.client.core.cleanup import ERRAND_S, about
from gorilla.client.core.extension import Extension, Group, Keeper, Kind, OneLock
from gorilla.client.core.lease import Hold, LeaseState
from gorilla.client.core.owners import Registry
from gorilla.client.core.ports import OtherLoop
from gorilla.client.errors import ForkedError, GorillaError, LockLost, LossReason, NotFound
from gorilla.wire.bodies import LockBody, ReleaseRequestBody
from gorilla.wire.sessions import SessionStateBody

if TYPE_CHECKING:
    from weakref import ref

    from gorilla.client.calls import Call
    from gorilla.client.core.cleanup import Errand


class HeldView:
    """A hold, as its holder sees it.

    All that can be read of it, except for ``lost``, ``trouble``, ``resource`` and ``owner``, raises
    :class:`LockLost` once it is lost, and :class:`ForkedError` in another process than the one that
    acquired it.
    """

    def __init__(self, extension: Extension, owner: str) -> None:
        """Show what ``extension`` extends."""
        self._extension = extension
        self._kind: Kind[Any] = extension.kind
        self._hold: Hold = extension.hold
        self._requester = extension.requester
        self._pid = os.getpid()
        self.owner = owner
        """The owner under which it is held."""
        self.kept_in: ref[set[object]] | None = None
        """The set that keeps it alive until the program uses it; weak, to avoid a cycle."""

    @property
    def resource(self) -> str:
        """The lock's name; for several locks, all names."""
        return self._hold.resource

    @property
    def lost(self) -> LockLost | None:
        """The error that says why it is lost, or None; never raises."""
        return self._hold.look(self._requester.now_s())

    @property
    def trouble(self) -> Exception | None:
        """Why it could not be extended lately; None: nothing is wrong; never raises."""
        return self._hold.trouble

    def check(self) -> None:
        """Check that the lock is surely held at this moment.

        Raises:
            LockLost: It is lost, or was released.

        """
        if self.kept_in is not None:
            self._keep_no_more()
        self._check()

    def _keep_no_more(self) -> None:
        """Stop keeping it alive: from now on, that is up to the program."""
        kept_in, self.kept_in = self.kept_in, None
        kept = None if kept_in is None else kept_in()
        if kept is not None:
            kept.discard(self)

    def _check(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedError
        self._hold.check(self._requester.now_s())

    def remaining(self) -> float:
        """Return for how many more seconds the lock is surely held, on the client's own clock.

        The time counts from the moment at which the last request that was answered was sent.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.remaining_s(self._requester.now_s())

    @override
    def __repr__(self) -> str:
        """Show its name, owner and state, without its secret."""
        standing = self._hold.standing
        left = f", {self._hold.remaining_s(self._requester.now_s()):.3g} s left"
        end = left if standing is LeaseState.HELD and self.lost is None else ""
        return f"<{type(self).__name__} {self.resource!r} of {self.owner!r}: {standing.value}{end}>"

    @override
    def __reduce__(self) -> NoReturn:
        """Refuse to be copied: a copy would not be told when the lock is lost."""
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: pass its resource and "
            "fencing_token instead, and hold the lock in one process"
        )


class LockView(HeldView):
    """A lock, as its holder sees it."""

    @property
    def fencing_token(self) -> int:
        """The number of the grant; protected systems refuse smaller numbers than they have seen.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.fencing_token

    @property
    def token(self) -> str:
        """The secret that proves the hold; every extension replaces it.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.secret

    @property
    def granted_at(self) -> str:
        """When it was granted, on the cluster's clock (UTC); of several locks, the first."""
        assert isinstance(self._kind, OneLock | Group)
        return self._kind.locks[0].created_at

    @property
    def release_requested(self) -> ReleaseRequestBody | None:
        """The request to release the lock, as of the last extension; None: there is none."""
        assert isinstance(self._kind, OneLock | Group)
        return self._kind.release_requested


class GroupView(LockView):
    """Several locks that were granted at once, as their holder sees them."""

    @property
    def locks(self) -> tuple[LockBody, ...]:
        """Each lock, as the last answer described it.

        Raises:
            LockLost: They are lost.

        """
        self.check()
        assert isinstance(self._kind, Group)
        return self._kind.body.locks

    @property
    def fencing_tokens(self) -> dict[str, int]:
        """The fencing token of each lock, by its name.

        Raises:
            LockLost: They are lost.

        """
        return {lock.resource: lock.fencing_token for lock in self.locks}


T = TypeVar("T")

log: Final = logging.getLogger("gorilla.client")

_MAY_BE_LEFT: Final = frozenset({LossReason.EXPIRED, LossReason.LIFETIME, LossReason.NOT_FOUND})
"""After these, the cluster may still hold one of several locks, or all for a moment longer."""

OnLost = Callable[[LockLost], object]
OnExtended = Callable[[Any], object]
"""Gets the ``HeldLock`` or ``HeldGroup`` of either face, and may be annotated as such."""
Registered = Registry["HoldBase"]


@dataclass(frozen=True, slots=True)
class Callbacks:
    """The program's callbacks for a hold."""

    on_lost: OnLost | None = None
    on_extended: OnExtended | None = None
    cancels: bool = False
    """Whether the body is to be cancelled when the lock is lost."""

    @property
    def is_told(self) -> bool:
        """Whether the program must learn at once that it is lost."""
        return self.on_lost is not None or self.cancels


class HoldRequest(Protocol):
    """A request for a hold."""

    @property
    def resources(self) -> tuple[str, ...]:
        """Names of the locks."""


class HoldBase(HeldView):
    """A hold and its operations; each face adds how they are run."""

    def __init__(
        self,
        extension: Extension,
        wanted: HoldRequest,
        owner: str,
        keeper: Keeper | None,
        registered: Registered,
        wishes: Callbacks,
    ) -> None:
        """Take over what was granted.

        Args:
            extension: The extension of the hold.
            wanted: The request for it.
            owner: Its owner.
            keeper: Keeps it in the background; None: that is not needed.
            registered: What the client holds.
            wishes: The program's callbacks.

        """
        super().__init__(extension, owner)
        self._wanted = wanted
        self._keeper = keeper
        self._registered = registered
        self._wishes = wishes
        self.registered_as = about(wanted.resources, owner)
        """Its locks in the registry of the client."""
        self.frame = 0
        self.actor = ""
        """The thread or task that entered its block."""
        self._abandoned: weakref.finalize[..., HoldBase] | None = None
        self._is_told = False
        extension.afterwards = partial(_after_extension, weakref.ref(self))
        if keeper is not None:
            keeper.watch(weakref.ref(self))

    @property
    def name(self) -> str:
        """The name for messages and logs."""
        return self._hold.resource

    @property
    def is_over(self) -> bool:
        """Whether it is lost, or was released; never raises."""
        return self.lost is not None or not self._hold.is_held

    async def after_extension(self) -> None:
        """Tell the program that it was extended."""
        await self._call("on_extended", self._wishes.on_extended, self)

    async def tell_lost(self, error: LockLost) -> None:
        """Tell the program that it is lost; only the first call does."""
        if self._is_told:
            return
        self._is_told = True
        await self.pass_on(error)
        log.warning("%s", error)
        self._forget()
        await self._call("on_lost", self._wishes.on_lost, error)

    async def pass_on(self, error: LockLost) -> None:
        """Do what else its loss requires, before the program is told."""

    async def _call(self, name: str, wished: Callable[[T], object] | None, argument: T) -> None:
        """Call a callback of the program; an exception in it is logged, and stops nothing here."""
        if wished is None:
            return
        try:
            told = wished(argument)
            if inspect.isawaitable(told):
                await told
        except Exception:
            log.exception("%s failed for %s", name, self.name)

    @property
    def is_kept_by_session(self) -> bool:
        """Whether only its session keeps it alive."""
        return self._hold.session is not None and self._hold.expires_s == inf

    async def compare(self, numbers: set[int]) -> None:
        """Compare it with the fencing tokens in its session; it is lost if one is missing."""
        if self._kind.numbers <= numbers or self._hold.standing is not LeaseState.HELD:
            return
        lost = self._hold.lose(LossReason.NOT_FOUND)
        if lost is not None:
            await self.tell_lost(lost)

    def nudge(self) -> bool:
        """Make its keeper look at it at once; return whether it has one."""
        if self._keeper is not None:
            self._keeper.nudge()
        return self._keeper is not None

    async def begin(self) -> None:
        """Register it, and start its keeper.

        Raises:
            RuntimeError: No further thread can be started.

        """
        self._registered.fill(self.registered_as, self)
        if self._keeper is None:
            return
        # A hold that the program forgot to release is not extended for ever.
        self._abandoned = weakref.finalize(self, _abandon, self._keeper, self._hold, self._pid)
        self._abandoned.atexit = False
        self._keeper.start()

    def hand_over(self) -> None:
        """Allow extensions in the background from now on: the program has it."""
        self._extension.is_wanted = True

    def extend_no_more(self) -> None:
        """Stop extensions in the background: it is about to be released, or to expire."""
        self._extension.is_wanted = False

    def discard(self) -> None:
        """Stop keeping it: the program never got it, or its release was interrupted."""
        self._hold.released()
        if self._abandoned is not None:
            self._abandoned.detach()
        if self._keeper is not None:
            self._keeper.stop()
        self._forget()

    def interrupted(self, error: BaseException) -> None:
        """Release it after ``error`` interrupted its end, unless that is an error of the client."""
        if isinstance(error, GorillaError | OtherLoop) or os.getpid() != self._pid:
            return
        self.discard()
        self._registered.errands.begin(self._last_errand(), self.registered_as)

    def forsake(self) -> None:
        """Release it from the garbage collector: nothing else can end its block any more.

        It waits for no lock of ``threading``, because this very thread may have it.
        """
        if not self._hold.is_held or os.getpid() != self._pid:
            return
        self._hold.released()
        if self._keeper is not None:
            self._keeper.abandon()
        self._registered.errands.begin_elsewhere(self._last_errand, self.registered_as)

    def _last_errand(self) -> "Errand":
        return let_go(self._requester, self._registered.errands, self._extension, ERRAND_S)

    async def lengthen(self, timeout_s: float | None) -> None:
        """Extend the hold now; ``timeout_s`` also applies to all later extensions."""
        self._check()
        if self.is_kept_by_session:
            return
        async with self._exclusive_request():
            if timeout_s is not None:
                self._hold.timeout_s = timeout_s
            asked_s = self._hold.timeout_s
            await self._extension.extend(asked_s, self._requester.settings.deadline_s)
        await self._extension.tell()

    async def look_up(self) -> LockBody | SessionStateBody:
        """Ask the cluster for its state."""
        async with self._exclusive_request():
            await self._extension.resolve(self._requester.settings.deadline_s)
            call: Call[LockBody | SessionStateBody] = self._kind.status(self._hold)
            try:
                return await self._requester.value(call)
            except NotFound as error:
                self._hold.trouble = error
                raise (self._hold.lose(LossReason.NOT_FOUND) or error) from error

    async def let_go(self, *, failed: bool = False, joins: bool = False) -> None:
        """Release the hold.

        Args:
            failed: Whether the work under it failed.
            joins: Whether many are released at the same time.

        Raises:
            LockLost: It was lost before.
            GorillaError: The release failed, or its outcome is unknown; it expires by itself.

        """
        if os.getpid() != self._pid:
            raise ForkedError
        self._kind.is_failed |= failed
        error = self.lost
        if error is not None:
            await self._dismiss()
            raise error
        if self._hold.standing is LeaseState.RELEASED:
            return
        if self._keeper is not None:
            self._keeper.stop()
        try:
            async with self._alone():
                errands = self._registered.errands
                await let_go(self._requester, errands, self._extension, joins=joins)
        finally:
            self._hold.released()
            self._keep_no_more()
            await self._dismiss()

    def drop(self) -> None:
        """Stop keeping it, without a request to the cluster."""
        self._hold.lose(LossReason.CLOSED)
        if self._keeper is not None:
            self._keeper.stop()

    async def finish(self, error: BaseException | None) -> None:
        """End the block that it was held for; ``error`` is the exception that ended it, if any.

        Raises:
            LockLost: The lock was lost meanwhile, and ``error`` is None.

        """
        if os.getpid() != self._pid:
            # A child's copy: the hold is the parent's.
            if error is None:
                raise ForkedError
            return
        lost = self.lost
        try:
            if lost is None:
                await self.let_go(failed=error is not None)
            elif lost.reason in _MAY_BE_LEFT:
                await self._leave_nothing()
        except LockLost as found:
            lost = found
        except GorillaError as trouble:
            left_s = max(0.0, self._hold.until_s - self._requester.now_s())
            log.warning(
                "%s could not be released (%s); it expires in about %.1f s",
                self.resource,
                trouble,
                left_s,
            )
        await self._dismiss()
        _raise_lost(lost, error)

    async def end_block(self, error: BaseException | None) -> None:
        """End the block that it was held for, as :meth:`finish` does."""
        await self.finish(error)

    async def _leave_nothing(self) -> None:
        """Release what the cluster may still hold after the lease is over here."""
        try:
            errands = self._registered.errands
            await let_go(self._requester, errands, self._extension, ERRAND_S)
        except GorillaError as error:
            log.debug("%s may be held for a moment longer: %s", self.resource, error)

    async def _dismiss(self) -> None:
        if self._abandoned is not None:
            self._abandoned.detach()
        if self._keeper is not None:
            self._keeper.stop()
            await self._keeper.stopped()
        self._forget()

    def _forget(self) -> None:
        self._registered.forget(self.registered_as, self)

    @asynccontextmanager
    async def _exclusive_request(self) -> AsyncIterator[None]:
        """Exclude other requests about it; if it proves to be lost, tell the program at once."""
        self._check()
        try:
            async with self._alone():
                self._check()
                yield
        except LockLost:
            self._forget()
            lost = self.lost
            if lost is not None and not self.nudge():
                await self.tell_lost(lost)
            raise

    def _alone(self) -> "AbstractAsyncContextManager[None]":
        return nullcontext() if self._keeper is None else self._keeper.turn()


def _abandon(keeper: Keeper, hold: Hold, pid: int) -> None:
    if os.getpid() != pid:
        return  # a child's copy: its parent keeps it
    if hold.is_held and (hold.session is None or hold.session.is_held):
        message = f"{hold.resource!r} was not released: it is no longer extended, and expires"
        log.warning("%s (the program has no reference to it any more)", message)
        warnings.warn(message, ResourceWarning, stacklevel=2)
    keeper.abandon()


async def _after_extension(held: "weakref.ref[HoldBase]") -> None:
    one = held()
    if one is not None:
        await one.after_extension()


def _raise_lost(lost: LockLost | None, error: BaseException | None) -> None:
    if lost is None or lost is error:
        return
    if error is None:
        raise lost
    error.add_note(f"{lost}")
