"""The dashboard stays truthful while a node or the database is frozen; one shared cluster."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator

import pytest

from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.dashboard.browser import browser_page
from tests.support.dashboard.cases import ask, check_layout, entered_in_thread, queueing
from tests.support.dashboard.person import Person
from tests.support.storage.postgres import FAST, execute, reachable_directory

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def server() -> Iterator[EmbeddedPostgres]:
    with reachable_directory() as directory:
        made = EmbeddedPostgres(directory / "postgres", settings=FAST)
        migrating.upgrade(made.start())
        yield made
        made.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, server) -> Iterator[Nodes]:
    settings = {"GORILLA_DATABASE_URL": server.url(), "GORILLA_LOCKS_CONCERN_AFTER_S": "0.5"}
    with contextlib.closing(
        Nodes(tmp_path_factory.mktemp("outages"), **settings, **QUICK_ELECTIONS)
    ) as made:
        made.start()
        yield made


@pytest.fixture
async def nodes(cluster) -> Nodes:
    await cluster.until_ready()
    return cluster


@contextlib.contextmanager
def frozen(*pids: int) -> Iterator[None]:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


def server_pids(server: EmbeddedPostgres) -> list[int]:
    """Return the pids of the PostgreSQL server and of its client backends."""
    others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
    rows = execute(server.url(), f"SELECT pid FROM pg_stat_activity WHERE {others}")
    first = int((server.data / "postmaster.pid").read_text().splitlines()[0])
    return [first, *(pid for (pid,) in rows)]


async def test_lock_that_needs_attention_is_highlighted_only_while_the_node_has_a_quorum(
    nodes, tmp_path
):
    url = nodes.url("n1")
    for _ in range(3):
        held = await ask(url, "POST", "locks/deploy%2Fshop", owner="ci-3", timeout=60)
        await ask(url, "DELETE", f"locks/deploy%2Fshop/{held['token']}")
    await ask(url, "POST", "locks/deploy%2Fshop", owner="ci-14", timeout=600)
    async with browser_page() as page:
        async with entered_in_thread(queueing(url, "deploy%2Fshop", "ci-15", reason="a hotfix")):
            await page.open(f"{url}/")
            await page.until("1 lock needs attention", "#view h1", within_s=40)
            card = await page.text("#view .look")
            assert all(text in card for text in ("Held for", "usually", "ci-14", "a hotfix"))
            assert await page.evaluate("document.title") == "1 needs attention · gorilla"
            await check_layout(page, tmp_path, "page-concern")
            await Person(page).click("deploy/shop")
            await page.until("It usually takes", "#view .concern")
            await page.until("ci-14 · still held", "#holds .long")
            await Person(page).click("Force release…")

            with frozen(nodes.processes["n2"].pid, nodes.processes["n3"].pid):
                await page.until("This node can't see the others since", "#banner")
                await page.until("ci-14 held this lock when this node last had", "#view .paused")
                await page.until("The cluster has no leader now", "#act[open]")
                assert await page.evaluate("document.querySelector('#act .danger').disabled")
                assert await page.texts("#view :is(button, .concern, [data-until])") == []
                assert "A new waiter" not in await page.text("#view")
                await page.go("#/")
                await page.until("can't tell which locks need attention", "#view")
                assert await page.text("#health.bad") == "No leader"
            await nodes.until_ready()
        await page.until("3 of 3 nodes", "#health.well", within_s=60)


async def test_force_release_on_a_frozen_node_is_shown_as_unknown_not_failed(nodes):
    url = nodes.url("n1")
    await ask(url, "POST", "locks/db", owner="anna", timeout=600)
    async with browser_page() as page:
        await page.open(f"{url}/#/lock/db")
        await page.until("Force release…", "#view")
        await page.evaluate("acting.patienceMs = 500")
        person = Person(page)
        await person.click("Force release…")
        await person.type("it hangs")
        await page.type("#act [name=by]", "zoe")
        with frozen(nodes.processes["n1"].pid):
            await person.press("Enter")
            await page.until("so this may have taken effect", "#act[open] [role=alert]")
            await page.until("This node is not responding. Last seen at", "#banner")
            assert "release…" not in await page.text("#view")
        # The node may have dropped the request of a caller that had gone.
        await nodes.until_ready()
        if (await ask(url, "GET", "locks/db"))["held"]:
            await ask(url, "DELETE", "locks/db?reason=late")
        await page.until("anna no longer holds this lock", "#act[open] [role=alert]")
        await page.until("Make sure that it has stopped.", "#done")
        await page.until("3 of 3 nodes", "#health.well", within_s=60)


async def test_page_stays_responsive_and_reports_a_frozen_database_once(nodes, server):
    url = nodes.url("n1")
    await ask(url, "POST", "locks/kept", owner="anna", timeout=600)
    async with browser_page() as page:
        await page.open(f"{url}/#/cluster")
        await page.until("complete up to", "#view aside", within_s=30)
        with frozen(*await asyncio.to_thread(server_pids, server)):
            # All that needs no database is there before any query has failed.
            await Person(page).click("What happened")
            await page.until("Timeline", "#view")
            assert await page.text("#views [aria-current]") == "What happened"
            assert await page.text("#view .loading") == "Loading …"
            await page.go("#/lock/kept")
            await page.until("anna has held this lock", "#view .lead")
            assert await page.text("#holds .loading") == "Loading …"

            await page.until("The history can't be read", "#holds", within_s=30)
            await page.until("The database has been failing since", "#banner", within_s=30)
            await page.evaluate("paint()")
            assert (await page.text("#holds")).count("can't be read") == 1
            assert (await page.text("#banner")).count("database") == 1
            await page.go("#/cluster")
            await page.until("The list of backups can't be read", "#view", within_s=30)
            shown = await page.text("#view")
            assert not [text for text in ("complete up to", "Nothing was done") if text in shown]
