"""Shared parts of the dashboard's tests: a browser on a cluster, queues, and screenshots."""

import asyncio
import contextlib
import json
import os
import re
import threading
import urllib.request
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from urllib.parse import quote

from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import call
from tests.support.dashboard.browser import Page, browser_page
from tests.support.selection import sized
from tests.support.waiting import until

HOSTILE_NAME = '<b id="x">&"\'grüße/锁'
HOSTILE_PATH = "%3Cb%20id=%22x%22%3E&%22'gr%C3%BC%C3%9Fe%2F%E9%94%81"

WAITS_S = 240
"""How long waiters queue: longer than the test observes them."""

SIZES = ((1200, 900), (390, 1400))
SCHEMES = ("light", "dark")


@contextlib.asynccontextmanager
async def running_page(
    directory: Path, count: int = 3, **settings: str
) -> AsyncIterator[tuple[Nodes, Page]]:
    """Start nodes and a browser, which has no page open yet."""
    with contextlib.closing(Nodes(directory, count, **settings)) as nodes:
        nodes.start()
        await nodes.until_ready()
        async with browser_page() as page:
            yield nodes, page


async def ask(url: str, method: str, path: str, **body: object) -> dict:
    """Send a request that must succeed."""
    reply = await asyncio.to_thread(call, url, method, f"/api/v1/{path}", body or None)
    assert reply.status < 300, reply
    return reply.body


async def release_as_failed(url: str, hold: dict, failure: str) -> None:
    """Release a hold with exit code 2 and a failure text."""
    request = urllib.request.Request(
        f"{url}/api/v1/locks/{quote(hold['resource'], safe='')}/{hold['token']}?exitCode=2",
        headers={"Gorilla-Failure": quote(failure)},
        method="DELETE",
    )
    (await asyncio.to_thread(urllib.request.urlopen, request)).close()


@contextlib.contextmanager
def queueing(url: str, path: str, *owners: str, **more: object) -> Iterator[None]:
    """Queue owners for a lock, in order; after the block, force-release it for each of them."""
    threads = []
    state = f"/api/v1/locks/{path}"
    for owner in owners:
        body = {"owner": owner, "timeout": 60, "wait": WAITS_S, **more}
        request = (url, "POST", state, body, 2 * WAITS_S)
        threads.append(threading.Thread(target=call, args=request))
        threads[-1].start()
        until(lambda: len(call(url, "GET", state).body["waiters"]) == len(threads), "it queues")
    try:
        yield
    finally:
        for _ in range(len(owners) + 1):
            call(url, "DELETE", f"{state}?reason=over")
        for thread in threads:
            thread.join()


@contextlib.asynccontextmanager
async def entered_in_thread(
    blocking: contextlib.AbstractContextManager[object],
) -> AsyncIterator[None]:
    """Enter and exit a blocking context manager in a thread."""
    await asyncio.to_thread(blocking.__enter__)
    try:
        yield
    finally:
        await asyncio.to_thread(blocking.__exit__, None, None, None)


async def override_response(page: Page, call: str, **fields: object) -> None:
    """Override fields in the page's responses to one API call, to simulate rare or brief states."""
    await page.evaluate(
        "window.realAsk ??= ask; ask = async (path, how) => ({ ...await realAsk(path, how),"
        f"...(path.split('?')[0] === 'api/v1/{call}' && {json.dumps(fields)}) }});"
        "answers.clear(); arrive();"
    )


def console_errors(page: Page) -> list[str]:
    """Return the page's console errors, except for calls that earlier releases don't serve."""
    newer_calls = "v1/(overview|search|prefixes|free-locks|jobs[?])"
    return [one for one in page.complaints if not re.search(newer_calls, one)]


async def assert_fits_width(page: Page, width: int, height: int) -> None:
    """Resize the window, and assert that the page does not overflow horizontally."""
    await page.resize(width, height)
    is_wider = "document.documentElement.scrollWidth > document.documentElement.clientWidth"
    assert await page.evaluate(is_wider) is False, f"the page is wider than {width} px"


async def check_layout(page: Page, directory: Path, name: str) -> None:
    """Check the layout on desktop and phone; with ``--long``, take light and dark screenshots.

    GORILLA_TEST_SHOTS says where the screenshots go, for people who want to look at them.
    """
    named = os.environ.get("GORILLA_TEST_SHOTS")
    shots = Path(named or directory)
    await asyncio.to_thread(shots.mkdir, parents=True, exist_ok=True)
    for width, height in SIZES:
        await assert_fits_width(page, width, height)
        for scheme in SCHEMES if named else sized((), SCHEMES):
            await page.prefer(scheme)
            await page.screenshot(shots / f"{name}-{scheme}-{width}.png")
    await page.resize(1280, 900)
