"""The page of one lock, in a real browser."""

from urllib.parse import quote

import pytest

from tests.support.dashboard.cases import (
    HOSTILE_NAME,
    HOSTILE_PATH,
    ask,
    check_layout,
    console_errors,
    entered_in_thread,
    queueing,
    running_page,
)

pytestmark = pytest.mark.e2e

PIPELINE = "https://ci.example/shop/88123"


async def test_lock_view_has_its_own_url_and_shows_current_and_past_holders(tmp_path, database):
    async with running_page(tmp_path, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url(nodes.leader())
        first = await ask(url, "POST", f"locks/{HOSTILE_PATH}", owner="first", timeout=60)
        await ask(url, "DELETE", f"locks/{HOSTILE_PATH}/{first['token']}")
        await ask(url, "POST", f"locks/{HOSTILE_PATH}", owner="lost", timeout=60)
        await ask(url, "DELETE", f"locks/{HOSTILE_PATH}?reason=its+disk+died&by=zoe")
        noted = [{"pipeline": PIPELINE, "bad": "javascript:alert(1)"}, "<i>by hand</i>"]
        held = {"owner": "<i>anna</i>", "timeout": 600, "reason": "<u>release</u>"}
        await ask(url, "POST", f"locks/{HOSTILE_PATH}", **held, metadata=noted)
        queue = queueing(url, HOSTILE_PATH, "<b>ben</b>", "carla", reason="<s>hotfix</s>")
        async with entered_in_thread(queue):
            await page.open(f"{nodes.url('n1')}/")
            await page.until(HOSTILE_NAME, "#view table")
            await page.evaluate("document.querySelector('#view td a').click()")
            await page.until("<i>anna</i> has held this lock for", "#view .lead")
            assert "2 are waiting, the first for " in await page.text("#view .verdict")
            assert "<u>release</u>" in await page.text("#view aside")
            assert await page.text("#view h1") == HOSTILE_NAME
            assert await page.evaluate("document.title") == f"{HOSTILE_NAME} · gorilla"

            rows = await page.texts("table[aria-label^=Waiting] td.text")
            assert rows == ["<b>ben</b>\n<s>hotfix</s>", "carla\n<s>hotfix</s>"]
            links = "[...document.querySelectorAll('#view aside a')].map((one) => one.href)"
            assert await page.evaluate(links) == [PIPELINE]
            assert "<i>by hand</i>" in await page.text("#view aside")

            await page.until("by zoe: its disk died", "#view")
            await page.until("still held", "#view")
            assert await page.texts("#holds .what") == [
                "<i>anna</i> · <u>release</u> · still held",
                "lost · force-released by zoe: its disk died",
                "first",
            ]
            await check_layout(page, tmp_path, "page-lock")

            # The address is all that a colleague, or the same tab after a reload, needs.
            address = await page.evaluate("location.href")
            await page.send("Page.navigate", url="about:blank")
            await page.send("Page.navigate", url=address)
            await page.until("<i>anna</i> has held this lock for", "#view .lead")
        assert console_errors(page) == []


async def test_lock_links_work_for_special_characters_and_for_free_locks(tmp_path):
    names = ["deploy/shop", "a  b", "it's 100% (new)?", "מנעול/1", "a#b&c=d", "~x*", "a\\b"]
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await page.open(f"{url}/#/lock/never/held")
        await page.until("Nobody holds this lock.", "#view .lead")
        await check_layout(page, tmp_path, "page-free")
        for name in names:
            await ask(url, "POST", f"locks/{quote(name, safe='')}", owner="anna", timeout=60)
        await page.evaluate("location.hash = '#/find?prefix='")
        await page.until("deploy/shop", "#view table")
        for name in names:
            click = "for (const one of document.querySelectorAll('#view td a')) if (one.text === "
            await page.evaluate(f"{click}{name!r}) one.click()")
            await page.until("anna has held this lock", "#view .lead")
            assert await page.evaluate("document.querySelector('#view h1').textContent") == name
            await page.evaluate("location.hash = '#/find?prefix='")
            await page.until("deploy/shop", "#view table")
        await page.evaluate("location.hash = '#/lock/..'")
        await page.until("A browser can't request a lock with this name", "#view")
        assert console_errors(page) == []


async def test_invisible_characters_in_owner_names_are_escaped(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        for owner in ("ci", "ci ", "c\u200bi", "\u202eic"):
            await ask(url, "POST", "locks/a", owner=owner, timeout=60, mode="shared")
        await page.open(f"{url}/#/lock/a")
        await page.until("4 holders; ci has held it longest", "#view .lead")
        owners = await page.texts("#view summary")
        assert owners == ["ci", r"ci\x20", r"c\u200bi", r"\u202eic"]
        assert console_errors(page) == []


async def test_owner_text_gets_only_safe_links_and_retains_its_direction(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        written = f"release 4.2 (see {PIPELINE}), javascript:alert(1)"
        notes = [{"wiki": "https://wiki.example/Lock_(x)", "note": f"<{PIPELINE}>."}]
        more = {"timeout": 600, "reason": written, "metadata": notes}
        await ask(url, "POST", "locks/a", owner="שחרור\u202eabc", **more)
        await page.open(f"{url}/#/lock/a")
        await page.until("has held this lock", "#view .lead")
        assert written in await page.text("#view aside")
        links = "[...document.querySelectorAll('#view aside a')].map((a) => a.href)"
        expected = [PIPELINE, "https://wiki.example/Lock_(x)", PIPELINE]
        assert await page.evaluate(links) == expected
        # Right-to-left letters must not reverse the escaped text that follows them.
        assert await page.evaluate("document.querySelector('.lead bdi').dir") == "ltr"
        assert console_errors(page) == []


async def test_lock_view_shows_whether_the_holder_is_alive(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/silent", owner="anna", timeout=600)
        session = await ask(url, "POST", "sessions", owner="ben", ttl=60)
        await ask(url, "POST", "locks/kept", owner="ben", session=session["id"])
        await page.open(f"{url}/#/lock/silent")
        await page.until("It has not extended the lock yet.", "#view .verdict")
        await page.until("unless it is extended", "#view aside")
        await ask(url, "POST", "locks/silent", owner="anna", timeout=600)
        await page.until("It extended the lock", "#view .verdict")
        await page.evaluate("location.hash = '#/lock/kept'")
        await page.until("It holds the lock through a session", "#view .verdict")
        # ben waits for anna's lock, which ben's own waiters should see.
        queue = queueing(url, "silent", "ben", session=session["id"])
        async with entered_in_thread(queue):
            await page.until("ben is itself waiting for silent, held by anna.", "#view")
        assert console_errors(page) == []


async def test_a_lock_with_many_holders_still_shows_its_queue(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        slots = {"timeout": 600, "mode": "shared"}
        for number in range(60):
            await ask(url, "POST", "locks/licence", owner=f"sim-{number}", **slots)
        async with entered_in_thread(queueing(url, "licence", "ben")):
            await page.open(f"{url}/#/lock/licence")
            await page.until("60 holders; sim-0 has held it longest", "#view .lead")
            assert len(await page.texts("#view summary")) == 24
            assert "36 others hold it, too." in await page.text("#view")
            await check_layout(page, tmp_path, "page-shared")
            bottom = (
                "document.querySelector('[aria-label^=Waiting]').getBoundingClientRect().bottom"
            )
            assert await page.evaluate(bottom) < 2500
        assert console_errors(page) == []


async def test_a_name_that_was_encoded_twice_gets_a_banner_and_links_to_its_other_lock(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/cron%2Fbackup", owner="shell", timeout=600)
        await ask(url, "POST", "locks/cron%252Fbackup", owner="spring", timeout=600)
        for slash in ("%2F", "%252F"):  # a long name must not widen the page
            await ask(url, "POST", f"locks/{'x' * 100}{slash}a", owner="anna", timeout=600)

        await page.open(f"{url}/#/lock/cron/backup")
        await page.until("This lock does not exclude cron%2Fbackup.", "#view .note")
        await page.evaluate("document.querySelector('#view .note a').click()")
        await page.until("spring has held this lock", "#view .lead")
        await page.until("This lock does not exclude cron/backup.", "#view .note")
        await page.until("'cron/backup' and 'cron%2Fbackup' differ only in", "#banner")
        await page.until("x%2Fa", "#banner")
        await check_layout(page, tmp_path, "page-spellings")
        assert console_errors(page) == []
