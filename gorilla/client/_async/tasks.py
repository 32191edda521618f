"""Owner names and cleanup for asyncio tasks, kept apart so that ``Client`` never loads asyncio."""

import asyncio
import contextlib
from collections.abc import Callable
from weakref import WeakKeyDictionary

from typing_extensions import override

from gorilla.client.core.cleanup import (
    CLEANUP_TIMEOUT_S,
    CleanupRunner,
    JobCoroutine,
    LockKeys,
    run_and_log_errors,
)
from gorilla.client.core.owners import Caller, OwnerNameGenerator


class TaskOwnerNameGenerator(OwnerNameGenerator):
    """Generates distinct owner names for each task."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._tasks: WeakKeyDictionary[asyncio.Task[object], Caller] = WeakKeyDictionary()

    @override
    def caller(self) -> Caller:
        task = asyncio.current_task()
        if task is None:
            return Caller(next(self._numbers))
        caller = self._tasks.get(task)
        if caller is None:
            caller = self._tasks[task] = Caller(next(self._numbers))
        return caller

    @override
    def would_block_event_loop(self) -> bool:
        return False


class TaskCleanupRunner(CleanupRunner):
    """Runs cleanups in background tasks, so that a cancelled task finishes without delay."""

    def __init__(self) -> None:
        super().__init__()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: dict[asyncio.Task[None], LockKeys] = {}

    @override
    def start(self, work: JobCoroutine, keys: LockKeys, /) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            # The garbage collector is closing a coroutine outside its loop, so no request can be
            # sent.
            work.close()
            return
        task = loop.create_task(run_and_log_errors(work), name="gorilla-cleanup")
        self._tasks[task] = keys
        task.add_done_callback(self._tasks.pop)
        task.add_done_callback(lambda _task: work.close())  # if cancelled before it has started

    @override
    def start_from_finalizer(self, make: Callable[[], JobCoroutine], keys: LockKeys, /) -> None:
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(lambda: self.start(make(), keys))

    @override
    async def wait(self, keys: LockKeys | None = None, /) -> None:
        self._loop = self._loop or asyncio.get_running_loop()
        tasks = [task for task, own in self._tasks.items() if keys is None or own & keys]
        if not tasks:
            return
        _, late = await asyncio.wait(tasks, timeout=2 * CLEANUP_TIMEOUT_S)
        if late and keys is not None:
            # A cleanup acts as the same owner, so it would release the lock that is acquired next.
            for task in late:
                task.cancel()
            await asyncio.wait(late, timeout=CLEANUP_TIMEOUT_S)
