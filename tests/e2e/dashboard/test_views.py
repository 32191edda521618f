"""The dashboard's views other than the lock view, in a real browser."""

import asyncio
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.cluster.real_cluster import call
from tests.support.dashboard.cases import (
    ask,
    check_layout,
    console_errors,
    entered_in_thread,
    queueing,
    running_page,
)
from tests.support.network.path_proxy import below_a_path

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]


async def test_overview_shows_contended_locks_and_search_matches_owner_and_reason(tmp_path):
    async with running_page(tmp_path) as (nodes, page):
        url = nodes.url("n1")
        shop = {"owner": "ci-14", "timeout": 600, "reason": "release 4.2 of the Shop"}
        await ask(url, "POST", "locks/deploy%2Fweb", **shop)
        for number in range(3):
            await ask(url, "POST", f"locks/cron%2F{number}", owner=f"batch-{number}", timeout=600)
        async with entered_in_thread(queueing(url, "deploy%2Fweb", "ben", "carla")):
            await page.open(f"{url}/")
            await page.until("deploy/web", "table[aria-label^=Most]")
            (row,) = await page.texts("table[aria-label^=Most] tbody tr")
            assert row.split("\t")[3] == "2"
            longest = await page.texts("table[aria-label^=Held] td:first-child")
            assert longest[0] == "deploy/web"
            assert await page.texts("#view .tabs a") == ["cron/ 3 held", "deploy/ 1 held"]
            await check_layout(page, tmp_path, "page-now")

            # Searching for a stuck job finds the lock that it waits for.
            await page.type("#sought", "Carla")
            await page.until("deploy/web", "table[aria-label='Waited for']")
            assert "Locks that “Carla” is waiting for" in await page.text("#view")

            for text, found in (("shop", ["deploy/web"]), ("BATCH-1", ["cron/1"])):
                await page.evaluate("document.querySelector('#sought').value = ''")
                await page.type("#sought", text)
                await page.until(text, "#view h1")
                assert await page.texts("#view td:first-child") == found
            await check_layout(page, tmp_path, "page-find")
            await page.evaluate("document.querySelector('#search').requestSubmit()")
            await page.until("batch-1 has held this lock", "#view .lead")
            # One step back leads to what was found, the next one to where the search began.
            await page.evaluate("history.back()")
            await page.until("BATCH-1", "#view h1")
            await page.evaluate("history.back()")
            await page.until("longest queue first", "#view")
            assert console_errors(page) == []

            # A node that is still counting its locks shows the first ones.
            await page.evaluate(
                "ask = () => Promise.reject(failureOf('', { code: 'overloaded' }));"
                "askOr('x', () => 'the first').then((told) => { window.told = told; }); 0"
            )
            assert await page.evaluate("window.told") == "the first"


async def test_page_works_under_a_path_prefix_and_shows_server_side_counts(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/here", owner="anna", timeout=600)
        (held,) = (await ask(url, "GET", "locks"))["locks"]
        million = {**held, "resource": "far/away", "waiting": 7}
        overview = {"locks": 1_000_000, "holds": 1_000_000, "waiting": 7, "asOf": held["createdAt"]}
        own = {
            "api/v1/overview": {
                **overview,
                "mostWaited": [million],
                "heldLongest": [held],
                "prefixes": [{"prefix": "far/", "locks": 999_999}],
            },
            "api/v1/search": {"locks": [million], "isComplete": False},
        }
        async with below_a_path(url, own) as address:
            await page.open(address)
            await page.until("far/ 999,999", "#view .tabs")
            assert "far/away" in await page.text("table[aria-label^=Most]")
            await page.type("#sought", "away")
            await page.until("There may be more", "#view")
            await page.evaluate("location.hash = '#/lock/here'")
            await page.until("anna has held this lock", "#view .lead")
            await page.evaluate("document.querySelector('footer a[href=docs]').click()")
            await page.until("Everyday calls")
            await check_layout(page, tmp_path, "page-docs")
            assert page.complaints == []


async def test_history_view_shows_holders_and_incidents_at_a_given_time(tmp_path, database):
    async with running_page(tmp_path, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await ask(url, "DELETE", "locks/db?reason=it+hangs&by=zoe")
        await ask(url, "POST", "locks/lost", owner="ben", timeout=1)
        await ask(url, "POST", "locks/kept", owner="carla", timeout=600)
        await page.send("Emulation.setTimezoneOverride", timezoneId="UTC")
        await page.open(f"{url}/#/past")
        await page.until("zoe took db from anna: “it hangs”", "#view", within_s=30)
        await page.until("Lost: ben did not extend lost in time.", "#view", within_s=30)
        await check_layout(page, tmp_path, "page-past")

        later = datetime.now(UTC) + timedelta(minutes=5)
        minute = later.strftime("%H:%M")
        await page.type("#view [name=at]", minute)
        await page.evaluate("document.querySelector('#view form').requestSubmit()")
        yesterday = (later - timedelta(days=1)).date()
        await page.until(f"{yesterday} {minute}:00", "#view .lead")
        await page.until("No lock was lost", "#view")

        at = (datetime.now(UTC)).strftime("%Y-%m-%d %H:%M:%S")
        await page.evaluate(f"location.hash = '#/past?' + new URLSearchParams({{at: '{at}'}})")
        await page.until("carla", "table[aria-label=Held]")
        await page.until("zoe took db", "#view")
        await page.evaluate("location.hash = '#/past?at=3+o%27clock'")
        await page.until("This is not a valid time.", "#view")
        assert console_errors(page) == []


async def test_history_view_shows_leader_changes_and_refused_waits(tmp_path, database):
    settings = {"GORILLA_DATABASE_URL": database}
    async with running_page(tmp_path, **settings) as (nodes, page):
        killed = nodes.leader()
        url = nodes.url(next(name for name in nodes.names if name != killed))
        await ask(url, "POST", "locks/a", owner="anna", timeout=600)
        await ask(url, "POST", "locks/b", owner="ben", timeout=600)
        async with entered_in_thread(queueing(url, "b", "anna")):
            wait = {"owner": "ben", "timeout": 60, "wait": 30}
            refused = await asyncio.to_thread(call, url, "POST", "/api/v1/locks/a", wait)
            assert refused.body["code"] == "deadlock"
        await page.open(f"{url}/#/past")
        await page.until("ben would have waited for a forever, behind anna", "#view", within_s=30)
        await page.until(f"{killed} became the leader", ".timeline")
        before = datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S")
        await asyncio.sleep(1)

        nodes.kill(killed)
        await page.until(f"{killed} was lost", "#view", within_s=30)
        await page.until(f"became the leader after {killed}", "#view", within_s=30)
        await check_layout(page, tmp_path, "page-past-cluster")
        await page.evaluate(f"location.hash = '#/past?' + new URLSearchParams({{at: '{before}'}})")
        await page.until(f"{killed} was the most recently elected leader.", "#view", within_s=30)
        await page.until(f"{killed} was lost", "#view")
        assert console_errors(page) == []


async def test_history_view_shows_local_events_when_no_database_is_configured(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        await page.open(f"{nodes.url('n1')}/#/past")
        await page.until("keeps no history", "#view")
        await page.until("n1 became the leader", ".timeline")
        await page.go(f"#/past?at={datetime.now(UTC) + timedelta(minutes=5):%Y-%m-%dT%H:%M}")
        await page.until("This time is in the future.", "#view")
        assert console_errors(page) == []


async def test_cluster_view_shows_rules_permissions_sessions_and_backups(tmp_path, database):
    settings = {"GORILLA_DATABASE_URL": database}
    async with running_page(tmp_path, 1, **settings) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "PUT", "policies?prefix=deploy%2F", maxTimeout=3600, maxHolders=1)
        await ask(url, "POST", "snapshots")
        session = await ask(url, "POST", "sessions", owner="worker-3", ttl=600)
        await ask(url, "POST", "locks/shard-7", owner="worker-3", session=session["id"])
        await page.open(f"{url}/#/cluster")
        await page.until("worker-3\t1", "table[aria-label=Sessions]")
        await page.until("timeout up to 1 h; up to 1 holder", "table[aria-label=Policies]")
        await page.until("n1", "table[aria-label=Backups]")
        await page.until("anyone who can reach a node may do anything", "#view")
        await check_layout(page, tmp_path, "page-cluster-all")
        assert console_errors(page) == []


async def test_a_throttled_lock_shows_the_limit_in_force_and_its_policy(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        for owner in ("anna", "bert"):
            await ask(url, "POST", "locks/pool%2Fa", owner=owner, timeout=600, limit=5)
        await ask(url, "PUT", "policies?prefix=pool%2F", limit=1)
        await page.open(f"{url}/#/lock/pool%2Fa")
        await page.until("sets its limit to 1. The holders keep it", ".verdict")
        await page.until("2 of 1 taken", "#view")
        await check_layout(page, tmp_path, "page-lock-throttled")
        assert console_errors(page) == []


async def test_getting_started_examples_run_successfully(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await page.open(f"{url}/")
        await page.until("No lock is held", "#view h1")
        await check_layout(page, tmp_path, "page-start")
        curl, _install, run, connect, crontab, python = await page.texts("#view .command code")

        program = [sys.executable, "-c", python]
        for command in (program, ["bash", "-c", curl.replace("my-job", "other")]):
            done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
            assert done.returncode == 0, done
        assert '"owner":"me"' in done.stdout
        assert run == f"gorilla run my-job --endpoint {url} -- echo done"
        line = [sys.executable, "-m", "gorilla.cli", *run.split()[1:]]
        done = await asyncio.to_thread(subprocess.run, line, capture_output=True, text=True)
        assert done.stdout == "done\n"
        crontab = crontab.replace("pg_dump", "echo").replace("/backups", str(tmp_path))
        gorilla = Path(sys.executable).with_name("gorilla")
        crontab = crontab.replace("/usr/local/bin/gorilla", str(gorilla))
        (tmp_path / "crontab").write_text(f"{crontab}\n")
        script = ["sh", "-c", f"{gorilla.parent}/{connect} && {crontab.split(maxsplit=5)[5]}"]
        environment = {
            "HOME": str(tmp_path),
            "PATH": os.defpath,
            "GORILLA_CRONTAB": str(tmp_path / "crontab"),
        }
        await asyncio.to_thread(subprocess.run, script, env=environment, check=True)
        assert (tmp_path / "shop.sql").read_text() == "shop\n"
        await page.until("longest held first", "#view")
        assert console_errors(page) == []
