"""Coalesces concurrent identical requests, so that their response is computed only once."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Final

RECOMPUTE_PAUSE_FACTOR: Final = 50
"""The pause after computing a response, as a multiple of the computation time. With it, a hundred
viewers of the same page cost little more than one."""

RECOMPUTE_PAUSE_S_MAX: Final = 0.25

TRACKED_KEYS_MAX: Final = 64
"""Maximum number of request keys whose pauses are tracked."""


class _RecomputePause:
    """The pause before a response may be recomputed, and the task that will then recompute it."""

    __slots__ = ("next_response", "until_s")

    def __init__(self, until_s: float) -> None:
        self.until_s = until_s
        self.next_response: asyncio.Task[bytes] | None = None


class ResponseCoalescer:
    """Rate-limits an expensive response, and shares it among identical requests.

    No response is older than its request: a request that arrives during the pause after a response
    waits, and shares a fresh response with the other waiting requests.
    """

    def __init__(
        self, pause: int = RECOMPUTE_PAUSE_FACTOR, pause_s_max: float = RECOMPUTE_PAUSE_S_MAX
    ) -> None:
        self._pause = pause
        self._pause_s_max = pause_s_max
        self._pauses: dict[Hashable, _RecomputePause] = {}

    async def get_or_compute(self, key: Hashable, compute: Callable[[], Awaitable[bytes]]) -> bytes:
        """Return the result of ``compute``, immediately or after the current pause.

        Args:
            key: Everything that the response depends on, besides the state of the node.
            compute: Computes the response body.

        """
        loop = asyncio.get_running_loop()
        pause = self._pauses.get(key)
        if pause is None or (pause.next_response is None and pause.until_s <= loop.time()):
            return await self._compute_and_pause(key, compute)
        if pause.next_response is None:
            pause.next_response = loop.create_task(self._compute_after_pause(key, pause, compute))
            pause.next_response.add_done_callback(
                _mark_exception_retrieved
            )  # even if no caller is left
        next_response = pause.next_response
        await asyncio.wait((next_response,))  # unlike the task itself, this may be cancelled
        return next_response.result()

    async def _compute_after_pause(
        self, key: Hashable, pause: _RecomputePause, compute: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        loop = asyncio.get_running_loop()
        over = loop.create_future()
        loop.call_at(pause.until_s, over.set_result, None)
        await over
        if self._pauses.get(key) is pause:
            del self._pauses[key]  # later requests get a newer response
        return await self._compute_and_pause(key, compute)

    async def _compute_and_pause(
        self, key: Hashable, compute: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            return await compute()
        finally:
            ended_s = loop.time()
            if len(self._pauses) >= TRACKED_KEYS_MAX:
                self._pauses.clear()
            until_s = ended_s + min(self._pause_s_max, self._pause * (ended_s - began_s))
            self._pauses[key] = _RecomputePause(until_s)


def _mark_exception_retrieved(task: "asyncio.Task[bytes]") -> None:
    """Prevent asyncio from logging a failure: it is raised to the waiting callers."""
    if not task.cancelled():
        task.exception()
