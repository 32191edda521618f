"""Blocks of the client for asyncio: ``async with``."""

from collections.abc import Callable, Coroutine
from functools import partial
from inspect import currentframe
from types import TracebackType
from typing import Any, TypeVar

from gorilla.client.core.blocks import Block, entered_block, leaves_block
from gorilla.client.core.handover import Beginning
from gorilla.client.core.hold import HoldBase
from gorilla.client.core.with_blocks import HolderBase
from gorilla.client.errors import LockLost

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
