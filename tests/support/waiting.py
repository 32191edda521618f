"""Waits for a condition that no event announces, and fails the test at a deadline."""

import asyncio
import time
from collections.abc import Awaitable, Callable


def until(
    condition: Callable[[], object], what: str, within_s: float = 30.0, *, every_s: float = 0.0
) -> None:
    """Wait for a condition; ``every_s`` is the shortest pause, for one that starts programs."""
    deadline_s = time.monotonic() + within_s
    while True:
        began_s = time.monotonic()
        if condition():
            return
        pause_s = _pause_s(began_s, deadline_s, f"not within {within_s:g} s: {what}")
        time.sleep(max(pause_s, every_s))


async def eventually(
    condition: Callable[[], object], what: str = "the condition", within_s: float = 20.0
) -> None:
    """As :func:`until`, on an event loop; ``condition`` may return an awaitable."""
    deadline_s = time.monotonic() + within_s
    while True:
        began_s = time.monotonic()
        met = condition()
        if await met if isinstance(met, Awaitable) else met:
            return
        await asyncio.sleep(_pause_s(began_s, deadline_s, f"not within {within_s:g} s: {what}"))


def _pause_s(began_s: float, deadline_s: float, failure: str) -> float:
    """Return a polling interval that is short for a cheap condition, and longer for a slow one."""
    now_s = time.monotonic()
    assert now_s < deadline_s, failure
    return min(0.05, max(0.005, 10 * (now_s - began_s)))
