"""The dashboard does not look well while something is wrong; one node without a database."""

import time

import pytest

from tests.support.cluster.real_cluster import running_nodes
from tests.support.dashboard.browser import browser_page
from tests.support.dashboard.cases import (
    ask,
    check_layout,
    console_errors,
    entered_in_thread,
    override_response,
    queueing,
)

pytestmark = pytest.mark.e2e

HIDE = """
Object.defineProperty(document, "hidden", { value: true });
document.dispatchEvent(new Event("visibilitychange"));
"""
REFUSE_AS_A_PROXY = "fetch = async () => new Response('<h1>Forbidden</h1>', { status: 403 }); 0"
ICON = "byId('icon').href"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nodes")
    with running_nodes(directory, count=1, GORILLA_LOCKS_CONCERN_AFTER_S="0.5") as nodes:
        yield nodes.url("n1")


async def test_waiters_in_a_lock_delay_and_the_forced_release_are_shown(url, tmp_path):
    await ask(url, "PUT", "policies?prefix=deploy", lockDelay=600)
    await ask(url, "POST", "locks/deploy", owner="ci-7", timeout=600)
    await ask(url, "DELETE", "locks/deploy?reason=hangs&by=anna")
    async with browser_page() as page, entered_in_thread(queueing(url, "deploy", "ci-8", "ci-9")):
        try:
            await page.open(f"{url}/")
            await page.until("after ci-7 lost the lock", "#view table")
            assert await page.text("#view h1") == "2 requests are waiting"
            await check_layout(page, tmp_path, "lock-delay")
            for address in ("#/find?sort=waiting", "#/find?prefix=dep"):
                await page.go("#/past")
                await page.until("anna took deploy from ci-7", "#view")
                await page.go(address)
                await page.until("nobody: lock delay for", "#view")
            await page.go("#/past?prefix=other")
            await page.until("from this node's memory", "#view")
            assert "anna" not in await page.text("#view")

            await page.go("#/")
            await override_response(page, "overview", unheldQueues=[])
            await page.until("2 requests are waiting for locks that are not listed", "#view")
            assert console_errors(page) == []
        finally:
            await ask(url, "DELETE", "policies?prefix=deploy")
            await ask(url, "POST", "locks/deploy/lift-gap", owner="anna", reason="over")


async def test_a_refusal_by_a_proxy_marks_the_data_as_old(url):
    async with browser_page() as page:
        await page.open(f"{url}/")
        await page.until("The last 24 hours", "#view")

        await page.evaluate(REFUSE_AS_A_PROXY)
        await page.evaluate("turn()")

        await page.until("the data below is out of date", "#banner")
        assert await page.text("#health.bad") == "Refused"
        assert await page.text(".stale #view")


async def test_a_hidden_tab_shows_a_hung_holder_and_a_refusal_in_its_title_and_icon(url):
    for _ in range(5):
        held = await ask(url, "POST", "locks/invoices", owner="worker", timeout=600)
        await ask(url, "DELETE", f"locks/invoices/{held['token']}")
    async with browser_page() as page:
        await page.open(f"{url}/#/jobs")
        await page.until("No jobs are known", "#view")
        calm_icon = await page.evaluate(ICON)
        assert await page.evaluate("background.pauseMs") == 60_000
        began_s = time.monotonic()
        await page.evaluate(f"background.pauseMs = 1000; {HIDE}")
        await page.send("Network.enable")

        held = await ask(url, "POST", "locks/invoices", owner="worker", timeout=600)
        await page.until("1 needs attention · Jobs", "title", within_s=60)
        assert await page.evaluate(ICON) != calm_icon
        await ask(url, "DELETE", f"locks/invoices/{held['token']}")
        await page.until_gone("attention", "title")
        assert await page.evaluate(ICON) == calm_icon
        checks = [request for request in page.requests if request["url"].endswith("/v1/cluster")]
        assert len(checks) <= time.monotonic() - began_s + 1

        await page.evaluate(REFUSE_AS_A_PROXY)
        await page.until("Refused · Jobs", "title")
