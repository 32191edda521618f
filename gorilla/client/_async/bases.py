"""The parts of ``locks.py`` that are specific to asyncio: cancellation, tasks, ``__aexit__``."""

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, TypeVar

from typing_extensions import override

from gorilla.client.core.blocks import HoldTable, WithBlock, bind_exit_per_block
from gorilla.client.core.hold import HoldBase
from gorilla.client.core.holder import HoldContextManagerBase
from gorilla.client.core.lock import LockBase
from gorilla.client.errors import LockLost

H = TypeVar("H", bound=HoldBase)


class AsyncExitBase(HoldContextManagerBase[H]):
    """Provides the ``__aexit__`` of locks and sessions."""

    def _exit(
        self,
        block: WithBlock[H],
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> Coroutine[Any, Any, None]:
        """Release the hold of the block that is exiting.

        Raises:
            LockLost: The lock was lost while the block ran.
            RuntimeError: ``__aenter__`` was called explicitly, and it is ambiguous which block is
                exiting.

        """
        held = block.held
        if held is None:
            return self._exit_explicitly_entered(error)
        # The ``async with`` statement is about to drop its reference to ``__aexit__``, so tie the
        # block's lifetime to the returned coroutine instead.
        held._stop_extending()
        ending = None
        try:
            ending = self._exit_block(block, held, error)
            block.watch(ending)
            return ending  # noqa: TRY300 - a signal may come here, too
        except BaseException:
            # Close the coroutine: it will never be awaited, and the traceback may keep it alive.
            if ending is not None:
                ending.close()
            block.leave()
            raise

    __aexit__ = bind_exit_per_block(_exit)

    async def _exit_block(self, block: WithBlock[H], held: H, error: BaseException | None) -> None:
        try:
            await _end_block(held, error)
        finally:
            block.leave()

    async def _exit_explicitly_entered(self, error: BaseException | None) -> None:
        lost = None
        for held in self._current_binding().pop_entered(error):
            try:
                await _end_block(held, error)
            except LockLost as found:
                lost = lost or found
        if lost is not None:
            raise lost


async def _end_block(held: HoldBase, error: BaseException | None) -> None:
    try:
        await held._end_block(error)
    except BaseException as interruption:
        held._retry_interrupted_release(interruption)
        raise


class CancellingHold(HoldBase):
    """A hold that can cancel the task in its block when the lock is lost (``cancel_on_lost``)."""

    _body: "asyncio.Task[Any] | None" = None
    _has_cancelled = False
    _is_body_closing = False
    """Whether the block's own task is closing the client, which a cancellation would interrupt."""

    def _cancel_on_loss(self, body: "asyncio.Task[Any]") -> None:
        """Cancel ``body`` when the lock is lost."""
        self._body = body

    @override
    async def _propagate_loss(self, error: LockLost) -> None:
        self._cancel_body()

    def _cancel_body(self) -> None:
        may_cancel = self.lost is not None and not (self._has_cancelled or self._is_body_closing)
        if self._body is not None and may_cancel:
            self._has_cancelled = True
            self._body.cancel(f"{self.lost}")

    @override
    def _defer_cancellation_of_caller(self) -> Callable[[], None] | None:
        if self._body is None or self._body is not asyncio.current_task():
            return None

        def resume() -> None:
            self._is_body_closing = False
            # Not at once: the block may end first, and its release must not be cancelled.
            asyncio.get_running_loop().call_soon(self._cancel_body)

        self._is_body_closing = True
        return resume

    @override
    async def _end_block(self, error: BaseException | None) -> None:
        """Release the hold; if losing the lock cancelled the task, raise LockLost instead.

        Raises:
            LockLost: The lock was lost while the block ran.

        """
        body, self._body = self._body, None
        if self._has_cancelled and body is not None:
            # Other code may have requested the cancellation of this task too.
            others = body.uncancel()
            if isinstance(error, asyncio.CancelledError) and others == 0:
                error = None
        await super()._end_block(error)


L = TypeVar("L", bound=CancellingHold)


class TaskLockBase(LockBase[L]):
    """Base of asyncio locks: tracks the calling task, and the task that runs the block."""

    @override
    def _caller_number(self) -> int | None:
        """Return the number of the calling task; None outside of an event loop.

        The number is read before the coroutine runs, because another task may await the coroutine,
        as with ``asyncio.wait_for``.
        """
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return None
        return self._current_binding().owners.caller().number

    @override
    def _record_entered_hold(
        self, table: HoldTable[L], block: WithBlock[L] | None, frame: int, actor: int, held: L
    ) -> None:
        body = asyncio.current_task()
        if self._callbacks.cancel_on_lost and body is not None:
            held._cancel_on_loss(body)
        super()._record_entered_hold(table, block, frame, actor, held)


def check_decorated(function: object) -> None:
    """Raise ``TypeError`` unless an ``AsyncLock`` can decorate ``function``."""
    if not inspect.iscoroutinefunction(function):
        raise TypeError(f"{function!r} is not a coroutine function: use a lock of a Client")
