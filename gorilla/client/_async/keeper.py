"""Background extensions of the client for asyncio: an event loop timer, and a task per job."""

import asyncio
import os
from collections.abc import Callable, Hashable, Sequence
from contextvars import Context, copy_context
from typing import Final

from typing_extensions import override

from gorilla.client.core.cleanup import JobCoroutine, RemoveLeftover, Urgency
from gorilla.client.core.keeper import KeeperJob, LeaseKeeper, ScheduledHold, preload_lazy_modules
from gorilla.client.core.retry import Requester

JOIN_TIMEOUT_S: Final = 5.0
"""Seconds that an exiting ``async with`` block waits for a running callback to finish. The callback
is then cancelled, and awaited for the same time again."""

preload_lazy_modules()  # cheap compared with aiohttp; a later import would block the loop


class TaskLeaseKeeper(LeaseKeeper):
    def __init__(self, requester: Requester) -> None:
        super().__init__(requester)
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.Handle | None = None
        self._is_woken = False
        self._tasks: set[asyncio.Task[None]] = set()

    @override
    def add(self, scheduled_hold: ScheduledHold) -> None:
        self._loop = self._loop or asyncio.get_running_loop()
        scheduled_hold.context = copy_context()
        super().add(scheduled_hold)

    @override
    def add_leftover(self, key: Hashable, remove: RemoveLeftover, urgency: Urgency) -> None:
        loop = asyncio._get_running_loop()  # None if the garbage collector is closing a coroutine
        self._loop = self._loop or loop
        if loop is self._loop and os.getpid() == self._pid:
            super().add_leftover(key, remove, urgency)

    @override
    def _wake_timer(self) -> None:
        if self._is_woken or self._loop is None or self._loop.is_closed():
            return
        earlier = self._timer
        # Use an empty context: otherwise the timer would keep the first caller's context alive for
        # ever.
        self._timer = self._loop.call_soon(self._on_timer, context=Context())
        self._is_woken = True
        if earlier is not None:
            earlier.cancel()

    def _on_timer(self) -> None:
        assert self._loop is not None
        if self._timer is not None:
            self._timer.cancel()  # a second timer exists if Ctrl-C interrupted the wakeup
        self._timer, self._is_woken = None, False
        try:
            pause_s = self._tick()
        except (KeyboardInterrupt, SystemExit):
            self._wake_timer()  # the program may run the loop again
            raise
        if pause_s is not None:
            self._timer = self._loop.call_later(pause_s, self._on_timer)

    @override
    def _start_job(
        self,
        work: Callable[[], JobCoroutine],
        done: Callable[[], None],
        context: Context | None,
        *,
        is_callback: bool,
    ) -> KeeperJob:
        task = asyncio.get_running_loop().create_task(
            work(),
            name="gorilla-keeper-callback" if is_callback else "gorilla-keeper-request",
            context=None if context is None else context.copy(),
        )
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _task: done())
        return _TaskJob(task)

    @override
    async def gather(self, jobs: Sequence[Callable[[], JobCoroutine]]) -> None:
        await asyncio.gather(*(work() for work in jobs))

    @override
    async def close(self) -> None:
        if os.getpid() == self._pid and self._loop is asyncio.get_running_loop():
            others = self._tasks - {asyncio.current_task()}
            if cancelled := [task for task in others if task.cancelling()]:
                await asyncio.wait(cancelled, timeout=JOIN_TIMEOUT_S)


class _TaskJob(KeeperJob):
    def __init__(self, task: asyncio.Task[None]) -> None:
        self._task = task

    @property
    def _is_running_in_other_task(self) -> bool:
        task = self._task
        return not (task.done() or task.get_loop().is_closed() or task is asyncio.current_task())

    @override
    def cancel(self) -> None:
        if self._is_running_in_other_task and not self._task.cancelling():
            self._task.cancel()

    @override
    async def join(self) -> None:
        if self._is_running_in_other_task:
            await asyncio.wait([self._task], timeout=JOIN_TIMEOUT_S)
            if self._task.cancel():
                await asyncio.wait([self._task], timeout=JOIN_TIMEOUT_S)
