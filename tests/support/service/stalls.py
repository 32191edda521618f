"""A clock for the event loop that stands still while the machine stalls the process."""

import asyncio

TICK_S = 0.01
STEP_S_MAX = 2 * TICK_S
"""The most that the clock advances between two readings."""


def ignore_stalls() -> None:
    """Keep stalls from using up the timeouts of the running loop, which can't be a uvloop.

    This is for tests of short timeouts in which both sides run on this loop. Call it before
    creating a node. The loop's time then falls behind ``time.monotonic``.
    """
    loop = asyncio.get_running_loop()
    read_real_s = loop.time
    real_s = now_s = read_real_s()

    def read_s() -> float:
        nonlocal real_s, now_s
        before_s, real_s = real_s, read_real_s()
        now_s += min(real_s - before_s, STEP_S_MAX)
        return now_s

    def tick() -> None:
        loop.call_later(TICK_S, tick)  # otherwise an idle loop would look stalled

    loop.time = read_s  # type: ignore[method-assign]
    tick()
