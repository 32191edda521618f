"""The dashboard's live updates, and the load that they put on the node, in a real browser."""

import asyncio
import re
import time
import urllib.request

import pytest

from tests.support.dashboard.browser import Page
from tests.support.dashboard.cases import ask, console_errors, running_page

pytestmark = pytest.mark.e2e

DISABLE_POLLING = "pace.calmMs = background.pauseMs = 1e8"
"""A script that disables polling, so that only events trigger a refresh."""

HIDE = """
Object.defineProperty(document, "hidden", { value: HOW, configurable: true });
document.dispatchEvent(new Event("visibilitychange"));
"""


def count_event_streams(url: str) -> int:
    with urllib.request.urlopen(f"{url}/metrics") as answer:
        found = re.search(r"^gorilla_event_streams ([\d.]+)$", answer.read().decode(), re.MULTILINE)
    assert found
    return int(float(found[1]))


async def until_streams(url: str, number: int) -> None:
    deadline_s = time.monotonic() + 20
    while (seen := await asyncio.to_thread(count_event_streams, url)) != number:
        assert time.monotonic() < deadline_s, f"{seen} streams"
        await asyncio.sleep(0.05)


async def until_live(page: Page) -> None:
    deadline_s = time.monotonic() + 20
    while not await page.evaluate("isLive()"):
        assert time.monotonic() < deadline_s
        await asyncio.sleep(0.05)


async def test_tabs_share_one_event_stream_and_hidden_tabs_do_not_follow_changes(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/a", owner="anna", timeout=600)
        await page.open(f"{url}/")
        await page.until("anna", "#view")
        await until_live(page)
        async with page.other_tab() as other:
            await other.open(f"{url}/#/lock/b")
            await other.until("Nobody holds this lock", "#view")
            # As if each had a window of its own: a tab hides the one before it.
            await page.evaluate(HIDE.replace("HOW", "false"))
            await until_live(other)
            await until_live(page)
            await until_streams(url, 1)
            for each in (page, other):
                await each.evaluate(DISABLE_POLLING)
                await each.evaluate("turn()")
            await ask(url, "POST", "locks/b", owner="ben", timeout=600)
            await page.until("ben", "#view")
            await other.until("ben has held this lock", "#view .lead")

            # The tab that reads the stream is hidden: the other one takes over.
            reader, rest = page, other
            if not await page.evaluate("stream.isOpen"):
                reader, rest = other, page
            await reader.evaluate(HIDE.replace("HOW", "true"))
            await until_live(rest)
            await until_streams(url, 1)
            await rest.evaluate(HIDE.replace("HOW", "true"))
            await until_streams(url, 0)
            for each in (page, other):
                await each.send("Network.enable")
                each.requests.clear()
            await ask(url, "POST", "locks/c", owner="carla", timeout=600)
            await asyncio.sleep(3)
            assert await page.evaluate("1") + await other.evaluate("1") == 2
            assert page.requests + other.requests == []
            await page.evaluate(HIDE.replace("HOW", "false"))
            await page.until("c", "#view")
            assert console_errors(page) + console_errors(other) == []


async def test_page_polls_a_busy_cluster_at_most_every_two_seconds(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/a", owner="anna", timeout=600)
        await page.send("Network.enable")
        await page.open(f"{url}/")
        await page.until("anna", "#view")
        await until_live(page)
        page.requests.clear()
        started_s = time.monotonic()
        for _ in range(100):
            lock = await ask(url, "POST", "locks/b", owner="ben", timeout=600)
            await ask(url, "DELETE", f"locks/b/{lock['token']}")
            await asyncio.sleep(0.05)
        await page.evaluate("1")
        took_s = time.monotonic() - started_s
        asked = [one for one in page.requests if one["url"].endswith("/api/v1/cluster")]
        assert 2 <= len(asked) <= took_s / 2 + 1

        # So many events are not worth a stream: it is closed for a minute.
        many = 'id: 1\nevent: acquired\ndata: {"resource": "x"}\n\n'
        await page.evaluate(f"takeEvents({many!r}.repeat(500))")
        await ask(url, "POST", "locks/c", owner="carla", timeout=600)
        await until_streams(url, 0)
        await page.until("carla", "#view")
        assert console_errors(page) == []
