"""Runs a load of many concurrent clients: with asyncio if aiohttp is installed, else with threads.

Both run the same coroutines (see ``gorilla.client.core.runner``).
"""

import asyncio
import os
import queue
import random
import secrets
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from importlib.util import find_spec
from typing import Final

import msgspec

from gorilla.cli.bench.figures import Figures, Tally
from gorilla.cli.bench.workloads import WORKLOADS, Workload
from gorilla.cli.cluster.latency import code_of
from gorilla.client.core.ports import Io
from gorilla.client.core.retry import Endpoints, Requester
from gorilla.client.core.runner import run_now
from gorilla.client.errors import GorillaError
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.blocking import BlockingIo
from gorilla.client.transports.tokens import proving

WARM_UP_S: Final = 0.5
PROGRESS_S: Final = 0.5
DEADLINE_S_MAX: Final = 5.0
"""Time after which an operation counts as failed (seconds)."""

LATE_S_MAX: Final = 7.0
"""Time for pending operations after the end of a run (seconds)."""

AFTER_FAILURE_S: Final = 0.05
"""Pause of a client after a failure, so that it does not flood a dead cluster (seconds)."""

_ENDING: Final = (signal.SIGINT, signal.SIGTERM)


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run."""

    workload: str
    connections: int
    seconds: float


Progress = Callable[[Load, Figures], None]
"""Receives the figures of a run from time to time."""


class Ended(Exception):  # noqa: N818 - nobody did anything wrong
    """A signal ended the load; ``number`` is the signal."""

    def __init__(self, number: int, figures: Figures) -> None:
        """Store the signal and the figures so far."""
        super().__init__(number, figures)
        self.number = number
        self.figures = figures


class _Run:
    """The clients of one run and their results."""

    def __init__(self, settings: ClientSettings, load: Load, progress: Progress) -> None:
        self._settings = settings
        self._load = load
        self._progress = progress
        self._tally = Tally()
        self._begins_s = self._ends_s = 0.0
        self._guard = threading.Lock()
        self.ended_by = 0
        self.is_over = False
        name = secrets.token_hex(4)
        kind = WORKLOADS[load.workload]
        self.clients = [kind(name, number) for number in range(load.connections)]

    def asker(self, io: Io) -> Requester:
        """Return the requester of a client. It begins at a random endpoint to spread the load."""
        rng = random.Random(os.urandom(16))  # noqa: S311 - no secret
        return Requester(io, Endpoints(self._settings.endpoints, rng), self._settings)

    async def client(self, client: Workload, io: Io) -> None:
        """Repeat the operation until the run is over, then release everything."""
        asker = self.asker(io)
        try:
            while not self.is_over:
                started_s = time.perf_counter()
                try:
                    await client.once(asker)
                except GorillaError as error:
                    self._failed(code_of(error))
                    await asker.pause(AFTER_FAILURE_S)
                else:
                    self._succeeded(time.perf_counter() - started_s)
        finally:
            await self._finish(client, asker)

    async def _finish(self, client: Workload, asker: Requester) -> None:
        try:
            await client.finish(asker)
        except GorillaError as error:
            self._failed(code_of(error))

    def _succeeded(self, seconds: float) -> None:
        with self._guard:
            if not self.is_over:
                self._tally.succeeded(seconds)

    def _failed(self, kind: str) -> None:
        # This includes operations after the end, so that no failure is overlooked.
        with self._guard:
            self._tally.failed(kind)

    def steps(self) -> Iterator[float]:
        """Yield the pauses between the steps of a run, from the warm-up to the end."""
        yield WARM_UP_S
        self._begins_s = time.perf_counter()
        self._tally.counting = True
        while (left_s := self._begins_s + self._load.seconds - time.perf_counter()) > 0:
            if self.ended_by:
                break
            yield min(PROGRESS_S, left_s)
            with self._guard:
                figures = self.figures()
            self._progress(self._load, figures)

    def end(self) -> None:
        """Start no more operations, and do not count those that are still pending."""
        with self._guard:
            self._ends_s = time.perf_counter()
            self.is_over = True

    def unanswered(self, count: int) -> None:
        """Count operations that were abandoned after the end as failures."""
        for _ in range(count):
            self._failed("unanswered")

    def figures(self) -> Figures:
        """Return the figures so far."""
        until_s = self._ends_s or time.perf_counter()
        seconds = until_s - self._begins_s if self._begins_s else 0.0
        complete = seconds >= self._load.seconds
        return self._tally.figures(
            self._load.workload, self._load.connections, seconds, complete=complete
        )


def run(settings: ClientSettings, load: Load, progress: Progress) -> Figures:
    """Run a load to its end.

    Raises:
        Ended: Ctrl-C or SIGTERM ended the run.

    """
    settings = replace(settings, deadline_s=min(settings.deadline_s, DEADLINE_S_MAX))
    running = _Run(settings, load, progress)
    if is_asynchronous():
        asyncio.run(_by_tasks(running, settings))
    else:
        _by_threads(running, settings)
    if running.ended_by:
        raise Ended(running.ended_by, running.figures())
    return running.figures()


def is_asynchronous() -> bool:
    """Return whether asyncio is used; threads produce less load."""
    return find_spec("aiohttp") is not None


async def _by_tasks(running: _Run, settings: ClientSettings) -> None:
    from gorilla.client.transports.aiohttp import AsyncIo  # noqa: PLC0415 - may not be installed

    io = AsyncIo(settings)
    wakeup = asyncio.Event()
    loop = asyncio.get_running_loop()

    def end(number: int) -> None:
        running.ended_by = number
        wakeup.set()

    for number in _ENDING:
        loop.add_signal_handler(number, end, number)
    asked = proving(io, settings)
    tasks = [asyncio.create_task(running.client(client, asked)) for client in running.clients]
    try:
        for pause_s in running.steps():
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await wakeup.wait()
        running.end()
        _, late = await asyncio.wait(tasks, timeout=LATE_S_MAX)
        running.unanswered(len(late))
        for task in late:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for task in set(tasks) - late:
            task.result()
    finally:
        for number in _ENDING:
            loop.remove_signal_handler(number)
        await io.close()


def _by_threads(running: _Run, settings: ClientSettings) -> None:
    io = BlockingIo(settings)
    asked = proving(io, settings)
    threads = [
        threading.Thread(
            target=lambda client=client: run_now(running.client(client, asked)), daemon=True
        )
        for client in running.clients
    ]
    # A signal may come while the main thread waits, within the lock of a threading.Event.
    wakeup = queue.SimpleQueue[None]()
    with _signals(running, wakeup):
        for thread in threads:
            thread.start()
        for pause_s in running.steps():
            with suppress(queue.Empty):
                wakeup.get(timeout=pause_s)
        running.end()
        until_s = time.monotonic() + LATE_S_MAX
        for thread in threads:
            thread.join(max(0.0, until_s - time.monotonic()))
        running.unanswered(sum(thread.is_alive() for thread in threads))
    io.close()


@contextmanager
def _signals(running: _Run, wakeup: queue.SimpleQueue[None]) -> Iterator[None]:
    def end(number: int, _frame: object) -> None:
        running.ended_by = number
        wakeup.put(None)

    before = {number: signal.signal(number, end) for number in _ENDING}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
