"""Measures the load of open dashboard pages, and the first page's speed: ``make bench-pages``.

A node of its own holds the locks. Once a second, a lock is acquired and released, so that the pages
have something to show. The pages are windows of one browser, which share one stream of events.
See ``benchmarks/people.py`` for pages that don't.

``CPU``      processor time of the node, as a share of one processor.
``count_responses``  the node's responses per second, including those for acquires and releases.
"""

import argparse
import asyncio
import contextlib
import sys
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Final

import aiohttp

from benchmarks.machine import cpu_s, description
from benchmarks.sending import send
from benchmarks.started import run_in_directory, say
from tests.support.cluster.filled import fill
from tests.support.cluster.nodes import Nodes
from tests.support.costs.requests import Requests
from tests.support.dashboard.browser import Page, browser_page

PHASE_S: Final = 15.0
SETTLING_S: Final = 5.0
COUNTER: Final = "gorilla_http_requests_total{"


def main() -> int:
    """Measure and print; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.pages",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--locks", type=int, default=1_000_000)
    parser.add_argument("--pages", type=int, default=100)
    chosen = parser.parse_args()
    print(description(), flush=True)
    return run_in_directory(
        lambda directory: asyncio.run(measure_all(chosen.locks, chosen.pages, directory))
    )


async def measure_all(locks: int, pages: int, directory: Path) -> None:
    with contextlib.closing(Nodes(directory, 1)) as nodes:
        say(f"{locks:,} locks are written")
        await asyncio.to_thread(fill, nodes, locks, "snapshot")
        nodes.start()
        await nodes.until_ready()
        await asyncio.sleep(SETTLING_S)
        url = nodes.url("n1")
        measure = partial(share, nodes.processes["n1"].pid, url)
        async with changing(url):
            async with browser_page() as page:
                for which in ("first", "next"):
                    print(f"{which} page shown after {await shown_s(page, url):.2f} s", flush=True)
                await measure("no page")
                await open_window(page, url)
                await measure("1 page")
                for _ in range(pages - 1):
                    await open_window(page, url)
                await measure(f"{pages} pages")
            await measure("no page again")


async def open_window(beside: Page, url: str) -> None:
    """Open a window with the profile of another page; it closes with that page."""
    profile = (await beside.send("Target.getTargetInfo"))["targetInfo"]["browserContextId"]
    await beside.send(
        "Target.createTarget", url=f"{url}/", newWindow=True, browserContextId=profile
    )


async def shown_s(page: Page, url: str) -> float:
    """How long it takes until the locks are shown (seconds)."""
    started_s = time.monotonic()
    await page.open(f"{url}/")
    await page.until("longest held first", "#view", within_s=60)
    taken_s = time.monotonic() - started_s
    await page.open("about:blank")
    return taken_s


@contextlib.asynccontextmanager
async def changing(url: str) -> AsyncIterator[None]:
    """Acquire a lock and release it once a second."""

    async def change() -> None:
        requests = Requests()
        async with aiohttp.ClientSession(url) as session:
            while True:
                _, grant = await send(session, requests.acquire("bench"))
                await send(session, requests.release("bench", grant["token"]))
                await asyncio.sleep(1)

    task = asyncio.create_task(change())
    try:
        yield
    finally:
        task.cancel()


async def share(pid: int, url: str, what: str) -> None:
    """Wait for the pages to settle, then print the node's CPU share and response rate."""
    await asyncio.sleep(SETTLING_S)
    before_s, answered, started_s = cpu_s(pid), await count_responses(url), time.monotonic()
    await asyncio.sleep(PHASE_S)
    lasted_s = time.monotonic() - started_s
    spent, told = (
        (cpu_s(pid) - before_s) / lasted_s,
        (await count_responses(url) - answered) / lasted_s,
    )
    print(f"{what:14} CPU {spent:6.1%}  answers {told:6.1f}", flush=True)


async def count_responses(url: str) -> float:
    """How many requests the node has answered."""
    async with aiohttp.ClientSession() as session, session.get(f"{url}/metrics") as answer:
        lines = (await answer.text()).splitlines()
    return sum(float(one.split()[-1]) for one in lines if one.startswith(COUNTER))


if __name__ == "__main__":
    sys.exit(main())
