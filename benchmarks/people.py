"""Measures the load on a node from people who have its dashboard open in separate browsers.

``make bench-people`` starts a node that holds many locks, and acquires and releases others there.
Meanwhile each simulated person reads an event stream, and requests the first view whenever the page
would (see ``live.js`` and ``page.js``).

``CPU``      processor time of the node, as a share of one processor.
``locks``    locks acquired and released a second.
``count_responses``  the node's responses per second, including those for these locks.
``acquire``  how long an acquire took (median, milliseconds).
``refused``  acquires that an overloaded node refused.
"""

import argparse
import asyncio
import contextlib
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import aiohttp
import uvloop

from benchmarks.__main__ import child
from benchmarks.machine import cpu_s, description
from benchmarks.pages import count_responses
from benchmarks.sending import send
from benchmarks.started import run_in_directory, say
from tests.support.cluster.filled import fill
from tests.support.cluster.nodes import Nodes
from tests.support.costs.requests import Requests, Threads

SETTLING_S: Final = 5.0
REDRAW_S, CALM_S = 2.0, 5.0
VIEW: Final = ("/api/v1/cluster", "/api/v1/overview?limit=16&leaders=apart")
KEPT_S: Final = {"/api/v1/free-locks?limit=100": REDRAW_S, "/api/v1/incidents?limit=16": 60.0}
"""The other requests of that view, and how long the page caches each response."""
EVENTS: Final = (
    "/api/v1/events?types=acquired,released,expired,forced,queued,left,release_requested,"
    "gap_lifted,member"
)
OVERLOADED: Final = 503
BUSY_EVENTS, BUSY_S = 100, 60.0


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.people",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--locks", type=int, default=1_000_000)
    parser.add_argument("--people", type=int, nargs="+", default=[0, 100])
    parser.add_argument("--rates", type=int, nargs="+", default=[1, 45, 300], help="locks a second")
    parser.add_argument("--seconds", type=float, default=30.0, help="length of each run")
    parser.add_argument("--look-at", help=argparse.SUPPRESS)  # for the process of the people
    chosen = parser.parse_args()
    if chosen.look_at:
        uvloop.run(look(chosen.look_at, chosen.people[0]))
        return 0
    print(description(), flush=True)
    return run_in_directory(lambda directory: measure_all(chosen, directory))


def measure_all(chosen: argparse.Namespace, directory: Path) -> None:
    with contextlib.closing(Nodes(directory, 1)) as nodes:
        say(f"{chosen.locks:,} locks are written")
        fill(nodes, chosen.locks, "snapshot")
        nodes.start()
        asyncio.run(nodes.until_ready())
        for rate in chosen.rates:
            for people in chosen.people:
                with simulated_people(nodes.url("n1"), people):
                    found = uvloop.run(measure(nodes, rate, chosen.seconds))
                print(f"{rate:4} locks a second, {people:4} people: {found}", flush=True)


@contextlib.contextmanager
def simulated_people(url: str, people: int) -> Iterator[None]:
    """Run a process that simulates ``people`` open pages."""
    if not people:
        yield
        return
    with child("benchmarks.people", "--look-at", url, "--people", str(people)) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "all are there\n"
        yield


async def measure(nodes: Nodes, rate: int, seconds: float) -> str:
    """Acquire and release locks for a while, and return the figures in words."""
    url, pid = nodes.url("n1"), nodes.processes["n1"].pid
    async with aiohttp.ClientSession(url) as session:
        await change(session, rate, SETTLING_S)
        before_s, answered, began_s = cpu_s(pid), await count_responses(url), time.monotonic()
        times_s = await change(session, rate, seconds)
        lasted_s = time.monotonic() - began_s
        share = (cpu_s(pid) - before_s) / lasted_s
        told = (await count_responses(url) - answered) / lasted_s
    taken_s = [one for one in times_s if one is not None]
    return (
        f"CPU {share:6.1%}  locks {len(taken_s) / lasted_s:5.1f}  answers {told:6.1f}  "
        f"acquire {statistics.median(taken_s) * 1e3:.1f}  refused {times_s.count(None)}"
    )


async def change(session: aiohttp.ClientSession, rate: int, seconds: float) -> list[float | None]:
    """Acquire and release ``rate`` locks a second, and return each acquire's latency."""
    count = max(1, round(rate * seconds))
    began_s, threads = time.monotonic(), Threads()

    async def one(number: int) -> float | None:
        await asyncio.sleep(began_s + number / rate - time.monotonic())
        with threads.borrow() as requests:
            return await cycle(session, requests, f"bench-{number}")

    return await asyncio.gather(*map(one, range(count)))


async def cycle(session: aiohttp.ClientSession, requests: Requests, lock: str) -> float | None:
    """Acquire a lock and release it; returns how long it took to get it (seconds)."""
    began_s = time.monotonic()
    status, grant = await send(session, requests.acquire(lock))
    if status == OVERLOADED:
        return None
    taken_s = time.monotonic() - began_s
    status, problem = await send(session, requests.release(lock, grant["token"]))
    assert status < 300, problem
    return taken_s


async def look(url: str, people: int) -> None:
    """Simulate ``people`` open pages, with staggered starts."""
    async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        for number in range(people):
            session = await stack.enter_async_context(aiohttp.ClientSession(url))
            group.create_task(Person(session).look(number / people * CALM_S))
        await asyncio.sleep(CALM_S)
        print("all are there", flush=True)


class Person:
    """Simulates the requests of one open dashboard page."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session
        self._changed = asyncio.Event()
        self._events = 0.0
        self._is_live = False

    async def look(self, after_s: float) -> None:
        await asyncio.sleep(after_s)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._read())
            group.create_task(self._draw())
            for path, kept_s in KEPT_S.items():
                group.create_task(self._renew(path, kept_s))

    async def _draw(self) -> None:
        while True:
            self._changed.clear()
            await asyncio.gather(*map(self._ask, VIEW))
            await asyncio.sleep(REDRAW_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CALM_S - REDRAW_S if self._is_live else 0):
                    await self._changed.wait()

    async def _renew(self, path: str, kept_s: float) -> None:
        while True:
            await self._ask(path)
            await asyncio.sleep(kept_s)

    async def _ask(self, path: str) -> None:
        async with self._session.get(path) as answer:
            await answer.read()

    async def _read(self) -> None:
        """Read the event stream, and close it for a while whenever it is too busy."""
        forever = aiohttp.ClientTimeout(total=None)
        while True:
            async with self._session.get(EVENTS, timeout=forever) as answer:
                self._is_live, self._events, since_s = True, 0.0, time.monotonic()
                while self._events <= BUSY_EVENTS:
                    data = await answer.content.readany()
                    now_s = time.monotonic()
                    forgotten = (now_s - since_s) * BUSY_EVENTS / 4
                    since_s = now_s
                    self._events = max(0.0, self._events - forgotten) + data.count(b"event: ")
                    self._changed.set()
            self._is_live = False
            await asyncio.sleep(BUSY_S)


if __name__ == "__main__":
    sys.exit(main())
