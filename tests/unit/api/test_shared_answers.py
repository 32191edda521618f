"""A response for concurrent requests is computed once, and is never older than the request."""

import asyncio

import pytest

from gorilla.api.shared_responses import RECOMPUTE_PAUSE_FACTOR, ResponseCoalescer
from tests.support.service.node import on_virtual_time


class CountingResponder:
    """Computes responses that contain their sequence number; the third one fails."""

    def __init__(self, takes_s: float = 0.001) -> None:
        self.made = 0
        self.takes_s = takes_s

    async def make(self) -> bytes:
        await asyncio.sleep(self.takes_s)
        self.made += 1
        if self.made == 3:
            raise ValueError("the third")
        return b"%d" % self.made


@on_virtual_time
async def test_requests_arriving_just_after_a_computation_share_the_next_computed_response():
    shared, maker = ResponseCoalescer(), CountingResponder()
    loop = asyncio.get_running_loop()

    first = await shared.get_or_compute("a", maker.make)
    began_s = loop.time()
    others = await asyncio.gather(*(shared.get_or_compute("a", maker.make) for _ in range(100)))
    waited_s = loop.time() - began_s

    assert (first, set(others), maker.made) == (b"1", {b"2"}, 2)
    assert waited_s == pytest.approx((RECOMPUTE_PAUSE_FACTOR + 1) * maker.takes_s)


@on_virtual_time
async def test_a_response_is_computed_immediately_for_a_new_cache_key_or_after_an_idle_period():
    shared, maker = ResponseCoalescer(), CountingResponder()
    loop = asyncio.get_running_loop()

    began_s = loop.time()
    await shared.get_or_compute("a", maker.make)
    await shared.get_or_compute("b", maker.make)
    assert loop.time() - began_s == pytest.approx(2 * maker.takes_s)
    await asyncio.sleep(1)
    began_s = loop.time()
    with pytest.raises(ValueError, match="the third"):
        await shared.get_or_compute("a", maker.make)
    assert loop.time() - began_s == pytest.approx(maker.takes_s)


@on_virtual_time
async def test_a_failure_reaches_all_waiters_and_a_cancelled_waiter_affects_no_other():
    shared, maker = ResponseCoalescer(), CountingResponder()

    await shared.get_or_compute("a", maker.make)
    await shared.get_or_compute("a", maker.make)
    asked = [asyncio.create_task(shared.get_or_compute("a", maker.make)) for _ in range(3)]
    await asyncio.sleep(0)
    asked[0].cancel()
    ended = await asyncio.gather(*asked, return_exceptions=True)

    assert [type(one) for one in ended] == [asyncio.CancelledError, ValueError, ValueError]
    assert await shared.get_or_compute("a", maker.make) == b"4"
