"""Locks of the blocking client."""

import functools
import inspect
import sys
from collections.abc import Callable
from functools import partial
from inspect import currentframe
from types import TracebackType
from typing import ParamSpec, TypeVar, cast

from typing_extensions import override

from gorilla.client._sync.keeper import KeepaliveThread
from gorilla.client.core.acquire import Beginning
from gorilla.client.core.blocks import Block, HolderBase, entered_block, leaves_block
from gorilla.client.core.extension import Extension
from gorilla.client.core.hold import GroupView, HoldBase, LockView
from gorilla.client.core.lock import LockBase
from gorilla.client.core.runner import run_now
from gorilla.client.errors import LockLost
from gorilla.wire.bodies import LockBody

H = TypeVar("H", bound=HoldBase)


class Holder(HolderBase[H]):
    """Something that ``with`` blocks can hold."""

    def _hold(self, keep: Callable[[H], None]) -> H:
        """Acquire it, let ``keep`` note the hold, and return it.

        A call that is interrupted, at whatever point, leaves nothing behind.
        """
        begun: Beginning[H] = Beginning(self._registered)
        try:
            held = run_now(self._begin(begun))
            keep(held)
            held.hand_over()
            return held  # noqa: TRY300 - an exception may come just here
        except BaseException as error:
            self._failed(begun, error)
            raise

    def __enter__(self) -> H:
        """Acquire it for a block."""
        block, is_statement = entered_block(self)
        caller = currentframe().f_back if is_statement else None  # type: ignore[union-attr]
        frame = 0 if caller is None else id(caller)
        return self._here()._hold_for(block, frame)  # noqa: SLF001 - its own kind

    def _hold_for(self, block: Block[H] | None, frame: int) -> H:
        return self._hold(partial(self._enter, block, frame, self._owners.of_thread()))

    def _leave(
        self,
        block: Block[H],
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Release what the block held.

        Raises:
            LockLost: It was lost while the block ran.
            RuntimeError: It was entered by name, and it is unclear which block ends.

        """
        held = block.held
        if held is not None:
            self._finish(held, error)
            block.leave()
        else:
            self._here()._finish_by_name(error)  # noqa: SLF001 - its own kind

    def _finish_by_name(self, error: BaseException | None) -> None:
        lost = None
        for one in self._ended(self._owners.of_thread(), error):
            try:
                self._finish(one, error)
            except LockLost as found:
                lost = lost or found
        if lost is not None:
            raise lost

    __exit__ = leaves_block(_leave)

    def _finish(self, held: H, error: BaseException | None) -> None:
        try:
            run_now(held.finish(error))
        except BaseException as interruption:
            if sys.is_finalizing():
                return  # a generator left until exit: the release was sent, no answer can be read
            held.interrupted(interruption)
            raise


P = ParamSpec("P")
R = TypeVar("R")


class HeldLock(HoldBase, LockView):
    """A lock that this program holds, until :meth:`release` or the end of its block."""

    def extend(self, timeout: float | None = None) -> None:
        """Extend it now, in addition to the extensions in the background.

        Args:
            timeout: Seconds, for this and all later extensions; None: as before.

        Raises:
            LockLost: It is no longer held.
            GorillaError: It could not be extended; it is still held until its time is over.

        """
        run_now(self.lengthen(timeout))

    def release(self, *, failed: bool = False) -> None:
        """Release it; a second call does nothing.

        Args:
            failed: Whether the work under it failed; under some policies, it does not count then. A
                block that ends with an exception reports that by itself.

        Raises:
            LockLost: It was lost before.
            GorillaError: It could not be released, or the outcome is unknown; it expires by itself.

        """
        try:
            run_now(self.let_go(failed=failed))
        except BaseException as error:
            self.interrupted(error)
            raise

    def status(self) -> LockBody:
        """Ask the cluster for its state.

        Raises:
            LockLost: It is no longer held.

        """
        body = run_now(self.look_up())
        assert isinstance(body, LockBody)
        return body


class HeldGroup(HeldLock, GroupView):
    """Several locks that this program holds, all of them or none."""


H = TypeVar("H", bound=HeldLock)


class Lock(LockBase[H], Holder[H]):
    """A lock to acquire by a block (``with``), as a decorator, or by :meth:`acquire`.

    It may be used repeatedly, and by several threads at once: each use acquires for itself.
    """

    def acquire(self) -> H:
        """Acquire it, waiting as long as ``wait`` says.

        The result is true, and is kept alive until :meth:`release`. Once you use anything else of
        it, you must keep a reference to it yourself.

        Raises:
            LockHeld: Another owner holds it.
            WaitTimeout: It did not become free in time.
            Deadlock: The wait would never end.
            AlreadyHeld: This thread already holds it, and does not wait.
            Unavailable: No node could serve; nothing was done.
            OutcomeUnknown: It may have been acquired; asking again is safe.

        """
        if (here := self._here()) is not self:
            return here.acquire()
        return self._hold(partial(self._acquired.push, self._actor()))

    def release(self) -> None:
        """Release what this thread last acquired by :meth:`acquire` of this object.

        Raises:
            RuntimeError: There is nothing to release.
            LockLost: It was lost before.
            GorillaError: It could not be released, or the outcome is unknown; it expires by itself.

        """
        if (here := self._here()) is not self:
            here.release()
            return
        actor = self._actor()
        held = self._acquired.last(actor) or self._nothing()
        try:
            held.release()
        finally:
            self._acquired.remove(actor, held)

    def extend(self, timeout: float | None = None) -> None:
        """Extend now what this thread holds through this object, as :meth:`HeldLock.extend`.

        Raises:
            RuntimeError: There is nothing to extend.
            LockLost: It is no longer held.

        """
        if (here := self._here()) is not self:
            here.extend(timeout)
            return
        self._own(self._actor()).extend(timeout)

    @override
    def _actor(self) -> str:
        return self._owners.of_thread()

    @override
    def _held(self, extension: Extension, owner: str) -> H:
        wanted, wishes = self._wanted, self._wishes
        extends = wanted.extends and wanted.timeout_s is not None
        keeper = None
        if extends or (wishes.is_told and wanted.timeout_s is not None):
            keeper = KeepaliveThread(extension, extends=extends)
        kind = HeldGroup if wanted.is_group else HeldLock
        held = kind(extension, wanted, owner, keeper, self._registered, wishes)
        return cast("H", held)

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Return a function that holds the lock during each call of ``function``.

        Raises:
            TypeError: ``function`` is a coroutine function: that takes a lock of an
                ``AsyncClient``. Or it is a generator function: it would run after the release.

        """
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"{function!r} is a coroutine function: use a lock of an AsyncClient")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(
                f"{function!r} is a generator function, which runs after its call: hold the lock "
                "in its body"
            )

        @functools.wraps(function)
        def holding(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return function(*args, **kwargs)

        return holding
