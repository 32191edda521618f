"""The parts of ``locks.py`` that are specific to the blocking client, and are not generated."""

import inspect
import sys
from types import TracebackType
from typing import TypeVar

from gorilla.client.core.blocks import WithBlock, bind_exit_per_block
from gorilla.client.core.hold import HoldBase
from gorilla.client.core.holder import HoldContextManagerBase
from gorilla.client.core.ports import run_now
from gorilla.client.errors import LockLost

H = TypeVar("H", bound=HoldBase)


class ExitBase(HoldContextManagerBase[H]):
    """Provides the ``__exit__`` of locks and sessions."""

    def _exit(
        self,
        block: WithBlock[H],
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Release the hold of the block that is exiting.

        Raises:
            LockLost: The lock was lost while the block ran.
            RuntimeError: ``__enter__`` was called explicitly, and it is ambiguous which block is
                exiting.

        """
        if (held := block.held) is not None:
            try:
                _end_block(held, error)
            finally:
                block.leave()
            return
        lost = None
        for held in self._current_binding().pop_entered(error):
            try:
                _end_block(held, error)
            except LockLost as found:
                lost = lost or found
        if lost is not None:
            raise lost

    __exit__ = bind_exit_per_block(_exit)


def _end_block(held: HoldBase, error: BaseException | None) -> None:
    try:
        run_now(held._end_block(error))
    except BaseException as interruption:
        if sys.is_finalizing():
            return  # interpreter exit: the release was sent, but can't be confirmed
        held._retry_interrupted_release(interruption)
        raise


def check_decorated(function: object) -> None:
    """Raise ``TypeError`` unless a ``Lock`` can decorate ``function``."""
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{function!r} is a coroutine function: use a lock of an AsyncClient")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(
            f"{function!r} is a generator function, which runs after its call: hold the lock in "
            "its body"
        )
