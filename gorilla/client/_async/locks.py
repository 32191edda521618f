"""Locks of the client for asyncio."""

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from inspect import currentframe
from types import TracebackType
from typing import Any, ParamSpec, TypeVar, cast

from typing_extensions import override

from gorilla.client._async.keeper import KeepaliveTask
from gorilla.client.core.acquire import Beginning
from gorilla.client.core.blocks import Block, HolderBase, entered_block, leaves_block
from gorilla.client.core.extension import Extension
from gorilla.client.core.hold import GroupView, HoldBase, LockView
from gorilla.client.core.lock import LockBase
from gorilla.client.errors import LockLost
from gorilla.wire.bodies import LockBody

H = TypeVar("H", bound=HoldBase)


class AsyncHolder(HolderBase[H]):
    """Something that ``async with`` blocks can hold."""

    async def _hold(self, keep: Callable[[H], None]) -> H:
        """Acquire it, let ``keep`` note the hold, and return it.

        A call that is cancelled or interrupted, at whatever point, leaves nothing behind.
        """
        begun: Beginning[H] = Beginning(self._registered)
        try:
            held = await self._begin(begun)
            keep(held)
            held.hand_over()
            return held  # noqa: TRY300 - an exception may come just here
        except BaseException as error:
            self._failed(begun, error)
            raise

    async def __aenter__(self) -> H:
        """Acquire it for a block."""
        block, is_statement = entered_block(self)
        caller = currentframe().f_back if is_statement else None  # type: ignore[union-attr]
        frame = 0 if caller is None else id(caller)
        return await self._here()._hold_for(block, frame)  # noqa: SLF001 - its own kind

    async def _hold_for(self, block: Block[H] | None, frame: int) -> H:
        return await self._hold(partial(self._enter, block, frame, self._owners.of_task()))

    def _leave(
        self,
        block: Block[H],
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> Coroutine[Any, Any, None]:
        """Release what the block held.

        Raises:
            LockLost: It was lost while the block ran.
            RuntimeError: It was entered by name, and it is unclear which block ends.

        """
        held = block.held
        if held is None:
            return self._here()._finish_by_name(error)  # noqa: SLF001 - its own kind
        # The statement drops its ``__aexit__`` now; from here on, the block ends with the
        # coroutine.
        held.extend_no_more()
        ending = self._finish_block(block, held, error)
        block.watch(ending)
        return ending

    __aexit__ = leaves_block(_leave)

    async def _finish_block(self, block: Block[H], held: H, error: BaseException | None) -> None:
        await self._finish(held, error)
        block.leave()

    async def _finish_by_name(self, error: BaseException | None) -> None:
        lost = None
        for one in self._ended(self._owners.of_task(), error):
            try:
                await self._finish(one, error)
            except LockLost as found:
                lost = lost or found
        if lost is not None:
            raise lost

    async def _finish(self, held: H, error: BaseException | None) -> None:
        try:
            await held.end_block(error)
        except BaseException as interruption:
            held.interrupted(interruption)
            raise


P = ParamSpec("P")
R = TypeVar("R")


class AsyncHeldLock(HoldBase, LockView):
    """A lock that this program holds, until :meth:`release` or the end of its block."""

    async def extend(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 - of the lock
        """Extend it now, in addition to the extensions in the background.

        Args:
            timeout: Seconds, for this and all later extensions; None: as before.

        Raises:
            LockLost: It is no longer held.
            GorillaError: It could not be extended; it is still held until its time is over.

        """
        await self.lengthen(timeout)

    async def release(self, *, failed: bool = False) -> None:
        """Release it; a second call does nothing.

        Args:
            failed: Whether the work under it failed; under some policies, it does not count then. A
                block that ends with an exception reports that by itself.

        Raises:
            LockLost: It was lost before.
            GorillaError: It could not be released, or the outcome is unknown; it expires by itself.

        """
        try:
            await self.let_go(failed=failed)
        except BaseException as error:
            self.interrupted(error)
            raise

    async def status(self) -> LockBody:
        """Ask the cluster for its state.

        Raises:
            LockLost: It is no longer held.

        """
        body = await self.look_up()
        assert isinstance(body, LockBody)
        return body

    _body: "asyncio.Task[Any] | None" = None
    _has_cancelled = False

    def cancels(self, body: "asyncio.Task[Any]") -> None:
        """Cancel ``body`` when the lock is lost."""
        self._body = body

    @override
    async def pass_on(self, error: LockLost) -> None:
        if self._body is not None:
            self._has_cancelled = True
            self._body.cancel(f"{error}")

    @override
    async def end_block(self, error: BaseException | None) -> None:
        """End the block that it was held for; a cancellation because of its loss becomes the loss.

        Raises:
            LockLost: It was lost while the block ran.

        """
        body, self._body = self._body, None
        if self._has_cancelled and body is not None:
            # Somebody else may want this task to end as well.
            others = body.uncancel()
            if isinstance(error, asyncio.CancelledError) and others == 0:
                error = None
        await self.finish(error)


class AsyncHeldGroup(AsyncHeldLock, GroupView):
    """Several locks that this program holds, all of them or none."""


H = TypeVar("H", bound=AsyncHeldLock)


class AsyncLock(LockBase[H], AsyncHolder[H]):
    """A lock to acquire by a block (``async with``), as a decorator, or by :meth:`acquire`.

    It may be used repeatedly, and by several tasks at once: each use acquires for itself.
    """

    def acquire(self) -> Coroutine[Any, Any, H]:
        """Acquire it, waiting as long as ``wait`` says.

        The result is true, and is kept alive until :meth:`release`. Once you use anything else of
        it, you must keep a reference to it yourself.

        Raises:
            LockHeld: Another owner holds it.
            WaitTimeout: It did not become free in time.
            Deadlock: The wait would never end.
            AlreadyHeld: This task already holds it, and does not wait.
            Unavailable: No node could serve; nothing was done.
            OutcomeUnknown: It may have been acquired; asking again is safe.

        """
        # It may be awaited by another task, as by that of ``asyncio.wait_for``.
        return self._acquire(self._caller())

    def _caller(self) -> str | None:
        """Return the owner of this task; None outside of a loop."""
        return self._here()._owners.of_caller()  # noqa: SLF001 - its own kind

    async def _acquire(self, actor: str | None) -> H:
        if (here := self._here()) is not self:
            return await here._acquire(actor)  # noqa: SLF001 - its own kind
        return await self._hold(partial(self._acquired.push, actor or self._actor()))

    def release(self) -> Coroutine[Any, Any, None]:
        """Release what this task last acquired by :meth:`acquire` of this object.

        Raises:
            RuntimeError: There is nothing to release.
            LockLost: It was lost before.
            GorillaError: It could not be released, or the outcome is unknown; it expires by itself.

        """
        return self._release(self._caller())

    async def _release(self, actor: str | None) -> None:
        if (here := self._here()) is not self:
            await here._release(actor)  # noqa: SLF001 - its own kind
            return
        actor = actor or self._actor()
        held = self._acquired.last(actor) or self._nothing()
        try:
            await held.release()
        finally:
            self._acquired.remove(actor, held)

    def extend(self, timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Extend now what this task holds through this object, as :meth:`AsyncHeldLock.extend`.

        Raises:
            RuntimeError: There is nothing to extend.
            LockLost: It is no longer held.

        """
        return self._extend(self._caller(), timeout)

    async def _extend(self, actor: str | None, timeout_s: float | None) -> None:
        here = self._here()
        await here._own(actor or here._actor()).extend(timeout_s)  # noqa: SLF001 - its own kind

    @override
    def _actor(self) -> str:
        return self._owners.of_task()

    @override
    def _enter(self, block: Block[H] | None, frame: int, actor: str, held: H) -> None:
        body = asyncio.current_task()
        if self._wishes.cancels and body is not None:
            held.cancels(body)
        super()._enter(block, frame, actor, held)

    @override
    def _held(self, extension: Extension, owner: str) -> H:
        wanted, wishes = self._wanted, self._wishes
        extends = wanted.extends and wanted.timeout_s is not None
        keeper = None
        if extends or (wishes.is_told and wanted.timeout_s is not None):
            keeper = KeepaliveTask(extension, extends=extends)
        kind = AsyncHeldGroup if wanted.is_group else AsyncHeldLock
        held = kind(extension, wanted, owner, keeper, self._registered, wishes)
        return cast("H", held)

    def __call__(self, function: Callable[P, Awaitable[R]]) -> Callable[P, Awaitable[R]]:
        """Return a coroutine function that holds the lock during each call of ``function``.

        Raises:
            TypeError: ``function`` is no coroutine function: that takes a lock of a ``Client``.

        """
        if not inspect.iscoroutinefunction(function):
            raise TypeError(f"{function!r} is not a coroutine function: use a lock of a Client")

        @functools.wraps(function)
        async def holding(*args: P.args, **kwargs: P.kwargs) -> R:
            async with self:
                return await function(*args, **kwargs)

        return holding
