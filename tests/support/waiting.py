"""Waits for a condition that no event announces, and fails the test at a deadline."""

import asyncio
import time
from collections.abc import Awaitable, Callable

DEADLINE_S = 30.0
"""Guards against a hang, and is far longer than a busy machine stalls a process."""


def until(
    condition: Callable[[], object],
    what: str,
    within_s: float = DEADLINE_S,
    *,
    every_s: float = 0.0,
) -> None:
    """Wait for a condition; ``every_s`` is the shortest pause, for one that starts programs."""
    deadline_s = time.monotonic() + within_s
    while True:
        began_s = time.monotonic()
        if condition():
            return
        # A stall during the check must not fail the test, so the check's start counts.
        assert began_s < deadline_s, f"not within {within_s:g} s: {what}"
        time.sleep(max(_pause_s(time.monotonic() - began_s), every_s))


async def eventually(
    condition: Callable[[], object], what: str = "the condition", within_s: float = DEADLINE_S
) -> None:
    """As :func:`until`, on a real or virtual event loop; ``condition`` may return an awaitable."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + within_s
    while True:
        began_s = loop.time()
        met = condition()
        if await met if isinstance(met, Awaitable) else met:
            return
        assert began_s < deadline_s, f"not within {within_s:g} s: {what}"
        await asyncio.sleep(_pause_s(loop.time() - began_s))


def _pause_s(check_s: float) -> float:
    """Return a polling interval that is short for a cheap condition, and longer for a slow one."""
    return min(0.05, max(0.005, 10 * check_s))
