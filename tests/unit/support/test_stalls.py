"""The event loop's clock that ignores stalls."""

import asyncio
import time

from tests.support.service.stalls import ignore_stalls


async def test_a_stall_does_not_use_up_a_timeout_but_waiting_does():
    ignore_stalls()
    timer = asyncio.ensure_future(asyncio.sleep(0.3))
    await asyncio.sleep(0)

    time.sleep(0.4)  # noqa: ASYNC251
    await asyncio.sleep(0.01)

    assert not timer.done()
    await timer
