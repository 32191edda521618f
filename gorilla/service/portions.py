"""Background work in portions, so that a large amount of it doesn't delay requests."""

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from gorilla.service.background import Recurring
from gorilla.service.time import EventLoop

PORTION: Final = 50
PAUSE_S: Final = 0.02

T = TypeVar("T")


class Portions(Generic[T]):
    """A queue of work: a little of it is done at once, and the rest a portion at a time."""

    def __init__(self, loop: EventLoop, name: str, do: Callable[[T], None]) -> None:
        """Call ``do`` with each item; it must not raise. ``name`` names the work."""
        self._do = do
        self._rest: deque[T] = deque()
        self._room = PORTION
        self._is_hurried = False
        self._pause = Recurring(loop, name, self._on_pause_over, PAUSE_S, lambda: self._rest)

    def add(self, what: T) -> None:
        """Do an item now, or queue it behind those that wait."""
        self._rest.append(what)
        self._go_on()

    def hurry(self) -> None:
        """Do all that is left now, and every later item at once: there is no time for pauses."""
        self._is_hurried = True
        self._go_on()

    def _go_on(self) -> None:
        while self._rest and (self._room or self._is_hurried):
            self._room = max(0, self._room - 1)
            self._do(self._rest.popleft())
        self._pause.start()

    def _on_pause_over(self) -> None:
        self._room = PORTION
        if self._rest:
            self._go_on()
