"""Blocks of the blocking client: ``with``."""

import sys
from collections.abc import Callable
from functools import partial
from inspect import currentframe
from types import TracebackType
from typing import TypeVar

from gorilla.client.core.blocks import Block, entered_block, leaves_block
from gorilla.client.core.handover import Beginning
from gorilla.client.core.hold import HoldBase
from gorilla.client.core.runner import run_now
from gorilla.client.core.with_blocks import HolderBase
from gorilla.client.errors import LockLost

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
