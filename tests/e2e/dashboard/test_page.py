"""The page at ``/`` in a real browser, of a real cluster."""

import asyncio
import contextlib
import json
from collections.abc import Iterator

import pytest

from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.real_cluster import acquire
from tests.support.dashboard.browser import browser_page
from tests.support.dashboard.cases import (
    HOSTILE_NAME,
    HOSTILE_PATH,
    ask,
    check_layout,
    console_errors,
    running_page,
)
from tests.support.security.certificates import Certificates
from tests.support.storage.postgres import FAST, reachable_directory

pytestmark = pytest.mark.e2e

ALARMS = "element('p', '', alarms(%s)).textContent"


async def test_the_page_shows_members_leader_and_locks_as_they_change(tmp_path):
    async with running_page(tmp_path) as (nodes, page):
        leader = nodes.leader()
        follower = next(name for name in nodes.names if name != leader)
        url = nodes.url("n1")
        lock = await ask(url, "POST", f"locks/{HOSTILE_PATH}", owner="<i>anna</i>", timeout=600)
        for number in range(12):
            await ask(url, "POST", f"locks/deploy-{number:02}", owner=f"t-{number}", timeout=600)
        await page.open(f"{nodes.url(follower)}/")
        await page.until("All 13 locks", "#view")
        assert "deploy-00" in await page.text("#view")
        await page.evaluate("location.hash = '#/find?prefix='")
        await page.until("deploy-11", "#view table")
        rows = await page.texts("#view tbody tr")
        assert len(rows) == 13
        assert [row for row in rows if HOSTILE_NAME in row and "<i>anna</i>" in row]
        await page.until("3 of 3 nodes", "#health.well")
        assert (
            await page.evaluate("document.querySelector('#health').title")
            == f"{leader} is the leader"
        )
        await check_layout(page, tmp_path, "page")

        await ask(url, "POST", "locks/zebra", owner="later", timeout=600)
        await page.until("zebra", "#view")
        await ask(url, "DELETE", f"locks/{HOSTILE_PATH}/{lock['token']}")
        await page.until_gone(HOSTILE_NAME, "#view")

        await page.evaluate("location.hash = '#/cluster'")
        await page.until("3 of 3 nodes up, 1 more may fail", "#view")
        members = [row.split("\t") for row in await page.texts("table[aria-label=Nodes] tbody tr")]
        assert [member[0] for member in members] == nodes.names
        assert [member[0] for member in members if member[1] == "leader"] == [leader]
        assert [member[0] for member in members if member[2] == "this node"] == [follower]
        await check_layout(page, tmp_path, "page-cluster")

        # No text was parsed as HTML, nothing was blocked, and no request failed.
        assert console_errors(page) == []


async def test_keyboard_focus_survives_a_redraw(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/mine", owner="anna", timeout=600)
        await page.open(f"{url}/#/find?prefix=")
        await page.until("mine", "#view table")
        await page.evaluate("document.querySelector('#view td a').focus()")
        await ask(url, "POST", "locks/before", owner="anna", timeout=600)
        await page.until("before", "#view table")
        assert await page.evaluate("document.activeElement.textContent") == "mine"
        assert await page.texts("#view td:first-child") == ["before", "mine"]


async def test_page_of_an_isolated_or_dead_node_warns_and_links_to_the_other_nodes(tmp_path):
    async with running_page(tmp_path, **QUICK_ELECTIONS) as (nodes, page):
        follower = next(name for name in nodes.names if name != nodes.leader())
        others = [name for name in nodes.names if name != follower]
        await ask(nodes.url("n1"), "POST", "locks/kept", owner="anna", timeout=600)
        await page.send("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")
        await page.open(f"{nodes.url(follower)}/")
        await page.until("kept", "#view")
        nodes.kill(*others)
        await page.until("This node can't see the others", "#banner")
        links = "[...document.querySelectorAll('#banner a')].map((one) => one.href)"
        pages = [f"{nodes.url(name)}/" for name in others]
        assert await page.evaluate(links) == pages
        assert "kept" in await page.text("#view")
        await check_layout(page, tmp_path, "page-cut-off")

        nodes.kill(follower)
        await page.until("This node can't be reached", "#banner")
        await page.until("the data below is out of date", "#banner")
        assert await page.evaluate(links) == pages
        assert await page.text("#health.bad") == "No response"
        # The times that are left on the page would not follow the switch.
        assert not await page.evaluate("byId('other-zone').checkVisibility()")
        assert "kept" in await page.text("#view")
        await check_layout(page, tmp_path, "page-gone")
        # Another address must not show the previous view's content.
        await page.evaluate("location.hash = '#/lock/kept'")
        await page.until("can't be shown", "#view")
        assert await page.evaluate(links) == [f"{one}#/lock/kept" for one in pages]
        await check_layout(page, tmp_path, "page-gone-lock")
        await page.evaluate("location.hash = '#/'")

        nodes.start()
        await page.until_gone("can't", "#banner", within_s=60)
        await page.until("3 of 3 nodes", "#health.well", within_s=60)
        await page.until("kept", "#view")


@pytest.fixture
def server() -> Iterator[EmbeddedPostgres]:
    """A server of this test's own, to be stopped."""
    with reachable_directory() as directory:
        made = EmbeddedPostgres(directory / "postgres", settings=FAST)
        migrating.upgrade(made.start())
        yield made
        made.stop()


async def test_leader_and_follower_pages_report_a_failing_history_database(tmp_path, server):
    settings = {"GORILLA_DATABASE_URL": server.url()}
    with contextlib.closing(Nodes(tmp_path, **settings)) as nodes:
        nodes.start()
        await nodes.until_ready()
        leader = nodes.leader()
        follower = next(name for name in nodes.names if name != leader)
        async with browser_page() as page:
            for name in (leader, follower):
                await page.open(f"{nodes.url(name)}/#/cluster")
                await page.until("complete up to", "#view aside", within_s=30)
                assert await page.text("#banner") == ""
            for behind, told in ((8192, ""), (8193, "The history is 8,193 events behind")):
                health = json.dumps({"configured": True, "behind": behind, "failingSince": None})
                alarm = await page.evaluate(
                    ALARMS % f"{{ ...shown.cluster, history: {health} }}, []"
                )
                assert told in alarm
                assert bool(alarm) is bool(told)
            await asyncio.to_thread(server.stop)
            await asyncio.to_thread(acquire, nodes.url(leader), "goes-on")
            await page.until("The database has been failing since", "#banner", within_s=30)
            await page.open(f"{nodes.url(leader)}/")
            await page.until("The database has been failing since", "#banner", within_s=30)
            await page.until("goes-on", "#view")
            assert len(await page.texts("#banner > div")) == 1
            await check_layout(page, tmp_path, "page-history")
            await asyncio.to_thread(server.start)
            await page.until("3 of 3 nodes", "#health.well", within_s=60)


async def test_page_warns_of_an_expiring_or_unusable_certificate(tmp_path):
    made = Certificates(tmp_path / "tls")
    cert, key = made.issue_expiring("n1", days_left=10)
    files = {"GORILLA_TLS_CERT_FILE": str(cert), "GORILLA_TLS_KEY_FILE": str(key)}
    with contextlib.closing(Nodes(tmp_path, 1, **files)) as nodes:
        nodes.start()
        await nodes.until_ready()
        async with browser_page() as page:
            await page.open(f"{nodes.url('n1')}/")
            await page.until("n1: Its certificate ends in 10 days, on 20", "#banner")
            cert.write_text("nothing")
            await page.until("can't use its renewed certificate since", "#banner", within_s=30)
            made.issue("n1", days=40)
            await page.until_gone("certificate", "#banner", within_s=30)


ANSWER_FINDINGS = """
window.realFetch ??= fetch;
window.fetch = async (path, how) => path.endsWith("/findings") ? ANSWER : realFetch(path, how);
turn();
"""


async def test_page_still_renders_when_the_findings_request_fails(tmp_path):
    """Behind a load balancer, another node may serve the findings, even one of 0.1.0."""
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await page.open(f"{url}/")
        await page.until("1 of 1 node", "#health.well")
        of_n2 = {"check": "tls", "grade": "bad", "about": "n2", "text": "It ended.", "remedy": ""}
        for number, (answer, health, banner) in enumerate((
            ("new Response('', {status: 502})", "warn", "did not return its"),
            ("new Response('', {status: 404})", "well", ""),
            ("Promise.reject(new TypeError())", "warn", "did not return its"),
            (f"Response.json({json.dumps({'findings': [of_n2]})})", "warn", "n2: It e"),
        )):  # fmt: skip
            await page.evaluate(ANSWER_FINDINGS.replace("ANSWER", answer))
            await ask(url, "POST", f"locks/lock-{number}", owner="anna", timeout=600)
            await page.until(f"lock-{number}", "#view")
            await page.until("1 of 1 node", f"#health.{health}")
            await page.until(banner, "#banner")

        cluster = await ask(url, "GET", "cluster")
        cluster["snapshots"]["failingSince"] = "2026-01-02T03:04:05"
        alarms = await page.evaluate(ALARMS % f"{json.dumps(cluster)}, [], {{status: 404}}")
        assert "The database has been failing since 2026-01-02" in alarms
