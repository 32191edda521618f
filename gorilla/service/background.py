"""Work that a node does by itself, again and again. It survives an error, and reports it.

The event loop alone would end such work for good, and the node would run on without it. So every
chain of timers is a :class:`Recurring`, and every lasting task runs in :func:`keep_running`;
``tests/test_tidy.py`` checks that. Errors go to the exception handler of the loop, which on a node
logs and counts them. Only consensus and the proposals differ: an error there stops the node.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from gorilla.service.time import EventLoop, TimerHandle

RETRY_S: Final = 0.1
"""Shortest pause after a failed step, so that a lasting error can't keep the node busy."""

RESTART_S: Final = 1.0
"""Pause before a failed task starts again."""

WORK: Final = "gorilla_work"
"""Key of the name of the failed work, in the context that the exception handler gets."""


class Recurring:
    """A step that is repeated at an interval, from its start for as long as it is needed."""

    def __init__(
        self,
        loop: EventLoop,
        name: str,
        step: Callable[[], object],
        interval_s: float,
        is_needed: Callable[[], object] = lambda: True,
    ) -> None:
        """Prepare; nothing runs yet.

        Args:
            loop: The loop to run on.
            name: Names the work in the log and in a metric.
            step: The work.
            interval_s: Pause between two steps; 0: the next turn of the loop.
            is_needed: Asked after each step; if it is false, the next step needs a new start.

        """
        self._loop = loop
        self._name = name
        self._step = step
        self._interval_s = interval_s
        self._is_needed = is_needed
        self._next: TimerHandle | None = None

    def start(self, delay_s: float | None = None) -> None:
        """Have a step after ``delay_s``, by default the interval, unless one is scheduled."""
        if self._next is None:
            delay_s = self._interval_s if delay_s is None else delay_s
            if delay_s > 0:
                self._next = self._loop.call_at(self._loop.time() + delay_s, self._run)
            else:
                self._next = self._loop.call_soon(self._run)

    def start_now(self) -> None:
        """Do a step at once, unless one is scheduled."""
        if self._next is None:
            self._run()

    def stop(self) -> None:
        """Cancel the next step."""
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _run(self) -> None:
        self._next = None
        try:
            self._step()
            if self._is_needed():
                self.start()
        except Exception as error:
            self.start(max(self._interval_s, RETRY_S))
            _report(self._name, error)


async def keep_running(name: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work`` until it returns or is cancelled; after an error, run it again."""
    while True:
        try:
            return await work()
        except Exception as error:
            _report(name, error)
        await asyncio.sleep(RESTART_S)  # noqa: TID251 - the time is the condition


def _report(name: str, error: Exception) -> None:
    context = {"message": f"{name} failed", "exception": error, WORK: name}
    asyncio.get_running_loop().call_exception_handler(context)
