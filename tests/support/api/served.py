"""The real API in its own thread, for blocking callers."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, TypeVar

from tests.support.api.history import HistoryApi, running_history_api

T = TypeVar("T")

START_S_MAX = 60.0


class ThreadedApi:
    """An API in another thread, with an in-memory history that is written on demand."""

    def __init__(self, past: HistoryApi, loop: asyncio.AbstractEventLoop) -> None:
        self.past = past
        self.url = past.api.base_url
        self._loop = loop

    def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on the API's event loop, and return its result."""
        return asyncio.run_coroutine_threadsafe(work(), self._loop).result(START_S_MAX)

    def write_history(self) -> None:
        """Write all pending events to the history."""
        self.run(self.past.write)


@contextlib.contextmanager
def served_api(*, has_access_routes: bool = False) -> Iterator[ThreadedApi]:
    """Serve the API of a new leader node in a thread, until the end of the block."""
    ready: list[ThreadedApi] = []
    is_ready, is_over = threading.Event(), threading.Event()

    async def serve() -> None:
        async with running_history_api(has_access_routes=has_access_routes) as past:
            ready.append(ThreadedApi(past, asyncio.get_running_loop()))
            is_ready.set()
            await asyncio.to_thread(is_over.wait)

    thread = threading.Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    try:
        assert is_ready.wait(START_S_MAX), "it does not start"
        yield ready[0]
    finally:
        is_over.set()
        thread.join()
