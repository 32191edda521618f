"""A throttled queue processes a few items immediately, and many in chunks."""

import asyncio

from gorilla.service.pacing import CHUNK_PAUSE_S, DEFAULT_WEIGHT_PER_CHUNK, ThrottledQueue
from tests.support.service.node import on_virtual_time


@on_virtual_time
async def test_first_chunk_is_processed_immediately_and_the_rest_in_order_after_pauses():
    loop = asyncio.get_running_loop()
    done: list[tuple[int, float]] = []
    began_s = loop.time()
    portions = ThrottledQueue[int](loop, "work", lambda n: done.append((n, loop.time() - began_s)))

    for number in range(DEFAULT_WEIGHT_PER_CHUNK):
        portions.add(number)
    assert len(done) == DEFAULT_WEIGHT_PER_CHUNK
    for number in range(DEFAULT_WEIGHT_PER_CHUNK, 3 * DEFAULT_WEIGHT_PER_CHUNK):
        portions.add(number)
    await asyncio.sleep(10 * CHUNK_PAUSE_S)

    assert [number for number, _ in done] == list(range(3 * DEFAULT_WEIGHT_PER_CHUNK))
    assert [round(at_s / CHUNK_PAUSE_S) for _, at_s in done[::DEFAULT_WEIGHT_PER_CHUNK]] == [
        0,
        1,
        2,
    ]
    portions.add(0)
    assert len(done) == 3 * DEFAULT_WEIGHT_PER_CHUNK + 1
