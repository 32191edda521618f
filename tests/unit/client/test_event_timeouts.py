"""A watch whose reader is cancelled every second behaves like any other; on virtual time."""

import asyncio
import contextlib
import random

import pytest

from gorilla.client._async._watches import AsyncEventWatch
from gorilla.client._async.calls import AsyncEvents
from gorilla.client.core.events import EVENT_STREAM_MEDIA_TYPE
from gorilla.client.core.ports import OpenedStream
from gorilla.client.core.retry import EndpointSelector, Requester
from gorilla.client.errors import Unavailable
from gorilla.client.settings import ClientSettings
from tests.support.client.memory import tasks
from tests.support.client.scripted import ScriptedIo, Step, page, refused
from tests.support.service.node import on_virtual_time

NODES = ("http://a:4000", "http://b:4000")
FRAME = b'id: 7\ndata: {"type":"position","number":7}\n\n'


class SleepingIo(ScriptedIo):
    """Lets the script's time pass on the event loop, where a cancellation can interrupt it."""

    async def take_time(self, work):
        began_s = self.now_s()
        try:
            return await work
        finally:
            await asyncio.sleep(self.now_s() - began_s)

    async def pause(self, seconds):
        await self.take_time(super().pause(seconds))

    async def open(self, endpoint, call, timeout_s):
        opened = await self.take_time(super().open(endpoint, call, timeout_s))
        self.stream, read = opened.stream, opened.stream.read
        self.stream.read = lambda timeout_s: self.take_time(read(timeout_s))
        return OpenedStream(opened.response, self.stream)


def stream(*chunks, took_s=0.01):
    return Step(page(200, b"", content_type=EVENT_STREAM_MEDIA_TYPE), took_s, chunks)


def watch(io, after=0):
    endpoints = EndpointSelector(NODES, random.Random(7))
    requester = Requester(io, endpoints, ClientSettings(endpoints=NODES))
    return AsyncEvents(AsyncEventWatch(requester, None, None, None, after, positions=True))


async def poll(events, seconds=40):
    for _ in range(seconds):
        with contextlib.suppress(TimeoutError):
            return await asyncio.wait_for(anext(events), 1)
    return None


@pytest.mark.parametrize(
    "fault",
    [stream(b"retry: 2500\n\n", b""), stream(), stream(took_s=1000)],
    ids=["restart", "silent stream", "silent node"],
)
@on_virtual_time
async def test_watch_resumes_at_another_node(fault):
    io = SleepingIo([fault, stream(FRAME, took_s=2.5)])

    async with watch(io) as events:
        assert (await poll(events)).number == 7

    assert sorted(attempt.endpoint for attempt in io.attempts) == list(NODES)


@on_virtual_time
async def test_outage_is_raised_at_the_deadline():
    async with watch(SleepingIo([refused()])) as events:
        with pytest.raises(Unavailable):
            await poll(events, 16)


@on_virtual_time
async def test_end_of_the_block_leaves_no_task_or_stream():
    io = SleepingIo([stream()])

    async with watch(io) as events:
        assert await poll(events, 2) is None

    assert io.stream.is_closed
    assert not tasks()


@on_virtual_time
async def test_cancelled_entry_leaves_no_task_or_stream():
    io = SleepingIo([stream()])

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1), watch(io, after=None):
            pytest.fail("the block began without a position")

    assert io.stream.is_closed
    assert not tasks()
