"""Refusals that are delayed, for callers that ask again too early.

A caller may ignore the advice to come back in a second and ask again in a millisecond. It would be
refused a thousand times a second, and a crowd of such callers would take all the time of a node. So
a node answers only a limited number of them a second. The others wait, which costs nothing.
"""

import asyncio
from collections import deque
from typing import Final, Protocol

from gorilla.service.background import Recurring

EVERY_S: Final = 1 / 4_000
"""Interval between delayed refusals: they take a fifth of a processor at most..."""

HELD_S_MAX: Final = 0.2
"""...but none is delayed for longer: impatient callers would hang up and connect again, and that
costs more than an answer."""

RETRY_AFTER_S: Final = 1.0
"""The time after which refusals tell callers to ask again."""

TICK_S: Final = 0.01
"""Refusals that are due within this time are sent together."""


class Asker(Protocol):
    """A caller whose refusal may be delayed.

    Attributes:
        held: The delayed answer, if any; set to None if it must no longer be sent.
        refused_s: Time of its last refusal (loop time, seconds).

    """

    held: bytes | None
    refused_s: float

    def tell(self, answer: bytes) -> None:
        """Send an answer."""
        ...


class DelayedRefusals:
    """The queue of a node's delayed refusals."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start with an empty queue."""
        self._loop = loop
        self._held: deque[tuple[float, Asker, bytes]] = deque()
        self._due_s = float("-inf")
        self._answering = Recurring(
            loop, "delayed refusals", self._answer_due, TICK_S, lambda: self._held
        )

    def refuse(self, asker: Asker, answer: bytes) -> None:
        """Send a refusal: at once, or with a delay if ``asker`` came back too early."""
        now_s = self._loop.time()
        is_early = now_s - asker.refused_s < RETRY_AFTER_S
        asker.refused_s = now_s
        if is_early:
            self._hold(asker, answer, now_s)
        else:
            asker.tell(answer)

    def _hold(self, asker: Asker, answer: bytes, now_s: float) -> None:
        self._due_s = min(max(now_s, self._due_s + EVERY_S), now_s + HELD_S_MAX)
        asker.held = answer
        self._held.append((self._due_s, asker, answer))
        self._answering.start(self._due_s - now_s)

    def answer_all(self) -> None:
        """Send all delayed refusals now."""
        while self._held:
            self._answer_next()

    def _answer_due(self) -> None:
        until_s = self._loop.time() + TICK_S
        while self._held and self._held[0][0] <= until_s:
            self._answer_next()

    def _answer_next(self) -> None:
        _, asker, answer = self._held.popleft()
        if asker.held is answer:
            asker.held = None
            asker.tell(answer)
