"""The thread that keeps one hold of the blocking client."""

import contextlib
import threading
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

from typing_extensions import override

from gorilla.client.core.clock import pause_s
from gorilla.client.core.extension import Extension, Keeper, keep
from gorilla.client.core.runner import run_now
from gorilla.client.errors import LockLost, Unavailable

if TYPE_CHECKING:
    import weakref

    from gorilla.client.core.hold import HoldBase

SLICE_S: Final = 2.0
"""Longest pause without a look at the clock: a pause does not count the sleep of a machine."""

TURN_S: Final = 2.0
"""How long a release waits for an extension that is under way, on top of the time of an attempt
(seconds): one that a node does not answer is asked elsewhere after that."""

STOPPED_S: Final = 1.0
"""How long the end of a thread that was told to stop is waited for (seconds)."""


class KeepaliveThread(Keeper):
    """Keeps one hold, in a thread that ends with it."""

    def __init__(self, extension: Extension, *, extends: bool) -> None:
        """Prepare the thread; :meth:`start` starts it."""
        self._extension = extension
        self._held: weakref.ref[HoldBase] | None = None
        self._extends = extends
        # An exception out of a signal handler may come just after a condition was entered by its
        # own ``with``, which is written in Python; it would stay locked.
        self._guard = threading.Lock()
        self._woken = threading.Condition(self._guard)
        self.is_over = False
        self._is_nudged = False
        self._turn: object = None
        """The call that is changing the hold; None: there is none."""
        self._thread = threading.Thread(
            target=self._run, name=f"gorilla-keeps-{extension.hold.resource}", daemon=True
        )

    @override
    def start(self) -> None:
        self._thread.start()

    def _run(self) -> None:
        run_now(keep(self, self._extension, extends=self._extends))

    @override
    def stop(self) -> None:
        with self._guard:
            self.is_over = True
            self._woken.notify_all()

    @override
    def abandon(self) -> None:
        # The collector may run in the very thread that is about to let go of the condition.
        self.is_over = True

    @override
    async def stopped(self) -> None:
        if self._thread.is_alive() and threading.current_thread() is not self._thread:
            self._thread.join(STOPPED_S)

    @override
    async def pause_until(self, at_s: float) -> bool:
        now_s = self._extension.requester.now_s
        with self._guard:
            while not self.is_over:
                left_s = at_s - now_s()
                if left_s <= 0 or self._is_nudged:
                    self._is_nudged = False
                    return True
                self._woken.wait(min(pause_s(left_s), SLICE_S))
        return False

    @override
    def nudge(self) -> None:
        with self._guard:
            self._is_nudged = True
            self._woken.notify_all()

    @override
    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        own = object()
        try:
            self._take_turn(own)
            yield
        finally:
            with self._guard:
                if self._turn is own:
                    self._turn = None
                    self._woken.notify_all()

    def _take_turn(self, own: object) -> None:
        now_s = self._extension.requester.now_s
        until_s = now_s() + self._extension.requester.settings.attempt_s + TURN_S
        with self._guard:
            while self._turn is not None:
                left_s = until_s - now_s()
                if left_s <= 0:
                    raise Unavailable("an extension of the lock is under way, and gets no answer")
                self._woken.wait(left_s)
            self._turn = own

    @override
    def watch(self, held: "weakref.ref[HoldBase]") -> None:
        self._held = held

    @override
    async def tell(self, error: LockLost) -> None:
        held = None if self._held is None else self._held()
        if held is not None:
            await held.tell_lost(error)
