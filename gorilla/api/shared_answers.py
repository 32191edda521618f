"""Answers that are made once for all who ask at about the same time."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Final

PAUSE: Final = 50
"""Pause after an answer was made, as a multiple of the time that it took: so a hundred people who
look at the same cost little more than one."""

PAUSE_S_MAX: Final = 0.25

KEPT_MAX: Final = 64
"""Most questions whose pauses are known."""


class _Pause:
    """The time after an answer, and the next one if somebody waits for it."""

    __slots__ = ("coming", "until_s")

    def __init__(self, until_s: float) -> None:
        self.until_s = until_s
        self.coming: asyncio.Task[bytes] | None = None


class SharedAnswers:
    """Makes answers, and shares those to questions that are asked often.

    Nobody gets an answer that is older than the question: who asks during the pause after an answer
    waits, and gets a new one together with the others.
    """

    def __init__(self, pause: int = PAUSE, pause_s_max: float = PAUSE_S_MAX) -> None:
        self._pause = pause
        self._pause_s_max = pause_s_max
        self._pauses: dict[Hashable, _Pause] = {}

    async def find(self, question: Hashable, make: Callable[[], Awaitable[bytes]]) -> bytes:
        """Return the answer that ``make`` makes, now or after the pause.

        Args:
            question: All that the answer depends on, beside the state of the node.
            make: Makes the answer.

        """
        loop = asyncio.get_running_loop()
        pause = self._pauses.get(question)
        if pause is None or (pause.coming is None and pause.until_s <= loop.time()):
            return await self._make(question, make)
        if pause.coming is None:
            pause.coming = loop.create_task(self._make_later(question, pause, make))
            pause.coming.add_done_callback(_retrieve_error)  # also if nobody waits for it any more
        coming = pause.coming
        await asyncio.wait((coming,))  # unlike the task itself, this may be cancelled
        return coming.result()

    async def _make_later(
        self, question: Hashable, pause: _Pause, make: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        loop = asyncio.get_running_loop()
        over = loop.create_future()
        loop.call_at(pause.until_s, over.set_result, None)
        await over
        if self._pauses.get(question) is pause:
            del self._pauses[question]  # whoever asks from now on gets a newer one
        return await self._make(question, make)

    async def _make(self, question: Hashable, make: Callable[[], Awaitable[bytes]]) -> bytes:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            return await make()
        finally:
            ended_s = loop.time()
            if len(self._pauses) >= KEPT_MAX:
                self._pauses.clear()
            until_s = ended_s + min(self._pause_s_max, self._pause * (ended_s - began_s))
            self._pauses[question] = _Pause(until_s)


def _retrieve_error(made: "asyncio.Task[bytes]") -> None:
    """Keep asyncio from logging a failure: it is raised where callers wait."""
    if not made.cancelled():
        made.exception()
