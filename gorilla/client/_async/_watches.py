"""The part of an event watch that is specific to asyncio: surviving the caller's cancellation."""

import asyncio

from typing_extensions import override

from gorilla.client.core.events import EventWatch


class AsyncEventWatch(EventWatch):
    """A watch that connects and reads in a task, which the next call continues to wait for.

    Otherwise, a loop over ``wait_for(anext(watch), 1)`` would restart every pause and timeout each
    second, and so never reconnect, change nodes or give up.
    """

    _receiving: asyncio.Task[None] | None = None

    @override
    async def _receive(self, silence_s: float) -> None:
        await self._requester.pause(0)  # raises in another process or event loop than the task's
        if self.is_closed:
            return
        task = self._receiving
        if task is None:
            receive = super()._receive(silence_s)
            task = self._receiving = asyncio.create_task(receive, name="gorilla-events")
            task.add_done_callback(_mark_error_as_retrieved)
        await asyncio.wait([task])
        self._receiving = None
        if not task.cancelled():
            task.result()

    @override
    async def _disconnect(self) -> None:
        task, self._receiving = self._receiving, None
        try:
            if task is not None and task.cancel():
                await asyncio.wait([task])
        finally:
            await super()._disconnect()


def _mark_error_as_retrieved(task: asyncio.Task[None]) -> None:
    """Keep asyncio from logging the error of a watch that the program no longer reads."""
    if not task.cancelled():
        task.exception()
