"""The dashboard under different browser settings, and navigation. The tests share one node."""

import asyncio
import contextlib
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, timezone

import pytest

from gorilla.client import Client
from tests.support.cluster.nodes import Nodes
from tests.support.dashboard.browser import Page, browser_page
from tests.support.dashboard.cases import ask, console_errors, override_response
from tests.support.dashboard.person import Person

pytestmark = pytest.mark.e2e

KATHMANDU = timezone(timedelta(hours=5, minutes=45))

LARGE_INTEGER = 2**53 + 1
"""An integer that a JavaScript number would round."""

TYPED_TIMES = {
    "2026-01-10 04:12": "2026-01-10T03:12:00Z",
    "2026-07-10T04:12:30.5": "2026-07-10T02:12:30Z",
    "2026-07-10 03:12+01:00": "2026-07-10T02:12:00Z",
    "2026-07-10 03:12 CET": "2026-07-10T02:12:00Z",
    "2026-07-10 03:12 UTC-3": "2026-07-10T06:12:00Z",
    "2026-07-10 3:12 pm utc": "2026-07-10T15:12:00Z",
    "yesterday 22:10": "2026-10-24T20:10:00Z",
    "22:10": "2026-10-24T20:10:00Z",
    **dict.fromkeys(
        ("04:12", "0412", "4.12", "412", " 03:12z", "today 4:12"), "2026-10-25T03:12:00Z"
    ),
    **dict.fromkeys(("3", "12345", "03:60", "25:00", "03:12 IST", "2026-02-30 03:12"), None),
}
"""Times typed in Berlin on the morning after summer time ended, and their expected UTC values."""

BLOCK_STORAGE = """
const deny = () => { throw new DOMException("The operation is insecure.", "SecurityError"); };
for (const name of ["localStorage", "sessionStorage"]) {
  Object.defineProperty(window, name, { get: deny });
}
window.BroadcastChannel = function () { deny(); };
"""
"""A script that blocks storage, as Firefox does when it blocks all cookies."""

REFUSE_LEADERS = """
const realFetch = fetch;
window.fetch = (path, how) => realFetch(path.replace("leaders=", "unknown="), how);
"""
"""A script that simulates a node of 0.2.0, which rejects the ``leaders`` parameter."""

HOLD_UP_DELETE = """
const realFetch = fetch;
window.fetch = (path, how) => how.method !== "DELETE" ? realFetch(path, how) : new Promise((done) =>
  { window.answer = (status, code) => done(Response.json({ code, detail: "no" }, { status })); });
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("reader")
    with contextlib.closing(Nodes(directory, 1, GORILLA_CLUSTER_NAME="acme")) as nodes:
        nodes.start()
        asyncio.run(nodes.until_ready())
        with Client(nodes.url("n1")) as client:
            client.acquire("elections/mailer", owner="app-1", timeout=600)
            client.acquire("tenant/9/oldest", owner="anna", timeout=600)
            for number in range(210):
                client.acquire(f"tenant/{number // 100}/{number:03}", owner="anna", timeout=600)
        yield nodes.url("n1")


async def until_true(page: Page, expression: str) -> None:
    async with asyncio.timeout(20):
        while not await page.evaluate(expression):
            await asyncio.sleep(0.05)


async def test_times_use_the_browsers_zone_and_urls_contain_the_full_date(url):
    since = datetime.fromisoformat((await ask(url, "GET", "locks"))["locks"][0]["createdAt"])
    there = since.replace(tzinfo=UTC).astimezone(KATHMANDU)
    async with browser_page() as page:
        await page.send("Emulation.setTimezoneOverride", timezoneId="Asia/Kathmandu")
        await page.open(f"{url}/#/lock/elections/mailer")
        await page.until(f"{there:%H:%M:%S}\n{since:%H:%M:%S} UTC", "#view aside")
        assert "(UTC+5:45)" in await page.text("footer")

        await page.go("#/past")
        await page.until("Time (Asia/Kat", "#view")
        await page.type("#view [name=at]", f"{there:%H:%M:%S}")
        await Person(page).press("Enter")
        await page.until(f"{there:%Y-%m-%d %H:%M:%S} ({since:%H:%M} UTC)", "#view .lead")
        address = f"#/past?at={since.isoformat()}Z"
        assert await page.evaluate("location.hash") == address
        # An address of an earlier release is in UTC.
        await page.go(f"#/past?at={since:%H:%M:%S}")
        await until_true(page, f"location.hash === '{address}'")

        await page.until("Timeline", "#view")
        await Person(page).click("Show UTC")
        await page.until("Time (UTC)", "#view")
        await page.open("about:blank")
        await page.open(f"{url}/{address}")
        await page.until(f"{since:%Y-%m-%d %H:%M:%S}.", "#view .lead")

        await page.send("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")
        read = await page.evaluate(
            "clocks.skewMs = Date.parse('2026-10-25T08:00Z') - Date.now();"
            f"{list(TYPED_TIMES)}.map((text) => readTime(text, false))"
            ".map((ms) => ms && utcStamp(ms))"
        )
        assert dict(zip(TYPED_TIMES, read, strict=True)) == TYPED_TIMES
        assert console_errors(page) == []


async def test_page_works_when_browser_storage_is_blocked(url):
    async with browser_page() as page:
        await page.send("Page.enable")
        await page.send("Page.addScriptToEvaluateOnNewDocument", source=BLOCK_STORAGE)
        await page.send("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")
        await page.open(f"{url}/#/lock/later")
        await page.until("Nobody holds this lock.", "#view")
        await until_true(page, "isLive() && channel === null")
        await ask(url, "POST", "locks/later", owner="ben", timeout=600, metadata=[LARGE_INTEGER])
        await page.until("ben has held this lock", "#view")
        assert f"Note\n{LARGE_INTEGER}" in await page.text("#view aside")
        await Person(page).click("Show UTC")
        await page.until("Times are in UTC.", "footer")
        await ask(url, "DELETE", "locks/later?reason=done")
        assert console_errors(page) == []


async def test_locks_are_shown_when_an_older_node_rejects_the_leaders_parameter(url):
    async with browser_page() as page:
        await page.send("Page.enable")
        await page.send("Page.addScriptToEvaluateOnNewDocument", source=REFUSE_LEADERS)
        await page.open(f"{url}/")
        await page.until("elections/mailer", "table[aria-label^=Held]")


async def test_page_does_not_claim_health_that_the_node_cannot_confirm(url):
    cluster = await ask(url, "GET", "cluster")
    gone = [{**cluster["members"][0], "name": name, "connected": False} for name in ("n2", "n3")]
    full = {"check": "disk", "grade": "bad", "about": "n1", "text": "It is full.", "remedy": ""}
    async with browser_page() as page:
        await page.open(f"{url}/")
        await page.until("1 of 1 node", "#health.well")
        await override_response(page, "cluster/findings", findings=[full])
        await page.until("n1: It is full.", "#banner")
        assert await page.text("#health.warn")

        failing = {**cluster["snapshots"], "failingSince": "2020-01-01T00:00:00"}
        await override_response(page, "cluster", snapshots=failing)
        await page.until("The database has been failing", "#banner")
        await override_response(page, "cluster", snapshots={**failing, "laterSnapshot": 7})
        await page.until_gone("The database has been failing", "#banner")

        # A leader notices only after a moment that it has lost its majority.
        await override_response(page, "cluster", members=cluster["members"] + gone)
        await page.until("can't reach n2 or n3", "#banner")
        assert "Locks work" not in await page.text("#banner")

        await override_response(page, "cluster", caughtUp=False)
        await page.until("This node is catching up", "#banner")
        await page.until("can't tell which locks need attention", "#view")
        quiet = "latelyPart({ mishaps: [] }, { ...shown.cluster, caughtUp: %s }).textContent"
        await page.evaluate("recalled = () => ({}); 0")
        assert "No lock was lost" not in await page.evaluate(quiet % "false")
        assert "No lock was lost" in await page.evaluate(quiet % "true")


async def test_force_release_outcome_is_shown_even_after_the_dialog_is_closed(url):
    async with browser_page() as page:
        person = Person(page)
        await page.open(f"{url}/#/lock/tenant/9/oldest")
        await page.until("Force release…", "#view")
        await page.evaluate(HOLD_UP_DELETE)
        await person.click("Force release…")
        await person.type("it hangs")
        await page.type("#act [name=by]", "zoe")
        await person.press("Enter")
        await page.evaluate("answer(503, 'no_quorum')")
        await page.until("Nothing was done: the cluster had no leader.", "#act [role=alert]")
        await person.click("Force release")
        await person.click("Cancel")
        await page.evaluate("answer(504, 'outcome_unknown')")
        await page.until("so this may have taken effect", "#done")


async def test_page_waits_for_a_slow_search_response(url):
    async with browser_page() as page:
        await page.open(f"{url}/")
        await page.until("longest held first", "#view")
        await page.evaluate(
            "const realFetch = fetch; window.fetch = async (path, how) => {"
            "if (path.includes('search')) await new Promise((done) => setTimeout(done, 4200));"
            "return realFetch(path, how); }; 0"
        )
        await page.go("#/find?q=mailer")
        await page.until("app-1", "#view")


async def test_long_lock_list_pages_filters_sorts_and_restores_the_scroll_position(url):
    async with browser_page() as page:
        person = Person(page)
        await page.resize(390, 844)
        await page.open(f"{url}/")
        await page.until("1 elected leader in elections/", "#view")
        assert (await page.text("#home"), await page.evaluate("document.title")) == ("acme", "acme")
        assert await page.text("table[aria-label^=Held] td") == "tenant/9/oldest"

        await person.click("tenant/ 211")
        await page.until("2/ 10", "#view")
        await page.evaluate("addEventListener('click', () => { window.clickedAt = scrollY; })")
        await person.click("tenant/1/150")
        await page.until("anna has held this lock", "#view .lead")
        assert await page.evaluate("scrollY") == 0
        await page.evaluate("history.back()")
        await until_true(page, "scrollY > 3000 && scrollY === clickedAt")

        await person.click("Next page")
        await page.until("tenant/2/200", "#view td")
        await person.click("Longest held")
        await page.until("tenant/9/oldest", "#view td")
        await page.until("2/ 10", "#view")
        await person.click("2/ 10")
        await page.until("Locks that begin with tenant/2/", "#view h1")
        assert len(await page.texts("#view tbody tr")) == 10
        assert console_errors(page) == []


async def test_lock_view_shows_runs_checkpoint_lock_delay_and_any_lock_waiters(url):
    run = await ask(url, "POST", "locks/backup", owner="cron-1", timeout=60, onceFor="<b>26</b>")
    await ask(
        url, "PUT", f"locks/backup/{run['token']}/checkpoint", checkpoint={"<i>": LARGE_INTEGER}
    )
    await ask(url, "DELETE", f"locks/backup/{run['token']}?signal=SIGKILL")
    await ask(url, "PUT", "policies?prefix=gpu", lockDelay=600)
    for lock in ("gpu0", "gpu1"):
        await ask(url, "POST", f"locks/{lock}", owner="train", timeout=600)
    await ask(url, "DELETE", "locks/gpu0?reason=hangs")
    pool = {"owner": "ben", "timeout": 60, "wait": 60, "resources": ["gpu0", "gpu1"]}
    waiting = asyncio.create_task(ask(url, "POST", "any-lock", **pool))
    async with browser_page() as page:
        await page.open(f"{url}/")
        await page.until("The run for <b>26</b> on cron-1 was ended by SIGKILL", "#view .look")
        await page.until("Not done for <b>26</b>", "#view .look")
        await page.until("Failed: backup for <b>26</b>, run by cron-1 (SIGKILL).", ".timeline")
        await page.go("#/lock/backup")
        await page.until("The run for <b>26</b> on cron-1 was ended by SIGKILL", "#view .concern")
        await page.until(f'"<i>": {LARGE_INTEGER}', "#view pre")
        await page.until("gorilla run backup '--once-for=<b>26</b>' -- COMMAND", "#view .command")
        await page.go("#/lock/gpu0")
        await page.until("train lost it and may still be working, so a policy keeps it", "#view")
        await page.until("takes this lock or gpu1, whichever is free first", "#view")
        await page.go("#/cluster")
        await page.until("pause after a lost holder: 10 min", "#view")
        assert console_errors(page) == []
    await ask(url, "DELETE", "policies?prefix=gpu")
    await ask(url, "DELETE", "locks/gpu1?reason=done")
    await waiting
