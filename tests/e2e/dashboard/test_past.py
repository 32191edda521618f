"""The dashboard's history view, with many events and with very recent ones."""

import asyncio
import contextlib
import time

import aiohttp
import pytest

from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.dashboard.cases import (
    ask,
    check_layout,
    console_errors,
    override_response,
    release_as_failed,
    running_page,
)
from tests.support.storage.postgres import FAST, execute, reachable_directory

pytestmark = pytest.mark.e2e

MANY_WAITERS = 130
"""More events than the page shows of one kind."""


async def time_out_waiters(url: str, path: str, count: int) -> None:
    """Make ``count`` owners wait for a held lock until they time out."""

    async def wait(number: int) -> None:
        body = {"owner": f"w-{number}", "timeout": 60, "wait": 1}
        async with session.post(f"{url}/api/v1/locks/{path}", json=body) as answer:
            assert (await answer.json())["code"] == "wait_timeout"

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        await asyncio.gather(*map(wait, range(count)))


async def test_force_release_stays_visible_among_many_timed_out_waits(tmp_path, database):
    async with running_page(tmp_path, 1, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await ask(url, "DELETE", "locks/db?reason=it+hangs&by=zoe")
        await ask(url, "POST", "locks/crowd", owner="ben", timeout=600)
        await time_out_waiters(url, "crowd", 3)
        await page.open(f"{url}/#/past")
        await page.until(
            "w-1 and w-2 waited for crowd; the wait timed out, 3 times.", "#view", within_s=30
        )
        await time_out_waiters(url, "crowd", MANY_WAITERS)
        await page.until("the wait timed out, at least 100 times", "#view", within_s=30)
        short = (ask(url, "POST", f"locks/mail%2F{n}", owner="m", timeout=0.1) for n in range(9))
        await asyncio.gather(*short)
        await page.until("Lost: m did not extend 9 locks in mail/ in time.", "#view", within_s=30)
        rows = await page.texts(".timeline b:first-child")
        assert [row for row in rows if row != "mail/"] == [
            "Lost:",
            "Not acquired:",
            "Forced:",
            "n1 became the leader",
        ]
        await check_layout(page, tmp_path, "page-past-crowd")
        assert console_errors(page) == []


async def test_timeline_says_that_a_standby_had_no_attempt_left(tmp_path, database):
    async with running_page(tmp_path, 1, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        start = {"timeout": 600, "schedule": "@yearly", "attempts": 1}

        async def queue_standby(job: str) -> asyncio.Task:
            async def wait() -> str:
                body = start | {"owner": "web-2", "wait": 50}
                async with (
                    aiohttp.ClientSession() as session,
                    session.post(f"{url}/api/v1/locks/{job}", json=body) as response,
                ):
                    return (await response.json())["code"]

            standby = asyncio.create_task(wait())
            while not (await ask(url, "GET", f"jobs/{job}"))["waiting"]:
                assert not standby.done()
            return standby

        run = await ask(url, "POST", "locks/mail", owner="web-1", **start)
        standby = await queue_standby("mail")
        await release_as_failed(url, run, "disk full")
        assert await standby == "attempts_exhausted"
        await ask(url, "POST", "locks/dump", owner="web-1", **start)
        standby = await queue_standby("dump")
        await ask(url, "PUT", "jobs/dump/pause", **{"for": 600})
        assert await standby == "job_paused"

        await page.open(f"{url}/#/past")
        await page.until("web-2 waited for dump; a pause, ", "#view", within_s=30)
        await page.until("web-2 waited for mail; the run before it had used the last", "#view")
        assert console_errors(page) == []


async def test_new_event_appears_in_the_history_view_within_seconds(tmp_path, database):
    async with running_page(tmp_path, 1, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await page.open(f"{url}/#/past")
        await page.until("No lock was lost", "#view")
        await ask(url, "DELETE", "locks/db?reason=it+hangs&by=zoe")
        await page.until("zoe took db from anna", "#view", within_s=8)

        # The history and the job both have a failed run, and each view shows it once.
        run = await ask(
            url, "POST", "locks/db", owner="root@web-1:7", timeout=60, schedule="@daily"
        )
        await release_as_failed(url, run, "disk full")
        await page.until("disk full", "table[aria-label=Held]")
        await page.until("run by web-1 (exit code 2).\ndisk full", ".timeline")
        await page.go("#/lock/db")
        await page.until("Other holders", "#view")
        assert await page.texts("#view .runs .what") == [
            "Failed (exit code 2) · web-1",
            "anna · force-released by zoe: it hangs",
        ]


async def test_history_view_falls_back_to_local_events_when_the_database_is_down(tmp_path):
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(reachable_directory())
        server = EmbeddedPostgres(directory / "postgres", settings=FAST)
        migrating.upgrade(server.start())
        stack.callback(server.stop)
        settings = {"GORILLA_DATABASE_URL": server.url()}
        async with running_page(tmp_path, 1, **settings) as (nodes, page):
            await page.open(f"{nodes.url('n1')}/#/past")
            await page.until("No lock was lost", "#view")
            await asyncio.to_thread(server.stop)
            await page.until("The history can't be read: database", "#view", within_s=30)
            await page.until("n1 became the leader", ".timeline")
            assert (await page.text("#view")).count("can't be read") == 1
            assert "No lock was lost" not in await page.text("#view")
            await check_layout(page, tmp_path, "page-past-unread")


async def test_history_view_does_not_claim_that_no_lock_was_lost_if_data_is_incomplete(
    tmp_path, database
):
    async with running_page(tmp_path, 1, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        await page.open(f"{url}/#/past?at=2020-01-01+03:12")
        await page.until("The cluster's state at this time is not known.", "#view")

        # As after some months, when the oldest part has been deleted.
        await override_response(page, "history", since="2026-01-01T00:00:00")
        await page.until("The history begins at 20", "#view")
        assert "No lock was lost" not in await page.text("#view")
        await page.go("#/past")
        await page.until("Since then, no lock was lost", "#view")

        # A hundred sessions that ended well may hide one that ran out.
        for fields, told in (
            ({"cursor": "1.1"}, "Only the latest 100 of each kind"),
            ({"completeUpTo": None}, "Nothing has been written"),
            ({"missingMigration": "outcomes are not stored"}, "Run gorillad migrate: outcomes"),
        ):
            await override_response(page, "history", **fields)
            await page.until(told, "#view")
            await page.until_gone("Loading", "#view")
            assert "lock was lost" not in await page.text("#view")

        await override_response(page, "cluster", leader=None)
        await page.until("The history is complete up to", "#view")
        await page.until_gone("Loading", "#view")
        assert "No lock was lost" not in await page.text("#view")


async def test_history_view_marks_a_pruned_period_as_unknown_and_caches_the_response(
    tmp_path, database
):
    async with running_page(tmp_path, 1, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await ask(url, "DELETE", "locks/db?reason=it+hangs&by=zoe")
        await page.open(f"{url}/#/past")
        await page.until("zoe took db from anna", "#view")
        execute(
            database,
            "UPDATE history_holds SET granted_at = granted_at - interval '2 hours',"
            " ended_at = ended_at - interval '2 hours'; DELETE FROM history_holds",
        )

        async def show(hours_ago: int) -> None:
            at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - hours_ago * 3600))
            await page.go(f"#/past?at={at}")

        await show(1)
        await page.until("No lock was lost", "#view")
        await show(3)
        await page.until("The history begins at", "#view")
        await page.until_gone("Loading", "#view")
        assert "lock was lost" not in await page.text("#view")
        await check_layout(page, tmp_path, "page-past-pruned")
        of_the_past = "[...answers].filter(([path]) => /[?&](to|at)=/.test(path))"
        is_final = await page.evaluate(f"{of_the_past}.map(([, one]) => one.until === Infinity)")
        assert is_final[-8:] == [True] * 8
        assert console_errors(page) == []
