"""Finds the block that ends when ``__enter__`` and ``__exit__`` are called by name.

The end of a ``with`` statement knows its own block (``gorilla.client.core.blocks``). A call of
``__exit__`` by name names only the object, not the block.
"""

import threading
from typing import Final, Generic, TypeVar

from gorilla.client.core.hold import HoldBase, log

H = TypeVar("H", bound=HoldBase)

_REMEDY: Final = (
    "use one object for each block, or keep the result of acquire() and call its release()"
)


class Entered(Generic[H]):
    """Blocks that were entered by name, and what each of them holds.

    A block may be left by another thread or task than entered it: a framework may run the two
    halves of a generator wherever there is room. If it is unclear which block has ended, all stay
    held until as many have ended as were entered: no block may lose the lock that it works under.
    """

    def __init__(self, *, is_exclusive: bool) -> None:
        """Begin with no block.

        Args:
            is_exclusive: Whether only one block at a time can hold the lock: then only the last one
                that was granted it has something to lose.

        """
        self._is_exclusive = is_exclusive
        self._guard = threading.Lock()
        self._blocks: list[tuple[str, H]] = []
        self._untold = 0
        """Number of blocks that have ended, but could not be told from others."""

    def push(self, actor: str, held: H) -> None:
        """Note that ``actor`` has entered a block."""
        with self._guard:
            self._blocks.append((actor, held))

    def pop(self, actor: str) -> list[H]:
        """Return the holds to release when ``actor`` leaves a block.

        Raises:
            RuntimeError: No block runs, or it is unclear which one ends; nothing is released.

        """
        with self._guard:
            if not self._blocks:
                raise RuntimeError(
                    "this object has no open block that was entered by calling __enter__()"
                )
            number = self._number(actor)
            if number is None:
                self._untold += 1
            ended = [] if number is None else [self._blocks.pop(number)[1]]
            if self._untold >= len(self._blocks):
                ended += [held for _, held in self._blocks]
                self._blocks.clear()
                self._untold = 0
            if ended:
                return ended
            left = len(self._blocks)
        message = (
            f"{left} blocks of one object were entered by calling __enter__(), and it is unclear "
            f"which of them ends here: their locks stay held until all have ended; {_REMEDY}"
        )
        log.error("%s", message)
        raise RuntimeError(message)

    def _number(self, actor: str) -> int | None:
        """Return the number of the block that ``actor`` leaves; None: that is unclear."""
        last = len(self._blocks) - 1
        if last == 0:
            return 0
        own = [number for number, (who, _) in enumerate(self._blocks) if who == actor]
        # The same thread may have entered the last block, and be ending an earlier one here.
        if not own or (self._is_exclusive and own[-1] == last):
            return None
        return own[-1]

    def remove(self, held: H) -> None:
        """Forget ``held``, if it is there: its beginning, or its end, was interrupted."""
        with self._guard:
            self._blocks = [block for block in self._blocks if block[1] is not held]

    def all(self) -> list[H]:
        """Return what they hold."""
        return [held for _, held in self._blocks.copy()]
